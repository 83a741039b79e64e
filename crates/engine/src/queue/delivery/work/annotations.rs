//! Applies the annotations of deliveries: a reason stays with its message until that leaves the
//! queue, and a delay replaces the backoff of the next requeue.

use crate::amendment::{AmendError, Amendment, merge};
use crate::annotation::{Annotation, Reason};
use crate::ids::Seq;
use crate::limits::{AMENDED_HEADER_BYTES_MAX, QUEUE_REASON_BYTES_MAX};
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::lookup::DEFERRED;
use crate::queue::storage::annotations::{headers_memory, reason_memory};
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::ops::QueueOp;
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use std::ops::Range;

/// Sets the delay of an annotation, and returns the op that stores its reason, if one is needed.
/// [`Queue::annotate`] has the rules.
pub(in crate::queue) fn apply(
    messages: &mut Messages,
    position: Seq,
    annotation: &Annotation,
    settings: &QueueSettings,
    now: Timestamp,
) -> Option<QueueOp> {
    let level = messages.level_mut(position.level())?;
    let index = position.index();
    let is_dead = level.marks.as_ref().is_some_and(|marks| marks.death(index).is_some());
    if is_dead || !level.is_live(index) {
        return None;
    }
    // The settlement of a delayed or held message is ignored, and would leave its delay behind.
    if let Some(delay) = annotation.delay_ms
        && !level.has_parked(&(index..index + 1))
    {
        level
            .marks
            .get_or_insert_default()
            .annotations
            .set_delay(index, now.plus(delay).min(DEFERRED));
    }
    let reason = annotation.reason.as_ref()?;
    // A reason from another node has bypassed the limits of the constructor.
    let reason = Reason::stored(reason.summary().as_bytes(), reason.description().as_bytes());
    let before = messages.marks_of(position).and_then(|marks| marks.annotations.reason(index));
    let is_new = before.is_none_or(|before| !reason.is_empty() && *before != reason);
    let others = messages.reason_bytes() - before.map_or(0, reason_memory);
    let fits = others + reason_memory(&reason) <= QUEUE_REASON_BYTES_MAX;
    (is_new && fits && settings.dead_letter.is_some())
        .then(|| QueueOp::Reason { at: position, reason: reason.into() })
}

/// Returns the op that stores the headers of an amendment, if one is needed. Fails if they or its
/// reason do not fit.
pub(in crate::queue) fn amend(
    messages: &Messages,
    position: Seq,
    amendment: &Amendment,
    settings: &QueueSettings,
) -> Result<Option<QueueOp>, AmendError> {
    amendment.check()?;
    let marks = messages.marks_of(position);
    let index = position.index();
    let is_live = messages.level(position.level()).is_some_and(|level| level.is_live(index));
    if !is_live || marks.is_some_and(|marks| marks.death(index).is_some()) {
        return Ok(None);
    }
    let own = marks.map(|marks| &marks.annotations);
    let before = own.and_then(|own| own.leading_headers(index..index + 1).1);
    let merged = merge(before.unwrap_or_default(), &amendment.headers);
    if merged.len() > AMENDED_HEADER_BYTES_MAX {
        return Err(AmendError::MessageFull);
    }
    let merged = Some(merged).filter(|merged| merged != before.unwrap_or_default());
    let mut memory = messages.reason_bytes();
    if let Some(merged) = &merged {
        memory = memory + headers_memory(merged) - before.map_or(0, headers_memory);
    }
    if settings.dead_letter.is_some()
        && let Some(reason) = &amendment.annotation.reason
    {
        let before = own.and_then(|own| own.reason(index));
        memory = memory + reason_memory(reason) - before.map_or(0, reason_memory);
    }
    if memory > QUEUE_REASON_BYTES_MAX {
        return Err(AmendError::QueueFull);
    }
    Ok(merged.map(|merged| QueueOp::Amend { at: position, headers: merged.into() }))
}

/// Removes and returns the due times that annotations have set for the next requeues in a range.
pub(in crate::queue) fn take_delays(level: &mut Level, range: Range<u64>) -> Vec<(u64, Timestamp)> {
    level.marks.as_mut().map(|marks| marks.annotations.take_delays(range)).unwrap_or_default()
}
