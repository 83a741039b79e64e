//! The settlements of each of a channel's consumers, for finding one that is stuck.
//!
//! Hot path, with nothing to do per ack: the channel counts its acks anyway, and they belong to the
//! *open* holder until a run of acks for another one begins, or a second has passed.

use leveret_model::view::holders::Progress;
use leveret_model::{ConsumerId, QueueId, Settlement, Timestamp};

use super::consumers::Consumers;
use super::delivery_times::DeliveryTimes;
use crate::small_map::SmallMap;
use crate::tag_runs::Run;
use crate::unacked::Delivered;

/// The resolution of the time of the last ack, in milliseconds.
const OPEN_MS: u64 = 1000;

/// Recent counts cover the current period of this length and the one before it, in milliseconds.
const PERIOD_MS: u64 = 10_000;

/// The records that may exist beyond twice the connection's consumers. All but those of running
/// consumers are then dropped.
const SPARE_RECORDS: usize = 64;

/// A holder within a channel: a queue, and its consumer or `None` for `basic.get`.
pub(super) type Source = (QueueId, Option<ConsumerId>);

#[derive(Debug, Default)]
pub(super) struct Activity {
    /// Boxed, because the map has room for eleven values from the first one on.
    records: SmallMap<Source, Box<Record>>,
    open: Option<Source>,
    open_until: Timestamp,
    /// The channel's acks that are in the records.
    n_recorded_acks: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// The recent counts in it are those of `period` and the one before.
    progress: Progress,
    period: u64,
    /// The acks and requeues of `period` alone.
    current: (u64, u64),
    /// The time of the delivery that was settled first.
    since: Timestamp,
    highest_acked_tag: u64,
}

/// The state of a channel at a settlement.
#[derive(Clone, Copy)]
pub(super) struct Moment<'a> {
    pub(super) times: &'a DeliveryTimes,
    pub(super) consumers: &'a Consumers,
    /// The channel's acks, including those of this settlement.
    pub(super) n_acks: u64,
    pub(super) now: Timestamp,
}

impl Activity {
    /// Whether acks of this run need no [`Self::note_acks`].
    #[inline]
    pub(super) fn is_open(&self, run: &Run<Delivered>, now: Timestamp) -> bool {
        now < self.open_until && self.open == Some(source_of(run))
    }

    /// Opens the holder of a run that is acknowledged.
    pub(super) fn note_acks(&mut self, run: &Run<Delivered>, moment: Moment<'_>) {
        let Moment { times, n_acks, now, .. } = moment;
        self.close(n_acks - u64::from(run.n));
        let record = self.record(run, moment);
        record.highest_acked_tag = record.highest_acked_tag.max(run.first);
        let progress = &mut record.progress;
        if progress.last_ack.is_none_or(|last| now.since(last) >= OPEN_MS) {
            let delivered_at = times.of(run.first);
            let waiting_since =
                progress.last_settle.map_or(delivered_at, |it| it.max(delivered_at));
            progress.pace_ms = fading_max(progress.pace_ms, now.since(waiting_since));
            progress.hold_ms = fading_max(progress.hold_ms, now.since(delivered_at));
            (progress.last_ack, progress.last_settle) = (Some(now), Some(now));
        }
        self.open_until = progress.last_ack.unwrap_or(now).plus(OPEN_MS);
        self.open = Some(source_of(run));
    }

    /// Records a requeue or a rejection.
    #[cold]
    pub(super) fn note_return(&mut self, run: &Run<Delivered>, how: Settlement, at: Moment<'_>) {
        self.close(at.n_acks);
        let record = self.record(run, at);
        record.progress.last_settle = Some(at.now);
        if matches!(how, Settlement::Requeue | Settlement::RequeueFailed) {
            record.add(0, run.n.into());
        }
    }

    /// Records that the client has asked for more time for a delivery.
    pub(super) fn note_kept_alive(&mut self, run: &Run<Delivered>, moment: Moment<'_>) {
        self.record(run, moment).progress.kept_alive = Some(moment.now);
    }

    /// Returns the holders that have settled something.
    pub(super) fn sources(&self) -> impl Iterator<Item = Source> {
        self.records.iter().map(|(source, _)| *source)
    }

    /// Returns a holder's settlements, and about the highest tag that it has acknowledged.
    pub(super) fn progress(&self, source: Source, n_acks: u64, now: Timestamp) -> (Progress, u64) {
        let Some(mut record) = self.records.get(&source).map(|it| **it) else {
            return Default::default();
        };
        if self.open == Some(source) {
            record.add(n_acks - self.n_recorded_acks, 0);
        }
        record.advance(now);
        let recent_ms = (PERIOD_MS + now.0 % PERIOD_MS).min(now.since(record.since)).max(OPEN_MS);
        (Progress { recent_ms, ..record.progress }, record.highest_acked_tag)
    }

    /// Gives the open holder the channel's acks up to `n_acks`.
    fn close(&mut self, n_acks: u64) {
        let n = n_acks - std::mem::replace(&mut self.n_recorded_acks, n_acks);
        if let Some(record) = self.open.take().and_then(|source| self.records.get_mut(&source)) {
            record.add(n, 0);
        }
    }

    fn record(&mut self, run: &Run<Delivered>, moment: Moment<'_>) -> &mut Record {
        let Moment { times, consumers, now, .. } = moment;
        if self.records.len() > 2 * consumers.len() + SPARE_RECORDS {
            self.records.retain(|(_, id)| id.is_some_and(|id| consumers.get(id).is_some()));
        }
        let source = source_of(run);
        if self.records.get(&source).is_none() {
            let new = Record { since: times.of(run.first), ..Record::default() };
            self.records.insert(source, Box::new(new));
        }
        let Some(record) = self.records.get_mut(&source) else { unreachable!("it was just added") };
        record.advance(now);
        record
    }
}

impl Record {
    fn add(&mut self, n_acked: u64, n_requeued: u64) {
        self.current = (self.current.0 + n_acked, self.current.1 + n_requeued);
        self.progress.n_acked += n_acked;
        self.progress.n_recently_acked += n_acked;
        self.progress.n_requeued += n_requeued;
        self.progress.n_recently_requeued += n_requeued;
    }

    /// Moves on to the period of `now`.
    fn advance(&mut self, now: Timestamp) {
        let period = now.0 / PERIOD_MS;
        if period > self.period {
            let ended = std::mem::take(&mut self.current);
            let recent = if period == self.period + 1 { ended } else { (0, 0) };
            (self.progress.n_recently_acked, self.progress.n_recently_requeued) = recent;
            self.period = period;
        }
    }
}

#[inline]
pub(super) fn source_of(run: &Run<Delivered>) -> Source {
    (run.value.queue, run.value.consumer)
}

/// Returns a maximum in which earlier values count less with each new one.
fn fading_max(earlier: u64, new: u64) -> u64 {
    new.max(earlier - earlier / 8)
}
