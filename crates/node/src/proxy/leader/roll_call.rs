//! Tracks the nodes from which a queue's leader still expects a consumer roster.
//!
//! A leader does not know a node's consumers after it was elected, or after its connection to that
//! node was reset. Until the node answers or is given up, the queue is not deleted for being
//! unused. This file holds the state and the timeouts; [`super::failover`] acts on them.

use std::collections::BTreeMap;

use leveret_cluster::ids::{Epoch, Incarnation, NodeId};
use leveret_engine::{ConsumerWait, QueueId, Timestamp};

use crate::proxy::table::WAIT_MS;
use crate::state::IdMap;

/// How long a new leader holds deliveries and new consumers back for the rosters of live nodes.
/// After that, messages that a late consumer holds may be redelivered to others.
const GATHER_MS: u64 = 1_000;

/// How long an unreachable node keeps its unacknowledged messages before they are requeued.
const RELEASE_MS: u64 = 5_000;

/// How long a fenced node keeps its consumers. A node closes its client connections after ten
/// seconds without a lease, so none of them is connected by then.
pub(super) const FENCED_MS: u64 = 12_000;

/// The same for a stream or the queue of a session. Without a lease the node's clients can neither
/// receive nor settle. They resume when it returns, unless another has taken over.
pub(super) const TAKEOVER_MS: u64 = 2_000;

/// How long a live but unreachable node keeps its consumers. That node has cancelled them itself by
/// then.
const UNREACHABLE_MS: u64 = WAIT_MS + 10_000;

/// How long a connected node has to subscribe again at feature level 0, which has no rosters.
const NO_ROSTER_MS: u64 = 10_000;

/// The most roll calls that one review visits. A failover can open one per queue; the timeouts and
/// repetitions of so many run late instead of flooding the nodes that are answering.
const REVIEWS_MAX: usize = 4096;

/// Another node, as the metadata and the transport show it now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerState {
    /// Live, and frames flow in both directions.
    Connected,
    /// Live, but not connected.
    Disconnected,
    /// Fenced. It may be paused or partitioned, with its clients still connected.
    Fenced,
    /// Stopped or forgotten.
    Stopped,
}

/// The next step for a node that has not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Send it a roll call.
    Ask,
    /// Requeue its messages, and keep its consumers.
    Release,
    /// Requeue its messages and cancel its consumers.
    GiveUp,
}

/// The open roll calls of all queues that this node leads.
#[derive(Default)]
pub(crate) struct RollCalls {
    open: BTreeMap<QueueId, RollCall>,
    /// The last epoch for which a roll call was started.
    epochs: IdMap<QueueId, Epoch>,
    peers: BTreeMap<NodeId, Peer>,
    /// The queue at which the next review starts.
    next_review: QueueId,
}

#[derive(Default)]
struct RollCall {
    missing: BTreeMap<NodeId, Missing>,
    /// Set while a new leader holds deliveries back.
    takeover: Option<Takeover>,
}

struct Missing {
    since: Timestamp,
    released: bool,
    held: Held,
}

/// What the leader knows of the messages that a missing node holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Held {
    /// None of them is ready.
    Known,
    /// Some may be ready.
    Unknown,
    /// As `Unknown`, and the node has sent a request at this time, so its roster is on the way.
    Arriving(Timestamp),
}

struct Takeover {
    /// Set until all live nodes have answered, for `gather_ms` at most.
    gathering_since: Option<Timestamp>,
    gather_ms: u64,
    /// Whether the queue's single active consumer may be on a node that has not answered.
    awaits_active: bool,
}

struct Peer {
    state: PeerState,
    since: Timestamp,
    /// The process that was last connected.
    incarnation: Option<Incarnation>,
}

impl RollCalls {
    /// Records the state of another node.
    pub(super) fn observe(&mut self, node: NodeId, state: PeerState, now: Timestamp) {
        let new = Peer { state, since: now, incarnation: None };
        let peer = self.peers.entry(node).or_insert(new);
        // The metadata shows a crashed node as fenced.
        let stays_stopped = (peer.state, state) == (PeerState::Stopped, PeerState::Fenced);
        if peer.state != state && !stays_stopped {
            (peer.state, peer.since) = (state, now);
        }
    }

    /// The nodes that have been observed.
    pub(super) fn peers(&self) -> Vec<NodeId> {
        self.peers.keys().copied().collect()
    }

    /// Records a connection to a node, and returns whether its process is a new one.
    pub(super) fn connected(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        now: Timestamp,
    ) -> bool {
        let new = Peer { state: PeerState::Disconnected, since: now, incarnation: None };
        let peer = self.peers.entry(node).or_insert(new);
        peer.incarnation.replace(incarnation) != Some(incarnation)
    }

    /// Returns whether `epoch` follows an earlier one and has had no roll call on this node yet.
    pub(super) fn is_new_epoch(&self, queue: QueueId, epoch: Epoch) -> bool {
        epoch.before() > 0 && self.epochs.get(&queue) != Some(&epoch)
    }

    /// Starts the roll call of a new leader, which expects every observed node.
    pub(super) fn take_over(
        &mut self,
        (queue, epoch): (QueueId, Epoch),
        takeover: Option<SingleActive>,
        now: Timestamp,
    ) {
        self.epochs.insert(queue, epoch);
        self.peers().into_iter().for_each(|node| self.expect(queue, node, now));
        let call = self.open.entry(queue).or_default();
        call.missing.values_mut().for_each(|missing| missing.held = Held::Unknown);
        call.takeover = takeover.map(|single_active| Takeover {
            gathering_since: Some(now),
            gather_ms: GATHER_MS,
            awaits_active: single_active == SingleActive::Yes,
        });
    }

    /// Makes a new leader wait for live nodes as long as they would keep their messages otherwise.
    /// With message groups, an early redelivery would let a group go on beside its holder, and a
    /// length limit would drop the held messages.
    pub(super) fn gather_until_release(&mut self, queue: QueueId) {
        if let Some(takeover) = self.open.get_mut(&queue).and_then(|it| it.takeover.as_mut()) {
            takeover.gather_ms = RELEASE_MS;
        }
    }

    /// Expects a roster from one node.
    pub(super) fn expect(&mut self, queue: QueueId, node: NodeId, now: Timestamp) {
        let missing = &mut self.open.entry(queue).or_default().missing;
        let new = Missing { since: now, released: false, held: Held::Known };
        let missing = missing.entry(node).or_insert(new);
        missing.released = false;
        if missing.held != Held::Known {
            missing.held = Held::Unknown;
        }
    }

    /// Records a request of a node, and returns whether deliveries must now wait for its roster.
    pub(super) fn await_roster(&mut self, queue: QueueId, node: NodeId, now: Timestamp) -> bool {
        let unknown = self.missing(queue, node).filter(|missing| missing.held == Held::Unknown);
        unknown.map(|missing| missing.held = Held::Arriving(now)).is_some()
    }

    /// Records a node's roster, which may precede some of its consumers.
    pub(super) fn note_roster(&mut self, queue: QueueId, node: NodeId) {
        if let Some(missing) = self.missing(queue, node) {
            missing.held = Held::Known;
        }
    }

    fn missing(&mut self, queue: QueueId, node: NodeId) -> Option<&mut Missing> {
        self.open.get_mut(&queue)?.missing.get_mut(&node)
    }

    /// Records that a node has reported all its consumers.
    pub(super) fn answered(&mut self, queue: QueueId, node: NodeId) {
        self.open.get_mut(&queue).and_then(|call| call.missing.remove(&node));
    }

    /// Records that the single active consumer of a queue has resumed.
    pub(super) fn active_resumed(&mut self, queue: QueueId) {
        if let Some(takeover) = self.open.get_mut(&queue).and_then(|it| it.takeover.as_mut()) {
            takeover.awaits_active = false;
        }
    }

    /// Forgets a queue that this node no longer leads.
    pub(crate) fn forget(&mut self, queue: QueueId) {
        self.open.remove(&queue);
        self.epochs.remove(&queue);
    }

    /// Returns the queues whose roll call is to be reviewed: at most [`REVIEWS_MAX`], in rotation.
    pub(super) fn next_to_review(&mut self) -> Vec<QueueId> {
        let rotated =
            self.open.range(self.next_review..).chain(self.open.range(..self.next_review));
        let mut queues = rotated.map(|(queue, _)| *queue);
        let due = queues.by_ref().take(REVIEWS_MAX).collect();
        self.next_review = queues.next().unwrap_or_default();
        due
    }

    /// Whether new consumers have to wait, so that existing ones keep their place.
    pub(super) fn is_gathering(&self, queue: QueueId) -> bool {
        let takeover = self.open.get(&queue).and_then(|call| call.takeover.as_ref());
        takeover.is_some_and(|takeover| takeover.gathering_since.is_some())
    }

    /// The steps that are due for the missing nodes of a queue. `peers_answer` is false at
    /// feature level 0, and a fenced node keeps its consumers for `fenced_ms`.
    pub(super) fn steps(
        &mut self,
        queue: QueueId,
        peers_answer: bool,
        fenced_ms: u64,
        now: Timestamp,
    ) -> Vec<(NodeId, Step)> {
        let mut steps = Vec::new();
        let Some(call) = self.open.get_mut(&queue) else { return steps };
        call.missing.retain(|node, missing| {
            let peer = self.peers.get(node);
            let (state, since) = peer.map_or((PeerState::Stopped, now), |it| (it.state, it.since));
            let waited = now.since(missing.since);
            let lasted = now.since(since);
            let is_over = match state {
                PeerState::Connected if !peers_answer => waited.min(lasted) >= NO_ROSTER_MS,
                PeerState::Connected | PeerState::Disconnected => waited >= UNREACHABLE_MS,
                PeerState::Fenced => lasted >= fenced_ms,
                PeerState::Stopped => true,
            };
            if is_over {
                steps.push((*node, Step::GiveUp));
                return false;
            }
            let is_late = state == PeerState::Fenced || waited >= RELEASE_MS;
            if is_late && !std::mem::replace(&mut missing.released, true) {
                missing.held = Held::Unknown;
                steps.push((*node, Step::Release));
            }
            if state == PeerState::Connected && peers_answer {
                steps.push((*node, Step::Ask));
            }
            true
        });
        steps
    }

    /// Ends the phases of a roll call that are over, and returns how the queue has to wait.
    pub(super) fn advance(&mut self, queue: QueueId, now: Timestamp) -> ConsumerWait {
        let Some(call) = self.open.get_mut(&queue).filter(|call| !call.missing.is_empty()) else {
            self.open.remove(&queue);
            return ConsumerWait::None;
        };
        let is_live = |node: &NodeId| {
            let state = self.peers.get(node).map(|peer| peer.state);
            matches!(state, Some(PeerState::Connected | PeerState::Disconnected))
        };
        let any_live = call.missing.keys().any(is_live);
        call.takeover.take_if(|takeover| {
            let gather_ms = takeover.gather_ms;
            takeover.gathering_since.take_if(|since| !any_live || now.since(*since) >= gather_ms);
            takeover.gathering_since.is_none() && !takeover.awaits_active
        });
        let is_arriving =
            |it: &Missing| matches!(it.held, Held::Arriving(at) if now.since(at) < GATHER_MS);
        match call.takeover.is_some() || call.missing.values().any(is_arriving) {
            true => ConsumerWait::HoldDeliveries,
            false => ConsumerWait::KeepQueue,
        }
    }
}

/// Whether a queue serves a single active consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SingleActive {
    No,
    Yes,
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: QueueId = QueueId(1);
    const NODE: NodeId = NodeId(2);

    fn missing(state: PeerState) -> RollCalls {
        let mut calls = RollCalls::default();
        calls.observe(NODE, state, Timestamp(0));
        calls.expect(QUEUE, NODE, Timestamp(0));
        calls
    }

    /// The first time at which a step is due.
    fn due(state: PeerState, peers_answer: bool, step: Step) -> u64 {
        let mut calls = missing(state);
        let is_due = |ms: &u64| {
            calls.steps(QUEUE, peers_answer, FENCED_MS, Timestamp(*ms)).contains(&(NODE, step))
        };
        (0..100_000).step_by(500).find(is_due).unwrap()
    }

    #[test]
    fn missing_node_loses_its_messages_before_its_consumers() {
        assert_eq!(due(PeerState::Disconnected, true, Step::Release), RELEASE_MS);
        assert_eq!(due(PeerState::Disconnected, true, Step::GiveUp), UNREACHABLE_MS);
        assert_eq!(due(PeerState::Fenced, true, Step::Release), 0);
        assert_eq!(due(PeerState::Fenced, true, Step::GiveUp), FENCED_MS);
        assert_eq!(due(PeerState::Stopped, true, Step::GiveUp), 0);
        assert_eq!(due(PeerState::Connected, false, Step::GiveUp), NO_ROSTER_MS);
    }

    #[test]
    fn many_roll_calls_are_reviewed_in_rotation() {
        let mut calls = RollCalls::default();
        let n = REVIEWS_MAX as u64 + 2;
        (0..n).for_each(|queue| calls.expect(QueueId(queue), NODE, Timestamp(0)));
        assert_eq!(calls.next_to_review().len(), REVIEWS_MAX);
        assert_eq!(calls.next_to_review()[..3], [n - 2, n - 1, 0].map(QueueId));
    }

    #[test]
    fn new_leader_of_message_groups_waits_until_the_release() {
        let mut calls = missing(PeerState::Disconnected);
        calls.take_over((QUEUE, Epoch(2)), Some(SingleActive::No), Timestamp(0));
        calls.gather_until_release(QUEUE);
        assert_eq!(calls.advance(QUEUE, Timestamp(RELEASE_MS - 1)), ConsumerWait::HoldDeliveries);
        assert_eq!(calls.advance(QUEUE, Timestamp(RELEASE_MS)), ConsumerWait::KeepQueue);
    }

    #[test]
    fn new_leader_holds_deliveries_briefly_unless_active_consumer_is_missing() {
        for (single_active, later) in [
            (SingleActive::No, ConsumerWait::KeepQueue),
            (SingleActive::Yes, ConsumerWait::HoldDeliveries),
        ] {
            let mut calls = missing(PeerState::Connected);
            calls.take_over((QUEUE, Epoch(2)), Some(single_active), Timestamp(0));
            let early = calls.advance(QUEUE, Timestamp(GATHER_MS - 1));
            assert!(early == ConsumerWait::HoldDeliveries && calls.is_gathering(QUEUE));
            assert_eq!(calls.advance(QUEUE, Timestamp(GATHER_MS)), later);
            assert!(!calls.is_gathering(QUEUE));
            calls.answered(QUEUE, NODE);
            assert_eq!(calls.advance(QUEUE, Timestamp(GATHER_MS)), ConsumerWait::None);
            assert!(calls.next_to_review().is_empty());
        }
    }
}
