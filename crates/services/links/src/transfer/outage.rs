//! Reconnects the destination of a transfer while its source stays connected.
//!
//! Closing the source would delete an exclusive or auto-delete queue there, and RabbitMQ would
//! count a delivery of every message that the link holds.

use std::task::{Context, Poll};
use std::time::Duration;

use leveret_model::view::{BoxFuture, LinkState};
use tokio::time::sleep;

use crate::amqp::{Connection, Publishing};
use crate::backoff::Backoff;
use crate::endpoint::Endpoint;
use crate::hash::fnv1a;
use crate::{LinkContext, LinkError};

/// The time for which a destination must stay connected before its failures are forgotten.
const HEALTHY_AFTER_MILLIS: u64 = 10_000;

/// The way to a link's destination.
pub(crate) trait Redial: Sync {
    /// Returns the delay before the first retry, or `None` if the link must not reconnect.
    fn delay(&self) -> Option<Duration>;
    /// Connects to the destination, and declares its resources.
    fn dial<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Connection, LinkError>>;
}

/// The way to a federated exchange or queue.
pub(crate) struct Downstream<'a> {
    pub(crate) vhost: &'a str,
    pub(crate) connection_name: String,
    pub(crate) reconnect_delay: Duration,
    /// Whether the link publishes a nacked message again.
    pub(crate) retries: bool,
}

impl Redial for Downstream<'_> {
    fn delay(&self) -> Option<Duration> {
        Some(self.reconnect_delay)
    }

    fn dial<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Connection, LinkError>> {
        Box::pin(async move {
            let local = Endpoint::downstream(self.vhost).into();
            let publishing = Publishing { retries: self.retries, ..Publishing::default() };
            Connection::open_for(&*cx.host, &local, "downstream", &self.connection_name, publishing)
                .await
        })
    }
}

/// The retries of a transfer's destination.
pub(super) struct Outage<'a> {
    link: &'a LinkContext,
    redial: Option<&'a dyn Redial>,
    backoff: Backoff,
    connected_at_millis: u64,
    attempt: Option<BoxFuture<'a, Result<Connection, LinkError>>>,
}

impl<'a> Outage<'a> {
    pub(super) fn new(link: &'a LinkContext, redial: Option<&'a dyn Redial>) -> Self {
        let connected_at_millis = link.host.unix_millis();
        Self { link, redial, backoff: Backoff::default(), connected_at_millis, attempt: None }
    }

    /// Returns whether the link may reconnect.
    pub(super) fn is_survivable(&self) -> bool {
        self.redial.is_some_and(|redial| redial.delay().is_some())
    }

    /// Starts the retries. They first close the `failed` connection, if there is one.
    pub(super) fn begin(&mut self, error: &LinkError, failed: Option<Connection>) {
        let uptime_millis = self.link.host.unix_millis().saturating_sub(self.connected_at_millis);
        if uptime_millis >= HEALTHY_AFTER_MILLIS {
            self.backoff = Backoff::default();
        }
        self.retry(error, failed);
    }

    /// Returns the new connection, in confirm mode, once an attempt has succeeded.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<Connection> {
        while let Poll::Ready(result) = self.attempt.as_mut()?.as_mut().poll(cx) {
            match result {
                Ok(connection) => {
                    (self.attempt, self.connected_at_millis) = (None, self.link.host.unix_millis());
                    return Some(connection);
                }
                Err(error) => self.retry(&error, None),
            }
        }
        None
    }

    fn retry(&mut self, error: &LinkError, failed: Option<Connection>) {
        let link = self.link;
        let Some((redial, first_delay)) = self.redial.and_then(|it| Some((it, it.delay()?))) else {
            unreachable!("the outage is survivable");
        };
        link.status.count(|counts| counts.failures += 1);
        link.status.set_state(LinkState::Failed(error.to_string().into()));
        let seed = link.id.name.bytes().chain(link.host.unix_millis().to_le_bytes());
        let delay = self.backoff.next(first_delay, fnv1a(seed) as u32);
        self.attempt = Some(Box::pin(async move {
            if let Some(failed) = failed {
                failed.close().await;
            }
            sleep(delay).await;
            let mut connection = redial.dial(link).await?;
            connection.open_for_publishing().await?;
            Ok(connection)
        }));
    }
}
