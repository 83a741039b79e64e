//! SIGHUP: the configuration is read again, what can change while the broker runs is put in force, and the log says
//! which keys that were and which wait for the next start. A configuration that cannot be used changes nothing.

use crate::admin::control::Change;
use crate::config::{Config, ConfigError};
use crate::monitor::alarms::Thresholds;
use crate::monitor::logging::{LogControl, LogError};
use crate::monitor::resources;
use crate::net::tls::{self, TlsError};
use crate::oauth2::KeysError;
use crate::startup::{Server, connection_config, login_failures_max};
use std::sync::Arc;
use toml::{Table, Value};
use tracing::{info, warn};

/// The keys that take effect at once, or their sections. What is set for connections holds for those that come.
const LIVE: [&str; 15] = [
    "log.level",
    "tls",
    "resources",
    "amqp.auth_mechanisms",
    "amqp.channel_max",
    "amqp.consumer_max_per_channel",
    "amqp.consumer_timeout",
    "amqp.default_consumer_prefetch",
    "amqp.frame_max",
    "amqp.handshake_timeout",
    "amqp.heartbeat",
    "amqp.max_message_size",
    "auth.login_failures_max",
    "cluster.feature_level_max",
    "cluster_name",
];

/// Why nothing was changed. The text is for the person who wrote the configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReloadError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Keys(#[from] KeysError),
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Puts in force what can be; tells the log.
pub(crate) fn reload(
    server: &mut Server,
    log: &LogControl,
    read: impl FnOnce() -> Result<Config, ConfigError>,
) {
    match apply(server, log, read) {
        Ok(changes) => changes.tell(),
        Err(error) => warn!("SIGHUP: {error}; nothing has been changed"),
    }
}

/// Puts other values in force, until the configuration is read again. All of them must be such that can.
pub(crate) fn change(server: &mut Server, log: &LogControl, change: Change) {
    let current = Arc::clone(&server.live.config.borrow());
    let changed = changed(&current, change.values)
        .and_then(|new| apply(server, log, || Ok(new)).map_err(|error| error.to_string()));
    if let Ok(changes) = &changed {
        info!(
            keys = changes.live.join(", "),
            "changed by `leveret ctl`, until the next start or SIGHUP"
        );
    }
    // Whoever asked may be gone.
    let _unheard = change.answer.send(changed.map(drop));
}

/// A configuration with other values in it.
fn changed(current: &Config, values: Table) -> Result<Config, String> {
    let mut table = Table::try_from(current).map_err(|error| error.to_string())?;
    merge(&mut table, values);
    let new: Config = table.try_into().map_err(|error| error.to_string())?;
    match &*Changes::between(current, &new).waiting {
        [] => Ok(new),
        keys => Err(format!("not while the broker runs: {}", keys.join(", "))),
    }
}

fn merge(into: &mut Table, values: Table) {
    for (key, value) in values {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(own)), Value::Table(more)) => merge(own, more),
            (_, value) => drop(into.insert(key, value)),
        }
    }
}

fn apply(
    server: &mut Server,
    log: &LogControl,
    read: impl FnOnce() -> Result<Config, ConfigError>,
) -> Result<Changes, ReloadError> {
    let new = read()?;
    let changes = Changes::between(&server.live.config.borrow(), &new);
    // The files are read again whether or not their names are others: a renewed certificate has the old name.
    let certificates = match &server.live.certificates {
        Some(current) => Some((current, tls::acceptor(&new.tls)?)),
        None => None,
    };
    let tokens = match &server.live.tokens {
        Some(current) => Some((current, current.read_file()?)),
        None => None,
    };
    // The first thing that can still fail is the last.
    log.set_level(&new.log.level)?;
    if let Some((current, renewed)) = certificates {
        current.send_replace(renewed);
    }
    if let Some((current, keys)) = tokens {
        current.trust(keys);
    }
    server.node().set_connection_config(connection_config(&new));
    server.node().set_login_failures_max(login_failures_max(&new));
    server.set_feature_level_max(new.cluster.feature_level_max);
    server.live.view.set_thresholds(Thresholds::new(&new, resources::memory_total()));
    server.live.config.send_replace(Arc::new(new));
    Ok(changes)
}

/// The keys whose values are others now.
#[derive(Debug, Default, PartialEq)]
struct Changes {
    live: Vec<String>,
    waiting: Vec<String>,
}

impl Changes {
    fn between(old: &Config, new: &Config) -> Self {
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
                _ if is_live(&path) => self.live.push(path),
                _ => self.waiting.push(path),
            }
        }
    }

    fn tell(&self) {
        let list = |keys: &[String]| keys.join(", ");
        match (self.live.as_slice(), self.waiting.as_slice()) {
            ([], []) => info!(
                "SIGHUP: no key has another value; certificates were read again, and the keys of tokens"
            ),
            ([], _) => {}
            (live, _) => info!(keys = list(live), "SIGHUP: changed"),
        }
        if !self.waiting.is_empty() {
            warn!(keys = list(&self.waiting), "SIGHUP: these keys take effect at the next start");
        }
    }
}

fn is_live(path: &str) -> bool {
    LIVE.iter().any(|live| {
        path.strip_prefix(live).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load::known_keys;

    #[test]
    fn values_are_changed_if_the_broker_can_run_with_them() {
        let current = Config::default();
        let change = |text: &str| changed(&current, text.parse().unwrap());
        let new = change("log.level = 'debug'\nresources.disk_free_limit = '1GB'").unwrap();
        assert_eq!((&*new.log.level, new.resources.disk_free_limit.0), ("debug", 1_000_000_000));
        assert_eq!(new.amqp, current.amqp, "the rest is as it was");
        assert!(change("amqp.listen = ['[::]:1']").unwrap_err().contains("amqp.listen"));
        assert!(change("log.loudness = 3").unwrap_err().contains("loudness"));
    }

    #[test]
    fn what_takes_effect_at_once_is_told_from_what_waits() {
        let old = Config::default();
        let mut new = old.clone();
        new.log.level = "debug".to_owned();
        new.tls.certfile = Some("new.pem".into());
        new.resources.monitor_interval = 5;
        new.amqp.heartbeat = 10;
        new.amqp.backlog = 5;
        new.log.format = crate::config::LogFormat::Json;
        let changes = Changes::between(&old, &new);
        assert_eq!(
            changes.live,
            ["amqp.heartbeat", "log.level", "resources.monitor_interval", "tls.certfile"]
        );
        assert_eq!(changes.waiting, ["amqp.backlog", "log.format"]);
        assert_eq!(Changes::between(&old, &old), Changes::default());
        // What is no longer set has changed as well.
        assert_eq!(Changes::between(&new, &old), changes);
    }

    #[test]
    fn the_live_keys_are_keys() {
        let known = Value::Table(known_keys());
        for path in LIVE {
            let found = path.split('.').try_fold(&known, |table, key| table.get(key));
            assert!(found.is_some(), "{path}");
        }
    }
}
