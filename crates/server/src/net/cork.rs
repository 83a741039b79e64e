//! Decides whether a connection's output waits for more. This is on the hot path, and does no IO.
//!
//! A write costs several times as much as a short turn. While other connections are ready, their
//! turns may add to this one's output, as the requests of many callers do for an RPC server.

use crate::net::workers::Pass;

/// Output of this size is worth a write of its own.
const CORKED_BYTES_MAX: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct Cork {
    /// The pass that the output waits for.
    waiting: Option<Pass>,
}

impl Cork {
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
        self.waiting = match self.waiting {
            _ if !is_small => None,
            Some(pass) => is_running(pass).then_some(pass),
            None => join(),
        };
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

    #[test]
    fn small_output_waits_for_the_end_of_one_pass() {
        let mut cork = Cork::default();
        assert!(offer(&mut cork, 100, true));
        assert!(offer(&mut cork, 200, true));
        assert!(!offer(&mut cork, 200, false));
        assert!(!cork.is_holding());
    }

    #[test]
    fn large_output_and_that_of_an_idle_broker_do_not_wait() {
        let mut cork = Cork::default();
        assert!(!cork.holds(100, || None, |_| true));
        assert!(offer(&mut cork, CORKED_BYTES_MAX - 1, true));
        assert!(!offer(&mut cork, CORKED_BYTES_MAX, true));
        assert!(!offer(&mut cork, CORKED_BYTES_MAX, true));
    }
}
