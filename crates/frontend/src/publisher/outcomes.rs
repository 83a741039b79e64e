//! Publish outcomes, which tell more than a confirm: whether any queue holds the message, and which
//! one has refused it. Only outcomes other than acceptance are stored.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use leveret_engine::{Confirm, ConfirmOutcome};

use super::Publisher;
use crate::broker::Broker;
use crate::client::ClientState;
use crate::extension::{Request, Unstored, UnstoredCause};
use crate::stats::ChannelStats;

/// The fate of a published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublishOutcome {
    /// Its queues have confirmed it, or it is a suppressed duplicate.
    Accepted,
    /// It reached no queue, or all its queues were deleted first.
    Released,
    /// A queue or an exchange has refused it. Other queues may hold it.
    Rejected {
        /// The name of the queue, unless an exchange has refused it.
        queue: Option<Arc<str>>,
        /// The reason.
        reason: RefusalReason,
    },
}

/// Why a published message is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// A limit is reached.
    MaxLength,
    /// The queue cannot be used now.
    Unavailable,
}

impl RefusalReason {
    /// Returns RabbitMQ's name for the reason.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::MaxLength => "maxlen",
            Self::Unavailable => "unavailable",
        }
    }
}

/// The outcomes that are not sent yet, by tag, other than [`PublishOutcome::Accepted`].
#[derive(Debug, Default)]
pub(super) struct Exceptions(BTreeMap<u64, PublishOutcome>);

#[doc(hidden)]
impl Publisher {
    /// Turns on confirms, to be sent with [`Self::flush_outcomes`]. Every publisher of the
    /// connection must then do so, and be given its [`Notice::Unstored`](crate::Notice::Unstored).
    pub fn enable_outcomes<B: Broker>(&mut self, broker: &mut B) {
        self.enable_confirms();
        self.exceptions.get_or_insert_default();
        broker.request(self.key, Request::ReportUnstored);
    }

    /// Like [`Self::on_confirm`], for a [`Notice::Unstored`](crate::Notice::Unstored).
    pub fn on_unstored<B: Broker>(
        &mut self,
        confirm: &Confirm,
        why: Unstored,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        broker: &B,
    ) {
        if let Some((confirms, exceptions)) = self.confirms.as_mut().zip(self.exceptions.as_mut()) {
            let queue = broker.topology().queue_by_id(why.queue).map(|it| Arc::clone(&it.name));
            let rejected = |reason| PublishOutcome::Rejected { queue, reason };
            let outcome = match why.cause {
                UnstoredCause::Full => rejected(RefusalReason::MaxLength),
                UnstoredCause::Unavailable => rejected(RefusalReason::Unavailable),
                UnstoredCause::Deleted => PublishOutcome::Released,
            };
            for tag in confirm.first_tag..confirm.first_tag + u64::from(confirm.n) {
                if confirms.is_outstanding(tag)
                    && (why.cause != UnstoredCause::Deleted || confirms.count_deleted(tag))
                {
                    exceptions.0.insert(tag, outcome.clone());
                }
            }
        }
        self.on_confirm(confirm, client, stats);
    }

    /// Passes the outcomes that are ready to `send`, as ascending ranges of tags, and counts them.
    pub fn flush_outcomes(
        &mut self,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        mut send: impl FnMut(Range<u64>, &PublishOutcome),
    ) {
        let Some(confirms) = &mut self.confirms else { return };
        let Some(exceptions) = &mut self.exceptions else { unreachable!("outcomes are off") };
        let flushed = confirms.flush_ranges(|tags, how| match how {
            ConfirmOutcome::Accepted => exceptions.send_confirmed(tags, &mut send),
            ConfirmOutcome::Rejected => send(tags.clone(), &exceptions.take_refusal(tags.start)),
        });
        stats.count(client, |counters| {
            counters.confirm += flushed.acked;
            counters.nack_published += flushed.nacked;
        });
    }
}

impl Publisher {
    /// Sets the outcome of the latest publish, if outcomes are on.
    #[cold]
    pub(super) fn note_outcome(&mut self, outcome: PublishOutcome) {
        if let Some((confirms, exceptions)) = self.confirms.as_ref().zip(self.exceptions.as_mut()) {
            exceptions.0.insert(confirms.last_tag(), outcome);
        }
    }
}

impl Exceptions {
    fn send_confirmed(
        &mut self,
        tags: Range<u64>,
        send: &mut impl FnMut(Range<u64>, &PublishOutcome),
    ) {
        let mut next = tags.start;
        let mut others = self.0.extract_if(tags.clone(), |_, _| true).peekable();
        while let Some((first, outcome)) = others.next() {
            if next < first {
                send(next..first, &PublishOutcome::Accepted);
            }
            next = first + 1;
            while others.next_if(|(tag, other)| *tag == next && *other == outcome).is_some() {
                next += 1;
            }
            send(first..next, &outcome);
        }
        if next < tags.end {
            send(next..tags.end, &PublishOutcome::Accepted);
        }
    }

    /// Returns the outcome of a nacked publish. The nack of a duplicate, whose original has failed,
    /// names no queue.
    fn take_refusal(&mut self, tag: u64) -> PublishOutcome {
        let known = self.0.remove(&tag).filter(|outcome| *outcome != PublishOutcome::Released);
        known
            .unwrap_or(PublishOutcome::Rejected { queue: None, reason: RefusalReason::Unavailable })
    }
}
