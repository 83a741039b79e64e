//! Replaces the arguments of a durable queue or a Service Bus topic in place. The queue is then
//! reconfigured as after a change of its policy.

use super::exchanges::alternate;
use super::{Changes, Topology};
use crate::arguments::{QUEUE_TYPE, compare_table_value, table};
use crate::command::{
    ArgumentsSpec, Change, Command, ExchangeDeclare, Outcome, QueueDeclare, TopologyCommand,
};
use crate::error::{BrokerError, ResourceKind, ResourceName};
use crate::exchange::{Exchange, ExchangeType, check, rules};
use crate::footprint;
use crate::queue_meta::QueueMeta;
use leveret_codec::Table;
use std::sync::Arc;

/// The arguments that a running queue follows, besides those that mean nothing to the engine.
const CHANGEABLE: [&str; 12] = [
    table::CACHE_TTL.name(),
    table::DEAD_LETTER_EXCHANGE.name(),
    table::DEAD_LETTER_ROUTING_KEY.name(),
    table::DEAD_LETTER_STRATEGY.name(),
    table::DELIVERY_LIMIT.name(),
    table::FORWARD_EXCHANGE.name(),
    table::FORWARD_ROUTING_KEY.name(),
    table::MESSAGE_TTL.name(),
    table::OVERFLOW.name(),
    table::VISIBILITY_TIMEOUT.name(),
    table::DEAD_LETTER_EXPIRED.name(),
    table::DEAD_LETTER_FILTER_ERRORS.name(),
];

impl Topology {
    /// Returns the command that gives an existing queue or topic the arguments that it has in this
    /// command of a snapshot, if they differ.
    #[doc(hidden)]
    #[must_use]
    pub fn update_towards(&self, wanted: &TopologyCommand) -> Option<TopologyCommand> {
        let (spec, current) = match wanted.basic()? {
            Command::DeclareQueue(QueueDeclare { vhost, name, id, arguments, .. }) => {
                let queue = self.queue(vhost, name).filter(|it| Some(it.id) == *id)?;
                if arguments.get(QUEUE_TYPE) != queue.arguments.get(QUEUE_TYPE) {
                    return Some(self.restoring_change(queue, arguments).into());
                }
                (ArgumentsSpec::of_queue(queue, arguments.clone()), queue.arguments.to_bytes())
            }
            Command::DeclareExchange(ExchangeDeclare { vhost, name, arguments, .. }) => {
                let topic = self.exchange(vhost, name).filter(|it| it.has_rules())?;
                let current = topic.declared_arguments().to_bytes();
                (ArgumentsSpec::of_topic(topic, arguments.clone()), current)
            }
            _ => return None,
        };
        (spec.arguments.to_bytes() != current).then(|| spec.into())
    }

    /// Checks a command before it is proposed.
    pub(super) fn admit_arguments(&self, spec: &ArgumentsSpec) -> Result<(), BrokerError> {
        if spec.kind == ResourceKind::Exchange {
            self.topic_to_update(spec)?;
            return check::declare(ExchangeType::Rules, &spec.arguments);
        }
        let queue = self.queue_to_update(spec)?;
        for name in table::argument_names().filter(|name| !CHANGEABLE.contains(name)) {
            compare_table_value(name, &queue.resource(), &queue.arguments, &spec.arguments)?;
        }
        let arguments = spec.arguments.clone();
        self.check_new_queue(&QueueDeclare { arguments, ..queue.declaration() })
    }

    /// Applies a committed command.
    pub(super) fn set_arguments(
        &mut self,
        spec: &ArgumentsSpec,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        match spec.kind {
            ResourceKind::Queue => self.update_queue(spec, changes)?,
            ResourceKind::Exchange => self.update_topic(spec, changes)?,
        }
        Ok(Outcome::Done)
    }

    /// Returns the memory of the arguments that a command replaces.
    pub(super) fn replaced_bytes(&self, spec: &ArgumentsSpec) -> Option<u64> {
        Some(footprint::object(match spec.kind {
            ResourceKind::Queue => &self.queue(&spec.vhost, &spec.name)?.arguments,
            ResourceKind::Exchange => &self.exchange(&spec.vhost, &spec.name)?.arguments,
        }))
    }

    fn update_queue(
        &mut self,
        spec: &ArgumentsSpec,
        changes: &mut Changes,
    ) -> Result<(), BrokerError> {
        let old = self.queue_to_update(spec)?;
        if old.arguments == spec.arguments {
            return Ok(());
        }
        if self.history_of(&old).is_some() {
            // The type may have changed since the command was admitted.
            compare_table_value(QUEUE_TYPE, &old.resource(), &old.arguments, &spec.arguments)?;
        }
        let queue = QueueMeta { arguments: spec.arguments.clone(), ..QueueMeta::clone(&old) };
        self.vhost_mut(&spec.vhost)?.replace_queue(queue, changes);
        Ok(())
    }

    fn update_topic(
        &mut self,
        spec: &ArgumentsSpec,
        changes: &mut Changes,
    ) -> Result<(), BrokerError> {
        let old = self.topic_to_update(spec)?;
        let declare = ExchangeDeclare { arguments: spec.arguments.clone(), ..old.declaration() };
        let topic = Arc::new(Exchange {
            alternate: alternate(&spec.arguments, old.policy.as_deref()),
            policy: old.policy.clone(),
            ..Exchange::new(ExchangeType::Rules, &declare)
        });
        if old.arguments == topic.arguments {
            return Ok(());
        }
        let vhost = self.vhost_mut(&spec.vhost)?;
        vhost.object_bytes = resized(vhost.object_bytes, &old.arguments, &topic.arguments);
        let entry = vhost.exchanges.slot(&*spec.name).and_then(|slot| vhost.exchanges.at_mut(slot));
        entry.unwrap_or_else(|| unreachable!("the topic was just found")).meta = Arc::clone(&topic);
        changes.push(Change::ExchangeChanged(topic));
        Ok(())
    }

    fn queue_to_update(&self, spec: &ArgumentsSpec) -> Result<Arc<QueueMeta>, BrokerError> {
        let is_meant = |it: &&Arc<QueueMeta>| it.durable && spec.id.is_none_or(|id| id == it.id);
        let found = self.queue(&spec.vhost, &spec.name).filter(is_meant);
        let name = || ResourceName::queue(&spec.vhost, Arc::clone(&spec.name));
        found.cloned().ok_or_else(|| BrokerError::NotFound(name()))
    }

    /// Whether a topic has the state for deduplication is decided when it is created.
    fn topic_to_update(&self, spec: &ArgumentsSpec) -> Result<Arc<Exchange>, BrokerError> {
        let name = ResourceName::exchange(&spec.vhost, Arc::clone(&spec.name));
        let found = self.exchange(&spec.vhost, &spec.name).filter(|it| it.has_rules());
        let Some(topic) = found else { return Err(BrokerError::NotFound(name)) };
        compare_table_value(rules::DEDUPLICATION, &name, &topic.arguments, &spec.arguments)?;
        Ok(Arc::clone(topic))
    }
}

fn resized(bytes: u64, old: &Table, new: &Table) -> u64 {
    bytes + footprint::object(new) - footprint::object(old)
}
