//! Admits the rules of a Service Bus topic, and turns their results into copies for queues.

use super::vhost::Vhost;
use crate::command::{BindingSpec, Destination};
use crate::error::BrokerError;
use crate::exchange::rules::{DEAD_LETTER_FAULTS, Matched, Rule, RuleCopy, RuleIndex, RuleInput};
use crate::exchange::targets::Target;
use crate::exchange::{Index, check};
use crate::ids::QueueId;
use crate::router::Routed;
use leveret_codec::Value;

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
        let target = target.unwrap_or_else(|| unreachable!("the bind has found both ends"));
        let rule = Rule::from_binding(&spec.key, &spec.arguments);
        rule.and_then(|rule| index.check_room(&rule, target)).map_err(check::invalid)
    }

    /// Evaluates the rules of a topic, and returns whether they have made any copies.
    #[cold]
    pub(super) fn apply_rules(
        &self,
        index: &RuleIndex,
        input: &RuleInput<'_>,
        out: &mut Routed,
    ) -> bool {
        let mut targets = std::mem::take(&mut out.targets);
        let Matched { copies, faults } = index.evaluate(input, || out.random(), &mut targets);
        out.targets = targets;
        let n_before = out.copies.len();
        for (target, mut copy) in copies {
            if let Some(queue) = self.live_queue(target.slot()) {
                copy.queue = queue;
                out.copies.push(copy);
            }
        }
        for (target, description) in faults {
            let queue = self.queue_for_faults(target);
            out.copies.extend(queue.map(|queue| RuleCopy::of_fault(queue, input, &description)));
        }
        out.copies.len() > n_before
    }

    /// Returns the dead-letter queue of a destination, if it has one and wants its rules' faults.
    fn queue_for_faults(&self, target: Target) -> Option<QueueId> {
        let queue = &self.queues.at(target.slot()).filter(|_| !target.is_exchange())?.meta;
        let is_wanted = queue.arguments.get(DEAD_LETTER_FAULTS) != Some(&Value::Bool(false));
        let letters = queue.settings.dead_letter.as_ref().filter(|it| it.exchange.is_empty());
        let name = letters.filter(|_| is_wanted)?.routing_key.as_ref()?;
        let is_internal = super::vhost::is_backing_queue_name(name.as_bytes());
        self.live_queue(self.queues.slot(&**name).filter(|_| !is_internal)?)
    }

    fn live_queue(&self, slot: u32) -> Option<QueueId> {
        Some(self.queues.at(slot).filter(|_| !self.deleting.contains_key(&slot))?.meta.id)
    }
}
