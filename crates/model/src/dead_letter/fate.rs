//! Foresees whether a dead letter would reach a queue, for the preview of a change.

use super::{DeadLetter, DeathReason};
use crate::amendment::with_properties;
use crate::block::Block;
use crate::exchange::rules::RuleInput;
use crate::exchange::{Exchange, ExchangeState, RouteDecision};
use crate::format::QueueFormat;
use crate::queue_meta::QueueMeta;
use crate::record::Record;
use crate::router::{Routable, Routed};
use crate::time::Timestamp;
use crate::topology::Topology;
use std::sync::Arc;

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

impl LetterFate {
    /// Returns the fate of a message that died in `queue` now. Stateful exchanges do not see it.
    #[must_use]
    pub fn of(
        topology: &Topology,
        queue: &QueueMeta,
        record: &Record<'_>,
        reason: DeathReason,
        format: QueueFormat,
        now: Timestamp,
    ) -> Self {
        let Some((vhost, target)) =
            topology.vhost(&queue.vhost).zip(queue.settings.dead_letter.clone())
        else {
            return Self::Unroutable;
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
            return Self::Unroutable;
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
        let copies = routed.copies().iter().filter_map(|copy| topology.queue_by_id(copy.queue));
        let targets = vhost.routed(&routed).chain(copies).filter(|to| !letter.is_cycle(&to.name));
        let fate = |to: &Arc<QueueMeta>| {
            if is_deduplicated || may_discard(to) { Self::Uncertain } else { Self::Stored }
        };
        targets.map(fate).max().unwrap_or(Self::Unroutable)
    }
}

fn may_discard(queue: &QueueMeta) -> bool {
    let settings = &queue.settings;
    let has_limit = settings.max_length.is_some() || settings.max_length_bytes.is_some();
    settings.deduplication.is_some() || has_limit
}
