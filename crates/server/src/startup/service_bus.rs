//! Converts `[service_bus]` to its keys, its entities and its administration API.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use leveret_cluster::metadata::FeatureLevel;
use leveret_config::Config;
use leveret_engine::view::AMQP_0_9_1;
use leveret_management::Management;
use leveret_management::service_bus::{Keys, delete_idle_entities, import_entities};
use leveret_node::Node;
use leveret_service_bus::emulator::{self, Declaration};
use leveret_service_bus::{EMULATOR_KEY_NAME, EMULATOR_KEY_SECRET, SasKey, SasKeys};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use crate::clock::Clock;
use crate::config::definitions::DefinitionsError;
use crate::net::port_sharing::SecondaryProtocol;
use crate::net::shared_http;
use crate::net::tls::Certificates;

/// The pause before a cluster node tries again to create the entities.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Returns the shared access keys, or `None` if Service Bus is off.
pub(super) fn keys(config: &Config) -> Option<Arc<SasKeys>> {
    let section = &config.service_bus;
    let default_vhost = section.vhost(&config.auth.default_vhost);
    let own = section.keys.iter().map(|(name, it)| {
        let vhost = if it.vhost.is_empty() { default_vhost } else { &it.vhost };
        SasKey::new(name, &it.key.0, &it.user, vhost)
    });
    let user = &config.auth.default_user;
    let public = (section.emulator_key)
        .then(|| SasKey::new(EMULATOR_KEY_NAME, EMULATOR_KEY_SECRET, user, default_vhost));
    Some(Arc::new(SasKeys::new(own.chain(public).collect()))).filter(|keys| !keys.is_empty())
}

/// Puts the keys of the administration API under the node's limit on failed logins.
pub(super) fn screened(all: Arc<SasKeys>, node: &Node, clock: &Arc<Clock>) -> Keys {
    let authenticator = Arc::clone(node.authenticator());
    let clock = Arc::clone(clock);
    Keys {
        all,
        // A login over HTTP is counted as such, whatever protocol is named.
        screen: Arc::new(move |login, is_valid| {
            authenticator.screen_signature(AMQP_0_9_1, login, is_valid, clock.now())
        }),
    }
}

/// Starts the deletion of idle entities, if Service Bus is on.
pub(super) fn watch_idle_entities(
    config: &Config,
    state: &Management,
    background: &mut JoinSet<()>,
) {
    if keys(config).is_some() {
        background.spawn(delete_idle_entities(state.clone()));
    }
}

/// The transport security of an AMQP listener.
pub(super) enum Port {
    Tls,
    /// It has none. Some SDKs use HTTPS on it all the same, which these certificates then serve.
    Plain(Option<Certificates>),
}

/// Returns the secondary protocols that serve the administration API on an AMQP listener.
/// `router` returns its routes for a URL scheme.
pub(super) fn secondaries(
    router: impl Fn(&'static str) -> Router,
    port: Port,
    closing: &watch::Receiver<bool>,
) -> Vec<SecondaryProtocol> {
    let secondary = |scheme, tls| shared_http::secondary(router(scheme), tls, closing.clone());
    match port {
        Port::Tls => vec![secondary("https", None)],
        Port::Plain(None) => vec![secondary("http", None)],
        Port::Plain(tls) => vec![secondary("http", None), secondary("https", tls)],
    }
}

/// The content of the file `service_bus.entities`.
pub(crate) struct Entities {
    path: PathBuf,
    vhost: String,
    declared: Vec<Declaration>,
}

impl Entities {
    /// Reads the file, if one is configured.
    pub(crate) fn read(config: &Config) -> Result<Option<Self>, DefinitionsError> {
        let section = &config.service_bus;
        if section.entities.is_empty() {
            return Ok(None);
        }
        let path = PathBuf::from(&section.entities);
        let refused = |reason| DefinitionsError::Refused { path: path.clone(), reason };
        let bytes = std::fs::read(&path).map_err(|error| refused(error.to_string()))?;
        let declared = emulator::read(&leveret_management::decode_text(&bytes)).map_err(refused)?;
        Ok(Some(Self {
            path,
            vhost: section.vhost(&config.auth.default_vhost).to_owned(),
            declared,
        }))
    }

    /// Creates or updates the entities. A cluster node does so in the background, since the cluster
    /// may need it to reach the feature level or a majority.
    pub(super) async fn import(
        self,
        (node, state): (&Arc<Node>, &Management),
        background: &mut JoinSet<()>,
    ) -> Result<(), DefinitionsError> {
        if node.membership().is_some() {
            background.spawn(self.import_in_cluster(Arc::clone(node), state.clone()));
            return Ok(());
        }
        let imported = import_entities(state, &self.vhost, &self.declared).await;
        imported
            .map_err(|it| DefinitionsError::Refused { path: self.path.clone(), reason: it.text })?;
        self.log_success();
        Ok(())
    }

    async fn import_in_cluster(self, node: Arc<Node>, state: Management) {
        let file = self.path.display();
        let mut has_warned = false;
        loop {
            let reason = if node.feature_level() < FeatureLevel::V2 {
                "the cluster is below feature level 2".to_owned()
            } else {
                match import_entities(&state, &self.vhost, &self.declared).await {
                    Ok(()) => return self.log_success(),
                    Err(error) if error.is_transient => error.text,
                    Err(it) => {
                        return error!(%file, "cannot import Service Bus entities: {}", it.text);
                    }
                }
            };
            if !std::mem::replace(&mut has_warned, true) {
                warn!(%file, "the import of Service Bus entities waits: {reason}");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn log_success(&self) {
        info!(file = %self.path.display(), n = self.declared.len(), "Service Bus entities imported");
    }
}
