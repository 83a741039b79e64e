//! Writes the software bill of materials, in CycloneDX 1.5: the crates linked into the binary, and
//! the C and C++ libraries that they bundle.
//!
//! The list comes from `cargo tree`, because `cargo metadata` resolves the features of the whole
//! workspace and would add crates that only the tests use.

mod bundled;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Value, json};

use self::bundled::Bundled;
use super::VERSION;
use crate::checkout::Checkout;
use crate::{package, process};

/// One line of `cargo tree`.
struct Crate<'a> {
    depth: usize,
    name: &'a str,
    version: &'a str,
    licence: &'a str,
}

/// Writes the document into `scratch` and returns its path.
pub(super) fn write(checkout: &Checkout, scratch: &Path) -> anyhow::Result<PathBuf> {
    let mut tree = process::cargo(checkout.root(), &["tree", "--locked", "--color", "never"]);
    tree.args(["--package", "leveret-server", "--edges", "normal,no-proc-macro"]);
    let tree = process::stdout(tree.args(["--prefix", "depth", "--format", "|{p}|{l}|"]))?;
    let lock: Value = toml::from_str(&fs::read_to_string(checkout.root().join("Cargo.lock"))?)?;
    let path = scratch.join(format!("{}.cdx.json", package::stem()));
    fs::write(&path, format!("{:#}\n", document(&tree, &lock)?))?;
    Ok(path)
}

/// Returns the document. It has no timestamp or serial number, so it depends only on the sources.
fn document(tree: &str, lock: &Value) -> anyhow::Result<Value> {
    let mut components = BTreeMap::new();
    let mut dependencies: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut ancestors: Vec<String> = Vec::new();
    for line in tree.lines() {
        let found = Crate::parse(line).with_context(|| format!("`cargo tree` printed `{line}`"))?;
        let reference = found.reference();
        ancestors.truncate(found.depth);
        if let Some(parent) = ancestors.last() {
            dependencies.entry(parent.clone()).or_default().insert(reference.clone());
        }
        dependencies.entry(reference.clone()).or_default();
        components.insert(reference.clone(), found.component(lock));
        if let Some(library) = Bundled::in_crate(found.name, found.version)? {
            dependencies.entry(reference.clone()).or_default().insert(library.reference());
            dependencies.entry(library.reference()).or_default();
            components.insert(library.reference(), library.component());
        }
        ancestors.push(reference);
    }
    let server = ancestors.first().context("`cargo tree` printed nothing")?;
    dependencies.insert("leveret".to_owned(), BTreeSet::from([server.clone()]));
    let dependencies = dependencies.iter().map(|(from, to)| json!({"ref": from, "dependsOn": to}));
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {
            "type": "application",
            "bom-ref": "leveret",
            "name": "leveret",
            "version": VERSION,
            "licenses": [{"expression": env!("CARGO_PKG_LICENSE")}],
        }},
        "components": components.values().collect::<Vec<_>>(),
        "dependencies": dependencies.collect::<Vec<_>>(),
    }))
}

impl<'a> Crate<'a> {
    /// Parses `DEPTH|NAME vVERSION (SOURCE)|LICENCE|`, where the source is optional.
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split('|');
        let depth = fields.next()?.parse().ok()?;
        let mut words = fields.next()?.split(' ');
        let name = words.next()?;
        let version = words.next()?.strip_prefix('v')?;
        Some(Self { depth, name, version, licence: fields.next()? })
    }

    fn reference(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }

    fn component(&self, lock: &Value) -> Value {
        let mut component = json!({
            "type": "library",
            "bom-ref": self.reference(),
            "name": self.name,
            "version": self.version,
        });
        if !self.licence.is_empty() {
            // Old manifests separate alternatives with a slash, which SPDX does not allow.
            let alternatives: Vec<_> = self.licence.split('/').map(str::trim).collect();
            component["licenses"] = json!([{"expression": alternatives.join(" OR ")}]);
        }
        // Only crates from the registry have a checksum, and a package URL would name the registry.
        let mut locked = lock["package"].as_array().into_iter().flatten();
        let locked = locked.find(|it| it["name"] == self.name && it["version"] == self.version);
        if let Some(checksum) = locked.and_then(|it| it["checksum"].as_str()) {
            component["purl"] =
                format!("pkg:cargo/{}", self.reference().replace('+', "%2B")).into();
            component["hashes"] = json!([{"alg": "SHA-256", "content": checksum}]);
        }
        component
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_crate_is_listed_once_with_its_licence_checksum_and_dependencies() {
        let tree = "0|app v1.0.0 (/app)|MIT|\n1|a v2.0.0||\n2|b v3.0.0+4|MIT / ISC|\n\
                    1|b v3.0.0+4|MIT / ISC| (*)\n";
        let lock = json!({"package": [{"name": "b", "version": "3.0.0+4", "checksum": "ff"}]});
        let document = document(tree, &lock).unwrap();
        let [a, app, b] = &document["components"].as_array().unwrap()[..] else { panic!() };
        assert!(a["licenses"].is_null() && app["purl"].is_null());
        assert_eq!(b["licenses"][0]["expression"], "MIT OR ISC");
        assert_eq!(b["purl"], "pkg:cargo/b@3.0.0%2B4");
        assert_eq!(b["hashes"][0]["content"], "ff");
        let expected = json!([
            {"ref": "a@2.0.0", "dependsOn": ["b@3.0.0+4"]},
            {"ref": "app@1.0.0", "dependsOn": ["a@2.0.0", "b@3.0.0+4"]},
            {"ref": "b@3.0.0+4", "dependsOn": []},
            {"ref": "leveret", "dependsOn": ["app@1.0.0"]},
        ]);
        assert_eq!(document["dependencies"], expected);
    }

    #[test]
    fn bundled_library_is_a_component_that_its_crate_depends_on() {
        let tree = "0|app v1.0.0||\n1|lz4-sys v1.11.1+lz4-1.10.0|MIT|\n";
        let document = document(tree, &Value::Null).unwrap();
        let components = document["components"].as_array().unwrap();
        let library = components.iter().find(|component| component["name"] == "lz4").unwrap();
        assert_eq!(library["version"], "1.10.0");
        assert_eq!(library["purl"], "pkg:github/lz4/lz4@v1.10.0");
        assert_eq!(library["licenses"][0]["expression"], "BSD-2-Clause");
        let edge = json!({"ref": "lz4-sys@1.11.1+lz4-1.10.0", "dependsOn": [library["bom-ref"]]});
        assert!(document["dependencies"].as_array().unwrap().contains(&edge));
    }

    #[test]
    fn unexpected_output_is_an_error() {
        assert!(document("", &Value::Null).is_err());
        assert!(document("app v1.0.0", &Value::Null).is_err());
    }
}
