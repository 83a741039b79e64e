//! [`Pacer`]: spreads the connection attempts of one vhost's links over time.
//!
//! All links share one runtime. Thousands that connect at once would delay those of other vhosts
//! beyond their timeouts.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The attempts and cleanups of one vhost that have a turn at the same time.
pub(super) const TURNS_MAX: usize = 32;

/// The longest turn. The work then goes on without it, so a silent peer delays no other link.
pub(super) const TURN_TIME: Duration = Duration::from_millis(50);

/// The turns of one vhost.
pub(super) struct Pacer(Semaphore);

/// The right to begin an attempt or a cleanup.
pub(super) struct Turn<'a>(Option<SemaphorePermit<'a>>);

impl Pacer {
    pub(super) fn new() -> Self {
        Self(Semaphore::new(TURNS_MAX))
    }

    /// Waits for a turn. Cancel safe.
    pub(super) async fn turn(&self) -> Turn<'_> {
        Turn(self.0.acquire().await.ok())
    }
}

impl Turn<'_> {
    /// Runs `work` to its end, and gives up the turn after [`TURN_TIME`].
    pub(super) async fn begin<T>(self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let ended = timeout(TURN_TIME, &mut work).await;
        drop(self.0);
        match ended {
            Ok(output) => output,
            Err(_) => work.await,
        }
    }
}
