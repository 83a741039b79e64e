//! The running broker's part in changing a queue in place.

use crate::ids::ChannelKey;
use crate::settings::{Overflow, QueueSettings};
use crate::time::Timestamp;
use std::sync::Arc;

/// The consequences of a change for the messages and consumers of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeImpact {
    /// The messages in the queue, in any state.
    pub n_messages: u64,
    /// The ready messages that are older than a new TTL, and the delayed ones that are when they
    /// are due. Paged-out ones count in whole blocks.
    pub n_expiring: u64,
    /// The further messages that a shorter TTL or a lower length limit would remove if the
    /// unacknowledged ones were requeued.
    pub n_removed_if_requeued: u64,
    /// The ready and delayed messages that a length limit or a stream's retention would remove. The
    /// sizes of paged-out ones are estimated per block.
    pub n_excess: u64,
    /// The messages that would be dropped with no dead-lettering: dead letters that are no longer
    /// kept for their targets, or all of a queue that would expire at once.
    pub n_abandoned: u64,
    /// Whether the queue would be full, and reject publishes.
    pub rejects_publishes: bool,
    /// The dead letters that would wait in the queue, because it would have no exchange for them.
    pub n_stranded_letters: u64,
    /// The consumers that the new settings do not suit.
    pub consumers: Vec<ConsumerConflict>,
}

impl ChangeImpact {
    /// Returns the number of messages that would leave at once, or when their delay ends. A TTL and
    /// a limit both take the oldest ones.
    #[must_use]
    pub fn n_removed(&self) -> u64 {
        self.n_messages.min(self.n_expiring.max(self.n_excess) + self.n_abandoned)
    }

    /// Returns whether the change takes away messages that the queue has.
    #[must_use]
    pub fn needs_force(&self) -> bool {
        self.n_removed() > 0 || self.n_removed_if_requeued > 0
    }
}

/// Returns whether new settings have a shorter message TTL.
#[must_use]
pub fn shortens_ttl(old: &QueueSettings, new: &QueueSettings) -> bool {
    is_lower(old.message_ttl, new.message_ttl)
}

/// Returns whether new settings drop the oldest messages at a lower length than before.
#[must_use]
pub fn drops_sooner(old: &QueueSettings, new: &QueueSettings) -> bool {
    let limits = |settings: &QueueSettings| match settings.overflow {
        Overflow::DropHead => [settings.max_length, settings.max_length_bytes],
        _ => [None; 2],
    };
    limits(old).into_iter().zip(limits(new)).any(|(old, new)| is_lower(old, new))
}

/// Returns whether new settings can remove a message that the old ones would have kept.
#[must_use]
pub fn removes_sooner(old: &QueueSettings, new: &QueueSettings) -> bool {
    shortens_ttl(old, new)
        || drops_sooner(old, new)
        || is_lower(old.expires, new.expires)
        || is_lower(old.delivery_limit.map(u64::from), new.delivery_limit.map(u64::from))
}

fn is_lower(old: Option<u64>, new: Option<u64>) -> bool {
    new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX)
}

/// A consumer that the new settings of its queue do not suit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerConflict {
    /// The consumer tag.
    pub tag: Arc<str>,
    /// The user.
    pub user: Arc<str>,
    /// The channel.
    pub channel: ChannelKey,
    /// The conflict.
    pub kind: ConflictKind,
}

/// The reason why new settings do not suit a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConflictKind {
    /// Its channel has a global prefetch, with which a quorum queue refuses new consumers.
    GlobalQos,
    /// It is exclusive, which a quorum queue does not enforce.
    ExclusiveIgnored,
    /// It is exclusive, and a classic queue would have other consumers or a single active one. It
    /// could not resume after a failover, so the change must be refused.
    ExclusiveRefused,
}

impl ConflictKind {
    /// Returns the end of a sentence about the consumer.
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::GlobalQos => {
                "uses a global prefetch; it stays, but a quorum queue refuses it when it \
                 subscribes again"
            }
            Self::ExclusiveIgnored => {
                "is exclusive, which a quorum queue does not enforce; use a single active consumer"
            }
            Self::ExclusiveRefused => {
                "is exclusive, which a classic queue refuses beside other consumers or with a \
                 single active consumer"
            }
        }
    }
}

/// The connections of one user, host and connection name that declare former arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerClient {
    /// Identifies the [former arguments](crate::queue_meta::history::FormerArguments).
    pub replaced_at: Timestamp,
    /// The user.
    pub user: Arc<str>,
    /// The client's address, without the port.
    pub host: Arc<str>,
    /// The name that the client has given its connection.
    pub connection_name: Option<String>,
    /// The protocol.
    pub protocol: &'static str,
    /// The number of declares.
    pub n_declares: u64,
    /// The time of the latest one.
    pub last_at: Timestamp,
}
