//! Gives stored messages the expiry that follows from their arrival and a new message TTL.
//!
//! Arrival times are imprecise. An expiry uses the latest possible one, so that it is never early,
//! and a preview the earliest, so that it never misses a message.

use super::{Level, Slot};
use crate::limits::ARRIVAL_PRECISION_MS;
use crate::time::Timestamp;
use leveret_codec::Properties;
use std::ops::Range;
use std::sync::Arc;

/// The most by which a stored arrival time is early. Merging two blocks doubles the error.
const ARRIVAL_ERROR_MS: u64 = 2 * ARRIVAL_PRECISION_MS;

impl Level {
    /// Applies `ttl_ms` to the blocks among `positions` that began no later than `until`.
    pub(in crate::queue) fn retime(
        &mut self,
        positions: Range<u64>,
        ttl_ms: Option<u64>,
        until: Timestamp,
    ) {
        let mut at = self.slot_index(positions.start).unwrap_or(0);
        while self.slots.get(at).is_some_and(|slot| slot.first < positions.end && slot.at <= until)
        {
            let next_arrival = self.slots.get(at + 1).map_or(self.last_arrival, Slot::arrived_at);
            self.any_expires |= self.slots[at].retime(ttl_ms, next_arrival);
            at += 1;
        }
    }

    /// Returns whether a live message may have arrived no later than `time`.
    pub(in crate::queue) fn has_live_from(&self, time: Timestamp) -> bool {
        self.slots.iter().find(|slot| slot.is_live()).is_some_and(|slot| slot.at <= time)
    }

    /// Returns whether a message is known to have arrived after `time`. `last_arrival` cannot tell,
    /// because a recovery sets it to the present.
    pub(in crate::queue) fn has_arrival_after(&self, time: Timestamp) -> bool {
        self.slots.back().is_some_and(|slot| slot.at > time)
    }

    /// Counts the ready messages that may have arrived no later than `time`.
    pub(in crate::queue) fn n_ready_since(&self, time: Timestamp) -> u64 {
        self.n_since(self.ready_ranges(), time)
    }

    /// Likewise for the unacknowledged ones.
    pub(in crate::queue) fn n_unacked_since(&self, time: Timestamp) -> u64 {
        self.n_since(self.unacked_ranges(), time)
    }

    fn n_since(&self, ranges: impl IntoIterator<Item = Range<u64>>, time: Timestamp) -> u64 {
        let mut n = 0;
        for range in ranges {
            for slot in self.slots_in(range.clone()).take_while(|slot| slot.at <= time) {
                let part = range.start.max(slot.first)..range.end.min(slot.end());
                n += part.take_while(|position| slot.arrival_of(*position) <= time).count() as u64;
            }
        }
        n
    }

    /// Counts the delayed messages that may be `age_ms` old when they are due.
    pub(in crate::queue) fn n_delayed_beyond(&self, age_ms: u64) -> u64 {
        let delayed = self.marks.iter().flat_map(|marks| marks.delayed_in(&(0..u64::MAX)));
        let is_too_old = |&(at, due): &(u64, Timestamp)| {
            self.slots_in(at..at + 1).any(|slot| slot.arrival_of(at).plus(age_ms) <= due)
        };
        delayed.filter(is_too_old).count() as u64
    }
}

impl Slot {
    /// Sets the expiries of the records, and returns whether any may have one. None of them arrived
    /// after `next_arrival`.
    fn retime(&mut self, ttl_ms: Option<u64>, next_arrival: Timestamp) -> bool {
        let Some(block) = &mut self.block else {
            // Too early a time only loads the block, whose records then get exact ones.
            let earliest = ttl_ms.map(|ttl| self.at.plus(ttl).0.max(1));
            let Some((chunk, earliest)) = self.chunk_ref.as_mut().zip(earliest) else {
                return false;
            };
            if chunk.min_expiry == 0 || earliest < chunk.min_expiry {
                chunk.min_expiry = earliest;
            }
            return true;
        };
        let mut earliest = None;
        for at in self.done_below..block.len() {
            if block.is_hole(at) {
                continue;
            }
            let record = block.record(at);
            let stored = record.sections().arrival().unwrap_or(self.at);
            let mut arrival = stored.plus(ARRIVAL_ERROR_MS);
            if next_arrival >= stored {
                arrival = arrival.min(next_arrival);
            }
            let own_ttl_ms = record.expires_at().and_then(|_| expiration(record.properties()));
            let expiry = own_ttl_ms.into_iter().chain(ttl_ms).min().map(|ms| arrival.plus(ms));
            if block.expires_at(at) != expiry {
                Arc::make_mut(block).set_expiry(at, expiry);
            }
            earliest = earliest.into_iter().chain(expiry).min();
        }
        if let Some(chunk) = &mut self.chunk_ref {
            chunk.min_expiry = earliest.map_or(0, |at: Timestamp| at.0);
        }
        earliest.is_some()
    }
}

/// Returns a message's own TTL, in milliseconds.
fn expiration(properties: &[u8]) -> Option<u64> {
    let text = str::from_utf8(Properties::new(properties).expiration()?).ok()?;
    // RabbitMQ accepts `-0`.
    text.parse::<i64>().ok().map(i64::unsigned_abs)
}
