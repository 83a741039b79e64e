//! The prefetch limit that the consumers of one channel share (`basic.qos` with `global`). The
//! channel and every queue it consumes from hold the same [`ChannelCredit`].

use crate::ids::ConsumerId;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// The shared limit on unacknowledged messages for all consumers of a channel.
///
/// # Contract
///
/// A queue takes credit before it assigns a message, and gives it back when the message is settled
/// or unassigned. A queue that is refused credit skips the consumer until
/// `credit_changed` is called for it.
///
/// After changing the limit or settling messages of the channel, the caller must therefore call
/// [`Self::take_refused`] and, if it returns `true`, call `credit_changed` for every consumer of
/// the channel. Otherwise a consumer of another queue would wait forever.
#[derive(Debug, Default)]
pub struct ChannelCredit {
    /// 0 means unlimited.
    limit: AtomicU32,
    used: AtomicU32,
    refused: AtomicBool,
    /// The id plus 1 of the only consumer that may take credit; 0 if all may.
    kept_for: AtomicU64,
}

impl ChannelCredit {
    /// Creates a limit of `limit` messages; 0 means unlimited.
    #[must_use]
    #[inline]
    pub fn new(limit: u32) -> Self {
        Self { limit: AtomicU32::new(limit), ..Self::default() }
    }

    /// Sets the limit; 0 removes it. Messages already outstanding count against the new limit.
    #[inline]
    pub fn set_limit(&self, limit: u32) {
        self.limit.store(limit, Ordering::SeqCst);
    }

    /// Returns the limit; 0 means unlimited.
    #[must_use]
    #[inline]
    pub fn limit(&self) -> u32 {
        self.limit.load(Ordering::SeqCst)
    }

    /// Returns the number of outstanding messages.
    #[must_use]
    #[inline]
    pub fn used(&self) -> u32 {
        self.used.load(Ordering::SeqCst)
    }

    /// Reserves the credit for one consumer, or lifts the reservation. Without it a long queue
    /// would immediately reuse the credit freed by each ack, and starve the channel's other queues
    /// until it is empty.
    #[inline]
    pub fn reserve_for(&self, consumer: Option<ConsumerId>) {
        self.kept_for.store(consumer.map_or(0, |id| id.0 + 1), Ordering::SeqCst);
    }

    /// Returns the consumer for which the credit is reserved.
    #[must_use]
    #[inline]
    pub fn reserved_for(&self) -> Option<ConsumerId> {
        self.kept_for.load(Ordering::SeqCst).checked_sub(1).map(ConsumerId)
    }

    /// Takes credit for up to `n` messages and returns the amount granted. A partial grant is
    /// recorded as a refusal.
    pub fn try_take(&self, consumer: ConsumerId, n: u32) -> u32 {
        let mut granted = self.grant(consumer, n);
        if granted < n {
            // Retry after setting the flag: another thread may have given credit back after the
            // failed attempt without seeing the flag.
            self.refused.store(true, Ordering::SeqCst);
            granted += self.grant(consumer, n - granted);
        }
        granted
    }

    /// Returns whether the limit has room, for a no-ack consumer, which takes no credit but waits
    /// while there is none. `false` is recorded as a refusal.
    pub fn admits_no_ack(&self) -> bool {
        let has_room = || {
            let limit = self.limit();
            limit == 0 || self.used() < limit
        };
        has_room() || {
            // Retry after setting the flag, as `try_take` does.
            self.refused.store(true, Ordering::SeqCst);
            has_room()
        }
    }

    /// Takes credit for `n` messages that are already outstanding, even beyond the limit.
    #[inline]
    pub fn force_take(&self, n: u32) {
        let more = |used: u32| Some(used.saturating_add(n));
        // The closure always returns `Some`, so this cannot fail.
        let _ = self.used.try_update(Ordering::SeqCst, Ordering::SeqCst, more);
    }

    fn grant(&self, consumer: ConsumerId, n: u32) -> u32 {
        if self.reserved_for().is_some_and(|other| other != consumer) {
            return 0;
        }
        let mut granted = 0;
        let taken = self.used.try_update(Ordering::SeqCst, Ordering::SeqCst, |used| {
            let limit = self.limit();
            let room = if limit == 0 { n } else { limit.saturating_sub(used) };
            granted = n.min(room);
            (granted > 0).then(|| used.saturating_add(granted))
        });
        taken.map_or(0, |_| granted)
    }

    /// Gives back credit for `n` messages.
    #[inline]
    pub fn give_back(&self, n: u32) {
        let given = self
            .used
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |used| Some(used.saturating_sub(n)));
        debug_assert!(given.is_ok_and(|used| used >= n), "more credit given back than taken");
    }

    /// Whether a queue was refused since the last call.
    #[inline]
    pub fn take_refused(&self) -> bool {
        self.refused.swap(false, Ordering::SeqCst)
    }
}
