//! Passes a new plan to the supervisor whenever the definitions or this node's standing change.

use super::host::LocalBroker;
use super::restored;
use crate::config::shovels::static_shovels;
use crate::net::listener::switch::ListenerSwitch;
use leveret_cluster::RaftConsensus;
use leveret_cluster::metadata::{FeatureLevel, NodeInfo, NodeRole, NodeState};
use leveret_engine::view::{LinkKind, LinkState};
use leveret_links::placement::Placement;
use leveret_links::plan::Definitions;
use leveret_links::supervisor::Supervisor;
use leveret_node::Leads;
use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The shortest pause between two plans. The changes during a pause make one plan.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// The ratio of a pause to the time that the last plan took. It keeps planning at about 5% of a
/// core, however many federated queues are declared and deleted.
const PAUSE_FACTOR: u64 = 20;

/// The longest pause, which bounds the delay of a failover.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How often a cluster node with links checks its lease, which expires without an event.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The time that another node gets to stop a link that moves here.
const HANDOVER_DELAY: Duration = Duration::from_secs(1);

const MAINTENANCE: &str = "this node is in maintenance mode; `leveret ctl revive` ends it";
const WITNESS: &str = "this node is a witness";
const NO_LEASE: &str = "this node cannot reach a majority of its cluster";

pub(super) struct Planner {
    pub(super) broker: Arc<LocalBroker>,
    pub(super) supervisor: Arc<Supervisor>,
    pub(super) consensus: Arc<RaftConsensus>,
    pub(super) listeners: Arc<ListenerSwitch>,
    pub(super) data_dir: PathBuf,
    /// Notified after each plan.
    pub(super) planned: Arc<Notify>,
}

impl Planner {
    /// Runs until it is dropped. Without links, only a change of a parameter, a policy or the
    /// configuration wakes it.
    pub(super) async fn run(self) {
        let node = &self.broker.node;
        let clock = &self.broker.clock;
        let mut config = self.broker.config.clone();
        // The placement of the last plan, if that had links.
        let mut last: Option<Placement> = None;
        let mut is_first = true;
        loop {
            let started = clock.now();
            let statics = Arc::new(static_shovels(&config.borrow_and_update()));
            node.link_watch().set_has_links(true);
            let definitions = self.broker.read(|topology| Definitions::read(topology, &statics));
            node.link_watch().set_has_links(!definitions.is_empty());
            let is_in_maintenance = self.listeners.is_suspended();
            let placement = (!definitions.is_empty()).then(|| self.placement(is_in_maintenance));
            if placement.is_some() || last.is_some() {
                let may_move = is_first || last.is_some() && last != placement;
                self.apply(definitions, placement.clone().unwrap_or_default(), may_move).await;
            }
            (last, is_first) = (placement, false);
            self.planned.notify_one();
            let pause = Duration::from_millis(clock.now().since(started) * PAUSE_FACTOR);
            sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
            tokio::select! {
                () = poll_fn(|cx| node.link_watch().poll_changed(cx.waker())) => {}
                Ok(()) = config.changed() => {}
                () = self.listeners.wait_until_moved(is_in_maintenance) => {}
                () = self.placement_changed(last.as_ref(), is_in_maintenance) => {}
            }
        }
    }

    /// Makes a plan and applies it. `may_move` says that other nodes may be running its links.
    async fn apply(&self, definitions: Definitions, placement: Placement, may_move: bool) {
        let node = Arc::clone(&self.broker.node);
        let supervisor = Arc::clone(&self.supervisor);
        let waits = may_move && placement.members.len() > 1;
        let start_delay = if waits { HANDOVER_DELAY } else { Duration::ZERO };
        let data_dir = self.data_dir.clone();
        // Matching patterns and comparing many links is too slow for the thread of other tasks.
        let applied = tokio::task::spawn_blocking(move || {
            let leads = |queue| node.leader_of(queue) == Leads::Here;
            let mut schedule = definitions.schedule(&placement, &leads);
            schedule.plan.start_delay = start_delay;
            for (id, wanted) in &mut schedule.plan.here {
                if id.kind == LinkKind::StaticShovel && wanted.halt.is_none() {
                    wanted.halt = restored::static_halt(&data_dir);
                }
            }
            supervisor.follow(schedule);
        });
        if let Err(error) = applied.await {
            tracing::error!(%error, "cannot update the shovels and federation links");
        }
    }

    /// Waits until the placement differs from `last`, in a cluster with links.
    async fn placement_changed(&self, last: Option<&Placement>, is_in_maintenance: bool) {
        let last = match last {
            Some(last) if self.broker.node.membership().is_some() => last,
            _ => return std::future::pending().await,
        };
        while self.placement(is_in_maintenance) == *last {
            sleep(LEASE_CHECK_INTERVAL).await;
        }
    }

    fn placement(&self, is_in_maintenance: bool) -> Placement {
        let node = &self.broker.node;
        let Some(me) = node.membership() else {
            let halt = is_in_maintenance.then(|| MAINTENANCE.into());
            return Placement { halt, ..Placement::default() };
        };
        let has_lease =
            self.broker.clock.now() < self.consensus.lease_until() && node.is_synced_with_peers();
        let can_run = |it: &NodeInfo| it.role == NodeRole::Data && it.state == NodeState::Up;
        node.with_metadata(|metadata| {
            let own = metadata.node(me.node);
            let halt = [
                (metadata.feature_level() < FeatureLevel::V1, LinkState::NEEDS_LEVEL_1),
                (own.is_some_and(|own| own.role == NodeRole::Witness), WITNESS),
                (
                    is_in_maintenance || own.is_some_and(|it| it.state == NodeState::Draining),
                    MAINTENANCE,
                ),
                (!has_lease || !own.is_some_and(can_run), NO_LEASE),
            ];
            let members = metadata.nodes().filter(|(_, node)| can_run(node));
            Placement {
                me: me.node.0,
                members: members.map(|(id, _)| id.0).collect(),
                halt: halt.into_iter().find_map(|(applies, reason)| applies.then(|| reason.into())),
            }
        })
    }
}
