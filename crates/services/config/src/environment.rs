//! Translates the `RABBITMQ_*` environment variables, used by RabbitMQ's Docker image and packages,
//! to leveret's keys. They override all files, except for their listener defaults.

pub(super) mod arguments;
mod bitnami;
pub mod complete;
mod script;
mod tls;

use super::error::ConfigError;
use super::files::{BITNAMI_HOMES, Files, HOME};
use super::table::{parse_variable, put};
use arguments::Argument;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use toml::{Table, Value};

/// The prefix of RabbitMQ's variables.
pub(super) const PREFIX: &str = "RABBITMQ_";

/// Variables that map directly to a leveret key.
const DIRECT: [(&str, &str); 3] = [
    ("DEFAULT_PASS", "auth.default_pass"),
    ("DEFAULT_USER", "auth.default_user"),
    ("DEFAULT_VHOST", "auth.default_vhost"),
];

/// Variables of the Docker image that correspond to `rabbitmq.conf` keys.
// rabbitmq: its Docker image, up to 3.8
const KEYS: [(&str, &str); 1] =
    [("VM_MEMORY_HIGH_WATERMARK", "resources.vm_memory_high_watermark")];

/// RabbitMQ's variables, without the prefix.
#[derive(Debug, Default)]
pub(super) struct Environment {
    values: BTreeMap<String, String>,
    /// The names that have been looked up, so that no restriction goes unnoticed.
    read: RefCell<BTreeSet<String>>,
    /// The main file, if a flag names it.
    given: Option<PathBuf>,
    /// Whether the process runs in the container image with its default paths.
    is_image: bool,
    /// Whether the deployment was written for Bitnami's image, and uses its directories.
    is_bitnami: bool,
    /// The path of `rabbitmq-env.conf`, if it was read.
    script: Option<PathBuf>,
    /// The places at which that script includes another.
    unread_scripts: Vec<String>,
    /// The warnings from completing the variables.
    notes: Vec<String>,
}

impl Environment {
    /// Extracts RabbitMQ's variables. Empty values count as unset, as in RabbitMQ.
    pub(super) fn of(all: &[(String, String)]) -> Self {
        let ours = all.iter().filter_map(|(name, value)| {
            let name = name.strip_prefix(PREFIX)?;
            (!value.is_empty()).then(|| (name.to_owned(), value.clone()))
        });
        Self { values: ours.collect(), ..Self::default() }
    }

    /// Returns a variable's value, and counts the variable as read.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.read.borrow_mut().insert(name.to_owned());
        self.values.get(name).map(String::as_str)
    }

    /// Returns the names and values of the variables that have not been read.
    pub(super) fn unread(&self) -> Vec<(&str, &str)> {
        let read = self.read.borrow();
        let unread = self.values.iter().filter(|(name, _)| !read.contains(*name));
        unread.map(|(name, value)| (name.as_str(), value.as_str())).collect()
    }

    /// Returns the main file if a flag or a variable names it. The variable may omit the extension.
    pub(super) fn main_file(&self) -> Option<PathBuf> {
        self.given.clone().or_else(|| self.get("CONFIG_FILE").map(PathBuf::from))
    }

    /// Returns the container image's configuration directories, from highest precedence.
    pub(super) fn image_homes(&self) -> impl Iterator<Item = &'static Path> + use<> {
        let is_image = self.is_image;
        BITNAMI_HOMES.into_iter().chain([HOME]).filter(move |_| is_image).map(Path::new)
    }

    /// Looks for a file beside the main file, and then in the image's directories.
    pub(super) fn find(&self, name: &str, files: &Files) -> Option<PathBuf> {
        let beside = self.main_file().map(|main| main.with_file_name(name));
        let in_image = self.image_homes().map(|home| home.join(name));
        beside.into_iter().chain(in_image).find(|path| files.is_file(path))
    }

    /// Returns the flags for the Erlang runtime in command-line order.
    pub(super) fn arguments(&self) -> Vec<Argument> {
        let split = |name| arguments::split(name, self.get(name).unwrap_or_default());
        arguments::VARIABLES.into_iter().flat_map(split).collect()
    }

    pub(super) fn is_bitnami(&self) -> bool {
        self.is_bitnami
    }

    /// Returns whether variables make the management API use TLS.
    pub(super) fn enables_https(&self) -> bool {
        tls::enables_https(self)
    }

    /// Returns the path of `rabbitmq-env.conf`, if it was read.
    pub(super) fn script(&self) -> Option<&Path> {
        self.script.as_deref()
    }

    /// Returns the places at which `rabbitmq-env.conf` includes another script.
    pub(super) fn unread_scripts(&self) -> &[String] {
        &self.unread_scripts
    }

    /// Returns the data directory outside the container image, if a variable names one.
    pub(super) fn data_dir(&self, host: &str) -> Option<PathBuf> {
        let node = self.node_name(host).unwrap_or_else(|| "rabbit".to_owned());
        let below_base = self.get("MNESIA_BASE").map(|base| Path::new(base).join(node));
        self.get("MNESIA_DIR").map(PathBuf::from).or(below_base)
    }

    // rabbitmq: a node name without a host gets the local host name
    fn node_name(&self, host: &str) -> Option<String> {
        let name = self.get("NODENAME")?;
        Some(if name.contains('@') { name.to_owned() } else { format!("{name}@{host}") })
    }

    /// Returns the settings that configuration files override.
    // rabbitmq: listeners.tcp overrides RABBITMQ_NODE_PORT and RABBITMQ_NODE_IP_ADDRESS
    pub(super) fn below_files(&self) -> Table {
        let mut table = Table::new();
        let ip = self.get("NODE_IP_ADDRESS");
        let port = self.get("NODE_PORT");
        if ip.is_some() || port.is_some() {
            let ip = ip.filter(|ip| *ip != "auto").unwrap_or("*");
            let ip = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
            let address = format!("{ip}:{}", port.unwrap_or("5672"));
            put(&mut table, "amqp.listen", Value::Array(vec![Value::String(address)]));
        }
        tls::below_files(self, &mut table);
        table
    }

    /// Returns the settings that override configuration files. `kind` returns an example value of a
    /// key's type, and `host` completes the node name.
    ///
    /// # Errors
    /// Fails if a value has the wrong type.
    pub(super) fn above_files<'a>(
        &self,
        kind: impl Fn(&str) -> Option<&'a Value>,
        host: &str,
    ) -> Result<Table, ConfigError> {
        let mut table = Table::new();
        let bad = |name: &str, reason| ConfigError::BadVariable {
            name: format!("{PREFIX}{name}"),
            reason,
        };
        for (name, path) in DIRECT.into_iter().chain(KEYS) {
            let Some(text) = self.get(name) else { continue };
            let value = parse_variable(text, kind(path)).map_err(|reason| bad(name, reason))?;
            put(&mut table, path, value);
        }
        if let Some(name) = self.node_name(host) {
            put(&mut table, "node_name", Value::String(name));
        }
        if let Some(data) = self.data_dir(host) {
            put(&mut table, "data_dir", Value::String(data.to_string_lossy().into_owned()));
        }
        tls::above_files(self, &mut table)?;
        if let Some(level) = self.get("LOG").and_then(level) {
            put(&mut table, "log.level", Value::String(level.to_owned()));
        }
        Ok(table)
    }

    /// Returns a warning for each variable that affects RabbitMQ but not leveret.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.notes.clone();
        let mut warn = |name: &str, why: &str| {
            if self.values.get(name).is_some_and(|value| !matches!(&**value, "no" | "false")) {
                warnings.push(format!("environment variable {PREFIX}{name} has no effect: {why}"));
            }
        };
        warn("COMMUNITY_PLUGINS", "leveret cannot load Erlang plugins");
        warn("UPDATE_PASSWORD", "change an existing password with `rabbitmqctl change_password`");
        warnings
    }
}

/// Extracts the global level from a `RABBITMQ_LOG` list such as `debug,+color`.
fn level(list: &str) -> Option<&'static str> {
    let mut parts = list.split(',').map(str::trim);
    parts.find_map(|part| log_level(part).ok())
}

/// Converts a RabbitMQ log level to leveret's.
pub(crate) fn log_level(value: &str) -> Result<&'static str, String> {
    Ok(match value {
        // A range of levels becomes its most verbose one.
        "debug" | "=debug" | "!=info" | "<=notice" | "<warning" => "debug",
        "info" | "notice" => "info",
        "warning" | "warn" => "warn",
        "error" | "critical" | "alert" | "emergency" => "error",
        "none" => "off",
        _ => {
            return Err(format!(
                "{value} is not a level: expected debug, info, warning, error or none"
            ));
        }
    })
}
