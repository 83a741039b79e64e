//! The messages that enter a queue or exchange: their publishers, their flows and a live tail.
//!
//! Each node knows the messages that were published through it, so every request goes to all nodes.

pub(super) mod flows;
pub(super) mod publishers;
pub(super) mod tail;

use crate::aggregate::PeerResults;
use crate::caller::Caller;
use leveret_api::MessageSource;
use leveret_model::view::traffic::{Object, Source, Target};
use leveret_model::{Exchange, QueueMeta};
use std::sync::Arc;

/// The kind that stands for the publishers whom the caller may not see.
const HIDDEN: &str = "hidden";

fn queue_target(queue: &QueueMeta) -> Target {
    Target { vhost: Arc::clone(&queue.vhost), object: Object::Queue(queue.id) }
}

fn exchange_target(exchange: &Exchange) -> Target {
    let object = Object::Exchange(Arc::clone(&exchange.name));
    Target { vhost: Arc::clone(&exchange.vhost), object }
}

/// Returns whether the caller may learn of a user's connections.
fn may_see(caller: &Caller, user: &str) -> bool {
    caller.is_monitor() || caller.owns(user)
}

/// Returns a publisher's identity, or only the kind [`HIDDEN`].
fn source_to_api(caller: &Caller, source: &Source) -> MessageSource {
    if source.kind.is_user() && !may_see(caller, &source.user) {
        return MessageSource { kind: HIDDEN.to_owned(), ..MessageSource::default() };
    }
    let name = source.name.to_string();
    let user = source.user.to_string();
    MessageSource { kind: source.kind.name().to_owned(), name, user }
}

fn missing_nodes(peers: &PeerResults) -> Vec<String> {
    peers.missing.iter().map(ToString::to_string).collect()
}
