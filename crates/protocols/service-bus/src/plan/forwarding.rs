//! Finds the target of a forwarding, and refuses cycles. A cycle that arises in another way ends at
//! the engine's limit on forwards.

use crate::{Entity, Error, read};
use leveret_model::{DeadLetterTarget, Destination, Exchange, Vhost};
use std::collections::BTreeSet;

/// Returns the route to the queue or the topic with this name.
pub(super) fn target(vhost: &Vhost, name: Option<&str>) -> Result<Option<DeadLetterTarget>, Error> {
    let Some(name) = name else { return Ok(None) };
    match read::entity(vhost, name) {
        Some(Entity::Queue(queue)) if read::queue(vhost, &queue.name).is_ok() => {
            Ok(Some(DeadLetterTarget {
                exchange: "".into(),
                routing_key: Some(queue.name.clone()),
            }))
        }
        Some(Entity::Topic(topic)) if !topic.internal => {
            Ok(Some(DeadLetterTarget { exchange: topic.name.clone(), routing_key: None }))
        }
        _ => {
            Err(Error::Invalid(format!("There is no queue or topic '{name:.300}' to forward to.")))
        }
    }
}

/// Checks that messages which `queue` forwards to `first` cannot return to it or to its `topic`.
pub(super) fn check_acyclic(
    vhost: &Vhost,
    first: Option<&DeadLetterTarget>,
    queue: &str,
    topic: Option<&Exchange>,
) -> Result<(), Error> {
    let (mut open, mut seen) = (Vec::from_iter(first.and_then(destination)), BTreeSet::new());
    while let Some(next) = open.pop() {
        match &next {
            _ if seen.contains(&next) => {}
            Destination::Queue(name) if **name != *queue => {
                let onward = vhost.queue(name).and_then(|it| it.forward_target());
                open.extend(onward.as_ref().and_then(destination));
            }
            Destination::Exchange(name) if topic.is_none_or(|it| it.name != *name) => {
                open.extend(vhost.bindings_from(name).map(|binding| binding.destination));
            }
            _ => return Err(Error::Invalid(format!("'{queue}' would forward in a cycle."))),
        }
        seen.insert(next);
    }
    Ok(())
}

fn destination(target: &DeadLetterTarget) -> Option<Destination> {
    if target.exchange.is_empty() {
        return target.routing_key.clone().map(Destination::Queue);
    }
    Some(Destination::Exchange(target.exchange.clone()))
}
