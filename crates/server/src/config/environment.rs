//! Translates the `RABBITMQ_*` environment variables, used by RabbitMQ's Docker image and packages,
//! to leveret's keys. They override all files, except for their listener defaults.

mod tls;

use super::load::{ConfigError, parse_variable, put};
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

/// Variables that name a file containing the value, as used for container secrets.
// rabbitmq: its Docker image, up to 3.8
const IN_FILES: [(&str, &str); 2] =
    [("DEFAULT_PASS_FILE", "auth.default_pass"), ("DEFAULT_USER_FILE", "auth.default_user")];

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
}

impl Environment {
    /// Extracts RabbitMQ's variables. Empty values count as unset, as in RabbitMQ.
    pub(super) fn of(all: &[(String, String)]) -> Self {
        let ours = all.iter().filter_map(|(name, value)| {
            let name = name.strip_prefix(PREFIX)?;
            (!value.is_empty()).then(|| (name.to_owned(), value.clone()))
        });
        Self { values: ours.collect(), read: RefCell::default() }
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

    /// Returns the path of `rabbitmq.conf`. The variable may omit the extension.
    pub(super) fn file(&self) -> Option<PathBuf> {
        let named = PathBuf::from(self.get("CONFIG_FILE")?);
        let conf =
            named.extension().is_some_and(|extension| extension == super::rabbitmq::EXTENSION);
        if conf { Some(named) } else { Some(with_extension(&named)) }
    }

    /// Returns the directory of additional files. The variable may be a `*.conf` pattern.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        let named = self.get("CONFIG_FILES")?;
        Some(PathBuf::from(named.strip_suffix("/*.conf").unwrap_or(named)))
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
        let (ip, port) = (self.get("NODE_IP_ADDRESS"), self.get("NODE_PORT"));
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
    /// Fails if a value has the wrong type or a named file cannot be read.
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
        for (name, path) in IN_FILES {
            let Some(file) = self.get(name).map(PathBuf::from) else { continue };
            let text = std::fs::read_to_string(&file)
                .map_err(|source| ConfigError::Unreadable { path: file, source })?;
            let line = text.lines().next().unwrap_or_default();
            put(&mut table, path, Value::String(line.to_owned()));
        }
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
        let mut warnings = Vec::new();
        let mut warn = |name: &str, why: &str| {
            if self.values.contains_key(name) {
                warnings.push(format!("environment variable {PREFIX}{name} has no effect: {why}"));
            }
        };
        warn("ADVANCED_CONFIG_FILE", "Erlang terms are not supported; use rabbitmq.conf");
        warn("SERVER_ADDITIONAL_ERL_ARGS", "leveret does not run on Erlang; use rabbitmq.conf");
        warn("SERVER_ERL_ARGS", "leveret does not run on Erlang; use rabbitmq.conf");
        warn("SERVER_START_ARGS", "leveret does not run on Erlang; use rabbitmq.conf");
        warn("CONF_ENV_FILE", "set the variables directly");
        warn("USE_LONGNAME", "set the full node name with RABBITMQ_NODENAME");
        warnings
    }
}

fn with_extension(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(super::rabbitmq::EXTENSION);
    PathBuf::from(name)
}

/// Extracts the global level from a `RABBITMQ_LOG` list such as `debug,+color`.
fn level(list: &str) -> Option<&'static str> {
    let mut parts = list.split(',').map(str::trim);
    parts.find_map(|part| super::rabbitmq::level(part).ok())
}
