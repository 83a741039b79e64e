//! Encodes a message with the annotations and properties that Service Bus adds.

use leveret_amqp10::{Additions, Interleaved, Outbound, Stored, Value};
use leveret_codec::{Properties, TableView};
use leveret_frontend::message_ttl;
use leveret_model::annotation::{DESCRIPTION_HEADER, REASON_HEADER};
use leveret_model::queue::lookup::{self, State};
use leveret_model::{Record, Timestamp};
use smallvec::SmallVec;

use super::locks::LockToken;
use super::modified;
use crate::dialect::History;

/// The application properties of a dead letter. A client sets them in its `rejected`.
pub(super) const REASON: &str = "DeadLetterReason";
pub(super) const DESCRIPTION: &str = "DeadLetterErrorDescription";

/// The time on its way to its queue that a message may lose and still show its own time to live.
const TRANSIT_MS_MAX: u64 = 500;

type Entries<'a> = SmallVec<[(&'a str, Value<'a>); 4]>;

/// What the queue knows of a message.
pub(crate) struct Facts {
    pub(crate) number: u64,
    pub(crate) enqueued_at: Option<Timestamp>,
    pub(crate) expires_at: Option<Timestamp>,
    pub(crate) state: State,
    pub(crate) n_failed: u32,
    pub(crate) lock: Option<(LockToken, Timestamp)>,
}

impl Facts {
    pub(super) fn of_delivery(record: &Record<'_>, history: History) -> Self {
        Self {
            number: lookup::sequence_number(history.position),
            enqueued_at: lookup::enqueued_at(record),
            expires_at: record.expires_at(),
            state: State::Active,
            n_failed: history.n_failed,
            lock: history.lock,
        }
    }
}

pub(crate) fn encode<'a>(
    converter: &'a mut Outbound,
    stored: &Stored<'a>,
    facts: &Facts,
) -> Interleaved<'a> {
    let state = match facts.state {
        State::Active => 0,
        State::Deferred => 1,
        State::Scheduled => 2,
    };
    let mut annotations = Entries::new();
    annotations.push(("x-opt-sequence-number", Value::Long(facts.number.cast_signed())));
    annotations.push(("x-opt-message-state", Value::Int(state)));
    annotations.extend(facts.enqueued_at.map(|at| ("x-opt-enqueued-time", timestamp(at))));
    annotations.extend(facts.lock.map(|(_, until)| ("x-opt-locked-until", timestamp(until))));
    let token = facts.lock.map(|(token, _)| ("x-opt-lock-token", Value::Uuid(token.to_uuid())));
    let id = default_id(facts);
    let headers = Properties::new(stored.properties).headers().unwrap_or_default();
    add_counts_of_rejection(&mut annotations, headers, facts);
    let mut application_properties = cause_of_death(headers);
    application_properties.extend(modified::restore(headers));
    let additions = Additions {
        // The delivery that has deferred a message counts, but not towards the queue's limit.
        delivery_count: facts.n_failed.saturating_add((facts.state == State::Deferred).into()),
        first_acquirer: false,
        omit_route: true,
        // The .NET SDKs fail to convert them, and Python fails to send them again.
        omit_deaths: true,
        omit_prefix: Some(modified::HINT_PREFIX),
        restore_delivery_annotations: true,
        delivery_annotations: token.as_slice(),
        annotations: &annotations,
        application_properties: &application_properties,
        default_message_id: Some(&id[..]),
        lifetime: imposed_lifetime(stored, facts),
    };
    converter.interleave(stored, &additions)
}

/// Returns the start and the end of the time to live, if the entity has set or shortened it.
fn imposed_lifetime(stored: &Stored<'_>, facts: &Facts) -> Option<(i64, i64)> {
    let end = facts.expires_at?;
    let start = facts.enqueued_at?.min(end);
    let is_imposed =
        message_ttl(stored.properties).is_none_or(|own| own > end.since(start) + TRANSIT_MS_MAX);
    is_imposed.then_some((start.0.cast_signed(), end.0.cast_signed()))
}

/// Gives a rejected dead letter the counts that it lacks. As in Azure, its rejection is no failed
/// delivery, but programs for 0.3.0 expect both annotations.
fn add_counts_of_rejection(annotations: &mut Entries<'_>, headers: TableView<'_>, facts: &Facts) {
    if headers.get("x-last-death-reason").and_then(|value| value.as_str()) != Some("rejected") {
        return;
    }
    for name in ["x-acquired-count", "x-delivery-count"] {
        if headers.get(name).is_none() {
            annotations.push((name, Value::Long(facts.n_failed.max(1).into())));
        }
    }
}

/// Returns the id of a message that was sent without one: 32 hexadecimal digits, as in Azure, and
/// the same at each delivery from its queue. The JavaScript SDK cannot settle without an id.
fn default_id(facts: &Facts) -> [u8; 32] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let enqueued_ms = facts.enqueued_at.map_or(0, |at| at.0);
    let bits = u128::from(enqueued_ms) << 64 | u128::from(facts.number);
    std::array::from_fn(|index: usize| DIGITS[((bits >> (124 - 4 * index)) & 0xf) as usize])
}

pub(crate) fn timestamp(at: Timestamp) -> Value<'static> {
    Value::Timestamp(at.0.cast_signed())
}

/// Returns the properties that say why a message was dead-lettered: the texts of its receiver or of
/// a rule, or else the limit that it has reached.
fn cause_of_death(headers: TableView<'_>) -> Entries<'_> {
    let text = |name: &str| headers.get(name).and_then(|value| value.as_str());
    let texts = match (text(REASON_HEADER), text(DESCRIPTION_HEADER), text("x-last-death-reason")) {
        (None, None, Some("delivery_limit")) => {
            ["MaxDeliveryCountExceeded", "The message was delivered too often."].map(Some)
        }
        (None, None, Some("expired")) => {
            ["TTLExpiredException", "The message expired before it was received."].map(Some)
        }
        (None, None, Some("maxlen")) => {
            ["MaxLengthExceeded", "The queue exceeded its maximum length."].map(Some)
        }
        (reason, description, _) => [reason, description],
    };
    let named = [REASON, DESCRIPTION].into_iter().zip(texts);
    named.filter_map(|(name, text)| Some((name, Value::String(text?)))).collect()
}

#[cfg(test)]
mod tests {
    use leveret_amqp10::Message;

    use super::*;

    #[test]
    fn message_shows_the_expiry_that_its_queue_enforces() {
        let facts = Facts {
            number: 1,
            enqueued_at: Some(Timestamp(7)),
            expires_at: Some(Timestamp(5007)),
            state: State::Active,
            n_failed: 0,
            lock: None,
        };
        // No `expiration`, a longer one, and one that the queue has kept.
        for (properties, expected) in [
            (&b"\x00\x00"[..], (Some(5000), Some(5007))),
            (&b"\x01\x00\x049000"[..], (Some(5000), Some(5007))),
            (&b"\x01\x00\x045001"[..], (Some(5001), None)),
        ] {
            let stored = Stored { properties, body: b"a", ..Stored::default() };
            let bytes = encode(&mut Outbound::default(), &stored, &facts).concat();
            let head = Message::decode(&bytes).unwrap().head;
            assert_eq!((head.header.ttl, head.properties.absolute_expiry_time), expected);
            assert!(!head.properties.message_id.is_null());
        }
    }
}
