//! What operators are to know of the cluster: told by a line in the log of every node, a message on the event exchange, a
//! count, and to whoever takes notices to send them elsewhere.
//!
//! Every node learns of everything. Which one tells what must not be told by all of them is in [`outbox`].

mod outbox;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Waker;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{ClusterCommand, Metadata, MetadataEvent, NodeInfo, TimedEvent};
use leveret_cluster::wire::Frame;
use leveret_engine::Timestamp;
use leveret_engine::command::Change;
use leveret_engine::event::EVENT_VHOST;
use leveret_engine::event::cluster::{ClusterEvent, ClusterEventInfo};
use parking_lot::Mutex;

use self::outbox::Outbox;
use super::Events;
use crate::state::{NodeState, Peers, Turn};
use crate::stats::Stats;

pub use self::outbox::PendingClusterEvent;

/// Lines in the log of one change, at most: with a node thousands of queues may change their leader.
const LINES_MAX: usize = 50;

/// Reports cluster events to operators: in the log, as counters, on the event exchange and through
/// a webhook.
pub(crate) struct ClusterEvents {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    stats: Arc<Stats>,
    events: Arc<Events>,
    counts: [AtomicU64; ClusterEvent::ALL.len()],
    outbox: Mutex<Outbox>,
    sender: Mutex<Sender>,
    warned_of_no_mirrors: AtomicBool,
}

/// Whether there is somebody who sends notices elsewhere.
#[derive(Default)]
enum Sender {
    #[default]
    None,
    /// It has not asked yet.
    Expected,
    Waits(Waker),
}

/// Notices for whoever sends them elsewhere.
#[derive(Debug, Default)]
pub struct ClusterEventBatch {
    /// The oldest first.
    pub notices: Vec<PendingClusterEvent>,
    /// How many there were before them and are not kept.
    pub dropped: u64,
}

impl ClusterEvents {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        events: &Arc<Events>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            stats: Arc::clone(stats),
            events: Arc::clone(events),
            counts: Default::default(),
            outbox: Mutex::default(),
            sender: Mutex::default(),
            warned_of_no_mirrors: AtomicBool::default(),
        })
    }

    /// Somebody will take notices to send them elsewhere. Without it they are told by being on the event exchange.
    pub(crate) fn expect_event_sender(&self) {
        *self.sender.lock() = Sender::Expected;
    }

    /// What this node has to send elsewhere; `waker` is woken when there is more.
    pub(crate) fn take_cluster_events(&self, waker: &Waker) -> ClusterEventBatch {
        *self.sender.lock() = Sender::Waits(waker.clone());
        let mut outbox = self.outbox.lock();
        let notices = outbox.take();
        let dropped = if notices.is_empty() { 0 } else { std::mem::take(&mut outbox.dropped) };
        ClusterEventBatch { notices, dropped }
    }

    /// Whether a notice that was taken is still to be sent: another node may have done so.
    pub(crate) fn is_event_pending(&self, notice: &PendingClusterEvent) -> bool {
        self.outbox.lock().is_taken(&notice.dated)
    }

    /// A notice was sent.
    pub(crate) fn mark_event_sent(&self, notice: &PendingClusterEvent) {
        self.mark_sent(vec![notice.dated]);
    }

    /// How often each thing has happened since this process began.
    pub(crate) fn cluster_event_counts(&self) -> Vec<(ClusterEvent, u64)> {
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        ClusterEvent::ALL.into_iter().zip(counts).collect()
    }

    /// Takes up what a change has brought that was made at the time `at`. It is told when this node has a lease the next
    /// time, so that it knows what the others do.
    pub(crate) fn record_cluster_events(
        &self,
        notices: &[MetadataEvent],
        forgotten: Option<&Arc<str>>,
        at: Timestamp,
    ) {
        if notices.is_empty() {
            return;
        }
        self.stats.drops().record_stale_promotions(notices, at);
        let in_words = |notice: &MetadataEvent| {
            let (dated, notice) =
                (TimedEvent { at, notice: *notice }, self.describe(notice, forgotten)?);
            Some(PendingClusterEvent { dated, notice })
        };
        let notices: Vec<_> = notices.iter().filter_map(in_words).collect();
        for pending in &notices {
            if let Some(count) = self.counts.get(pending.notice.event as usize) {
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
        notices.iter().take(LINES_MAX).for_each(|pending| log(&pending.notice));
        if let Some(more) = notices.len().checked_sub(LINES_MAX).filter(|more| *more > 0) {
            tracing::warn!(more, "further queues have changed in the same way");
        }
        self.outbox.lock().push(notices);
    }

    /// Tells what is this node's to tell. It has a lease, and so knows who else is up.
    pub(crate) fn publish_due_events(&self, now: Timestamp) {
        if self.outbox.lock().is_empty() {
            return;
        }
        let Some(before) = self.n_older_nodes() else { return };
        let publish = self.outbox.lock().advance(before, now);
        if self.events.is_listened() {
            let mut turn = Turn::new(now);
            for pending in &publish {
                let event = pending.notice.event().into_message(pending.at());
                self.events.publish_message(EVENT_VHOST, event, &mut turn);
            }
            self.state.finish(&mut turn);
        }
        match &*self.sender.lock() {
            Sender::None => {}
            Sender::Expected => return,
            Sender::Waits(waker) => return waker.wake_by_ref(),
        }
        let sent = self.outbox.lock().take();
        self.mark_sent(sent.iter().map(|pending| pending.dated).collect());
    }

    /// How many nodes are up that have been so for longer than this one; `None` if it does not count as up itself.
    fn n_older_nodes(&self) -> Option<u64> {
        let me = self.peers.membership()?;
        let metadata = self.peers.metadata();
        let own = metadata.node(me.node)?;
        let longer =
            |(_, node): &(_, &NodeInfo)| node.is_live() && node.incarnation < me.incarnation;
        let is_up = own.is_live() && own.incarnation == me.incarnation;
        is_up.then(|| metadata.nodes().filter(longer).count() as u64)
    }

    fn mark_sent(&self, sent: Vec<TimedEvent>) {
        if sent.is_empty() {
            return;
        }
        self.outbox.lock().mark_sent(&sent);
        for node in self.peers.connected_nodes() {
            self.peers.send_frame(node, Frame::Notified(sent.clone()));
        }
    }

    /// Another node has told operators something.
    pub(crate) fn receive_sent_events(&self, sent: &[TimedEvent]) {
        self.outbox.lock().mark_sent_by_peer(sent);
    }

    /// A node is connected again: it may not have heard what was told meanwhile.
    pub(crate) fn send_sent_events(&self, node: NodeId) {
        let sent = self.outbox.lock().sent();
        if !sent.is_empty() {
            self.peers.send_frame(node, Frame::Notified(sent));
        }
    }

    /// Two copies have no majority without one of them, which may surprise whoever declares such a queue.
    pub(crate) fn warn_of_two_replicas(&self, change: &Change) {
        let Change::QueueAdded(queue) = change else { return };
        let has_two = self.peers.with_metadata(|metadata| {
            let record = metadata.queue(queue.id);
            record.is_some_and(|record| record.placement.quorum && record.replicas.len() == 2)
        });
        if has_two {
            let (kind, queue) = (queue.kind.name(), queue.resource());
            tracing::warn!(kind, "{queue} has two copies and stands still when one is down");
        }
    }

    /// RabbitMQ mirrors queues that are not durable as well. Said once: there may be one for each request.
    pub(crate) fn warn_of_no_mirrors(&self, change: &Change) {
        let (Change::QueueAdded(queue) | Change::QueueChanged(queue)) = change else { return };
        let mut policies = queue.policy.iter().chain(&queue.operator_policy);
        if !queue.durable
            && queue.exclusive_owner.is_none()
            && self.peers.membership().is_some()
            && policies.any(|policy| policy.get("ha-mode").is_some())
            && !self.warned_of_no_mirrors.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                "{} is not durable, so it gets no mirrors and goes with its node: declare it as durable. \
                 `leveret ctl list_queues name durable policy` shows others like it",
                queue.resource()
            );
        }
    }

    /// `None` for what is gone again.
    fn describe(
        &self,
        notice: &MetadataEvent,
        forgotten: Option<&Arc<str>>,
    ) -> Option<ClusterEventInfo> {
        use ClusterEvent as E;
        let metadata = self.peers.metadata();
        let name = |id: NodeId| -> Arc<str> {
            let known = metadata.node(id).map(|node| Arc::clone(&node.name));
            known.or_else(|| forgotten.cloned()).unwrap_or_else(|| id.to_string().into())
        };
        let of_node = |event, id: NodeId, what: &str| {
            let node = name(id);
            let detail = format!("node {node} {what}");
            (event, node, None, detail)
        };
        let (event, node, queue, detail) = match notice {
            MetadataEvent::NodeAdded(id) => of_node(E::NodeJoined, *id, "has joined the cluster"),
            MetadataEvent::NodeUp(id) => of_node(E::NodeUp, *id, "is up"),
            MetadataEvent::NodeDown(id) => of_node(E::NodeDown, *id, "is down"),
            MetadataEvent::NodeLostData(id) => {
                of_node(E::NodeLostData, *id, "has come with an empty or an older disk than it had")
            }
            MetadataEvent::NodeForgotten(id) => {
                of_node(E::NodeForgotten, *id, "is no longer in the cluster")
            }
            MetadataEvent::LeaderChanged { queue, from, to } => {
                let from_live = from.is_some_and(|from| metadata.is_live(from));
                let was = from.map_or_else(|| "nobody".into(), name);
                let (event, node, detail) = match to {
                    Some(to) if from.is_none() => {
                        (E::QueueUp, name(*to), format!("is led by {} again", name(*to)))
                    }
                    Some(to) if from_live => {
                        (E::QueueMoved, name(*to), format!("is led by {} after {was}", name(*to)))
                    }
                    Some(to) => {
                        let detail = format!("is led by its mirror on {} after {was}", name(*to));
                        (E::QueuePromoted, name(*to), detail)
                    }
                    None => {
                        let detail = format!("has no copy that can lead: {was} is needed");
                        (E::QueueDown, was, detail)
                    }
                };
                (event, node, Some(*queue), detail)
            }
            MetadataEvent::UncleanPromotion { queue, to } => {
                let node = name(*to);
                let detail = format!(
                    "is led by its mirror on {node}, which was not in sync: messages may be lost"
                );
                (E::QueuePromotedUnclean, node, Some(*queue), detail)
            }
            MetadataEvent::InSync { queue, node } => {
                let node = name(*node);
                let detail = format!("has a mirror in sync on {node}");
                (E::QueueInSync, node, Some(*queue), detail)
            }
            MetadataEvent::LostSync { queue, node } => {
                let node = name(*node);
                let mut detail = format!("has lost its mirror in sync on {node}");
                let record = metadata.queue(*queue).filter(|record| record.leader.is_some());
                if record.is_some_and(|record| !record.has_quorum()) {
                    detail += ", and stands still until a majority of its copies is in sync";
                }
                (E::QueueLostSync, node, Some(*queue), detail)
            }
            MetadataEvent::QueueLost(queue) => {
                let detail = "has no copy left that has all messages: `leveret ctl promote_queue` lets another lead"
                    .into();
                (E::QueueLost, Arc::clone(self.state.name()), Some(*queue), detail)
            }
        };
        drop(metadata);
        let Some(id) = queue else {
            return Some(ClusterEventInfo { event, node, queue: None, detail });
        };
        let meta = self.state.queue_meta(id)?;
        let (vhost, name) = (Arc::clone(&meta.vhost), Arc::clone(&meta.name));
        let detail = format!("queue '{name}' in vhost '{vhost}' {detail}");
        Some(ClusterEventInfo { event, node, queue: Some((vhost, name)), detail })
    }
}

/// The name of the node that a command forgets: nobody knows it afterwards.
pub(crate) fn forgotten(command: &ClusterCommand, metadata: &Metadata) -> Option<Arc<str>> {
    let ClusterCommand::Forget { node } = command else { return None };
    metadata.node(*node).map(|node| Arc::clone(&node.name))
}

/// One line in the log.
fn log(notice: &ClusterEventInfo) {
    let (event, node) = (notice.event.name(), &*notice.node);
    let (vhost, queue) = notice.queue.as_ref().map(|(vhost, name)| (&**vhost, &**name)).unzip();
    if notice.event.is_warning() {
        tracing::warn!(event, node, vhost, queue, "{}", notice.detail);
    } else {
        tracing::info!(event, node, vhost, queue, "{}", notice.detail);
    }
}
