//! Accounting for permanently dropped messages: where, why and how many.
//!
//! Only the node that decides on a drop reports it. Applying an op on a follower or during recovery
//! reports nothing, so a cluster counts each drop once.

mod runs;

use crate::queue::DropReason;
use std::sync::Arc;

#[doc(hidden)]
pub use runs::{DropDetail, DroppedRuns};

/// How many recent entries of a batch are searched for one to merge with.
const MERGE_DEPTH: usize = 4;

/// Why messages were dropped permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropCause {
    /// The TTL ran out and the queue has no dead-letter exchange.
    Expired,
    /// A length limit was exceeded and the queue has no dead-letter exchange.
    MaxLength,
    /// A consumer rejected them and the queue has no dead-letter exchange.
    Rejected,
    /// The delivery limit was exceeded and the queue has no dead-letter exchange.
    DeliveryLimit,
    /// The dead-letter exchange is missing or routes them to no queue.
    DeadLetterUnroutable,
    /// Every dead-letter target would close a cycle.
    DeadLetterCycle,
    /// A dead-letter target refused them and the strategy is at-most-once.
    DeadLetterRefused,
    /// A delayed message had no route when it was due.
    DelayedUnroutable,
    /// Deduplication suppressed them.
    Duplicate,
    /// They were refused and the publisher did not ask for confirms.
    Refused,
    /// They were published without `mandatory` and had no route.
    Unroutable,
    /// The queue was purged, or a delayed message was cancelled.
    Purged,
    /// The queue was deleted by a client, with its connection or with its vhost.
    QueueDeleted,
    /// The queue was deleted by auto-delete or `x-expires`.
    QueueUnused,
    /// The node of a non-durable queue was lost.
    NodeLost,
    /// A replica that was not in sync became the leader.
    StalePromotion,
    /// Their bytes could not be read.
    Corrupt,
    /// The retention limits of a stream removed them.
    Retention,
}

impl DropCause {
    /// Every cause, in the order of the variants.
    pub const ALL: [Self; 18] = [
        Self::Expired,
        Self::MaxLength,
        Self::Rejected,
        Self::DeliveryLimit,
        Self::DeadLetterUnroutable,
        Self::DeadLetterCycle,
        Self::DeadLetterRefused,
        Self::DelayedUnroutable,
        Self::Duplicate,
        Self::Refused,
        Self::Unroutable,
        Self::Purged,
        Self::QueueDeleted,
        Self::QueueUnused,
        Self::NodeLost,
        Self::StalePromotion,
        Self::Corrupt,
        Self::Retention,
    ];

    /// Returns the `reason` in metrics and log lines.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::MaxLength => "maxlen",
            Self::Rejected => "rejected",
            Self::DeliveryLimit => "delivery_limit",
            Self::DeadLetterUnroutable => "dead_letter_unroutable",
            Self::DeadLetterCycle => "dead_letter_cycle",
            Self::DeadLetterRefused => "dead_letter_refused",
            Self::DelayedUnroutable => "delayed_unroutable",
            Self::Duplicate => "duplicate",
            Self::Refused => "refused",
            Self::Unroutable => "unroutable",
            Self::Purged => "purged",
            Self::QueueDeleted => "queue_deleted",
            Self::QueueUnused => "queue_unused",
            Self::NodeLost => "node_lost",
            Self::StalePromotion => "stale_promotion",
            Self::Corrupt => "corrupt",
            Self::Retention => "retention",
        }
    }

    /// Whether such drops are part of normal operation, because a client or a setting asks for
    /// them. The others deserve a warning.
    #[must_use]
    pub const fn is_routine(self) -> bool {
        matches!(
            self,
            Self::Expired
                | Self::MaxLength
                | Self::Rejected
                | Self::Duplicate
                | Self::Unroutable
                | Self::Purged
                | Self::QueueDeleted
                | Self::Retention
        )
    }

    /// Returns the cause for messages that leave a queue by a drop op and are not dead-lettered, or
    /// `None` if they continue elsewhere.
    #[doc(hidden)]
    pub fn of_op(reason: DropReason) -> Option<Self> {
        Some(match reason {
            DropReason::DeliveryLimit => Self::DeliveryLimit,
            DropReason::Expired => Self::Expired,
            DropReason::Lost => Self::Corrupt,
            DropReason::MaxLength => Self::MaxLength,
            DropReason::Passed => return None,
            DropReason::Rejected => Self::Rejected,
            DropReason::Truncated => Self::Retention,
        })
    }
}

/// Where messages were dropped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropSite {
    /// In the queue of this name, or on the way from or to it.
    Queue(Arc<str>),
    /// At the exchange of this name, before they reached a queue.
    Exchange(Arc<str>),
}

/// Messages that were dropped at one place for one cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The queue or exchange that dropped them.
    pub site: DropSite,
    /// The cause of the drop.
    pub cause: DropCause,
    /// The number of messages.
    pub n: u64,
}

impl Dropped {
    /// Adds `n` messages of a queue to the drops of a batch.
    pub fn in_queue(
        batch: &mut Vec<Self>,
        (vhost, queue): (&Arc<str>, &Arc<str>),
        cause: DropCause,
        n: u64,
    ) {
        let is_site = |site: &DropSite| matches!(site, DropSite::Queue(name) if name == queue);
        Self::add_to(batch, vhost, is_site, || DropSite::Queue(Arc::clone(queue)), cause, n);
    }

    /// Adds one message that was published to `exchange` to the drops of a batch.
    pub fn at_exchange(batch: &mut Vec<Self>, vhost: &Arc<str>, exchange: &[u8], cause: DropCause) {
        let is_site = |site: &DropSite| matches!(site, DropSite::Exchange(name) if name.as_bytes() == exchange);
        let site = || DropSite::Exchange(String::from_utf8_lossy(exchange).into());
        Self::add_to(batch, vhost, is_site, site, cause, 1);
    }

    /// Merges with a recent entry if possible, so that a run of drops allocates once.
    fn add_to(
        batch: &mut Vec<Self>,
        vhost: &Arc<str>,
        is_site: impl Fn(&DropSite) -> bool,
        site: impl FnOnce() -> DropSite,
        cause: DropCause,
        n: u64,
    ) {
        if n == 0 {
            return;
        }
        let mut recent = batch.iter_mut().rev().take(MERGE_DEPTH);
        match recent.find(|it| it.cause == cause && is_site(&it.site) && it.vhost == *vhost) {
            Some(entry) => entry.n += n,
            None => batch.push(Self { vhost: Arc::clone(vhost), site: site(), cause, n }),
        }
    }
}

/// The drops of one cause on one node since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DropTotal {
    /// The cause that is counted.
    pub cause: DropCause,
    /// Messages dropped.
    pub n_messages: u64,
    /// Times that a queue may have lost messages whose number this node cannot know.
    pub n_unmeasured: u64,
}
