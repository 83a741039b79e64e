//! Forwards messages from a consumer at one broker to a publisher at another.
//!
//! A message stays in memory until the destination confirms it, in every ack mode; the mode decides
//! only when the source is told. A refused message is published again from memory, because
//! requeueing it would count against the source's delivery limit.
//!
//! The consumer uses acks in every mode, so the source keeps a message that the link cannot take,
//! and those behind it.

mod calls;
mod consumer;
mod intake;
mod outage;
mod progress;
mod publisher;
pub(crate) mod rewrite;
mod session;
mod share;
pub(crate) mod stream;
mod unroutable;
mod window;

use std::time::Duration;

use leveret_codec::{Table, Value};
use tokio::sync::watch;

pub use crate::renamed::Verdict;
pub use calls::{Caller, Calls, calls};
pub(crate) use outage::{Downstream, Redial};
pub use progress::Progress;
#[doc(hidden)]
pub use rewrite::MessageAction;
pub use rewrite::{Delivery, Outgoing, Rewrite};
pub(crate) use unroutable::Unroutable;
pub use window::WINDOW_BYTES_MAX;

use crate::amqp::{Connection, Request, STREAM_OFFSET};
pub use crate::limits::{MESSAGE_BYTES_MAX, WINDOW_MESSAGES_MAX};
use crate::{Ending, LinkContext, LinkError};
use consumer::Consumer;
pub(crate) use progress::store_of;
use session::TransferSession;

/// The moment at which a message is acknowledged at the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckMode {
    /// After the destination has confirmed it. A failure may duplicate messages but loses none.
    #[default]
    OnConfirm,
    /// After it has been written to the destination's connection.
    OnPublish,
    /// On delivery.
    NoAck,
}

impl AckMode {
    /// Parses the value of `ack-mode`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::OnConfirm, Self::OnPublish, Self::NoAck].into_iter().find(|mode| mode.name() == text)
    }

    /// Returns whether a nacked message is published again. An exchange may have passed it to other
    /// queues, and only `on-confirm` accepts the duplicates that a retry causes there.
    pub(crate) fn retries_nacks(self, is_mandatory: bool) -> bool {
        is_mandatory || self == Self::OnConfirm
    }

    /// Returns the value of `ack-mode`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::OnConfirm => "on-confirm",
            Self::OnPublish => "on-publish",
            Self::NoAck => "no-ack",
        }
    }
}

/// The number of messages after which a transfer is complete. It must be positive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// This many, however long they take to arrive.
    Exactly(u64),
    /// This many, or fewer if the queue becomes empty.
    AtMost(u64),
}

/// The settings of a transfer.
#[derive(Default)]
pub struct Transfer {
    /// The source queue.
    pub queue: String,
    /// The consumer tag. The broker chooses one if it is empty.
    pub consumer_tag: String,
    /// The consumer's arguments.
    pub consumer_arguments: Table,
    /// The maximum number of unacknowledged messages. 0 stands for the largest value.
    pub prefetch: u16,
    /// The ack mode. A [`Self::limit`] needs a prefetch count, and turns `NoAck` into `OnPublish`.
    pub ack_mode: AckMode,
    /// Whether a message that reaches no queue is retried.
    pub mandatory: bool,
    /// The request that restores the destination after it has returned a message.
    pub redeclare: Option<Request>,
    /// While this is false, acks are withheld, so that the source stops at the prefetch limit.
    pub active: Option<watch::Receiver<bool>>,
    /// The time for which [`Self::active`] must be false before the consumer is cancelled and the
    /// acks are sent. With `None` it is never cancelled, which preserves an auto-delete queue.
    pub linger: Option<Duration>,
    /// The size of the messages that may be published ahead of [`Self::active`]. Further ones wait
    /// until it is true and all earlier ones are confirmed.
    pub surplus_bytes_max: Option<u64>,
    /// Requests to send to the source meanwhile.
    pub calls: Option<Calls>,
    /// The number of messages to move. The transfer counts `LinkCounts::remaining` down.
    pub limit: Option<Limit>,
    /// The time after which the transfer is complete.
    pub duration: Option<Duration>,
    /// The state that the link's earlier transfers have left.
    pub progress: Progress,
}

/// The settings of a transfer that only this crate's links have.
#[derive(Clone, Copy, Default)]
pub(crate) struct Extras<'a> {
    /// With this, the transfer keeps its consumer and its messages when the destination fails, and
    /// connects to that again.
    pub(crate) redial: Option<&'a dyn Redial>,
    /// With this, the status counts the messages that reach no queue and are not retried.
    pub(crate) unroutable: Option<Unroutable>,
}

impl<'a> Extras<'a> {
    pub(crate) fn redialling(redial: &'a dyn Redial) -> Self {
        Self { redial: Some(redial), unroutable: None }
    }
}

impl Transfer {
    /// Forwards messages until a stop is requested or a limit is reached, and closes both
    /// connections. Keeps the link's state and counters up to date.
    ///
    /// # Errors
    /// Fails if a connection fails, the source cancels the consumer, or `hook` fails.
    pub async fn run(
        self,
        cx: &LinkContext,
        source: Connection,
        destination: Connection,
        hook: &mut dyn Rewrite,
    ) -> Result<Ending, LinkError> {
        self.run_with(cx, (source, destination), hook, Extras::default()).await
    }

    /// Like [`Self::run`], with further settings.
    pub(crate) async fn run_with(
        mut self,
        cx: &LinkContext,
        (mut source, mut destination): (Connection, Connection),
        hook: &mut dyn Rewrite,
        extras: Extras<'_>,
    ) -> Result<Ending, LinkError> {
        if self.limit.is_some() && self.ack_mode == AckMode::NoAck {
            self.ack_mode = AckMode::OnPublish;
        }
        if let Some(offset) = self.progress.stream_offset() {
            self.consumer_arguments.insert(STREAM_OFFSET, Value::Long(offset));
        }
        let setup = async {
            let consumer = Consumer::new(&self)?;
            source.during(destination.open_for_publishing()).await??;
            destination.during(source.open_for_consuming()).await??;
            Ok::<_, LinkError>(consumer)
        };
        let outcome = tokio::select! {
            biased;
            () = cx.stop.requested() => Err(Ok(Ending::Stopped)),
            consumer = setup => consumer.map_err(Err),
        };
        match outcome {
            Ok(consumer) => {
                let ends = (source, destination);
                Box::pin(TransferSession::new(self, cx, consumer, ends, hook, extras).run()).await
            }
            Err(ending) => {
                tokio::join!(source.close(), destination.close());
                ending
            }
        }
    }
}

#[cfg(test)]
mod tests;
