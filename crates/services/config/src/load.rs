//! Merges the configuration layers. From lowest to highest precedence: defaults, RabbitMQ's files,
//! leveret's TOML file, RabbitMQ's variables, leveret's variables, flags.
//!
//! An unknown key in a file is an error that suggests the nearest known key, because a silently
//! ignored setting is noticed too late.

use super::data_location::{self, Container};
use super::environment::Environment;
use super::error::did_you_mean;
use super::files::Files;
use super::layout::is_rabbitmq_file;
use super::model::{Config, NODE_TIMEOUT_MS_MIN};
use super::process::{VOLUME, host_name, variable_name};
use super::schema::{check_value, known_keys};
use super::spelling::nearest;
use super::table::{leaf, merge, parse_variable, paths, put};
use super::toml_error;
use super::unsupported::{Unenforced, Unsupported};
use super::{aliases, plugins, protocols, rabbitmq};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

pub use super::error::ConfigError;
pub use super::process::ENVIRONMENT_PREFIX;

/// Variables that have the prefix but are not configuration keys.
const OTHER_VARIABLES: [&str; 2] = ["LEVERET_CONFIG", VOLUME];

/// Settings from command-line flags. `None` or an empty list means that the flag was not given.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// `data_dir`.
    pub data_dir: Option<PathBuf>,
    /// `node_name`.
    pub node_name: Option<String>,
    /// `amqp.listen`.
    pub amqp_listen: Vec<String>,
    /// `amqp.tls_listen`.
    pub amqp_tls_listen: Vec<String>,
    /// `management.listen`.
    pub management_listen: Vec<String>,
    /// `prometheus.listen`.
    pub prometheus_listen: Vec<String>,
    /// `cluster.listen`.
    pub cluster_listen: Option<String>,
    /// `log.level`.
    pub log_level: Option<String>,
}

/// Checks the settings that only the crates above this one can judge: cipher suites, static shovels
/// and authentication backends. Returns their warnings, or the first invalid setting.
pub type CheckParts = fn(&Config) -> Result<Vec<String>, ConfigError>;

/// The configuration and the warnings from loading it.
///
/// An unknown `LEVERET_*` variable is only a warning, because Kubernetes sets several for every
/// service named `leveret`. One that looks like a misspelt restriction is an error.
#[derive(Debug)]
pub struct Validated {
    pub config: Config,
    pub warnings: Vec<String>,
    /// The directories with RabbitMQ's data.
    pub unread_data: Vec<PathBuf>,
}

/// The merged layers before validation, with the facts that `leveret doctor` reports.
#[derive(Debug)]
pub struct Merged {
    pub config: Config,
    pub warnings: Vec<String>,
    /// RabbitMQ's keys and flags that have no effect.
    pub without_effect: Vec<String>,
    /// The enabled plugins.
    pub plugins: BTreeSet<String>,
    /// RabbitMQ's files that were read.
    pub files: Vec<PathBuf>,
    unread_data: Vec<PathBuf>,
    unsupported: Unsupported,
}

impl Merged {
    /// Returns the restrictions that would not be enforced.
    pub fn unenforced(&self) -> Vec<Unenforced> {
        self.unsupported.unmet(&self.config)
    }

    /// Validates the configuration and completes the warnings.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn validate(self, check_parts: CheckParts) -> Result<Validated, ConfigError> {
        let Self { mut config, mut warnings, without_effect, plugins, unsupported, .. } = self;
        if !without_effect.is_empty() {
            let keys = without_effect.join(", ");
            warnings.push(format!("these RabbitMQ keys have no effect in leveret: {keys}"));
        }
        warnings.extend(plugins::warning(&plugins));
        warnings.extend(unsupported.check(&config)?);
        warnings.extend(protocols::close_listeners_without_certificate(&mut config));
        validate(&config)?;
        warnings.extend(protocols::validate(&config)?);
        warnings.extend(check_parts(&config)?);
        Ok(Validated { config, warnings, unread_data: self.unread_data })
    }
}

/// Reads and merges the layers. `file` is TOML, or in one of RabbitMQ's formats if its name ends in
/// `.conf` or `.config`. `environment` holds all variables of the process. `memory_total` is the
/// number of bytes that relative limits refer to.
///
/// # Errors
/// Returns the first setting that cannot be read.
pub fn merge_layers(
    file: Option<&Path>,
    mut environment: Vec<(String, String)>,
    flags: &Flags,
    memory_total: Option<u64>,
    files: &Files,
) -> Result<Merged, ConfigError> {
    let known = known_keys();
    let rabbitmq_file = file.filter(|path| is_rabbitmq_file(path));
    // Unlike a file that a variable names, this one must exist.
    rabbitmq_file.map(|path| files.read(path)).transpose()?;
    let has_data_variable = data_location::is_named_by_variable(&environment);
    let host = host_name();
    let earlier_data_dir = data_location::by_process_variables(&environment, &host);
    let rabbitmq = Environment::complete(&mut environment, rabbitmq_file, files)?;
    let mut warnings = rabbitmq.warnings();
    let mut table = rabbitmq.below_files();
    let mut read = rabbitmq::read(&rabbitmq, &environment, files, memory_total)?;
    warnings.append(&mut read.warnings);
    read.files.extend(rabbitmq.script().map(Path::to_owned));
    let names_issuer = leaf(&read.table, "auth.oauth2.verify_issuer").is_some();
    merge(&mut table, read.table);
    let mut unsupported = Unsupported::default();
    unsupported.extend(read.restrictions);
    if let Some(path) = file.filter(|path| !is_rabbitmq_file(path)) {
        merge(&mut table, read_file(path, files, &known, &mut warnings)?);
    }
    let all_variables = environment.clone();
    let container = Container::of(&environment);
    let mut variables = rabbitmq.above_files(|path| leaf(&known, path), &host)?;
    // In the container image, RabbitMQ's variables only set the default location.
    if container.is_some() || (table.contains_key("data_dir") && !has_data_variable) {
        variables.remove("data_dir");
    }
    let mut data_warnings = Vec::new();
    if files.is_local()
        && let Some(Value::String(named)) = variables.get_mut("data_dir")
    {
        let chosen = data_location::existing_or(
            PathBuf::from(&*named),
            &earlier_data_dir,
            &mut data_warnings,
        );
        *named = chosen.to_string_lossy().into_owned();
    }
    // rabbitmq: `-rabbit default_user` overrides RABBITMQ_DEFAULT_USER
    if let Some(Value::Table(auth)) = variables.get_mut("auth") {
        auth.retain(|key, _| !read.from_arguments.iter().any(|argument| argument == key));
    }
    merge(&mut table, variables);
    warnings.extend(overlay_environment(&mut table, environment, &known, &mut unsupported)?);
    overlay_flags(&mut table, flags);
    let plugins = plugins::enabled(&rabbitmq, files, &mut warnings);
    protocols::open_default_listeners(&mut table, &plugins);
    unsupported.retain(|key| !protocols::is_of_closed_protocol(key, &table));
    let names_data_dir = table.contains_key("data_dir");
    let mut config: Config = table.try_into().map_err(|source| ConfigError::Unusable {
        key: "configuration",
        reason: toml_error::describe(&source),
    })?;
    if config.node_name.is_empty() {
        config.node_name = format!("rabbit@{host}");
    }
    let mut unread_data = Vec::new();
    if files.is_local() {
        if let Some(container) = &container {
            let explicit = names_data_dir.then(|| config.data_dir.clone());
            config.data_dir = container.data_dir(explicit, &mut warnings)?;
        }
        if config.data_dir == earlier_data_dir {
            warnings.append(&mut data_warnings);
        }
        unread_data =
            data_location::unread_data(&config.data_dir, container.as_ref(), &mut warnings);
    }
    super::formation::apply(&mut config, &all_variables, &mut warnings)?;
    if names_issuer && !config.auth.oauth2.verify_issuer {
        warnings.push(UNCHECKED_ISSUER.to_owned());
    }
    unsupported.scan(&rabbitmq);
    let without_effect = read.without_effect;
    Ok(Merged {
        config,
        warnings,
        without_effect,
        plugins,
        files: read.files,
        unread_data,
        unsupported,
    })
}

/// The warning for an OAuth 2 issuer in RabbitMQ's files.
const UNCHECKED_ISSUER: &str = "auth_oauth2.issuer only locates the signing keys: as in RabbitMQ, \
    the `iss` claim of a token is not checked; LEVERET_AUTH_OAUTH2_VERIFY_ISSUER=true checks it";

fn read_file(
    path: &Path,
    files: &Files,
    known: &Table,
    warnings: &mut Vec<String>,
) -> Result<Table, ConfigError> {
    let text = files.read(path)?.text;
    let bad = |error| ConfigError::BadFile {
        path: path.to_owned(),
        source: Box::new(toml_error::in_file(&error, &text)),
    };
    let mut table: Table = toml::from_str(&text).map_err(bad)?;
    let is_folded = fold_keys(&mut table, known) | fold_keywords(&mut table, known);
    warnings.extend(aliases::normalize(&mut table));
    if let Some(key) = unknown_key(&table, known, "") {
        let nearest = nearest(&key, &paths(known, ""));
        return Err(ConfigError::UnknownKey { path: path.to_owned(), key, nearest });
    }
    // Parse the text, not the table, so that a type error shows its line.
    let parsed = match toml::from_str::<Config>(&text) {
        Err(_) if is_folded => table.clone().try_into(),
        // serde rejects a key beside its former name, which `table` has already resolved.
        Err(error) if error.message().starts_with("duplicate field") => table.clone().try_into(),
        parsed => parsed,
    };
    parsed.map_err(bad)?;
    Ok(table)
}

/// Renames the keys that are known in lower case. Returns whether there were any.
fn fold_keys(table: &mut Table, known: &Table) -> bool {
    let mut is_folded = false;
    for key in table.keys().cloned().collect::<Vec<_>>() {
        let lower = key.to_ascii_lowercase();
        if known.contains_key(&lower)
            && !table.contains_key(&lower)
            && let Some(value) = table.remove(&key)
        {
            table.insert(lower.clone(), value);
            is_folded = true;
        }
        if let (Some(Value::Table(inner)), Some(Value::Table(known))) =
            (table.get_mut(&lower), known.get(&lower))
        {
            is_folded |= fold_keys(inner, known);
        }
    }
    is_folded
}

/// Replaces the values that are valid only in lower case. Returns whether there were any.
fn fold_keywords(table: &mut Table, known: &Table) -> bool {
    let is_valid = |path: &str, text: &str| check_value(path, text.into()).is_ok();
    let mut is_folded = false;
    for path in paths(known, "") {
        let Some(text) = leaf(table, &path).and_then(Value::as_str) else { continue };
        let lower = text.to_ascii_lowercase();
        if !is_valid(&path, text) && is_valid(&path, &lower) {
            put(table, &path, lower.into());
            is_folded = true;
        }
    }
    is_folded
}

fn unknown_key(given: &Table, known: &Table, prefix: &str) -> Option<String> {
    given.iter().find_map(|(key, value)| match (known.get(key), value) {
        (None, _) => Some(format!("{prefix}{key}")),
        // A free-form table accepts any key.
        (Some(Value::Table(inner)), Value::Table(_)) if inner.is_empty() => None,
        (Some(Value::Table(inner)), Value::Table(value)) => {
            unknown_key(value, inner, &format!("{prefix}{key}."))
        }
        _ => None,
    })
}

fn overlay_environment(
    table: &mut Table,
    mut environment: Vec<(String, String)>,
    known: &Table,
    unsupported: &mut Unsupported,
) -> Result<Vec<String>, ConfigError> {
    let paths = paths(known, "");
    let names: Vec<String> = paths.iter().map(|path| variable_name(path)).collect();
    let mut warnings = aliases::normalize_variables(&mut environment);
    for (name, text) in environment {
        if !name.starts_with(ENVIRONMENT_PREFIX) || OTHER_VARIABLES.contains(&name.as_str()) {
            continue;
        }
        let Some(at) = names.iter().position(|known| *known == name) else {
            let nearest = nearest(&name, &names);
            unsupported.add_unknown_variable(&name, &text, nearest.as_deref());
            let hint = did_you_mean(nearest.as_deref());
            warnings.push(format!("ignoring unknown environment variable {name}{hint}"));
            continue;
        };
        let kind = leaf(known, &paths[at]);
        let value = parse_variable(&text, kind)
            .map_err(|reason| ConfigError::BadVariable { name: name.clone(), reason })?;
        if let Err(error) = check_value(&paths[at], value.clone()) {
            let reason = toml_error::reason(&error, Some(&paths[at]));
            return Err(ConfigError::BadVariable { name, reason });
        }
        put(table, &paths[at], value);
    }
    Ok(warnings)
}

fn overlay_flags(table: &mut Table, flags: &Flags) {
    let mut text = |path: &str, value: Option<String>| {
        if let Some(value) = value {
            put(table, path, Value::String(value));
        }
    };
    text("data_dir", flags.data_dir.as_ref().map(|dir| dir.to_string_lossy().into_owned()));
    text("node_name", flags.node_name.clone());
    text("cluster.listen", flags.cluster_listen.clone());
    text("log.level", flags.log_level.clone());
    for (path, list) in [
        ("amqp.listen", &flags.amqp_listen),
        ("amqp.tls_listen", &flags.amqp_tls_listen),
        ("management.listen", &flags.management_listen),
        ("prometheus.listen", &flags.prometheus_listen),
    ] {
        if !list.is_empty() {
            put(table, path, Value::Array(list.iter().cloned().map(Value::String).collect()));
        }
    }
}

/// The valid range of `cluster.node_timeout`.
const NODE_TIMEOUT_MS: std::ops::RangeInclusive<u64> = NODE_TIMEOUT_MS_MIN..=3_600_000;

/// Validates ranges and combinations of values.
fn validate(config: &Config) -> Result<(), ConfigError> {
    let unusable =
        |key, reason: &str| Err(ConfigError::Unusable { key, reason: reason.to_owned() });
    super::tls::validate(config)?;
    if !config.amqp.trusted_proxies.is_empty() && !config.amqp.proxy_protocol {
        return unusable("amqp.trusted_proxies", "requires amqp.proxy_protocol = true");
    }
    if !config.management.trusted_proxies.is_empty() && !config.management.proxy_protocol {
        return unusable("management.trusted_proxies", "requires management.proxy_protocol = true");
    }
    if config.amqp.frame_max < 4096 {
        return unusable("amqp.frame_max", "must be at least 4096");
    }
    if !matches!(config.amqp.initial_frame_max, 0 | 4096..=1_048_576) {
        return unusable("amqp.initial_frame_max", "must be 0, or 4096 to 1048576");
    }
    if !(0.0..=1.0).contains(&config.traces.share) {
        return unusable("traces.sample_ratio", "must be 0 to 1");
    }
    if !NODE_TIMEOUT_MS.contains(&config.cluster.node_timeout) {
        return unusable("cluster.node_timeout", "must be 4000 to 3600000 milliseconds");
    }
    if config.amqp.channel_max == 0 {
        return unusable("amqp.channel_max", "must be 1 to 65535");
    }
    if config.amqp.max_message_size.0 > 536_870_912 {
        return unusable("amqp.max_message_size", "must be at most 536870912");
    }
    if config.amqp.max_message_size.0 > 134_217_728 && !config.cluster.listen.is_empty() {
        return unusable("amqp.max_message_size", "must be at most 134217728 in a cluster");
    }
    const MECHANISMS: [&str; 3] = ["PLAIN", "AMQPLAIN", "EXTERNAL"];
    let named = &config.amqp.auth_mechanisms;
    let mut others =
        named.iter().filter(|name| *name != leveret_settings::amqp10::ANONYMOUS).peekable();
    if !named.is_empty() && others.peek().is_none() {
        return unusable("amqp.auth_mechanisms", "AMQP 0-9-1 needs a mechanism besides ANONYMOUS");
    }
    if others.any(|name| !MECHANISMS.contains(&name.as_str())) {
        return unusable("amqp.auth_mechanisms", "expected PLAIN, AMQPLAIN or EXTERNAL");
    }
    for (key, path) in [
        ("management.path_prefix", &config.management.path_prefix),
        ("prometheus.path", &config.prometheus.path),
    ] {
        let usable = path.starts_with('/') && !path.contains(['{', '}', '?', '#', ' ']);
        if !path.is_empty() && !usable {
            return unusable(key, "expected a path such as /broker");
        }
    }
    for (key, policy) in [
        ("management.hsts_policy", &config.management.hsts_policy),
        ("web_amqp.hsts_policy", &config.web_amqp.hsts_policy),
        ("web_mqtt.hsts_policy", &config.web_mqtt.hsts_policy),
        ("web_stomp.hsts_policy", &config.web_stomp.listener.hsts_policy),
    ] {
        if !policy.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            return unusable(key, "expected one line of ASCII, such as max-age=31536000");
        }
    }
    if config.definitions.timeout == 0 {
        return unusable("definitions.timeout", "must be at least 1 millisecond");
    }
    if let Some(reason) = config.new_vhosts.validation_error() {
        return unusable("new_vhosts", reason);
    }
    if config.resources.monitor_interval == 0 {
        return unusable("resources.monitor_interval", "must be at least 1 millisecond");
    }
    if config.node_name.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return unusable(
            "node_name",
            "a node name must not contain whitespace or control characters",
        );
    }
    Ok(())
}
