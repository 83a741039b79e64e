//! Passes requests to the source connection while a transfer owns it.

use std::task::{Context, Poll};

use leveret_model::link::Description;
use tokio::sync::{mpsc, oneshot};

use crate::LinkError;
use crate::amqp::{Reply, Request};

/// The sender of a call's result.
pub(super) type Responder = oneshot::Sender<Result<(Reply, Description), LinkError>>;

/// Creates a handle for calls, and its counterpart for [`Transfer::calls`](super::Transfer::calls).
#[must_use]
pub fn calls() -> (Caller, Calls) {
    let (sender, receiver) = mpsc::channel(1);
    (Caller(sender), Calls(receiver))
}

/// Sends requests to the source of a running transfer, one call at a time.
///
/// After the transfer has ended, calls never complete, so that a `select!` over both returns the
/// transfer's result.
#[derive(Clone, Debug)]
pub struct Caller(mpsc::Sender<(Vec<Request>, Responder)>);

/// The receiving end of a [`Caller`].
#[derive(Debug)]
pub struct Calls(mpsc::Receiver<(Vec<Request>, Responder)>);

impl Caller {
    /// Sends a request and returns the reply.
    ///
    /// # Errors
    /// Fails if the broker refuses the request. The transfer continues.
    pub async fn call(&self, request: Request) -> Result<Reply, LinkError> {
        self.send(vec![request]).await.map(|(reply, _)| reply)
    }

    /// Sends requests in order, without waiting for each reply.
    ///
    /// # Errors
    /// As for [`Self::call`]. The requests after a refused one have no effect.
    pub async fn call_all(&self, requests: Vec<Request>) -> Result<(), LinkError> {
        self.send(requests).await.map(drop)
    }

    pub(crate) async fn send(
        &self,
        requests: Vec<Request>,
    ) -> Result<(Reply, Description), LinkError> {
        let (responder, result) = oneshot::channel();
        if self.0.send((requests, responder)).await.is_ok()
            && let Ok(result) = result.await
        {
            return result;
        }
        std::future::pending().await
    }
}

impl Calls {
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Option<(Vec<Request>, Responder)> {
        match self.0.poll_recv(cx) {
            Poll::Ready(call) => call,
            Poll::Pending => None,
        }
    }
}
