//! Compares two configurations, and tells the keys that a reload applies from those that need a
//! restart.

use crate::model::Config;
use crate::table::merge;
use crate::{aliases, toml_error};
use toml::{Table, Value};
use tracing::warn;

/// The keys and sections that take effect without a restart. Connection settings apply to new
/// connections.
const RELOADABLE: [&str; 28] = [
    "log.level",
    "tls",
    "amqp.tls",
    "amqp.cert_login_san",
    "management.tls",
    "prometheus.tls",
    "cluster.tls",
    "resources",
    "amqp.auth_mechanisms",
    "amqp.channel_max",
    "amqp.consumer_max_per_channel",
    "amqp.consumer_timeout",
    "amqp.default_consumer_prefetch",
    "amqp.frame_max",
    "amqp.handshake_timeout",
    "amqp.heartbeat",
    "amqp.initial_frame_max",
    "amqp.max_message_size",
    "amqp.proxy_protocol",
    "amqp.send_timeout",
    "amqp.trusted_proxies",
    "auth.login_failures_max",
    "cluster.feature_level_max",
    "cluster_name",
    "ignore_unsupported",
    "management.proxy_protocol",
    "management.trusted_proxies",
    "shovels",
];

/// Returns `current` with `values` applied. Fails if one of them needs a restart.
pub fn changed(current: &Config, mut values: Table) -> Result<Config, String> {
    for warning in aliases::normalize(&mut values) {
        warn!("{warning}");
    }
    let mut table = Table::try_from(current).map_err(|error| error.to_string())?;
    merge(&mut table, values);
    let new: Config = table.try_into().map_err(|error| toml_error::describe(&error))?;
    match &*Changes::between(current, &new).need_restart {
        [] => Ok(new),
        keys => Err(format!("cannot be changed without a restart: {}", keys.join(", "))),
    }
}

/// The keys that differ between two configurations.
#[derive(Debug, Default, PartialEq)]
pub struct Changes {
    /// The keys that take effect at once.
    pub live: Vec<String>,
    /// The keys that take effect at the next start.
    pub need_restart: Vec<String>,
}

impl Changes {
    pub fn between(old: &Config, new: &Config) -> Self {
        let mut changes = Self::default();
        let [old, new] = [old, new].map(|config| Table::try_from(config).unwrap_or_default());
        changes.compare(&old, &new, "");
        changes
    }

    fn compare(&mut self, old: &Table, new: &Table, prefix: &str) {
        let added = new.keys().filter(|key| !old.contains_key(*key));
        for key in old.keys().chain(added) {
            let path = format!("{prefix}{key}");
            match (old.get(key), new.get(key)) {
                (old, new) if old == new => {}
                (Some(Value::Table(old)), Some(Value::Table(new))) => {
                    self.compare(old, new, &format!("{path}."));
                }
                _ if is_reloadable(&path) => self.live.push(path),
                _ => self.need_restart.push(path),
            }
        }
    }

    /// Marks the changed keys that start with `prefix` as waiting for a restart.
    pub fn defer(&mut self, prefix: &str) {
        self.need_restart.extend(self.live.extract_if(.., |key| key.starts_with(prefix)));
    }
}

/// Returns whether a key takes effect without a restart.
pub(crate) fn is_reloadable(path: &str) -> bool {
    RELOADABLE.iter().any(|live| {
        path.strip_prefix(live).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::known_keys;

    #[test]
    fn runtime_change_accepts_only_reloadable_keys() {
        let current = Config::default();
        let change = |text: &str| changed(&current, text.parse().unwrap());
        let new = change("log.level = 'debug'\nresources.disk_free_limit = '1GB'").unwrap();
        assert_eq!((&*new.log.level, new.resources.disk_free_limit.0), ("debug", 1_000_000_000));
        assert_eq!(new.amqp, current.amqp, "other values are unchanged");
        assert!(change("amqp.listen = ['[::]:1']").unwrap_err().contains("amqp.listen"));
        assert!(change("log.loudness = 3").unwrap_err().contains("loudness"));
    }

    #[test]
    fn runtime_change_keeps_the_sections_of_the_protocols() {
        let text = "mqtt.trusted_proxies = '10.0.0.0/8'\nweb_stomp.tls.certfile = 'a'\n\
            service_bus.keys.app.key = 'k'\nmanagement.oauth.resource_servers.a.label = 'A'";
        let current: Config = toml::from_str(text).unwrap();
        let change = |text: &str| changed(&current, text.parse().unwrap());
        assert_eq!(change("log.level = 'info'"), Ok(current.clone()));
        let error = change("mqtt.prefetch = 1\nweb_stomp.tls.certfile = 'b'").unwrap_err();
        assert!(error.ends_with("restart: mqtt.prefetch, web_stomp.tls.certfile"), "{error}");
    }

    #[test]
    fn former_names_are_compared_under_their_current_names() {
        let current = Config::default();
        let change = |text: &str| changed(&current, text.parse().unwrap());
        assert_eq!(change("traces.share = 1.0\nnotices.webhook.url = ''"), Ok(current.clone()));
        let error = change("traces.share = 0.5\nnotices.webhook.url = 'u'").unwrap_err();
        assert!(error.ends_with("restart: events.webhook.url, traces.sample_ratio"), "{error}");
    }

    #[test]
    fn changes_are_split_into_live_and_restart() {
        let old = Config::default();
        let mut new = old.clone();
        new.log.level = "debug".to_owned();
        new.tls.certfile = Some("new.pem".into());
        new.resources.monitor_interval = 5;
        new.amqp.heartbeat = 10;
        new.amqp.initial_frame_max = 4096;
        new.amqp.backlog = 5;
        new.log.format = crate::LogFormat::Json;
        let changes = Changes::between(&old, &new);
        assert_eq!(
            changes.live,
            [
                "amqp.heartbeat",
                "amqp.initial_frame_max",
                "log.level",
                "resources.monitor_interval",
                "tls.certfile"
            ]
        );
        assert_eq!(changes.need_restart, ["amqp.backlog", "log.format"]);
        assert_eq!(Changes::between(&old, &old), Changes::default());
        // Unsetting a key is also a change.
        assert_eq!(Changes::between(&new, &old), changes);
    }

    #[test]
    fn reloadable_keys_exist() {
        let known = Value::Table(known_keys());
        for path in RELOADABLE {
            let found = path.split('.').try_fold(&known, |table, key| table.get(key));
            assert!(found.is_some(), "{path}");
        }
    }
}
