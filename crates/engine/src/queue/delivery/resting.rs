//! Rests the consumers whose deliveries have exceeded the visibility timeout.
//!
//! A timeout frees the consumer's prefetch. A stuck consumer would therefore take the same messages
//! again at once, and use up their attempts while the other consumers are busy. A resting consumer
//! gets no messages.
//!
//! The consumer also still holds the deliveries that have timed out. Until it has caught up it is
//! *late*, and gets two deliveries at a time, a *probe*. It gets none once as many probes have
//! timed out as its prefetch allows, or [`LATE_PROBES_MIN`](crate::limits::LATE_PROBES_MIN). A
//! lone delivery that times out does not count, because the message may be at fault.
//!
//! *Invariant:* a consumer rests only while another one is served.

use super::consumers::Consumers;
use crate::ids::ConsumerId;
use crate::queue::{Effects, Queue};
use crate::time::Timestamp;

impl Queue {
    /// Assigns nothing to a consumer for `ms` milliseconds, or ends its rest if `ms` is 0. If all
    /// other consumers rest, it takes their place. A sole or single active consumer never rests.
    /// Any consumer with a prefetch limit is late from such a call until one with an `ms` of 0.
    pub fn rest_consumer(
        &mut self,
        consumer: ConsumerId,
        ms: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let is_stream = self.is_stream();
        let Some(mut consumers) = self.consumers.take_if(|_| !is_stream) else { return };
        if let Some(key) = consumers.key(consumer) {
            if let Some(late) = consumers.get_mut(key) {
                if ms > 0 { late.note_timeout() } else { late.lost_probes = None }
            }
            let ms = if self.settings.single_active_consumer { 0 } else { ms };
            consumers.rests.remove(&key);
            if ms > 0 && !is_any_served(&consumers, Some(consumer)) {
                end_rests(&mut consumers, Timestamp(u64::MAX));
            }
            if ms > 0 && is_any_served(&consumers, Some(consumer)) {
                consumers.start_rest(key, now.plus(ms));
                self.unassign(&mut consumers, &[key]);
            } else {
                if consumers.get(key).is_some_and(|it| it.room() == 0) {
                    consumers.remove_from_ring(key);
                }
                consumers.add_to_ring(key);
            }
        }
        self.restore_consumers(consumers);
        self.assign(now, fx);
    }

    /// Ends the rests that are over, or all rests if no consumer is left to be served.
    pub(in crate::queue) fn review_rests(&mut self, now: Timestamp, fx: &mut Effects) {
        let Some(consumers) = self.consumers.as_deref_mut().filter(|it| !it.rests.is_empty())
        else {
            return;
        };
        let until = if is_any_served(consumers, None) { now } else { Timestamp(u64::MAX) };
        end_rests(consumers, until);
        self.assign(now, fx);
    }

    /// Returns the time at which the next rest ends.
    #[inline]
    pub(in crate::queue) fn next_rest_end(&self) -> Option<Timestamp> {
        self.consumers.as_ref()?.rests.values().min().copied()
    }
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
