//! The threads of links. Busy links would otherwise queue up ahead of Raft, the timers and the HTTP
//! API, which share the main runtime.

use leveret_links::LinkError;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};

/// How long a shutdown waits for the threads. A name lookup cannot be interrupted.
const JOIN_TIMEOUT: Duration = Duration::from_millis(500);

/// A runtime that starts with the first link.
#[derive(Default)]
pub(super) struct LinkRuntime(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Unused,
    Running(Runtime),
    Ended,
}

impl LinkRuntime {
    /// Returns the runtime. The first call starts as many threads as the caller's runtime has.
    ///
    /// # Errors
    /// Fails if the process is out of threads or file descriptors, or shuts down.
    pub(super) fn handle(&self) -> Result<Handle, LinkError> {
        let mut state = self.0.lock();
        if matches!(*state, State::Unused) {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(Handle::current().metrics().num_workers());
            let runtime = builder.enable_all().thread_name("leveret-links").build();
            let failed = |error| LinkError::new(format!("cannot start threads for links: {error}"));
            *state = State::Running(runtime.map_err(failed)?);
        }
        match &*state {
            State::Running(runtime) => Ok(runtime.handle().clone()),
            _ => Err(LinkError::new("this node is shutting down")),
        }
    }

    /// Drops the remaining tasks and waits for the threads.
    pub(super) async fn shutdown(&self) {
        if let Some(runtime) = self.take() {
            let _panicked =
                tokio::task::spawn_blocking(move || runtime.shutdown_timeout(JOIN_TIMEOUT)).await;
        }
    }

    /// Like [`Self::shutdown`], without waiting.
    pub(super) fn abandon(&self) {
        if let Some(runtime) = self.take() {
            runtime.shutdown_background();
        }
    }

    fn take(&self) -> Option<Runtime> {
        match std::mem::replace(&mut *self.0.lock(), State::Ended) {
            State::Running(runtime) => Some(runtime),
            _ => None,
        }
    }
}
