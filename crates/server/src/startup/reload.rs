//! Configuration changes at runtime, by SIGHUP or through the control socket. Reloadable keys are
//! applied, and the others are logged as waiting for a restart. An invalid configuration changes
//! nothing.

use super::Server;
use super::settings::{connection_config, login_failures_max};
use crate::admin::control::ConfigChange;
use crate::cluster::mutual_tls;
use crate::config::ConfigError;
use crate::config::changes::{Changes, changed};
use crate::config::tls::TlsService;
use crate::monitor::alarms::Thresholds;
use crate::monitor::logging::{LogControl, LogError};
use crate::monitor::resources;
use crate::net::tls::TlsError;
use leveret_auth::oauth2::KeysError;
use leveret_config::Config;
use std::sync::Arc;
use tracing::{info, warn};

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
    read: impl FnOnce() -> Result<Config, ConfigError>,
) {
    match apply(server, log, read) {
        Ok(changes) => log_changes(&changes),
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

fn apply(
    server: &mut Server,
    log: &LogControl,
    read: impl FnOnce() -> Result<Config, ConfigError>,
) -> Result<Changes, ReloadError> {
    let mut new = read()?;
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
    server.node().environment().set_settings(connection_config(&new));
    server.node().set_login_failures_max(login_failures_max(&new));
    server.set_feature_level_max(new.cluster.feature_level_max);
    server.live.view.set_thresholds(Thresholds::of(&new, resources::memory_total()));
    keep_running_sections(&server.live.config.borrow(), &mut new);
    server.live.config.send_replace(Arc::new(new));
    Ok(changes)
}

/// Keeps the sections that the listeners have copied at the start, so that the shown configuration
/// has the keys that still log in, and every reload warns until the restart.
fn keep_running_sections(running: &Config, new: &mut Config) {
    new.amqp10.clone_from(&running.amqp10);
    new.service_bus.clone_from(&running.service_bus);
    new.mqtt.clone_from(&running.mqtt);
    new.stomp.clone_from(&running.stomp);
    new.stream.clone_from(&running.stream);
    new.management.oauth.clone_from(&running.management.oauth);
}

fn log_changes(changes: &Changes) {
    let list = |keys: &[String]| keys.join(", ");
    match (changes.live.as_slice(), changes.need_restart.as_slice()) {
        ([], []) => info!(
            "SIGHUP: no setting changed; certificates were read again, as were OAuth 2 signing keys"
        ),
        ([], _) => {}
        (live, _) => info!(keys = list(live), "SIGHUP: changed"),
    }
    if !changes.need_restart.is_empty() {
        warn!(
            keys = list(&changes.need_restart),
            "SIGHUP: these keys take effect at the next start"
        );
    }
}
