//! [`Deferred`]: a pending response from an authentication backend.

use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, Waker};

use leveret_model::view::BoxFuture;

/// A future that a connection polls in its own turns. Dropping it cancels the request.
pub struct Deferred<T> {
    /// The mutex is never locked; it only makes the connection `Sync`.
    future: Mutex<BoxFuture<'static, T>>,
    waker: Waker,
}

impl<T> Deferred<T> {
    /// Wraps a future that has not been polled yet. `waker` comes from
    /// [`Broker::waker`](crate::Broker::waker).
    #[must_use]
    pub fn new(future: BoxFuture<'static, T>, waker: Waker) -> Self {
        Self { future: Mutex::new(future), waker }
    }

    /// Returns the result if it is ready, and must not be called again then. Otherwise an
    /// [`Answer::Noted`](crate::Answer::Noted) arrives when it is worth polling again.
    pub fn poll(&mut self) -> Option<T> {
        let future = self.future.get_mut().unwrap_or_else(PoisonError::into_inner);
        match future.as_mut().poll(&mut Context::from_waker(&self.waker)) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    }
}

impl<T> fmt::Debug for Deferred<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Deferred")
    }
}
