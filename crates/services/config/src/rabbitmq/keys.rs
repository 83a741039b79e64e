//! Maps each `rabbitmq.conf` key to leveret's configuration. `without_effect.txt` lists the keys
//! that are accepted and ignored.

use super::auth::{self, AuthKeys};
use super::definitions::{self, DefinitionsKeys};
use super::oauth2::{self, OAuth2Keys};
use super::tls::{self, TlsKeys};
use super::websocket::{self, WebKeys};
use super::{Translated, interceptors, mqtt, new_vhosts, sign_on, stomp, stream};
use crate::environment::log_level;
use crate::spelling::matches_pattern;
use crate::table::{leaf, parse_variable, put};
use crate::{schema, toml_error};
use toml::{Table, Value};

/// RabbitMQ keys that map directly to a leveret key.
const DIRECT: [(&str, &str); 46] = [
    ("channel_max", "amqp.channel_max"),
    ("cluster_exchange_limit", "limits.cluster_exchange_limit"),
    ("cluster_name", "cluster_name"),
    ("cluster_queue_limit", "limits.cluster_queue_limit"),
    ("connection_max", "amqp.connection_max"),
    ("consumer_max_per_channel", "amqp.consumer_max_per_channel"),
    ("consumer_timeout", "amqp.consumer_timeout"),
    ("default_consumer_prefetch", "amqp.default_consumer_prefetch"),
    ("default_pass", "auth.default_pass"),
    ("default_permissions.configure", "auth.default_permissions.configure"),
    ("default_permissions.read", "auth.default_permissions.read"),
    ("default_permissions.write", "auth.default_permissions.write"),
    ("default_queue_type", "default_queue_type"),
    ("default_user", "auth.default_user"),
    ("default_vhost", "auth.default_vhost"),
    ("definitions.skip_if_unchanged", "definitions.skip_if_unchanged"),
    ("deprecated_features.permit.amqp_address_v1", "amqp10.permit_address_v1"),
    ("disk_free_limit.absolute", "resources.disk_free_limit"),
    ("frame_max", "amqp.frame_max"),
    ("handshake_timeout", "amqp.handshake_timeout"),
    ("heartbeat", "amqp.heartbeat"),
    ("initial_frame_max", "amqp.initial_frame_max"),
    ("leveret.additional_vhosts", "auth.additional_vhosts"),
    ("leveret.create_default_user", "definitions.create_default_user"),
    ("leveret.ignore_unsupported", "ignore_unsupported"),
    ("link_max_per_session", "amqp10.link_max_per_session"),
    ("management.hsts.policy", "management.hsts_policy"),
    ("management.http.max_body_size", "management.max_body_size"),
    ("management.path_prefix", "management.path_prefix"),
    ("max_channels_per_connection", "amqp.channel_max"),
    ("max_connections", "amqp.connection_max"),
    ("max_message_size", "amqp.max_message_size"),
    ("memory_monitor_interval", "resources.monitor_interval"),
    ("nodename", "node_name"),
    ("password_hashing_module", "auth.password_hashing"),
    ("product.version", "amqp.product_version"),
    ("prometheus.path", "prometheus.path"),
    ("prometheus.return_per_object_metrics", "prometheus.return_per_object_metrics"),
    ("proxy_protocol", "amqp.proxy_protocol"),
    (
        "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration",
        "quorum_relaxed_checks_on_redeclaration",
    ),
    ("session_max_per_connection", "amqp10.session_max_per_connection"),
    ("tcp_listen_options.backlog", "amqp.backlog"),
    ("tcp_listen_options.send_timeout", "amqp.send_timeout"),
    ("total_memory_available_override_value", "resources.total_memory_available_override_value"),
    ("vhost_max", "limits.vhost_max"),
    ("vm_memory_high_watermark.absolute", "resources.vm_memory_high_watermark"),
];

/// RabbitMQ keys that need a conversion. `$` matches any segment.
const CONVERTED: [&str; 53] = [
    "auth_mechanisms.$",
    "default_limits.vhosts.$.max_connections",
    "default_limits.vhosts.$.max_queues",
    "default_limits.vhosts.$.pattern",
    "default_policies.operator.$.apply_to",
    "default_policies.operator.$.classic_queues.ha_mode",
    "default_policies.operator.$.classic_queues.ha_params",
    "default_policies.operator.$.classic_queues.ha_sync_mode",
    "default_policies.operator.$.classic_queues.queue_version",
    "default_policies.operator.$.delivery_limit",
    "default_policies.operator.$.expires",
    "default_policies.operator.$.max_in_memory_bytes",
    "default_policies.operator.$.max_in_memory_length",
    "default_policies.operator.$.max_length",
    "default_policies.operator.$.max_length_bytes",
    "default_policies.operator.$.message_ttl",
    "default_policies.operator.$.queue_pattern",
    "default_policies.operator.$.vhost_pattern",
    "default_user_tags.$",
    "default_users.$.configure",
    "default_users.$.password",
    "default_users.$.read",
    "default_users.$.tags",
    "default_users.$.vhost_pattern",
    "default_users.$.write",
    "disk_free_limit.relative",
    "listeners.ssl",
    "listeners.ssl.$",
    "listeners.tcp",
    "listeners.tcp.$",
    "load_definitions",
    "log.console",
    "log.console.formatter",
    "log.console.level",
    "log.default.level",
    "log.file.level",
    "loopback_users",
    "loopback_users.$",
    "management.listener.ip",
    "management.listener.port",
    "management.listener.ssl",
    "management.load_definitions",
    "management.ssl.ip",
    "management.ssl.port",
    "management.tcp.ip",
    "management.tcp.port",
    "prometheus.ssl.ip",
    "prometheus.ssl.port",
    "prometheus.tcp.ip",
    "prometheus.tcp.listener",
    "prometheus.tcp.port",
    "tcp_listen_options.keepalive",
    "vm_memory_high_watermark.relative",
];

/// RabbitMQ keys without effect. `$` matches any segment, and a final `*` any number of segments.
const WITHOUT_EFFECT: &str = include_str!("without_effect.txt");

fn without_effect() -> impl Iterator<Item = &'static str> {
    WITHOUT_EFFECT.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns all known keys as candidates for a spelling hint, with each `$` replaced by the
/// corresponding segment of `words`.
pub(super) fn known_keys_like(words: &[&str]) -> Vec<String> {
    let filled = |pattern: &str| {
        let parts = pattern.split('.').enumerate();
        let parts = parts.map(|(at, part)| match (part, words.get(at)) {
            ("$", Some(word)) => word,
            (part, _) => part,
        });
        parts.collect::<Vec<_>>().join(".")
    };
    let same = DIRECT.iter().map(|(key, _)| *key);
    let tls = tls::patterns()
        .chain(mqtt::common_keys())
        .chain(websocket::common_keys())
        .chain(stomp::keys())
        .chain(stream::keys())
        .map(|pattern| filled(&pattern));
    let converted = CONVERTED.into_iter().chain(auth::KEYS).chain(oauth2::COMMON_KEYS);
    let converted = converted.chain(sign_on::COMMON_KEYS);
    let converted = converted.chain(definitions::KEYS).chain(interceptors::KEYS);
    tls.chain(same.chain(converted).chain(without_effect()).map(filled)).collect()
}

/// A listener whose IP address and port are set by separate keys.
#[derive(Debug, Default)]
pub(super) struct ListenerParts {
    pub(super) ip: Option<String>,
    pub(super) port: Option<String>,
    /// Whether another key enables the listener, with the default address.
    is_implied: bool,
}

impl ListenerParts {
    pub(super) fn is_given(&self) -> bool {
        self.ip.is_some() || self.port.is_some() || self.is_implied
    }

    pub(super) fn address(&self, port: &str) -> Value {
        let port = self.port.as_deref().unwrap_or(port);
        let text = match self.ip.as_deref() {
            None => format!("*:{port}"),
            Some(ip) if ip.contains(':') => format!("[{ip}]:{port}"),
            Some(ip) => format!("{ip}:{port}"),
        };
        Value::String(text)
    }
}

/// Translates settings one at a time.
#[derive(Debug)]
pub(super) struct Translator {
    memory_total: Option<u64>,
    known: Table,
    translated: Translated,
    management: ListenerParts,
    management_tls: ListenerParts,
    /// The single listener of the legacy format, `management.listener`.
    old_management: ListenerParts,
    /// Whether that listener uses TLS.
    old_management_tls: bool,
    prometheus: ListenerParts,
    prometheus_tls: ListenerParts,
    tls: TlsKeys,
    console_level: bool,
    oauth2: OAuth2Keys,
    auth: AuthKeys,
    web: WebKeys,
    definitions: DefinitionsKeys,
}

impl Translator {
    pub(super) fn new(memory_total: Option<u64>) -> Self {
        Self {
            memory_total,
            known: schema::known_keys(),
            translated: Translated::default(),
            management: ListenerParts::default(),
            management_tls: ListenerParts::default(),
            old_management: ListenerParts::default(),
            old_management_tls: false,
            prometheus: ListenerParts::default(),
            prometheus_tls: ListenerParts::default(),
            tls: TlsKeys::default(),
            console_level: false,
            oauth2: OAuth2Keys::default(),
            auth: AuthKeys::default(),
            web: WebKeys::default(),
            definitions: DefinitionsKeys::default(),
        }
    }

    /// Adds a setting. Settings must arrive in key order. Returns `false` if RabbitMQ has no such
    /// key.
    ///
    /// # Errors
    /// Returns the reason why the value is invalid.
    pub(super) fn add(&mut self, words: &[&str], value: &str) -> Result<bool, String> {
        if let ["tcp_listen_options", "keepalive"]
        | ["mqtt" | "stomp" | "stream", "tcp_listen_options", "keepalive"] = words
        {
            // All listeners share one key, which any of these turns on. Its default is off, and no
            // other value has ever stopped a start.
            if value == "true" {
                self.set("amqp.tcp_keepalive", value)?;
            }
            return Ok(true);
        }
        if self.oauth2.add(words, value)? || sign_on::add(&mut self.translated.table, words, value)?
        {
            return Ok(true);
        }
        let table = &mut self.translated.table;
        let known = &self.known;
        if self.web.add(table, known, words, value)? || stomp::add(table, known, words, value)? {
            return Ok(true);
        }
        if stream::add(table, known, words, value)? {
            return Ok(true);
        }
        if mqtt::add(table, known, words, value)? || interceptors::add(table, words, value)? {
            return Ok(true);
        }
        let key_path = words.join(".");
        if let Some((_, path)) = DIRECT.iter().find(|(key, _)| *key == key_path) {
            self.set(path, value)?;
        } else if definitions::KEYS.iter().any(|pattern| matches_pattern(pattern, words)) {
            self.definitions.add(&mut self.translated, &self.known, &key_path, value)?;
        } else if CONVERTED.iter().any(|pattern| matches_pattern(pattern, words)) {
            self.convert(words, value)?;
        } else if tls::patterns().any(|pattern| matches_pattern(&pattern, words)) {
            self.management_tls.is_implied |= key_path.starts_with("management.ssl.");
            self.prometheus_tls.is_implied |= key_path.starts_with("prometheus.ssl.");
            self.tls.add(&mut self.translated.table, &self.known, &key_path, value)?;
        } else if auth::KEYS.iter().any(|pattern| matches_pattern(pattern, words)) {
            if let Some((path, value)) = self.auth.add(words, value)? {
                self.set(&path, value)?;
            }
        } else if words.first() == Some(&"cluster_formation") {
            self.cluster_formation(words.get(1..).unwrap_or_default().join("."), value);
        } else if crate::formation::DISTRIBUTION_KEYS.contains(&key_path.as_str()) {
            self.cluster_formation(key_path, value);
        } else if without_effect().any(|pattern| matches_pattern(pattern, words)) {
            self.ignore(key_path);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Stores a `cluster_formation` setting unchanged.
    fn cluster_formation(&mut self, key: String, value: &str) {
        let table = &mut self.translated.table;
        let kept = table.entry("cluster_formation").or_insert_with(|| Value::Table(Table::new()));
        if let Value::Table(kept) = kept {
            kept.insert(key, Value::String(value.to_owned()));
        }
    }

    /// Lists a key as without effect.
    pub(super) fn ignore(&mut self, key: String) {
        self.translated.without_effect.push(key);
    }

    fn set(&mut self, path: &str, value: &str) -> Result<(), String> {
        assign(&mut self.translated.table, &self.known, path, value)
    }

    fn push(&mut self, path: &str, value: &str) {
        push(&mut self.translated.table, path, value);
    }

    /// Starts a list as empty, replacing its default.
    fn clear_default(&mut self, path: &str) {
        if leaf(&self.translated.table, path).is_none() {
            put(&mut self.translated.table, path, Value::Array(Vec::new()));
        }
    }

    fn convert(&mut self, words: &[&str], value: &str) -> Result<(), String> {
        match words {
            ["listeners", kind] => {
                expect_none(value)?;
                self.clear_default(listen_path(kind));
            }
            ["listeners", kind, _] => self.push(listen_path(kind), &address(value)),
            ["loopback_users"] => {
                expect_none(value)?;
                self.clear_default("auth.loopback_users");
            }
            // rabbitmq: any other word is false
            ["loopback_users", name] => {
                let is_member = value.eq_ignore_ascii_case("true");
                self.set_membership("auth.loopback_users", is_member.then_some(name));
            }
            ["default_user_tags", tag] => {
                self.set_membership("auth.default_user_tags", parse_bool(value)?.then_some(tag));
            }
            ["prometheus", "tcp", "listener"] if value == "none" => {
                self.clear_default("prometheus.listen");
            }
            ["prometheus", "tcp", "listener"] => self.push("prometheus.listen", &address(value)),
            ["auth_mechanisms", _] => match &*value.to_ascii_uppercase() {
                name @ ("PLAIN" | "AMQPLAIN" | "EXTERNAL" | "ANONYMOUS") => {
                    self.push("amqp.auth_mechanisms", name)
                }
                _ => self.ignore(format!("{} = {value}", words.join("."))),
            },
            ["default_limits" | "default_policies" | "default_users", ..] => {
                new_vhosts::set(&mut self.translated.table, words, value)?;
            }
            ["load_definitions"] | ["management", "load_definitions"] => {
                self.push("definitions.load", value);
            }
            ["disk_free_limit", "relative"] => self.set_relative_disk_limit(value)?,
            ["vm_memory_high_watermark", "relative"] => {
                // rabbitmq: an absolute value wins; its key sorts earlier, so it is already set
                if leaf(&self.translated.table, "resources.vm_memory_high_watermark").is_none() {
                    self.set("resources.vm_memory_high_watermark", value)?;
                }
            }
            ["log", ..] => self.log(words, value)?,
            _ => self.set_listener_part(words, value)?,
        }
        Ok(())
    }

    fn set_membership(&mut self, path: &str, member: Option<&str>) {
        self.clear_default(path);
        if let Some(name) = member {
            self.push(path, name);
        }
    }

    fn set_relative_disk_limit(&mut self, value: &str) -> Result<(), String> {
        if leaf(&self.translated.table, "resources.disk_free_limit").is_some() {
            return Ok(());
        }
        let share: f64 = value.parse().map_err(|_| format!("{value} is not a number"))?;
        let total = self.memory_total.ok_or("cannot determine the total memory")?;
        self.set(
            "resources.disk_free_limit",
            &format!("{}", (total as f64 * share.max(0.0)) as u64),
        )
    }

    fn log(&mut self, words: &[&str], value: &str) -> Result<(), String> {
        match words {
            ["log", "console"] => {
                if !parse_bool(value)? {
                    self.ignore("log.console = false".to_owned());
                }
                Ok(())
            }
            ["log", "console", "formatter"] => match value {
                "json" => self.set("log.format", "json"),
                "plaintext" => self.set("log.format", "plain"),
                _ => Err("expected plaintext or json".to_owned()),
            },
            // leveret has one log, which is closest to RabbitMQ's console log. The console keys
            // sort first.
            ["log", which, "level"] if *which == "console" || !self.console_level => {
                self.console_level |= *which == "console";
                self.set("log.level", log_level(value)?)
            }
            _ => Ok(()),
        }
    }

    fn set_listener_part(&mut self, words: &[&str], value: &str) -> Result<(), String> {
        let plain = &mut self.management;
        let tls = &mut self.management_tls;
        let metrics = &mut self.prometheus;
        let metrics_tls = &mut self.prometheus_tls;
        let field = match words {
            ["management", "listener", "ip"] => &mut self.old_management.ip,
            ["management", "listener", "port"] => &mut self.old_management.port,
            ["management", "tcp", "ip"] => &mut plain.ip,
            ["management", "tcp", "port"] => &mut plain.port,
            ["management", "ssl", "ip"] => &mut tls.ip,
            ["management", "ssl", "port"] => &mut tls.port,
            ["prometheus", "tcp", "ip"] => &mut metrics.ip,
            ["prometheus", "tcp", "port"] => &mut metrics.port,
            ["prometheus", "ssl", "ip"] => &mut metrics_tls.ip,
            ["prometheus", "ssl", "port"] => &mut metrics_tls.port,
            ["management", "listener", "ssl"] => {
                self.old_management_tls = parse_bool(value)?;
                return Ok(());
            }
            _ => return Ok(()),
        };
        *field = Some(value.to_owned());
        Ok(())
    }

    /// Completes the HTTP listeners and returns the result.
    pub(super) fn finish(mut self) -> Translated {
        let ListenerParts { ip, port, .. } = std::mem::take(&mut self.old_management);
        if self.old_management_tls {
            let port = port.or_else(|| Some("15672".to_owned()));
            self.management_tls = ListenerParts { ip, port, is_implied: true };
        } else {
            self.management.ip = self.management.ip.take().or(ip);
            self.management.port = self.management.port.take().or(port);
        }
        let table = &mut self.translated.table;
        let has_metrics_listener = leaf(table, "prometheus.listen").is_some();
        self.oauth2.finish(table);
        for (section, plain, tls, ports) in [
            ("management", &self.management, &self.management_tls, ["15672", "15671"]),
            ("prometheus", &self.prometheus, &self.prometheus_tls, ["15692", "15691"]),
        ] {
            // rabbitmq: configuring only a TLS listener disables the plain one
            if tls.is_given() {
                let listen = Value::Array(vec![tls.address(ports[1])]);
                put(table, &format!("{section}.tls_listen"), listen);
                put(table, &format!("{section}.listen"), Value::Array(Vec::new()));
            }
            if plain.is_given() && !(section == "prometheus" && has_metrics_listener) {
                let listen = Value::Array(vec![plain.address(ports[0])]);
                put(table, &format!("{section}.listen"), listen);
            }
        }
        self.web.finish(table);
        self.tls.finish(table);
        self.auth.finish(&mut self.translated.table);
        self.definitions.finish(&mut self.translated);
        self.translated
    }
}

/// Sets a leveret key, parsing the value as the type of the key's example in `known`.
pub(super) fn assign(
    table: &mut Table,
    known: &Table,
    path: &str,
    value: &str,
) -> Result<(), String> {
    let kind = leaf(known, path);
    let value = match kind {
        Some(Value::Integer(_)) if is_unlimited(value) => Value::Integer(0),
        kind => parse_variable(value, kind)?,
    };
    // rabbitmq: channel_max = 0 is no limit
    let value = match (path, value) {
        ("amqp.channel_max", Value::Integer(0)) => Value::Integer(65_535),
        (_, value) => value,
    };
    schema::check_value(path, value.clone())
        .map_err(|error| toml_error::in_plain_words(&error, Some(path)))?;
    put(table, path, value);
    Ok(())
}

// rabbitmq: words for no limit, which is 0 in leveret
pub(super) fn is_unlimited(value: &str) -> bool {
    matches!(value, "infinity" | "undefined" | "unlimited")
}

/// Appends an item to a list.
pub(super) fn push(table: &mut Table, path: &str, value: &str) {
    let mut list = match leaf(table, path) {
        Some(Value::Array(list)) => list.clone(),
        _ => Vec::new(),
    };
    list.push(Value::String(value.to_owned()));
    put(table, path, Value::Array(list));
}

fn listen_path(kind: &str) -> &'static str {
    if kind == "ssl" { "amqp.tls_listen" } else { "amqp.listen" }
}

/// Converts a listener value: a port, or an address and port. IPv6 addresses need no brackets.
pub(super) fn address(value: &str) -> String {
    match value.rsplit_once(':') {
        None => format!("*:{value}"),
        Some((host, port)) if host.contains(':') && !host.starts_with('[') => {
            format!("[{host}]:{port}")
        }
        Some(_) => value.to_owned(),
    }
}

pub(super) fn expect_none(value: &str) -> Result<(), String> {
    if value == "none" { Ok(()) } else { Err(format!("expected none, found {value}")) }
}

pub(super) fn parse_bool(value: &str) -> Result<bool, String> {
    value.parse().map_err(|_| format!("expected true or false, found {value}"))
}
