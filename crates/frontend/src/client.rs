//! Protocol-neutral state of one client connection: identity, counters and pending settlements.

use std::sync::Arc;

use leveret_model::auth::Decisions;
use leveret_model::{
    ChannelKey, ConnectionId, ConsumerId, QueueId, Routed, SeqRange, Settle, Settlement, Timestamp,
    User,
};

use crate::broker::{Answer, Broker, Call};
use crate::config::Peer;
use crate::deferred::Deferred;
use crate::info::ConnectionCounters;
use crate::interceptors::StampBuffers;
use crate::limits::DECISIONS_CACHED_MS;
use crate::reuse::KEPT_BYTES_MAX;
use crate::turn_budget::TurnBudget;

/// The state that all channels of a connection share, whatever its protocol.
#[derive(Debug)]
pub struct ClientState {
    /// The connection's id.
    pub id: ConnectionId,
    /// The remote end of the connection.
    pub peer: Peer,
    /// The user, once authenticated.
    pub user: Option<Arc<User>>,
    /// The user's name; empty before authentication.
    pub user_name: Arc<str>,
    /// The vhost; empty until the client opens one.
    pub vhost: Arc<str>,
    /// The value of `{client_id}` in topic permissions, if the protocol has one.
    #[doc(hidden)]
    pub client_id: Option<Arc<str>>,
    /// The connection's counters, except `routed`; read them with [`Self::counters`].
    pub counters: ConnectionCounters,
    /// Limits the routed messages per turn.
    pub budget: TurnBudget,
    /// The number of publishes, over all channels, that wait for a publisher confirm.
    pub(crate) unconfirmed: u64,
    /// Unanswered [`Call::Get`] requests of channels that have closed.
    abandoned_gets: Vec<(ChannelKey, QueueId)>,
    /// The latest settlement, buffered because the next one may extend it.
    pending_settle: Option<(QueueId, Settle)>,
    /// Boxed, because it is moved out while in use.
    scratch: Option<Box<Scratch>>,
    /// Exists only if the node has interceptors.
    pub(crate) stamp_buffers: Option<Box<StampBuffers>>,
    /// When the cached decisions of the user's external backend expire.
    decisions_deadline: Option<Timestamp>,
    /// Whether those decisions belong to an HTTP request, which is one operation until it ends.
    pub(crate) shares_decisions: bool,
}

impl ClientState {
    /// Creates the state of a client that has not authenticated yet.
    #[must_use]
    pub fn new(id: ConnectionId, peer: Peer) -> Self {
        Self {
            id,
            peer,
            user: None,
            user_name: Arc::from(""),
            vhost: Arc::from(""),
            client_id: None,
            counters: ConnectionCounters::default(),
            budget: TurnBudget::default(),
            unconfirmed: 0,
            abandoned_gets: Vec::new(),
            pending_settle: None,
            scratch: None,
            stamp_buffers: None,
            decisions_deadline: None,
            shares_decisions: false,
        }
    }

    /// Records the authenticated user.
    pub fn set_user(&mut self, user: Arc<User>) {
        self.user_name = user.name.clone();
        self.user = Some(user);
    }

    /// Returns the channel key for calls that the connection itself makes.
    #[must_use]
    pub fn key(&self) -> ChannelKey {
        ChannelKey { connection: self.id, number: 0, incarnation: 0 }
    }

    /// Returns when the user's token expires, if the user logged in with one.
    #[must_use]
    pub fn token_deadline(&self) -> Option<Timestamp> {
        self.user.as_ref()?.expires_at()
    }

    /// Returns the decisions of the external backend that authorises the user, if one does.
    #[must_use]
    pub fn decisions(&self) -> Option<&Arc<Decisions>> {
        self.user.as_ref()?.decisions()
    }

    /// Starts asking the user's external backend for the permissions that a failed operation of
    /// `channel` lacked. Returns `None` if the failure is final. Otherwise repeat the operation as
    /// soon as the result is ready, and call [`Self::end_inquiry`] after its last attempt.
    pub fn inquire<B: Broker>(&self, channel: ChannelKey, broker: &B) -> Option<Deferred<()>> {
        Some(Deferred::new(self.decisions()?.inquire()?, broker.waker(channel)))
    }

    /// Caches the permissions that the backend granted for an operation.
    pub fn end_inquiry(&mut self, now: Timestamp) {
        if let Some(decisions) = self.decisions()
            && !self.shares_decisions
        {
            decisions.end_operation();
            self.decisions_deadline.get_or_insert_with(|| now.plus(DECISIONS_CACHED_MS));
        }
    }

    /// Returns when [`Self::expire_decisions`] is due.
    #[must_use]
    pub fn decisions_deadline(&self) -> Option<Timestamp> {
        self.decisions_deadline
    }

    /// Discards the cached permissions if they are due. Returns whether it did; the channels must
    /// then clear their routes.
    pub fn expire_decisions(&mut self, now: Timestamp) -> bool {
        let is_due = self.decisions_deadline.take_if(|at| now >= *at).is_some();
        if is_due && let Some(decisions) = self.decisions() {
            decisions.clear_cache();
        }
        is_due
    }

    /// Returns a copy of the connection's counters.
    #[inline]
    #[must_use]
    pub fn counters(&self) -> ConnectionCounters {
        ConnectionCounters { routed: self.budget.routed(), ..self.counters }
    }

    /// Returns whether the unconfirmed publishes have reached the limit at which reading stops.
    #[inline]
    #[must_use]
    pub fn has_too_many_unconfirmed(&self) -> bool {
        self.unconfirmed >= crate::limits::UNCONFIRMED_MAX
    }

    /// Calls the node, after flushing the pending settlement so that the two stay in order.
    pub fn call<B: Broker>(
        &mut self,
        channel: ChannelKey,
        call: impl Into<Call>,
        broker: &mut B,
    ) -> Option<Answer> {
        self.flush_settles(broker);
        broker.call(channel, call.into())
    }

    /// Settles a range of deliveries. Adjacent ranges are merged before they reach the node, so
    /// [`Self::flush_settles`] must be called before the turn ends.
    #[inline]
    pub fn settle<B: Broker>(
        &mut self,
        queue: QueueId,
        consumer: Option<ConsumerId>,
        range: SeqRange,
        how: Settlement,
        broker: &mut B,
    ) {
        self.merge_settle(queue, Settle { consumer, range, how }, broker);
    }

    /// Like [`Self::settle`]. Returns whether the settlement has extended the pending one.
    #[inline]
    pub(crate) fn merge_settle<B: Broker>(
        &mut self,
        queue: QueueId,
        Settle { consumer, range, how }: Settle,
        broker: &mut B,
    ) -> bool {
        if let Some((last_queue, last)) = &mut self.pending_settle
            && *last_queue == queue
            && last.consumer == consumer
            && last.how == how
            && last.range.end() == range.first
            && let Some(n) = last.range.n.checked_add(range.n)
        {
            last.range.n = n;
            return true;
        }
        self.flush_settles(broker);
        self.pending_settle = Some((queue, Settle { consumer, range, how }));
        false
    }

    /// Passes the pending settlement to the node.
    #[inline]
    pub fn flush_settles<B: Broker>(&mut self, broker: &mut B) {
        if self.pending_settle.is_some()
            && let Some((queue, settle)) = self.pending_settle.take()
        {
            broker.settle(queue, settle);
        }
    }

    /// Records that `channel` closed while its [`Call::Get`] on `queue` was unanswered.
    pub fn abandon_get(&mut self, channel: ChannelKey, queue: QueueId) {
        self.abandoned_gets.push((channel, queue));
    }

    /// If `answer` belongs to an abandoned get, requeues its message and returns `true`.
    pub fn requeue_abandoned<B: Broker>(
        &mut self,
        channel: ChannelKey,
        answer: &Answer,
        broker: &mut B,
    ) -> bool {
        let Answer::Got(result) = answer else { return false };
        let Some(at) = self.abandoned_gets.iter().position(|(key, _)| *key == channel) else {
            return false;
        };
        let (_, queue) = self.abandoned_gets.swap_remove(at);
        if let Ok(Some((delivery, _))) = result {
            let range = SeqRange { first: delivery.first_seq, n: delivery.n };
            self.settle(queue, None, range, Settlement::Requeue, broker);
        }
        true
    }

    /// Takes the routing buffers, allocating them on first use. Pair with [`Self::put_scratch`].
    pub(crate) fn take_scratch<B: Broker>(&mut self, broker: &mut B) -> Box<Scratch> {
        self.scratch.take().unwrap_or_else(|| Box::new(Scratch::new(broker.random())))
    }

    /// Keeps the buffers for the next publish, unless this one has made them large.
    pub(crate) fn put_scratch(&mut self, scratch: Box<Scratch>) {
        if scratch.is_small() {
            self.scratch = Some(scratch);
        }
    }
}

/// Buffers that a connection reuses for routing and rewriting. They carry no message data from one
/// publish to the next.
#[derive(Debug)]
pub(crate) struct Scratch {
    pub(crate) routed: Routed,
    pub(crate) properties: Vec<u8>,
    pub(crate) headers: Vec<u8>,
    pub(crate) address: Vec<u8>,
}

impl Scratch {
    /// Creates empty buffers. `random` seeds the exchanges that route at random.
    pub(crate) fn new(random: [u8; 16]) -> Self {
        let seed = random.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        Self {
            routed: Routed::new(seed),
            properties: Vec::new(),
            headers: Vec::new(),
            address: Vec::new(),
        }
    }

    fn is_small(&self) -> bool {
        let rewritten = self.properties.capacity() + self.headers.capacity();
        let bytes = rewritten + self.address.capacity() + size_of_val(self.routed.queues());
        bytes <= KEPT_BYTES_MAX && self.routed.copies().is_empty()
    }
}
