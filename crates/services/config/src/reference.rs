//! Generates the configuration reference page from the JSON Schema and the defaults.

use super::aliases::ALIASES;
use super::model::Config;
use super::schema::{current_schema, description};
use super::{changes, table};
use serde_json::Value;
use std::fmt::Write as _;

pub use super::schema::schema;

const HEAD: &str = "\
# Configuration reference

<!-- Generated from the doc comments in crates/services/config and crates/protocols/settings. To update: LEVERET_UPDATE_DOCS=1 cargo test -p leveret-server --lib up_to_date -->

Every key has a default, so a broker runs without any configuration.
Settings come from these sources, and each one overrides those above it:

1. `rabbitmq.conf` and `conf.d/*.conf`.
2. leveret's TOML file: `leveret serve --config FILE`, or `LEVERET_CONFIG`.
3. RabbitMQ's environment variables, such as `RABBITMQ_DEFAULT_USER`. `RABBITMQ_NODE_PORT`, `RABBITMQ_NODE_IP_ADDRESS` and the HTTPS listener that `RABBITMQ_SSL_*` enables are exceptions: files override them.
4. leveret's environment variables. `amqp.heartbeat` is `LEVERET_AMQP_HEARTBEAT`, and lists are comma-separated.
5. The flags of `leveret serve`.

```toml
data_dir = \"/var/lib/leveret\"

[amqp]
listen = [\"[::]:5672\"]

[resources]
disk_free_limit = \"8GB\"
```

A size is a number of bytes or a string with a unit, such as `\"50MB\"` or `\"2GiB\"`.
An unknown key is an error in a file and a warning in the environment, unless it looks like a misspelt setting for TLS, authentication or proxies.
SIGHUP applies the keys marked in the Reload column; the others need a restart.

| Command | Purpose |
|---|---|
| `leveret config check --config FILE` | Validates a configuration without starting a broker. |
| `leveret config show` | Prints the effective configuration. |
| `leveret config schema` | Prints a JSON Schema for completion in editors. |
| `leveret config reference` | Prints this page. |
";

const FORMER_NAMES: &str = "
## Former names

These names remain valid in the file and in the environment.
If one source sets a key under both names, the current name wins, with a warning if the values differ.
Between sources, the usual precedence applies whichever name is used.

| Former name | Current name |
|---|---|
";

/// Returns the reference page as Markdown.
pub fn page() -> String {
    let schema = current_schema();
    let defaults = toml::Table::try_from(Config::default()).unwrap_or_default();
    let mut page = format!("{HEAD}\n## Top-level keys\n");
    write_keys(&mut page, "", &schema, &defaults);
    page.push_str(FORMER_NAMES);
    for (former, current) in ALIASES {
        let is_section = table::leaf(&defaults, current).is_some_and(toml::Value::is_table);
        let suffix = if is_section { ".*" } else { "" };
        let _ = writeln!(page, "| `{former}{suffix}` | `{current}{suffix}` |");
    }
    page
}

/// Writes the table of a section's keys, followed by its subsections.
fn write_keys(page: &mut String, prefix: &str, section: &Value, defaults: &toml::Table) {
    let (keys, sections): (Vec<_>, Vec<_>) =
        properties(section).partition(|(_, schema)| properties(schema).next().is_none());
    if !keys.is_empty() {
        page.push_str("\n| Key | Default | Reload | Description |\n|---|---|---|---|\n");
    }
    for (key, schema) in keys {
        let path = format!("{prefix}{key}");
        let default = table::leaf(defaults, &path).map_or_else(|| "unset".to_owned(), default_cell);
        let reload = if changes::is_reloadable(&path) { "yes" } else { "" };
        let text = description(schema).replace('|', "\\|");
        let _ = writeln!(page, "| `{path}` | {default} | {reload} | {text} |");
    }
    for (name, schema) in sections {
        let heading = if prefix.is_empty() { "##" } else { "###" };
        let _ = write!(page, "\n{heading} `[{prefix}{name}]`\n\n{}\n", description(schema));
        write_keys(page, &format!("{prefix}{name}."), schema, defaults);
    }
}

/// Formats a default as it is written in the file.
fn default_cell(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) if text.is_empty() => "unset".to_owned(),
        toml::Value::Table(_) => "unset".to_owned(),
        value => format!("`{value}`"),
    }
}

fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema.get("properties").and_then(Value::as_object).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{known_keys, pointer, unit};

    #[test]
    fn every_key_has_a_description() {
        let page = page();
        for key in ["data_dir", "auth.default_permissions.read", "events.webhook.url"] {
            assert!(page.contains(&format!("\n| `{key}` |")), "{key}");
        }
        assert!(!page.contains("|  |\n"), "a key has no description");
    }

    #[test]
    fn every_duration_has_a_unit() {
        let keys = table::paths(&known_keys(), "");
        let is_duration =
            |key: &&String| ["timeout", "interval", "ttl"].iter().any(|end| key.ends_with(end));
        for key in keys.iter().filter(is_duration) {
            assert_eq!(unit(key), Some("milliseconds"), "{key}");
        }
        assert_eq!(unit("auth.oauth2.leeway"), Some("seconds"));
        assert_eq!(unit("amqp.channel_max"), None);
    }

    #[test]
    fn schema_accepts_former_names_as_deprecated() {
        let schema = schema();
        for (former, current) in ALIASES {
            assert_eq!(schema.pointer(&pointer(former)).unwrap()["deprecated"], true);
            assert!(schema.pointer(&pointer(current)).unwrap().get("deprecated").is_none());
        }
    }
}
