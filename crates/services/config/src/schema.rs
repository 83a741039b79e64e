//! Generates the JSON Schema from the doc comments and defaults of the configuration structs.

use super::additions::{self, Additions};
use super::aliases::ALIASES;
use super::model::Config;
use schemars::generate::SchemaSettings;
use serde_json::Value;

/// Returns the JSON Schema of the configuration file. Former key names are marked as deprecated.
pub fn schema() -> Value {
    let mut schema = current_schema();
    for (former, current) in ALIASES {
        let (former, current) = (pointer(former), pointer(current));
        if let Some(mut property) = schema.pointer(&current).cloned()
            && let Some((parent, name)) = former.rsplit_once('/')
            && let Some(properties) = schema.pointer_mut(parent)
        {
            property["deprecated"] = true.into();
            properties[name] = property;
        }
    }
    schema
}

pub(super) fn current_schema() -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    let added = settings.clone().into_generator().into_root_schema_for::<Additions>().to_value();
    let mut schema = settings.into_generator().into_root_schema_for::<Config>().to_value();
    additions::extend_schema(&mut schema, &added);
    schema
}

/// Returns the unit of a key, which the first sentence of its description names.
pub(super) fn unit(path: &str) -> Option<&'static str> {
    let text = description(schema().pointer(&pointer(path))?).to_lowercase();
    let mut words = text.split(". ").next()?.split(|c: char| !c.is_alphabetic());
    words.find_map(|word| ["milliseconds", "seconds", "bytes"].into_iter().find(|it| *it == word))
}

/// Returns the JSON pointer to a key's schema.
pub(super) fn pointer(path: &str) -> String {
    format!("/properties/{}", path.replace('.', "/properties/"))
}

pub(super) fn description(schema: &Value) -> String {
    let text = schema.get("description").and_then(Value::as_str).unwrap_or_default();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
