//! Opens and closes the listeners of plugins on a running broker, for `leveret plugins`. A change
//! that fails leaves every listener as it was.

use super::listeners::{self, BoundListener};
use super::services::{Listener, ListenerKind, Role};
use super::{Server, StartError};
use crate::config::ConfigError;
use crate::config::changes::Changes;
use crate::net::connection_task::DISABLED_TEXT;
use leveret_config::Config;
use leveret_config::plugins::STREAM_MANAGEMENT;
use leveret_ctl::control_api::{PluginChange, PluginListener, PluginOutcome};
use std::collections::BTreeSet;
use std::sync::Arc;
use tracing::{info, warn};

/// The keys of `[mqtt]` that apply from the start, even without an MQTT listener.
const MQTT_KEYS_OF_THE_START: [&str; 2] = ["mqtt.exchange", "mqtt.set_client_id_annotation"];

/// The reason why a change of plugins changed nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PluginError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Listen(#[from] StartError),
    #[error("these keys have changed since the start, and need a restart: {0}")]
    NeedsRestart(String),
}

impl Server {
    /// Applies a change. `load` reads the configuration: as the next start would, or with the given
    /// plugins in place of the list.
    pub(crate) async fn change_plugins(
        &mut self,
        change: &PluginChange,
        load: impl Fn(Option<&BTreeSet<String>>) -> Result<Config, ConfigError>,
    ) -> Result<PluginOutcome, PluginError> {
        let mut outcome = PluginOutcome::default();
        if !change.is_empty() {
            let running = || Config::clone(&self.live.config.borrow());
            let next_start = load(None).unwrap_or_else(|_| running());
            let describe = |listener: &Listener| describe(listener, &next_start);
            if !change.enabled.is_empty() {
                let opened = match load(Some(&change.enabled)) {
                    Ok(config) => self.open_plugins(&change.enabled, &config).await,
                    Err(error) => Err(error.into()),
                };
                match opened.inspect_err(|error| warn!(%error, "cannot enable plugins now")) {
                    Ok(opened) => outcome.opened = opened.iter().map(describe).collect(),
                    Err(error @ PluginError::Listen(_)) => return Err(error),
                    // Scripts edit the configuration, enable a plugin, and then restart.
                    Err(error) => outcome.postponed = Some(error.to_string()),
                }
            }
            let closes = |kind: ListenerKind| {
                let is_unneeded = is_among(kind, &change.unneeded) && !has(&next_start, kind);
                is_unneeded || is_among(kind, &change.disabled)
            };
            let closed = self.close_listeners(|listener| closes(listener.kind)).await;
            outcome.closed = closed.iter().map(describe).collect();
            self.live.view.set_listeners(self.listeners().iter().map(Listener::view).collect());
        }
        let plugins = self.listeners().into_iter().filter_map(|listener| listener.kind.plugin());
        outcome.listening = plugins.map(str::to_owned).collect();
        if outcome.listening.contains("rabbitmq_stream") {
            outcome.listening.insert(STREAM_MANAGEMENT.to_owned());
        }
        outcome.is_in_maintenance = self.maintenance.is_on();
        Ok(outcome)
    }

    /// Opens the listeners of `plugins` that are not open yet, and returns them.
    async fn open_plugins(
        &mut self,
        plugins: &BTreeSet<String>,
        config: &Config,
    ) -> Result<Vec<Listener>, PluginError> {
        let bound = self.bind_plugins(plugins, config)?;
        let opened: Vec<_> = bound.iter().map(BoundListener::endpoint).collect();
        let mut running = Config::clone(&self.live.config.borrow());
        for listener in &opened {
            self.adopt_settings(&mut running, config, listener.kind)?;
        }
        let running = Arc::new(running);
        self.live.config.send_replace(Arc::clone(&running));
        #[expect(clippy::expect_used, reason = "requests are taken only after the start")]
        let serving = self.serving.clone().expect("a started broker serves its listeners");
        for listener in bound {
            // Another process may have started to listen since the bind.
            if let Err(error) = self.serve_listener(&running, listener, &serving) {
                let is_new =
                    |open: &Listener| opened.iter().any(|new| new.kind.key() == open.kind.key());
                self.close_listeners(is_new).await;
                return Err(error.into());
            }
        }
        for Listener { kind, address } in &opened {
            info!(protocol = kind.name(), %address, "plugin enabled; listener opened");
        }
        Ok(opened)
    }

    fn bind_plugins(
        &self,
        plugins: &BTreeSet<String>,
        config: &Config,
    ) -> Result<Vec<BoundListener>, PluginError> {
        let open = self.listeners();
        let mut bound = Vec::new();
        for (kind, addresses) in ListenerKind::configured(config) {
            let is_open = open.iter().any(|listener| listener.kind.key() == kind.key());
            if is_open || !is_among(kind, plugins) {
                continue;
            }
            if kind.tls().is_some_and(|section| !self.live.acceptors.has(section)) {
                return Err(PluginError::NeedsRestart(kind.key().to_owned()));
            }
            bound.extend(listeners::bind_kind(kind, addresses)?);
        }
        Ok(bound)
    }

    /// Copies the sections of a listener from `loaded` to `running`. Fails if one has changed that
    /// the broker has already applied, because the listener would ignore a new restriction.
    fn adopt_settings(
        &self,
        running: &mut Config,
        loaded: &Config,
        kind: ListenerKind,
    ) -> Result<(), PluginError> {
        let section = kind.key().split('.').next().unwrap_or_default();
        let is_applied = |key: &str| {
            let is_own = key.split('.').next() == Some(section);
            match kind.role() {
                _ if key.ends_with("listen") => false,
                Role::Management | Role::Metrics => is_own,
                Role::Mqtt(_) if MQTT_KEYS_OF_THE_START.contains(&key) => true,
                Role::Mqtt(_) if key.starts_with("mqtt.") => self.mqtt.get().is_some(),
                _ if is_own && key.contains(".tls.") => kind.tls().is_some(),
                _ => is_own && self.protocols.contains_key(kind.service()),
            }
        };
        let mut changed = Changes::between(running, loaded).need_restart;
        changed.retain(|key| is_applied(key));
        if !changed.is_empty() {
            return Err(PluginError::NeedsRestart(changed.join(", ")));
        }
        match kind.role() {
            Role::Mqtt(_) => running.mqtt.clone_from(&loaded.mqtt),
            Role::Stream(_) => running.stream.clone_from(&loaded.stream),
            Role::Protocol(_) => running.stomp.clone_from(&loaded.stomp),
            Role::WebAmqp(_) => running.web_amqp.clone_from(&loaded.web_amqp),
            Role::Amqp | Role::Management | Role::Metrics => {}
        }
        match section {
            "web_mqtt" => running.web_mqtt.clone_from(&loaded.web_mqtt),
            "web_stomp" => running.web_stomp.clone_from(&loaded.web_stomp),
            _ => {}
        }
        Ok(())
    }

    /// Closes the selected listeners and returns them. A service that has none left loses its
    /// clients.
    async fn close_listeners(&mut self, select: impl Fn(&Listener) -> bool) -> Vec<Listener> {
        let selected = self.listeners.extract_if(.., |listener| select(&listener.endpoint));
        let selected: Vec<_> = selected.collect();
        let mut closed = Vec::new();
        for listener in selected {
            let Listener { kind, address } = listener.endpoint;
            listener.close().await;
            info!(protocol = kind.name(), %address, "plugin disabled; listener closed");
            closed.push(Listener { kind, address });
        }
        let open = self.listeners();
        for listener in &closed {
            let service = listener.kind.service();
            if !open.iter().any(|other| other.kind.service() == service) {
                self.close_clients(listener);
            }
        }
        // A set keeps its ended tasks until they are joined.
        while self.accepting.try_join_next().is_some() {}
        while self.background.try_join_next().is_some() {}
        closed
    }

    fn close_clients(&mut self, listener: &Listener) {
        if let Some(protocol) = self.protocols.remove(listener.kind.service()) {
            protocol.retire();
        }
        for client in self.node.views().connections() {
            let protocol = self.node.views().protocol_of(client.id).unwrap_or_default();
            if is_client_of(listener, protocol, &client.local) {
                self.node.close_connection(client.id, DISABLED_TEXT);
            }
        }
    }
}

/// Returns whether a connection with this protocol name and local address belongs to the service of
/// a listener. The name decides if it can, because a proxy replaces the address.
fn is_client_of(listener: &Listener, protocol: &str, local: &str) -> bool {
    let service = listener.kind.service();
    match protocol.rsplit_once(' ') {
        Some((name, version)) => {
            name == service && version.starts_with(|letter: char| letter.is_ascii_digit())
        }
        None if protocol == leveret_protocol_stream::NAME => service == protocol,
        // Before its first packet, a connection's name has neither version nor transport.
        None => {
            service.strip_prefix("Web ").unwrap_or(service) == protocol
                && local.ends_with(&format!(":{}", listener.address.port()))
        }
    }
}

fn is_among(kind: ListenerKind, plugins: &BTreeSet<String>) -> bool {
    kind.plugin().is_some_and(|plugin| plugins.contains(plugin))
}

fn has(config: &Config, kind: ListenerKind) -> bool {
    ListenerKind::configured(config).any(|(other, _)| other.key() == kind.key())
}

fn describe(listener: &Listener, next_start: &Config) -> PluginListener {
    PluginListener {
        plugin: listener.kind.plugin().unwrap_or_default().to_owned(),
        address: listener.address,
        key: listener.kind.key().to_owned(),
        opens_at_start: has(next_start, listener.kind),
    }
}
