//! The dead letters that a change would cause: who may cause them, and whether they reach a queue.

use super::ChangePreview;
use crate::amendment::with_properties;
use crate::auth::{Resource, User};
use crate::exchange::rules::RuleInput;
use crate::format::QueueFormat;
use crate::{
    Block, BrokerError, DeadLetter, DeathReason, Permission, QueueMeta, Record, Routable,
    RouteDecision, Routed, Timestamp, Topology,
};
use std::sync::Arc;

/// The settings that decide which messages are dead-lettered, and where to.
const DECIDING_SETTINGS: [&str; 8] = [
    "message-ttl",
    "max-length",
    "max-length-bytes",
    "overflow",
    "delivery-limit",
    "visibility-timeout",
    "dead-letter-exchange",
    "dead-letter-routing-key",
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

    /// Returns whether a message that died in `queue` now would be routed to a queue. Stateful
    /// exchanges let it pass, and do not see it.
    #[doc(hidden)]
    #[must_use]
    pub fn routes_dead_letter(
        &self,
        queue: &QueueMeta,
        record: &Record<'_>,
        reason: DeathReason,
        format: QueueFormat,
        now: Timestamp,
    ) -> bool {
        let Some(vhost) = self.vhost(&queue.vhost) else { return false };
        let Some(target) = queue.settings.dead_letter.clone() else { return false };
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
        dead.republish_in(format, now).all(|letter| {
            let mut block = Block::new();
            letter.push_to(&mut block);
            let record = block.record(0);
            let keys = letter.routing_keys();
            let message = Routable::from_record(&record, &keys);
            let input = || RuleInput::of_record(&record, now);
            let mut routed = Routed::new(0);
            vhost.route_with(
                letter.exchange(),
                &message,
                input,
                |_| RouteDecision::Route,
                &mut routed,
            );
            let copies = routed.copies().iter().filter_map(|copy| self.queue_by_id(copy.queue));
            vhost.check_sends(letter.exchange(), &keys).is_ok()
                && vhost.routed(&routed).chain(copies).any(|to| !letter.is_cycle(&to.name))
        })
    }
}
