//! [`Host`] for the links of this node: connections to the local broker, and their permissions.

use super::session::LinkSession;
use super::sockets::{LinkSockets, Tenancy};
use crate::admin::process_view::ProcessView;
use crate::clock::Clock;
use crate::info::{Protocol, ServerInfo};
use crate::net::link_peer::PEER_PREFIX;
use crate::net::listener::accept::ConnectionSlots;
use crate::scratch::PagedFile;
use leveret_cluster::metadata::FeatureLevel;
use leveret_config::Config;
use leveret_engine::link::{LinkProgress, ProgressKey, ProgressSpec};
use leveret_engine::parameter::owner::{self, Owner};
use leveret_engine::topology::BindingWatch;
use leveret_engine::view::{BoxFuture, LinkId, LinkKind};
use leveret_engine::{BrokerError, QueueId, Topology, TopologyCommand, User};
use leveret_frontend::Peer;
use leveret_frontend::memory::MemoryBudget;
use leveret_links::plan::SHOVEL;
use leveret_links::{Host, Identity, LinkError, LocalSession, ScratchFile, Services};
use leveret_node::{DemandWatch, Endpoints, Node};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{oneshot, watch};
use tracing::info_span;

/// The user name of the downstream side of federation links.
const DOWNSTREAM_USER: &str = "rmq-federation";

/// The parts of the broker that all links share.
pub(super) struct LocalBroker {
    pub(super) node: Arc<Node>,
    pub(super) clock: Arc<Clock>,
    pub(super) config: watch::Receiver<Arc<Config>>,
    view: Arc<ProcessView>,
    sockets: LinkSockets,
    /// Counts the unconfirmed messages of all links.
    windows: Arc<MemoryBudget>,
    /// Whether plain AMQP is served on a loopback address.
    listens_on_loopback: bool,
    n_connections: AtomicU64,
    /// Each open connection holds a receiver.
    open: watch::Sender<()>,
}

impl LocalBroker {
    pub(super) fn new(
        node: &Arc<Node>,
        clock: &Arc<Clock>,
        view: &Arc<ProcessView>,
        info: &ServerInfo,
        config: watch::Receiver<Arc<Config>>,
        slots: ConnectionSlots,
    ) -> Self {
        let mut amqp = info.listeners.iter().filter(|(protocol, _)| *protocol == Protocol::Amqp);
        Self {
            node: Arc::clone(node),
            clock: Arc::clone(clock),
            config,
            view: Arc::clone(view),
            sockets: LinkSockets::new(slots),
            windows: Arc::default(),
            listens_on_loopback: amqp
                .any(|(_, at)| at.ip().is_loopback() || at.ip().is_unspecified()),
            n_connections: AtomicU64::new(0),
            open: watch::Sender::new(()),
        }
    }

    /// Runs `read` under the topology's lock.
    pub(super) fn read<R>(&self, read: impl Fn(&Topology) -> R) -> R {
        let mut result = None;
        self.node.with_topology(&mut |topology| result = Some(read(topology)));
        #[expect(clippy::expect_used, reason = "with_topology always calls its closure")]
        result.expect("with_topology must call its closure")
    }

    /// Proposes a command, and waits until this node has applied it.
    pub(super) async fn propose(&self, command: TopologyCommand) -> Result<(), LinkError> {
        let (sender, receiver) = oneshot::channel();
        // The receiver is gone after a shutdown.
        let done = Box::new(move |outcome| drop(sender.send(outcome)));
        self.node.propose_and_ack(command, None, self.clock.now(), done);
        let outcome = receiver.await.unwrap_or(Err(BrokerError::ShuttingDown));
        outcome.map(drop).map_err(|error| LinkError::new(error.explain()))
    }

    /// Returns whether the feature level allows the progress of links to be stored.
    pub(super) fn stores_progress(&self) -> bool {
        self.node.feature_level() >= FeatureLevel::V2
    }

    /// Waits until no link has a connection to the node.
    pub(super) async fn connections_closed(&self) {
        self.open.closed().await;
    }

    /// Opens a connection. Without a `user`, it logs in like any client.
    fn connect(&self, vhost: &str, user: Option<Arc<User>>, loopback: bool) -> LinkSession {
        let number = self.n_connections.fetch_add(1, Ordering::Relaxed) + 1;
        let address = format!("{PEER_PREFIX}{number}");
        let local = self.view.name();
        let span = info_span!(
            "client",
            connection = format!("{address} -> {local}"),
            connection_name = tracing::field::Empty,
            user = tracing::field::Empty,
            vhost = tracing::field::Empty,
        );
        let certificate_name = user.as_ref().map(|user| Arc::clone(&user.name));
        let peer = Peer { address: address.into(), loopback, certificate_name, known: user };
        let endpoints = Endpoints { local: local.into(), tls: None };
        let session = self.node.open_session(peer, endpoints, self.clock.now());
        LinkSession::new(
            session,
            vhost.into(),
            Arc::clone(self.node.memory()),
            Arc::clone(&self.clock),
            span,
            self.open.subscribe(),
        )
    }
}

/// The divisor of the memory budget that bounds the unconfirmed messages of one link.
const WINDOW_SHARE: usize = 16;

/// The broker as one link sees it.
pub(super) struct LinkHost {
    pub(super) broker: Arc<LocalBroker>,
    pub(super) id: LinkId,
    owner: Option<Owner>,
    /// The subscription of a federated queue's link.
    demand: Mutex<Option<DemandWatch>>,
}

impl LinkHost {
    pub(super) fn new(broker: &Arc<LocalBroker>, id: &LinkId, owner: Option<&Owner>) -> Self {
        Self {
            broker: Arc::clone(broker),
            id: id.clone(),
            owner: owner.cloned(),
            demand: Mutex::new(None),
        }
    }

    /// Returns the owner as it is defined now.
    fn owner(&self) -> Result<User, LinkError> {
        let text = match &self.owner {
            Some(Owner::Operator) => return Ok(User::operator()),
            Some(Owner::User(name)) => match self.broker.read(|it| it.user(name).cloned()) {
                Some(user) => return Ok(Arc::unwrap_or_clone(user)),
                None => format!(
                    "user '{name}', who defined this link, no longer exists; set the parameter again \
                     as another user"
                ),
            },
            Some(Owner::External(name)) => format!(
                "user '{name}', who defined this link, had permissions from a token or an external \
                 backend, which a link cannot keep; put a user name and password in the local URI"
            ),
            None => format!(
                "the upstream set that names '{}' and its upstream were not defined by the same \
                 user; set both as one user, or put a user name and password in the local URI",
                self.id.upstream_resource
            ),
        };
        Err(LinkError::new(text))
    }

    /// Returns the key of a shovel's progress. A standalone broker may have had another node name.
    fn progress_key(&self) -> ProgressKey {
        let name = Arc::clone(&self.id.name);
        let own = self.node_name();
        if self.id.kind != LinkKind::StaticShovel {
            let vhost = Arc::clone(&self.id.vhost);
            return ProgressKey::Parameter { vhost, component: SHOVEL.into(), name };
        }
        if self.broker.node.membership().is_some() {
            return ProgressKey::Static { name, node: own };
        }
        let stored = self.broker.read(|topology| {
            topology.static_shovel_nodes(&name).max_by_key(|node| **node == own).cloned()
        });
        ProgressKey::Static { name, node: stored.unwrap_or(own) }
    }

    /// Returns whether a login counts as local. For anybody but the operator it does only where a
    /// URI with `localhost` would get the same treatment.
    fn is_loopback(&self) -> bool {
        let broker = &self.broker;
        self.owner == Some(Owner::Operator)
            || (broker.listens_on_loopback && !broker.config.borrow().amqp.proxy_protocol)
    }
}

impl Host for LinkHost {
    fn watch_bindings(&self, exchange: &str) -> Option<BindingWatch> {
        self.broker.read(|topology| topology.vhost(&self.id.vhost)?.watch_bindings(exchange))
    }

    fn demand(&self, queue: QueueId) -> watch::Receiver<bool> {
        let (sender, receiver) = watch::channel(false);
        let report = Box::new(move |has_demand| {
            sender.send_replace(has_demand);
        });
        *self.demand.lock() = Some(self.broker.node.watch_demand(queue, report));
        receiver
    }

    fn cluster_name(&self) -> String {
        self.broker.node.cluster_name()
    }

    fn downstream_name(&self) -> String {
        let is_configured = !self.broker.config.borrow().cluster_name.is_empty();
        let stored = self.broker.read(|topology| {
            if is_configured || topology.global_parameter("cluster_name").is_some() {
                return None;
            }
            let vhost = topology.vhost(&self.id.vhost)?;
            owner::downstream_name(vhost).map(str::to_owned)
        });
        stored.unwrap_or_else(|| self.cluster_name())
    }

    fn cluster_id(&self) -> String {
        let LocalBroker { node, view, .. } = &*self.broker;
        // Standalone brokers on one host, or in containers, often have the same name.
        let standalone = || format!("{:x}", view.message_store().id().0);
        node.membership().map_or_else(standalone, |_| view.cluster_id())
    }

    fn node_name(&self) -> Arc<str> {
        self.broker.view.name().into()
    }

    fn unix_millis(&self) -> u64 {
        let clock = &self.broker.clock;
        clock.now().0.saturating_add_signed(clock.wall_offset().ms())
    }

    fn services(&self) -> Option<&dyn Services> {
        Some(self)
    }
}

impl Services for LinkHost {
    fn open_session(&self, identity: Identity) -> Result<Box<dyn LocalSession>, LinkError> {
        let mut user = match identity {
            Identity::Login => None,
            Identity::Owner => Some(self.owner()?),
            Identity::Downstream => Some(User { name: DOWNSTREAM_USER.into(), ..User::operator() }),
        };
        // An administrator could give itself this tag.
        if let Some(user) = user.as_mut().filter(|user| user.has_tag("administrator")) {
            user.tags.push("impersonator".into());
        }
        Ok(Box::new(self.broker.connect(&self.id.vhost, user.map(Arc::new), self.is_loopback())))
    }

    fn reserve_socket(&self) -> Result<Box<dyn Send + Sync>, LinkError> {
        let is_shared = self.broker.read(|topology| topology.vhosts().nth(1).is_some());
        let tenancy = if is_shared { Tenancy::Shared } else { Tenancy::Sole };
        let slot = self.broker.sockets.try_acquire(&self.id.vhost, tenancy).ok_or_else(|| {
            LinkError::new("no file descriptor is left for links; raise the open file limit")
        })?;
        Ok(Box::new(slot))
    }

    fn window_bytes(&self) -> usize {
        self.broker.node.memory().limits().total / WINDOW_SHARE
    }

    fn windows(&self) -> Arc<MemoryBudget> {
        Arc::clone(&self.broker.windows)
    }

    fn message_bytes_max(&self) -> usize {
        self.broker.node.memory().limits().overdraft
    }

    fn scratch_file(&self) -> io::Result<Box<dyn ScratchFile>> {
        let directory = self.broker.node.resources().spool_directory();
        let directory =
            directory.ok_or_else(|| io::Error::other("the node has no data directory"))?;
        Ok(Box::new(PagedFile::create(directory)?))
    }

    fn stores_progress(&self) -> bool {
        self.broker.stores_progress()
    }

    fn load_progress(&self) -> Option<LinkProgress> {
        let key = self.progress_key();
        self.broker.read(|topology| topology.link_progress(&key).cloned())
    }

    fn store_progress(
        &self,
        progress: Option<LinkProgress>,
    ) -> BoxFuture<'_, Result<(), LinkError>> {
        let if_defined_at = progress.as_ref().and_then(|progress| progress.defined_at);
        let spec = ProgressSpec { key: self.progress_key(), progress, if_defined_at };
        Box::pin(self.broker.propose(TopologyCommand::SetLinkProgress(Box::new(spec))))
    }
}
