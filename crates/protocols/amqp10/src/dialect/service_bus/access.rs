//! Checks links and requests against the claims of their tokens and the status of their entity.
//!
//! The node enforces a status on every protocol. These checks give the error that the SDKs know.

use leveret_amqp10::Role;
use leveret_model::Topology;
use leveret_service_bus::{Entity, Right, TRANSFER_DEAD_LETTERS};

use super::condition::ENTITY_DISABLED;
use super::{Place, PlaceKind};
use crate::dialect::PlanContext;
use crate::fault::{Fault, Handled};

/// Fails if the status of an entity refuses a client in this role.
pub(crate) fn check_status(entity: &Entity, role: Role) -> Handled {
    let (name, status) = match entity {
        Entity::Queue(queue) | Entity::EmptyQueue(queue) => (&queue.name, queue.status()),
        Entity::Topic(topic) => (&topic.name, topic.status()),
    };
    let operation = match role {
        Role::Sender if status.refuses_sends() => "sending",
        Role::Receiver if status.refuses_receives() => "receiving",
        Role::Sender | Role::Receiver => return Ok(()),
    };
    let text = format!("The messaging entity '{name}' is disabled for {operation}.");
    Err(Fault::link(ENTITY_DISABLED, text))
}

/// Like [`check_status`], for the present state of the entity to which a link is attached.
pub(crate) fn check_place(place: &Place, role: Role, topology: &Topology, vhost: &str) -> Handled {
    let entity = match place.kind {
        PlaceKind::Topic => topology.exchange(vhost, &place.name).cloned().map(Entity::Topic),
        _ => topology.queue(vhost, &place.name).cloned().map(Entity::Queue),
    };
    entity.map_or(Ok(()), |entity| check_status(&entity, role))
}

/// Checks a `$management` request, whose `operation` has no prefix. Messages that a receiver holds
/// can be settled in any status.
pub(crate) fn check_request(operation: &str, place: &Place, env: &PlanContext<'_>) -> Handled {
    let Some(bus) = env.bus else { unreachable!("the dialect has its state") };
    let right = match operation {
        "schedule-message" | "cancel-scheduled-message" => Right::Send,
        _ => Right::Listen,
    };
    // The place of a transfer dead-letter queue has the name of its owner.
    let is_transfer_peek = place.kind == PlaceKind::Empty && operation == "peek-message";
    let suffix = if is_transfer_peek { TRANSFER_DEAD_LETTERS } else { "" };
    bus.tokens.check_request(&format!("{}{suffix}", place.name), right, env.now)?;
    let role = match operation {
        "schedule-message" => Role::Sender,
        "peek-message" | "receive-by-sequence-number" => Role::Receiver,
        _ => return Ok(()),
    };
    check_place(place, role, env.topology, env.access.vhost_name())
}
