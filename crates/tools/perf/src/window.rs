//! Tracks a producer's messages that await a publisher confirm. Does no IO and reads no clock.

use std::collections::VecDeque;
use std::ops::Range;

/// Consecutive messages with the same due time.
#[derive(Debug, Clone, Copy)]
struct Run {
    first_tag: u64,
    n: u64,
    due_ns: u64,
}

/// Unconfirmed messages, oldest first.
#[derive(Debug)]
pub(super) struct Window {
    limit: u64,
    next_tag: u64,
    in_flight: u64,
    runs: VecDeque<Run>,
}

impl Window {
    pub(super) fn new(limit: u32) -> Self {
        Self { limit: limit.into(), next_tag: 1, in_flight: 0, runs: VecDeque::new() }
    }

    /// Returns the number of messages that may be sent now.
    pub(super) fn capacity(&self) -> u64 {
        self.limit - self.in_flight
    }

    /// Returns whether every message is confirmed.
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight == 0
    }

    /// Adds `n` messages that are about to be sent.
    pub(super) fn sent(&mut self, n: u64, due_ns: u64) {
        debug_assert!(n <= self.capacity());
        self.runs.push_back(Run { first_tag: self.next_tag, n, due_ns });
        self.next_tag += n;
        self.in_flight += n;
    }

    /// Applies an ack or nack. Calls `on_confirmed(due_ns, n)` for the messages that it confirms
    /// and returns their number. Ignores tags that are already confirmed or were never sent.
    // rabbitmq: confirms, the meaning of multiple
    pub(super) fn confirmed(
        &mut self,
        tag: u64,
        multiple: bool,
        mut on_confirmed: impl FnMut(u64, u64),
    ) -> u64 {
        let n_confirmed = if multiple {
            self.confirm_up_to(tag, &mut on_confirmed)
        } else {
            self.confirm_one(tag, &mut on_confirmed)
        };
        self.in_flight -= n_confirmed;
        n_confirmed
    }

    /// Like [`Self::confirmed`], for the range of an AMQP 1.0 disposition.
    pub(super) fn confirmed_range(
        &mut self,
        tags: Range<u64>,
        mut on_confirmed: impl FnMut(u64, u64),
    ) -> u64 {
        if self.runs.front().is_none_or(|oldest| tags.start <= oldest.first_tag) {
            return self.confirmed(tags.end - 1, true, on_confirmed);
        }
        tags.map(|tag| self.confirmed(tag, false, &mut on_confirmed)).sum()
    }

    fn confirm_up_to(&mut self, tag: u64, on_confirmed: &mut impl FnMut(u64, u64)) -> u64 {
        let mut n_confirmed = 0;
        while let Some(run) = self.runs.front_mut() {
            if run.first_tag > tag {
                break;
            }
            let n = run.n.min(tag - run.first_tag + 1);
            on_confirmed(run.due_ns, n);
            n_confirmed += n;
            if n == run.n {
                self.runs.pop_front();
            } else {
                run.first_tag += n;
                run.n -= n;
            }
        }
        n_confirmed
    }

    /// Confirms a single tag. Confirms may arrive in any order, so its run is split at the tag.
    fn confirm_one(&mut self, tag: u64, on_confirmed: &mut impl FnMut(u64, u64)) -> u64 {
        let at = self.runs.partition_point(|run| run.first_tag + run.n <= tag);
        let Some(run) = self.runs.get_mut(at) else { return 0 };
        if tag < run.first_tag {
            return 0;
        }
        on_confirmed(run.due_ns, 1);
        let before = tag - run.first_tag;
        let after = Run { first_tag: tag + 1, n: run.n - before - 1, due_ns: run.due_ns };
        run.n = before;
        match (before, after.n) {
            (0, 0) => drop(self.runs.remove(at)),
            (0, _) => *run = after,
            (_, 0) => {}
            _ => self.runs.insert(at + 1, after),
        }
        1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confirm(window: &mut Window, tag: u64, multiple: bool) -> (u64, Vec<(u64, u64)>) {
        let mut seen = Vec::new();
        let n = window.confirmed(tag, multiple, |due, n| seen.push((due, n)));
        (n, seen)
    }

    #[test]
    fn confirms_restore_capacity() {
        let mut window = Window::new(10);
        window.sent(4, 100);
        window.sent(6, 200);
        assert_eq!(window.capacity(), 0);
        assert_eq!(confirm(&mut window, 5, true), (5, vec![(100, 4), (200, 1)]));
        assert_eq!(window.capacity(), 5);
        assert_eq!(confirm(&mut window, 10, true), (5, vec![(200, 5)]));
        assert!(window.is_empty());
    }

    #[test]
    fn single_confirms_may_arrive_in_any_order() {
        let mut window = Window::new(5);
        window.sent(5, 7);
        for tag in [3, 1, 5, 2] {
            assert_eq!(confirm(&mut window, tag, false), (1, vec![(7, 1)]));
        }
        assert_eq!(window.capacity(), 4);
        assert_eq!(confirm(&mut window, 5, true), (1, vec![(7, 1)]));
        assert!(window.is_empty());
    }

    #[test]
    fn range_confirms_no_earlier_message() {
        let mut window = Window::new(5);
        window.sent(5, 7);
        assert_eq!(
            [3..5, 1..4, 5..6].map(|tags| window.confirmed_range(tags, |_, _| ())),
            [2, 2, 1]
        );
    }

    #[test]
    fn duplicate_and_unknown_tags_are_ignored() {
        let mut window = Window::new(5);
        window.sent(3, 7);
        assert_eq!(confirm(&mut window, 2, false).0, 1);
        assert_eq!(confirm(&mut window, 2, false).0, 0);
        assert_eq!(confirm(&mut window, 9, false).0, 0);
        assert_eq!(confirm(&mut window, 0, false).0, 0);
        assert_eq!(confirm(&mut window, 3, true).0, 2);
        assert_eq!(confirm(&mut window, 3, true).0, 0);
        assert_eq!(window.capacity(), 5);
    }

    /// Compares the window with a plain set of tags over many random operations.
    #[test]
    fn matches_a_reference_model() {
        let mut seed = 1u64;
        let mut next = |below: u64| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (seed >> 33) % below
        };
        let mut window = Window::new(50);
        let (mut open, mut sent) = (std::collections::BTreeSet::new(), 0u64);
        for _ in 0..20_000 {
            if next(2) == 0 {
                let n = next(10).min(window.capacity());
                if n > 0 {
                    window.sent(n, 1);
                    open.extend(sent + 1..=sent + n);
                    sent += n;
                }
            } else {
                let (tag, multiple) = ((sent + 3).saturating_sub(next(60)), next(3) == 0);
                let before = open.len();
                if multiple {
                    open.retain(|&t| t > tag);
                } else {
                    open.remove(&tag);
                }
                assert_eq!(confirm(&mut window, tag, multiple).0 as usize, before - open.len());
            }
            assert_eq!(window.capacity(), 50 - open.len() as u64);
        }
    }
}
