//! The released [`Broker`] trait, and its adapters to and from [`contract::Broker`].

use std::ops::Deref;
use std::sync::{Arc, LazyLock};
use std::task::Waker;

use leveret_model::auth::{LoginClient, LoginRequest, LoginResult};
use leveret_model::drops::DropCause;
use leveret_model::exchange::ExchangeCounters;
use leveret_model::queue::lookup::{Demand, Found, LookupError};
use leveret_model::record::sections::Sections;
use leveret_model::topology::{RouteVersions, Vhost};
use leveret_model::view::BoxFuture;
use leveret_model::{
    Annotation, AuthError, ChannelKey, ConsumerId, Exchange, NewRecord, QueueId, RouteDecision,
    Routed, Seq, Settle, Timestamp, Topology, TraceContext, TraceSampler, User,
};

use super::Call;
#[cfg(doc)]
use super::Event;
use crate::broker::{ReleasedMethods, Report, SocketFacts};
use crate::environment::Environment;
use crate::{Answer, ChannelException, NodeProcess, Screening, Tap, contract, forward_methods};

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

    #[doc(hidden)]
    fn environment(&self) -> &Environment {
        static DEFAULT: LazyLock<Environment> = LazyLock::new(Environment::default);
        &DEFAULT
    }

    /// Passes a report to its released method, if it has one.
    #[doc(hidden)]
    fn report(&mut self, report: Report<'_>) {
        match report {
            Report::Dropped { vhost, exchange, cause, .. } => self.dropped(vhost, exchange, cause),
            Report::VisibilityTimeouts(n) => self.count_visibility_timeouts(n),
            Report::ChannelFailed(exception) => self.channel_failed(exception),
            Report::Firehose(tap) => self.tap(tap),
            Report::Span(context, tap) => self.follow(context, tap),
            _ => {}
        }
    }

    #[doc(hidden)]
    fn socket(&self) -> SocketFacts {
        SocketFacts::default()
    }

    #[doc(hidden)]
    fn input_time(&self) -> Option<Timestamp> {
        None
    }

    #[doc(hidden)]
    fn check_room(
        &mut self,
        _channel: ChannelKey,
        _queue: QueueId,
        _demand: Demand,
    ) -> Option<Result<Found, LookupError>> {
        Some(Ok(Found::Done))
    }

    #[doc(hidden)]
    fn is_in_local_log(&mut self, _queue: QueueId) -> bool {
        false
    }

    /// Returns whether a message has yet to reach some of its queues.
    #[doc(hidden)]
    fn has_deferred_fan_out(&self) -> bool {
        false
    }

    /// Returns how many bytes a turn may add to queues.
    #[doc(hidden)]
    fn turn_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Asks for a later turn, and returns whether it will come.
    #[doc(hidden)]
    fn await_turn(&mut self, _channel: ChannelKey) -> bool {
        false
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

    /// Like [`call`](Broker::call), for the product's calls.
    ///
    /// # Panics
    /// If the call has no released form.
    #[doc(hidden)]
    fn serve(&mut self, channel: ChannelKey, call: contract::Call) -> Option<Answer> {
        let Some(call) = Call::from_current(call) else {
            panic!("this broker serves only the released calls");
        };
        self.call(channel, call)
    }

    /// Returns unguessable bytes for server-generated names.
    fn random(&mut self) -> [u8; 16];

    /// Returns the body bytes of a queue's ready messages, if this node has the queue.
    #[doc(hidden)]
    fn ready_bytes(&self, _queue: QueueId) -> Option<u64> {
        None
    }

    /// Returns a consumer id that has never been used.
    fn next_consumer_id(&mut self) -> ConsumerId;

    /// Runs one step of long work, such as cancelling very many consumers. Other clients are served
    /// meanwhile, and the step's effects are complete when this returns.
    fn run_step(&mut self, work: &mut dyn FnMut(&mut Self)) {
        work(self);
    }
}

/// Forwards the methods that are equal in both traits.
macro_rules! forward_shared_methods {
    (|$this:ident| $target:expr) => {
        forward_methods! {
            |$this| $target;
            fn topology(&Self) -> Self::Guard<'_>;
            fn screen_signature(&Self, login: &LoginRequest<'_>, is_valid: bool, now: Timestamp)
                -> Result<(), AuthError>;
            fn environment(&Self) -> &Environment;
            fn report(&mut Self, report: Report<'_>);
            fn socket(&Self) -> SocketFacts;
            fn waker(&Self, channel: ChannelKey) -> Waker;
            fn routing_version(&Self) -> u64;
            fn route_versions(&Self) -> Option<&RouteVersions>;
            fn publish(
                &mut Self,
                queue: QueueId,
                record: &NewRecord<'_>,
                confirm: Option<(ChannelKey, u64)>
            );
            fn set_sections(&mut Self, sections: Sections<'_>);
            fn sections(&Self) -> Sections<'_>;
            fn screen(&Self, exchange: &Exchange, record: &NewRecord<'_>, screening: &mut Screening)
                -> RouteDecision;
            fn track(&mut Self, ticket: u64, n_queues: usize, confirm: Option<(ChannelKey, u64)>)
                -> Option<(ChannelKey, u64)>;
            fn exchange_counters(&Self, vhost: &Arc<str>, exchange: &Exchange)
                -> Arc<ExchangeCounters>;
            fn tail(&Self, vhost: &Vhost, routed: &Routed, record: &NewRecord<'_>) -> bool;
            fn followed(&Self) -> TraceSampler;
            fn settle(&mut Self, queue: QueueId, settle: Settle);
            fn supports_annotations(&Self) -> bool;
            fn annotate(&mut Self, queue: QueueId, position: Seq, annotation: Annotation);
            fn rest(&mut Self, queue: QueueId, consumer: ConsumerId, ms: u64);
            fn is_shutting_down(&Self) -> bool;
            fn input_time(&Self) -> Option<Timestamp>;
            fn check_room(&mut Self, channel: ChannelKey, queue: QueueId, demand: Demand)
                -> Option<Result<Found, LookupError>>;
            fn is_in_local_log(&mut Self, queue: QueueId) -> bool;
            fn has_deferred_fan_out(&Self) -> bool;
            fn turn_bytes_max(&Self) -> usize;
            fn await_turn(&mut Self, channel: ChannelKey) -> bool;
            fn is_running(&Self, process: NodeProcess) -> bool;
            fn queue_nodes(&Self, queue: QueueId) -> Vec<Arc<str>>;
            fn reply(&mut Self, token: &str, record: &NewRecord<'_>) -> bool;
            fn reply_alive(&Self, token: &str) -> bool;
            fn open_reply(&mut Self, channel: ChannelKey) -> Arc<str>;
            fn close_reply(&mut Self, channel: ChannelKey);
            fn ready_bytes(&Self, queue: QueueId) -> Option<u64>;
            fn random(&mut Self) -> [u8; 16];
            fn next_consumer_id(&mut Self) -> ConsumerId;
        }
    };
}

/// A released broker can serve every part and protocol of the product.
impl<B: Broker> contract::Broker for B {
    type Guard<'a>
        = <B as Broker>::Guard<'a>
    where
        Self: 'a;

    forward_shared_methods!(|this| this);

    fn authenticate(
        &self,
        login: &LoginRequest<'_>,
        client: Option<LoginClient>,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        match client {
            Some(client) => self.authenticate_client(login, client, now),
            None => Broker::authenticate(self, login, now),
        }
    }

    fn call(&mut self, channel: ChannelKey, call: contract::Call) -> Option<Answer> {
        self.serve(channel, call)
    }

    fn run_step(&mut self, work: &mut dyn FnMut(&mut Self)) {
        Broker::run_step(self, work);
    }
}

impl<B: Broker> ReleasedMethods for B {
    fn released_log_in(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> Result<Arc<User>, AuthError> {
        self.log_in(login, now)
    }

    fn released_pass(&self, exchange: &Exchange, record: &NewRecord<'_>) -> RouteDecision {
        self.pass(exchange, record)
    }

    fn released_dropped(&mut self, vhost: &Arc<str>, exchange: &[u8], cause: DropCause) {
        self.dropped(vhost, exchange, cause);
    }
}

/// The product's broker as a released protocol sees it.
pub(super) struct AsReleased<'b, B>(pub(super) &'b mut B);

#[deny(clippy::missing_trait_methods)]
impl<B: contract::Broker> Broker for AsReleased<'_, B> {
    type Guard<'a>
        = B::Guard<'a>
    where
        Self: 'a;

    forward_shared_methods!(|this| this.0);

    fn log_in(&self, login: &LoginRequest<'_>, now: Timestamp) -> Result<Arc<User>, AuthError> {
        self.0.released_log_in(login, now)
    }

    fn authenticate(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        self.0.authenticate(login, None, now)
    }

    fn authenticate_client(
        &self,
        login: &LoginRequest<'_>,
        client: LoginClient,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        self.0.authenticate(login, Some(client), now)
    }

    fn pass(&self, exchange: &Exchange, record: &NewRecord<'_>) -> RouteDecision {
        self.0.released_pass(exchange, record)
    }

    fn dropped(&mut self, vhost: &Arc<str>, exchange: &[u8], cause: DropCause) {
        self.0.released_dropped(vhost, exchange, cause);
    }

    fn count_visibility_timeouts(&mut self, n: u64) {
        self.0.report(Report::VisibilityTimeouts(n));
    }

    fn channel_failed(&mut self, exception: &ChannelException<'_>) {
        self.0.report(Report::ChannelFailed(exception));
    }

    fn tap(&mut self, tap: &Tap<'_>) {
        self.0.report(Report::Firehose(tap));
    }

    fn follow(&mut self, context: TraceContext, tap: &Tap<'_>) {
        self.0.report(Report::Span(context, tap));
    }

    fn call(&mut self, channel: ChannelKey, call: Call) -> Option<Answer> {
        self.0.call(channel, call.into())
    }

    fn serve(&mut self, channel: ChannelKey, call: contract::Call) -> Option<Answer> {
        self.0.call(channel, call)
    }

    /// `work` needs this wrapper, which cannot be rebuilt within a step. It therefore runs between
    /// two empty steps, which serve the other clients and complete its effects.
    fn run_step(&mut self, work: &mut dyn FnMut(&mut Self)) {
        self.0.run_step(&mut |_| {});
        work(self);
        self.0.run_step(&mut |_| {});
    }
}
