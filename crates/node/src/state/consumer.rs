//! A consumer of this node whose queue is led by another: a mailbox of what its leader has sent.

mod credit;

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::{DeliveryBatch, RemoteConsumerSpec, delivery_weight};
use leveret_engine::seq::RangeSet;
use leveret_engine::{
    Block, Budget, ChannelCredit, ConsumerSpec, Delivery, QueueId, ReturnCounts, SeqRange,
    StreamOffset,
};
use parking_lot::Mutex;

use self::credit::CreditShare;
use super::connections::ConnectionHandle;
use super::ranges::{ranges_of, row};

/// Bytes that may be on their way to one consumer of another node: a few socket writes.
pub(crate) const ROOM_BYTES: u64 = 1024 * 1024;

/// A consumer of a client of this node.
pub(crate) struct ProxyConsumer {
    pub(crate) queue: QueueId,
    /// The name of the queue, for events: the last one is told when the queue is gone.
    pub(crate) queue_name: Arc<str>,
    pub(crate) spec: ConsumerSpec,
    pub(crate) handle: Arc<ConnectionHandle>,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    /// What has come, each with the same message to the connection, but for those that are held up.
    deliveries: VecDeque<Delivery>,
    /// How many deliveries the connection has come for in vain, since the limit of the channel was reached.
    held_up: u32,
    /// Bytes that the client was handed and the leader has not been told of.
    passed: u64,
    /// What the client has and has not settled, as positions.
    unacked: RangeSet,
    /// Whose deliveries are taken: the node that the consumer has been made known to.
    leader: Option<NodeId>,
    /// Whether its client has been told that it consumes.
    announced: bool,
    /// Its part in the limit of its channel; none if its client does not acknowledge.
    share: Option<CreditShare>,
    /// The offset of a stream that the client is to be handed next, once that is known.
    next: Option<u64>,
    /// Whether it has been served, which only the single active consumer of such a queue is.
    was_active: bool,
    cancelled: bool,
}

/// What was taken from the mailbox.
#[derive(Default)]
pub(crate) struct TakeOutcome {
    /// Whether there is more of what came at the same time.
    pub(crate) more: bool,
    /// Whether something waits for the limit of the channel from now on.
    pub(crate) is_held_up: bool,
    /// What is to be acknowledged, since the client does not.
    pub(crate) ack: Option<SeqRange>,
    /// For how many bytes the leader has room again, if it is to be told.
    pub(crate) room: Option<u64>,
    /// The leader.
    pub(crate) leader: Option<NodeId>,
}

/// What came of messages that have arrived.
pub(crate) struct Arrival {
    /// Whether there is something to take that was not there before: the connection is to be told.
    pub(crate) is_new: bool,
    /// What is not for this consumer any more and goes back.
    pub(crate) back: Option<SeqRange>,
}

impl Inbox {
    /// Gives up what the client was not handed.
    fn clear(&mut self) -> Vec<SeqRange> {
        self.held_up = 0;
        self.share.iter_mut().for_each(CreditShare::give_unspent_back);
        self.deliveries.drain(..).map(|delivery| positions(&delivery)).collect()
    }

    /// How many messages at the front of a delivery of a stream are here already, or were.
    fn n_duplicates(&self, delivery: &Delivery) -> u32 {
        let last = self.deliveries.back().map(|last| positions(last).end().index());
        let Some(next) = last.or(self.next).filter(|_| delivery.from_stream) else { return 0 };
        let again = next.saturating_sub(delivery.first_seq.index());
        u32::try_from(again).unwrap_or(u32::MAX).min(delivery.n)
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
        let share = spec.channel_credit.clone().filter(|_| !spec.no_ack);
        let share = share.map(|credit| CreditShare::new(credit, spec.id, 0));
        let inbox = Inbox { share, next, ..Inbox::default() };
        Self { queue, queue_name, spec, handle, inbox: Mutex::new(inbox) }
    }

    /// One that consumed from this node's own queue until now.
    pub(crate) fn from_local(
        queue: (QueueId, Arc<str>),
        spec: ConsumerSpec,
        handle: Arc<ConnectionHandle>,
        was_active: bool,
    ) -> Self {
        let mut consumer = Self::new(queue, spec, handle);
        let inbox = consumer.inbox.get_mut();
        (inbox.announced, inbox.was_active) = (true, was_active);
        consumer
    }

    /// Its leader has taken it, and says where in a stream it begins.
    pub(crate) fn start_at(&self, offset: Option<u64>) {
        let mut inbox = self.inbox.lock();
        inbox.next = inbox.next.or(offset);
    }

    /// What the leader has to know of it.
    pub(crate) fn remote_spec(&self) -> RemoteConsumerSpec {
        let spec = &self.spec;
        let next = self.inbox.lock().next;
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
            arguments: spec.arguments.clone(),
            user: Arc::clone(&spec.user),
        }
    }

    /// What the queue here has to know of it, when this node begins to lead.
    pub(crate) fn local_spec(&self) -> ConsumerSpec {
        let inbox = self.inbox.lock();
        let channel_credit = inbox.share.as_ref().map(|share| Arc::clone(&share.credit));
        let mut spec = ConsumerSpec { channel_credit, ..self.spec.clone() };
        if let Some(next) = inbox.next {
            spec.read.from = StreamOffset::At(next);
        }
        spec
    }

    /// From now on deliveries of this node are taken. What another one has sent and the client has not been handed is
    /// given up: it is delivered again.
    pub(crate) fn attach(&self, to: Option<NodeId>) {
        let mut inbox = self.inbox.lock();
        inbox.leader = to;
        inbox.clear();
        inbox.passed = 0;
    }

    /// The leader to which it has been made known.
    pub(crate) fn attached_to(&self) -> Option<NodeId> {
        self.inbox.lock().leader
    }

    /// Notes that its client knows that it consumes; says whether it did so before.
    pub(crate) fn mark_announced(&self) -> bool {
        std::mem::replace(&mut self.inbox.lock().announced, true)
    }

    /// Whether its client knows that it consumes.
    pub(crate) fn is_announced(&self) -> bool {
        self.inbox.lock().announced
    }

    /// Whether it is to be cancelled when its queue has another leader.
    // rabbitmq: x-cancel-on-ha-failover
    pub(crate) fn leaves_on_failover(&self) -> bool {
        self.spec.arguments.get("x-cancel-on-ha-failover").and_then(|v| v.as_bool()) == Some(true)
    }

    /// Takes in what the leader `from` has sent.
    pub(crate) fn arrived(&self, from: NodeId, mut delivery: Delivery) -> Arrival {
        let mut inbox = self.inbox.lock();
        let all = positions(&delivery);
        if inbox.cancelled || inbox.leader != Some(from) {
            return Arrival { is_new: false, back: Some(all) };
        }
        // A stream begins where it was when the leader was asked, and it may have been asked twice.
        let again = inbox.n_duplicates(&delivery);
        let back = (again > 0).then_some(SeqRange { n: again, ..all });
        if again == delivery.n {
            return Arrival { is_new: false, back };
        }
        delivery.skip(again);
        inbox.deliveries.push_back(delivery);
        inbox.was_active = true;
        Arrival { is_new: true, back }
    }

    /// Takes the oldest of what has come for the client, as far as the budget and the channel's credit go.
    pub(crate) fn take(&self, budget: Budget, out: &mut Vec<Delivery>) -> TakeOutcome {
        let mut inbox = self.inbox.lock();
        let inbox = &mut *inbox;
        let mut taken = TakeOutcome { leader: inbox.leader, ..TakeOutcome::default() };
        let Some(front) = inbox.deliveries.front_mut() else { return taken };
        let fits = front.n.min(budget.records);
        let fits = front.block.fill(front.first..front.first + fits, u64::from(budget.bytes));
        let n = inbox.share.as_mut().map_or(fits, |share| share.spend(fits));
        let part = Delivery { n, ..front.clone() };
        front.skip(n);
        if front.n == 0 {
            inbox.deliveries.pop_front();
        } else if n < fits {
            taken.is_held_up = inbox.held_up == 0;
            inbox.held_up += 1;
        } else {
            taken.more = true;
        }
        if n == 0 {
            return taken;
        }
        inbox.passed += weight(&part);
        let range = positions(&part);
        if part.from_stream {
            inbox.next = Some(range.end().index());
        }
        if self.spec.no_ack {
            taken.ack = Some(range);
        } else {
            inbox.unacked.insert(row(range));
        }
        out.push(part);
        if inbox.passed >= ROOM_BYTES / 2 {
            taken.room = Some(std::mem::take(&mut inbox.passed));
        }
        taken
    }

    /// The limit that it shares with the others of its channel, if it does; 0 is none.
    pub(crate) fn channel_limit(&self) -> Option<u32> {
        self.inbox.lock().share.as_ref().map(|share| share.credit.limit())
    }

    /// Whether something waits for that limit.
    pub(crate) fn is_held_up(&self) -> bool {
        self.inbox.lock().held_up > 0
    }

    /// The channel's credit may have grown, and is taken for what waits: how often the connection is to come and take.
    pub(crate) fn take_held_up(&self) -> u32 {
        let Inbox { deliveries, held_up, share, .. } = &mut *self.inbox.lock();
        let waiting = deliveries.iter().map(|delivery| delivery.n).sum();
        let goes_on = share.as_mut().is_some_and(|share| share.reserve(waiting) > 0);
        if goes_on { std::mem::take(held_up) } else { 0 }
    }

    /// Gives up what `leader` has sent, if it waits for the channel's limit: which messages, and their [`weight`].
    pub(crate) fn recall(&self, leader: NodeId) -> Option<(Vec<SeqRange>, u64)> {
        let mut inbox = self.inbox.lock();
        let bytes = inbox.deliveries.iter().map(weight).sum();
        (inbox.held_up > 0 && inbox.leader == Some(leader)).then(|| (inbox.clear(), bytes))
    }

    /// Shares the credit of its channel from now on.
    pub(crate) fn share(&self, credit: Arc<ChannelCredit>) {
        let mut inbox = self.inbox.lock();
        if inbox.share.is_none() && !self.spec.no_ack {
            let out = u32::try_from(inbox.unacked.len()).unwrap_or(u32::MAX);
            inbox.share = Some(CreditShare::new(credit, self.spec.id, out));
        }
    }

    /// Its client has settled messages. Says whether nothing of it is left.
    pub(crate) fn settled(&self, range: SeqRange) -> bool {
        let mut inbox = self.inbox.lock();
        inbox.unacked.remove(row(range));
        // A client may have a message twice, of two leaders: `out` has it once.
        let n = if inbox.unacked.is_empty() { u32::MAX } else { range.n };
        inbox.share.iter_mut().for_each(|share| share.give_back(n));
        inbox.cancelled && inbox.unacked.is_empty()
    }

    /// What its client has and has not settled. It does not hear of these again, so they take none of the channel's credit.
    pub(crate) fn release_unacked(&self) -> Vec<SeqRange> {
        let mut inbox = self.inbox.lock();
        inbox.share.iter_mut().for_each(|share| share.give_back(u32::MAX));
        ranges_of(&inbox.unacked)
    }

    /// The messages that its client holds unacknowledged.
    pub(crate) fn held(&self) -> Vec<SeqRange> {
        ranges_of(&self.inbox.lock().unacked)
    }

    /// Whether a leader has served it.
    pub(crate) fn was_active(&self) -> bool {
        self.inbox.lock().was_active
    }

    /// Detaches it from any node but `leader`, and returns the messages of that node that never
    /// reached the client.
    pub(crate) fn detach_unless(&self, leader: Option<NodeId>) -> Vec<SeqRange> {
        let mut inbox = self.inbox.lock();
        let at = inbox.leader.take_if(|at| Some(*at) != leader);
        at.map(|_| inbox.clear()).unwrap_or_default()
    }

    /// It is cancelled. What never reached the client, and whether nothing of it is left.
    pub(crate) fn cancel(&self) -> (Vec<SeqRange>, bool) {
        let mut inbox = self.inbox.lock();
        inbox.cancelled = true;
        (inbox.clear(), inbox.unacked.is_empty())
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.inbox.lock().cancelled
    }
}

fn positions(delivery: &Delivery) -> SeqRange {
    SeqRange { first: delivery.first_seq, n: delivery.n }
}

/// What a delivery counts for while it is on its way.
pub(crate) fn weight(delivery: &Delivery) -> u64 {
    let Delivery { first, n, .. } = *delivery;
    delivery_weight(n, delivery.block.body_bytes(first..first + n))
}

/// The delivery that the leader has sent; `None` if it is no such thing.
pub(crate) fn decode_delivery(
    to: leveret_engine::ConsumerId,
    messages: &DeliveryBatch,
) -> Option<Delivery> {
    let block = Arc::new(Block::unpack(&messages.block).ok()?);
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
