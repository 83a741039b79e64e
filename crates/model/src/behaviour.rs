//! Translates the released names and arguments that belong to a client protocol into behaviours.
//! The rest of the model, the queue and the publisher ask only for a [`Behaviour`].

pub(crate) mod forward;
mod status;

use crate::arguments::table::{DEAD_LETTER_EXPIRED, SERVICE_BUS};
use crate::names::{MQTT_QUEUE_PREFIX, MQTT_STORE};
use crate::settings::QueueKind;
use leveret_codec::{Table, Value};

pub use crate::settings::behaviours::{Behaviour, Behaviours};
#[doc(hidden)]
pub use status::Status;

/// Returns the behaviours that a queue's declaration asks for.
pub(crate) fn of_queue(name: &str, kind: QueueKind, arguments: &Table) -> Behaviours {
    let mut all = Behaviours::default();
    if kind == QueueKind::Stream {
        return if is_state_stream(name) { all.with(Behaviour::Compacts) } else { all };
    }
    if kind == QueueKind::Quorum && asks_for_numbers(arguments) {
        all = all.with(Behaviour::NumbersMessages);
        all = all.with(Behaviour::SchedulesMessages).with(Behaviour::LocksDeliveries);
    }
    if name.starts_with(MQTT_QUEUE_PREFIX) {
        all = all.with(Behaviour::KeepsOrder);
    }
    if arguments.get(DEAD_LETTER_EXPIRED.name()) == Some(&Value::Bool(false)) {
        all = all.with(Behaviour::DropsExpired);
    }
    all
}

/// The internal stream in which the broker keeps a vhost's sessions, wills and retained messages.
/// Policies do not apply to it, and only the broker publishes to it.
pub(crate) const STATE_STREAM: &str = MQTT_STORE;

pub(crate) fn is_state_stream(queue: &str) -> bool {
    queue == STATE_STREAM
}

/// Returns whether a queue's consumer compares each message's topic with its own filters.
pub(crate) fn matches_topic_levels(queue: &str) -> bool {
    queue.starts_with(MQTT_QUEUE_PREFIX)
}

/// The argument with the name of a [`Status`].
const STATUS_ARGUMENT: &str = "x-service-bus-status";

/// The argument that asks for [`Behaviour::NumbersMessages`].
pub(crate) const NUMBERS_ARGUMENT: &str = SERVICE_BUS.name();

/// Returns whether a queue's arguments ask for [`Behaviour::NumbersMessages`].
/// Returns whether an argument belongs to the description of an entity, outside the table.
pub(crate) fn is_entity_argument(name: &str) -> bool {
    name.starts_with(NUMBERS_ARGUMENT)
}

pub(crate) fn asks_for_numbers(arguments: &Table) -> bool {
    arguments.get(NUMBERS_ARGUMENT) == Some(&Value::Bool(true))
}

#[cfg(test)]
mod tests {
    use super::Behaviour::*;
    use super::*;

    #[test]
    fn names_and_arguments_become_behaviours() {
        let flag = |name: &str, value| Table(vec![(name.into(), Value::Bool(value))]);
        let numbered = [NumbersMessages, SchedulesMessages, LocksDeliveries];
        for (name, kind, arguments, wanted) in [
            ("q", QueueKind::Quorum, flag("x-service-bus", true), &numbered[..]),
            ("q", QueueKind::Quorum, flag("x-service-bus", false), &[]),
            ("q", QueueKind::Classic, flag("x-service-bus", true), &[]),
            ("q", QueueKind::Quorum, flag("x-dead-letter-expired", false), &[DropsExpired]),
            ("mqtt-subscription-aqos1", QueueKind::Quorum, Table::new(), &[KeepsOrder]),
            ("amq.mqtt.store", QueueKind::Stream, Table::new(), &[Compacts]),
            ("amq.mqtt.store2", QueueKind::Stream, Table::new(), &[]),
        ] {
            let wanted = wanted.iter().copied().fold(Behaviours::default(), Behaviours::with);
            assert_eq!(of_queue(name, kind, &arguments), wanted, "{arguments:?}");
        }
    }
}
