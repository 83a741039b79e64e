//! Admits the rules of a topic, and turns their results into copies for queues.

use super::Topology;
use super::vhost::Vhost;
use crate::annotation::Reason;
use crate::command::{BindingSpec, Destination};
use crate::error::BrokerError;
use crate::exchange::rules::{
    DEAD_LETTER_FAULTS, FAULT_REASON, Matched, NO_SESSION_REASON, PlannedCopy, Rule, RuleIndex,
    RuleInput, RuleReader,
};
use crate::exchange::targets::Target;
use crate::exchange::{Index, check};
use crate::ids::QueueId;
use crate::queue_meta::QueueMeta;
use crate::router::Routed;
use crate::session;
use leveret_codec::Value;

const NO_SESSION_TEXT: &str = "The entity requires sessions, but the message has no session id.";

impl Topology {
    /// Sets the form in which rules see messages. Until then they see only the stored properties,
    /// and their actions fail.
    #[doc(hidden)]
    pub fn set_rule_reader(&mut self, reader: &'static dyn RuleReader) {
        self.rule_reader = reader;
        for vhost in self.vhosts.values_mut() {
            vhost.rule_reader = reader;
        }
    }
}

impl Vhost {
    /// Returns the number of a topic's rules, and of those with SQL.
    #[doc(hidden)]
    #[must_use]
    pub fn count_rules(&self, topic: &str) -> (usize, usize) {
        match self.exchanges.get(topic).map(|entry| &entry.index) {
            Some(Index::Rules(index)) => index.counts(),
            _ => (0, 0),
        }
    }

    /// Checks that the limits of a topic allow a new binding. Other exchanges have none.
    pub(super) fn check_rule_limits(&self, spec: &BindingSpec) -> Result<(), BrokerError> {
        let Some(Index::Rules(index)) = self.exchanges.get(&spec.source).map(|it| &it.index) else {
            return Ok(());
        };
        let target = match &spec.destination {
            Destination::Exchange(name) => self.exchanges.slot(&**name).map(Target::exchange),
            Destination::Queue(name) => self.queues.slot(&**name).map(Target::queue),
        };
        // A queue that is created with its rules has no slot yet.
        let target = target.unwrap_or_else(|| Target::queue(self.queue_ids.len() as u32));
        let rule = Rule::from_binding(&spec.key, &spec.arguments);
        rule.and_then(|rule| index.check_room(&rule, target)).map_err(check::invalid)
    }

    /// Evaluates the rules of a topic, and returns whether they ask for any copies.
    #[cold]
    pub(super) fn apply_rules(
        &self,
        index: &RuleIndex,
        input: &RuleInput<'_>,
        out: &mut Routed,
    ) -> bool {
        let mut targets = std::mem::take(&mut out.targets);
        let mut matched = Matched::default();
        self.rule_reader.read(input, &mut |message| {
            matched = index.evaluate(message, input.now, || out.random(), &mut targets);
        });
        let Matched { mut copies, mut faults } = matched;
        copies.retain(|(target, _)| !self.is_closed_queue(*target));
        faults.retain(|target, _| !self.is_closed_queue(*target));
        out.targets = targets;
        let n_before = out.copies.len();
        for (target, change) in copies {
            if let Some(queue) = self.live_queue(target.slot()) {
                let copy = PlannedCopy::changed(queue, change, self.rule_reader);
                out.add_copy(copy, Some(target.slot()));
            }
        }
        for (target, description) in faults {
            let reason = Reason::new(FAULT_REASON.as_bytes(), description.as_bytes());
            if let Some(queue) = self.queue_for_faults(target) {
                out.add_copy(PlannedCopy::dead_letter(queue, reason), None);
            }
        }
        out.copies.len() > n_before
    }

    /// Sends a routed message that has no session id to the dead-letter queues of the queues that
    /// require one. Their refusal would fail a publish that other subscriptions have stored, or
    /// hold up the letters behind this one for ever.
    #[doc(hidden)]
    pub fn divert_sessionless(&self, input: &RuleInput<'_>, out: &mut Routed) {
        let letters_of = |queue: &QueueMeta| {
            let requires = queue.arguments.get(session::QUEUE_ARGUMENT).and_then(Value::as_bool);
            if requires == Some(true) { self.dead_letter_queue(queue) } else { None }
        };
        let reason = || Reason::new(NO_SESSION_REASON.as_bytes(), NO_SESSION_TEXT.as_bytes());
        for (slot, copy) in out.copy_slots.iter().zip(&mut out.copies) {
            if let Some(queue) = slot.and_then(|slot| letters_of(&self.queues.at(slot)?.meta))
                && copy.lacks_session()
            {
                copy.divert(queue, reason());
            }
        }
        for at in (0..out.slots().len()).rev() {
            let entry = self.queues.at(out.slots()[at]);
            let Some(queue) = entry.and_then(|entry| letters_of(&entry.meta)) else { continue };
            out.depends_on_more_than_keys();
            if session::id_of(input.properties).is_none() {
                out.remove_queue(at);
                out.add_copy(PlannedCopy::dead_letter(queue, reason()), None);
            }
        }
    }

    /// Returns the dead-letter queue of a destination, if it has one and wants its rules' faults.
    fn queue_for_faults(&self, target: Target) -> Option<QueueId> {
        if target.is_exchange() {
            return None;
        }
        let queue = &self.queues.at(target.slot())?.meta;
        if queue.arguments.get(DEAD_LETTER_FAULTS) == Some(&Value::Bool(false)) {
            return None;
        }
        self.dead_letter_queue(queue)
    }

    /// Returns the queue to which a queue dead-letters through the default exchange.
    fn dead_letter_queue(&self, queue: &QueueMeta) -> Option<QueueId> {
        let letters = queue.settings.dead_letter.as_ref().filter(|it| it.exchange.is_empty());
        let name = letters?.routing_key.as_ref()?;
        if super::vhost::is_backing_queue_name(name.as_bytes()) {
            return None;
        }
        self.live_queue(self.queues.slot(&**name)?)
    }

    fn live_queue(&self, slot: u32) -> Option<QueueId> {
        if self.deleting.contains_key(&slot) {
            return None;
        }
        Some(self.queues.at(slot)?.meta.id)
    }
}
