//! Runs work on blocking threads, where it continues even if the request is cancelled.

use std::any::Any;
use tokio::task::spawn_blocking;

/// Runs `work` on a blocking thread, and propagates its panic, if any.
#[expect(clippy::expect_used, reason = "the closure returns a T")]
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let output = run_erased(Box::new(move || Box::new(work()))).await;
    *output.downcast().expect("the output of the work")
}

type Output = Box<dyn Any + Send>;

/// Takes work of any type, because tokio compiles its whole task machinery for each closure.
async fn run_erased(work: Box<dyn FnOnce() -> Output + Send>) -> Output {
    let joined = spawn_blocking(work).await;
    joined.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}
