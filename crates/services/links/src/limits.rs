//! The limits that several layers of a link share.

use crate::{Host, Services};

/// The most links that run on one node. Vhosts that want more get equal shares, and their further
/// links are stopped.
pub const LINKS_MAX: usize = 10_000;

/// The maximum size of a message body, which is also RabbitMQ's. A larger one fails the attempt.
pub const MESSAGE_BYTES_MAX: u64 = 512 << 20;

/// The number of unsettled messages at which a link stops reading from its source. It exceeds
/// every prefetch count.
pub const WINDOW_MESSAGES_MAX: usize = 1 << 16;

/// Returns the size of the largest body that a link of this host accepts.
pub(crate) fn body_bytes_max(host: &dyn Host) -> usize {
    let allowed = host.services().map_or(usize::MAX, Services::message_bytes_max);
    allowed.min(MESSAGE_BYTES_MAX as usize)
}
