//! A future on the workers, with its wake state and the estimated cost of its turns.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Wake, Waker};

use parking_lot::Mutex;
use tracing::error;

use super::Workers;
use super::cost::{Cost, thread_cpu_ns};
use super::group::Group;
use super::socket::Readiness;

/// The task was woken. It is in the run queue, or goes there when its turn ends.
const WOKEN: u8 = 1;

/// The task is in a turn, has not started or has ended. A wake-up does not queue it.
const HELD: u8 = 2;

pub(super) struct Task {
    group: Arc<Group>,
    /// The task's index in its group, and the token of its socket.
    pub(super) key: usize,
    pub(super) readiness: Arc<Readiness>,
    state: AtomicU8,
    pub(super) cost: Cost,
    /// `None` before the start and after the end.
    body: Mutex<Option<Body>>,
}

struct Body {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    waker: Waker,
    _keeps_running: Workers,
}

impl Task {
    pub(super) fn new(group: Arc<Group>, key: usize) -> Self {
        Self {
            group,
            key,
            readiness: Arc::new(Readiness::new()),
            state: AtomicU8::new(HELD),
            cost: Cost::new(),
            body: Mutex::new(None),
        }
    }

    /// Sets the future. The caller must queue the task.
    pub(super) fn start(
        self: &Arc<Self>,
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
        workers: Workers,
    ) {
        let waker = Waker::from(Arc::clone(self));
        *self.body.lock() = Some(Body { future, waker, _keeps_running: workers });
        self.state.store(WOKEN, Ordering::Release);
    }

    /// Records a wake-up. Returns whether the caller must queue the task.
    pub(super) fn mark_woken(&self) -> bool {
        self.state.fetch_or(WOKEN, Ordering::AcqRel) == 0
    }

    /// Polls the future once. Returns whether the task was woken meanwhile, in which case the
    /// caller must queue it.
    pub(super) fn run(&self) -> bool {
        self.state.swap(HELD, Ordering::AcqRel);
        let is_pending = catch_unwind(AssertUnwindSafe(|| {
            self.body.lock().as_mut().is_some_and(|Body { future, waker, .. }| {
                let turn = || future.as_mut().poll(&mut Context::from_waker(waker));
                self.cost.measure(thread_cpu_ns, turn).is_pending()
            })
        }));
        match is_pending {
            Ok(true) => return self.state.fetch_and(!HELD, Ordering::AcqRel) & WOKEN != 0,
            Ok(false) => {}
            Err(_) => error!("a connection task panicked"),
        }
        self.cancel();
        false
    }

    /// Drops the future, after a turn that is running.
    pub(super) fn cancel(&self) {
        let mut guard = self.body.lock();
        if let Some(body) = guard.take() {
            self.group.forget(self.key);
            if catch_unwind(AssertUnwindSafe(|| drop(body))).is_err() {
                error!("a connection task panicked while it was dropped");
            }
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.mark_woken() {
            self.group.queue(Arc::clone(self));
        }
    }
}
