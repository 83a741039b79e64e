//! Decides whether a connection's output waits for more. This is on the hot path, and does no IO.
//!
//! A write costs several times as much as a short turn. While other connections are ready, their
//! turns may add to this one's output, as the requests of many callers do for an RPC server. Most
//! output never grows, such as the reply to one caller, so a connection that has waited in vain
//! tries again ever more rarely.

use crate::net::workers::Pass;

/// Output of this size is worth a write of its own.
const CORKED_BYTES_MAX: usize = 16 * 1024;

/// The writes of a new connection that never wait. They cover its handshake and declarations.
const FIRST_WRITES: u8 = 16;

pub(super) struct Cork {
    /// The pass that the output waits for, and the size that the output had at first.
    waiting: Option<(Pass, usize)>,
    /// The writes that are due before output waits again.
    n_skips: u8,
    /// The number that `n_skips` started at.
    backoff: u8,
}

impl Cork {
    pub(super) fn new() -> Self {
        Self { waiting: None, n_skips: FIRST_WRITES, backoff: 0 }
    }

    /// Returns whether `n_bytes` of output must stay unwritten in this turn. `join` arranges a
    /// wake-up at the end of the current pass, if there is one.
    #[inline]
    pub(super) fn holds(
        &mut self,
        n_bytes: usize,
        join: impl FnOnce() -> Option<Pass>,
        is_running: impl FnOnce(Pass) -> bool,
    ) -> bool {
        let is_small = (1..CORKED_BYTES_MAX).contains(&n_bytes);
        match self.waiting {
            Some((pass, _)) if is_small && is_running(pass) => {}
            Some((_, n_first)) => {
                // The backoff runs through 1, 3, 7 and so on, and stays at 255.
                self.backoff = if n_bytes > n_first { 0 } else { self.backoff << 1 | 1 };
                (self.waiting, self.n_skips) = (None, self.backoff);
            }
            None if !is_small => {}
            None if self.n_skips > 0 => self.n_skips -= 1,
            None => self.waiting = join().map(|pass| (pass, n_bytes)),
        }
        self.waiting.is_some()
    }

    /// Returns whether output is waiting.
    pub(super) fn is_holding(&self) -> bool {
        self.waiting.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(cork: &mut Cork, n_bytes: usize, is_running: bool) -> bool {
        cork.holds(n_bytes, || Some(Pass::default()), |_| is_running)
    }

    /// Returns how many writes go out at once before one waits.
    fn skips(cork: &mut Cork) -> usize {
        (0..1000).take_while(|_| !offer(cork, 100, true)).count()
    }

    #[test]
    fn output_that_does_not_grow_waits_ever_more_rarely() {
        let mut cork = Cork::new();
        for n_skips in [16, 1, 3, 7, 15, 31, 63, 127, 255, 255] {
            assert_eq!(skips(&mut cork), n_skips);
            assert!(!offer(&mut cork, 100, false));
        }
        skips(&mut cork);
        assert!(offer(&mut cork, 200, true));
        assert!(!offer(&mut cork, 200, false));
        assert_eq!(skips(&mut cork), 0, "that wait was worthwhile");
    }

    #[test]
    fn large_output_and_that_of_an_idle_broker_do_not_wait() {
        let mut cork = Cork::new();
        skips(&mut cork);
        assert!(!offer(&mut cork, CORKED_BYTES_MAX, true));
        assert!(!offer(&mut cork, CORKED_BYTES_MAX, true));
        assert!(!cork.holds(100, || None, |_| true));
        assert!(offer(&mut cork, CORKED_BYTES_MAX - 1, true));
    }
}
