//! Federation: links that bring the messages of an upstream exchange or queue to a local one.

mod exchange;
mod queue;
pub mod received_from;
mod upstream;

pub use exchange::ExchangeLink;
pub use queue::{FederatedQueue, QueueLink};
pub(crate) use upstream::Selector;
pub use upstream::{Selected, Upstream, Upstreams, federates, federates_exchange};

use crate::amqp::Connection;
use crate::transfer::AckMode;
use crate::{LinkContext, log};

const COUNTED_WARNING: &str = "if the upstream queue has a delivery limit, its broker may count a \
    stop or a lost connection of the link against the messages under way; give it a dead-letter \
    exchange";

/// Warns of an upstream queue that may be a quorum queue, unless its broker recognises links.
fn warn_of_delivery_limit(cx: &LinkContext, upstream: &Connection, ack_mode: AckMode) {
    let counts = upstream.is_rabbitmq_from([0, 0]) && !upstream.knows_links();
    if counts && ack_mode == AckMode::OnConfirm {
        log::warning(cx, COUNTED_WARNING);
    }
}
