//! The statistics that a node keeps for each client protocol.

use super::{MESSAGE_SIZE_BOUNDS, MessageStats, Registry, Totals};

/// The name of the protocol that every node serves.
pub const AMQP_0_9_1: &str = "AMQP 0-9-1";

/// The publishes of one protocol's connections, including closed ones.
#[derive(Clone, Debug)]
pub struct ProtocolTotals {
    /// The protocol's name, such as [`AMQP_0_9_1`].
    pub name: &'static str,
    /// The open channels that have published.
    pub publishers: u64,
    /// As in [`Totals::messages`].
    pub messages: MessageStats,
    /// As in [`Totals::published_bytes`].
    pub published_bytes: u64,
    /// As in [`Totals::published_sizes`].
    pub published_sizes: [u64; MESSAGE_SIZE_BOUNDS.len() + 1],
}

impl ProtocolTotals {
    /// Returns the totals of a registry whose only protocol is AMQP 0-9-1.
    pub(super) fn of_amqp(registry: &(impl Registry + ?Sized)) -> Self {
        let Totals { messages, published_bytes, published_sizes, .. } = registry.totals();
        let channels = registry.channels();
        let publishers = channels.iter().filter(|channel| channel.stats.publish > 0).count() as u64;
        Self { name: AMQP_0_9_1, publishers, messages, published_bytes, published_sizes }
    }
}
