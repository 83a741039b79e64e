//! `cargo xtask features`: checks that the usual cargo commands share their compiled code.
//!
//! Cargo compiles a crate again for each set of features. This step asks cargo what it would
//! compile for `cargo build` and for the tests of each package, and compiles nothing itself.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::checkout::Checkout;
use crate::{process, workspace};

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let shared = units(checkout, "test --workspace")?;
    let packages = workspace::packages(checkout.root())?;
    let mut commands = vec!["build".to_owned()];
    commands.extend(packages.iter().map(|package| format!("test -p {}", package.name)));
    let mut n_problems = 0;
    for command in &commands {
        for problem in compiled_twice(&units(checkout, command)?, &shared) {
            println!("features: `cargo {command}` {problem}");
            n_problems += 1;
        }
    }
    ensure!(
        n_problems == 0,
        "{n_problems} crates would be compiled twice; docs/internals/build.md says where to enable \
         a feature"
    );
    println!("features: {} commands share the build of `cargo test`", commands.len());
    Ok(())
}

/// One run of the compiler.
#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Unit {
    /// The package, the target, and whether it is built as a test or for a build script.
    identity: String,
    name: String,
    features: BTreeSet<String>,
}

/// Returns the compiler runs of a cargo command.
fn units(checkout: &Checkout, command: &str) -> anyhow::Result<BTreeSet<Unit>> {
    let mut cargo = process::cargo(checkout.root(), &[]);
    // The option is unstable, but the toolchain is pinned.
    cargo.args(command.split(' ')).args(["--locked", "--unit-graph", "-Zunstable-options"]);
    parse(&process::stdout(cargo.env("RUSTC_BOOTSTRAP", "1"))?)
}

fn parse(graph: &str) -> anyhow::Result<BTreeSet<Unit>> {
    let graph: Value = serde_json::from_str(graph)?;
    let units = graph["units"].as_array().context("cargo's unit graph has no units")?;
    let read = |unit: &Value| {
        let name = unit["target"]["name"].as_str().context("a unit has no name")?.to_owned();
        let opt_level = &unit["profile"]["opt_level"];
        let identity = format!("{} {name} {} {opt_level}", unit["pkg_id"], unit["mode"]);
        let features = serde_json::from_value(unit["features"].clone())?;
        Ok(Unit { identity, name, features })
    };
    units.iter().map(read).collect()
}

/// Describes each unit that `shared` has only with other features.
fn compiled_twice(units: &BTreeSet<Unit>, shared: &BTreeSet<Unit>) -> Vec<String> {
    let mut problems = Vec::new();
    for unit in units.difference(shared) {
        // A crate that build scripts use too can have two units, of which the last is reported.
        let Some(twin) = shared.iter().rfind(|twin| twin.identity == unit.identity) else {
            continue;
        };
        let Unit { name, features, .. } = unit;
        problems.push(format!("builds {name} with {features:?} instead of {:?}", twin.features));
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn graph(units: &[(&str, &[&str])]) -> BTreeSet<Unit> {
        let unit = |(name, features): &(&str, &[&str])| {
            json!({
                "pkg_id": name, "target": {"name": name}, "mode": "build",
                "profile": {"opt_level": "1"}, "features": features,
            })
        };
        parse(&json!({"units": units.iter().map(unit).collect::<Vec<_>>()}).to_string()).unwrap()
    }

    #[test]
    fn only_a_crate_with_other_features_is_compiled_twice() {
        let shared = graph(&[("serde", &["rc", "std"]), ("bytes", &[])]);
        let units = graph(&[("serde", &["std"]), ("bytes", &[]), ("leveret", &[])]);
        assert_eq!(
            compiled_twice(&units, &shared),
            [r#"builds serde with {"std"} instead of {"rc", "std"}"#]
        );
    }
}
