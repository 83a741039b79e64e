//! Reads a message as the SDKs send it.

use std::borrow::Cow;

use leveret_amqp10::{Head, repair_message};
use leveret_model::limits::TTL_MS_MAX;

use super::modified::HINT_PREFIX;

/// The annotations that describe a message's past in the broker, and the prefixes of further ones.
const HISTORY: [&str; 10] = [
    "x-acquired-count",
    "x-death",
    "x-delivery-count",
    "x-forward-count",
    "x-opt-deaths",
    "x-opt-enqueued-time",
    "x-opt-lock-token",
    "x-opt-locked-until",
    "x-opt-message-state",
    "x-opt-sequence-number",
];
const HISTORY_PREFIXES: [&str; 4] =
    ["x-dead-letter-", "x-first-death-", "x-last-death-", HINT_PREFIX];

/// Returns a message in the specification's form. A copy of a received one is a new message, so it
/// loses the history of the original.
pub(crate) fn normalize(payload: &[u8]) -> Cow<'_, [u8]> {
    repair_message(payload, |name| {
        HISTORY.contains(&name) || HISTORY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    })
}

/// Returns a time to live that is too long for the header. The SDKs then give it as the distance of
/// two properties, and their header has its largest value or has wrapped around.
pub(crate) fn long_ttl_ms(head: &Head<'_>) -> Option<u64> {
    let created = head.properties.creation_time?;
    let expires = head.properties.absolute_expiry_time?;
    let ttl_ms = u64::try_from(expires.checked_sub(created)?).ok()?;
    let is_cut = [u32::MAX, ttl_ms as u32].contains(&head.header.ttl?);
    (ttl_ms > u32::MAX.into() && is_cut).then_some(ttl_ms.min(TTL_MS_MAX))
}
