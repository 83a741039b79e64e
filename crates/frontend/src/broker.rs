//! The [`Broker`] trait, through which a connection calls the node.

mod call;
mod event;
mod fan_out;
mod renamed;
mod report;

use std::ops::Deref;
use std::sync::Arc;
use std::task::Waker;

use leveret_model::auth::{LoginClient, LoginRequest, LoginResult};
use leveret_model::drops::DropCause;
use leveret_model::exchange::ExchangeCounters;
use leveret_model::queue::lookup::{Demand, Found, Lookup, LookupError};
use leveret_model::queue::tracking::{StreamCall, StreamError};
use leveret_model::record::sections::Sections;
use leveret_model::topology::{RouteVersions, Vhost};
use leveret_model::view::BoxFuture;
use leveret_model::{
    Annotation, AuthError, BrokerError, ChannelKey, ConsumerId, Exchange, NewRecord, QueueId,
    RouteDecision, Routed, Seq, Settle, Timestamp, Topology, TraceSampler,
};

use crate::environment::{Environment, NodeProcess};

pub use call::{Answer, Call, Counts, Declared};
pub use event::{Event, Unstored, UnstoredCause};
pub use fan_out::{FanOut, publish_copies};
pub use renamed::ReleasedMethods;
pub use report::{Report, Tap, TapEvent, Watchers};

/// The node's interface to one connection. No method blocks.
///
/// # Contract
/// - The node may buffer [`publish`](Broker::publish) and [`settle`](Broker::settle) until the
///   connection's turn ends or until the next [`call`](Broker::call) that depends on them. The
///   publishes of a batch reach their queues before its settlements.
/// - The calls of one channel are answered in order. An asynchronous answer arrives as
///   [`Event::Answer`] with the channel's key, before any delivery that results from it.
/// - A channel may have several topology changes under way if none depends on another. Their
///   answers come in any order.
/// - Publishes and settlements for a deleted queue are ignored; such a publish is confirmed.
#[doc(hidden)]
pub trait Broker: ReleasedMethods {
    /// A read guard of the topology.
    type Guard<'a>: Deref<Target = Topology>
    where
        Self: 'a;

    /// Returns the current topology. The guard must be dropped before any `&mut self` method is
    /// called.
    fn topology(&self) -> Self::Guard<'_>;

    /// Returns the state that all connections of the node share.
    fn environment(&self) -> &Environment;

    /// Passes on a fact for the log, the statistics or the traces.
    fn report(&mut self, report: Report<'_>);

    /// Authenticates a client through the configured backends; `client` is given if it has an id.
    /// Drive the result with [`Deferred`](crate::Deferred). The reason of a failure is for the log
    /// and is not sent to the client.
    fn authenticate(
        &self,
        login: &LoginRequest<'_>,
        client: Option<LoginClient>,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult>;

    /// Applies the limit on failed logins to a signature that the protocol has verified itself, and
    /// counts it as one unless it `is_valid`. The user of `login` is the name of the key.
    ///
    /// # Errors
    /// The key is locked out at this address. The client must not learn whether it was valid.
    fn screen_signature(
        &self,
        login: &LoginRequest<'_>,
        is_valid: bool,
        now: Timestamp,
    ) -> Result<(), AuthError>;

    /// Returns a waker that sends [`Answer::Noted`] to `channel`.
    fn waker(&self, channel: ChannelKey) -> Waker;

    /// Returns a number that changes whenever a route or a permission may have changed. Lock-free.
    fn routing_version(&self) -> u64;

    /// Returns the topology's [`RouteVersions`], if [`routing_version`](Broker::routing_version) is
    /// the topology's. Without them, every change invalidates every cached route.
    fn route_versions(&self) -> Option<&RouteVersions>;

    /// Appends a message to a queue. If `confirm` holds a channel and a tag, the node reports that
    /// tag in an [`Event::Settled`], exactly once per queue.
    fn publish(
        &mut self,
        queue: QueueId,
        record: &NewRecord<'_>,
        confirm: Option<(ChannelKey, u64)>,
    );

    /// Offers a message whose copies, of `bytes` in all, exceed a turn. Returns whether the node
    /// makes them in steps as it has room; otherwise the caller publishes it.
    #[doc(hidden)]
    fn defer_fan_out(&mut self, _fan_out: FanOut<'_>, _bytes: usize) -> bool {
        false
    }

    /// Returns whether such a message has yet to reach some queues. Buffered input must wait,
    /// because only publishes to those queues are kept from overtaking it.
    #[doc(hidden)]
    fn has_deferred_fan_out(&self) -> bool {
        false
    }

    /// Gives the messages that are published from now on these extension sections. A protocol may
    /// create sections only from feature level 2 on. The arrival time is left out.
    fn set_sections(&mut self, sections: Sections<'_>);

    /// Returns the sections that [`set_sections`](Broker::set_sections) has set.
    fn sections(&self) -> Sections<'_>;

    /// Asks a stateful exchange (deduplication, recent history) whether it routes this message.
    /// Called during routing. All exchanges on a message's route share one `screening`.
    fn screen(
        &self,
        exchange: &Exchange,
        record: &NewRecord<'_>,
        screening: &mut Screening,
    ) -> RouteDecision;

    /// Tracks the outcome of a message that was given a [`Screening::ticket`]. Must be called after
    /// routing such a message.
    ///
    /// Returns the confirm to pass to [`publish`](Broker::publish) for each of the `n_queues`
    /// queues. The node reports `confirm` in an [`Event::Settled`] exactly once, regardless of the
    /// number of queues.
    fn track(
        &mut self,
        ticket: u64,
        n_queues: usize,
        confirm: Option<(ChannelKey, u64)>,
    ) -> Option<(ChannelKey, u64)>;

    /// Returns the shared counters of an exchange. They are valid until the exchange is deleted.
    fn exchange_counters(&self, vhost: &Arc<str>, exchange: &Exchange) -> Arc<ExchangeCounters>;

    /// Shows a routed message to the live tails of the exchanges that it has passed. Returns
    /// whether there are any; its route must then not be cached.
    fn tail(&self, vhost: &Vhost, routed: &Routed, record: &NewRecord<'_>) -> bool;

    /// Returns the sampler that selects the distributed traces to record. Lock-free.
    fn followed(&self) -> TraceSampler;

    /// Acknowledges, requeues or rejects delivered messages.
    fn settle(&mut self, queue: QueueId, settle: Settle);

    /// Returns whether [`annotate`](Broker::annotate) takes effect on every queue.
    fn supports_annotations(&self) -> bool;

    /// Annotates a delivered message. Its requeue or rejection must follow in the same turn, and
    /// reaches the queue after the annotation.
    fn annotate(&mut self, queue: QueueId, position: Seq, annotation: Annotation);

    /// Asks a queue to prefer its other consumers to this one for `ms` milliseconds, or no longer
    /// if `ms` is 0; see `Queue::rest_consumer` of the engine. The request precedes later
    /// settlements, and is dropped if the queue's leader is unreachable.
    fn rest(&mut self, queue: QueueId, consumer: ConsumerId, ms: u64);

    /// Returns whether the node is shutting down. The deliveries that it then takes back from its
    /// clients do not count as failed.
    fn is_shutting_down(&self) -> bool;

    /// Returns the earliest time at which the client may have sent the current input, which is now
    /// unless that has had to wait. `None` below feature level 4, whose streams do not use it.
    fn input_time(&self) -> Option<Timestamp>;

    /// Returns the facts about the client's socket that only the node knows.
    fn socket(&self) -> SocketFacts;

    /// Sends a queue a [`Lookup::CheckRoom`](leveret_model::queue::lookup::Lookup::CheckRoom).
    /// `None` means that the result will arrive as an [`Event::Found`], whose ticket is the queue.
    fn check_room(
        &mut self,
        channel: ChannelKey,
        queue: QueueId,
        demand: Demand,
    ) -> Option<Result<Found, LookupError>>;

    /// Returns how many bytes a turn may add to queues. It is lower while the node has no room.
    fn turn_bytes_max(&self) -> usize;

    /// Asks for a later turn, for further publishes that exceed this one. An [`Event::Found`]
    /// begins it once the node has room. No input is read meanwhile. Returns `false` if the caller
    /// is to go on instead.
    fn await_turn(&mut self, channel: ChannelKey) -> bool;

    /// Like [`Self::await_turn`], for a turn in which a huge body of `bytes` is published. It waits
    /// as the upload of that body would.
    fn await_huge_turn(&mut self, channel: ChannelKey, _bytes: usize) -> bool {
        self.await_turn(channel)
    }

    /// Returns whether the client's close has to wait for publishes that the node holds back.
    /// `channel` then gets [`Event::next_turn`] repeatedly, the last time when the wait is over.
    #[doc(hidden)]
    fn delays_close(&mut self, _channel: ChannelKey) -> bool {
        false
    }

    /// Returns whether a queue has only this node's commit log, and has the connection's publishes.
    /// What the connection does to such queues reaches the disk in order.
    fn is_in_local_log(&mut self, queue: QueueId) -> bool;

    /// Returns whether a process is a live member of this node's cluster.
    fn is_running(&self, process: NodeProcess) -> bool;

    /// Returns the names of the nodes that have a queue, the leader's first, or none if it is only
    /// on this node and no cluster knows it.
    fn queue_nodes(&self, queue: QueueId) -> Vec<Arc<str>>;

    /// Sends a message to the direct reply-to consumer with this token. Returns `false` if the
    /// consumer is gone.
    fn reply(&mut self, token: &str, record: &NewRecord<'_>) -> bool;

    /// Returns whether the direct reply-to consumer with this token exists.
    fn reply_alive(&self, token: &str) -> bool;

    /// Registers a direct reply-to address for a channel and returns its unguessable token.
    fn open_reply(&mut self, channel: ChannelKey) -> Arc<str>;

    /// Removes the channel's direct reply-to address, if it has one.
    fn close_reply(&mut self, channel: ChannelKey);

    /// Sends a request, which may involve the disk, another node or Raft. `None` means that the
    /// answer will arrive as an [`Event::Answer`].
    fn call(&mut self, channel: ChannelKey, call: Call) -> Option<Answer>;

    /// Returns the body bytes of a queue's ready messages, if this node has the queue.
    fn ready_bytes(&self, queue: QueueId) -> Option<u64>;

    /// Returns unguessable bytes for server-generated names.
    fn random(&mut self) -> [u8; 16];

    /// Returns a consumer id that has never been used.
    fn next_consumer_id(&mut self) -> ConsumerId;

    /// Runs one step of long work, such as cancelling very many consumers. Other clients are served
    /// meanwhile, and the step's effects are complete when this returns.
    fn run_step(&mut self, work: &mut dyn FnMut(&mut Self));
}

/// The result of [`Broker::socket`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketFacts {
    /// The port that the client has connected to, or 0 for a client within the process.
    pub local_port: u16,
    /// Whether the client has left while its input had to wait, so that a later connection of it
    /// may have got ahead.
    pub is_overtaken: bool,
}

/// The decisions of the stateful exchanges on one message's route; see [`Broker::screen`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Screening {
    /// Set by the caller: the message is part of an open transaction, and no state may change.
    pub is_preview: bool,
    /// An exchange postponed its decision, so the message must be routed again at the commit.
    pub is_deferred: bool,
    /// An exchange suppressed the message as a duplicate.
    pub is_duplicate: bool,
    /// The node needs the outcome of the publish; see [`Broker::track`].
    pub ticket: Option<u64>,
}

impl Screening {
    /// Returns the cause to report if the message reaches no queue.
    #[must_use]
    pub fn drop_cause(&self) -> DropCause {
        if self.is_duplicate { DropCause::Duplicate } else { DropCause::Unroutable }
    }

    /// Returns how many responses the confirm of a message with `n_queues` target queues waits for.
    #[must_use]
    pub fn n_answers(&self, n_queues: usize) -> usize {
        if self.ticket.is_some() { 1 } else { n_queues }
    }

    /// Tells the node that the message reaches no queue after all.
    pub(crate) fn abandon(&self, broker: &mut impl Broker) {
        if let Some(ticket) = self.ticket {
            broker.track(ticket, 0, None);
        }
    }
}

/// Fails below the feature level of [`ask`].
pub(crate) fn check_level(broker: &impl Broker) -> Result<(), BrokerError> {
    if broker.environment().level.supports_send_ids() {
        return Ok(());
    }
    Err(BrokerError::Validation(StreamError::NeedsLevel3.to_string().into()))
}

/// Sends a request to a stream's leader. The result is one [`Event::Found`] with `ticket`.
pub fn ask(
    key: ChannelKey,
    ticket: u64,
    queue: QueueId,
    call: StreamCall,
    broker: &mut impl Broker,
) {
    broker.call(key, Call::Lookup { queue, ticket, lookup: Lookup::Stream(call) });
}
