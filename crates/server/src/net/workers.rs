//! The threads that run client connections. This is on the hot path.
//!
//! A short turn of a connection costs less than waking a thread. One thread therefore waits for the
//! sockets and runs the ready connections, and others join it only while work backs up. See
//! `docs/internals/decisions/021-connection-workers.md`.
//!
//! Each task has one socket. The tasks can use tokio's timers and channels, and spawn onto its
//! runtime.

mod cost;
mod group;
mod poller;
mod run_queue;
mod schedule;
mod socket;
mod task;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use self::group::Group;
pub(crate) use self::schedule::Pass;
pub(crate) use self::socket::Socket;
use self::task::Task;

/// The most threads that share a run queue and a poller. More threads form further groups.
const GROUP_THREADS_MAX: usize = 8;

/// A handle to the worker threads. They end with the last handle and task, or with the runtime.
#[derive(Clone)]
pub(crate) struct Workers(Arc<Shared>);

struct Shared {
    groups: Vec<Arc<Group>>,
    n_spawned: AtomicUsize,
    /// Stops the groups when it is dropped.
    _in_use: oneshot::Sender<()>,
}

impl Workers {
    /// Starts as many threads as the current runtime has.
    ///
    /// # Errors
    /// Fails if the process is out of threads or file descriptors.
    pub(crate) fn for_runtime() -> io::Result<Self> {
        Self::start(Handle::current().metrics().num_workers())
    }

    fn start(n_threads: usize) -> io::Result<Self> {
        let n_groups = n_threads.div_ceil(GROUP_THREADS_MAX);
        let mut running = RunningGroups(Vec::new());
        for index in 0..n_groups {
            let group = Group::new((n_threads + index) / n_groups, Handle::current())?;
            running.0.push(Arc::clone(&group));
            group.start()?;
        }
        let groups = running.0.clone();
        let (in_use, unused) = oneshot::channel();
        tokio::spawn(async move {
            let _running = running;
            _ = unused.await;
        });
        Ok(Self(Arc::new(Shared { groups, n_spawned: AtomicUsize::new(0), _in_use: in_use })))
    }

    /// Runs the future that `serve` makes of a non-blocking socket.
    ///
    /// # Errors
    /// Fails if the socket cannot be registered with the poller. It is closed then.
    pub(crate) fn spawn<S, F>(
        &self,
        socket: S,
        serve: impl FnOnce(Socket<S>) -> F,
    ) -> io::Result<TaskHandle>
    where
        S: mio::event::Source,
        F: Future<Output = ()> + Send + 'static,
    {
        let groups = &self.0.groups;
        let group = &groups[self.0.n_spawned.fetch_add(1, Ordering::Relaxed) % groups.len()];
        group.spawn(socket, self.clone(), serve).map(TaskHandle)
    }
}

/// A handle to a task. Dropping it lets the task continue.
pub(crate) struct TaskHandle(Arc<Task>);

impl TaskHandle {
    /// Returns a guard that ends the task and closes its socket when it is dropped. The drop waits
    /// for a turn that is running.
    pub(crate) fn cancel_on_drop(self) -> impl Sized {
        struct Guard(Arc<Task>);
        impl Drop for Guard {
            fn drop(&mut self) {
                self.0.cancel();
            }
        }
        Guard(self.0)
    }
}

/// Stops its groups when it is dropped.
struct RunningGroups(Vec<Arc<Group>>);

impl Drop for RunningGroups {
    fn drop(&mut self) {
        self.0.iter().for_each(|group| group.stop());
    }
}

/// Returns whether the current thread is a worker, and other tasks are waiting for it.
pub(crate) fn has_waiting_tasks() -> bool {
    Group::current_has_queued()
}

/// Has `waker` woken at the end of the current pass, and returns that pass. Returns `None` if the
/// current thread is no worker, or no other task is waiting.
pub(crate) fn join_pass(waker: &Waker) -> Option<Pass> {
    Group::join_current_pass(waker)
}

/// Returns whether a pass of the current thread's group has yet to end.
pub(crate) fn is_running(pass: Pass) -> bool {
    Group::current_is_in(pass)
}

/// Runs slow work while another thread takes over the tasks of this one, which may be a worker or a
/// thread of the multi-threaded runtime.
pub(crate) fn run_blocking<R>(work: impl FnOnce() -> R) -> R {
    let _replaced = Group::replace_current_thread();
    // A program that embeds the broker may have a runtime without other threads.
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    if matches!(flavor, Ok(tokio::runtime::RuntimeFlavor::CurrentThread)) {
        return work();
    }
    tokio::task::block_in_place(work)
}
