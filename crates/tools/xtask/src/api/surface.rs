//! Lists the promised items of a model: those that are public and not `#[doc(hidden)]`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::Value;

use super::model::{Model, ROOT, elements, is_hidden, is_private, kind, variant};
use super::types::{Types, follow_renames, text};

/// Unstable traits that derives implement along with the requested ones.
const COMPILER_TRAITS: [&str; 2] =
    ["core::marker::StructuralPartialEq", "core::clone::TrivialClone"];

/// The promised API of one version.
#[derive(Default)]
pub(super) struct Surface {
    /// Items by each of their paths, and members by the name of their type or trait and their own.
    pub(super) items: BTreeMap<String, Item>,
    /// Trait implementations, also of hidden types, as `TRAIT for TYPE`.
    pub(super) implementations: BTreeSet<String>,
    /// For each path, the one name by which signatures and members refer to its item.
    names: HashMap<String, String>,
}

/// A module, type, trait, function or constant, or a field, variant or method.
#[derive(Default)]
pub(super) struct Item {
    /// The name of the type or trait, for a member.
    pub(super) owner: Option<String>,
    pub(super) parameters: Vec<String>,
    /// The type of a field, constant or alias, or the return type of a function.
    pub(super) type_: String,
    /// Whether users may implement this function, so that its signature cannot change at all.
    pub(super) is_trait_method: bool,
    /// Whether a new field or variant of this type would break its users.
    pub(super) is_exhaustive: bool,
}

impl Surface {
    /// Lists a model. An item that `released` also has keeps its name from there, so that a type
    /// which was renamed or moved behind an alias compares as equal.
    pub(super) fn of(model: &Model, released: Option<&Self>) -> Self {
        let mut paths = Vec::new();
        list_module(model, ROOT, "", &mut Vec::new(), &mut paths);
        let released_name = |path: &String| released.and_then(|old| old.names.get(path));
        paths.sort_by_key(|(path, _)| (released_name(path).is_none(), path.len(), path.clone()));
        let mut names = HashMap::new();
        for (path, id) in paths.iter().filter(|(_, id)| !model.item(*id).is_null()) {
            names.entry(*id).or_insert_with(|| released_name(path).unwrap_or(path).clone());
        }

        let mut surface = Self::default();
        let types = Types { model, names: &names, self_type: &Value::Null };
        for (path, id) in paths {
            surface.names.extend(names.get(&id).map(|name| (path.clone(), name.clone())));
            surface.items.insert(path, describe(types, model.item(id)));
        }
        for (&id, name) in &names {
            surface.add_members(types, name, model.item(id));
        }
        surface.implementations =
            model.items().filter_map(|item| implementation(types, item)).collect();
        surface
    }

    fn add_members(&mut self, types: Types<'_>, owner: &str, item: &Value) {
        let (kind_name, details) = kind(item);
        for member in members(types.model, item).filter(|member| is_promised(member)) {
            let name = self.add_member(types, owner, member, kind_name == "trait");
            self.add_members(types, &name, member);
        }
        for block in items(types.model, &details["impls"]).filter(|block| is_promised(block)) {
            let details = kind(block).1;
            if details["trait"].is_null() {
                let types = Types { self_type: &details["for"], ..types };
                for member in items(types.model, &details["items"]).filter(|m| is_promised(m)) {
                    self.add_member(types, owner, member, false);
                }
            }
        }
    }

    fn add_member(
        &mut self,
        types: Types<'_>,
        owner: &str,
        member: &Value,
        is_trait_method: bool,
    ) -> String {
        // A field and a method may have the same name.
        let separator = if kind(member).0 == "struct_field" { "." } else { "::" };
        let name = format!("{owner}{separator}{}", text(&member["name"]));
        let item =
            Item { owner: Some(owner.to_owned()), is_trait_method, ..describe(types, member) };
        self.items.insert(name.clone(), item);
        name
    }
}

/// Collects the promised paths below a module. `ancestors` ends cycles of re-exports.
fn list_module(
    model: &Model,
    module: u64,
    prefix: &str,
    ancestors: &mut Vec<u64>,
    paths: &mut Vec<(String, u64)>,
) {
    if ancestors.contains(&module) {
        return;
    }
    ancestors.push(module);
    let details = kind(model.item(module)).1;
    // A glob can also import the variants of an enum.
    for item in items(model, &details["items"]).chain(items(model, &details["variants"])) {
        if !is_promised(item) {
            continue;
        }
        let named = item["inner"].get("use").unwrap_or(item);
        let Some(id) = named["id"].as_u64() else { continue };
        if named["is_glob"] == true {
            list_module(model, id, prefix, ancestors, paths);
        } else if !is_hidden(model.item(id)) {
            let path = format!("{prefix}{}", text(&named["name"]));
            if kind(model.item(id)).0 == "module" {
                list_module(model, id, &format!("{path}::"), ancestors, paths);
            }
            // A function and a module or type may have the same name.
            let suffix = if kind(model.item(id)).0 == "function" { "()" } else { "" };
            paths.push((path + suffix, follow_renames(model, id)));
        }
    }
    ancestors.pop();
}

/// Writes a trait implementation, unless the compiler has added it.
fn implementation(types: Types<'_>, item: &Value) -> Option<String> {
    let block = item["inner"].get("impl")?;
    if block["trait"].is_null() || block["is_synthetic"] == true {
        return None;
    }
    let types = Types { self_type: &block["for"], ..types };
    let trait_ = types.path(&block["trait"]);
    let type_ = types.write(&block["for"]);
    (!COMPILER_TRAITS.contains(&trait_.as_str())).then(|| format!("{trait_} for {type_}"))
}

fn describe(types: Types<'_>, item: &Value) -> Item {
    let typed = |type_| Item { type_: types.write(type_), ..Item::default() };
    match kind(item) {
        ("function", function) => {
            let inputs = elements(&function["sig"]["inputs"]);
            let parameters = inputs.map(|input| types.write(&input[1])).collect();
            let asynchronous = if function["header"]["is_async"] == true { "async " } else { "" };
            let type_ = format!("{asynchronous}{}", types.write(&function["sig"]["output"]));
            Item { parameters, type_, ..Item::default() }
        }
        ("struct_field", type_) => typed(type_),
        ("constant" | "static" | "assoc_const" | "type_alias", details) => typed(&details["type"]),
        ("struct" | "enum", _) => {
            let is_exhaustive = !elements(&item["attrs"]).any(|name| name == "non_exhaustive")
                && !members(types.model, item).any(is_private);
            Item { is_exhaustive, ..Item::default() }
        }
        _ => Item::default(),
    }
}

/// Returns the fields, variants or trait items of an item.
fn members<'a>(model: &'a Model, item: &'a Value) -> impl Iterator<Item = &'a Value> {
    let ids = match kind(item) {
        ("enum", details) => &details["variants"],
        ("trait", details) => &details["items"],
        ("struct" | "variant", details) => match variant(&details["kind"]) {
            ("tuple", fields) => fields,
            (_, named) => &named["fields"],
        },
        _ => &Value::Null,
    };
    items(model, ids)
}

fn items<'a>(model: &'a Model, ids: &'a Value) -> impl Iterator<Item = &'a Value> {
    elements(ids).filter_map(Value::as_u64).map(|id| model.item(id))
}

fn is_promised(item: &Value) -> bool {
    !is_private(item) && !is_hidden(item)
}
