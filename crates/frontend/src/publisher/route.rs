//! The slow path of a publish, which a cached route skips: permission checks, routing, property
//! rewriting, refusals and direct replies.

use std::borrow::Cow;

use leveret_model::drops::DropCause;
use leveret_model::exchange::rules::{PlannedCopy, RuleInput};
use leveret_model::topology::RouteDependencies;
use leveret_model::{
    BrokerError, Exchange, NewRecord, Permission, QueueId, Record, ResourceName, Routable,
    RouteDecision, Routed, Timestamp,
};
use smallvec::SmallVec;

use super::message::{self, Message, REPLY_PREFIX};
use super::outcomes::{PublishOutcome, RefusalReason};
use super::{
    CheckedProperties, PublishContext, PublishHooks, Publisher, Staged, TopicKeys, route_key,
};
use crate::access::Access;
use crate::broker::{Broker, FanOut, Report, Screening, Watchers};
use crate::client::{ClientState, Scratch};
use crate::error::PublishError;
use crate::route_cache::RouteCache;
use crate::turn_budget::{copy_bytes, fan_out_bytes};

impl Publisher {
    /// Checks, in order: write permission, that the exchange exists, that it is not internal, and
    /// the topic permission.
    // rabbitmq: basic.publish
    pub(super) fn check_exchange<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        context: &PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        let (exchange, routing_key) = message.names();
        let key = context.hooks.topic_keys().map_or(routing_key, |keys| keys.whole);
        let topology = context.broker.topology();
        let access = Access::new(context.client, &topology);
        if let Some(name) = self.routes.checked_name(exchange) {
            access.check_topic(name, key)?;
            return Ok(());
        }
        let name = String::from_utf8_lossy(exchange);
        let resource = || ResourceName::exchange(access.vhost_name(), &*name);
        access.check_exchange(Permission::Write, &name)?;
        let found = access.find_exchange(&name);
        let found = found.ok_or_else(|| BrokerError::NotFound(resource()))?;
        if found.internal {
            return Err(BrokerError::InternalExchange(resource()).into());
        }
        let counters = context.broker.exchange_counters(access.vhost_name(), found);
        let dependencies = RouteDependencies::of_exchange(access.vhost_name(), &name);
        self.routes.mark_checked(&name, counters, dependencies);
        access.check_topic(&name, key)?;
        Ok(())
    }

    /// Routes a message by all its keys and enqueues it. Caches the route if it depends only on the
    /// address.
    pub(super) fn route_and_enqueue<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        checked: &CheckedProperties<'_>,
        context: &mut PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        let mut scratch = context.client.take_scratch(context.broker);
        let result = self.route_with(message, checked, &mut scratch, context);
        context.client.put_scratch(scratch);
        result
    }

    fn route_with<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        checked: &CheckedProperties<'_>,
        scratch: &mut Scratch,
        context: &mut PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        let Scratch { routed, properties, headers, address } = scratch;
        let mut record = checked.record(message);
        if checked.needs_rewrite {
            let summary = &checked.summary;
            let token = if message::wants_direct_reply(summary) {
                context.hooks.reply_token()
            } else {
                None
            };
            let reply_to = token.map(|token| [REPLY_PREFIX, token].concat());
            let reply_to = reply_to.as_deref();
            message::rewrite_properties(
                message.properties,
                summary,
                reply_to,
                headers,
                properties,
            )?;
            let [_, bcc] = message::cc_and_bcc(summary.headers)?;
            record.properties = properties;
            record.address = message::address_with_bcc(message.address, bcc, address);
        }
        let by_levels =
            context.hooks.topic_keys().map(|keys| route_levels(message, keys, routed, context));
        let RouteFacts { traced, is_tailed, screening, dependencies } =
            route(message, checked, &record, &self.routes, routed, context)?;
        let mut targets = SmallVec::<[_; 4]>::from_slice(routed.queues());
        if let Some(more) = by_levels {
            targets.extend(more);
            targets.sort_unstable();
            targets.dedup();
        }
        let key = route_key(message, &context.hooks);
        if traced || checked.is_sampled {
            let watchers = Watchers { firehose: traced, traces: context.broker.followed() };
            let channel = self.key.number;
            context.client.tap_published(channel, &record, &targets, watchers, context.broker);
        }
        context.stats.prepare(context.client, context.broker);
        // A watched route is not cached, so that every message takes this path.
        let is_new = !traced && !is_tailed && self.routes.find(key).is_none();
        if is_new
            && !checked.has_extra_keys
            && routed.depends_only_on_keys()
            && let Some(exchange) = context.stats.exchange_counters()
        {
            self.routes.prepare(context.client, context.broker);
            self.routes.insert(key, &targets, exchange, dependencies);
        }
        if routed.is_refused() {
            screening.abandon(context.broker);
            self.refuse(message, &record, context);
        } else if !routed.copies().is_empty() {
            self.enqueue_with_copies(
                message,
                &record,
                (&targets, routed.copies()),
                screening,
                context,
            );
        } else if routed.is_only_delayed() {
            self.enqueue_delayed(message, &record, &targets, screening, context);
        } else {
            context.client.budget.spend(targets.len() as u64);
            context.client.budget.spend_on_copies(
                targets.len(),
                copy_bytes(&record),
                context.broker,
            );
            context.stats.record_routed(&targets, 1);
            self.enqueue(message, &record, &targets, screening, context);
        }
        Ok(())
    }

    /// Enqueues a message and the copies that the rules of topics ask for, with one confirm.
    #[cold]
    fn enqueue_with_copies<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        record: &NewRecord<'_>,
        (targets, copies): (&[QueueId], &[PlannedCopy]),
        screening: Screening,
        context: &mut PublishContext<'_, B, H>,
    ) {
        let all = Vec::from_iter(targets.iter().copied().chain(copies.iter().map(|it| it.queue)));
        context.client.budget.spend(all.len() as u64);
        context.stats.record_routed(&all, 1);
        if context.hooks.is_transactional() {
            // The commit makes the copies again.
            let screening = Screening { is_deferred: true, ..screening };
            let mandatory = message.mandatory;
            let staged = Staged::Routed { targets, mandatory, only_delayed: false, screening };
            return context.hooks.stage(record, staged);
        }
        let bytes = fan_out_bytes(record, context.broker.sections(), targets.len(), copies);
        context.client.budget.spend_on_copies(all.len(), bytes / all.len(), context.broker);
        let mut confirm = self.confirms.as_mut().map(|confirms| {
            context.client.unconfirmed += 1;
            let exchange = context.stats.current_exchange();
            (self.key, confirms.register(exchange, screening.n_answers(all.len())))
        });
        if let Some(ticket) = screening.ticket {
            confirm = context.broker.track(ticket, all.len(), confirm);
        }
        let fan_out = FanOut { record, queues: targets, copies, confirm };
        context.client.budget.publish(fan_out, context.broker);
    }

    /// Enqueues a message whose only target is the internal queue of a delayed-message exchange.
    /// The publisher sees it as unroutable.
    // rabbitmq: x-delayed-message
    fn enqueue_delayed<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        record: &NewRecord<'_>,
        targets: &[QueueId],
        screening: Screening,
        context: &mut PublishContext<'_, B, H>,
    ) {
        let mandatory = message.mandatory && !context.hooks.is_link();
        if context.hooks.is_transactional() {
            let staged = Staged::Routed { targets, mandatory, only_delayed: true, screening };
            return context.hooks.stage(record, staged);
        }
        if mandatory {
            context.hooks.return_message(message.address, record);
        }
        let message = Message { mandatory: false, ..*message };
        self.enqueue(&message, record, targets, screening, context);
    }

    /// Rejects a message for which an exchange has no room. It reaches no queue, is returned if
    /// mandatory, and is nacked in confirm mode.
    fn refuse<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        record: &NewRecord<'_>,
        context: &mut PublishContext<'_, B, H>,
    ) {
        context.stats.record_unroutable(context.client, message.mandatory);
        if context.hooks.is_transactional() {
            return context.hooks.stage(record, Staged::Refused);
        }
        if message.mandatory && !context.hooks.is_link() {
            context.hooks.return_message(message.address, record);
        }
        if let Some(confirms) = &mut self.confirms {
            confirms.register_refused();
            let reason = RefusalReason::MaxLength;
            self.note_outcome(PublishOutcome::Rejected { queue: None, reason });
        } else if !message.mandatory {
            let vhost = &context.client.vhost;
            let exchange = message.names().0;
            context.broker.report(Report::Dropped {
                vhost,
                exchange,
                record,
                cause: DropCause::Refused,
            });
        }
    }

    /// Publishes to a direct reply-to consumer. The message is confirmed at once and never
    /// returned, even if the consumer is gone.
    // rabbitmq: direct reply-to
    pub(super) fn publish_reply<B: Broker, H: PublishHooks>(
        &mut self,
        message: &Message<'_>,
        token: &str,
        context: &mut PublishContext<'_, B, H>,
    ) -> Result<(), Box<PublishError>> {
        self.check_exchange(message, context)?;
        let mut checked = CheckedProperties::default();
        checked.check(message.properties, context)?;
        if checked.has_claim {
            return self.publish_without_claim(message, context);
        }
        context.count_publish(message);
        let record = checked.record(message);
        if context.hooks.is_transactional() {
            context.hooks.stage(&record, Staged::Reply(token));
            return Ok(());
        }
        let is_sent = context.broker.reply(token, &record);
        if !is_sent {
            context.stats.count(context.client, |counters| counters.drop_unroutable += 1);
            let vhost = &context.client.vhost;
            context.broker.report(Report::Dropped {
                vhost,
                exchange: b"",
                record: &record,
                cause: DropCause::Unroutable,
            });
        }
        if let Some(confirms) = &mut self.confirms {
            confirms.register(context.stats.current_exchange(), 0);
        }
        if !is_sent {
            self.note_outcome(PublishOutcome::Released);
        }
        Ok(())
    }
}

/// Checks the topic permission of the keys in `CC` and `BCC`, and returns the first refusal. It
/// checks all of them, so that an external backend is asked for all in one inquiry.
#[cold]
pub(super) fn check_extra_keys<B: Broker, H>(
    message: &Message<'_>,
    checked: &CheckedProperties<'_>,
    context: &PublishContext<'_, B, H>,
) -> Result<(), Box<PublishError>> {
    let topology = context.broker.topology();
    let access = Access::new(context.client, &topology);
    let name = String::from_utf8_lossy(message.names().0);
    let mut result = Ok(());
    for array in message::cc_and_bcc(checked.summary.headers)? {
        for key in message::strings(array) {
            // Every key is checked, so that one request to a backend covers them all.
            let checked = access.check_topic(&name, key);
            result = result.and(checked);
        }
    }
    Ok(result?)
}

/// The results of routing besides the target queues.
struct RouteFacts {
    /// Whether the vhost's firehose is on.
    traced: bool,
    /// Whether an exchange on the route has a live tail.
    is_tailed: bool,
    /// The decisions of the stateful exchanges.
    screening: Screening,
    /// Meaningful only for a route that can be cached.
    dependencies: RouteDependencies,
}

/// Writes a message's target queues to `routed`.
fn route<B: Broker, H: PublishHooks>(
    message: &Message<'_>,
    checked: &CheckedProperties<'_>,
    record: &NewRecord<'_>,
    routes: &RouteCache,
    routed: &mut Routed,
    context: &PublishContext<'_, B, H>,
) -> Result<RouteFacts, Box<PublishError>> {
    let (exchange, routing_key) = message.names();
    let mut keys = SmallVec::<[&[u8]; 4]>::new();
    keys.push(context.hooks.topic_keys().map_or(routing_key, |keys| keys.whole));
    let topology = context.broker.topology();
    let access = Access::new(context.client, &topology);
    let name = match routes.checked_name(exchange) {
        Some(name) => Cow::Borrowed(name),
        None => String::from_utf8_lossy(exchange),
    };
    if checked.has_extra_keys {
        for array in message::cc_and_bcc(checked.summary.headers)? {
            keys.extend(message::strings(array));
        }
    }
    if let Some(vhost) = access.vhost() {
        vhost.check_sends(&name, &keys)?;
    }
    let headers = checked.summary.headers;
    let properties = message.properties;
    let routable = Routable { routing_keys: &keys, headers, properties };
    let is_preview = context.hooks.is_transactional();
    let mut screening = Screening { is_preview, ..Screening::default() };
    let pass = |exchange: &Exchange| context.broker.screen(exchange, record, &mut screening);
    let input = || RuleInput::new(record, context.broker.sections(), context.now);
    let (dependencies, is_tailed) = match access.vhost() {
        Some(vhost) if vhost.route_with(&name, &routable, input, pass, routed) => (
            RouteDependencies::of_route(vhost, routing_key, routed),
            context.broker.tail(vhost, routed, record),
        ),
        _ => (RouteDependencies::default(), false),
    };
    let traced = context.client.is_traced(&topology);
    Ok(RouteFacts { traced, is_tailed, screening, dependencies })
}

/// Returns the queues that match topics by their levels, and that this topic reaches.
fn route_levels<B: Broker, H>(
    message: &Message<'_>,
    keys: TopicKeys<'_>,
    routed: &mut Routed,
    context: &PublishContext<'_, B, H>,
) -> SmallVec<[QueueId; 4]> {
    let topology = context.broker.topology();
    let Some(vhost) = topology.vhost(&context.client.vhost) else { return SmallVec::new() };
    let exchange = String::from_utf8_lossy(message.names().0);
    // A stateful exchange must not see the message twice.
    let skip = |_: &Exchange| RouteDecision::Duplicate;
    vhost.route(&exchange, &Routable::from_keys(&[keys.levels]), skip, routed);
    let queues = vhost.routed(routed).filter(|queue| queue.matches_topic_levels());
    queues.map(|queue| queue.id).collect()
}

/// Routes a staged message again at commit, because a stateful exchange deferred its decision
/// ([`Screening::is_deferred`]). `stored` is the staged message and `record` the form in which it
/// is published. Calls `on_routed` with the result, unless the exchange has been deleted.
///
/// The caller must also pass the [`Routed::copies`] to [`crate::publish_copies`].
#[doc(hidden)]
pub fn route_deferred_at<B: Broker>(
    stored: &Record<'_>,
    record: &NewRecord<'_>,
    mut screening: Screening,
    now: Timestamp,
    client: &mut ClientState,
    broker: &mut B,
    on_routed: impl FnOnce(&Routed),
) -> Screening {
    let mut scratch = client.take_scratch(broker);
    let name = String::from_utf8_lossy(stored.exchange());
    let keys = stored.routing_keys();
    let routable = Routable::from_record(stored, &keys);
    let routed = &mut scratch.routed;
    let pass = |exchange: &Exchange| broker.screen(exchange, record, &mut screening);
    let topology = broker.topology();
    let vhost = topology.vhost(&client.vhost);
    let input = || RuleInput::of_record(stored, now);
    if vhost.is_some_and(|vhost| vhost.route_with(&name, &routable, input, pass, routed)) {
        on_routed(routed);
    }
    client.put_scratch(scratch);
    screening
}
