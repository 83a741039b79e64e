//! Reports cluster events, such as a node failure or a queue failover, to operators.
//!
//! Every node derives every event from the Raft log, and logs and counts it. Only one node should
//! publish it on the event exchange and send it to the webhook; [`outbox`] decides which.

mod cause;
mod limiter;
mod outbox;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{Metadata, MetadataEvent, NodeInfo, TimedEvent};
use leveret_cluster::wire::Frame;
use leveret_engine::command::Change;
use leveret_engine::event::EVENT_VHOST;
use leveret_engine::event::cluster::{ClusterEvent, ClusterEventInfo};
use leveret_engine::timeline::{Audience, Inbox, NAMES_MAX, Note};
use leveret_engine::{QueueId, QueueMeta, Timestamp};
use parking_lot::Mutex;

use self::limiter::{Limiter, Summary};
use self::outbox::{Outbox, PER_CHANGE_MAX};
use super::Events;
use crate::state::{NodeState, Peers, Turn};
use crate::stats::Stats;

pub(crate) use self::cause::Cause;
pub use self::outbox::PendingClusterEvent;

/// Reports cluster events to operators: in the log, as counters, on the event exchange and through
/// a webhook.
pub(crate) struct ClusterEvents {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    stats: Arc<Stats>,
    events: Arc<Events>,
    counts: [AtomicU64; ClusterEvent::ALL.len()],
    limiter: Mutex<Limiter>,
    outbox: Mutex<Outbox>,
    sender: Mutex<Sender>,
}

/// The state of the task that sends events to an external system, such as a webhook.
#[derive(Default)]
enum Sender {
    #[default]
    None,
    /// A sender is configured but has not polled yet.
    Expected,
    Waiting(Waker),
}

/// Cluster events for the task that sends them to an external system.
#[derive(Debug, Default)]
pub struct ClusterEventBatch {
    /// The events, oldest first.
    pub notices: Vec<PendingClusterEvent>,
    /// The number of events that were dropped since the last batch because the outbox overflowed.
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
            limiter: Mutex::default(),
            outbox: Mutex::default(),
            sender: Mutex::default(),
        })
    }

    /// Announces an external sender. Without one, an event counts as sent once it is on the event
    /// exchange.
    pub(crate) fn expect_event_sender(&self) {
        *self.sender.lock() = Sender::Expected;
    }

    /// Takes the events that this node must send. `waker` is woken when there are more.
    pub(crate) fn take_cluster_events(&self, waker: &Waker) -> ClusterEventBatch {
        *self.sender.lock() = Sender::Waiting(waker.clone());
        let mut outbox = self.outbox.lock();
        let notices = outbox.take();
        let dropped = if notices.is_empty() { 0 } else { std::mem::take(&mut outbox.dropped) };
        ClusterEventBatch { notices, dropped }
    }

    /// Returns whether a taken event must still be sent; another node may have sent it.
    pub(crate) fn is_event_pending(&self, notice: &PendingClusterEvent) -> bool {
        self.outbox.lock().is_taken(&notice.timed)
    }

    /// Records that an event was sent, and notifies the peers.
    pub(crate) fn mark_event_sent(&self, notice: &PendingClusterEvent) {
        self.mark_sent(vec![notice.timed]);
    }

    /// Returns how often each event has occurred since this process started.
    pub(crate) fn cluster_event_counts(&self) -> Vec<(ClusterEvent, u64)> {
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        ClusterEvent::ALL.into_iter().zip(counts).collect()
    }

    /// Counts, logs and queues the events of a metadata change made at `at`. They are published at
    /// a later lease renewal, when this node's view of the live nodes is current.
    pub(crate) fn record_cluster_events(
        &self,
        notices: &[MetadataEvent],
        cause: &Cause,
        at: Timestamp,
    ) {
        if notices.is_empty() {
            return;
        }
        self.stats.drops().record_stale_promotions(notices, at);
        let mut pending = Vec::new();
        let mut notes = ChangeNotes::new(self.state.timeline(), cause, at);
        for (n, notice) in notices.iter().enumerate() {
            let (event, queue) = classify(notice, &self.peers.metadata());
            self.counts[event as usize].fetch_add(1, Ordering::Relaxed);
            if let Some(queue) = queue.and_then(|id| self.state.queue_meta(id)) {
                notes.add_queue(event, notice, &queue);
            }
            let is_logged =
                queue.is_none() || self.limiter.lock().admit(event, || cause.reason(notice));
            let is_sent = n < PER_CHANGE_MAX;
            let info = (is_logged || is_sent).then(|| self.describe(notice, cause)).flatten();
            let Some(info) = info else { continue };
            if queue.is_none() {
                notes.add_node(&info);
            }
            if is_logged {
                log(&info, queue.map(|queue| self.peers.epoch_of(queue).0));
            }
            if is_sent {
                let timed = TimedEvent { at, notice: *notice };
                pending.push(PendingClusterEvent { timed, notice: info });
            }
        }
        notes.finish();
        let mut outbox = self.outbox.lock();
        outbox.dropped += notices.len().saturating_sub(PER_CHANGE_MAX) as u64;
        outbox.push(pending);
    }

    /// Logs the summaries and publishes the events that are due on this node. The node must hold a
    /// lease, so that it knows which peers are live.
    pub(crate) fn publish_due_events(&self, now: Timestamp) {
        let summaries = self.limiter.lock().tick(now);
        summaries.iter().for_each(log_summary);
        if self.outbox.lock().is_empty() {
            return;
        }
        let Some(n_older) = self.n_older_nodes() else { return };
        let publish = self.outbox.lock().advance(n_older, now);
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
            Sender::Waiting(waker) => return waker.wake_by_ref(),
        }
        let sent = self.outbox.lock().take();
        self.mark_sent(sent.iter().map(|pending| pending.timed).collect());
    }

    /// Returns the number of live nodes that started before this one; `None` if this node is not
    /// live.
    fn n_older_nodes(&self) -> Option<u64> {
        let me = self.peers.membership()?;
        let metadata = self.peers.metadata();
        let own = metadata.node(me.node)?;
        let is_older =
            |(_, node): &(_, &NodeInfo)| node.is_live() && node.incarnation < me.incarnation;
        let is_up = own.is_live() && own.incarnation == me.incarnation;
        is_up.then(|| metadata.nodes().filter(is_older).count() as u64)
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

    /// Handles a peer's report of the events that it has sent.
    pub(crate) fn receive_sent_events(&self, sent: &[TimedEvent]) {
        self.outbox.lock().mark_sent_by_peer(sent);
    }

    /// Sends the list of sent events to a reconnected peer, which may have missed the reports.
    pub(crate) fn send_sent_events(&self, node: NodeId) {
        let sent = self.outbox.lock().sent();
        if !sent.is_empty() {
            self.peers.send_frame(node, Frame::Notified(sent));
        }
    }

    /// Warns of a new quorum queue or stream with two replicas, which cannot tolerate a failure.
    pub(crate) fn warn_of_two_replicas(&self, change: &Change) {
        let Change::QueueAdded(queue) = change else { return };
        let has_two = self.peers.with_metadata(|metadata| {
            let record = metadata.queue(queue.id);
            record.is_some_and(|record| record.placement.quorum && record.replicas.len() == 2)
        });
        if has_two {
            let kind = queue.kind.name();
            let queue = queue.resource();
            tracing::warn!(kind, "{queue} has two replicas and is unavailable if one is down");
        }
    }

    /// Describes an event for operators. Returns `None` if its queue no longer exists.
    fn describe(&self, notice: &MetadataEvent, cause: &Cause) -> Option<ClusterEventInfo> {
        let metadata = self.peers.metadata();
        let (event, queue) = classify(notice, &metadata);
        let name = |id: NodeId| -> Arc<str> {
            let known = metadata.node(id).map(|node| Arc::clone(&node.name));
            known.or_else(|| cause.node().cloned()).unwrap_or_else(|| id.to_string().into())
        };
        let mut consequence = "";
        let (node, what) = match *notice {
            MetadataEvent::NodeAdded(id) => (name(id), "has joined the cluster".into()),
            MetadataEvent::NodeUp(id) => (name(id), "is up".into()),
            MetadataEvent::NodeDown(id) => (name(id), "is down".into()),
            MetadataEvent::NodeLostData(id) => {
                (name(id), "has restarted with an empty or rolled-back disk".into())
            }
            MetadataEvent::NodeForgotten(id) => (name(id), "is no longer in the cluster".into()),
            MetadataEvent::LeaderChanged { from, to, .. } => {
                let previous = from.map_or_else(|| "an unknown node".into(), name);
                let node = to.map_or_else(|| Arc::clone(&previous), name);
                let what = match event {
                    ClusterEvent::QueueUp => format!("is led by {node} again"),
                    ClusterEvent::QueueMoved => format!("is led by {node} after {previous}"),
                    ClusterEvent::QueueDown => {
                        format!("has no replica that can lead: {previous} is needed")
                    }
                    _ => format!("is led by its mirror on {node} after {previous}"),
                };
                (node, what)
            }
            MetadataEvent::UncleanPromotion { to, .. } => {
                consequence = "; the mirror was not in sync: messages may be lost";
                (name(to), format!("is led by its mirror on {}", name(to)))
            }
            MetadataEvent::InSync { node, .. } => {
                (name(node), format!("has a mirror in sync on {}", name(node)))
            }
            MetadataEvent::LostSync { queue, node } => {
                let record = metadata.queue(queue).filter(|record| record.leader.is_some());
                if record.is_some_and(|record| !record.has_quorum()) {
                    consequence = "; it is unavailable until a majority of its replicas is in sync";
                }
                (name(node), format!("has lost its mirror in sync on {}", name(node)))
            }
            MetadataEvent::QueueLost(_) => {
                consequence = "; `leveret ctl promote_queue` promotes an out-of-sync replica";
                (Arc::clone(self.state.name()), "has no replica left with all messages".into())
            }
        };
        drop(metadata);
        let Some(id) = queue else {
            let detail = format!("node {node} {what}");
            return Some(ClusterEventInfo { event, node, queue: None, detail });
        };
        let meta = self.state.queue_meta(id)?;
        let vhost = &meta.vhost;
        let name = &meta.name;
        let reason = cause.reason(notice);
        let detail =
            format!("queue '{name}' in vhost '{vhost}' {what}, because {reason}{consequence}");
        let queue = Some((Arc::clone(vhost), Arc::clone(name)));
        Some(ClusterEventInfo { event, node, queue, detail })
    }
}

/// Returns the kind of an event, and its queue if it has one.
fn classify(notice: &MetadataEvent, metadata: &Metadata) -> (ClusterEvent, Option<QueueId>) {
    use ClusterEvent as E;
    match *notice {
        MetadataEvent::NodeAdded(_) => (E::NodeJoined, None),
        MetadataEvent::NodeUp(_) => (E::NodeUp, None),
        MetadataEvent::NodeDown(_) => (E::NodeDown, None),
        MetadataEvent::NodeLostData(_) => (E::NodeLostData, None),
        MetadataEvent::NodeForgotten(_) => (E::NodeForgotten, None),
        MetadataEvent::LeaderChanged { queue, from, to } => {
            let event = match (from, to) {
                (_, None) => E::QueueDown,
                (None, Some(_)) => E::QueueUp,
                (Some(from), Some(_)) if metadata.is_live(from) => E::QueueMoved,
                (Some(_), Some(_)) => E::QueuePromoted,
            };
            (event, Some(queue))
        }
        MetadataEvent::UncleanPromotion { queue, .. } => (E::QueuePromotedUnclean, Some(queue)),
        MetadataEvent::InSync { queue, .. } => (E::QueueInSync, Some(queue)),
        MetadataEvent::LostSync { queue, .. } => (E::QueueLostSync, Some(queue)),
        MetadataEvent::QueueLost(queue) => (E::QueueLost, Some(queue)),
    }
}

/// Logs one event. `epoch` is that of its queue.
fn log(notice: &ClusterEventInfo, epoch: Option<u64>) {
    let event = notice.event.name();
    let node = &*notice.node;
    let (vhost, queue) = notice.queue.as_ref().map(|(vhost, name)| (&**vhost, &**name)).unzip();
    if notice.event.is_warning() {
        tracing::warn!(event, node, vhost, queue, epoch, "{}", notice.detail);
    } else {
        tracing::info!(event, node, vhost, queue, epoch, "{}", notice.detail);
    }
}

fn log_summary(Summary { event: kind, reason, count }: &Summary) {
    let event = kind.name();
    let text = format!("{count} further queues have changed in the same way, because {reason}");
    if kind.is_warning() {
        tracing::warn!(event, count, "{text}");
    } else {
        tracing::info!(event, count, "{text}");
    }
}

/// Notes cluster events for the timeline. The queues that one change affects in the same way share
/// one entry per vhost.
struct ChangeNotes<'a> {
    inbox: &'a Inbox,
    cause: &'a Cause,
    at: Timestamp,
    /// By the index of the event and the vhost.
    queues: BTreeMap<(usize, Arc<str>), Note>,
}

impl<'a> ChangeNotes<'a> {
    fn new(inbox: &'a Inbox, cause: &'a Cause, at: Timestamp) -> Self {
        Self { inbox, cause, at, queues: BTreeMap::new() }
    }

    fn add_node(&self, ClusterEventInfo { event, node, detail, .. }: &ClusterEventInfo) {
        let is_planned = *event == ClusterEvent::NodeDown && self.cause.is_planned_stop();
        let detail = if is_planned { format!("node {node} has stopped") } else { detail.clone() };
        let note = Note::new(event.name(), Audience::Monitoring, self.at, detail);
        let is_warning = event.is_warning() && !is_planned;
        self.inbox.note(Note { is_warning, ..note.on(Arc::clone(node)) });
    }

    fn add_queue(&mut self, event: ClusterEvent, of: &MetadataEvent, queue: &QueueMeta) {
        let key = (event as usize, Arc::clone(&queue.vhost));
        if let Some(note) = self.queues.get_mut(&key) {
            note.count += 1;
            note.names.extend((note.names.len() < NAMES_MAX).then(|| Arc::clone(&queue.name)));
            return;
        }
        let detail = format!("because {}", self.cause.reason(of));
        let note = Note::new(event.name(), Audience::Management, self.at, detail);
        let node = self.cause.node().cloned();
        let is_warning = event.is_warning();
        let note = Note { node, is_warning, ..note.about(Some(&queue.vhost), &queue.name) };
        self.queues.insert(key, note);
    }

    fn finish(self) {
        self.queues.into_values().for_each(|note| self.inbox.tally(note));
    }
}
