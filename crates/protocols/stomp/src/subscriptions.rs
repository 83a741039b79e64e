//! The subscriptions of a connection, the MESSAGE frames that they receive, and the deliveries that
//! an ACK or NACK covers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use leveret_codec::SHORT_STRING_MAX;
use leveret_frontend::subscriber::{Consumer, DeliverySink, Outgoing};
use leveret_frontend::{Output, Subscriber, reuse};
use leveret_model::{Body, Delivery, Settlement};

use crate::destination::{self, TEMP_QUEUE};
use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, Version};
use crate::handshake::Terms;
use crate::message;
use crate::writer::FrameWriter;

/// The start of the consumer tag of a subscription with an id. One without has `Q_` and its
/// destination.
// rabbitmq: consumer tags and message ids
const ID_PREFIX: &str = "T_";

/// Separates the consumer tag, the session and the delivery tag in a message id.
const SEPARATOR: &str = "@@";

/// Returns the consumer tag of the subscription that a SUBSCRIBE or UNSUBSCRIBE names.
pub(crate) fn tag_of(frame: Frame<'_>) -> Outcome<Arc<str>> {
    match frame.text("id")? {
        Some(id) if id.starts_with(TEMP_QUEUE) => {
            Err(Fault::refuse("Invalid id", format!("'id' may not start with {TEMP_QUEUE}")))
        }
        Some(id) => tag_of_id("id", &id),
        None => checked_tag("id", format!("Q_{}", destination::header(frame)?)),
    }
}

/// Returns the consumer tag for an id, which is the value of `header`.
pub(crate) fn tag_of_id(header: &str, id: &str) -> Outcome<Arc<str>> {
    checked_tag(header, format!("{ID_PREFIX}{id}"))
}

fn checked_tag(header: &str, tag: String) -> Outcome<Arc<str>> {
    if tag.len() > SHORT_STRING_MAX {
        return Err(Fault::invalid_header(header, "present and at most 253 bytes long"));
    }
    Ok(tag.into())
}

/// Returns the id of a subscription, if it has one.
pub(crate) fn id_of(tag: &str) -> Option<&str> {
    tag.strip_prefix(ID_PREFIX)
}

/// The header `ack` of a SUBSCRIBE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckMode {
    Auto,
    Cumulative,
    Individual,
}

impl AckMode {
    pub(crate) fn of(frame: Frame<'_>) -> Outcome<Self> {
        match frame.get("ack").as_deref() {
            None | Some(b"auto") => Ok(Self::Auto),
            Some(b"client") => Ok(Self::Cumulative),
            Some(b"client-individual") => Ok(Self::Individual),
            Some(_) => Err(Fault::invalid_header("ack", "auto, client or client-individual")),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    pub(crate) queue: Arc<str>,
    pub(crate) ack: AckMode,
    /// Whether the queue was made for the subscription, so that UNSUBSCRIBE may delete it.
    pub(crate) owns_queue: bool,
}

/// The meaning of an ACK or NACK.
#[derive(Clone, Debug)]
pub(crate) struct Settle {
    pub(crate) consumer: Arc<str>,
    pub(crate) tag: u64,
    pub(crate) how: Settlement,
}

/// A connection's subscriptions by consumer tag.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    by_tag: BTreeMap<Arc<str>, Subscription>,
    /// The ascending delivery tags that a cumulative ACK may cover. They outlive their
    /// subscription, until another one takes its id.
    unsettled: BTreeMap<Arc<str>, VecDeque<Range<u64>>>,
}

impl Subscriptions {
    pub(crate) fn get(&self, tag: &str) -> Option<&Subscription> {
        self.by_tag.get(tag)
    }

    pub(crate) fn insert(&mut self, tag: Arc<str>, subscription: Subscription) {
        // An ACK must not cover the deliveries of an ended subscription that had the same id.
        self.unsettled.remove(&tag);
        let earlier = self.by_tag.insert(tag, subscription);
        assert!(earlier.is_none(), "a subscription's id is used twice");
    }

    pub(crate) fn remove(&mut self, tag: &str) {
        self.by_tag.remove(tag);
        if self.unsettled.get(tag).is_some_and(VecDeque::is_empty) {
            self.unsettled.remove(tag);
        }
    }

    /// Parses an ACK or NACK.
    pub(crate) fn parse_settle(&self, frame: Frame<'_>, terms: &Terms) -> Outcome<Settle> {
        let is_newest = terms.version == Version::V1_2;
        let [header, other] = if is_newest { ["id", "message-id"] } else { ["message-id", "id"] };
        let id = frame.text(header)?.or(frame.text(other)?);
        let id = id.ok_or_else(|| Fault::missing_header(header))?;
        // The id of an earlier connection would name another message.
        let parsed = id.rsplit_once(SEPARATOR).and_then(|(rest, tag)| {
            let consumer = rest.strip_suffix(&*terms.session)?.strip_suffix(SEPARATOR)?;
            Some((consumer, tag.parse().ok()?))
        });
        let invalid = || Fault::invalid_header(header, "the id of a message of this connection");
        let (consumer, tag) = parsed.ok_or_else(invalid)?;
        let how = if frame.command == b"ACK" {
            Settlement::Ack
        } else if frame.flag("requeue").unwrap_or(terms.settings.default_nack_requeue) {
            Settlement::Requeue
        } else {
            Settlement::Reject
        };
        let known = self.by_tag.get_key_value(consumer).map(|(known, _)| Arc::clone(known));
        Ok(Settle { consumer: known.unwrap_or_else(|| consumer.into()), tag, how })
    }

    /// Fails if one of the settlements would, after those before it.
    pub(crate) fn check_settles(&self, settles: &[Settle], subscriber: &Subscriber) -> Outcome {
        let mut earlier = BTreeSet::new();
        for settle in settles {
            let consumer = &*settle.consumer;
            let is_cumulative = self.unsettled.contains_key(consumer);
            let last = if is_cumulative { u64::MAX } else { settle.tag };
            let is_covered =
                earlier.range((consumer, settle.tag)..=(consumer, last)).next().is_some();
            subscriber.check_tag(settle.tag, is_covered).map_err(|error| *error)?;
            earlier.insert((consumer, settle.tag));
        }
        Ok(())
    }

    /// Returns the tags that these settlements would cover.
    pub(crate) fn covered_by<'a>(
        &self,
        settles: impl Iterator<Item = &'a Settle>,
    ) -> BTreeSet<u64> {
        let mut tags = BTreeSet::new();
        let mut highest: BTreeMap<&str, u64> = BTreeMap::new();
        for settle in settles {
            tags.insert(settle.tag);
            let last = highest.entry(&settle.consumer).or_default();
            *last = settle.tag.max(*last);
        }
        for (consumer, last) in highest {
            let runs = self.unsettled.get(consumer).into_iter().flatten().cloned();
            tags.extend(runs.flatten().take_while(|tag| *tag < last));
        }
        tags
    }

    /// Passes the earlier deliveries that `settle` covers to `cover`, and forgets them. Those are
    /// of its own subscription, and only if that is cumulative.
    pub(crate) fn take_earlier(&mut self, settle: &Settle, mut cover: impl FnMut(u64)) {
        let Some(runs) = self.unsettled.get_mut(&settle.consumer) else { return };
        let at = runs.partition_point(|run| run.end <= settle.tag);
        if !runs.get(at).is_some_and(|run| run.contains(&settle.tag)) {
            return;
        }
        runs.drain(..at).flatten().for_each(&mut cover);
        (runs[0].start..settle.tag).for_each(cover);
        runs[0].start = settle.tag + 1;
        if runs[0].is_empty() {
            runs.pop_front();
        }
        reuse::release_if_empty(runs);
        if runs.is_empty() && !self.by_tag.contains_key(&settle.consumer) {
            self.unsettled.remove(&settle.consumer);
        }
    }

    /// Forgets the oldest deliveries that the broker has taken back after a timeout.
    pub(crate) fn forget_taken_back(&mut self, is_unacked: impl Fn(u64) -> bool) {
        self.unsettled.retain(|_, runs| {
            while let Some(run) = runs.front_mut() {
                match run.clone().find(|tag| is_unacked(*tag)) {
                    Some(tag) => {
                        run.start = tag;
                        break;
                    }
                    None => _ = runs.pop_front(),
                }
            }
            !runs.is_empty()
        });
    }

    pub(crate) fn sink<'s>(&'s mut self, terms: &'s Terms, out: &'s mut Output) -> MessageSink<'s> {
        MessageSink { subscriptions: self, terms, out, ack: AckMode::Auto }
    }
}

/// Encodes deliveries as MESSAGE frames.
pub(crate) struct MessageSink<'s> {
    subscriptions: &'s mut Subscriptions,
    terms: &'s Terms,
    out: &'s mut Output,
    /// The mode of the current run's subscription.
    ack: AckMode,
}

impl<'b> DeliverySink<'b> for MessageSink<'_> {
    fn begin_run(&mut self, consumer: &Consumer, delivery: &'b Delivery, first_tag: u64) {
        let Some(subscription) = self.subscriptions.get(&consumer.tag) else {
            unreachable!("each consumer has a subscription");
        };
        self.ack = subscription.ack;
        if self.ack == AckMode::Cumulative {
            let runs = self.subscriptions.unsettled.entry(Arc::clone(&consumer.tag)).or_default();
            let end = first_tag + u64::from(delivery.n);
            match runs.back_mut() {
                Some(last) if last.end == first_tag => last.end = end,
                _ => runs.push_back(first_tag..end),
            }
        }
    }

    fn send(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>) {
        let Outgoing { tag, redelivered, record, properties } = message;
        let Terms { version, session, settings, .. } = self.terms;
        let mut frame = FrameWriter::new("MESSAGE", *version, self.out);
        if let Some(id) = id_of(&consumer.tag) {
            frame.name("subscription").text(id);
        }
        let address = [record.exchange(), record.routing_key()];
        destination::put(frame.name("destination"), address, &settings.default_topic_exchange);
        let has_ack = self.ack != AckMode::Auto && *version == Version::V1_2;
        for name in ["message-id"].into_iter().chain(has_ack.then_some("ack")) {
            let rest = format_args!("{SEPARATOR}{session}{SEPARATOR}{tag}");
            frame.name(name).text(&*consumer.tag).display(rest);
        }
        frame.name("redelivered").display(redelivered);
        message::put_properties(&mut frame, properties, record.sections());
        match record.body() {
            Body::Shared(body) => frame.finish_with_shared(body),
            Body::Inline(body) => frame.finish_with(body),
        }
    }
}
