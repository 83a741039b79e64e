//! The origin node's state for a consumer whose queue leader is on another node.
//!
//! Deliveries from the leader wait in the consumer's inbox until the connection takes them. The
//! inbox also tracks unacked messages, so that the consumer can resume after a failover.

mod gate;
mod grant;
mod member;

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::NodeId;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_cluster::wire::proxy::{
    DeliveryBatch, ProxyRequest, RemoteConsumerSpec, delivery_weight,
};
use leveret_engine::seq::RangeSet;
use leveret_engine::session::{SessionClaim, SessionId, SessionNotice};
use leveret_engine::{
    Block, Budget, CREDIT_ARGUMENT, ChannelCredit, ConsumerId, ConsumerNotice, ConsumerSpec,
    Corrupt, Delivery, Flow, QueueId, ReturnCounts, SeqRange, StreamOffset, Table,
};
use leveret_frontend::contract::Event;
use leveret_frontend::reuse;
use parking_lot::Mutex;

use self::grant::RelayedGrant;
use self::member::RelayedMember;
use super::connections::ConnectionHandle;
use super::peers::Peers;
use super::ranges::{ranges_of, row};

pub(crate) use self::gate::{DeliveryGate, UnreadCharge};

/// The number of steps in which a consumer's flow control window returns to its leader.
const WINDOW_STEPS: u64 = 64;

/// The argument that tells a queue's leader the protocol of a consumer, unless it is AMQP 0-9-1.
pub(crate) const PROTOCOL_ARGUMENT: &str = "x-leveret-protocol";

/// A local client's consumer on a remote queue.
pub(crate) struct ProxyConsumer {
    pub(crate) queue: QueueId,
    /// The queue's name, retained because the last consumer event can follow the queue's deletion.
    pub(crate) queue_name: Arc<str>,
    pub(crate) spec: ConsumerSpec,
    pub(crate) handle: Arc<ConnectionHandle>,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    /// Deliveries not yet taken. Each has a `Ready` notification pending or counted in `held_up`.
    deliveries: VecDeque<Delivery>,
    /// One for each of `deliveries`.
    charges: VecDeque<UnreadCharge>,
    /// The number of notifications that were used up while the channel had no credit.
    held_up: u32,
    /// Bytes passed to the client and not yet returned to the leader as window.
    passed: u64,
    /// The positions of the client's unacked messages.
    unacked: RangeSet,
    /// The node that the consumer is registered with. Deliveries from other nodes are refused.
    leader: Option<NodeId>,
    /// The consume request that `leader` has yet to answer. It requeues all that it has sent before
    /// that response, because the request does not list those messages as held.
    unanswered: Option<u64>,
    /// Whether the client has been sent `basic.consume-ok`.
    announced: bool,
    /// The share of the channel's prefetch limit; `None` without that limit.
    share: Option<CreditShare>,
    /// `Some` in credit mode.
    grant: Option<Box<RelayedGrant>>,
    /// The session that a leader has granted since the consumer came here.
    session: Option<SessionId>,
    /// `Some` in a group of a stream.
    member: Option<RelayedMember>,
    /// The next stream offset to deliver, once it is known.
    next: Option<u64>,
    /// Whether the consumer has received a delivery. This identifies a single active consumer.
    was_active: bool,
    cancelled: bool,
}

/// The reason why a connection takes deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taking {
    /// Its client has read the earlier ones.
    ForClient,
    /// It moves them out of the memory. Their window stays used, so that no others replace them.
    ForDisk,
}

/// The follow-up work after [`ProxyConsumer::take`].
#[derive(Default)]
pub(crate) struct TakeOutcome {
    /// Whether the budget ended within a delivery, so that the caller must take again.
    pub(crate) more: bool,
    /// Whether the consumer has just become blocked by the channel's prefetch limit.
    pub(crate) is_held_up: bool,
    /// The messages to acknowledge on behalf of a no-ack client.
    pub(crate) ack: Option<SeqRange>,
    /// The bytes of window to return to the leader, if an update is due.
    pub(crate) room: Option<u64>,
    /// The node to send these updates to.
    pub(crate) leader: Option<NodeId>,
}

/// The result of [`ProxyConsumer::arrived`].
#[derive(Default)]
pub(crate) struct Arrival {
    /// Whether a delivery was queued, so that the connection must be notified.
    pub(crate) is_new: bool,
    /// The messages that the consumer refused, to be returned to the leader.
    pub(crate) back: Option<SeqRange>,
    /// The bytes of window that skipped duplicates have used, to be returned too.
    pub(crate) room: Option<u64>,
}

impl Inbox {
    fn take_window(&mut self) -> Option<u64> {
        (self.passed >= window_step_bytes()).then(|| std::mem::take(&mut self.passed))
    }

    /// Discards the deliveries that the client has not taken, and returns their positions.
    fn clear(&mut self) -> Vec<SeqRange> {
        self.held_up = 0;
        if let Some(share) = &mut self.share {
            share.give_unspent_back();
        }
        if let Some(grant) = &mut self.grant {
            grant.discard(self.deliveries.iter().map(|delivery| u64::from(delivery.n)).sum());
        }
        self.charges.clear();
        self.deliveries.drain(..).map(|delivery| positions(&delivery)).collect()
    }

    /// Returns the arguments with which a consumer resumes, in its session or its group.
    fn arguments(&self, spec: &ConsumerSpec) -> Table {
        let mut arguments = spec.arguments.clone();
        if let Some(id) = &self.session {
            SessionClaim::Owned(id).write(&mut arguments);
        }
        if let Some(member) = &self.member {
            member.standing.write(&mut arguments);
        }
        arguments
    }

    /// Returns how many messages at the start of a stream delivery were already received.
    fn n_duplicates(&self, delivery: &Delivery) -> u32 {
        if !delivery.from_stream {
            return 0;
        }
        let last = self.deliveries.back().map(|last| positions(last).end().index());
        let Some(next) = last.or(self.next) else { return 0 };
        let n_repeated = next.saturating_sub(delivery.first_seq.index());
        u32::try_from(n_repeated).unwrap_or(u32::MAX).min(delivery.n)
    }
}

impl ProxyConsumer {
    pub(crate) fn new(
        (queue, queue_name): (QueueId, Arc<str>),
        spec: ConsumerSpec,
        handle: Arc<ConnectionHandle>,
    ) -> Self {
        let next = match spec.read.from {
            StreamOffset::At(offset) => Some(offset),
            _ => None,
        };
        let share = spec.channel_credit.clone().map(|credit| CreditShare::new(credit, &spec, 0));
        let grant = spec.arguments.contains_key(CREDIT_ARGUMENT).then(Box::default);
        let member = RelayedMember::of(&spec.arguments);
        let inbox = Inbox { share, grant, member, next, ..Inbox::default() };
        Self { queue, queue_name, spec, handle, inbox: Mutex::new(inbox) }
    }

    /// Converts a consumer of the local queue after leadership has moved to another node.
    pub(crate) fn from_local(
        queue: (QueueId, Arc<str>),
        spec: ConsumerSpec,
        handle: Arc<ConnectionHandle>,
        was_active: bool,
        flow: Option<Flow>,
    ) -> Self {
        let mut consumer = Self::new(queue, spec, handle);
        let inbox = consumer.inbox.get_mut();
        (inbox.announced, inbox.was_active) = (true, was_active);
        if let Some((grant, flow)) = inbox.grant.as_mut().zip(flow) {
            grant.set(flow);
        }
        consumer
    }

    /// Records the stream offset at which the leader started the consumer, unless one is known.
    pub(crate) fn start_at(&self, offset: Option<u64>) {
        let mut inbox = self.inbox.lock();
        inbox.next = inbox.next.or(offset);
    }

    /// Returns the spec to register with a remote leader.
    pub(crate) fn remote_spec(&self, peers: &Peers) -> RemoteConsumerSpec {
        let spec = &self.spec;
        let inbox = self.inbox.lock();
        let next = inbox.next;
        let mut arguments = inbox.arguments(spec);
        drop(inbox);
        // An older leader would list the argument as the client's.
        if peers.is_cluster_at(FeatureLevel::V3) {
            arguments.remove(PROTOCOL_ARGUMENT);
            if let Some(protocol) = self.handle.other_protocol() {
                arguments.insert(PROTOCOL_ARGUMENT, protocol);
            }
        }
        RemoteConsumerSpec {
            id: spec.id,
            channel: spec.channel,
            tag: Arc::clone(&spec.tag),
            no_ack: spec.no_ack,
            exclusive: spec.exclusive,
            prefetch: if spec.no_ack { 0 } else { spec.prefetch },
            channel_limit: self.channel_limit(),
            priority: spec.priority,
            from: next,
            arguments,
            user: Arc::clone(&spec.user),
        }
    }

    /// Returns the spec to register with the local queue when this node becomes the leader.
    pub(crate) fn local_spec(&self) -> ConsumerSpec {
        let inbox = self.inbox.lock();
        let channel_credit = inbox.share.as_ref().map(|share| Arc::clone(&share.credit));
        let mut spec = ConsumerSpec {
            channel_credit,
            arguments: inbox.arguments(&self.spec),
            ..self.spec.clone()
        };
        if let Some(next) = inbox.next {
            spec.read.from = StreamOffset::At(next);
        }
        spec
    }

    /// Accepts deliveries only from `to`. Buffered deliveries are discarded and will be
    /// redelivered.
    pub(crate) fn attach(&self, to: Option<NodeId>) {
        self.attach_after(to, None);
    }

    /// Like [`Self::attach`], and also discards the deliveries that precede the response to
    /// `request`.
    pub(crate) fn attach_after(&self, to: Option<NodeId>, request: Option<u64>) {
        let mut inbox = self.inbox.lock();
        (inbox.leader, inbox.unanswered) = (to, request);
        inbox.clear();
        inbox.passed = 0;
        if let Some(grant) = &mut inbox.grant {
            grant.restart();
        }
    }

    /// Records the response to a consume request.
    pub(crate) fn note_answered(&self, request: u64) {
        self.inbox.lock().unanswered.take_if(|unanswered| *unanswered == request);
    }

    /// Returns the node that the consumer is registered with.
    pub(crate) fn attached_to(&self) -> Option<NodeId> {
        self.inbox.lock().leader
    }

    /// Records that the client has been sent `basic.consume-ok`, and returns the previous value.
    pub(crate) fn mark_announced(&self) -> bool {
        std::mem::replace(&mut self.inbox.lock().announced, true)
    }

    /// Returns whether the client has been sent `basic.consume-ok`.
    pub(crate) fn is_announced(&self) -> bool {
        self.inbox.lock().announced
    }

    /// Returns whether the consumer is cancelled when the queue's leader changes.
    // rabbitmq: x-cancel-on-ha-failover
    pub(crate) fn cancels_on_failover(&self) -> bool {
        self.spec.arguments.get("x-cancel-on-ha-failover").and_then(|v| v.as_bool()) == Some(true)
    }

    /// Adds a delivery from the node `from` to the inbox.
    pub(crate) fn arrived(
        &self,
        from: NodeId,
        mut delivery: Delivery,
        charge: UnreadCharge,
    ) -> Arrival {
        let mut inbox = self.inbox.lock();
        let all = positions(&delivery);
        if inbox.cancelled || inbox.leader != Some(from) {
            return Arrival { back: Some(all), ..Arrival::default() };
        }
        if inbox.unanswered.is_some() {
            // Do not return them: that would arrive after the request, and undo their redelivery.
            return Arrival::default();
        }
        // A resent consume request restarts the stream at its original offset, so skip duplicates.
        let n_repeated = inbox.n_duplicates(&delivery);
        let back = (n_repeated > 0).then_some(SeqRange { n: n_repeated, ..all });
        let room = back.map(|range| weight(&Delivery { n: range.n, ..delivery.clone() }));
        if n_repeated > 0
            && let Some(grant) = inbox.grant.as_mut()
        {
            grant.discard(n_repeated.into());
        }
        if n_repeated == delivery.n {
            return Arrival { is_new: false, back, room };
        }
        delivery.skip(n_repeated);
        inbox.deliveries.push_back(delivery);
        inbox.charges.push_back(charge);
        debug_assert_eq!(inbox.charges.len(), inbox.deliveries.len());
        inbox.was_active = true;
        Arrival { is_new: true, back, room }
    }

    /// Moves the oldest delivery to `out`, or as much of it as the budget and channel credit allow.
    pub(crate) fn take(
        &self,
        budget: Budget,
        taking: Taking,
        out: &mut Vec<Delivery>,
    ) -> TakeOutcome {
        let mut inbox = self.inbox.lock();
        let inbox = &mut *inbox;
        let mut taken = TakeOutcome { leader: inbox.leader, ..TakeOutcome::default() };
        let Some(front) = inbox.deliveries.front_mut() else { return taken };
        let mut fits = front.n.min(budget.records);
        if let Some(grant) = &mut inbox.grant {
            grant.is_stalled |= grant.flow().credit == 0;
            if grant.is_stalled {
                return taken;
            }
            fits = grant.flow().credit.min(fits.into()) as u32;
        }
        let fits = front.block.fill(front.first..front.first + fits, u64::from(budget.bytes));
        let n = inbox.share.as_mut().map_or(fits, |share| share.spend(fits));
        let part = Delivery { n, ..front.clone() };
        front.skip(n);
        if front.n == 0 {
            inbox.deliveries.pop_front();
            inbox.charges.pop_front();
            reuse::release_if_empty(&mut inbox.deliveries);
            reuse::release_if_empty(&mut inbox.charges);
        } else if n < fits {
            taken.is_held_up = inbox.held_up == 0 && !self.spec.no_ack;
            inbox.held_up += 1;
        } else {
            taken.more = true;
        }
        if n == 0 {
            return taken;
        }
        if let Some(grant) = &mut inbox.grant {
            grant.spend(n);
            // One notification stands for all deliveries that have waited for credit.
            taken.more = !inbox.deliveries.is_empty();
            self.release_report(grant);
        }
        inbox.passed += weight(&part);
        let range = positions(&part);
        if part.from_stream {
            inbox.next = Some(range.end().index());
        }
        if self.spec.no_ack && !self.defers_ack(&part, taking) {
            taken.ack = Some(range);
        } else {
            inbox.unacked.insert(row(range));
        }
        out.push(part);
        if taking == Taking::ForClient {
            taken.room = inbox.take_window();
        }
        taken
    }

    /// Returns whether the connection settles a delivery later on behalf of a no-ack client, which
    /// may never read it from the disk.
    pub(crate) fn defers_ack(&self, delivery: &Delivery, taking: Taking) -> bool {
        taking == Taking::ForDisk && self.spec.no_ack && !delivery.from_stream
    }

    /// Takes the bytes of window that are due to return, and returns them with their leader.
    pub(crate) fn take_window(&self) -> Option<(NodeId, u64)> {
        let mut inbox = self.inbox.lock();
        Some((inbox.leader?, inbox.take_window()?))
    }

    /// Returns whether deliveries of a stream wait for its client's credit. Those of other queues
    /// return to their leader by themselves.
    pub(crate) fn is_paused_reader(&self) -> bool {
        let inbox = self.inbox.lock();
        inbox.announced
            && inbox.grant.as_ref().is_some_and(|grant| grant.flow().credit == 0)
            && inbox.deliveries.front().is_some_and(|delivery| delivery.from_stream)
    }

    /// Returns the outstanding flow of a consumer in credit mode.
    pub(crate) fn flow(&self) -> Option<Flow> {
        self.inbox.lock().grant.as_ref().map(|grant| grant.flow())
    }

    /// Replaces the credit, and tells the leader. Returns whether deliveries have waited for it, so
    /// that the connection must be notified again.
    pub(crate) fn set_flow(&self, flow: Flow, peers: &Peers) -> bool {
        let mut inbox = self.inbox.lock();
        let Some(grant) = &mut inbox.grant else { return false };
        grant.set(flow);
        self.release_report(grant);
        let is_resumed = flow.credit > 0 && std::mem::take(&mut grant.is_stalled);
        self.send_flow(&inbox, peers);
        is_resumed
    }

    /// Tells the leader the credit of a consumer in credit mode again.
    pub(crate) fn resend_flow(&self, peers: &Peers) {
        self.send_flow(&self.inbox.lock(), peers);
    }

    /// The caller holds the lock of the inbox, which keeps flows and returns in order.
    fn send_flow(&self, inbox: &Inbox, peers: &Peers) {
        let Some((flow, n_seen)) = inbox.grant.as_ref().map(|it| it.for_leader()) else { return };
        if inbox.unanswered.is_none()
            && flow.number > 0
            && let Some(leader) = inbox.leader
        {
            let call = ProxyCall::Flow { consumer: self.spec.id, flow, n_seen };
            peers.send_queues().send_about(leader, Some(self.queue), call.into());
        }
    }

    /// Passes on a notice from the node `from`, unless it predates the consumer's last resume. A
    /// report waits for the deliveries that it covers.
    pub(crate) fn receive_notice(&self, from: NodeId, notice: ConsumerNotice, peers: &Peers) {
        if let ConsumerNotice::Member(notice) = notice {
            return self.receive_member_notice(from, notice, peers);
        }
        let inbox = &mut *self.inbox.lock();
        if inbox.leader != Some(from) || inbox.unanswered.is_some() {
            return;
        }
        let Some(grant) = &mut inbox.grant else { return };
        let ConsumerNotice::Report(report) = notice else { return self.notify(notice) };
        let excess = grant.hold(report, &mut inbox.deliveries);
        inbox.charges.truncate(inbox.deliveries.len());
        if !excess.is_empty() {
            let queue = self.queue;
            let consumer = self.spec.id;
            let untaken = excess.iter().map(positions).collect();
            let bytes = excess.iter().map(weight).sum();
            peers.send_request(from, ProxyRequest::PutBack { queue, consumer, untaken });
            peers.send_request(from, ProxyRequest::Room { queue, consumer, bytes });
        }
        self.release_report(grant);
    }

    /// Passes on the answer to its claim on a session, unless that predates its last resume.
    pub(crate) fn receive_session_notice(&self, from: NodeId, notice: SessionNotice) {
        let mut inbox = self.inbox.lock();
        if inbox.leader == Some(from) && inbox.unanswered.is_none() {
            if let SessionNotice::Granted(id) = &notice {
                inbox.session = Some(Arc::clone(id));
            }
            self.handle.mailbox.post(Event::Session { channel: self.spec.channel, notice });
        }
    }

    fn release_report(&self, grant: &mut RelayedGrant) {
        if let Some(report) = grant.take_due() {
            self.notify(ConsumerNotice::Report(report));
        }
    }

    fn notify(&self, notice: ConsumerNotice) {
        let channel = self.spec.channel;
        let consumer = self.spec.id;
        self.handle.mailbox.post(Event::Consumer { channel, consumer, notice });
    }

    /// Returns the channel's prefetch limit if the consumer shares it; 0 means unlimited. The
    /// leader knows no limit for a no-ack consumer, whose deliveries wait here and are not
    /// recalled.
    pub(crate) fn channel_limit(&self) -> Option<u32> {
        if self.spec.no_ack {
            return None;
        }
        self.inbox.lock().share.as_ref().map(|share| share.credit.limit())
    }

    /// Returns whether deliveries are blocked by the channel's prefetch limit.
    pub(crate) fn is_held_up(&self) -> bool {
        !self.spec.no_ack && self.inbox.lock().held_up > 0
    }

    /// Reserves newly available channel credit for blocked deliveries. Returns the number of
    /// `Ready` notifications to post again.
    pub(crate) fn take_held_up(&self) -> u32 {
        let Inbox { deliveries, held_up, share, .. } = &mut *self.inbox.lock();
        let waiting = deliveries.iter().map(|delivery| delivery.n).sum();
        let has_credit = share.as_mut().is_some_and(|share| share.reserve(waiting) > 0);
        if has_credit { std::mem::take(held_up) } else { 0 }
    }

    /// Discards the deliveries from `leader` if the channel's prefetch limit blocks them. Returns
    /// their positions and total [`weight`].
    pub(crate) fn recall(&self, leader: NodeId) -> Option<(Vec<SeqRange>, u64)> {
        let mut inbox = self.inbox.lock();
        let bytes = inbox.deliveries.iter().map(weight).sum();
        (inbox.held_up > 0 && inbox.leader == Some(leader)).then(|| (inbox.clear(), bytes))
    }

    /// Like [`Self::recall`], whatever keeps the deliveries from the client.
    pub(crate) fn withdraw(&self, leader: NodeId) -> Option<(Vec<SeqRange>, u64)> {
        let mut inbox = self.inbox.lock();
        let bytes = inbox.deliveries.iter().map(weight).sum();
        let has_any = !inbox.deliveries.is_empty() && inbox.leader == Some(leader);
        has_any.then(|| (inbox.clear(), bytes))
    }

    /// Subjects the consumer to the channel's prefetch limit, counting its unacked messages.
    pub(crate) fn share(&self, credit: Arc<ChannelCredit>) {
        let mut inbox = self.inbox.lock();
        if inbox.share.is_none() {
            let out = u32::try_from(inbox.unacked.len()).unwrap_or(u32::MAX);
            inbox.share = Some(CreditShare::new(credit, &self.spec, out));
        }
    }

    /// Records that the client has settled `range`. Returns true if the consumer is cancelled and
    /// has no unacked messages left.
    pub(crate) fn settled(&self, range: SeqRange) -> bool {
        let mut inbox = self.inbox.lock();
        inbox.unacked.remove(row(range));
        // A message delivered by two leaders took credit twice, but is in `unacked` only once.
        let n = if inbox.unacked.is_empty() { u32::MAX } else { range.n };
        if let Some(share) = &mut inbox.share {
            share.give_back(n);
        }
        inbox.cancelled && inbox.unacked.is_empty()
    }

    /// Returns the unacked messages and releases their channel credit, because the proxy will not
    /// see them being settled.
    pub(crate) fn release_unacked(&self) -> Vec<SeqRange> {
        let mut inbox = self.inbox.lock();
        if let Some(share) = &mut inbox.share {
            share.give_back(u32::MAX);
        }
        ranges_of(&inbox.unacked)
    }

    /// Returns the client's unacked messages.
    pub(crate) fn held(&self) -> Vec<SeqRange> {
        ranges_of(&self.inbox.lock().unacked)
    }

    /// Returns whether any leader has delivered to the consumer.
    pub(crate) fn was_active(&self) -> bool {
        self.inbox.lock().was_active && !Regression::MoveSwitchesActiveConsumer.is_planted()
    }

    /// Detaches the consumer from any node but `leader`, and returns that node's messages that
    /// never reached the client.
    pub(crate) fn detach_unless(&self, leader: Option<NodeId>) -> Vec<SeqRange> {
        let mut inbox = self.inbox.lock();
        let at = inbox.leader.take_if(|at| Some(*at) != leader);
        at.map(|_| inbox.clear()).unwrap_or_default()
    }

    /// Cancels the consumer. Returns the messages that never reached the client, and whether the
    /// client has no unacked messages.
    pub(crate) fn cancel(&self) -> (Vec<SeqRange>, bool) {
        let mut inbox = self.inbox.lock();
        inbox.cancelled = true;
        if let Some(member) = &mut inbox.member {
            member.yield_turn();
        }
        (inbox.clear(), inbox.unacked.is_empty())
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.inbox.lock().cancelled
    }
}

fn positions(delivery: &Delivery) -> SeqRange {
    SeqRange { first: delivery.first_seq, n: delivery.n }
}

/// Returns the bytes of taken deliveries from which their window returns to the leader. A consumer
/// with nothing unread has therefore used less.
pub(crate) fn window_step_bytes() -> u64 {
    Limits::get().consumer_window_bytes.div_ceil(WINDOW_STEPS)
}

/// Returns the bytes that a delivery counts against the flow control window.
pub(crate) fn weight(delivery: &Delivery) -> u64 {
    let Delivery { first, n, .. } = *delivery;
    delivery_weight(n, delivery.block.body_bytes(first..first + n))
}

/// Decodes a delivery from the leader. Returns `None` if its block is corrupt.
pub(crate) fn decode_delivery(
    to: ConsumerId,
    messages: &DeliveryBatch,
    unpack: impl FnOnce(&Arc<[u8]>) -> Result<Block, Corrupt>,
) -> Option<Delivery> {
    let block = Arc::new(unpack(&messages.block).ok()?);
    let (all, failed) = messages.returns;
    Some(Delivery {
        consumer: to,
        first: 0,
        n: block.len(),
        block,
        first_seq: messages.first,
        redelivered: messages.redelivered,
        returns: ReturnCounts { all, failed },
        from_stream: messages.from_stream,
    })
}

/// A proxied consumer's share of the prefetch limit of its channel, in messages.
struct CreditShare {
    credit: Arc<ChannelCredit>,
    consumer: ConsumerId,
    /// A no-ack consumer holds no credit, but waits while the channel has none.
    no_ack: bool,
    /// Credit for the client's unacked messages.
    spent: u32,
    /// Credit reserved for messages that are about to be delivered.
    unspent: u32,
}

impl CreditShare {
    /// Creates the share of a consumer that already has `spent` unacked messages.
    fn new(credit: Arc<ChannelCredit>, spec: &ConsumerSpec, spent: u32) -> Self {
        let spent = if spec.no_ack { 0 } else { spent };
        credit.force_take(spent);
        Self { credit, consumer: spec.id, no_ack: spec.no_ack, spent, unspent: 0 }
    }

    /// Tries to reserve credit for `n` messages, and returns how many are covered.
    fn reserve(&mut self, n: u32) -> u32 {
        if self.no_ack {
            return if self.credit.admits_no_ack() { n } else { 0 };
        }
        self.unspent += self.credit.try_take(self.consumer, n.saturating_sub(self.unspent));
        self.unspent.min(n)
    }

    /// Spends credit on up to `n` messages, and returns how many may be delivered.
    fn spend(&mut self, n: u32) -> u32 {
        let n = self.reserve(n);
        if !self.no_ack {
            self.unspent -= n;
            self.spent += n;
        }
        n
    }

    /// Releases the credit spent on up to `n` messages.
    fn give_back(&mut self, n: u32) {
        let n = n.min(self.spent);
        self.spent -= n;
        self.credit.give_back(n);
    }

    fn give_unspent_back(&mut self) {
        self.credit.give_back(std::mem::take(&mut self.unspent));
    }
}
