//! Plans a link to `$cbs`, to an entity or to an entity's `$management`.

use std::sync::Arc;

use leveret_amqp10::condition::NOT_ALLOWED;
use leveret_amqp10::{Attach, MapBuf, Role, Value};
use leveret_codec::Table;
use leveret_frontend::subscriber::SessionLock;
use leveret_model::exchange::rules;
use leveret_model::{BrokerError, QueueKind, QueueMeta};
use leveret_service_bus::{Address, Entity, Right, SubQueue, path_of};

use super::condition::ARGUMENT_ERROR;
use super::locks::{Locking, SESSION_FILTER, stored_session_id};
use super::{Place, PlaceKind, RequestNode, access};
use crate::dialect::{Consumption, LinkPlan, NewConsumer, Node, Op, PlanContext, Purpose};
use crate::fault::{Fault, Handled};
use crate::limits::{SESSION_WAIT_MS_DEFAULT, SESSION_WAIT_MS_MAX};
use crate::terminus::{address_of, refuse_browsing, refuse_filters};

/// The link property with the real destination of a sender that is attached to a via-entity.
const DESTINATION: &str = "com.microsoft:transfer-destination-address";

/// Returns the address to which a link sends via its own.
pub(crate) fn destination_of<'a>(attach: &Attach<'a>) -> Option<&'a str> {
    if attach.role != Role::Sender {
        return None;
    }
    let address = attach.properties.get(DESTINATION)?;
    address.as_text().filter(|address| !address.is_empty())
}

/// Returns whether a link is one of the pair that carries tokens.
pub(crate) fn is_token_link(address: Option<&str>) -> bool {
    address.is_some_and(|address| path_of(address).eq_ignore_ascii_case("$cbs"))
}

pub(super) fn plan(attach: &Attach<'_>, env: &PlanContext<'_>) -> Handled<LinkPlan> {
    let text = address_of(attach);
    if is_token_link(text) {
        return Ok(to_request_node(attach.role, RequestNode::Tokens));
    }
    let text = text.ok_or_else(|| Fault::link(ARGUMENT_ERROR, "A link needs an address."))?;
    let (address, entity) = resolve(text, attach.role, env)?;
    let place = place_of(&entity, &address);
    if let Some(destination) = destination_of(attach) {
        return send_via(&place, destination, address.is_management, env);
    }
    if attach.properties.get(DESTINATION).is_some_and(|to| !to.is_null() && to.as_text().is_none())
    {
        return Err(Fault::link(ARGUMENT_ERROR, "A transfer destination is a string."));
    }
    match (attach.role, entity) {
        _ if address.is_management => Ok(to_request_node(attach.role, RequestNode::Entity(place))),
        (Role::Sender, _) => {
            let (exchange, _) = place.target()?;
            Ok(LinkPlan {
                ops: vec![Op::CheckWrite(exchange.to_owned())],
                purpose: Purpose::Send(place),
            })
        }
        (Role::Receiver, Entity::Queue(queue)) => receive_from(&queue, attach, env),
        // Nothing is ever paired with this link.
        (Role::Receiver, Entity::EmptyQueue(_)) => {
            Ok(LinkPlan { ops: Vec::new(), purpose: Purpose::Responses })
        }
        (Role::Receiver, Entity::Topic(_)) => {
            Err(not_allowed(&place.name, "is a topic; receive from one of its subscriptions"))
        }
    }
}

/// Looks up the entity of an address for which the connection has a token.
fn resolve<'a>(text: &'a str, role: Role, env: &PlanContext<'_>) -> Handled<(Address<'a>, Entity)> {
    let Some(bus) = env.bus else { unreachable!("the dialect has its state") };
    bus.tokens.check_link(text, role, env.now)?;
    let address = Address::parse(text)?;
    let vhost = env.access.vhost_name();
    let missing = || BrokerError::VhostNotFound(Arc::clone(vhost));
    let entity = address.resolve(env.topology.vhost(vhost).ok_or_else(missing)?)?;
    if !address.is_management {
        access::check_status(&entity, role)?;
    }
    Ok((address, entity))
}

/// Plans a link whose messages, or requests to schedule some, go straight to `destination`. The
/// client needs the right to send to both entities.
fn send_via(
    via: &Place,
    destination: &str,
    is_management: bool,
    env: &PlanContext<'_>,
) -> Handled<LinkPlan> {
    let (address, entity) = resolve(destination, Role::Sender, env)?;
    let place = place_of(&entity, &address);
    // The token for an address of `$management` has not been asked for any right.
    let Some(bus) = env.bus else { unreachable!("the dialect has its state") };
    if is_management {
        bus.tokens.check_request(&via.name, Right::Send, env.now)?;
    } else if address.is_management {
        return Err(Fault::link(NOT_ALLOWED, "Messages can be sent only to a queue or a topic."));
    }
    let ops = vec![
        Op::CheckWrite(via.target()?.0.to_owned()),
        Op::CheckWrite(place.target()?.0.to_owned()),
    ];
    let purpose = if is_management {
        Purpose::Requests(Node::Responder(RequestNode::Entity(place)))
    } else {
        Purpose::Send(place)
    };
    Ok(LinkPlan { ops, purpose })
}

impl Place {
    /// Returns the exchange and the routing key of its messages. Fails if none may be sent to it.
    pub(crate) fn target(&self) -> Handled<(&str, &str)> {
        match self.kind {
            PlaceKind::Queue => Ok(("", &self.name)),
            PlaceKind::Topic => Ok((&self.name, "")),
            PlaceKind::SubQueue | PlaceKind::Empty => {
                Err(Fault::link(NOT_ALLOWED, "Messages can be sent only to a queue or a topic."))
            }
        }
    }
}

fn place_of(entity: &Entity, address: &Address<'_>) -> Place {
    let is_part = address.subscription.is_some() || address.sub_queue != SubQueue::Main;
    let (name, kind, can_schedule) = match entity {
        Entity::Queue(queue) if is_part => (&queue.name, PlaceKind::SubQueue, false),
        Entity::Queue(queue) => (&queue.name, PlaceKind::Queue, queue.numbers_messages()),
        Entity::Topic(topic) => (&topic.name, PlaceKind::Topic, topic.has_rules()),
        Entity::EmptyQueue(queue) => (&queue.name, PlaceKind::Empty, false),
    };
    let may_have_sessions = match entity {
        Entity::Queue(queue) => queue.requires_session() || queue.forward_target().is_some(),
        Entity::Topic(topic) => topic.has_rules(),
        Entity::EmptyQueue(_) => false,
    };
    let detects_duplicates = match entity {
        Entity::Queue(queue) => {
            queue.effective_settings(Default::default()).deduplicates_message_id
        }
        Entity::Topic(topic) => rules::deduplicates(&topic.arguments),
        Entity::EmptyQueue(_) => false,
    };
    Place { name: Arc::clone(name), kind, can_schedule, may_have_sessions, detects_duplicates }
}

fn to_request_node(role: Role, node: RequestNode) -> LinkPlan {
    let purpose = match role {
        Role::Sender => Purpose::Requests(Node::Responder(node)),
        Role::Receiver => Purpose::Responses,
    };
    LinkPlan { ops: Vec::new(), purpose }
}

fn receive_from(
    queue: &QueueMeta,
    attach: &Attach<'_>,
    env: &PlanContext<'_>,
) -> Handled<LinkPlan> {
    if queue.kind == QueueKind::Stream {
        return Err(not_allowed(&queue.name, "is a stream, whose messages cannot be settled"));
    }
    if queue.forward_target().is_some() {
        return Err(not_allowed(&queue.name, "forwards its messages; receive from its target"));
    }
    if let Some(source) = &attach.source {
        refuse_browsing(source)?;
        refuse_filters(source, |filter| filter.key.as_text() != Some(SESSION_FILTER))?;
    }
    let wanted = attach.source.and_then(|source| source.filter.get(SESSION_FILTER));
    let mut arguments = Table::new();
    let locking = match (wanted.map(Value::undescribed), queue.requires_session()) {
        (None, false) => Locking::of_messages(env.random),
        (Some(id), true) if id.is_null() || id.as_text().is_some() => {
            let session =
                SessionLock::request(&mut arguments, id.as_text().map(stored_session_id))?;
            let wait_ms = attach.properties.get("com.microsoft:timeout").and_then(Value::as_u64);
            let wait_ms = wait_ms.filter(|ms| *ms > 0).unwrap_or(SESSION_WAIT_MS_DEFAULT);
            Locking::of_session(session, env.now.plus(wait_ms.min(SESSION_WAIT_MS_MAX)), env.random)
        }
        (Some(_), true) => return Err(Fault::link(ARGUMENT_ERROR, "A session id is a string.")),
        (Some(_), false) => return Err(not_allowed(&queue.name, "has no sessions")),
        (None, true) => return Err(not_allowed(&queue.name, "needs a session receiver")),
    };
    let name = || Arc::clone(&queue.name);
    let consumer = NewConsumer { queue: name(), is_stream: false, arguments };
    let consumption = Consumption {
        queue: name(),
        is_stream: false,
        is_settling: true,
        condition: None,
        filter: MapBuf::default(),
        capabilities: &[],
        locking: Some(locking),
    };
    Ok(LinkPlan {
        ops: vec![Op::Subscribe(consumer.into())],
        purpose: Purpose::Consume(consumption),
    })
}

fn not_allowed(name: &str, problem: &str) -> Box<Fault> {
    Fault::link(NOT_ALLOWED, format!("'{name}' {problem}."))
}
