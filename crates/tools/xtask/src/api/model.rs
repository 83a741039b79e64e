//! Merges the rustdoc JSON of all crates into that of one crate, with a module for each.
//!
//! rustdoc leaves out an item that is re-exported from another crate. Compared crate by crate,
//! such an item would go unchecked, and one that has moved to another crate would seem removed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// The version of the format that this module and its siblings read.
const FORMAT_VERSION: u64 = 61;

/// The distance between the ids of consecutive crates; no crate has as many items.
const ID_STRIDE: u64 = 10_000_000;

/// The fields of an item that contain ids, apart from the links of its documentation.
const PARTS_WITH_IDS: [&str; 3] = ["id", "visibility", "inner"];

/// The id of the module that contains the crates.
pub(super) const ROOT: u64 = 0;

/// The public items of the workspace, in rustdoc's format.
pub(super) struct Model {
    /// The items that are reachable from [`ROOT`].
    items: BTreeMap<u64, Value>,
    /// The kind and defining path of items, including those of third-party crates.
    paths: BTreeMap<u64, Value>,
    external_crates: BTreeMap<u64, Value>,
    target: Value,
}

impl Model {
    /// Reads a directory with one file for each crate.
    ///
    /// # Errors
    /// Fails if there is no file, or one cannot be read or has another format.
    pub(super) fn read(folder: &Path) -> anyhow::Result<Self> {
        let entries = fs::read_dir(folder).with_context(|| folder.display().to_string())?;
        let mut files =
            entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(!files.is_empty(), "rustdoc wrote nothing into {}", folder.display());
        files.sort();
        let mut crates = Vec::new();
        for file in files {
            let name = file.display();
            let krate = parse(&fs::read_to_string(&file)?).with_context(|| name.to_string())?;
            let format = &krate["format_version"];
            ensure!(format == FORMAT_VERSION, "{name} has format {format}, not {FORMAT_VERSION}");
            crates.push(krate);
        }
        Ok(Self::merge(crates))
    }

    /// Returns an item of the workspace, or null for one of another crate.
    pub(super) fn item(&self, id: u64) -> &Value {
        self.items.get(&id).unwrap_or(&Value::Null)
    }

    pub(super) fn items(&self) -> impl Iterator<Item = &Value> {
        self.items.values()
    }

    /// Returns the path at which an item is defined, which may lead through private modules.
    pub(super) fn defining_path(&self, id: u64) -> Vec<&str> {
        let path = self.paths.get(&id).map_or(&Value::Null, |summary| &summary["path"]);
        elements(path).filter_map(Value::as_str).collect()
    }

    /// Returns the input of cargo-semver-checks, in which an internal crate is reachable only
    /// through re-exports. The tool takes a trait for sealed if a type in its methods has a hidden
    /// path, even beside a public one.
    pub(super) fn into_json(mut self) -> Value {
        let crates = elements(&kind(self.item(ROOT)).1["items"]).filter_map(Value::as_u64);
        let promised: Vec<u64> = crates.filter(|&id| !is_hidden(self.item(id))).collect();
        self.items
            .entry(ROOT)
            .and_modify(|root| root["inner"]["module"]["items"] = promised.into());
        let object = |map: BTreeMap<u64, Value>| -> Value {
            Value::Object(map.into_iter().map(|(id, value)| (id.to_string(), value)).collect())
        };
        let mut krate = json!({
            "root": ROOT,
            "crate_version": null,
            "includes_private": true,
            "target": self.target,
            "format_version": FORMAT_VERSION,
        });
        krate["index"] = object(self.items);
        krate["paths"] = object(self.paths);
        krate["external_crates"] = object(self.external_crates);
        krate
    }

    fn merge(crates: Vec<Value>) -> Self {
        let offsets = || (1..).map(|number| number * ID_STRIDE);
        let mut defined = HashMap::new();
        for (krate, offset) in crates.iter().zip(offsets()) {
            let local = entries(&krate["paths"]).filter(|(_, summary)| summary["crate_id"] == 0);
            defined.extend(local.map(|(id, summary)| (definition(summary), id + offset)));
        }
        let mut model = Self {
            items: BTreeMap::new(),
            paths: BTreeMap::new(),
            external_crates: BTreeMap::new(),
            target: Value::Null,
        };
        let roots: Vec<u64> = (crates.into_iter().zip(offsets()))
            .filter_map(|(krate, offset)| model.add(krate, offset, &defined))
            .collect();
        let root = json!({
            "id": ROOT, "crate_id": 0, "name": "workspace", "span": null, "visibility": "public",
            "docs": null, "links": {}, "attrs": [], "deprecation": null,
            "inner": { "module": { "is_crate": true, "items": roots, "is_stripped": false } },
        });
        model.items.insert(ROOT, root);
        model.unhide_released_names();
        model.drop_unreachable();
        model
    }

    /// Adds a crate with its ids raised by `offset`, and returns the id of its root module. An id
    /// that stands for an item of another workspace crate becomes that item's id.
    fn add(
        &mut self,
        mut krate: Value,
        offset: u64,
        defined: &HashMap<String, u64>,
    ) -> Option<u64> {
        let mut elsewhere = HashMap::new();
        for (id, summary) in entries(&krate["paths"]) {
            let mut summary = summary.clone();
            if summary["crate_id"] != 0 {
                if let Some(&defined) = defined.get(&definition(&summary)) {
                    elsewhere.insert(id, defined);
                    continue;
                }
                summary["crate_id"] = (summary["crate_id"].as_u64()? + offset).into();
            }
            self.paths.insert(id + offset, summary);
        }
        let external = entries(&krate["external_crates"]);
        self.external_crates.extend(external.map(|(id, value)| (id + offset, value.clone())));
        self.target = krate["target"].take();

        let mut renumber = |id: &mut Value| {
            *id = id.as_u64().map(|id| elsewhere.get(&id).copied().unwrap_or(id + offset)).into();
        };
        let index = krate["index"].as_object_mut()?;
        for mut item in index.values_mut().map(Value::take).filter(|item| item["crate_id"] == 0) {
            for part in PARTS_WITH_IDS {
                for_each_id(&mut item[part], &mut renumber);
            }
            (item["docs"], item["links"]) = (Value::Null, json!({}));
            if let Some(is_crate) = item.pointer_mut("/inner/module/is_crate") {
                *is_crate = false.into();
            }
            self.items.insert(item["id"].as_u64()?, item);
        }
        Some(krate["root"].as_u64()? + offset)
    }

    /// A re-export from a crate's `renamed` module is promised even if it is hidden.
    fn unhide_released_names(&mut self) {
        let is_renamed = |item: &Value| {
            let id = item["inner"]["use"]["id"].as_u64();
            id.is_some_and(|id| self.defining_path(id).get(1) == Some(&"renamed"))
        };
        let ids: Vec<u64> =
            self.items.iter().filter(|(_, item)| is_renamed(item)).map(|(&id, _)| id).collect();
        for id in ids {
            self.items.entry(id).and_modify(|item| item["attrs"] = json!([]));
        }
    }

    /// Drops private items and unused paths, which would slow down every rule of the tool.
    fn drop_unreachable(&mut self) {
        let mut all = std::mem::take(&mut self.items);
        let listed: HashMap<u64, bool> =
            all.iter().map(|(&id, item)| (id, !is_private(item))).collect();
        let mut pending = vec![ROOT];
        let mut mentioned = HashSet::new();
        while let Some(id) = pending.pop() {
            let Some(mut item) = all.remove(&id) else { continue };
            // A private field rules out struct literals, so it stays, but its type does not.
            let is_private_field = is_private(&item) && kind(&item).0 == "struct_field";
            for details in item["inner"].as_object_mut().into_iter().flat_map(|o| o.values_mut()) {
                for list in ["items", "impls", "implementations"] {
                    if let Some(Value::Array(ids)) = details.get_mut(list) {
                        ids.retain(|id| id.as_u64().and_then(|id| listed.get(&id)) == Some(&true));
                    }
                }
                if !is_private_field {
                    for_each_id(details, &mut |id| pending.extend(id.as_u64()));
                }
            }
            for part in PARTS_WITH_IDS {
                for_each_id(&mut item[part], &mut |id| mentioned.extend(id.as_u64()));
            }
            self.items.insert(id, item);
        }
        self.paths.retain(|id, _| mentioned.contains(id));
    }
}

/// Returns the kind of an item, such as `struct`, and its details.
pub(super) fn kind(item: &Value) -> (&str, &Value) {
    variant(&item["inner"])
}

/// Returns the name and the content of an enum value.
pub(super) fn variant(value: &Value) -> (&str, &Value) {
    match value.as_object().and_then(|object| object.iter().next()) {
        Some((name, content)) => (name, content),
        None => (value.as_str().unwrap_or_default(), &Value::Null),
    }
}

/// Returns the elements of an array; none for any other value.
pub(super) fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Members of enums and traits have the visibility `default`, and are as public as their parent.
pub(super) fn is_private(item: &Value) -> bool {
    item["visibility"] != "public" && item["visibility"] != "default"
}

/// As for cargo-semver-checks, an item that is also deprecated was promised before it was hidden.
pub(super) fn is_hidden(item: &Value) -> bool {
    item["deprecation"].is_null()
        && elements(&item["attrs"]).any(|attribute| attribute["other"] == "#[doc(hidden)]")
}

/// Parses a crate without its types' copies of blanket implementations, which are most of the text.
fn parse(text: &str) -> serde_json::Result<Value> {
    let mut krate = json!({});
    for (key, part) in serde_json::from_str::<HashMap<&str, &RawValue>>(text)? {
        if key != "index" {
            krate[key] = serde_json::from_str(part.get())?;
            continue;
        }
        for (id, item) in serde_json::from_str::<BTreeMap<&str, &RawValue>>(part.get())? {
            if !item.get().contains(r#""blanket_impl":{"#) {
                krate[key][id] = serde_json::from_str(item.get())?;
            }
        }
    }
    Ok(krate)
}

fn entries(map: &Value) -> impl Iterator<Item = (u64, &Value)> {
    let entries = map.as_object().into_iter().flatten();
    entries.filter_map(|(id, value)| Some((id.parse().ok()?, value)))
}

/// Identifies an item in the `paths` of every crate that mentions it.
fn definition(summary: &Value) -> String {
    format!("{} {}", summary["kind"], summary["path"])
}

/// Visits every number. In the [`PARTS_WITH_IDS`] of an item, all numbers are ids.
fn for_each_id(value: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    match value {
        Value::Number(_) => visit(value),
        Value::Array(values) => values.iter_mut().for_each(|value| for_each_id(value, visit)),
        Value::Object(values) => values.values_mut().for_each(|value| for_each_id(value, visit)),
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}
