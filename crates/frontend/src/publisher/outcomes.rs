//! Publish outcomes, which tell more than a confirm: whether any queue holds the message, and which
//! one has refused it. Only outcomes other than acceptance are stored.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use leveret_model::seq::RangeSet;
use leveret_model::{Confirm, ConfirmOutcome, session};

use super::Publisher;
use crate::broker::{Broker, Call, Unstored, UnstoredCause};
use crate::client::ClientState;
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
    /// The queue has sessions, and the message has no valid session id.
    SessionRequired,
}

impl RefusalReason {
    /// Returns the name of the reason, which is RabbitMQ's if that has one.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::MaxLength => "maxlen",
            Self::Unavailable => "unavailable",
            Self::SessionRequired => "session_required",
        }
    }
}

/// The publishes whose outcomes are not sent yet.
#[derive(Debug, Default)]
pub(super) struct Exceptions {
    /// Their outcomes other than [`PublishOutcome::Accepted`], by tag.
    by_tag: BTreeMap<u64, PublishOutcome>,
    /// The tags of those with a session id. A queue's nack does not say why it has refused one.
    with_session: RangeSet,
}

#[doc(hidden)]
impl Publisher {
    /// Turns on confirms, to be sent with [`Self::flush_outcomes`]. Every publisher of the
    /// connection must then do so, and be given its `Event::Unstored`.
    pub fn enable_outcomes<B: Broker>(&mut self, broker: &mut B) {
        self.enable_confirms();
        self.exceptions.get_or_insert_default();
        broker.call(self.key, Call::ReportUnstored);
    }

    /// Like [`Self::on_confirm`], for an [`Event::Unstored`](crate::contract::Event::Unstored).
    pub fn on_unstored<B: Broker>(
        &mut self,
        confirm: &Confirm,
        why: Unstored,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        broker: &B,
    ) {
        if let Some((confirms, exceptions)) = self.confirms.as_mut().zip(self.exceptions.as_mut()) {
            let meta = broker.topology().queue_by_id(why.queue).cloned();
            let queue = meta.as_ref().map(|it| Arc::clone(&it.name));
            let needs_session = meta.is_some_and(|it| it.requires_session());
            let rejected = |reason| PublishOutcome::Rejected { queue: queue.clone(), reason };
            let outcome = |has_session: bool| match why.cause {
                UnstoredCause::Full | UnstoredCause::Unavailable
                    if needs_session && !has_session =>
                {
                    rejected(RefusalReason::SessionRequired)
                }
                UnstoredCause::Full => rejected(RefusalReason::MaxLength),
                UnstoredCause::Unavailable => rejected(RefusalReason::Unavailable),
                UnstoredCause::Deleted => PublishOutcome::Released,
            };
            for tag in confirm.first_tag..confirm.first_tag + u64::from(confirm.n) {
                if confirms.is_outstanding(tag)
                    && (why.cause != UnstoredCause::Deleted || confirms.count_deleted(tag))
                {
                    exceptions.by_tag.insert(tag, outcome(exceptions.with_session.contains(tag)));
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
        let flushed = confirms.flush_ranges(|tags, how| {
            exceptions.with_session.remove(tags.clone());
            match how {
                ConfirmOutcome::Accepted => exceptions.send_confirmed(tags, &mut send),
                ConfirmOutcome::Rejected => {
                    send(tags.clone(), &exceptions.take_refusal(tags.start))
                }
            }
        });
        stats.count(client, |counters| {
            counters.confirm += flushed.acked;
            counters.nack_published += flushed.nacked;
        });
    }
}

impl Publisher {
    /// Records whether the next publish has a session id, if outcomes are on.
    #[inline]
    pub(super) fn note_session(&mut self, properties: &[u8]) {
        if let Some(exceptions) = &mut self.exceptions
            && let Some(confirms) = &self.confirms
            && session::id_of(properties).is_some()
        {
            exceptions.with_session.insert(confirms.last_tag() + 1..confirms.last_tag() + 2);
        }
    }

    /// Sets the outcome of the latest publish, if outcomes are on.
    #[cold]
    pub(super) fn note_outcome(&mut self, outcome: PublishOutcome) {
        if let Some((confirms, exceptions)) = self.confirms.as_ref().zip(self.exceptions.as_mut()) {
            exceptions.by_tag.insert(confirms.last_tag(), outcome);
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
        let mut others = self.by_tag.extract_if(tags.clone(), |_, _| true).peekable();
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
        let known = self.by_tag.remove(&tag).filter(|outcome| *outcome != PublishOutcome::Released);
        known
            .unwrap_or(PublishOutcome::Rejected { queue: None, reason: RefusalReason::Unavailable })
    }
}
