//! Derives the JSON Schema and the known keys from the configuration structs.

use super::aliases::ALIASES;
use super::model::{ClusterTls, Config};
use super::table::put;
use super::tls_section::{SanType, set_example};
use schemars::generate::SchemaSettings;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::LazyLock;

/// Returns the JSON Schema of the configuration file. Former key names are marked as deprecated.
pub fn schema() -> Value {
    let mut schema = current_schema();
    for (former, current) in ALIASES {
        let former = pointer(former);
        let current = pointer(current);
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
    settings.into_generator().into_root_schema_for::<Config>().to_value()
}

/// Returns every key with an example value of its type. An optional key needs a line here, because
/// TOML has no value for an unset one.
pub(super) fn known_keys() -> toml::Table {
    let path = || Some(PathBuf::new());
    let mut example = Config::default();
    example.tls.certfile = path();
    example.tls.keyfile = path();
    example.tls.cacertfile = path();
    example.cluster.tls = ClusterTls { certfile: path(), keyfile: path(), cacertfile: path() };
    example.amqp.cert_login_san.kind = Some(SanType::Dns);
    set_example(&mut example.amqp.tls);
    set_example(&mut example.management.tls);
    set_example(&mut example.prometheus.tls);
    set_example(&mut example.web_amqp.tls);
    set_example(&mut example.web_stomp.listener.tls);
    set_example(&mut example.web_mqtt.tls);
    toml::Table::try_from(example).unwrap_or_default()
}

/// Returns the names of a section's keys that hold one value.
pub(super) fn scalar_keys(section: &str) -> impl Iterator<Item = &'static str> {
    static KNOWN: LazyLock<toml::Table> = LazyLock::new(known_keys);
    let Some(toml::Value::Table(keys)) = KNOWN.get(section) else {
        unreachable!("the configuration has no section `{section}`")
    };
    let scalars = keys.iter().filter(|(_, value)| !value.is_array() && !value.is_table());
    scalars.map(|(name, _)| name.as_str())
}

/// Checks that the key at `path` accepts `value`.
pub(super) fn check_value(path: &str, value: toml::Value) -> Result<(), toml::de::Error> {
    let mut single = toml::Table::new();
    put(&mut single, path, value);
    single.try_into::<Config>().map(drop)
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
