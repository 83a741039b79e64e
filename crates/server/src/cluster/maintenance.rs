//! Maintenance mode: the node has no clients and leads as few queues as possible, but keeps its
//! replicas and its vote. The mode ends with `revive` or with the process.
//!
//! A broker that has left its cluster starts in this mode until it is revived or joins a cluster.
//! It is empty, so behind the cluster's load balancer it would confirm messages into no queue.
// rabbitmq: rabbitmq-upgrade drain and revive

use super::GracefulStop;
use super::advice;
use super::majority::MajorityWatch;
use super::membership;
use super::view::propose;
use crate::clock::Clock;
use crate::net::link_peer::is_link;
use crate::net::listener::switch::ListenerSwitch;
use leveret_cluster::RaftConsensus;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, Metadata, NodeState};
use leveret_engine::view::{Drained, ReplicaChangeError};
use leveret_node::{Membership, Node};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

/// The reply text for the connections that a drain closes.
// rabbitmq: the text of the 320 from a drained node
const CLOSE_TEXT: &str = "Node was put into maintenance mode";

/// The reason why a broker that has left its cluster is out of service.
const HAS_LEFT: &str = "this broker has left its cluster, and refuses clients; run `leveret cluster \
    join HOST:PORT` to join a cluster, or take it out of the load balancer and run `leveret ctl \
    revive` to use it on its own";

/// The peer address of the sessions that serve HTTP requests, which a drain leaves open.
const INTERNAL_PEER: &str = "management";

/// How long `drain` waits. The node continues to drain afterwards.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long `revive` waits for the listeners to open.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between steps while `drain` waits, and afterwards.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The most leader transfers in one step. Later steps move the rest.
const TRANSFERS_MAX: usize = 1_000;

/// This node's maintenance mode.
pub(crate) struct Maintenance {
    node: Arc<Node>,
    consensus: Arc<RaftConsensus>,
    majority: Arc<MajorityWatch>,
    clock: Arc<Clock>,
    data_dir: PathBuf,
    /// Suspended exactly while the mode is on.
    listeners: Arc<ListenerSwitch>,
    /// Held while commands are proposed, so that a step cannot undo a revival.
    proposing: Mutex<Proposed>,
}

/// What this node has proposed for itself.
#[derive(Default)]
struct Proposed {
    /// Whether a `Drain` has timed out or was given up. It can be applied until a later proposal of
    /// this node has been.
    has_open_drain: bool,
}

impl Maintenance {
    pub(crate) fn new(
        node: &Arc<Node>,
        consensus: &Arc<RaftConsensus>,
        majority: &Arc<MajorityWatch>,
        clock: &Arc<Clock>,
        data_dir: &Path,
    ) -> Arc<Self> {
        let listeners = Arc::<ListenerSwitch>::default();
        if membership::has_left(data_dir) {
            warn!("{HAS_LEFT}");
            listeners.set_suspended(true);
        }
        Arc::new(Self {
            node: Arc::clone(node),
            consensus: Arc::clone(consensus),
            majority: Arc::clone(majority),
            clock: Arc::clone(clock),
            data_dir: data_dir.to_owned(),
            listeners,
            proposing: Mutex::default(),
        })
    }

    /// Returns the switch that the client listeners obey.
    pub(crate) fn listeners(&self) -> &Arc<ListenerSwitch> {
        &self.listeners
    }

    pub(crate) fn is_on(&self) -> bool {
        self.listeners.is_suspended()
    }

    /// Returns the reason why the mode is on, if it is.
    pub(super) fn reason(&self) -> Option<&'static str> {
        if !self.is_on() {
            return None;
        }
        let has_left = membership::has_left(&self.data_dir);
        Some(if has_left { HAS_LEFT } else { "this node is in maintenance mode" })
    }

    /// Turns the mode on, and waits until the clients are gone, no further leader can move, and no
    /// replica is being restored from this node's.
    pub(crate) async fn drain(&self) -> Result<Drained, ReplicaChangeError> {
        if !self.listeners.set_suspended(true) {
            warn!("entering maintenance mode: closing client connections and moving queue leaders");
        }
        let drained = async {
            self.listeners.wait_until_applied().await;
            while self.is_on() {
                let is_settled = self.move_leaders().await;
                let n_connections = self.close_clients();
                if is_settled? && n_connections == 0 && self.restoration().is_none() {
                    break;
                }
                sleep(DRAIN_INTERVAL).await;
            }
            Ok::<_, ReplicaChangeError>(())
        };
        // The caller reports the connections and leaders that are left after a timeout.
        if let Ok(Err(error)) = timeout(DRAIN_TIMEOUT, drained).await {
            return Err(ReplicaChangeError::Refused(format!(
                "this node is in maintenance mode and refuses clients, but its queue leaders \
                 cannot move yet: {error}"
            )));
        }
        if let Some(me) = self.node.membership() {
            let node = Arc::clone(&self.node);
            let clock = Arc::clone(&self.clock);
            let stop = GracefulStop { me, node, consensus: Arc::clone(&self.consensus), clock };
            stop.transfer_raft_leadership().await;
        }
        if let Some(reason) = self.restoration()
            && self.is_on()
        {
            return Err(ReplicaChangeError::Refused(format!(
                "this node is in maintenance mode and refuses clients, but should not stop yet: \
                 {reason}"
            )));
        }
        Ok(Drained { n_connections: self.close_clients() })
    }

    fn restoration(&self) -> Option<String> {
        advice::restoration_from(&self.node, self.node.membership()?.node)
    }

    /// Turns the mode off, and waits until clients can connect.
    pub(crate) async fn revive(&self) -> Result<(), ReplicaChangeError> {
        let mut proposed = self.proposing.lock().await;
        // After a pause, this node may learn only from a commit that it has been fenced.
        while let Some((me, applied)) = self.own_state() {
            let state = if proposed.has_open_drain { NodeState::Draining } else { applied };
            match state {
                NodeState::Draining if self.node.feature_level() < FeatureLevel::V1 => {
                    let reason = "at feature level 0 only a restart ends maintenance mode";
                    return Err(ReplicaChangeError::Refused(reason.to_owned()));
                }
                NodeState::Draining => {
                    self.commit(ClusterCommand::Revive { node: me.node }).await?;
                    proposed.has_open_drain = false;
                }
                NodeState::Stopped if self.is_on() => self.unfence(me).await?,
                // Otherwise a stopped node is shutting down. The controller unfences a fenced one.
                NodeState::Up | NodeState::Fenced | NodeState::Stopped => break,
            }
        }
        membership::clear_departure(&self.data_dir)
            .map_err(|error| ReplicaChangeError::Refused(error.to_string()))?;
        if self.listeners.set_suspended(false) {
            info!("leaving maintenance mode");
        }
        timeout(LISTEN_TIMEOUT, self.listeners.wait_until_applied()).await.map_err(|_| {
            let reason = "maintenance mode has ended, but a listener is not open yet; see the log";
            ReplicaChangeError::Refused(reason.to_owned())
        })
    }

    /// Keeps the node drained while the mode is on: closes clients that were still connecting, and
    /// moves leaders whose followers catch up later. Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.listeners.wait_until_suspended().await;
            sleep(UPKEEP_INTERVAL).await;
            self.close_clients();
            if let Err(error) = self.move_leaders().await {
                debug!(%error, "cannot move queue leaders off this node; retrying");
            }
        }
    }

    /// Closes the network clients if the mode is on, and returns how many are still connected.
    fn close_clients(&self) -> u64 {
        let mut clients = self.node.views().connections();
        clients.retain(|client| self.is_on() && &*client.peer != INTERNAL_PEER);
        // Links close their own connections, after they have settled the messages in flight.
        for client in clients.iter().filter(|client| !is_link(&client.peer)) {
            self.node.close_connection(client.id, CLOSE_TEXT);
        }
        clients.len() as u64
    }

    /// Takes one step towards leading nothing. Returns whether no step is left.
    async fn move_leaders(&self) -> Result<bool, ReplicaChangeError> {
        let mut proposed = self.proposing.lock().await;
        let Some((me, state)) = self.own_state() else { return Ok(true) };
        if !self.is_on() {
            return Ok(true);
        }
        match state {
            NodeState::Up => self.commit_drain(me.node, &mut proposed).await?,
            NodeState::Draining => {
                let commands = self.node.with_metadata(|metadata| transfers(metadata, me.node));
                if commands.is_empty() {
                    return Ok(true);
                }
                self.require_majority()?;
                let submit = |command| propose(&self.node, &self.consensus, command, &self.clock);
                for outcome in commands.into_iter().map(submit).collect::<Vec<_>>() {
                    match outcome.await {
                        // The next step sees a queue that has changed in the meantime.
                        Ok(()) | Err(ReplicaChangeError::Refused(_)) => {}
                        Err(error) => return Err(error),
                    }
                }
            }
            NodeState::Stopped => self.unfence(me).await?,
            NodeState::Fenced => self.require_majority()?,
        }
        Ok(false)
    }

    /// Drains this node without turning the mode on, as the first step of leaving the cluster.
    pub(super) async fn drain_to_leave(&self, me: NodeId) -> Result<(), ReplicaChangeError> {
        self.commit_drain(me, &mut *self.proposing.lock().await).await
    }

    async fn commit_drain(
        &self,
        me: NodeId,
        proposed: &mut Proposed,
    ) -> Result<(), ReplicaChangeError> {
        self.require_majority()?;
        proposed.has_open_drain = true;
        let drain = ClusterCommand::Drain { node: me };
        let result = propose(&self.node, &self.consensus, drain, &self.clock).await;
        proposed.has_open_drain = matches!(result, Err(ReplicaChangeError::Broker(_)));
        result
    }

    /// Rejoins after a pause or partition. The cluster takes the fencing of a draining node for a
    /// shutdown, and does not unfence it.
    async fn unfence(&self, me: Membership) -> Result<(), ReplicaChangeError> {
        if let Some(reason) = self.majority.isolation() {
            return Err(ReplicaChangeError::Refused(reason));
        }
        self.commit(ClusterCommand::Unfence { node: me.node, incarnation: me.incarnation }).await
    }

    async fn commit(&self, command: ClusterCommand) -> Result<(), ReplicaChangeError> {
        self.require_majority()?;
        propose(&self.node, &self.consensus, command, &self.clock).await
    }

    /// Fails at once where a proposal could only time out.
    fn require_majority(&self) -> Result<(), ReplicaChangeError> {
        if let Some(reason) = self.majority.isolation()
            && self.majority.is_in_minority()
        {
            return Err(ReplicaChangeError::Refused(reason));
        }
        Ok(())
    }

    fn own_state(&self) -> Option<(Membership, NodeState)> {
        let me = self.node.membership()?;
        self.node.with_metadata(|metadata| metadata.node(me.node).map(|own| (me, own.state)))
    }
}

/// Returns transfers of the queues that `me` leads to in-sync followers on nodes in service.
fn transfers(metadata: &Metadata, me: NodeId) -> Vec<ClusterCommand> {
    let is_up = |id: &NodeId| metadata.node(*id).is_some_and(|node| node.state == NodeState::Up);
    let led = metadata.queues().filter(|(_, assignment)| assignment.is_led_by(me));
    let commands = led.filter_map(|(queue, assignment)| {
        let to = assignment.in_sync().find(is_up)?;
        Some(ClusterCommand::Transfer { queue, to, epoch: assignment.epoch, stopped: false })
    });
    commands.take(TRANSFERS_MAX).collect()
}
