//! The order in which ready tasks run.
//!
//! In one line, a thousand connections with long turns would delay each other one by seconds. They
//! therefore have a line of their own, which gets half of the time while both lines have tasks.

use std::collections::VecDeque;

/// The most time that the other tasks get after a turn of a heavy one, in nanoseconds.
const LIGHT_NS_MAX: u64 = 20_000_000;

/// Whether a task's recent turns were long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Weight {
    Light,
    Heavy,
}

pub(super) struct RunQueue<T> {
    light: VecDeque<T>,
    heavy: VecDeque<T>,
    /// Until then, a heavy task runs only if no light one is ready.
    heavy_due_ns: u64,
}

impl<T> RunQueue<T> {
    pub(super) fn new() -> Self {
        Self { light: VecDeque::new(), heavy: VecDeque::new(), heavy_due_ns: 0 }
    }

    pub(super) fn push(&mut self, task: T, weight: Weight) {
        match weight {
            Weight::Light => self.light.push_back(task),
            Weight::Heavy => self.heavy.push_back(task),
        }
    }

    pub(super) fn pop(&mut self, now_ns: u64) -> Option<(T, Weight)> {
        if (self.light.is_empty() || now_ns >= self.heavy_due_ns)
            && let Some(task) = self.heavy.pop_front()
        {
            return Some((task, Weight::Heavy));
        }
        self.light.pop_front().map(|task| (task, Weight::Light))
    }

    /// Gives the light tasks as much time as the turn of a heavy one has just taken.
    pub(super) fn note_heavy_turn(&mut self, took_ns: u64, now_ns: u64) {
        self.heavy_due_ns = self.heavy_due_ns.max(now_ns + took_ns.min(LIGHT_NS_MAX));
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = T> {
        self.light.drain(..).chain(self.heavy.drain(..))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.light.is_empty() && self.heavy.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Runs tasks that are always ready for 200 ms. Returns the time that the light ones get.
    fn light_ms(n_light: u32, n_heavy: u32, heavy_turn_ms: u64) -> u64 {
        let mut queue = RunQueue::new();
        (0..n_heavy).for_each(|task| queue.push(task, Weight::Heavy));
        (0..n_light).for_each(|task| queue.push(task, Weight::Light));
        let mut now_ms = 0;
        let mut light_ms = 0;
        while now_ms < 200 {
            let (task, weight) = queue.pop(now_ms * MS).unwrap();
            if weight == Weight::Heavy {
                now_ms += heavy_turn_ms;
                queue.note_heavy_turn(heavy_turn_ms * MS, now_ms * MS);
            } else {
                now_ms += 1;
                light_ms += 1;
            }
            queue.push(task, weight);
        }
        light_ms
    }

    #[test]
    fn each_kind_gets_half_of_the_time_however_many_the_others_are() {
        assert_eq!(light_ms(1, 1000, 5), 100);
        assert_eq!(light_ms(1000, 1, 5), 100);
    }

    #[test]
    fn one_kind_alone_gets_all_the_time() {
        assert_eq!(light_ms(3, 0, 5), 200);
        assert_eq!(light_ms(0, 3, 5), 0);
    }

    #[test]
    fn very_long_turn_delays_the_next_heavy_one_only_by_the_limit() {
        assert_eq!(light_ms(1, 2, 80), 2 * LIGHT_NS_MAX / MS);
    }
}
