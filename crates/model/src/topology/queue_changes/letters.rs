//! The dead letters that a change would cause: who may cause them, and whether they reach a queue.

use super::ChangePreview;
use crate::amendment::with_properties;
use crate::auth::{Resource, User};
use crate::exchange::rules::RuleInput;
use crate::format::QueueFormat;
use crate::settings::Overflow;
use crate::{
    Block, BrokerError, DeadLetter, DeathReason, Exchange, ExchangeState, Permission, QueueMeta,
    Record, Routable, RouteDecision, Routed, Timestamp, Topology,
};
use std::sync::Arc;

/// The settings that decide which messages are dead-lettered, and where to.
const DECIDING_SETTINGS: [&str; 9] = [
    "message-ttl",
    "max-length",
    "max-length-bytes",
    "overflow",
    "delivery-limit",
    "visibility-timeout",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-expired",
];

impl Topology {
    /// Checks the permissions for the dead letters of a change, also if a policy sets the exchange.
    ///
    /// # Errors
    /// The user may not read the queue, or write to that exchange.
    #[doc(hidden)]
    pub fn authorise_dead_letters(
        &self,
        user: &User,
        preview: &ChangePreview,
    ) -> Result<(), BrokerError> {
        let queue = &preview.after;
        let Some(target) = &queue.settings.dead_letter else { return Ok(()) };
        if preview.settings.iter().any(|setting| DECIDING_SETTINGS.contains(&&*setting.name)) {
            self.check(user, &queue.vhost, Permission::Read, Resource::Queue(&queue.name))?;
            self.check(
                user,
                &queue.vhost,
                Permission::Write,
                Resource::Exchange(&target.exchange),
            )?;
        }
        Ok(())
    }

    /// Returns the fate of a message that died in `queue` now. Stateful exchanges do not see it.
    #[doc(hidden)]
    #[must_use]
    pub fn dead_letter_fate(
        &self,
        queue: &QueueMeta,
        record: &Record<'_>,
        reason: DeathReason,
        format: QueueFormat,
        now: Timestamp,
    ) -> LetterFate {
        let Some((vhost, target)) =
            self.vhost(&queue.vhost).zip(queue.settings.dead_letter.clone())
        else {
            return LetterFate::Unroutable;
        };
        let dead = DeadLetter {
            block: Arc::new(with_properties(record, record.properties())),
            first: 0,
            n: 1,
            reason,
            failures: 0,
            vhost: Arc::clone(&queue.vhost),
            source: queue.id,
            queue: Arc::clone(&queue.name),
            target,
            held_at: None,
        };
        let Some(letter) = dead.republish_in(format, now).next() else {
            unreachable!("it has one message")
        };
        let mut block = Block::new();
        letter.push_to(&mut block);
        let record = block.record(0);
        let keys = letter.routing_keys();
        if vhost.check_sends(letter.exchange(), &keys).is_err() {
            return LetterFate::Unroutable;
        }
        let message = Routable::from_record(&record, &keys);
        let input = || RuleInput::of_record(&record, now);
        let mut is_deduplicated = false;
        let decide = |exchange: &Exchange| {
            is_deduplicated |= ExchangeState::new(exchange).is_some_and(|it| it.seen().is_some());
            RouteDecision::Route
        };
        let mut routed = Routed::new(0);
        vhost.route_with(letter.exchange(), &message, input, decide, &mut routed);
        let copies = routed.copies().iter().filter_map(|copy| self.queue_by_id(copy.queue));
        let targets = vhost.routed(&routed).chain(copies).filter(|to| !letter.is_cycle(&to.name));
        let fate = |to: &Arc<QueueMeta>| {
            if is_deduplicated || may_refuse(to) {
                LetterFate::Uncertain
            } else {
                LetterFate::Stored
            }
        };
        targets.map(fate).max().unwrap_or(LetterFate::Unroutable)
    }
}

/// The outcome of a dead letter, from worst to best.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LetterFate {
    /// It reaches no queue.
    Unroutable,
    /// Each of its queues may be full, or take it for a duplicate.
    Uncertain,
    /// A queue stores it.
    Stored,
}

fn may_refuse(queue: &QueueMeta) -> bool {
    let settings = &queue.settings;
    let has_limit = settings.max_length.is_some() || settings.max_length_bytes.is_some();
    settings.deduplication.is_some() || has_limit && settings.overflow != Overflow::DropHead
}
