//! Configuration changes at runtime, by SIGHUP or through the control socket. Reloadable keys are
//! applied, and the others are logged as waiting for a restart. An invalid configuration changes
//! nothing.

use crate::admin::control::ConfigChange;
use crate::cluster::mutual_tls;
use crate::config::additions::Additions;
use crate::config::load::merge;
use crate::config::tls::TlsService;
use crate::config::{Config, ConfigError, aliases};
use crate::monitor::alarms::Thresholds;
use crate::monitor::logging::{LogControl, LogError};
use crate::monitor::resources;
use crate::net::tls::TlsError;
use crate::oauth2::KeysError;
use crate::startup::{Server, connection_config, login_failures_max};
use std::sync::Arc;
use toml::{Table, Value};
use tracing::{info, warn};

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

/// The reason why a reload changed nothing.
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

/// Handles SIGHUP: reads the configuration, applies the reloadable keys and logs the result.
pub(crate) fn reload(
    server: &mut Server,
    log: &LogControl,
    read: impl FnOnce() -> Result<(Config, Additions), ConfigError>,
) {
    let applied = read().map_err(ReloadError::from).and_then(|(config, additions)| {
        let mut changes = apply(server, log, || Ok(config))?;
        let [old, new] = [&*server.live.additions, &additions].map(Table::try_from);
        changes.compare(&old.unwrap_or_default(), &new.unwrap_or_default(), "");
        Ok(changes)
    });
    match applied {
        Ok(changes) => changes.log(),
        Err(error) => warn!("SIGHUP: {error}; nothing has been changed"),
    }
}

/// Uses the listeners' certificates and the token signing keys whose files have been replaced.
/// Peers and outgoing connections check their files when they connect.
pub(crate) fn refresh_files(server: &Server) {
    let config = Arc::clone(&server.live.config.borrow());
    server.live.acceptors.refresh(&config);
    if let Some(tokens) = &server.live.tokens {
        tokens.refresh_files();
    }
}

/// Applies values from the control socket until the next reload. All of them must be reloadable.
pub(crate) fn change(server: &mut Server, log: &LogControl, change: ConfigChange) {
    let current = Arc::clone(&server.live.config.borrow());
    let changed = changed(&current, change.values)
        .and_then(|new| apply(server, log, || Ok(new)).map_err(|error| error.to_string()));
    match changed.as_ref().map(|changes| changes.live.as_slice()) {
        Ok([]) => info!("`leveret ctl`: no setting changed; certificates were read again"),
        Ok(keys) => info!(
            keys = keys.join(", "),
            "configuration changed by `leveret ctl` until the next restart or SIGHUP"
        ),
        Err(_) => {}
    }
    // The request may have been dropped.
    let _ = change.reply.send(changed.map(drop));
}

/// Returns `current` with `values` applied. Fails if one of them needs a restart.
fn changed(current: &Config, mut values: Table) -> Result<Config, String> {
    for warning in aliases::normalize(&mut values) {
        warn!("{warning}");
    }
    let mut table = Table::try_from(current).map_err(|error| error.to_string())?;
    merge(&mut table, values);
    let new: Config = table.try_into().map_err(|error| super::toml_error::describe(&error))?;
    match &*Changes::between(current, &new).need_restart {
        [] => Ok(new),
        keys => Err(format!("cannot be changed without a restart: {}", keys.join(", "))),
    }
}

fn apply(
    server: &mut Server,
    log: &LogControl,
    read: impl FnOnce() -> Result<Config, ConfigError>,
) -> Result<Changes, ReloadError> {
    let new = read()?;
    let mut changes = Changes::between(&server.live.config.borrow(), &new);
    // Reread the files even if their paths are unchanged: a renewed certificate keeps its name.
    let acceptors = server.live.acceptors.renew(&new)?;
    for service in TlsService::ALL.into_iter().filter(|service| !service.is_enabled(&new)) {
        changes.defer(service.names().prefix);
    }
    let peer_tls = match (&server.live.peer_tls, mutual_tls::is_enabled(&new.cluster.tls)) {
        (Some(current), true) => Some((current, mutual_tls::Endpoints::load(&new.cluster.tls)?)),
        _ => {
            changes.defer("cluster.tls.");
            None
        }
    };
    let tokens = match &server.live.tokens {
        Some(current) => Some((current, current.read_file()?)),
        None => None,
    };
    // This is the last step that can fail, so it is the first change to be applied.
    log.set_level(&new.log.level)?;
    acceptors.apply();
    if let Some((current, renewed)) = peer_tls {
        current.replace(renewed);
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

/// The keys that differ between two configurations.
#[derive(Debug, Default, PartialEq)]
struct Changes {
    live: Vec<String>,
    need_restart: Vec<String>,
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
                _ if is_reloadable(&path) => self.live.push(path),
                _ => self.need_restart.push(path),
            }
        }
    }

    /// Marks the changed keys that start with `prefix` as waiting for a restart.
    fn defer(&mut self, prefix: &str) {
        self.need_restart.extend(self.live.extract_if(.., |key| key.starts_with(prefix)));
    }

    fn log(&self) {
        let list = |keys: &[String]| keys.join(", ");
        match (self.live.as_slice(), self.need_restart.as_slice()) {
            ([], []) => info!(
                "SIGHUP: no setting changed; certificates were read again, as were OAuth 2 signing keys"
            ),
            ([], _) => {}
            (live, _) => info!(keys = list(live), "SIGHUP: changed"),
        }
        if !self.need_restart.is_empty() {
            warn!(
                keys = list(&self.need_restart),
                "SIGHUP: these keys take effect at the next start"
            );
        }
    }
}

/// Returns whether a key takes effect without a restart.
pub(super) fn is_reloadable(path: &str) -> bool {
    RELOADABLE.iter().any(|live| {
        path.strip_prefix(live).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load::known_keys;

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
        new.log.format = crate::config::LogFormat::Json;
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
