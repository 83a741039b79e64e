//! The [`Link`] trait, which shovels and both kinds of federation link implement.

use std::sync::Arc;
use std::time::Duration;

use leveret_model::parameter::ParameterValue;
use leveret_model::view::{BoxFuture, LinkId};
use tokio::sync::watch;

use crate::{Host, LinkError, LinkStatus};

/// A link's definition, and the code that runs it.
pub trait Link: Send + Sync {
    /// Connects and forwards messages until an error occurs, the work is complete or a stop is
    /// requested. The caller logs errors and retries. Dropping the future loses no message that the
    /// ack mode protects.
    fn run<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Ending, LinkError>>;

    /// Deletes the link's resources at the other broker, once its definition has been removed. It
    /// is not called when the link is redefined or moves to another node.
    fn clean_up<'a>(&'a self, _cx: &'a LinkContext) -> BoxFuture<'a, Result<(), LinkError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the delay before the first retry, or `None` if the link must not reconnect.
    fn reconnect_delay(&self) -> Option<Duration>;

    /// Returns the status fields that follow from the definition, under RabbitMQ's names.
    fn fields(&self) -> Vec<(&'static str, ParameterValue)>;
}

/// The ways in which an attempt ends without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// A stop was requested.
    Stopped,
    /// A shovel has moved all the messages that it was to move, and is to be deleted.
    Completed,
}

/// The environment of a link. It lasts for all attempts on one node.
pub struct LinkContext {
    /// The link's identity.
    pub id: LinkId,
    /// The local broker.
    pub host: Arc<dyn Host>,
    /// The link's status.
    pub status: Arc<LinkStatus>,
    /// The request to stop.
    pub stop: StopSignal,
}

/// A request to stop: the link takes no further messages, settles those in flight and closes its
/// connections, so that an orderly stop causes no duplicates. The caller limits the time for this.
#[derive(Clone, Debug)]
pub struct StopSignal(watch::Receiver<bool>);

impl StopSignal {
    /// Creates a signal, and the sender that sets it.
    #[must_use]
    pub fn channel() -> (watch::Sender<bool>, Self) {
        let (sender, receiver) = watch::channel(false);
        (sender, Self(receiver))
    }

    /// Returns whether a stop has been requested.
    pub(crate) fn is_requested(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }

    /// Waits until a stop is requested or the sender is dropped. Cancel safe.
    pub async fn requested(&self) {
        let mut receiver = self.0.clone();
        let _sender_dropped = receiver.wait_for(|&stop| stop).await.is_err();
    }
}
