//! Writes rustdoc's types as text that is equal in two versions if the types are.
//!
//! Aliases and `Self` are expanded, and lifetimes other than `'static` are left out.

use std::collections::HashMap;

use serde_json::Value;

use super::model::{Model, elements, kind, variant};

/// Writes the types of one model.
#[derive(Clone, Copy)]
pub(super) struct Types<'a> {
    pub(super) model: &'a Model,
    /// The names of the public types and traits. Other workspace items are written as `{Name}`.
    pub(super) names: &'a HashMap<u64, String>,
    /// The type that `Self` stands for; null outside an `impl` block.
    pub(super) self_type: &'a Value,
}

impl Types<'_> {
    pub(super) fn write(&self, type_: &Value) -> String {
        let (name, content) = variant(type_);
        match name {
            // A function without a return type.
            "" => "()".to_owned(),
            "generic" if content == "Self" && !self.self_type.is_null() => {
                self.write(self.self_type)
            }
            "generic" | "primitive" => text(content).to_owned(),
            "resolved_path" => self.path(content),
            "tuple" => format!("({})", self.list(elements(content))),
            "slice" => format!("[{}]", self.write(content)),
            "array" => format!("[{}; {}]", self.write(&content["type"]), text(&content["len"])),
            "borrowed_ref" | "raw_pointer" => format!(
                "{}{}{}{}",
                if name == "raw_pointer" { "*" } else { "&" },
                if content["lifetime"] == "'static" { "'static " } else { "" },
                if content["is_mutable"] == true { "mut " } else { "" },
                self.write(&content["type"])
            ),
            "impl_trait" => {
                format!("impl {}", self.traits(elements(content).map(|b| &b["trait_bound"])))
            }
            "dyn_trait" => format!("dyn {}", self.traits(elements(&content["traits"]))),
            "function_pointer" => {
                let inputs = self.list(elements(&content["sig"]["inputs"]).map(|input| &input[1]));
                format!("fn({inputs}) -> {}", self.write(&content["sig"]["output"]))
            }
            "qualified_path" => {
                format!("{}::{}", self.write(&content["self_type"]), text(&content["name"]))
            }
            _ => name.to_owned(),
        }
    }

    /// Writes a named type or a trait, with its arguments.
    pub(super) fn path(&self, path: &Value) -> String {
        let Some(id) = path["id"].as_u64() else { return text(&path["path"]).to_owned() };
        let id = follow_renames(self.model, id);
        let item = self.model.item(id);
        if let ("type_alias", alias) = kind(item)
            && elements(&alias["generics"]["params"]).all(|p| variant(&p["kind"]).0 == "lifetime")
        {
            return self.write(&alias["type"]);
        }
        let name = match (self.names.get(&id), item["name"].as_str()) {
            (Some(name), _) => name.clone(),
            (None, Some(name)) => format!("{{{name}}}"),
            (None, None) => self.model.defining_path(id).join("::"),
        };
        name + &self.arguments(&path["args"])
    }

    fn arguments(&self, arguments: &Value) -> String {
        let (style, content) = variant(arguments);
        if style == "parenthesized" {
            let inputs = self.list(elements(&content["inputs"]));
            return format!("({inputs}) -> {}", self.write(&content["output"]));
        }
        let plain = elements(&content["args"]).filter_map(|argument| match variant(argument) {
            ("type", type_) => Some(self.write(type_)),
            ("const", constant) => Some(text(&constant["expr"]).to_owned()),
            _ => None,
        });
        let bound = elements(&content["constraints"]).map(|constraint| {
            let type_ = &constraint["binding"]["equality"]["type"];
            format!("{} = {}", text(&constraint["name"]), self.write(type_))
        });
        let all: Vec<_> = plain.chain(bound).collect();
        if all.is_empty() { String::new() } else { format!("<{}>", all.join(", ")) }
    }

    fn list<'v>(&self, types: impl Iterator<Item = &'v Value>) -> String {
        types.map(|type_| self.write(type_)).collect::<Vec<_>>().join(", ")
    }

    fn traits<'v>(&self, bounds: impl Iterator<Item = &'v Value>) -> String {
        let mut traits: Vec<_> =
            bounds.filter_map(|bound| Some(self.path(bound.get("trait")?))).collect();
        traits.sort();
        traits.join(" + ")
    }
}

/// Returns the workspace type that an alias such as `type Old<T> = New<T>` renames, or else `id`.
pub(super) fn follow_renames(model: &Model, id: u64) -> u64 {
    let alias = &model.item(id)["inner"]["type_alias"];
    let target = &alias["type"]["resolved_path"];
    let passes_on = |argument: &Value| {
        argument.get("lifetime").is_some() || argument["type"].get("generic").is_some()
    };
    match target["id"].as_u64() {
        Some(renamed)
            if !model.item(renamed).is_null()
                && elements(&target["args"]["angle_bracketed"]["args"]).all(passes_on) =>
        {
            follow_renames(model, renamed)
        }
        _ => id,
    }
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
