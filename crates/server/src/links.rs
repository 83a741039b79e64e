//! [`LinkService`]: runs this node's shovels and federation links.

mod environment;
mod host;
mod planner;
mod restored;
mod runtime;
mod session;
mod sockets;

use self::environment::Process;
use self::host::LocalBroker;
use self::planner::Planner;
use crate::admin::process_view::ProcessView;
use crate::clock::Clock;
use crate::info::ServerInfo;
use crate::net::listener::accept::ConnectionSlots;
use crate::net::listener::switch::ListenerSwitch;
use leveret_cluster::RaftConsensus;
use leveret_config::Config;
use leveret_engine::view::{LinkState, LinkView};
use leveret_links::LinkError;
use leveret_links::endpoint::Endpoint;
use leveret_links::supervisor::{LINKS_MAX, Supervisor};
use leveret_node::Node;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long links may take to settle their messages at shutdown. Clients get five seconds after
/// that, and container runtimes kill the process after ten.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the local connections of stopped links may take to release their messages.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long clients wait at the start for the shovels with a local source, and how long those may
/// catch up at shutdown.
const LOCAL_SOURCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time between two checks whether those shovels have started.
const START_INTERVAL: Duration = Duration::from_millis(10);

/// The time without a message after which they have caught up.
const IDLE_TIME: Duration = Duration::from_millis(150);

/// The links of this node.
pub(crate) struct LinkService {
    process: Arc<Process>,
    supervisor: Arc<Supervisor>,
    planner: JoinSet<()>,
    data_dir: PathBuf,
    has_started: watch::Sender<bool>,
}

impl LinkService {
    /// Creates the service. No link runs before [`Self::start`].
    pub(crate) fn new(
        node: &Arc<Node>,
        clock: &Arc<Clock>,
        view: &Arc<ProcessView>,
        info: &ServerInfo,
        config: watch::Receiver<Arc<Config>>,
        slots: ConnectionSlots,
    ) -> Self {
        let broker = Arc::new(LocalBroker::new(node, clock, view, info, config, slots));
        let process = Arc::new(Process { broker, runtime: Default::default() });
        let supervisor = Arc::new(Supervisor::new(Arc::clone(&process) as _, LINKS_MAX));
        let has_started = watch::Sender::new(false);
        Self {
            process,
            supervisor,
            planner: JoinSet::new(),
            data_dir: info.data_dir.clone(),
            has_started,
        }
    }

    /// Returns the supervisor, through which operators list and restart the links.
    pub(crate) fn supervisor(&self) -> Arc<Supervisor> {
        Arc::clone(&self.supervisor)
    }

    /// Stops the links of a restored backup, at its first start.
    ///
    /// # Errors
    /// Fails if that cannot be stored.
    pub(crate) async fn stop_if_restored(&self) -> Result<(), LinkError> {
        restored::stop_links(&self.process.broker, &self.data_dir).await
    }

    /// Starts to follow the definitions. `listeners` is suspended in maintenance mode.
    pub(crate) fn start(
        &mut self,
        consensus: &Arc<RaftConsensus>,
        listeners: &Arc<ListenerSwitch>,
    ) {
        let planned = Arc::new(Notify::new());
        let planner = Planner {
            broker: Arc::clone(&self.process.broker),
            supervisor: Arc::clone(&self.supervisor),
            consensus: Arc::clone(consensus),
            listeners: Arc::clone(listeners),
            data_dir: self.data_dir.clone(),
            planned: Arc::clone(&planned),
        };
        self.planner.spawn(planner.run());
        let supervisor = Arc::clone(&self.supervisor);
        let has_started = self.has_started.clone();
        self.planner.spawn(async move {
            let started = async {
                planned.notified().await;
                while local_shovels(&supervisor).any(|link| link.state == LinkState::Starting) {
                    sleep(START_INTERVAL).await;
                }
            };
            let _late = timeout(LOCAL_SOURCE_TIMEOUT, started).await;
            has_started.send_replace(true);
        });
    }

    /// Waits for the first start of the shovels with a local source, whose queues may exist only
    /// while they run.
    pub(crate) fn started(&self) -> impl Future<Output = ()> + use<> {
        let mut has_started = self.has_started.subscribe();
        async move {
            let _service_dropped = has_started.wait_for(|&it| it).await.is_err();
        }
    }

    /// Returns whether a shovel is forwarding the messages of this broker.
    pub(crate) fn has_local_source(&self) -> bool {
        local_shovels(&self.supervisor).any(|link| link.state == LinkState::Running)
    }

    /// Lets those shovels forward the last messages of the publishers, which have been closed.
    pub(crate) async fn catch_up(&self) {
        let counts = || {
            let running =
                local_shovels(&self.supervisor).filter(|link| link.state == LinkState::Running);
            running.fold((0, 0), |sum, it| (sum.0 + it.counts.forwarded, sum.1 + it.counts.pending))
        };
        let idle = async {
            loop {
                let (n_forwarded, _) = counts();
                sleep(IDLE_TIME).await;
                if counts() == (n_forwarded, 0) {
                    break;
                }
            }
        };
        let _late = timeout(LOCAL_SOURCE_TIMEOUT, idle).await;
    }

    /// Stops all links, and waits until they have released the node.
    pub(crate) async fn shutdown(&mut self) {
        self.planner.shutdown().await;
        self.supervisor.shutdown(SHUTDOWN_TIMEOUT).await;
        let closed = self.process.broker.connections_closed();
        let _late = timeout(RELEASE_TIMEOUT, closed).await;
        self.process.runtime.shutdown().await;
    }
}

impl Drop for LinkService {
    /// The tasks of links refer to their own runtime, so they would otherwise run for ever.
    fn drop(&mut self) {
        self.process.runtime.abandon();
    }
}

/// Returns the shovels of this node whose source is a local URI.
fn local_shovels(supervisor: &Supervisor) -> impl Iterator<Item = LinkView> {
    supervisor.list().into_iter().filter(|link| {
        let uri = link.fields.iter().find(|(name, _)| *name == "src_uri");
        let endpoint = uri.and_then(|(_, uri)| Endpoint::parse(uri.as_str()?).ok());
        endpoint.is_some_and(|endpoint| endpoint.is_local())
    })
}
