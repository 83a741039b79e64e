//! Bounds the running and the waiting requests to one backend.

use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of requests that wait for a slot. Further ones are refused at once.
const WAITING_MAX: usize = 10_000;

/// The slots of a backend, which are granted in order of arrival.
pub(super) struct Limiter {
    running: Semaphore,
    waiting: Semaphore,
}

impl Limiter {
    pub(super) fn new(running_max: usize) -> Self {
        Self { running: Semaphore::new(running_max), waiting: Semaphore::new(WAITING_MAX) }
    }

    /// Waits for a slot. The caller limits the time.
    pub(super) async fn acquire(&self) -> Result<SemaphorePermit<'_>, String> {
        let _waiting = self.waiting.try_acquire().map_err(|_| "too many requests are waiting")?;
        self.running.acquire().await.map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};

    #[test]
    fn requests_beyond_the_limits_wait_and_are_then_refused() {
        let (limiter, mut cx) = (Limiter::new(1), Context::from_waker(Waker::noop()));
        let mut requests: Vec<_> =
            (0..WAITING_MAX + 2).map(|_| Box::pin(limiter.acquire())).collect();
        let mut polls: Vec<_> = requests.iter_mut().map(|it| it.as_mut().poll(&mut cx)).collect();
        assert!(matches!(polls.pop(), Some(Poll::Ready(Err(_)))));
        assert!(matches!(polls.remove(0), Poll::Ready(Ok(_))));
        assert!(polls.iter().all(Poll::is_pending));
        assert!(requests[1].as_mut().poll(&mut cx).is_ready(), "the slot was released");
    }
}
