//! Cluster startup: opens the peer listener, and joins or creates a cluster through the seeds.

use super::app::App;
use super::discovery::Discovery;
use super::membership::{self, MemberRecord, MembershipFileError};
use super::remote::ControlService;
use super::rendezvous;
use super::settings::{ClusterError, ClusterSettings, settings};
use super::standing::{Member, Role};
use crate::clock::Clock;
use crate::config::data_files;
use crate::net::control_socket;
use crate::net::listener::{self, address};
use axum::Router;
use leveret_cluster::MemberConfig;
use leveret_cluster::ids::{DataDirId, Incarnation};
use leveret_cluster::transport::Transport;
use leveret_config::Config;
use leveret_ctl::control_api::AppState;
use leveret_node::Membership;
use leveret_store::{MessageStore as _, RocksStore};
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::warn;

/// The listen backlog for peers. Clusters are small.
const BACKLOG: u32 = 64;

/// The control socket, whose routes the peer listener serves too, and the background tasks.
pub(crate) struct ControlPlane {
    pub(crate) app: Arc<App>,
    /// The routes of the current state.
    pub(crate) router: watch::Sender<Router>,
    pub(crate) closing: watch::Sender<bool>,
    pub(crate) tasks: JoinSet<()>,
}

impl ControlPlane {
    /// Serves the control socket in a locked data directory.
    pub(crate) fn open(app: Arc<App>, data_dir: &Path, router: Router) -> Self {
        let router = watch::Sender::new(router);
        let closing = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        if let Some(listener) = control_socket::listen(data_dir) {
            tasks.spawn(control_socket::run(listener, router.subscribe(), closing.subscribe()));
        }
        Self { app, router, closing, tasks }
    }

    /// Serves `routes` beside those of a starting broker.
    fn serve_while_starting(&self, routes: Router) {
        drop(self.router.send_replace(self.app.starting_router().merge(routes)));
    }

    /// Accepts peers and control streams on `socket`.
    pub(super) fn listen(
        &self,
        settings: &ClusterSettings,
        socket: TcpListener,
    ) -> Result<Arc<Transport>, ClusterError> {
        let transport = Transport::with_call_thread(settings.identity.clone()).map_err(failed)?;
        let router = self.router.subscribe();
        let closing = self.closing.subscribe();
        transport.set_control_handler(Arc::new(ControlService { router, closing }));
        transport.set_address(&settings.address);
        transport.listen(socket);
        Ok(transport)
    }
}

/// The result of cluster startup: a listening transport and, for a member, its identity.
pub(crate) struct ClusterEndpoint {
    pub(crate) settings: ClusterSettings,
    pub(crate) transport: Arc<Transport>,
    pub(crate) record: Option<MemberRecord>,
}

impl ClusterEndpoint {
    /// Returns the Raft configuration of this node, or `None` if it is not a member.
    pub(crate) fn member(&self, store: &Arc<RocksStore>) -> Option<MemberConfig> {
        let record = self.record.as_ref()?;
        let disk = Arc::clone(store);
        Some(MemberConfig {
            transport: Arc::clone(&self.transport),
            address: Arc::clone(&self.settings.address),
            role: self.settings.role,
            others: record.peers(),
            store: DataDirId(store.id().0),
            durable: Arc::new(move || disk.durable().0),
        })
    }

    /// Returns the node id and incarnation, once the node has registered with Raft.
    pub(crate) fn membership(&self, incarnation: Option<Incarnation>) -> Option<Membership> {
        let node = self.record.as_ref()?.node();
        incarnation.map(|incarnation| Membership { node, incarnation })
    }
}

/// Opens the peer listener and determines this node's cluster. Returns `None` if `cluster.listen`
/// is not set.
pub(crate) async fn open(
    config: &Config,
    data_dir: &Path,
    clock: &Arc<Clock>,
    control: &mut ControlPlane,
) -> Result<Option<ClusterEndpoint>, ClusterError> {
    let is_new = data_files::is_new(data_dir);
    let mut record = membership::apply_pending(data_dir)?;
    if record.is_some() {
        // Peers read the clock as soon as the listener is open.
        super::TimeFile::new(data_dir).resume(clock);
    }
    // Joining would retire the messages of a broker that has only lost its metadata.
    let is_new = is_new && !data_dir.join(data_files::MESSAGES).exists();
    let Some((mut settings, mut socket)) = bind(config, clock, record.as_ref())? else {
        return Ok(None);
    };
    let uses_seeds = record.is_none() && settings.sources.is_configured();
    if uses_seeds && !is_new {
        warn!(
            "this broker has run standalone before, so it keeps its data and ignores cluster.seeds \
             and cluster_formation. To form the cluster, choose the broker whose data it starts with, \
             and run `leveret ctl join_cluster NODE` with its name on the others; move their messages \
             first with `leveret migrate`"
        );
    }
    if uses_seeds && is_new {
        // Listen during discovery, so that other new nodes learn that this one has no cluster yet.
        let discovery = Discovery::new(&settings, clock);
        let std = socket.into_std().map_err(failed)?;
        let duplicate = std.try_clone().and_then(TcpListener::from_std).map_err(failed)?;
        control.app.set_state(AppState::Waiting);
        control.serve_while_starting(discovery.router());
        let waiting = control.listen(&settings, duplicate)?;
        membership::schedule_join(data_dir, &discovery.run().await)?;
        waiting.shutdown();
        record = membership::apply_pending(data_dir)?;
        socket = TcpListener::from_std(std).map_err(failed)?;
        settings.is_first_start = true;
        settings.adopt(record.as_ref());
    }
    let role = record.as_ref().map_or(Role::Busy, |record| {
        let nodes = record.peers().into_iter().map(|(node, _)| node.0).chain([record.node().0]);
        let cluster = record.cluster().to_string();
        Role::Member(Member { cluster, nodes: nodes.collect(), has_leader: false })
    });
    control.serve_while_starting(settings.standing_router(role));
    let transport = control.listen(&settings, socket)?;
    if let Some(record) = record.clone() {
        let clock = Arc::clone(clock);
        transport.set_clock_stepper(move |step_ms| clock.step(step_ms));
        let transport = Arc::clone(&transport);
        let data_dir = data_dir.to_owned();
        control.tasks.spawn(rendezvous::run(transport, settings.clone(), record, data_dir));
    }
    Ok(Some(ClusterEndpoint { settings, transport, record }))
}

/// Binds the peer listener. Returns `None` if the broker has none.
pub(super) fn bind(
    config: &Config,
    clock: &Arc<Clock>,
    record: Option<&MemberRecord>,
) -> Result<Option<(ClusterSettings, TcpListener)>, ClusterError> {
    if config.cluster.listen.is_empty() {
        return record.map_or(Ok(None), |record| Err(ClusterError::NotConfigured(record.node())));
    }
    let mut settings = settings(config, clock)?;
    let listen = std::slice::from_ref(&config.cluster.listen);
    // If the name resolves to several addresses, listen on the first.
    let Some(listen) = address::resolve(listen)?.into_iter().next() else { return Ok(None) };
    let is_optional = settings.sources.formation.is_listener_implied
        && !settings.sources.is_configured()
        && record.is_none();
    let socket =
        match listener::bind(listen.address, listen.ipv6_only).and_then(|it| it.listen(BACKLOG)) {
            Err(error) if is_optional => {
                warn!("this broker runs without its cluster port (RABBITMQ_DIST_PORT): {error}");
                return Ok(None);
            }
            socket => socket?,
        };
    if let Ok(local) = socket.local_addr()
        && settings.address.ends_with(":0")
    {
        // With port 0, used in tests, advertise the port that the system chose.
        settings.address = local.to_string().into();
    }
    settings.adopt(record);
    Ok(Some((settings, socket)))
}

fn failed(source: std::io::Error) -> ClusterError {
    ClusterError::Folder(MembershipFileError::new("the cluster listener", &source))
}
