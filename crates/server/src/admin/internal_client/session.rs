//! Drives a [`LocalClient`] session from async code. It has no socket and no task of its own,
//! and lives as long as the request that it serves.

use crate::clock::Clock;
use leveret_engine::auth::User;
use leveret_engine::record::sections::Sections;
use leveret_engine::view::AdminError;
use leveret_frontend::declarer::TopologyRequest;
use leveret_frontend::internal::{FetchedMessage, Request, Response};
use leveret_frontend::{Confirmation, LocalClient, Put};
use leveret_node::{ClientSession, Node};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

/// An open internal connection with one channel. Dropping it disconnects.
pub(crate) struct InternalSession {
    session: ClientSession<LocalClient>,
    clock: Arc<Clock>,
}

impl InternalSession {
    /// Opens `vhost` and a channel as `user`. With `confirm`, publisher confirms are on.
    pub(crate) async fn open(
        node: &Arc<Node>,
        clock: &Arc<Clock>,
        user: &Arc<User>,
        vhost: &str,
        confirm: bool,
    ) -> Result<Self, AdminError> {
        let mut session = node.open_internal_session::<LocalClient>(user, clock.now());
        session.protocol_mut().limit_message_size(node.memory().limits().overdraft);
        let mut session = Self { session, clock: Arc::clone(clock) };
        session.call(Request::Open { vhost: vhost.into() }).await?;
        session.call(Request::OpenChannel { confirm }).await?;
        Ok(session)
    }

    /// Queues a request. It is processed during the next wait for a response or a confirm.
    pub(crate) fn submit(&mut self, request: Request) {
        self.session.protocol_mut().submit(request);
    }

    /// Publishes a message directly to a queue, at once. It takes the next confirm tag.
    pub(crate) fn put(&mut self, put: &Put<'_>, sections: Sections<'_>) {
        self.session.put_with(LocalClient::CHANNEL, put, sections, self.clock.now());
    }

    /// Fetches one message, or `None` if the queue has no ready message.
    pub(crate) async fn get(
        &mut self,
        queue: &Arc<str>,
        no_ack: bool,
    ) -> Result<Option<FetchedMessage>, AdminError> {
        match self.call(Request::Get { queue: Arc::clone(queue), no_ack }).await? {
            Response::Message(message) => Ok(Some(message)),
            _ => Ok(None),
        }
    }

    /// Declares a queue passively, which its leader answers.
    pub(crate) async fn check_queue(&mut self, queue: &str) -> Result<(), AdminError> {
        let check = TopologyRequest::CheckQueue { name: queue.to_owned() };
        self.call(Request::Topology(Box::new(check))).await.map(drop)
    }

    /// Waits for the next publisher confirm.
    pub(crate) async fn next_confirm(&mut self) -> Result<Confirmation, AdminError> {
        self.wait_for(LocalClient::next_confirm).await
    }

    /// Returns whether the mandatory message that was just confirmed was returned as unroutable.
    pub(crate) fn was_returned(&mut self) -> bool {
        matches!(self.session.protocol_mut().next_response(), Some(Response::Returned))
    }

    /// Closes the connection, and waits until the node has processed all earlier requests.
    pub(crate) async fn close(mut self) {
        // An error has closed the channel as well, and the caller's results remain valid.
        let _closed = self.call(Request::Close).await;
    }

    async fn call(&mut self, request: Request) -> Result<Response, AdminError> {
        self.submit(request);
        self.wait_for(LocalClient::next_response).await
    }

    /// Runs the session, including its timers, until `take` yields a value or the client fails.
    async fn wait_for<T>(
        &mut self,
        take: fn(&mut LocalClient) -> Option<T>,
    ) -> Result<T, AdminError> {
        let mut timer = pin!(tokio::time::sleep_until(self.clock.instant(self.clock.now())));
        poll_fn(|cx| {
            loop {
                if let Some(result) = self.run(take, cx.waker()) {
                    return Poll::Ready(result);
                }
                let Some(deadline) = self.session.next_deadline() else { return Poll::Pending };
                timer.as_mut().reset(self.clock.instant(deadline));
                ready!(timer.as_mut().poll(cx));
            }
        })
        .await
    }

    /// Runs the session until there is a result. Returns `None` if it must wait for the node, which
    /// then wakes `waker`.
    fn run<T>(
        &mut self,
        take: fn(&mut LocalClient) -> Option<T>,
        waker: &Waker,
    ) -> Option<Result<T, AdminError>> {
        loop {
            let now = self.clock.now();
            let can_receive = |session: &ClientSession<LocalClient>| {
                session.protocol().has_work() && session.wants_read(now)
            };
            if can_receive(&self.session) {
                self.session.receive(&[], now);
            }
            self.session.run(now, waker);
            let client = self.session.protocol_mut();
            if let Some(value) = take(client) {
                return Some(Ok(value));
            }
            if let Some(error) = client.error() {
                return Some(Err(AdminError { code: error.code.0, text: error.text.clone() }));
            }
            if !can_receive(&self.session) {
                if self.session.has_work() {
                    waker.wake_by_ref();
                }
                return None;
            }
        }
    }
}

impl Drop for InternalSession {
    /// Requeues the unacknowledged messages, also when the request is cancelled or times out.
    fn drop(&mut self) {
        self.session.disconnect(self.clock.now());
    }
}
