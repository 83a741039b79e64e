//! The [`Broker`] trait, through which a connection calls the node, and the [`Event`]s that the
//! node sends back. Every call may be answered immediately or asynchronously.

use std::ops::Deref;
use std::sync::Arc;
use std::task::Waker;

use leveret_codec::ReplyCode;
use leveret_model::auth::{LoginClient, LoginRequest, LoginResult};
use leveret_model::command::Outcome;
use leveret_model::drops::DropCause;
use leveret_model::exchange::ExchangeCounters;
use leveret_model::record::sections::Sections;
use leveret_model::topology::{RouteVersions, Vhost};
use leveret_model::view::BoxFuture;
use leveret_model::{
    Annotation, AuthError, Block, BrokerError, ChannelCredit, ChannelKey, Command, Confirm,
    ConsumerId, ConsumerSpec, Delivery, Exchange, HandOver, NewRecord, QueueDeclare, QueueId,
    QueueMeta, Record, RouteDecision, Routed, Seq, Settle, Timestamp, Topology, TraceContext,
    TraceSampler, User,
};

use crate::client::ClientState;
use crate::error::ChannelException;
use crate::extension::Request;
use crate::info::{ConnectionInfo, FlowsInfo};

/// The node's interface to one connection. No method blocks.
///
/// # Contract
/// - The node may buffer [`publish`](Broker::publish) and [`settle`](Broker::settle) until the
///   connection's turn ends or until the next [`call`](Broker::call), whichever comes first. The
///   publishes of a batch reach their queues before its settlements.
/// - The calls of one channel are answered in order. An asynchronous answer arrives as
///   [`Event::Answer`] with the channel's key, before any delivery that results from it.
/// - Publishes and settlements for a deleted queue are ignored; such a publish is confirmed.
pub trait Broker {
    /// A read guard of the topology.
    type Guard<'a>: Deref<Target = Topology>
    where
        Self: 'a;

    /// Returns the current topology. The guard must be dropped before any `&mut self` method is
    /// called.
    fn topology(&self) -> Self::Guard<'_>;

    /// Authenticates a client.
    ///
    /// # Errors
    /// Authentication failed. The reason is for the log and is not sent to the client.
    fn log_in(&self, login: &LoginRequest<'_>, now: Timestamp) -> Result<Arc<User>, AuthError>;

    /// Authenticates a client through the configured backends. Drive the result with
    /// [`Deferred`](crate::Deferred). Defaults to [`log_in`](Broker::log_in).
    fn authenticate(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        Box::pin(std::future::ready(self.log_in(login, now).map_err(Into::into)))
    }

    /// Like [`authenticate`](Broker::authenticate), for a client that has an id.
    #[doc(hidden)]
    fn authenticate_client(
        &self,
        login: &LoginRequest<'_>,
        _client: LoginClient,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        self.authenticate(login, now)
    }

    /// Applies the limit on failed logins to a signature that the protocol has verified itself, and
    /// counts it as one unless it `is_valid`. The user of `login` is the name of the key.
    ///
    /// # Errors
    /// The key is locked out at this address. The client must not learn whether it was valid.
    #[doc(hidden)]
    fn screen_signature(
        &self,
        _login: &LoginRequest<'_>,
        _is_valid: bool,
        _now: Timestamp,
    ) -> Result<(), AuthError> {
        Ok(())
    }

    /// Names the connection's protocol with its version, such as `Web STOMP 1.2`, in place of
    /// [`Protocol::NAME`](crate::Protocol::NAME), and makes `info` known before the turn ends. Call
    /// it before [`authenticate`](Broker::authenticate), so that the login is counted and reported
    /// under that name. Only the first name has an effect.
    #[doc(hidden)]
    fn identify(&mut self, _protocol: &'static str, _info: ConnectionInfo) {}

    /// Returns a waker that sends [`Answer::Noted`] to `channel`. The default suits a node without
    /// external backends, whose futures are always ready.
    fn waker(&self, _channel: ChannelKey) -> Waker {
        Waker::noop().clone()
    }

    /// Returns a number that changes whenever a route or a permission may have changed. Lock-free.
    fn routing_version(&self) -> u64;

    /// Returns the topology's [`RouteVersions`], if [`routing_version`](Broker::routing_version) is
    /// the topology's. Without them, every change invalidates every cached route.
    fn route_versions(&self) -> Option<&RouteVersions> {
        None
    }

    /// Appends a message to a queue. If `confirm` holds a channel and a tag, the node reports that
    /// tag in an [`Event::Settled`], exactly once per queue.
    fn publish(
        &mut self,
        queue: QueueId,
        record: &NewRecord<'_>,
        confirm: Option<(ChannelKey, u64)>,
    );

    /// Gives the messages that are published from now on these extension sections. A protocol may
    /// create sections only from feature level 2 on. Kinds that are not carried are left out.
    ///
    /// # Panics
    /// If there are sections, and the implementation predates them.
    #[doc(hidden)]
    fn set_sections(&mut self, sections: Sections<'_>) {
        assert!(sections.is_empty(), "this broker cannot store extension sections");
    }

    /// Returns the sections that [`set_sections`](Broker::set_sections) has set.
    #[doc(hidden)]
    fn sections(&self) -> Sections<'_> {
        Sections::NONE
    }

    /// Asks a stateful exchange (deduplication, recent history) whether it routes this message.
    /// Called during routing.
    fn pass(&self, exchange: &Exchange, record: &NewRecord<'_>) -> RouteDecision;

    /// Like [`pass`](Broker::pass), for a node whose exchange state depends on the outcome of the
    /// publish. All exchanges on a message's route share one `screening`.
    fn screen(
        &self,
        exchange: &Exchange,
        record: &NewRecord<'_>,
        _screening: &mut Screening,
    ) -> RouteDecision {
        self.pass(exchange, record)
    }

    /// Tracks the outcome of a message that was given a [`Screening::ticket`]. Must be called after
    /// routing such a message.
    ///
    /// Returns the confirm to pass to [`publish`](Broker::publish) for each of the `n_queues`
    /// queues. The node reports `confirm` in an [`Event::Settled`] exactly once, regardless of the
    /// number of queues.
    fn track(
        &mut self,
        _ticket: u64,
        _n_queues: usize,
        confirm: Option<(ChannelKey, u64)>,
    ) -> Option<(ChannelKey, u64)> {
        confirm
    }

    /// Reports that a message published to `exchange` reached no queue and is not returned.
    fn dropped(&mut self, _vhost: &Arc<str>, _exchange: &[u8], _cause: DropCause) {}

    /// Like [`dropped`](Broker::dropped), which it calls by default, with the message itself.
    #[doc(hidden)]
    fn dropped_message(
        &mut self,
        vhost: &Arc<str>,
        exchange: &[u8],
        _record: &NewRecord<'_>,
        cause: DropCause,
    ) {
        self.dropped(vhost, exchange, cause);
    }

    /// Reports that an error has closed a channel, for the log.
    fn channel_failed(&mut self, _exception: &ChannelException<'_>) {}

    /// Returns the shared counters of an exchange. They are valid until the exchange is deleted.
    fn exchange_counters(&self, vhost: &Arc<str>, exchange: &Exchange) -> Arc<ExchangeCounters>;

    /// Copies a message to the vhost's firehose. Called only while the firehose is enabled.
    // rabbitmq: rabbit_trace
    fn tap(&mut self, tap: &Tap<'_>);

    /// Shows a routed message to the live tails of the exchanges that it has passed. Returns
    /// whether there are any; its route must then not be cached.
    #[doc(hidden)]
    fn tail(&self, _vhost: &Vhost, _routed: &Routed, _record: &NewRecord<'_>) -> bool {
        false
    }

    /// Reports the final counters of a closing channel that has published.
    #[doc(hidden)]
    fn publisher_closed(&mut self, _client: &ClientState, _channel: ChannelKey, _: &FlowsInfo) {}

    /// Returns the sampler that selects the distributed traces to record. Lock-free.
    fn followed(&self) -> TraceSampler;

    /// Records a span for a message that belongs to a sampled trace.
    fn follow(&mut self, context: TraceContext, tap: &Tap<'_>);

    /// Acknowledges, requeues or rejects delivered messages.
    fn settle(&mut self, queue: QueueId, settle: Settle);

    /// Returns whether [`annotate`](Broker::annotate) takes effect on every queue.
    fn supports_annotations(&self) -> bool {
        false
    }

    /// Annotates a delivered message. Its requeue or rejection must follow in the same turn, and
    /// reaches the queue after the annotation.
    fn annotate(&mut self, _queue: QueueId, _position: Seq, _annotation: Annotation) {}

    /// Asks a queue to prefer its other consumers to this one for `ms` milliseconds, or no longer
    /// if `ms` is 0; see `Queue::rest_consumer` of the engine. The request precedes later
    /// settlements, and is dropped if the queue's leader is unreachable.
    fn rest(&mut self, _queue: QueueId, _consumer: ConsumerId, _ms: u64) {}

    /// Returns whether the node is shutting down. The deliveries that it then takes back from its
    /// clients do not count as failed.
    fn is_shutting_down(&self) -> bool {
        false
    }

    /// Returns the header in which the broker names a message's sender, if it is configured to.
    /// Clients cannot set it.
    #[doc(hidden)]
    fn reserved_header(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether messages may have extension sections, which is from feature level 2 on.
    #[doc(hidden)]
    fn supports_sections(&self) -> bool {
        false
    }

    /// Returns the identity of this process in its cluster, or `None` on a standalone broker.
    #[doc(hidden)]
    fn process(&self) -> Option<NodeProcess> {
        None
    }

    /// Returns whether a process is a live member of this node's cluster.
    #[doc(hidden)]
    fn is_running(&self, _process: NodeProcess) -> bool {
        false
    }

    /// Returns the names of the nodes that have a queue, the leader's first, or none if it is only
    /// on this node and no cluster knows it.
    #[doc(hidden)]
    fn queue_nodes(&self, _queue: QueueId) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Returns the port that the client has connected to, or 0 for a client within the process.
    #[doc(hidden)]
    fn local_port(&self) -> u16 {
        0
    }

    /// Reports, for the metrics, that `n` deliveries have exceeded their visibility timeout.
    fn count_visibility_timeouts(&mut self, _n: u64) {}

    /// Sends a message to the direct reply-to consumer with this token. Returns `false` if the
    /// consumer is gone.
    fn reply(&mut self, token: &str, record: &NewRecord<'_>) -> bool;

    /// Returns whether the direct reply-to consumer with this token exists.
    fn reply_alive(&self, token: &str) -> bool;

    /// Registers a direct reply-to address for a channel and returns its unguessable token.
    fn open_reply(&mut self, channel: ChannelKey) -> Arc<str>;

    /// Removes the channel's direct reply-to address, if it has one.
    fn close_reply(&mut self, channel: ChannelKey);

    /// Sends a request that may involve the disk, another node or Raft. `None` means that the
    /// answer will arrive as an [`Event::Answer`].
    fn call(&mut self, channel: ChannelKey, call: Call) -> Option<Answer>;

    /// Sends a request that does not block the channel. It needs feature level 2.
    ///
    /// # Panics
    /// If the implementation predates requests.
    #[doc(hidden)]
    fn request(&mut self, _channel: ChannelKey, request: Request) {
        panic!("this broker cannot serve {request:?}");
    }

    /// Returns unguessable bytes for server-generated names.
    fn random(&mut self) -> [u8; 16];

    /// Returns a consumer id that has never been used.
    fn next_consumer_id(&mut self) -> ConsumerId;

    /// Runs one step of long work, such as cancelling very many consumers. Other clients are served
    /// meanwhile, and the step's effects are complete when this returns.
    fn run_step(&mut self, work: &mut dyn FnMut(&mut Self)) {
        work(self);
    }
}

/// One run of a cluster node, from its start to its end.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeProcess {
    /// The node's id.
    pub node: u64,
    /// The number under which the process has registered.
    pub incarnation: u64,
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
}

/// The observers that see messages in addition to their consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watchers {
    /// Whether the vhost's messages are copied to its firehose.
    pub firehose: bool,
    /// The sampler for distributed traces.
    pub traces: TraceSampler,
}

impl Watchers {
    /// Returns whether no observer is enabled.
    #[must_use]
    pub fn is_none(&self) -> bool {
        !self.firehose && self.traces.is_none()
    }
}

/// A published or delivered message, as reported to the firehose or to distributed tracing.
#[derive(Clone, Copy, Debug)]
pub struct Tap<'a> {
    /// The vhost.
    pub vhost: &'a str,
    /// The client's user.
    pub user: &'a str,
    /// The client's address and port.
    pub peer: &'a str,
    /// The channel's number.
    pub channel: u16,
    /// Whether the message was published or delivered.
    pub event: TapEvent<'a>,
    /// The message.
    pub record: Record<'a>,
}

/// The point at which a message is observed.
#[derive(Clone, Copy, Debug)]
pub enum TapEvent<'a> {
    /// The message was published and routed to these queues.
    Published(&'a [QueueId]),
    /// The message is being delivered.
    Delivered {
        /// The source queue.
        queue: QueueId,
        /// Whether the message was delivered before.
        redelivered: bool,
    },
}

/// A request from a connection to the node. Unless stated otherwise, the channel processes no
/// further input until the [`Answer`] arrives.
#[derive(Clone, Debug)]
pub enum Call {
    /// `connection.open`: checks the connection limits of the node, the vhost and the user.
    /// Answered by [`Answer::Opened`].
    Open {
        /// The vhost, which exists.
        vhost: Arc<str>,
        /// The authenticated user.
        user: Arc<str>,
    },
    /// `channel.open`: checks the channel limits of the user and the node. Answered by
    /// [`Answer::Opened`].
    OpenChannel {
        /// The user.
        user: Arc<str>,
    },
    /// Releases a closed channel from the limits. The caller does not wait for an answer.
    CloseChannel {
        /// The user.
        user: Arc<str>,
        /// The number of consumers that the channel had when it closed.
        consumers: u32,
    },
    /// A topology change. Answered by [`Answer::Applied`].
    Command(Command),
    /// A non-passive `queue.declare`. Answered by [`Answer::Declared`].
    DeclareQueue(QueueDeclare),
    /// `queue.delete` of a queue that exists. Answered by [`Answer::Deleted`].
    DeleteQueue {
        /// The queue.
        queue: Arc<QueueMeta>,
        /// Fail if the queue has consumers.
        if_unused: bool,
        /// Fail if the queue has ready messages.
        if_empty: bool,
    },
    /// `basic.consume`. Answered by [`Answer::Consuming`].
    Consume {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        spec: ConsumerSpec,
    },
    /// Cancels a consumer, for `basic.cancel` or a closing channel. Answered by
    /// [`Answer::Cancelled`].
    Cancel {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// When the next single active consumer takes over.
        hand_over: HandOver,
    },
    /// `basic.get`. Answered by [`Answer::Got`].
    Get {
        /// The queue.
        queue: QueueId,
        /// Whether the node acknowledges the message as it returns it.
        no_ack: bool,
    },
    /// `queue.purge`. Answered by [`Answer::Purged`].
    Purge {
        /// The queue.
        queue: QueueId,
    },
    /// A passive `queue.declare`: reads the counts of an existing queue and restarts its
    /// `x-expires` timer. Answered by [`Answer::Counts`].
    Counts {
        /// The queue.
        queue: QueueId,
    },
    /// Puts an existing consumer under its channel's global prefetch. The caller does not wait for
    /// an answer.
    ShareCredit {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The channel's shared credit.
        credit: Arc<ChannelCredit>,
    },
    /// Notifies a queue that the channel credit of its consumer may have increased. The caller does
    /// not wait for an answer.
    Credit {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
    },
}

/// The answer to a [`Call`].
#[derive(Debug)]
pub enum Answer {
    /// Answers [`Call::Open`] and [`Call::OpenChannel`].
    Opened(Result<(), BrokerError>),
    /// Answers [`Call::Command`].
    Applied(Result<Outcome, BrokerError>),
    /// Answers [`Call::DeclareQueue`].
    Declared(Result<Declared, BrokerError>),
    /// Answers [`Call::DeleteQueue`] with the number of ready messages deleted.
    Deleted(Result<u64, BrokerError>),
    /// Answers [`Call::Consume`].
    Consuming(Result<(), BrokerError>),
    /// Answers [`Call::Cancel`] with the remaining deliveries. They are sent before cancel-ok,
    /// unless the channel is closing.
    Cancelled(Vec<Delivery>),
    /// Answers [`Call::Get`] with the message and the number of ready messages left, or `None` if
    /// the queue is empty.
    Got(Result<Option<(Delivery, u64)>, BrokerError>),
    /// Answers [`Call::Purge`] with the number of messages removed.
    Purged(Result<u64, BrokerError>),
    /// Answers [`Call::Counts`]; `None` if the queue was deleted in the meantime.
    Counts(Result<Option<Counts>, BrokerError>),
    /// The optional answer to [`Call::CloseChannel`], [`Call::ShareCredit`] and [`Call::Credit`].
    /// Also sent by a [`Broker::waker`].
    Noted,
}

/// The result of [`Call::DeclareQueue`].
#[derive(Clone, Debug)]
pub struct Declared {
    /// The new or existing queue.
    pub queue: Arc<QueueMeta>,
    /// The number of ready messages.
    pub ready: u64,
    /// The number of consumers.
    pub consumers: u32,
}

/// The counts in `queue.declare-ok`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of ready messages.
    pub ready: u64,
    /// The number of consumers.
    pub consumers: u32,
}

/// An asynchronous notification from the node to a connection.
#[derive(Debug)]
pub enum Event {
    /// The answer to a call that was not answered immediately.
    Answer {
        /// The channel that made the call.
        channel: ChannelKey,
        /// The answer.
        answer: Answer,
    },
    /// A queue has accepted or rejected a run of publishes; the source of publisher confirms.
    Settled(Confirm),
    /// The broker cancelled a consumer because its queue is gone.
    Cancelled {
        /// The consumer's channel.
        channel: ChannelKey,
        /// The consumer.
        consumer: ConsumerId,
    },
    /// Messages for the direct reply-to consumer of a channel.
    Reply {
        /// The channel.
        channel: ChannelKey,
        /// The messages.
        block: Block,
    },
    /// A resource alarm was raised, with the reason to report to publishers, such as `low on
    /// memory`. `None` means that it has cleared.
    Alarm(Option<Arc<str>>),
    /// The node closes the connection, for example for an operator, a shutdown, or a deleted vhost
    /// or user. Build it with [`Event::close`] and read it with [`Event::close_reason`].
    Close {
        /// The AMQP 0-9-1 reply code, usually 320.
        code: ReplyCode,
        /// The explanation, without the name of the code.
        text: String,
    },
}

impl Event {
    /// Creates an [`Event::Close`] from a protocol-neutral reason.
    #[must_use]
    pub fn close(reason: CloseReason, text: impl Into<String>) -> Self {
        Self::Close { code: reason.reply_code(), text: text.into() }
    }

    /// Creates an [`Event::Close`] with [`CloseReason::Forced`].
    #[must_use]
    pub fn forced_close(text: impl Into<String>) -> Self {
        Self::close(CloseReason::Forced, text)
    }

    /// Returns the reason of an [`Event::Close`], or `None` for any other event.
    #[must_use]
    pub fn close_reason(&self) -> Option<CloseReason> {
        let Self::Close { code, .. } = self else { return None };
        Some(match *code {
            ReplyCode::CONNECTION_FORCED => CloseReason::Forced,
            code => CloseReason::Error(code),
        })
    }
}

/// The reason why the node closes a connection. Each protocol maps it to its own error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloseReason {
    /// The client is not at fault: an operator closed the connection, the node is shutting down, or
    /// the vhost or user was deleted.
    Forced,
    /// A broker error, classified by its [`BrokerError::reply_code`].
    Error(ReplyCode),
}

impl CloseReason {
    /// Returns the AMQP 0-9-1 reply code for this reason.
    #[must_use]
    pub fn reply_code(self) -> ReplyCode {
        match self {
            Self::Forced => ReplyCode::CONNECTION_FORCED,
            Self::Error(code) => code,
        }
    }
}
