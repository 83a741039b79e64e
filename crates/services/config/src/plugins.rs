//! Collects the RabbitMQ plugins that a deployment enables, to open the listeners of protocols and
//! to name the plugins that leveret lacks.

mod table;

pub use table::{Support, built_in, dependencies, support, with_dependencies};

use super::environment::Environment;
use super::error::ConfigError;
use super::files::Files;
use std::collections::BTreeSet;

/// Each protocol's section, which is its plugin's name after `rabbitmq_`, and its default port.
pub(super) const SECTIONS: [(&str, u16); 6] = [
    ("mqtt", 1883),
    ("stomp", 61613),
    ("stream", 5552),
    ("web_amqp", 15678),
    ("web_mqtt", 15675),
    ("web_stomp", 15674),
];

/// The plugin with the HTTP routes of the stream protocol. Enabling it enables that protocol.
pub const STREAM_MANAGEMENT: &str = "rabbitmq_stream_management";

/// Returns whether a plugin is or enables a protocol, which runs only while it is enabled.
#[must_use]
pub fn opens_listener(plugin: &str) -> bool {
    plugin == STREAM_MANAGEMENT
        || SECTIONS.iter().any(|(section, _)| plugin.strip_prefix("rabbitmq_") == Some(section))
}
use std::path::PathBuf;

/// The name of the file that lists the enabled plugins.
pub const ENABLED_FILE: &str = "enabled_plugins";

/// Returns the names in the text of an `enabled_plugins` file, or `None` if it is not a list.
#[must_use]
pub fn parse_enabled(text: &str) -> Option<BTreeSet<String>> {
    let lines = text.lines().map(|line| line.split('%').next().unwrap_or_default());
    let text = lines.collect::<Vec<_>>().join(" ");
    let list = match text.trim().trim_end_matches('.').trim_end() {
        "" => "",
        list => list.strip_prefix('[')?.strip_suffix(']')?,
    };
    Some(parse_names(list).collect())
}

/// Splits a list of names at commas, semicolons and whitespace, and folds their case.
pub fn parse_names(list: &str) -> impl Iterator<Item = String> {
    let names = list.split(|letter: char| letter.is_whitespace() || ",;'\"".contains(letter));
    names.filter(|name| !name.is_empty()).map(str::to_ascii_lowercase)
}

/// Returns the enabled plugins. They only open listeners, so an invalid file is only a warning.
pub(super) fn enabled(
    environment: &Environment,
    files: &Files,
    warnings: &mut Vec<String>,
) -> BTreeSet<String> {
    // rabbitmq: this variable replaces the file
    let listed = environment.get("ENABLED_PLUGINS").filter(|list| *list != "ALL");
    let mut enabled = match listed {
        Some(list) => parse_names(list).collect(),
        None => read_file(environment, files).unwrap_or_else(|error| {
            warnings.push(error.to_string());
            BTreeSet::new()
        }),
    };
    // Bitnami's image adds these.
    if let Some(names) = environment.get("PLUGINS") {
        enabled.extend(parse_names(names));
    }
    enabled
}

/// Returns a warning that names the plugins that are not built in.
pub(super) fn warning(enabled: &BTreeSet<String>) -> Option<String> {
    let missing = enabled.iter().map(String::as_str).filter(|name| !support(name).is_built_in());
    let missing = missing.collect::<Vec<_>>().join(", ");
    (!missing.is_empty()).then(|| {
        format!(
            "these enabled plugins are not available in leveret: {missing}; `leveret doctor` \
             lists the alternatives"
        )
    })
}

fn read_file(environment: &Environment, files: &Files) -> Result<BTreeSet<String>, ConfigError> {
    let named = environment.get("ENABLED_PLUGINS_FILE").map(PathBuf::from);
    let path = named.or_else(|| environment.find(ENABLED_FILE, files));
    let Some(path) = path.filter(|path| files.is_file(path)) else { return Ok(BTreeSet::new()) };
    let file = files.read(&path)?;
    parse_enabled(&file.text).ok_or_else(|| ConfigError::BadLine {
        path: file.path,
        line: 1,
        reason: "expected a list of plugins such as [rabbitmq_management].".to_owned(),
    })
}
