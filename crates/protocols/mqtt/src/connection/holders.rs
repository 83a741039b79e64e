//! A client's consumers as an operator sees them: their progress, and whether they are released.
//! Hot path: an ack costs a search among the consumers, of which there is usually one.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_frontend::contract::Broker;
use leveret_model::view::holders::{HolderView, Progress, REST_UNTIL_SETTLED};
use leveret_model::{ConsumerId, QueueId, Timestamp};

use super::in_flight::Place;

/// Recent acks are those of the current period of this length and the one before, in milliseconds.
const PERIOD_MS: u64 = 10_000;

/// The resolution of the time of the last ack, in milliseconds.
const SAMPLE_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Holders {
    records: Vec<Record>,
    /// Absent until a consumer is released or late.
    rests: Option<Box<Rests>>,
}

#[derive(Default)]
struct Rests {
    /// The consumers that rest until the client acknowledges again, each with the longest time.
    resting: BTreeMap<(QueueId, ConsumerId), u64>,
    /// The changes of `resting` that the queues have not been told, as lengths of the rest.
    unsent: Vec<(QueueId, ConsumerId, u64)>,
}

#[derive(Default)]
struct Record {
    consumer: ConsumerId,
    queue_name: Arc<str>,
    n_acked: u64,
    last_ack: Option<Timestamp>,
    /// The latest time of a delivery that is acknowledged.
    acked_upto: Timestamp,
    pace_ms: u64,
    hold_ms: u64,
    /// The start of the previous and of the current period, each with `n_acked` at that time.
    periods: [(Timestamp, u64); 2],
}

impl Holders {
    pub(super) fn add(&mut self, consumer: ConsumerId, queue_name: Arc<str>) {
        self.records.reserve_exact(1);
        self.records.push(Record { consumer, queue_name, ..Record::default() });
    }

    pub(super) fn remove(&mut self, consumer: ConsumerId) {
        self.records.retain(|it| it.consumer != consumer);
    }

    pub(super) fn queue_name(&self, consumer: ConsumerId) -> Arc<str> {
        let Some(record) = self.find(consumer) else { unreachable!("the consumer is running") };
        Arc::clone(&record.queue_name)
    }

    #[inline]
    pub(super) fn note_ack(&mut self, place: Place, now: Timestamp) {
        // A cancelled consumer has no record.
        if let Some(record) = self.records.iter_mut().find(|it| it.consumer == place.consumer) {
            if record.last_ack.is_none_or(|last| now.since(last) >= SAMPLE_MS) {
                record.sample(place.sent_at, now);
            }
            record.n_acked += 1;
            record.acked_upto = record.acked_upto.max(place.sent_at);
        }
    }

    /// Rests a consumer until the client answers, and for at most `ms`.
    pub(super) fn rest(&mut self, queue: QueueId, consumer: ConsumerId, ms: u64) {
        let rests = self.rests.get_or_insert_default();
        rests.resting.insert((queue, consumer), ms);
        rests.unsent.push((queue, consumer, ms));
    }

    /// Ends the rests, because the client has answered.
    #[inline]
    pub(super) fn wake(&mut self) {
        let Some(rests) = &mut self.rests else { return };
        while let Some(((queue, consumer), _)) = rests.resting.pop_first() {
            rests.unsent.push((queue, consumer, 0));
        }
    }

    #[inline]
    pub(super) fn flush_rests(&mut self, broker: &mut impl Broker) {
        let Some(rests) = &mut self.rests else { return };
        rests.unsent.drain(..).for_each(|(queue, consumer, ms)| broker.rest(queue, consumer, ms));
    }

    /// Adds a consumer's settlements to a view that has its deliveries.
    pub(super) fn add_progress(&self, view: &mut HolderView, consumer: ConsumerId, now: Timestamp) {
        let Some(record) = self.find(consumer) else { return };
        let Record { n_acked, last_ack, pace_ms, hold_ms, periods: [(since, n_before), _], .. } =
            *record;
        let is_active = last_ack.is_some_and(|at| now.since(at) < 2 * PERIOD_MS);
        view.is_oldest_overtaken = view.oldest.is_some_and(|at| at < record.acked_upto);
        let rest = self.rests.as_ref().and_then(|rests| rests.resting.get(&(view.queue, consumer)));
        view.is_released = rest == Some(&REST_UNTIL_SETTLED);
        view.progress = Progress {
            n_acked,
            n_recently_acked: if is_active { n_acked - n_before } else { 0 },
            recent_ms: now.since(since).max(SAMPLE_MS),
            last_ack,
            last_settle: last_ack,
            pace_ms,
            hold_ms,
            ..Progress::default()
        };
    }

    fn find(&self, consumer: ConsumerId) -> Option<&Record> {
        self.records.iter().find(|it| it.consumer == consumer)
    }
}

impl Record {
    fn sample(&mut self, sent_at: Timestamp, now: Timestamp) {
        let fading_max = |earlier: u64, new: u64| new.max(earlier - earlier / 8);
        let waiting_since = self.last_ack.map_or(sent_at, |at| at.max(sent_at));
        self.pace_ms = fading_max(self.pace_ms, now.since(waiting_since));
        self.hold_ms = fading_max(self.hold_ms, now.since(sent_at));
        self.last_ack = Some(now);
        let (current, next) = (self.periods[1], (now, self.n_acked));
        match now.since(current.0) / PERIOD_MS {
            0 => {}
            1 => self.periods = [current, next],
            _ => self.periods = [next; 2],
        }
    }
}
