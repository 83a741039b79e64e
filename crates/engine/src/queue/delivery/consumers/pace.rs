//! Finds the consumers whose connections do not ask for their messages, as with a client that does
//! not read. The node looks for them only while it is short of memory.
//!
//! *Invariant:* a stalled consumer is awake, so its connection asks once it has room for output.

use super::{Consumer, Consumers};

/// Whether a consumer's connection asks for the messages that wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Taking,
    /// It has not asked since the last review.
    Watched,
    /// It has not asked between two reviews, and has no room until it does.
    Stalled,
}

impl Consumer {
    #[inline]
    pub(in crate::queue) fn is_stalled(&self) -> bool {
        self.pace == Pace::Stalled
    }

    /// Records that its connection has asked for messages.
    #[inline]
    pub(in crate::queue) fn note_asked(&mut self) {
        self.pace = Pace::Taking;
    }
}

impl Consumers {
    /// Reviews the consumers that have messages to take. Returns the keys of those that have
    /// stalled since the last review, whose messages the caller must unassign.
    pub(in crate::queue) fn review_paces(&mut self) -> Vec<u32> {
        let mut stalled = Vec::new();
        for key in 0..self.entries.len() as u32 {
            let Some(consumer) = self.get_mut(key) else { continue };
            match consumer.pace {
                _ if !consumer.awake || consumer.cancelled => {}
                Pace::Taking => consumer.pace = Pace::Watched,
                Pace::Watched => {
                    consumer.pace = Pace::Stalled;
                    self.remove_from_ring(key);
                    stalled.push(key);
                }
                Pace::Stalled => {}
            }
        }
        stalled
    }

    /// Whether the next review may find a consumer stalled.
    pub(in crate::queue) fn any_watched(&self) -> bool {
        self.all().any(|consumer| consumer.pace == Pace::Watched && !consumer.cancelled)
    }
}
