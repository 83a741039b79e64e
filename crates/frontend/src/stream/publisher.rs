//! [`StreamPublisher`]: appends entries to one stream. With a reference, the stream drops those
//! whose ids it has seen. Hot path.

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use leveret_codec::Properties;
use leveret_model::exchange::ExchangeCounters;
use leveret_model::format::QueueFormat;
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::queue::tracking::{StreamAnswer, StreamCall};
use leveret_model::record::sections::Sections;
use leveret_model::record::sequence::{Sequence, Sequencer};
use leveret_model::{
    BODY_BY_REFERENCE, Body, BrokerError, ChannelKey, Confirm, ConfirmOutcome, NewRecord,
    Permission, QueueMeta, ResourceName, Timestamp, names,
};

use super::entries::{Entries, ReadyEntries};
use crate::broker::{Broker, Call, Event, UnstoredCause};
use crate::client::ClientState;
use crate::error::ErrorReply;
use crate::objects::{CONSUMER_BYTES, ObjectCharge};
use crate::publisher::message::encode_address;
use crate::publisher::{check_user_id, reserved};
use crate::reuse;
use crate::stats::ChannelStats;

/// A publisher to one stream.
#[derive(Debug)]
pub struct StreamPublisher {
    key: ChannelKey,
    stream: Arc<QueueMeta>,
    /// Empty if the publisher has none.
    reference: Arc<str>,
    /// The default exchange and the stream's name.
    address: Vec<u8>,
    /// The default exchange's, under which its messages count. `None` if the vhost is gone.
    counters: Option<Arc<ExchangeCounters>>,
    /// When the client has declared it, from feature level 4 on.
    declared_at: Option<Timestamp>,
    /// `Some` once the leader has declared the reference.
    sequencer: Option<Sequencer>,
    /// The sequence of the current entry.
    sequence: Option<Sequence>,
    sections: Vec<u8>,
    entries: Entries,
    is_stream_deleted: bool,
    _charge: ObjectCharge,
}

/// One message of an entry.
#[derive(Clone, Copy, Debug)]
pub struct StreamMessage<'a> {
    /// The id that the client has given the entry.
    pub id: u64,
    /// The message's index in the entry.
    pub index: u16,
    /// The number of messages in the entry. They are published one after the other.
    pub count: u16,
    /// The properties, from [`StreamPublisher::permitted`].
    pub properties: &'a [u8],
    /// The sections after the sequence.
    pub sections: Sections<'a>,
    /// The payload.
    pub body: &'a [u8],
}

/// A change of a publisher's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublisherEvent {
    /// The leader has accepted its reference.
    Declared,
    /// The leader has not. The publisher must be closed.
    Refused(LookupError),
    /// Its stream is gone.
    StreamDeleted,
}

/// The fate of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryOutcome {
    /// It is durable, or is a duplicate of one that is.
    Stored,
    /// It may be missing. With a reference, later entries fail too until it is sent again.
    Unavailable,
    /// The stream is gone.
    StreamDeleted,
}

impl StreamPublisher {
    /// Creates a publisher. An empty `reference` turns deduplication off. Every publisher of the
    /// connection then gets `Event::Unstored`.
    ///
    /// # Errors
    /// As for [`find`](super::find) with the write permission, or the stream is the broker's own,
    /// or the connection has too many objects.
    pub fn declare<B: Broker>(
        key: ChannelKey,
        stream: &str,
        reference: &str,
        now: Timestamp,
        client: &ClientState,
        broker: &mut B,
    ) -> Result<Self, ErrorReply> {
        let stream = super::find(stream, Permission::Write, client, broker)?;
        if names::is_reserved(&stream.name) {
            let resource = ResourceName::queue(&stream.vhost, Arc::clone(&stream.name));
            let text = format!("only the broker writes to {resource}");
            return Err(BrokerError::Validation(text.into()).into());
        }
        let charge = ObjectCharge::new(CONSUMER_BYTES + reference.len(), client, broker)?;
        let reference: Arc<str> = reference.into();
        let topology = broker.topology();
        let exchange = topology.exchange(&stream.vhost, "");
        let counters = exchange.map(|exchange| broker.exchange_counters(&stream.vhost, exchange));
        drop(topology);
        broker.call(key, Call::ReportUnstored);
        broker.call(key, Call::WatchQueue(stream.id));
        let declared_at =
            (broker.environment().level.queue_format() >= QueueFormat::V4).then_some(now);
        if !reference.is_empty() {
            let reference = Arc::clone(&reference);
            let call = match declared_at {
                Some(at) => StreamCall::DeclarePublisherAt { reference, at },
                None => StreamCall::DeclarePublisher { reference },
            };
            super::ask(key, 0, stream.id, call, broker);
        }
        Ok(Self {
            key,
            address: encode_address(b"", stream.name.as_bytes()),
            counters,
            stream,
            reference,
            declared_at,
            sequencer: None,
            sequence: None,
            sections: Vec::new(),
            entries: Entries::default(),
            is_stream_deleted: false,
            _charge: charge,
        })
    }

    /// Returns whether it may publish.
    #[inline]
    #[must_use]
    pub fn is_declared(&self) -> bool {
        self.reference.is_empty() || self.sequencer.is_some()
    }

    /// Returns its stream.
    #[must_use]
    pub fn stream(&self) -> &Arc<QueueMeta> {
        &self.stream
    }

    /// Returns its reference, which is empty if it has none.
    #[must_use]
    pub fn reference(&self) -> &str {
        &self.reference
    }

    /// Returns the number of messages that wait for the stream's confirm.
    #[must_use]
    pub fn n_unconfirmed(&self) -> u64 {
        self.entries.n_unanswered()
    }

    /// Returns a message's properties without a header that the user may not set, or `None` if they
    /// are malformed or have another user's `user-id`.
    #[must_use]
    pub fn permitted<'a, B: Broker>(
        properties: &'a [u8],
        client: &ClientState,
        broker: &B,
    ) -> Option<Cow<'a, [u8]>> {
        let summary = Properties::new(properties).summary().ok()?;
        check_user_id(&summary, client).ok()?;
        if summary.headers.is_some_and(|it| reserved::is_claimed(it, client, broker)) {
            return reserved::without_claim(properties, broker).ok().map(Cow::Owned);
        }
        Some(Cow::Borrowed(properties))
    }

    /// Appends a message.
    ///
    /// # Panics
    /// If the publisher is not declared.
    #[inline]
    pub fn publish<B: Broker>(
        &mut self,
        message: &StreamMessage<'_>,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        broker: &mut B,
    ) {
        assert!(self.is_declared(), "the reference has no number yet");
        if message.index == 0 {
            self.entries.push(message.id, message.count);
            if let Some(sequencer) = &mut self.sequencer {
                let sent_at = broker.input_time().max(self.declared_at);
                self.sequence = Some(Sequence { sent_at, ..sequencer.entry(message.id) });
            }
        }
        let shared;
        let body = if message.body.len() >= BODY_BY_REFERENCE {
            shared = Bytes::copy_from_slice(message.body);
            Body::Shared(&shared)
        } else {
            Body::Inline(message.body)
        };
        broker.set_sections(self.sections_of(message));
        let record = NewRecord {
            address: &self.address,
            properties: message.properties,
            persistent: true,
            priority: 0,
            expires_at: None,
            body,
        };
        broker.publish(self.stream.id, &record, Some((self.key, self.entries.take_tag())));
        broker.set_sections(Sections::NONE);
        client.unconfirmed += 1;
        client.budget.spend(1);
        stats.count(client, |counters| counters.note_publish(message.body.len() as u64));
    }

    #[inline]
    fn sections_of<'a>(&'a mut self, message: &StreamMessage<'a>) -> Sections<'a> {
        let Some(entry) = self.sequence else { return message.sections };
        let index = message.index.into();
        let is_last = message.index + 1 == message.count;
        self.sections.clear();
        Sequence { index, is_last, ..entry }.write_section(&mut self.sections);
        self.sections.extend_from_slice(message.sections.as_bytes());
        Sections::parse(&self.sections).unwrap_or_else(|error| unreachable!("{error}"))
    }

    /// Applies an event of its channel.
    pub fn on_event(&mut self, event: Event, client: &mut ClientState) -> Option<PublisherEvent> {
        match event {
            Event::Settled(confirm) => {
                self.on_confirm(&confirm, confirm.outcome == ConfirmOutcome::Accepted, client);
                None
            }
            Event::Unstored { confirm, why } => {
                self.is_stream_deleted |= why.cause == UnstoredCause::Deleted;
                self.on_confirm(&confirm, false, client);
                None
            }
            Event::QueueDeleted { .. } => {
                self.is_stream_deleted = true;
                Some(PublisherEvent::StreamDeleted)
            }
            Event::Found { result: Err(error), .. } => Some(PublisherEvent::Refused(error)),
            Event::Found {
                result: Ok(Found::Stream(StreamAnswer::Publisher { number, .. })),
                ..
            } => {
                self.sequencer = Some(Sequencer::new(number));
                Some(PublisherEvent::Declared)
            }
            _ => None,
        }
    }

    fn on_confirm(&mut self, confirm: &Confirm, is_stored: bool, client: &mut ClientState) {
        let n_before = self.entries.n_unanswered();
        self.entries.answer(confirm.first_tag..confirm.first_tag + u64::from(confirm.n), is_stored);
        client.unconfirmed -= n_before - self.entries.n_unanswered();
    }

    /// Returns whether [`Self::flush_confirms`] has outcomes to send.
    #[inline]
    #[must_use]
    pub fn has_confirms(&self) -> bool {
        self.entries.n_ready() > 0
    }

    /// Passes the ids of the entries whose outcomes are known to `send`, in the order in which they
    /// were published, and counts them.
    pub fn flush_confirms(
        &mut self,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        mut send: impl FnMut(RangeInclusive<u64>, EntryOutcome),
    ) {
        reuse::release(&mut self.sections);
        while let Some(ReadyEntries { ids, n_messages, is_stored }) = self.entries.take_ready() {
            if is_stored {
                if let Some(counters) = &self.counters {
                    stats.record_published(counters, n_messages);
                    stats.record_routed(&[self.stream.id], n_messages);
                }
                stats.count(client, |counters| counters.confirm += n_messages);
                send(ids, EntryOutcome::Stored);
                continue;
            }
            stats.count(client, |counters| counters.nack_published += n_messages);
            match self.is_stream_deleted {
                true => send(ids, EntryOutcome::StreamDeleted),
                false => send(ids, EntryOutcome::Unavailable),
            }
        }
    }

    /// Abandons the outstanding confirms. The publisher must get no further event.
    pub fn close<B: Broker>(&mut self, client: &mut ClientState, broker: &mut B) {
        client.unconfirmed -= std::mem::take(&mut self.entries).n_unanswered();
        broker.call(self.key, Call::UnwatchQueue(self.stream.id));
    }
}
