//! Rests the consumers whose deliveries have exceeded the visibility timeout.
//!
//! A timeout frees the consumer's prefetch. A stuck consumer would therefore take the same messages
//! again at once, and use up their attempts while the other consumers are busy. A resting consumer
//! gets no messages.
//!
//! The consumer also still holds the deliveries that have timed out. Until it has caught up it is
//! *late*, and gets two deliveries at a time, a *probe*. It gets none once as many probes have
//! timed out as its prefetch allows, or [`LATE_PROBES_MIN`](crate::limits::LATE_PROBES_MIN). A
//! lone delivery that times out does not count, because the message may be at fault. A single
//! active consumer that is cut off makes way for the next.
//!
//! A consumer whose deliveries an operator has *released* is cut off in the same way, whether or
//! not others are served, until its client settles one of them.
//!
//! *Invariant:* a consumer rests only while another one is served.

use super::consumers::{Consumer, Consumers};
use crate::ids::ConsumerId;
#[cfg(doc)]
use crate::queue::Queue;
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use crate::view::holders::REST_UNTIL_SETTLED;

/// The lost probes of a released consumer, which are more than any prefetch allows.
const RELEASED: Option<u32> = Some(u32::MAX);

/// Rests the consumer with this key for `ms` milliseconds, as [`Queue::rest_consumer`] describes.
/// Returns whether it rests, in which case the caller must unassign its messages.
pub(in crate::queue) fn rest(
    consumers: &mut Consumers,
    key: u32,
    ms: u64,
    settings: &QueueSettings,
    now: Timestamp,
) -> bool {
    let Some(late) = consumers.get_mut(key) else { unreachable!("a key names a consumer") };
    if ms == REST_UNTIL_SETTLED {
        late.lost_probes = RELEASED;
        consumers.rests.remove(&key);
        consumers.make_way(key);
        if !is_any_served(consumers, None) {
            end_rests(consumers, Timestamp(u64::MAX));
        }
        return true;
    }
    if ms > 0 {
        late.note_timeout()
    } else {
        late.lost_probes = None
    }
    if settings.single_active_consumer && late.is_cut_off() {
        consumers.make_way(key);
        return true;
    }
    let id = Some(late.spec.id);
    let may_rest = ms > 0 && !settings.single_active_consumer;
    consumers.rests.remove(&key);
    if may_rest && !is_any_served(consumers, id) {
        end_rests(consumers, Timestamp(u64::MAX));
    }
    if may_rest && is_any_served(consumers, id) {
        consumers.start_rest(key, now.plus(ms));
        return true;
    }
    if consumers.get(key).is_some_and(|it| it.room() == 0) {
        consumers.remove_from_ring(key);
    }
    consumers.add_to_ring(key);
    false
}

/// Ends the rests that are over, or all rests if no consumer is left to be served. Returns whether
/// any consumer was resting.
pub(in crate::queue) fn review(consumers: &mut Consumers, now: Timestamp) -> bool {
    if consumers.rests.is_empty() {
        return false;
    }
    let until = if is_any_served(consumers, None) { now } else { Timestamp(u64::MAX) };
    end_rests(consumers, until);
    true
}

/// Whether an operator has released the consumer's deliveries, and it has not settled one since.
pub(in crate::queue) fn is_released(consumer: &Consumer) -> bool {
    consumer.lost_probes == RELEASED
}

/// Returns the time at which the next rest ends.
#[inline]
pub(in crate::queue) fn next_end(consumers: &Consumers) -> Option<Timestamp> {
    consumers.rests.values().min().copied()
}

/// Whether a consumer other than `except` gets messages when it has room.
fn is_any_served(consumers: &Consumers, except: Option<ConsumerId>) -> bool {
    let mut running = consumers.all().filter(|it| !it.is_cancelled() && !it.is_suspended());
    let is_resting = |id| consumers.key(id).is_some_and(|key| consumers.rests.contains_key(&key));
    running.any(|it| Some(it.spec.id) != except && !is_resting(it.spec.id) && !it.is_cut_off())
}

/// Ends the rests that last no longer than `until`.
fn end_rests(consumers: &mut Consumers, until: Timestamp) {
    let mut ended: Vec<_> = consumers.rests.extract_if(.., |_, end| *end <= until).collect();
    ended.sort_by_key(|(key, end)| (*end, consumers.get(*key).map(|it| it.spec.id)));
    ended.into_iter().for_each(|(key, _)| consumers.add_to_ring(key));
}
