//! [`LinkService`]: runs this node's shovels and federation links.

mod environment;
mod host;
mod planner;
mod runtime;

use self::environment::Process;
use self::host::LocalBroker;
use self::planner::Planner;
use crate::admin::process_view::ProcessView;
use crate::clock::Clock;
use crate::config::Config;
use crate::net::listener::switch::ListenerSwitch;
use crate::startup::ServerInfo;
use leveret_cluster::RaftConsensus;
use leveret_engine::view::Links;
use leveret_links::supervisor::{LINKS_MAX, Supervisor};
use leveret_node::Node;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(crate) use self::host::is_link;

/// How long links may take to settle their messages at shutdown. Clients get five seconds after
/// that, and container runtimes kill the process after ten.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the local connections of stopped links may take to release their messages.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The links of this node.
pub(crate) struct LinkService {
    process: Arc<Process>,
    supervisor: Arc<Supervisor>,
    planner: JoinSet<()>,
}

impl LinkService {
    /// Creates the service. No link runs before [`Self::start`].
    pub(crate) fn new(
        node: &Arc<Node>,
        clock: &Arc<Clock>,
        view: &Arc<ProcessView>,
        info: &ServerInfo,
        config: watch::Receiver<Arc<Config>>,
    ) -> Self {
        let broker = Arc::new(LocalBroker::new(node, clock, view, info, config));
        let process = Arc::new(Process { broker, runtime: Default::default() });
        let supervisor = Arc::new(Supervisor::new(Arc::clone(&process) as _, LINKS_MAX));
        Self { process, supervisor, planner: JoinSet::new() }
    }

    /// Returns the management API's view of the links.
    pub(crate) fn view(&self) -> Arc<dyn Links> {
        Arc::clone(&self.supervisor) as _
    }

    /// Starts to follow the definitions. `listeners` is suspended in maintenance mode.
    pub(crate) fn start(
        &mut self,
        consensus: &Arc<RaftConsensus>,
        listeners: &Arc<ListenerSwitch>,
    ) {
        let planner = Planner {
            broker: Arc::clone(&self.process.broker),
            supervisor: Arc::clone(&self.supervisor),
            consensus: Arc::clone(consensus),
            listeners: Arc::clone(listeners),
        };
        self.planner.spawn(planner.run());
    }

    /// Stops all links, and waits until they have released the node.
    pub(crate) async fn shutdown(&mut self) {
        self.planner.shutdown().await;
        self.supervisor.shutdown(SHUTDOWN_TIMEOUT).await;
        let closed = self.process.broker.connections_closed();
        let _late = tokio::time::timeout(RELEASE_TIMEOUT, closed).await;
        self.process.runtime.shutdown().await;
    }
}

impl Drop for LinkService {
    /// The tasks of links refer to their own runtime, so they would otherwise run for ever.
    fn drop(&mut self) {
        self.process.runtime.abandon();
    }
}
