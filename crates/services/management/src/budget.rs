//! Limits on the memory and the threads that concurrent requests use.
//!
//! Each limit is a static, because a process has one of each however many listeners serve the API.
//! A request waits for its share, and gets a 503 after [`WAIT_MAX`].
//!
//! The requests of a user who is not an administrator first wait for each other, so that they hold
//! at most half of any memory, and queue for at most one round of the threads.

use crate::client::AuthenticatedUser;
use crate::error::ApiError;
use crate::task::run_blocking;
use axum::body::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The longest wait for memory or for a thread.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The amount that a request may use without a reservation, so that large requests never delay
/// small ones. The limit on connections bounds the sum.
pub(crate) const UNRESERVED_BYTES: usize = 64 * 1024;

/// The memory of a node from which each [`MemoryBudget`] has its full size.
const FULL_MEMORY_BYTES: u64 = 4 << 30;

/// No budget shrinks below this fraction of its full size.
const SHRINK_MAX: u64 = 32;

/// The full size of [`fetch_bytes_max`].
const FETCH_BYTES: usize = 64 * 1024 * 1024;

/// How many times each reserved byte counts, which shrinks all budgets by that factor.
static WEIGHT: AtomicUsize = AtomicUsize::new(1);

/// Scales the memory of all requests to the memory limit of the process, in bytes.
pub fn scale_to_memory(memory_bytes: u64) {
    WEIGHT.store(weight_for(memory_bytes), Ordering::Relaxed);
}

/// Returns the bytes of messages at which one get or peek stops.
#[must_use]
pub fn fetch_bytes_max() -> usize {
    FETCH_BYTES / WEIGHT.load(Ordering::Relaxed)
}

fn weight_for(memory_bytes: u64) -> usize {
    (FULL_MEMORY_BYTES / memory_bytes.max(1)).clamp(1, SHRINK_MAX) as usize
}

/// Returns what `bytes` take of a budget, in KiB.
fn weighted_kib(bytes: usize) -> usize {
    bytes.div_ceil(1024).saturating_mul(WEIGHT.load(Ordering::Relaxed))
}

tokio::task_local! {
    /// The user of the request that the task serves.
    pub(crate) static REQUESTER: AuthenticatedUser;
}

/// An amount of memory that requests share.
pub(crate) struct MemoryBudget {
    free_kib: Semaphore,
    total_kib: u32,
    shares_kib: Shares,
}

/// A part of a [`MemoryBudget`], which is returned on drop.
#[derive(Debug, Default)]
pub(crate) struct Reservation(Option<SemaphorePermit<'static>>, Option<OwnedSemaphorePermit>);

impl MemoryBudget {
    pub(crate) const fn mib(mib: u32) -> Self {
        let total_kib = mib * 1024;
        Self {
            free_kib: Semaphore::const_new(total_kib as usize),
            total_kib,
            shares_kib: Shares::new(total_kib / 2),
        }
    }

    /// Waits for `bytes`. A request for more than the total gets all of it.
    pub(crate) async fn reserve(&'static self, bytes: usize) -> Result<Reservation, ApiError> {
        let Some(kib) = self.share_kib(bytes) else { return Ok(Reservation::default()) };
        let both = async {
            (own_share(&self.shares_kib, kib).await, self.free_kib.acquire_many(kib).await)
        };
        match timeout(WAIT_MAX, both).await {
            Ok((share, Ok(permit))) => Ok(Reservation(Some(permit), share)),
            _ => Err(busy()),
        }
    }

    fn share_kib(&self, bytes: usize) -> Option<u32> {
        let kib = u32::try_from(weighted_kib(bytes)).unwrap_or(u32::MAX);
        (bytes > UNRESERVED_BYTES).then_some(kib.min(self.total_kib))
    }
}

impl Reservation {
    /// Returns the same bytes, which keep this reservation until they are dropped.
    pub(crate) fn attach(self, text: Bytes) -> Bytes {
        struct Reserved {
            text: Bytes,
            _reservation: Reservation,
        }
        impl AsRef<[u8]> for Reserved {
            fn as_ref(&self) -> &[u8] {
                &self.text
            }
        }
        Bytes::from_owner(Reserved { text, _reservation: self })
    }

    /// Returns all but `bytes` to the budget.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(weighted_kib(bytes))));
        }
        if let Some(share) = &mut self.1 {
            drop(share.split(share.num_permits().saturating_sub(weighted_kib(bytes))));
        }
    }
}

/// A number of blocking threads for one kind of work, which keeps it off the threads that serve
/// connections.
pub(crate) struct Workers(Semaphore, Shares);

impl Workers {
    pub(crate) const fn new(n_threads: usize) -> Self {
        Self(Semaphore::const_new(n_threads), Shares::new(n_threads as u32))
    }

    /// Waits for a thread and runs `work` on it.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let turn = self.acquire_in_time().await?;
        run_blocking(turn.holding(work)).await
    }

    /// Like [`Self::run`], but waits without limit, for a request that can no longer be refused.
    pub(crate) async fn finish<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        run_blocking(self.acquire().await.holding(work)).await
    }

    async fn acquire_in_time(&'static self) -> Result<Turn, ApiError> {
        timeout(WAIT_MAX, self.acquire()).await.map_err(|_| busy())
    }

    async fn acquire(&'static self) -> Turn {
        Turn { _share: own_share(&self.1, 1).await, _thread: self.0.acquire().await.ok() }
    }
}

/// The right to use one thread of [`Workers`].
struct Turn {
    _share: Option<OwnedSemaphorePermit>,
    _thread: Option<SemaphorePermit<'static>>,
}

impl Turn {
    /// Returns `work` with this turn, which then lasts even if the request is cancelled.
    fn holding<T>(self, work: impl FnOnce() -> T) -> impl FnOnce() -> T {
        move || {
            let _turn = self;
            work()
        }
    }
}

/// Waits for `n` units of the requesting user's share. Administrators have no such limit.
async fn own_share(shares: &Shares, n: u32) -> Option<OwnedSemaphorePermit> {
    let name = REQUESTER.try_with(|requester| {
        requester.user().filter(|user| !user.has_tag("administrator")).map(|user| user.name.clone())
    });
    shares.acquire(&name.ok().flatten()?, n).await
}

/// Waits until no other request changes a policy of `vhost`. A change makes the rehearsals of
/// concurrent ones useless, and Raft would then wait for their patterns.
pub(crate) async fn policy_turn(vhost: &str) -> Result<Option<OwnedSemaphorePermit>, ApiError> {
    static TURNS: Shares = Shares::new(1);
    timeout(WAIT_MAX, TURNS.acquire(&vhost.into(), 1)).await.map_err(|_| busy())
}

pub(crate) fn busy() -> ApiError {
    ApiError::unavailable("too many large requests are in progress; retry later")
}

/// Bounds the part of a resource that one user or vhost holds or waits for. Each name has a
/// semaphore, which exists while it is in use.
struct Shares {
    size: u32,
    by_name: Mutex<BTreeMap<Arc<str>, Weak<Semaphore>>>,
}

impl Shares {
    const fn new(size: u32) -> Self {
        Self { size, by_name: Mutex::new(BTreeMap::new()) }
    }

    /// Waits for `n` units of the share of `name`, or for all of it if `n` is more.
    async fn acquire(&self, name: &Arc<str>, n: u32) -> Option<OwnedSemaphorePermit> {
        self.of(name).acquire_many_owned(n.min(self.size)).await.ok()
    }

    fn of(&self, name: &Arc<str>) -> Arc<Semaphore> {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        by_name.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            by_name.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(self.size as usize));
            by_name.insert(Arc::clone(name), Arc::downgrade(&share));
            share
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_model::auth::User;
    use std::future::poll_fn;
    use std::pin::{Pin, pin};
    use std::task::Poll;

    async fn is_pending(mut future: Pin<&mut impl Future>) -> bool {
        poll_fn(|context| Poll::Ready(future.as_mut().poll(context).is_pending())).await
    }

    #[tokio::test]
    async fn large_request_waits_for_memory_and_small_one_does_not() {
        static BUDGET: MemoryBudget = MemoryBudget::mib(2);
        let mut all = BUDGET.reserve(usize::MAX).await.unwrap();
        BUDGET.reserve(UNRESERVED_BYTES).await.unwrap();
        let mut waiting = pin!(BUDGET.reserve(1 << 20));
        assert!(is_pending(waiting.as_mut()).await);
        all.shrink_to(1 << 20);
        waiting.await.unwrap();
    }

    #[test]
    fn budgets_shrink_in_proportion_to_the_memory() {
        let weights = [0, 256 << 20, 1 << 30, 4 << 30, u64::MAX].map(weight_for);
        assert_eq!(weights, [32, 16, 4, 1, 1]);
    }

    fn by<T>(name: &str, request: impl Future<Output = T>) -> impl Future<Output = T> {
        let user = User { name: name.into(), tags: Vec::new(), ..User::operator() };
        REQUESTER.scope(AuthenticatedUser::of(user), request)
    }

    #[tokio::test]
    async fn one_user_holds_at_most_half_of_the_memory() {
        static BUDGET: MemoryBudget = MemoryBudget::mib(2);
        let held = by("ann", BUDGET.reserve(1 << 20)).await.unwrap();
        let mut waiting = pin!(by("ann", BUDGET.reserve(1 << 20)));
        assert!(is_pending(waiting.as_mut()).await);
        by("bert", BUDGET.reserve(1 << 20)).await.unwrap();
        drop(held);
        waiting.await.unwrap();
    }

    #[tokio::test]
    async fn backlog_of_one_user_does_not_delay_the_next_of_another() {
        static WORKERS: Workers = Workers::new(1);
        let running = by("ann", WORKERS.acquire()).await;
        let mut backlog = pin!(by("ann", WORKERS.acquire()));
        let mut other = pin!(by("bert", WORKERS.acquire()));
        assert!(is_pending(backlog.as_mut()).await && is_pending(other.as_mut()).await);
        drop(running);
        assert!(is_pending(backlog.as_mut()).await && !is_pending(other).await);
    }

    #[tokio::test]
    async fn policy_changes_take_turns_within_a_vhost() {
        let _turn = policy_turn("turns-1").await.unwrap();
        assert!(is_pending(pin!(policy_turn("turns-1"))).await);
        assert!(!is_pending(pin!(policy_turn("turns-2"))).await);
    }

    #[tokio::test]
    async fn cancelled_work_keeps_its_thread_until_it_ends() {
        static WORKERS: Workers = Workers::new(1);
        let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
        assert!(is_pending(pin!(WORKERS.finish(move || released.recv()))).await);
        assert_eq!(WORKERS.0.available_permits(), 0);
        drop(release);
        assert_eq!(WORKERS.run(|| Ok(7)).await, Ok(7));
    }
}
