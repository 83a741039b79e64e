//! Throttles letters, which are dead letters and due messages, during a disk alarm.
//!
//! A letter is written to its targets before its old copy is freed, so moving a backlog would fill
//! the disk. A throttled queue sends letters only within the grants that the node gives it.
//!
//! Expired and excess messages stay ready until a grant covers them, so that they can be purged.
//! While the node denies a grant they are delivered too, because nothing else would free their
//! space.

use crate::limits::LETTER_GRANT_MESSAGES;
use crate::queue::stats::Amount;
use crate::queue::{Effects, Queue};
use crate::time::Timestamp;
use std::ops::Range;

/// Whether a queue may send letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum LetterFlow {
    /// There is no disk alarm.
    Free,
    /// Letters need a grant, and none has lacked one.
    Throttled,
    /// A letter waits for a grant.
    Waiting,
    /// A letter waits for a grant, and none is in sight.
    Denied,
}

impl LetterFlow {
    /// Notes that a letter lacks a grant.
    pub(in crate::queue) fn block(&mut self) {
        if *self == Self::Throttled {
            *self = Self::Waiting;
        }
    }
}

impl Queue {
    /// Starts or ends the throttling. A queue that [wants a grant](Self::wants_letter_grant) at the
    /// end continues at [`Self::grant_letters`].
    #[doc(hidden)]
    #[inline]
    pub fn throttle_letters(&mut self, is_throttled: bool) {
        let flow = &mut self.replica.letter_flow;
        if is_throttled == (*flow == LetterFlow::Free) {
            *flow = if is_throttled { LetterFlow::Throttled } else { LetterFlow::Free };
        }
    }

    /// Whether letters wait for [`Self::grant_letters`].
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn wants_letter_grant(&self) -> bool {
        matches!(self.replica.letter_flow, LetterFlow::Waiting | LetterFlow::Denied)
    }

    /// Whether the last grant was too small for the next letter.
    #[doc(hidden)]
    #[must_use]
    pub fn is_denied_letters(&self) -> bool {
        self.replica.letter_flow == LetterFlow::Denied
    }

    /// Lets a throttled queue send letters of up to `bytes` in all, and sends them. A grant that is
    /// too small for the next letter denies it.
    #[doc(hidden)]
    pub fn grant_letters(&mut self, bytes: u64, now: Timestamp, fx: &mut Effects) {
        let grant = Amount { n: if bytes == 0 { 0 } else { LETTER_GRANT_MESSAGES }, bytes };
        if self.is_throttled() {
            self.replica.letter_flow = LetterFlow::Throttled;
            self.parked.get_or_insert_default().grant = grant;
        }
        self.send_dead_letters(fx);
        self.drop_excess(fx);
        self.expire(now, fx);
        if self.replica.head_waits {
            self.resume_head(now, fx);
        }
        if self.wants_letter_grant() && self.parked.as_ref().is_some_and(|it| it.grant == grant) {
            self.replica.letter_flow = LetterFlow::Denied;
            self.resume_head(now, fx);
        }
        self.delete_if_abandoned(fx);
    }

    /// Withdraws the unused part of a grant.
    #[doc(hidden)]
    pub fn revoke_letter_grant(&mut self) {
        if let Some(parked) = &mut self.parked {
            parked.grant = Amount::default();
        }
    }

    pub(in crate::queue) fn is_throttled(&self) -> bool {
        self.replica.letter_flow != LetterFlow::Free
    }

    /// Returns the leading part of a resident range that may expire or overflow now, if any.
    pub(in crate::queue) fn granted_part(
        &mut self,
        at: usize,
        range: Range<u64>,
    ) -> Option<Range<u64>> {
        if !self.is_throttled() || self.settings.dead_letter.is_none() {
            return Some(range);
        }
        let parked = self.parked.as_ref().filter(|parked| !parked.has_unsent_dead_letters());
        let n = parked
            .zip(self.levels[at].piece(range.clone()))
            .map_or(0, |(parked, piece)| parked.n_granted(piece.block, piece.records()));
        if n == 0 {
            self.replica.letter_flow.block();
        }
        (n > 0).then(|| range.start..range.start + u64::from(n))
    }
}
