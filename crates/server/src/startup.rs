//! [`Server`]: a running broker, with its startup and graceful shutdown.

mod amqp10;
mod definitions;
mod delivered;
mod error;
mod level;
pub(crate) mod listeners;
mod messages;
mod metadata;
mod mqtt;
pub(crate) mod old_volume;
mod plugins;
mod recovery;
pub(crate) mod reload;
pub(crate) mod service_bus;
pub(crate) mod service_manager;
pub(crate) mod services;
mod settings;
pub mod signals;
mod start;
mod stomp;
mod stream;
mod timers;

#[cfg(test)]
mod tests;

use crate::admin::control::ControlRequest;
use crate::admin::process_view::ProcessView;
use crate::clock::Clock;
use crate::cluster::mutual_tls::MutualTls;
use crate::cluster::{Displacement, GracefulStop, Maintenance, MajorityWatch};
use crate::history::HistoryService;
use crate::links::LinkService;
use crate::net::listener::accept::ConnectionSlots;
use crate::net::listener::protocol::ProtocolListener;
use crate::net::tls::Acceptors;
use crate::storage::Storage;
use crate::storage::data_dir::DataDir;
use leveret_auth::oauth2::Keys;
use leveret_cluster::transport::Transport;
use leveret_config::Config;
use leveret_node::Node;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;

pub use crate::config::definitions::DefinitionsError;
pub use crate::info::{Protocol, ServerInfo};
pub(crate) use definitions::check as check_definitions;
pub use error::StartError;
pub(crate) use metadata::read_topology;
pub(crate) use start::check_integrations;

/// The reply text sent to clients at shutdown.
// rabbitmq: the text of the 320 from a stopping node
const SHUTDOWN_TEXT: &str = "broker forced connection closure with reason 'shutdown'";

/// How long busy clients may take to answer `connection.close` at shutdown; idle ones get less.
/// Container runtimes kill the process after ten seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a shutdown waits for messages: in all, between two looks, and without progress.
const LETTER_TIMEOUT: Duration = Duration::from_secs(30);
const LETTER_POLL_INTERVAL: Duration = Duration::from_millis(20);
const LETTER_STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A running broker. Use [`Server::shutdown`] to stop it gracefully; dropping it does not notify
/// clients.
pub struct Server {
    node: Arc<Node>,
    clock: Arc<Clock>,
    info: ServerInfo,
    listeners: Vec<listeners::OpenListener>,
    /// Set once the listeners are served.
    serving: Option<listeners::Serving>,
    /// The settings of each open service that is not AMQP or HTTP, by its title.
    protocols: BTreeMap<&'static str, ProtocolListener>,
    slots: ConnectionSlots,
    pub(crate) live: Live,
    /// The accept loops of the client protocols.
    accepting: JoinSet<()>,
    /// The HTTP listeners, timers and other background tasks.
    background: JoinSet<()>,
    closing: watch::Sender<bool>,
    /// Notified to request a restart.
    restart: Arc<Notify>,
    /// Whether the shutdown is to give up a cluster of one for an existing cluster.
    is_yielding: Arc<AtomicBool>,
    /// Requests from the control socket, until the main loop takes the receiver.
    requests: Option<mpsc::Receiver<ControlRequest>>,
    /// The peer transport, if `cluster.listen` is set.
    transport: Option<Arc<Transport>>,
    /// The graceful stop steps, if this is a cluster node.
    stopping: Option<GracefulStop>,
    majority: Arc<MajorityWatch>,
    maintenance: Arc<Maintenance>,
    displacement: Arc<Displacement>,
    links: LinkService,
    /// Set by the first MQTT listener.
    mqtt: Arc<OnceLock<Arc<leveret_protocol_mqtt::Hub>>>,
    /// Set once the start has succeeded.
    history: Option<Arc<HistoryService>>,
    /// The stores are declared before `data_dir`, so that they close before its lock is released.
    storage: Storage,
    raft: metadata::RaftHandle,
    data_dir: DataDir,
}

/// The state that a reload changes.
pub(crate) struct Live {
    /// The most recently loaded configuration, including values that wait for a restart.
    pub(crate) config: watch::Sender<Arc<Config>>,
    /// The current acceptors of the TLS listeners.
    pub(crate) acceptors: Acceptors,
    /// The TLS layer between nodes, if `cluster.tls` is set.
    pub(crate) peer_tls: Option<Arc<MutualTls>>,
    /// The token signing keys, if OAuth 2 is enabled.
    pub(crate) tokens: Option<Arc<Keys>>,
    /// Holds the alarm thresholds.
    pub(crate) view: Arc<ProcessView>,
}

impl Server {
    /// Returns the broker's name, data directory and listeners.
    #[must_use]
    pub fn info(&self) -> ServerInfo {
        self.info.clone()
    }

    /// Returns the node.
    #[must_use]
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Waits until the broker needs a restart to join or leave a cluster.
    pub async fn restart_requested(&self) {
        self.restart.notified().await;
    }

    /// Takes the receiver of control socket requests. Later calls return a closed receiver.
    pub(crate) fn take_requests(&mut self) -> mpsc::Receiver<ControlRequest> {
        self.requests.take().unwrap_or_else(|| mpsc::channel(1).1)
    }

    /// Stops accepting clients, closes the connections and flushes the stores. Returns the number
    /// of connections that did not close within the timeout.
    pub async fn shutdown(mut self) -> usize {
        self.accepting.shutdown().await;
        if self.links.has_local_source() {
            self.node.close_all_for_shutdown(SHUTDOWN_TEXT);
            self.links.catch_up().await;
        }
        // Links settle their messages in flight while their queues are still served here.
        self.links.shutdown().await;
        if let Some(stopping) = &self.stopping {
            stopping.drain().await;
        }
        self.node.close_all_for_shutdown(SHUTDOWN_TEXT);
        // The links of other brokers remain.
        self.node.close_all(SHUTDOWN_TEXT);
        // In-flight HTTP requests, such as health checks, are still answered. New ones are not.
        self.closing.send_replace(true);
        self.listeners.iter().for_each(listeners::OpenListener::end_requests);
        let closed = async {
            // A commit that takes several turns is not cut short while it makes progress.
            let closed = loop {
                let n_turns = self.node.resources().n_continued_turns();
                let empty = self.slots.wait_until_empty();
                let closed = tokio::time::timeout(SHUTDOWN_TIMEOUT, empty).await;
                if closed.is_ok() || self.node.resources().n_continued_turns() == n_turns {
                    break closed;
                }
            };
            if let Some(hub) = self.mqtt.get() {
                mqtt::flush(hub).await;
            }
            closed
        };
        let handed_over = async {
            if let Some(stopping) = &self.stopping {
                stopping.transfer_raft_leadership().await;
            }
        };
        let (closed, ()) = tokio::join!(closed, handed_over);
        let left = if closed.is_ok() { 0 } else { self.node.connection_count() };
        send_volatile_messages(&self.node).await;
        self.background.shutdown().await;
        if self.is_yielding.load(Ordering::Acquire) {
            crate::cluster::growth::finish_yielding(&self.node, self.data_dir.path());
        }
        if let Some(stopping) = &self.stopping {
            stopping.fence().await;
        }
        let upto = self.storage.finish();
        self.node.flush_drop_log();
        if let Some(delivered) = self.node.delivered_before() {
            delivered::save(self.data_dir.path(), upto, delivered);
        }
        if let Some(history) = &self.history {
            history.stop();
        }
        // Acknowledged metadata changes are on disk. Pending ones fail.
        self.raft.consensus.shutdown();
        if let Some(transport) = &self.transport {
            transport.shutdown();
        }
        left
    }
}

/// Waits for the publishes and dead letters that would be lost with this process.
async fn send_volatile_messages(node: &Node) {
    let count = wait_while_falling(|| node.resources().n_unreplayed()).await;
    if count > 0 {
        tracing::warn!(count, "dropping recent messages that have not reached new bindings");
    }
    let n_unsent = || node.resources().n_unsent_publishes();
    let n_letters = || node.resources().n_volatile_letters();
    if wait_while_falling(|| n_unsent() + n_letters()).await > 0 {
        node.resources().send_without_credit();
    }
    let count = wait_while_falling(n_unsent).await;
    if count > 0 {
        tracing::warn!(count, "dropping unconfirmed publishes that have not reached their queues");
    }
    let count = wait_while_falling(n_letters).await;
    if count > 0 {
        tracing::warn!(
            count,
            "unsent dead letters or fan-out copies remain; only letters of durable queues are kept"
        );
    }
}

/// Waits for as long as any messages leave, and returns how many are left.
async fn wait_while_falling(n_left: impl Fn() -> u64) -> u64 {
    let mut count = n_left();
    let mut waited = Duration::ZERO;
    let mut stalled = Duration::ZERO;
    while count > 0 && stalled < LETTER_STALL_TIMEOUT && waited < LETTER_TIMEOUT {
        tokio::time::sleep(LETTER_POLL_INTERVAL).await;
        let n_before = std::mem::replace(&mut count, n_left());
        waited += LETTER_POLL_INTERVAL;
        stalled = if count == n_before { stalled + LETTER_POLL_INTERVAL } else { Duration::ZERO };
    }
    count
}
