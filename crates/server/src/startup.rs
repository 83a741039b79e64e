//! A broker in this process: opens everything in order, keeps it running, and ends it gracefully.

mod definitions;
mod delivered;
mod kept;
mod messages;
pub(crate) mod service_manager;
pub mod signals;
mod start;

#[cfg(test)]
mod tests;

use crate::admin::control::Order;
use crate::admin::process_view::ProcessView;
use crate::cluster::Stopping;
use crate::config::Config;
use crate::net::listener::accept::Places;
use crate::net::tls::Acceptor;
use crate::oauth2::Keys;
use crate::storage::Storage;
use crate::storage::data_dir::DataDir;
use leveret_cluster::transport::Transport;
use leveret_engine::view::ListenerView;
use leveret_node::Node;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;

pub use definitions::DefinitionsError;
pub(crate) use definitions::check as check_definitions;
pub(crate) use kept::{FOLDER as META, topology_in};
pub(crate) use messages::FOLDER as MESSAGES;
pub use start::StartError;
pub(crate) use start::{connection_config, login_failures_max, random};

/// What clients are told when the broker ends.
// rabbitmq: 320 of a stopping node
const SHUTDOWN_TEXT: &str = "broker forced connection closure with reason 'shutdown'";

/// How long clients may take to answer `connection.close` when the broker ends. A client that is
/// there answers at once; container runtimes kill after ten seconds.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(5);

/// A running broker. Dropping it ends it without a word to clients; [`Server::shutdown`] is polite.
pub struct Server {
    node: Arc<Node>,
    facts: ServerFacts,
    places: Places,
    pub(crate) live: Live,
    /// Accept loops of AMQP.
    accepting: JoinSet<()>,
    /// HTTP listeners and timers.
    others: JoinSet<()>,
    closing: watch::Sender<bool>,
    /// Told when the broker is to start again.
    restart: Arc<Notify>,
    /// What somebody on this machine wants of the broker as a whole, until it is listened to.
    orders: Option<mpsc::Receiver<Order>>,
    /// The connections to other nodes.
    transport: Option<Arc<Transport>>,
    /// What a node of a cluster does before it ends.
    stopping: Option<Stopping>,
    /// Go before the directory they are in.
    storage: Storage,
    meta: kept::Agreement,
    data_dir: DataDir,
}

/// What a reload changes while the broker runs.
pub(crate) struct Live {
    /// What is in force, and beside it what waits for the next start.
    pub(crate) config: watch::Sender<Arc<Config>>,
    /// What TLS listeners accept with, if there are any.
    pub(crate) certificates: Option<watch::Sender<Acceptor>>,
    /// The keys that bearer tokens are signed with, if such are read.
    pub(crate) tokens: Option<Arc<Keys>>,
    /// Where management sees the thresholds of the alarms.
    pub(crate) view: Arc<ProcessView>,
}

/// What a person or a test wants to know of a running broker.
#[derive(Clone, Debug)]
pub struct ServerFacts {
    /// The node's name.
    pub node_name: String,
    /// The data directory, absolute.
    pub data_dir: PathBuf,
    /// The administrator that a new broker has.
    pub default_user: String,
    /// Whether its password is still the one everybody knows.
    pub well_known_password: bool,
    /// Whether it may only come from this machine.
    pub loopback_only: bool,
    /// What `leveret ctl` needs to find this broker, with a blank before it; nothing in its usual place.
    pub ctl_options: String,
    /// What the paths of management begin with.
    pub management_prefix: String,
    /// The path of the metrics.
    pub metrics_path: String,
    /// Where the broker listens, with RabbitMQ's names of the protocols.
    pub listeners: Vec<(Protocol, SocketAddr)>,
}

/// What a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// AMQP 0-9-1.
    Amqp,
    /// AMQP 0-9-1 over TLS.
    Amqps,
    /// The management API.
    Http,
    /// The management API over TLS.
    Https,
    /// The Prometheus endpoint.
    Prometheus,
    /// The Prometheus endpoint over TLS.
    PrometheusTls,
}

impl Protocol {
    /// Whether it is spoken over TLS.
    #[must_use]
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Amqps | Self::Https | Self::PrometheusTls)
    }

    /// RabbitMQ's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Amqp => "amqp",
            Self::Amqps => "amqp/ssl",
            Self::Http => "http",
            Self::Https => "https",
            Self::Prometheus => "http/prometheus",
            Self::PrometheusTls => "https/prometheus",
        }
    }
}

impl ServerFacts {
    /// The first address on which a protocol is served.
    #[must_use]
    pub fn address(&self, protocol: Protocol) -> Option<SocketAddr> {
        let mut all = self.listeners.iter().filter(|(served, _)| *served == protocol);
        all.next().map(|(_, address)| *address)
    }

    fn views(&self) -> Vec<ListenerView> {
        let view = |(protocol, address): &(Protocol, SocketAddr)| ListenerView {
            protocol: protocol.name().into(),
            ip: address.ip().to_string().into(),
            port: address.port(),
        };
        self.listeners.iter().map(view).collect()
    }
}

impl Server {
    /// What it is and where it listens.
    #[must_use]
    pub fn facts(&self) -> ServerFacts {
        self.facts.clone()
    }

    /// The node behind it.
    #[must_use]
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Puts `cluster.feature_level_max` in force.
    pub(crate) fn set_feature_level_max(&self, max: u8) {
        self.meta.consensus.set_feature_level_max(leveret_cluster::replication::FeatureLevel(max));
    }

    /// Waits until the broker is to start again, as a node of a cluster or alone.
    pub async fn restart_wanted(&self) {
        self.restart.notified().await;
    }

    /// What somebody on this machine wants of the broker as a whole; nothing when it is asked again.
    pub(crate) fn take_orders(&mut self) -> mpsc::Receiver<Order> {
        self.orders.take().unwrap_or_else(|| mpsc::channel(1).1)
    }

    /// Takes no new clients, tells those that are there to go, and waits for them, but not for
    /// long. Returns how many were cut off.
    pub async fn shutdown(mut self) -> usize {
        self.accepting.shutdown().await;
        if let Some(stopping) = &self.stopping {
            stopping.hand_over().await;
        }
        self.node.close_all(SHUTDOWN_TEXT);
        // A health check that asks now is still answered; new requests are not.
        self.closing.send_replace(true);
        let emptied = tokio::time::timeout(SHUTDOWN_TIME_MAX, self.places.emptied());
        let handed_over = async {
            if let Some(stopping) = &self.stopping {
                stopping.hand_over_agreement().await;
            }
        };
        let (emptied, ()) = tokio::join!(emptied, handed_over);
        let left = if emptied.is_ok() { 0 } else { self.node.connection_count() };
        self.others.shutdown().await;
        if let Some(stopping) = &self.stopping {
            stopping.gone().await;
        }
        let upto = self.storage.finish();
        self.node.flush_drop_log();
        if let Some(delivered) = self.node.delivered_before() {
            delivered::note(self.data_dir.path(), upto, delivered);
        }
        // What clients were answered is on disk; what they still wait for is refused.
        self.meta.consensus.shutdown();
        if let Some(transport) = &self.transport {
            transport.end();
        }
        left
    }
}
