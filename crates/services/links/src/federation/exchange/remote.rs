//! Requests to the upstream that look up, claim and delete a link's resources.

use std::time::Duration;

use leveret_model::link::Description;

use super::names::{Names, Suffix};
use super::route::internal_purpose;
use crate::LinkError;
use crate::amqp::{
    ACCESS_REFUSED, Connection, NOT_FOUND, PRECONDITION_FAILED, RESOURCE_LOCKED, Reply, Request,
};
use crate::transfer::Caller;

/// The time between two tries to take a lock, or to see a change of consumers.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The number of those tries.
const TRIES_MAX: usize = 20;

/// The upstream, before or during a transfer.
pub(super) enum Remote<'a> {
    Connection(&'a mut Connection),
    Transfer(Caller),
}

impl Remote<'_> {
    pub(super) async fn call(&mut self, request: Request) -> Result<Reply, LinkError> {
        match self {
            Self::Connection(connection) => connection.call(request).await,
            Self::Transfer(caller) => caller.call(request).await,
        }
    }

    /// Sends requests without waiting for each reply.
    pub(super) async fn call_all(&mut self, requests: Vec<Request>) -> Result<(), LinkError> {
        match self {
            _ if requests.is_empty() => Ok(()),
            Self::Connection(connection) => connection.call_all(requests).await,
            Self::Transfer(caller) => caller.call_all(requests).await,
        }
    }

    /// Sends passive declares, and returns the description of the last one's subject.
    pub(super) async fn describe(
        &mut self,
        checks: Vec<Request>,
    ) -> Result<Description, LinkError> {
        match self {
            Self::Connection(connection) => {
                connection.call_all(checks).await.map(|()| connection.description())
            }
            Self::Transfer(caller) => caller.send(checks).await.map(|(_, description)| description),
        }
    }

    pub(super) async fn find_queue(&mut self, names: &Names) -> Result<Option<Reply>, LinkError> {
        self.find(Request::CheckQueue { name: names.queue() }).await
    }

    pub(super) async fn has_exchange(&mut self, name: String) -> Result<bool, LinkError> {
        Ok(self.find(Request::CheckExchange { name }).await?.is_some())
    }

    async fn find(&mut self, check: Request) -> Result<Option<Reply>, LinkError> {
        match self.call(check).await {
            Err(error) if error.reply_code() == Some(NOT_FOUND) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Like [`Self::find_queue`], but first gives the upstream a moment to remove the consumer of a
    /// connection that has just closed.
    pub(super) async fn find_released_queue(
        &mut self,
        names: &Names,
    ) -> Result<Option<Reply>, LinkError> {
        self.find_queue_when(names, |queue| queue.n_consumers == 0).await
    }

    async fn find_queue_when(
        &mut self,
        names: &Names,
        is_expected: fn(&Reply) -> bool,
    ) -> Result<Option<Reply>, LinkError> {
        for _ in 1..TRIES_MAX {
            match self.find_queue(names).await? {
                Some(queue) if !is_expected(&queue) => tokio::time::sleep(RETRY_INTERVAL).await,
                found => return Ok(found),
            }
        }
        self.find_queue(names).await
    }

    /// Keeps other brokers with the same cluster name from choosing a queue, until [`Self::unlock`]
    /// or the end of the connection. Returns false if the user's permissions cover only RabbitMQ's
    /// names, in which case the link cannot mark a queue as its own.
    pub(super) async fn lock(&mut self, names: &Names) -> Result<bool, LinkError> {
        let declare = Request::DeclareQueue {
            name: names.lock(),
            durable: false,
            exclusive: true,
            auto_delete: false,
            arguments: internal_purpose(),
        };
        let mut n_tries = 1;
        loop {
            let Err(error) = self.call(declare.clone()).await else { return Ok(true) };
            match error.reply_code() {
                Some(RESOURCE_LOCKED) if n_tries < TRIES_MAX => n_tries += 1,
                Some(RESOURCE_LOCKED) => {
                    return Err(error.context("another link is declaring the upstream queue"));
                }
                Some(ACCESS_REFUSED) => return Ok(false),
                // A queue limit must not stop a link whose queue exists.
                Some(PRECONDITION_FAILED) => return Ok(true),
                _ => return Err(error),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Releases the lock of `names`, once the link's consumer shows that `queue` is taken.
    pub(super) async fn unlock(&mut self, names: &Names, queue: &Names) -> Result<(), LinkError> {
        self.find_queue_when(queue, |queue| queue.n_consumers > 0).await?;
        self.call(Request::DeleteQueue { name: names.lock() }).await.map(drop)
    }

    pub(super) async fn has_queue_or_interim(&mut self, names: &Names) -> Result<bool, LinkError> {
        Ok(self.find_queue(names).await?.is_some()
            || self.find_queue(&names.interim()).await?.is_some())
    }

    /// Returns whether a queue has a consumer that is not known to be this broker's.
    pub(super) async fn is_taken(
        &mut self,
        names: &Names,
        cluster_id: Option<&str>,
    ) -> Result<bool, LinkError> {
        let is_used = |queue: Reply| queue.n_consumers > 0;
        let Some(id) = cluster_id else {
            return Ok(self.find_released_queue(names).await?.is_some_and(is_used));
        };
        // With the marker, a consumer is that of a connection which this link has lost.
        Ok(self.find_queue(names).await?.is_some_and(is_used)
            && !self.has_exchange(names.marker(id)).await?)
    }

    /// Deletes the internal exchanges of a queue, so that it receives no more messages.
    pub(super) async fn disconnect(&mut self, names: &Names) -> Result<(), LinkError> {
        let delete = |suffix| Request::DeleteExchange { name: names.exchange(suffix) };
        self.call_all(vec![delete(Suffix::A), delete(Suffix::B)]).await
    }

    /// Deletes a queue and its internal exchanges. A marker is deleted with them.
    pub(super) async fn delete(&mut self, names: &Names) -> Result<(), LinkError> {
        self.disconnect(names).await?;
        self.call(Request::DeleteQueue { name: names.queue() }).await.map(drop)
    }
}
