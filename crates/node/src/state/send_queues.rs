//! The frames that wait to be sent to each peer, and the byte budget that makes senders wait.
//!
//! A peer connection never discards a frame while it is up. Bulk senders (forwarded publishes,
//! deliveries, replication, direct replies, transient topology pages, repairs) check the budget
//! first and queue up for it; control frames are always accepted. Each bulk sender has its own
//! window, so waiting holds bounded memory.

mod parked;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use foldhash::HashSet;
use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::NodeId;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::rare::Rare;
use leveret_cluster::replication::ReplicaMessage;
use leveret_cluster::wire::calls::DeliveryHold;
use leveret_cluster::wire::routing::{Body, Routing};
use leveret_cluster::wire::{Frame, PeerFrame};
use leveret_engine::{ConsumerId, QueueId};
use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse};
use parking_lot::{Mutex, MutexGuard};

use self::parked::{Lane, Parked, ParkedFrames, is_huge, proxied_queue};
use super::connections::{ConnectionHandle, UnconfirmedCharge};

/// The size that is assumed for a frame or replication message without its payload.
const OVERHEAD_BYTES: usize = 64;

/// The divisor of the memory budget that bounds the budget of one peer connection.
const LINK_SHARE: usize = 16;

/// A sender that stopped because its peer connection was full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Sender {
    /// Publishes for a queue that the peer leads.
    Publishes(QueueId),
    /// Deliveries to one of the peer's consumers.
    Deliveries(ConsumerId),
    /// A page of the transient topology.
    Transients,
    /// The messages of the peer's damaged chunks.
    Repairs(NodeId),
}

enum Waiter {
    Sender(Sender),
    /// A connection whose direct replies went over the budget.
    Replies(UnconfirmedCharge),
}

/// The outgoing connections of this node.
#[derive(Default)]
pub(crate) struct SendQueues {
    inner: Mutex<Inner>,
    /// Whether every peer can reassemble fragments.
    may_fragment: AtomicBool,
}

#[derive(Default)]
pub(crate) struct Inner {
    /// Connected peers. Frames for others are dropped; their protocols resend after a reconnect.
    up: BTreeMap<NodeId, SendQueue>,
    waker: Option<Waker>,
    memory: Arc<MemoryBudget>,
}

struct SendQueue {
    frames: Vec<PeerFrame>,
    bytes: usize,
    /// The payload of the last frame in `frames`.
    last_bytes: usize,
    /// Served first come, first served.
    waiters: VecDeque<Waiter>,
    /// The consumers for which the peer has no room.
    hold: DeliveryHold,
    /// The senders that wait for the end of a hold or for huge frames, oldest first.
    held: Vec<Sender>,
    /// The senders in `held`. One that has caught up since can also be in `waiters`.
    held_senders: HashSet<Sender>,
    /// The payload in `frames`, without that of replication frames, which share the log's.
    copied_bytes: usize,
    /// Those bytes and the like in `parked`.
    charge: Charge,
    memory: Arc<MemoryBudget>,
    /// The senders in `waiters`.
    senders: HashSet<Sender>,
    parked: ParkedFrames,
    /// Whether parked frames have filled the connection since a sender was last served.
    is_senders_turn: bool,
}

impl SendQueue {
    fn new(memory: Arc<MemoryBudget>) -> Self {
        Self {
            frames: Vec::new(),
            bytes: 0,
            last_bytes: 0,
            waiters: VecDeque::new(),
            hold: DeliveryHold::Off,
            held: Vec::new(),
            held_senders: HashSet::default(),
            copied_bytes: 0,
            charge: memory.charge(MemoryUse::Messages, 0),
            memory,
            senders: HashSet::default(),
            parked: ParkedFrames::default(),
            is_senders_turn: false,
        }
    }

    fn is_full(&self) -> bool {
        self.is_over_budget(self.bytes)
    }

    /// Returns whether a sender must wait for the parked messages of clients. One huge frame
    /// holds up only its own queue, and senders that would add another.
    fn awaits_parked(&self, queue: QueueId, may_be_huge: bool) -> bool {
        if may_be_huge || self.parked.has(Lane::Proxy(queue)) {
            self.is_over_budget(self.parked.proxied_bytes())
        } else {
            self.is_over_budget(self.parked.proxied_bytes_besides_largest())
        }
    }

    fn is_over_budget(&self, bytes: usize) -> bool {
        bytes >= self.budget_bytes() && !Regression::FullLinkResets.is_planted()
    }

    fn budget_bytes(&self) -> usize {
        Limits::get().link_bytes.min(self.memory.limits().total / LINK_SHARE)
    }

    /// Updates the charge after a frame has come or gone.
    fn recount(&mut self) {
        self.charge.resize(self.copied_bytes + self.parked.proxied_bytes());
    }

    fn hold_sender(&mut self, sender: Sender) {
        if self.held_senders.insert(sender) {
            self.held.push(sender);
        }
    }

    /// Queues the parked frames that have their turn, and returns whether there were any.
    fn unpark(&mut self) -> bool {
        if self.is_senders_turn && !self.senders.is_empty() {
            return false;
        }
        let proxied_bytes = self.parked.proxied_bytes();
        let mut has_unparked = false;
        while !self.is_full()
            && let Some(frame) = self.parked.take_next()
        {
            self.push(frame);
            self.is_senders_turn = self.is_full();
            has_unparked = true;
        }
        if self.parked.proxied_bytes() < proxied_bytes {
            self.release_held();
        }
        has_unparked
    }

    /// Lets the held senders try again.
    fn release_held(&mut self) {
        self.held_senders.clear();
        for sender in std::mem::take(&mut self.held) {
            if self.senders.insert(sender) {
                self.waiters.push_back(Waiter::Sender(sender));
            }
        }
    }

    /// Queues a frame. Consecutive small replication frames are merged, whatever their queues, and
    /// so are consecutive acknowledgements of transient changes.
    fn push(&mut self, frame: PeerFrame) {
        use PeerFrame::Basic;
        let bytes = frame.payload_bytes();
        let limits = Limits::get();
        self.bytes += OVERHEAD_BYTES + bytes;
        if !matches!(frame, Basic(Frame::Copies(_))) {
            self.copied_bytes += bytes;
            self.recount();
        }
        match (self.frames.last_mut(), frame) {
            (Some(Basic(Frame::Copies(last))), Basic(Frame::Copies(messages)))
                if last.len() + messages.len() <= limits.frame_messages
                    && self.last_bytes + bytes <= limits.append_bytes.min(limits.frame_bytes) =>
            {
                messages.into_iter().for_each(|message| merge(last, message));
                self.last_bytes += bytes;
            }
            (Some(Basic(Frame::Routing(last))), Basic(Frame::Routing(next)))
                if supersedes(&next, last) =>
            {
                *last = next;
                self.bytes -= OVERHEAD_BYTES;
            }
            (_, frame) => {
                self.frames.push(frame);
                self.last_bytes = bytes;
            }
        }
    }
}

/// Adds a message to a frame, as part of the last one if possible. The peer then handles the
/// entries of many publishers at once, and responds once.
fn merge(frame: &mut Vec<ReplicaMessage>, message: ReplicaMessage) {
    let separate = match frame.last_mut() {
        Some(last) => last.absorb(message),
        None => Some(message),
    };
    frame.extend(separate);
}

/// Returns whether two messages are the same acknowledgement, except that `next` covers more.
fn supersedes(next: &Routing, last: &Routing) -> bool {
    let ack = |message: &Routing| match message.body {
        Body::Ack { origin, batch, own } => Some(((message.incarnation, origin, own), batch)),
        _ => None,
    };
    ack(next).zip(ack(last)).is_some_and(|(next, last)| next.0 == last.0 && next.1 >= last.1)
}

/// Unlocks, then wakes the transport.
fn wake(mut inner: MutexGuard<'_, Inner>) {
    let waker = inner.waker.take();
    drop(inner);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl SendQueues {
    /// Sets the node's memory budget, before any peer connects.
    pub(crate) fn set_memory(&self, memory: &Arc<MemoryBudget>) {
        self.inner.lock().memory = Arc::clone(memory);
    }

    pub(crate) fn set_feature_level(&self, level: FeatureLevel) {
        self.may_fragment.store(level >= FeatureLevel::V4, Ordering::Relaxed);
    }

    /// Opens the connection to a peer that has connected.
    pub(crate) fn open(&self, node: NodeId) {
        let mut inner = self.inner.lock();
        let memory = Arc::clone(&inner.memory);
        inner.up.entry(node).or_insert_with(|| SendQueue::new(memory));
    }

    /// Closes the connection to a peer, and discards its frames and waiting senders.
    pub(crate) fn close(&self, node: NodeId) {
        let peer = self.inner.lock().up.remove(&node);
        // Drop outside the lock, because releasing a charge can wake a connection.
        drop(peer);
    }

    /// Returns the connected peers.
    pub(crate) fn connected(&self) -> Vec<NodeId> {
        self.inner.lock().up.keys().copied().collect()
    }

    /// Returns each connected peer with the bytes that count against its budget.
    pub(crate) fn waiting_bytes(&self) -> Vec<(NodeId, usize)> {
        self.inner.lock().up.iter().map(|(node, peer)| (*node, peer.bytes)).collect()
    }

    /// Returns the budget of a peer's connection, or 0 without one.
    pub(crate) fn budget_bytes(&self, to: NodeId) -> usize {
        self.inner.lock().up.get(&to).map_or(0, SendQueue::budget_bytes)
    }

    /// Queues a frame regardless of the budget.
    pub(crate) fn send(&self, to: NodeId, frame: PeerFrame) {
        self.send_about(to, proxied_queue(&frame), frame);
    }

    /// Like [`Self::send`]. The frame stays in order with the proxy's other frames for `queue`.
    pub(crate) fn send_about(&self, to: NodeId, queue: Option<QueueId>, frame: PeerFrame) {
        if let Some(queue) = queue {
            return self.send_in_lane(to, Lane::Proxy(queue), frame);
        }
        let mut inner = self.inner.lock();
        if let Some(peer) = inner.up.get_mut(&to) {
            peer.push(frame);
            wake(inner);
        }
    }

    /// Queues a frame, or parks it until it is its lane's turn.
    fn send_in_lane(&self, to: NodeId, lane: Lane, frame: PeerFrame) {
        let bytes = frame.payload_bytes();
        let needs_fragments = is_huge(bytes)
            && matches!(frame, PeerFrame::Basic(_))
            && self.may_fragment.load(Ordering::Relaxed);
        let mut inner = self.inner.lock();
        let Some(peer) = inner.up.get_mut(&to) else { return };
        if !needs_fragments && peer.parked.admits(lane, bytes, peer.is_full()) {
            peer.push(frame);
            return wake(inner);
        }
        if let Lane::Replication(_) = lane {
            Rare::ReplicationParked.reached();
        }
        peer.parked.park(lane, Parked { frame, needs_fragments });
        peer.recount();
        if needs_fragments && peer.unpark() {
            wake(inner);
        }
    }

    /// Returns whether a bulk sender may send. If not, [`Self::next_sender`] returns it later.
    pub(crate) fn admits(&self, to: NodeId, sender: Sender) -> bool {
        let mut inner = self.inner.lock();
        let Some(peer) = inner.up.get_mut(&to) else { return true };
        if !peer.is_full() {
            return true;
        }
        Rare::SenderWaitsForLink.reached();
        if peer.senders.insert(sender) {
            peer.waiters.push_back(Waiter::Sender(sender));
        }
        false
    }

    /// Like [`Self::admits`], for deliveries. They also wait while the peer's hold is at least
    /// `stopped_by`.
    pub(crate) fn admits_deliveries(
        &self,
        to: NodeId,
        queue: QueueId,
        consumer: ConsumerId,
        stopped_by: DeliveryHold,
        are_large: bool,
    ) -> bool {
        let sender = Sender::Deliveries(consumer);
        if let Some(peer) = self.inner.lock().up.get_mut(&to)
            && (peer.hold >= stopped_by || peer.awaits_parked(queue, are_large))
        {
            peer.hold_sender(sender);
            return false;
        }
        self.admits(to, sender)
    }

    /// Like [`Self::admits`], for a block of publishes.
    pub(crate) fn admits_publishes(&self, to: NodeId, queue: QueueId, bytes: usize) -> bool {
        let sender = Sender::Publishes(queue);
        if let Some(peer) = self.inner.lock().up.get_mut(&to)
            && peer.awaits_parked(queue, is_huge(bytes))
        {
            peer.hold_sender(sender);
            return false;
        }
        self.admits(to, sender)
    }

    /// Wakes the transport, whose task resumes the senders.
    pub(crate) fn wake(&self) {
        wake(self.inner.lock());
    }

    /// Returns whether a peer has stopped any of its deliveries.
    pub(crate) fn has_hold(&self, to: NodeId) -> bool {
        self.inner.lock().up.get(&to).is_some_and(|peer| peer.hold != DeliveryHold::Off)
    }

    /// Stops or resumes the deliveries to a peer.
    pub(crate) fn hold_deliveries(&self, to: NodeId, hold: DeliveryHold) {
        let mut inner = self.inner.lock();
        let Some(peer) = inner.up.get_mut(&to) else { return };
        let is_eased = hold < peer.hold;
        peer.hold = hold;
        if is_eased && !peer.held.is_empty() {
            peer.release_held();
            wake(inner);
        }
    }

    /// Queues the replication messages of one queue, or parks them until it is their turn.
    pub(crate) fn send_replication(
        &self,
        to: NodeId,
        queue: QueueId,
        messages: Vec<ReplicaMessage>,
    ) {
        self.send_in_lane(to, Lane::Replication(queue), Frame::Copies(messages).into());
    }

    /// Returns the peers for which replication frames of a queue are parked.
    pub(crate) fn parked_for(&self, queue: QueueId) -> Vec<NodeId> {
        let inner = self.inner.lock();
        let parked = inner.up.iter().filter(|(_, peer)| peer.parked.has(Lane::Replication(queue)));
        parked.map(|(node, _)| *node).collect()
    }

    /// Returns the number of replication frames parked for a peer.
    #[cfg(test)]
    pub(crate) fn n_parked(&self, node: NodeId) -> usize {
        self.inner.lock().up[&node].parked.len()
    }

    /// Queues a direct reply. On a full connection it counts against its publisher's connection.
    pub(crate) fn send_reply(&self, to: NodeId, frame: Frame, publisher: &Arc<ConnectionHandle>) {
        let mut inner = self.inner.lock();
        let Some(peer) = inner.up.get_mut(&to) else { return };
        if peer.is_full() {
            let bytes = OVERHEAD_BYTES + frame.payload_bytes();
            peer.waiters.push_back(Waiter::Replies(UnconfirmedCharge::new(publisher, bytes)));
        }
        peer.push(frame.into());
        wake(inner);
    }

    /// Takes the frames of the peers for which `has_room` is true, in order per peer. `waker` is
    /// woken when more are queued.
    pub(crate) fn take(
        &self,
        waker: &Waker,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, PeerFrame)> {
        let mut inner = self.inner.lock();
        if !inner.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            inner.waker = Some(waker.clone());
        }
        let mut taken = Vec::new();
        for (&node, peer) in &mut inner.up {
            if !peer.frames.is_empty() && has_room(node) {
                peer.parked.end_batch(std::mem::take(&mut peer.bytes));
                peer.copied_bytes = 0;
                peer.recount();
                taken.extend(std::mem::take(&mut peer.frames).into_iter().map(|it| (node, it)));
            }
        }
        taken
    }

    /// Serves the waiters of peer connections that have room, and stops at the first sender. The
    /// caller must resume that sender.
    pub(crate) fn next_sender(&self) -> Option<Sender> {
        let mut sender = None;
        let mut unparked = false;
        let mut charges = Vec::new();
        let mut inner = self.inner.lock();
        for peer in inner.up.values_mut() {
            unparked |= peer.unpark();
            while sender.is_none()
                && !peer.is_full()
                && let Some(waiter) = peer.waiters.pop_front()
            {
                match waiter {
                    Waiter::Sender(next) => {
                        sender = peer.senders.take(&next);
                        peer.is_senders_turn = false;
                    }
                    Waiter::Replies(charge) => charges.push(charge),
                }
            }
        }
        if unparked {
            wake(inner)
        } else {
            drop(inner)
        }
        drop(charges);
        sender
    }
}

#[cfg(test)]
mod tests {
    use leveret_cluster::wire::Reassembly;
    use leveret_cluster::wire::proxy::ProxyEvent;
    use leveret_frontend::memory::MemoryLimits;

    use super::*;

    const PEER: NodeId = NodeId(2);

    /// Sends a frame as replication would, with a payload of this size.
    fn replicate(queues: &SendQueues, queue: u64, bytes: usize) {
        let frame = Frame::Agreement(vec![0; bytes].into()).into();
        queues.send_in_lane(PEER, Lane::Replication(QueueId(queue)), frame);
    }

    #[test]
    fn parked_queue_sends_its_small_frames_in_one_turn() {
        let queues = SendQueues::default();
        queues.open(PEER);
        (0..20).for_each(|_| replicate(&queues, 1, 256 << 10));
        replicate(&queues, 2, 20 << 10);
        (0..200).for_each(|_| replicate(&queues, 2, 100));
        queues.take(Waker::noop(), &|_| true);
        assert_eq!(queues.next_sender(), None);
        assert_eq!(queues.parked_for(QueueId(2)), []);
        assert_eq!(queues.parked_for(QueueId(1)), [PEER]);
    }

    #[test]
    fn huge_frames_go_one_at_a_time_and_only_other_queues_pass_them() {
        let queues = SendQueues::default();
        queues.set_feature_level(FeatureLevel::V4);
        queues.open(PEER);
        let huge = Limits::get().link_bytes;
        for (queue, bytes) in [(1, huge), (1, 1), (1, huge + 1), (2, huge + 2), (3, 3)] {
            let frame = Frame::Agreement(vec![0; bytes].into());
            queues.send_about(PEER, Some(QueueId(queue)), frame.into());
        }
        assert!(!queues.admits_publishes(PEER, QueueId(4), huge));
        let mut reassembly = Reassembly::default();
        let mut sizes = Vec::new();
        let mut resumed = Vec::new();
        for _ in 0..100 {
            for (_, frame) in queues.take(Waker::noop(), &|_| true) {
                let whole = match frame {
                    PeerFrame::Fragment(it) => reassembly.add(&it).unwrap().map(PeerFrame::from),
                    small => Some(small),
                };
                sizes.extend(whole.map(|it| it.payload_bytes()));
            }
            resumed.extend(queues.next_sender());
        }
        assert_eq!(sizes, [3, huge, 1, huge + 2, huge + 1]);
        assert_eq!(resumed, [Sender::Publishes(QueueId(4))]);
    }

    #[test]
    fn one_huge_frame_holds_up_its_own_queue_and_two_hold_up_all() {
        let queues = SendQueues::default();
        queues.set_feature_level(FeatureLevel::V4);
        queues.open(PEER);
        let huge = PeerFrame::from(Frame::Agreement(vec![0; Limits::get().link_bytes].into()));
        let admitted = || {
            [1, 3].map(|id| {
                queues.admits_deliveries(
                    PEER,
                    QueueId(id),
                    ConsumerId(id),
                    DeliveryHold::AllSizes,
                    false,
                )
            })
        };
        queues.send_about(PEER, Some(QueueId(1)), huge.clone());
        assert_eq!(admitted(), [false, true]);
        queues.send_about(PEER, Some(QueueId(2)), huge);
        assert_eq!(admitted(), [false, false]);
    }

    #[test]
    fn parked_frames_that_fill_the_connection_alternate_with_senders() {
        let queues = SendQueues::default();
        queues.open(PEER);
        (0..4).for_each(|_| replicate(&queues, 1, Limits::get().link_bytes));
        assert!(!queues.admits(PEER, Sender::Transients));
        let resumed = [(); 2].map(|()| {
            queues.take(Waker::noop(), &|_| true);
            queues.next_sender()
        });
        assert_eq!(resumed, [None, Some(Sender::Transients)]);
        assert_eq!(queues.next_sender(), None);
        assert_eq!(queues.n_parked(PEER), 1);
    }

    #[test]
    fn held_deliveries_resume_in_order_and_small_ones_pass() {
        let queues = SendQueues::default();
        queues.open(PEER);
        queues.hold_deliveries(PEER, DeliveryHold::All);
        for id in [1, 2, 1] {
            assert!(!queues.admits_deliveries(
                PEER,
                QueueId(1),
                ConsumerId(id),
                DeliveryHold::All,
                true
            ));
        }
        assert!(queues.admits_deliveries(
            PEER,
            QueueId(1),
            ConsumerId(3),
            DeliveryHold::AllSizes,
            false
        ));
        assert_eq!(queues.next_sender(), None);
        queues.hold_deliveries(PEER, DeliveryHold::Off);
        let resumed = Vec::from_iter(std::iter::from_fn(|| queues.next_sender()));
        assert_eq!(resumed, [1, 2].map(|id| Sender::Deliveries(ConsumerId(id))));
    }

    #[test]
    fn consumer_that_has_caught_up_passes_the_first_hold_and_waits_for_a_full_connection() {
        let (queues, memory) = (SendQueues::default(), Arc::<MemoryBudget>::default());
        memory.set_limits(MemoryLimits::new(LINK_SHARE << 20, 0));
        queues.set_memory(&memory);
        queues.open(PEER);
        queues.hold_deliveries(PEER, DeliveryHold::Behind);
        let admits = |least| queues.admits_deliveries(PEER, QueueId(1), ConsumerId(1), least, true);
        assert!(!admits(DeliveryHold::Behind));
        assert!(admits(DeliveryHold::All));
        let reply = ProxyEvent::Reply { token: "a".into(), block: vec![0; 1 << 20].into() };
        queues.send(PEER, Frame::Tell(reply).into());
        assert!(!admits(DeliveryHold::All));
        assert_eq!(queues.take(Waker::noop(), &|_| true).len(), 1);
        assert_eq!(queues.next_sender(), Some(Sender::Deliveries(ConsumerId(1))));
    }

    #[test]
    fn frames_of_any_size_count_until_they_are_taken_or_their_peer_is_lost() {
        let queues = SendQueues::default();
        let memory = Arc::<MemoryBudget>::default();
        queues.set_memory(&memory);
        queues.set_feature_level(FeatureLevel::V4);
        queues.open(PEER);
        let huge = Limits::get().link_bytes;
        let frame = |bytes: usize| Frame::Agreement(vec![0; bytes].into()).into();
        queues.send(PEER, frame(10));
        assert_eq!(memory.used(), 10);
        for bytes in [huge, 100] {
            queues.send_about(PEER, Some(QueueId(1)), frame(bytes));
        }
        queues.take(Waker::noop(), &|_| true);
        assert_eq!(memory.used(), huge + 100);
        queues.close(PEER);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn queued_messages_count_and_fill_a_share_of_the_memory_budget() {
        let (queues, memory) = (SendQueues::default(), Arc::<MemoryBudget>::default());
        memory.set_limits(MemoryLimits::new(LINK_SHARE << 20, 0));
        queues.set_memory(&memory);
        queues.open(PEER);
        let reply = ProxyEvent::Reply { token: "a".into(), block: vec![0; 1 << 20].into() };
        queues.send(PEER, Frame::Tell(reply).into());
        assert_eq!(memory.used_for(MemoryUse::Messages), 1 << 20);
        assert!(!queues.admits(PEER, Sender::Transients));
        assert_eq!(queues.take(Waker::noop(), &|_| true).len(), 1);
        assert_eq!(memory.used_for(MemoryUse::Messages), 0);
    }
}
