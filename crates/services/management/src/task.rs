//! Awaits spawned tasks, which run to completion even if the request is cancelled.

use tokio::task::JoinHandle;

/// Waits for a task and propagates its panic, if any.
pub(crate) async fn join_task<T>(work: JoinHandle<T>) -> T {
    work.await.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}
