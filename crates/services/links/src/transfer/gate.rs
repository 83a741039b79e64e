//! Withholds the acks of a stream until the position after them is stored. The stream then delivers
//! at most the prefetch count beyond that position, which bounds the duplicates after a crash.

use std::collections::VecDeque;

use super::Progress;

pub(super) struct Gate {
    /// The withheld delivery tags, each with the revision of the progress that covers it.
    held: VecDeque<(u64, u64)>,
    last_acked: u64,
    /// The number of withheld acks at which the progress is stored without delay.
    n_urgent: u64,
}

impl Gate {
    /// `prefetch` is the consumer's count, of which 0 is the largest.
    pub(super) fn new(prefetch: u16) -> Self {
        let n_urgent = u64::from(if prefetch == 0 { u16::MAX } else { prefetch }) / 2;
        Self { held: VecDeque::new(), last_acked: 0, n_urgent }
    }

    /// Withholds the ack of all deliveries up to `tag`, which `progress` already reflects.
    pub(super) fn hold(&mut self, tag: u64, progress: &Progress) {
        self.held.push_back((tag, progress.revision()));
        if tag - self.last_acked >= self.n_urgent {
            progress.hurry();
        }
    }

    /// Returns the tag up to which the stored revision newly covers the deliveries.
    pub(super) fn release(&mut self, stored: u64) -> Option<u64> {
        let n_covered = self.held.partition_point(|(_, revision)| *revision <= stored);
        (self.last_acked, _) = self.held.drain(..n_covered).next_back()?;
        Some(self.last_acked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_waits_for_the_revision_that_covers_it() {
        let (mut gate, progress) = (Gate::new(100), Progress::default());
        for tag in [10, 20, 30] {
            progress.set_stream_offset(tag, None);
            gate.hold(tag.cast_unsigned(), &progress);
        }
        for (stored, tag) in [(0, None), (2, Some(20)), (2, None), (3, Some(30))] {
            assert_eq!(gate.release(stored), tag);
        }
    }
}
