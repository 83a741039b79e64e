//! The publish path that all protocols share: admission, routing, enqueueing and publisher
//! confirms.
//!
//! This is the hot path. A message with a cached route costs one scan of its properties and one
//! [`Broker::publish`] per queue, with no allocation, lock or formatting. Other messages take the
//! slow path in `publisher/route.rs`.

pub(crate) mod commit;
pub(crate) mod message;
pub(crate) mod outcomes;
pub(crate) mod reserved;
pub(crate) mod route;
pub(crate) mod staged;

use bytes::Bytes;
use leveret_codec::{Properties, Summary};
use leveret_model::queue::lookup::Schedule;
use leveret_model::{BODY_BY_REFERENCE, Body, ChannelKey, Confirm, NewRecord, QueueId, Timestamp};
use smallvec::SmallVec;

use crate::broker::{Broker, FanOut, Report, Screening};
use crate::client::ClientState;
use crate::confirms::{ConfirmTracker, Confirmation};
use crate::error::PublishError;
use crate::info::{SIZE_CLASSES, size_class};
use crate::reuse::KEPT_BYTES_MAX;
use crate::route_cache::{RouteCache, RouteSlot};
use crate::stats::ChannelStats;
use crate::turn_budget::copy_bytes;
use message::{Message, NO_PROPERTIES, PlainMessage, Put};
use outcomes::{Exceptions, PublishOutcome};

/// The protocol-specific parts of a publish. The defaults suit a protocol without transactions and
/// direct reply-to consumers.
pub trait PublishHooks {
    /// Returns a mandatory message that reached no queue to its publisher. `address` is the
    /// exchange and routing key as published.
    fn return_message(&mut self, address: &[u8], record: &NewRecord<'_>);

    /// Returns whether the publisher is a link. A link takes a return for a missing route, so it
    /// gets none for a message that an exchange has delayed or suppressed as a duplicate.
    #[doc(hidden)]
    fn is_link(&self) -> bool {
        false
    }

    /// Returns whether the publisher is a link that moves messages to one queue. The default
    /// exchange then does not route by their `CC` and `BCC` headers.
    #[doc(hidden)]
    fn ignores_cc(&self) -> bool {
        false
    }

    /// Returns whether the publisher may set the reserved header,
    /// because it is the broker that has chosen the value or its origin.
    #[doc(hidden)]
    fn is_trusted(&self) -> bool {
        false
    }

    /// Returns the keys by which an MQTT message is routed, if its routing key does not suffice.
    #[doc(hidden)]
    fn topic_keys(&self) -> Option<TopicKeys<'_>> {
        None
    }

    /// Reports a message that reached no queue, and returns whether the protocol keeps it for later
    /// subscribers. It then does not count as dropped.
    #[doc(hidden)]
    fn keeps_unrouted(&mut self) -> bool {
        false
    }

    /// Returns the token of the channel's direct reply-to consumer, if it has one.
    fn reply_token(&self) -> Option<&str> {
        None
    }

    /// Returns whether publishes go to [`stage`](Self::stage) instead of their queues.
    fn is_transactional(&self) -> bool {
        false
    }

    /// Adds an admitted and routed message to the open transaction.
    fn stage(&mut self, _record: &NewRecord<'_>, _staged: Staged<'_>) {}
}

/// The keys of a topic that contains dots, or that is too long for a routing key.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct TopicKeys<'a> {
    /// The routing key before it was cut. It replaces that key in routing and permission checks.
    pub whole: &'a [u8],
    /// A key with one word for each level, which reaches only the queues that match by levels.
    pub levels: &'a [u8],
}

/// Returns the key of a message's route in the cache.
#[inline]
fn route_key<'a>(message: &Message<'a>, hooks: &'a impl PublishHooks) -> &'a [u8] {
    hooks.topic_keys().map_or(message.address, |keys| keys.levels)
}

/// The routing result of a message in a transaction.
#[derive(Clone, Copy, Debug)]
pub enum Staged<'a> {
    /// The message goes to queues.
    Routed {
        /// The target queues; may be empty.
        targets: &'a [QueueId],
        /// Whether an unroutable message is returned.
        mandatory: bool,
        /// Whether the only targets are the internal queues of delayed-message exchanges. The
        /// publisher sees such a message as unroutable.
        only_delayed: bool,
        /// The decisions of the stateful exchanges on the route.
        screening: Screening,
    },
    /// The message goes to the direct reply-to consumer with this token.
    Reply(&'a str),
    /// An exchange has no room for the message, so the commit must fail.
    Refused,
}

/// The environment of one publish.
#[derive(Debug)]
pub struct PublishContext<'a, B, H> {
    /// The connection's state.
    pub client: &'a mut ClientState,
    /// The channel's statistics.
    pub stats: &'a mut ChannelStats,
    /// The node.
    pub broker: &'a mut B,
    /// The protocol's part of the publish.
    pub hooks: H,
    /// The current time, from which a message's TTL counts.
    pub now: Timestamp,
}

/// The publishing side of one channel.
#[derive(Debug)]
pub struct Publisher {
    key: ChannelKey,
    routes: RouteCache,
    /// `Some` in confirm mode.
    confirms: Option<ConfirmTracker>,
    /// `Some` if the confirms are sent as outcomes.
    exceptions: Option<Box<Exceptions>>,
}

/// The validated properties of a publish.
#[derive(Default)]
struct CheckedProperties<'a> {
    summary: Summary<'a>,
    expires_at: Option<Timestamp>,
    /// Whether the properties must be rewritten before they are stored.
    needs_rewrite: bool,
    /// Whether `CC` or `BCC` adds routing keys.
    has_extra_keys: bool,
    /// Whether it has the reserved header, which its publisher may not set.
    has_claim: bool,
    /// Whether the message belongs to a sampled distributed trace.
    is_sampled: bool,
    /// Whether it has a due time, for which a topic holds it instead of following a cached route.
    is_scheduled: bool,
}

impl Publisher {
    /// Creates the publisher of a channel, with confirms off.
    #[must_use]
    pub fn new(key: ChannelKey) -> Self {
        Self { key, routes: RouteCache::default(), confirms: None, exceptions: None }
    }

    /// Admits a message, routes it and passes it to its queues. The caller has already checked its
    /// size with [`check_body_size`](crate::check_body_size).
    ///
    /// # Errors
    /// The message is not admitted. It has then reached no queue and gets no confirm.
    // rabbitmq: basic.publish
    #[inline]
    pub fn publish<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        context: &mut PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        if context.broker.environment().interceptors.get().is_some() {
            return self.publish_intercepted(message, context);
        }
        self.admit(message, context)
    }

    #[inline(never)]
    fn publish_intercepted<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        context: &mut PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        let Some(interceptors) = context.broker.environment().interceptors.get() else {
            unreachable!("the caller has found interceptors");
        };
        let mut buffers = context.client.stamp_buffers.take().unwrap_or_default();
        interceptors
            .stamp(Properties::new(message.properties), context.now, &mut buffers)
            .map_err(|error| message::malformed(error, message.properties))?;
        let stamped = Message { properties: &buffers.properties, ..*message };
        let published = self.admit(&stamped, context);
        if buffers.properties.capacity() <= KEPT_BYTES_MAX {
            context.client.stamp_buffers = Some(buffers);
        }
        published
    }

    /// Publishes a message that needs no further stamps.
    #[inline]
    fn admit<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        context: &mut PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        // Earlier acks may free room in a length-limited queue.
        context.client.flush_settles(context.broker);
        self.routes.validate(context.broker.routing_version(), || context.broker.route_versions());
        let cached = self.routes.find(route_key(message, &context.hooks));
        if cached.is_none() {
            if let Some(token) = message.reply_token() {
                return self.publish_reply(message, token, context);
            }
            self.check_exchange(message, context)?;
        }
        let mut checked = CheckedProperties::default();
        if message.properties != NO_PROPERTIES {
            checked.check(message.properties, context)?;
            if checked.has_claim {
                return self.publish_without_claim(message, context);
            }
            if checked.has_extra_keys && context.hooks.ignores_cc() {
                // Any other exchange may route the stored keys later, so they need a permission.
                checked.has_extra_keys = !message.names().0.is_empty();
            }
            if checked.has_extra_keys {
                route::check_extra_keys(message, &checked, context)?;
            }
            if !context.hooks.is_transactional() {
                self.note_session(message.properties);
            }
            checked.is_scheduled = Schedule::in_sections(context.broker.sections()).is_some();
        }
        context.count_publish(message);
        if let Some(exchange) = self.routes.counters(cached) {
            context.stats.record_published(exchange, 1);
        }
        match cached {
            Some(route)
                if !checked.needs_rewrite && !checked.is_sampled && !checked.is_scheduled =>
            {
                self.enqueue_cached(message, &checked, route, context);
                Ok(())
            }
            _ => self.route_and_enqueue(message, &checked, context),
        }
    }

    /// Publishes a run of plain messages to `address` with one route lookup, and returns how many
    /// it took from `next`. Takes none if the route is not cached or has no queues, or if the node
    /// has interceptors, and stops when the turn's budget is spent.
    ///
    /// Call it only outside a transaction, directly after [`Self::publish`] with the same address,
    /// and only for messages that were received together with that one. The routing version is not
    /// checked again: such messages were sent before any newer topology change was acknowledged.
    #[inline]
    pub fn publish_run<'m, B: Broker>(
        &mut self,
        address: &[u8],
        mut next: impl FnMut() -> Option<PlainMessage<'m>>,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        broker: &mut B,
    ) -> u64 {
        let Some(route) = self.routes.find(address) else { return 0 };
        let targets = self.routes.targets(route);
        if targets.is_empty() || broker.environment().interceptors.get().is_some() {
            return 0;
        }
        let limit = client.budget.run_length(targets.len(), broker);
        let mut n = 0;
        let mut bytes = 0;
        let mut property_bytes = 0;
        let mut sizes = [0; SIZE_CLASSES];
        // The bodies of a run usually have the same size, so the size class is cached.
        let mut last_size = usize::MAX;
        let mut class = 0;
        while n < limit
            && let Some(PlainMessage { properties, persistent, priority, body }) = next()
        {
            let record = NewRecord {
                address,
                properties,
                persistent,
                priority,
                expires_at: None,
                body: Body::Inline(body),
            };
            let confirm = self.confirms.as_mut().map(|confirms| {
                (self.key, confirms.register(stats.current_exchange(), targets.len()))
            });
            for queue in targets {
                broker.publish(*queue, &record, confirm);
            }
            n += 1;
            bytes += body.len() as u64;
            property_bytes += properties.len();
            if body.len() != last_size {
                (last_size, class) = (body.len(), size_class(body.len() as u64));
            }
            if let Some(count) = sizes.get_mut(class) {
                *count += 1;
            }
        }
        if self.confirms.is_some() {
            client.unconfirmed += n;
        }
        if n > 0
            && let Some(exchange) = self.routes.counters(Some(route))
        {
            client.budget.spend(n * targets.len() as u64);
            client.budget.spend_on_copies(targets.len(), bytes as usize + property_bytes, broker);
            stats.record_published(exchange, n);
            stats.record_routed(targets, n);
        }
        stats.count(client, |counters| {
            counters.publish += n;
            counters.publish_bytes += bytes;
            counters.add_sizes(&sizes);
        });
        n
    }

    /// Publishes a message directly to a queue. No permission is checked and the properties are
    /// stored unchanged.
    ///
    /// # Errors
    /// The properties are malformed, or the expiration is invalid.
    pub fn put<B: Broker, H: PublishHooks>(
        &mut self,
        put: &Put<'_>,
        context: &mut PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        let summary = message::summary(put.properties)?;
        let expires_at = message::expires_at(&summary, context.now)?;
        let checked = CheckedProperties { summary, expires_at, ..CheckedProperties::default() };
        let shared;
        let body = if put.body.len() >= BODY_BY_REFERENCE {
            shared = Bytes::copy_from_slice(put.body);
            Body::Shared(&shared)
        } else {
            Body::Inline(put.body)
        };
        let address = put.address;
        let properties = put.properties;
        let message = Message { address, mandatory: false, properties, body };
        context.count_publish(&message);
        let record = checked.record(&message);
        self.enqueue(&message, &record, &[put.queue], Screening::default(), context);
        Ok(())
    }

    /// The fast path: the route is cached and the message is stored as received.
    #[inline]
    fn enqueue_cached<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        checked: &CheckedProperties<'_>,
        route: RouteSlot,
        context: &mut PublishContext<'_, B, H>,
    ) {
        let record = checked.record(message);
        let targets = self.routes.targets(route);
        context.client.budget.spend(targets.len() as u64);
        context.client.budget.spend_on_copies(targets.len(), copy_bytes(&record), context.broker);
        context.stats.record_routed(targets, 1);
        if targets.is_empty() || context.hooks.is_transactional() {
            let targets = SmallVec::<[QueueId; 4]>::from_slice(targets);
            return self.enqueue(message, &record, &targets, Screening::default(), context);
        }
        let confirm = self.confirms.as_mut().map(|confirms| {
            context.client.unconfirmed += 1;
            (self.key, confirms.register(context.stats.current_exchange(), targets.len()))
        });
        let fan_out = FanOut { record: &record, queues: targets, copies: &[], confirm };
        context.client.budget.publish(fan_out, context.broker);
    }

    /// Passes a routed message to its queues or to the transaction, or returns it to the publisher.
    fn enqueue<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        record: &NewRecord<'_>,
        targets: &[QueueId],
        screening: Screening,
        context: &mut PublishContext<'_, B, H>,
    ) {
        let mandatory = message.mandatory && !(screening.is_duplicate && context.hooks.is_link());
        let is_unroutable = targets.is_empty() && !context.hooks.keeps_unrouted();
        if is_unroutable {
            context.stats.record_unroutable(context.client, mandatory);
        }
        if context.hooks.is_transactional() {
            let staged = Staged::Routed { targets, mandatory, only_delayed: false, screening };
            return context.hooks.stage(record, staged);
        }
        if is_unroutable && mandatory {
            context.hooks.return_message(message.address, record);
        } else if is_unroutable {
            let (exchange, _) = message.names();
            let cause = screening.drop_cause();
            context.broker.report(Report::Dropped {
                vhost: &context.client.vhost,
                exchange,
                record,
                cause,
            });
        }
        let mut confirm = self.confirms.as_mut().map(|confirms| {
            let exchange = context.stats.current_exchange();
            let n_answers = screening.n_answers(targets.len());
            context.client.unconfirmed += u64::from(n_answers > 0);
            if n_answers == 0 {
                context.stats.record_confirmed(exchange, 1);
            }
            (self.key, confirms.register(exchange, n_answers))
        });
        if targets.is_empty() && !screening.is_duplicate {
            self.note_outcome(PublishOutcome::Released);
        }
        if let Some(ticket) = screening.ticket {
            confirm = context.broker.track(ticket, targets.len(), confirm);
        }
        let fan_out = FanOut { record, queues: targets, copies: &[], confirm };
        context.client.budget.publish(fan_out, context.broker);
    }

    /// Confirms, in confirm mode, a message that the protocol has handled itself.
    pub fn confirm_at_once(&mut self) {
        if let Some(confirms) = &mut self.confirms {
            confirms.register(0, 0);
        }
    }

    /// Turns on publisher confirms. Sequence numbers start at 1 with the next publish. Does nothing
    /// if confirms are already on.
    pub fn enable_confirms(&mut self) {
        self.confirms.get_or_insert_default();
    }

    /// Returns whether publisher confirms are on.
    #[must_use]
    pub fn is_confirming(&self) -> bool {
        self.confirms.is_some()
    }

    /// Returns the number of publishes that wait for a queue's response.
    #[must_use]
    pub fn unconfirmed(&self) -> u64 {
        self.confirms.as_ref().map_or(0, ConfirmTracker::outstanding)
    }

    /// Returns the lowest tag among those publishes.
    #[doc(hidden)]
    #[must_use]
    pub fn first_unconfirmed(&self) -> Option<u64> {
        self.confirms.as_ref()?.first_outstanding()
    }

    /// Applies a queue's response from [`Event::Settled`](crate::contract::Event::Settled).
    #[inline]
    pub fn on_confirm(
        &mut self,
        response: &Confirm,
        client: &mut ClientState,
        stats: &mut ChannelStats,
    ) {
        if let Some(confirms) = &mut self.confirms {
            client.unconfirmed -=
                confirms.apply(response, |exchange, n| stats.record_confirmed(exchange, n));
        }
    }

    /// Returns whether [`Self::flush_confirms`] has confirms to send.
    #[inline]
    #[must_use]
    pub fn has_confirms_to_send(&self) -> bool {
        self.confirms.as_ref().is_some_and(ConfirmTracker::is_dirty)
    }

    /// Passes the confirms that are ready to `send`, and counts them.
    #[inline]
    pub fn flush_confirms(
        &mut self,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        send: impl FnMut(Confirmation),
    ) {
        if let Some(confirms) = &mut self.confirms {
            let flushed = confirms.flush(send);
            stats.count(client, |counters| {
                counters.confirm += flushed.acked;
                counters.nack_published += flushed.nacked;
            });
        }
    }

    /// Discards the cached routes. Required when the user's permissions change without a change of
    /// the routing version, as on a token refresh.
    pub fn clear_routes(&mut self) {
        self.routes = RouteCache::default();
    }

    /// Abandons the outstanding confirms because the channel is closing.
    pub fn close(&mut self, client: &mut ClientState) {
        client.unconfirmed -= self.unconfirmed();
        self.confirms = None;
    }
}

impl<B, H> PublishContext<'_, B, H> {
    #[inline]
    fn count_publish(&mut self, message: &Message<'_>) {
        let bytes = message.body.len() as u64;
        self.stats.count(self.client, |counters| counters.note_publish(bytes));
    }
}

impl<'a> CheckedProperties<'a> {
    /// Decodes and validates `properties` into `self`.
    #[inline]
    fn check<B: Broker, H: PublishHooks>(
        &mut self,
        properties: &'a [u8],
        context: &PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        self.summary = message::summary(properties)?;
        if message::needs_processing(&self.summary) {
            return self.check_interpreted(context);
        }
        Ok(())
    }

    /// Validates the properties that the broker interprets: `reply-to`, `expiration`, the headers
    /// and `user-id`, in that order.
    fn check_interpreted<B: Broker, H: PublishHooks>(
        &mut self,
        context: &PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        let summary = &self.summary;
        let direct_reply = message::wants_direct_reply(summary);
        if direct_reply && context.hooks.reply_token().is_none() {
            return Err(PublishError::ReplyConsumerMissing.into());
        }
        self.expires_at = message::expires_at(summary, context.now)?;
        self.has_extra_keys = message::has_cc_or_bcc(summary.headers);
        if self.has_extra_keys {
            message::cc_and_bcc(summary.headers)?;
        }
        self.needs_rewrite = direct_reply || self.has_extra_keys;
        self.has_claim = summary.headers.is_some_and(|headers| {
            reserved::is_claimed(headers, context.client, context.broker)
                && !context.hooks.is_trusted()
        });
        self.is_sampled = context.broker.followed().context(summary.headers).is_some();
        check_user_id(summary, context.client)
    }

    #[inline]
    fn record<'r>(&self, message: &Message<'r>) -> NewRecord<'r> {
        NewRecord {
            address: message.address,
            properties: message.properties,
            persistent: self.summary.is_persistent(),
            priority: self.summary.priority(),
            expires_at: self.expires_at,
            body: message.body,
        }
    }
}

/// Checks that `user-id`, if present, names the authenticated user or that the user is an
/// impersonator.
#[inline]
pub(crate) fn check_user_id(
    summary: &Summary<'_>,
    client: &ClientState,
) -> Result<(), Box<PublishError>> {
    let Some(claimed) = summary.user_id else { return Ok(()) };
    let impersonates = client.user.as_ref().is_some_and(|user| user.may_impersonate());
    if claimed == client.user_name.as_bytes() || impersonates {
        return Ok(());
    }
    let claimed = String::from_utf8_lossy(claimed).into_owned();
    Err(PublishError::UserId { claimed, user: client.user_name.clone() }.into())
}
