//! The consequences of a change that follow from the topology alone. The queue's leader adds those
//! for its messages and consumers.

use super::{ArgumentPatch, refusal};
use crate::arguments::table;
use crate::behaviour::{self, Behaviour};
use crate::command::QueueChange;
use crate::error::BrokerError;
use crate::policy::{Policy, effective_definition, federation};
use crate::queue_meta::QueueMeta;
use crate::settings::{DeliveryLimitRules, Overflow, QueueKind};
use crate::topology::Topology;
use crate::topology::queues::settings_of;
use std::sync::Arc;

/// The result of a change that has not been made.
#[derive(Clone, Debug)]
pub struct ChangePreview {
    /// The queue's metadata afterwards.
    pub after: QueueMeta,
    /// The arguments that are removed because the new type lacks them.
    pub dropped_arguments: Vec<String>,
    /// The effective settings that differ, also through policies and defaults.
    pub settings: Vec<SettingChange>,
    /// Further consequences, as sentences.
    pub notes: Vec<String>,
}

/// One effective setting before and after a change. `None` means unset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingChange {
    /// The name of its policy key, or a similar one.
    pub name: Arc<str>,
    /// The present value.
    pub before: Option<String>,
    /// The new value.
    pub after: Option<String>,
}

impl Topology {
    /// Returns the consequences of the change that [`Self::queue_change`] made of `patch`, on a
    /// node with these rules. Run the change's [rehearsal](Self::rehearsal) first.
    ///
    /// # Errors
    /// The queue has changed meanwhile, or the change would not do what the patch asks for.
    #[doc(hidden)]
    pub fn preview_queue_change(
        &self,
        change: &QueueChange,
        patch: &ArgumentPatch,
        rules: DeliveryLimitRules,
    ) -> Result<ChangePreview, BrokerError> {
        let before = self.queue_to_change(change)?;
        let mut after = self.require_vhost(&change.vhost)?.changed(&before, change, change.kind()?);
        after.settings = Arc::new(settings_of(&after));
        if patch.asks_for_mirrors() && policy_text(&after, "ha-mode").is_none() {
            let reason = "no policy with an ha-mode would apply to it; set one with `leveret ctl \
                          set_policy` first";
            return Err(refusal(&before, reason));
        }
        check_overflow(&before, &after, patch)?;
        check_dead_letter_exchange(&before, &after, patch)?;
        let names = before.arguments.iter().map(|(name, _)| name);
        let is_dropped =
            |name: &&str| !after.arguments.contains_key(name) && patch.get(name).is_none();
        let dropped_arguments = names.filter(is_dropped).map(str::to_owned).collect();
        let pairs = describe(&before, rules).into_iter().zip(describe(&after, rules));
        let mut settings: Vec<_> = pairs
            .map(|((name, before), (_, after))| SettingChange { name: name.into(), before, after })
            .collect();
        add_policy_keys(&mut settings, &before, &after);
        settings.retain(|setting| setting.before != setting.after);
        let notes = self.change_notes(&before, &after);
        Ok(ChangePreview { after, dropped_arguments, settings, notes })
    }

    fn change_notes(&self, before: &QueueMeta, after: &QueueMeta) -> Vec<String> {
        let old = &before.settings;
        let new = &after.settings;
        let mut notes = Vec::new();
        let exchange = new.dead_letter.as_ref().map(|target| &*target.exchange);
        if let Some((vhost, exchange)) = self.vhost(&after.vhost).zip(exchange) {
            let found = vhost.exchange(exchange);
            let has_routes = exchange.is_empty()
                || vhost.bindings_from(exchange).next().is_some()
                || found.is_some_and(|it| it.alternate.is_some());
            if found.is_none() {
                notes.push(format!("The dead-letter exchange '{exchange}' does not exist."));
            } else if !has_routes {
                notes.push(format!("The dead-letter exchange '{exchange}' has no bindings."));
            }
        }
        for (name, _) in after.arguments.iter() {
            let is_new = name.starts_with("x-") && !before.arguments.contains_key(name);
            let is_known = table::argument_names().any(|known| known == name)
                || behaviour::is_entity_argument(name);
            if is_new && !is_known {
                notes.push(format!("The argument '{name}' is unknown, and has no effect."));
            }
        }
        let is_federated = |queue: &QueueMeta| {
            federation::KEYS.iter().any(|key| policy_text(queue, key).is_some())
        };
        let mut note = |applies: bool, text: &str| notes.extend(applies.then(|| text.to_owned()));
        let becomes_quorum = after.kind == QueueKind::Quorum && before.kind != after.kind;
        note(
            becomes_quorum,
            "Every message becomes persistent, and a quorum queue's message priorities apply once \
             no message is ready.",
        );
        note(
            !becomes_quorum && after.kind == before.kind && old.max_priority != new.max_priority,
            "Messages that are already in the queue keep their place; only later ones are sorted \
             by the new priorities.",
        );
        note(
            new.delivery_limit.unwrap_or(u32::MAX) < old.delivery_limit.unwrap_or(u32::MAX),
            "Earlier failed deliveries count against the new delivery limit, so a message that has \
             reached it leaves at its next failure.",
        );
        let refuses_get = |queue: &QueueMeta| {
            queue.kind == QueueKind::Quorum && queue.settings.single_active_consumer
        };
        note(
            refuses_get(after) && !refuses_get(before),
            "A quorum queue with a single active consumer refuses basic.get.",
        );
        note(
            becomes_quorum || old.consumer_timeout != new.consumer_timeout,
            "The consumer timeout changes only for consumers that subscribe later.",
        );
        note(
            new.expires.is_some() && old.expires != new.expires,
            "The queue is deleted with its messages once it has been unused for the expiry time, \
             which starts again with the change.",
        );
        note(
            before.kind == QueueKind::Quorum
                && after.kind == QueueKind::Classic
                && policy_text(after, "ha-mode").is_none(),
            "No policy with an ha-mode applies, so the queue keeps only one replica.",
        );
        note(
            is_federated(before) && !is_federated(after),
            "The queue's federation ends, because its policy does not apply to the new type.",
        );
        notes
    }
}

/// Refuses a change after which a full queue would drop confirmed messages instead of rejecting
/// new ones, unless the patch asks for that.
fn check_overflow(
    before: &QueueMeta,
    after: &QueueMeta,
    patch: &ArgumentPatch,
) -> Result<(), BrokerError> {
    let new = &after.settings;
    let drops = new.overflow == Overflow::DropHead
        && (new.max_length.is_some() || new.max_length_bytes.is_some());
    let is_requested = patch.get(table::OVERFLOW.name()).is_some_and(|value| {
        value.as_ref().is_none_or(|value| value.as_str() == Some(Overflow::DropHead.name()))
    });
    if !drops || is_requested || before.settings.overflow == Overflow::DropHead {
        return Ok(());
    }
    let reason = format!(
        "its overflow {} would become drop-head, which drops the oldest messages; set x-overflow, \
         and the overflow of its policy if that has one, to reject-publish or drop-head",
        before.settings.overflow.name()
    );
    Err(refusal(before, reason))
}

/// Refuses a change after which a queue would drop the messages that it now dead-letters, unless
/// the patch asks for that. A policy with `ha-mode` does not apply to a quorum queue at all.
fn check_dead_letter_exchange(
    before: &QueueMeta,
    after: &QueueMeta,
    patch: &ArgumentPatch,
) -> Result<(), BrokerError> {
    let is_requested = patch.get(table::DEAD_LETTER_EXCHANGE.name()).is_some();
    let Some(target) = &before.settings.dead_letter else { return Ok(()) };
    if is_requested || after.settings.dead_letter.is_some() {
        return Ok(());
    }
    let reason = format!(
        "it would lose its dead-letter exchange '{}', whose policy does not apply to a {} queue; \
         add a policy that does, or set or unset x-dead-letter-exchange in this change",
        target.exchange,
        after.kind.name()
    );
    Err(refusal(before, reason))
}

/// Adds the keys of the queue's policies for which `settings` has no entry.
fn add_policy_keys(settings: &mut Vec<SettingChange>, before: &QueueMeta, after: &QueueMeta) {
    let policies = [before, after].into_iter().flat_map(|it| [&it.policy, &it.operator_policy]);
    for (name, _) in policies.flatten().flat_map(|policy| policy.definition.iter()) {
        if settings.iter().all(|setting| setting.name != *name) {
            let [before, after] = [before, after].map(|queue| policy_text(queue, name));
            settings.push(SettingChange { name: Arc::clone(name), before, after });
        }
    }
}

/// Returns the effective value of a policy key, as JSON unless it is text.
fn policy_text(queue: &QueueMeta, key: &str) -> Option<String> {
    let definition =
        effective_definition(queue.policy.as_deref(), queue.operator_policy.as_deref());
    let (_, value) = definition.iter().find(|(name, _)| &**name == key)?;
    value.as_str().map(str::to_owned).or_else(|| serde_json::to_string(value).ok())
}

/// Lists a queue's effective settings, with the same names in the same order for every queue.
fn describe(queue: &QueueMeta, rules: DeliveryLimitRules) -> Vec<(&'static str, Option<String>)> {
    fn text(value: Option<impl ToString>) -> Option<String> {
        value.map(|value| value.to_string())
    }
    let settings = queue.effective_settings(rules);
    let policy_name = |policy: &Option<Arc<Policy>>| text(policy.as_ref().map(|own| &own.name));
    let target = settings.dead_letter.as_ref();
    let stream = settings.stream.as_deref();
    let retry = settings.delayed_retry.as_deref();
    let forward = queue.forward_target();
    let drops_expired = settings.behaviours.has(Behaviour::DropsExpired);
    vec![
        ("type", text(Some(queue.kind.name()))),
        ("policy", policy_name(&queue.policy)),
        ("operator-policy", policy_name(&queue.operator_policy)),
        ("ha-mode", policy_text(queue, "ha-mode")),
        ("message-ttl", text(settings.message_ttl)),
        ("expires", text(settings.expires)),
        ("max-length", text(settings.max_length)),
        ("max-length-bytes", text(stream.map_or(settings.max_length_bytes, |own| own.max_bytes))),
        ("overflow", text(Some(settings.overflow.name()))),
        ("max-priority", text(settings.max_priority)),
        ("single-active-consumer", text(Some(settings.single_active_consumer))),
        ("dead-letter-exchange", text(target.map(|target| &target.exchange))),
        ("dead-letter-routing-key", text(target.and_then(|target| target.routing_key.as_ref()))),
        ("dead-letter-strategy", text(Some(settings.dead_letter_strategy.name()))),
        ("dead-letter-expired", text(Some(!drops_expired))),
        ("forward-exchange", text(forward.as_ref().map(|target| &target.exchange))),
        ("forward-routing-key", text(forward.and_then(|target| target.routing_key))),
        ("delivery-limit", text(settings.delivery_limit)),
        ("consumer-timeout", text(settings.consumer_timeout)),
        ("visibility-timeout", text(settings.visibility_timeout_ms)),
        ("message-group-header", text(settings.message_group_header.as_ref())),
        ("delayed-retry-min", text(retry.map(|retry| retry.min))),
        ("delayed-retry-max", text(retry.map(|retry| retry.max))),
        ("delayed-retry-type", text(retry.map(|retry| retry.kind.name()))),
        ("delayed-retry-multiplier", text(retry.map(|it| f64::from(it.multiplier) / 100.0))),
        ("delayed-retry-jitter", text(retry.map(|retry| retry.jitter))),
        ("max-age-ms", text(stream.and_then(|stream| stream.max_age))),
        ("stream-max-segment-size-bytes", text(stream.map(|stream| stream.segment_bytes))),
    ]
}
