//! Keeps recent samples of counters and queue lengths, from which rates are computed.
//!
//! All objects are sampled in one round every few seconds. Memory is bounded, and there is no
//! per-message cost. Each round also adds to the [`Archive`], which keeps peaks for a week.

mod history;
mod peaks;
mod round;
mod values;

pub(crate) use history::{History, Range};
pub(crate) use round::Round;

use crate::admin::Admin;
use crate::history::{Archive, Scope, Timeline};
use crate::sort;
use leveret_api::Details;
use leveret_model::view::{LinkId, LinkState, QueueMetrics};
use leveret_model::{ChannelKey, ConnectionId, QueueId, QueueMeta, Timestamp};
use peaks::Peaks;
use std::cell::LazyCell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use values::Values;

/// Number of rounds whose time is retained: a rate is the change between the last two.
const ROUNDS_MAX: usize = 2;

/// Pairs of an age and a step in milliseconds, oldest first: beyond the age, one sample per step is
/// retained. The ages are an hour and ten minutes, plus two of the finer steps, because a requested
/// range ends at the last multiple of its step.
const THINNING: [(u64, u64); 2] = [(3_720_000, 600_000), (610_000, 60_000)];

/// The age in milliseconds beyond which samples are dropped: a day, plus two steps.
const AGE_MAX_MS: u64 = 87_600_000;

/// Maximum number of samples of one object, which covers [`AGE_MAX_MS`] under [`THINNING`].
const POINTS_MAX: usize = 320;

/// Maximum number of samples across all objects besides the latest of each, at about 60 bytes
/// each. Beyond it, idle objects lose their past first, and then the longest histories are
/// shortened. The node's totals always cover a day.
const SAMPLES_MAX: usize = 200_000;

/// The time without a change after which an object counts as idle, in milliseconds.
const IDLE_AFTER_MS: u64 = 30_000;

/// Maximum number of objects sampled; the rest have no rates.
const OBJECTS_MAX: usize = 1_000_000;

/// An object that is sampled.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    /// The node: message counters, queue lengths and churn.
    Node,
    /// A queue: message counters and lengths.
    Queue(QueueId),
    /// A channel: message counters.
    Channel(ChannelKey),
    /// A connection: byte counters.
    Connection(ConnectionId),
    /// An exchange, by vhost and name: messages in and out.
    Exchange(Arc<str>, Arc<str>),
    /// A vhost, by name: message counters, queue lengths and byte counters.
    Vhost(Arc<str>),
}

/// The recent samples of all objects on this node.
#[derive(Default)]
pub struct Samples {
    retained: Mutex<Retained>,
    archive: Archive,
    /// The time of the first round of this process.
    started: OnceLock<u64>,
    /// The time of the last round of this node's previous process.
    stopped: OnceLock<Option<u64>>,
    /// The links that no node reported in their last listing, with the first time of that state.
    pub(crate) unreported_links: Mutex<HashMap<LinkId, (LinkState, Timestamp)>>,
}

#[derive(Default)]
struct Retained {
    /// The time of each round in milliseconds, oldest first.
    rounds: VecDeque<u64>,
    series: HashMap<Subject, Series>,
}

/// The samples of one object, oldest first: one for each round in which its values changed.
#[derive(Default)]
struct Series {
    points: VecDeque<Point>,
    /// The time of the last round in which the object existed.
    seen: u64,
    /// The time of the oldest retained measurement.
    since: u64,
    /// For a queue, the moving average of its consumer capacity.
    capacity: f64,
}

struct Point {
    at: u64,
    /// Empty if all values are 0, which saves memory when most queues are unused.
    values: Values,
}

impl Samples {
    /// Samples every object once. Locks each queue briefly, so call it on a thread that may block.
    #[doc(hidden)]
    pub fn measure(&self, admin: &dyn Admin, now: Timestamp) {
        let store = admin.store_stats().unwrap_or_default();
        let mut round = Round::new(admin.node_name(), &admin.totals(), &admin.resources(), &store);
        admin.with_topology(&mut |topology| round.list_queues(topology));
        round.add_queues(&admin.vhost_totals(), |id| admin.queue_metrics(id));
        round.add_connections(&admin.connections());
        round.add_channels(&admin.channels());
        round.add_exchanges(admin.exchange_totals());
        self.add(round, now);
    }

    pub(crate) fn add(&self, round: Round, now: Timestamp) {
        let (reading, rows) = round.finish();
        let started = *self.started.get_or_init(|| now.0);
        let mut retained = self.lock();
        let Retained { rounds, series } = &mut *retained;
        let elapsed_ms = rounds.back().map_or(0, |before| now.since(Timestamp(*before)));
        let mut peaks = Peaks::new(reading, elapsed_ms);
        rounds.push_back(now.0);
        while rounds.len() > ROUNDS_MAX {
            rounds.pop_front();
        }
        for row in rows {
            let series = series.entry(row.subject.clone()).or_default();
            let is_new = series.points.is_empty();
            peaks.add(&row, series.points.back().map(|point| &point.values));
            series.update_capacity(row.delivers_at_once);
            series.add(now.0, &row.values, POINTS_MAX);
            // An exchange has no counters until its first message on this node.
            if is_new && matches!(row.subject, Subject::Exchange(..)) {
                series.since = started;
            }
        }
        let mut n_past = 0;
        series.retain(|_, series| {
            let exists = series.seen == now.0;
            n_past += if exists { series.n_past() } else { 0 };
            exists
        });
        if n_past > SAMPLES_MAX {
            shed(series, SAMPLES_MAX, now);
        }
        drop(retained);
        let reading = peaks.finish();
        let last_reading = || self.archive.with_charts(|charts| charts.last_reading(&reading.node));
        self.stopped.get_or_init(last_reading);
        self.archive.add_reading(reading, now);
    }

    /// Returns the timeline and the week's peaks.
    #[doc(hidden)]
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Replaces the padding from before this process with the archive's peaks, in the details of
    /// all, of the ready and of the unacknowledged messages.
    pub(crate) fn recall_lengths(&self, all: &mut [Details; 3], node: Option<&str>, of: Scope<'_>) {
        let Some(&started) = self.started.get() else { return };
        let [Some(total), Some(ready), Some(unacked)] =
            all.each_mut().map(|it| it.samples.as_mut())
        else {
            return;
        };
        let samples = total.iter_mut().zip(ready).zip(unacked);
        // The figures of a deleted vhost do not belong to a later one of the same name. Most queues
        // of a list have no figures, and do not search the timeline.
        let deleted_at = LazyCell::new(|| {
            let deletions = self.archive.with_timeline(Timeline::vhost_deletions);
            deletions.into_iter().filter(|(vhost, _)| of.is_in(vhost)).map(|(_, at)| at).max()
        });
        // While a node was down, the others have counted its replicated queues.
        let stopped = if node.is_some() { self.stopped.get().copied().flatten() } else { None };
        let end = stopped.map_or(started, |stopped| started.min(stopped + 1));
        for ((total, ready), unacked) in samples.filter(|(_, it)| it.timestamp < end) {
            let at = total.timestamp;
            if let Some(figures) = self.archive.with_charts(|it| it.figures_at(at, end, node, of))
                && (figures.is_zero() || deleted_at.is_none_or(|deleted_at| deleted_at < at))
            {
                (ready.sample, unacked.sample) = figures.lengths();
                total.sample = ready.sample + unacked.sample;
            }
        }
        all.iter_mut().for_each(history::set_averages);
    }

    /// Discards all samples.
    pub(crate) fn reset(&self) {
        *self.lock() = Retained::default();
    }

    /// Returns when the object's values last changed, or `None` if it has not been sampled yet.
    pub(crate) fn idle_since(&self, subject: &Subject) -> Option<Timestamp> {
        let retained = self.lock();
        let series = retained.series.get(subject)?;
        // A sample that has lost its predecessors is backdated.
        series.points.back().map(|point| Timestamp(point.at.max(series.since)))
    }

    /// Returns the queue's consumer capacity: a moving average of the rounds in which it could have
    /// delivered a message immediately. Uses the current state if the queue has not been sampled
    /// yet. Returns 0 without consumers.
    pub(crate) fn capacity(&self, queue: QueueId, stats: &QueueMetrics) -> f64 {
        if stats.counts.consumers == 0 {
            return 0.0;
        }
        let now = if stats.delivers_at_once { 1.0 } else { 0.0 };
        self.lock().series.get(&Subject::Queue(queue)).map_or(now, |series| series.capacity)
    }

    /// Runs `f` with an object's history. `f` must be quick, because it blocks the next round.
    pub(crate) fn with<R>(&self, subject: &Subject, f: impl FnOnce(&History<'_>) -> R) -> R {
        let retained = self.lock();
        f(&History::new(&retained.rounds, retained.series.get(subject)))
    }

    fn lock(&self) -> MutexGuard<'_, Retained> {
        // A panic under the lock cannot leave a partial sample, so poisoning is ignored.
        self.retained.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reduces the samples that precede the latest of each object to `budget`, where possible without
/// losing a rate.
fn shed(all: &mut HashMap<Subject, Series>, budget: usize, now: Timestamp) {
    let all = all.iter_mut().filter(|(subject, it)| **subject != Subject::Node && it.n_past() > 0);
    let mut all: Vec<_> = all.map(|(_, series)| series).collect();
    let changed = |series: &Series| series.points.back().map_or(0, |point| point.at);
    sort::by_key(&mut all, |series| changed(series));
    let mut n_past: usize = all.iter().map(|series| series.n_past()).sum();
    for series in &mut all {
        if n_past <= budget || now.since(Timestamp(changed(series))) < IDLE_AFTER_MS {
            break;
        }
        n_past -= series.n_past();
        series.shorten(1);
    }
    let fits = |max: &usize| all.iter().map(|it| it.n_past().min(*max)).sum::<usize>() <= budget;
    let past_max = (1..POINTS_MAX).collect::<Vec<_>>().partition_point(fits).max(1);
    all.into_iter().for_each(|series| series.shorten(past_max + 1));
}

/// An object's values in the current round.
struct Row {
    subject: Subject,
    values: Box<[u64]>,
    /// For a queue, whether a new message would be delivered immediately.
    delivers_at_once: bool,
    queue: Option<Arc<QueueMeta>>,
}

impl Row {
    fn new(subject: Subject, values: Box<[u64]>) -> Self {
        let values = if values.iter().all(|value| *value == 0) { Box::default() } else { values };
        Self { subject, values, delivers_at_once: false, queue: None }
    }
}

/// Weight of the latest round in the moving average of consumer capacity.
const CAPACITY_WEIGHT: f64 = 0.3;

impl Series {
    fn update_capacity(&mut self, delivers_at_once: bool) {
        let now = if delivers_at_once { 1.0 } else { 0.0 };
        let weight = if self.points.is_empty() { 1.0 } else { CAPACITY_WEIGHT };
        self.capacity += (now - self.capacity) * weight;
    }

    fn add(&mut self, at: u64, values: &[u64], per_object: usize) {
        self.seen = at;
        let values = Values::new(values);
        if self.points.back().is_some_and(|last| last.values == values) {
            return;
        }
        if self.points.is_empty() {
            self.points.reserve_exact(1);
            self.since = at;
        }
        self.points.push_back(Point { at, values });
        self.thin(at);
        let is_expired = |point: &Point| at.saturating_sub(point.at) > AGE_MAX_MS;
        while self.points.len() > per_object || self.points.get(1).is_some_and(is_expired) {
            self.drop_oldest();
        }
    }

    /// Returns the number of samples before the latest.
    fn n_past(&self) -> usize {
        self.points.len().saturating_sub(1)
    }

    /// Keeps only the latest `n_points` samples, and frees the memory of the others.
    fn shorten(&mut self, n_points: usize) {
        while self.points.len() > n_points {
            self.drop_oldest();
        }
        self.points.shrink_to(2 * n_points);
    }

    fn drop_oldest(&mut self) {
        self.points.pop_front();
        // Backdate the oldest sample, so that charts do not show a jump from zero.
        if let Some(oldest) = self.points.front_mut() {
            self.since = std::mem::take(&mut oldest.at);
        }
    }

    /// Drops each old sample that a later one in the same step replaces. The values at multiples of
    /// the step stay exact.
    fn thin(&mut self, now: u64) {
        let mut index = 0;
        while let (Some(point), Some(next)) = (self.points.get(index), self.points.get(index + 1)) {
            let age = now.saturating_sub(next.at);
            let Some(&(_, step)) = THINNING.iter().find(|(beyond, _)| age > *beyond) else { break };
            if point.at.div_ceil(step) == next.at.div_ceil(step) {
                self.points.remove(index);
            } else {
                index += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(series: &mut Series, at: u64, value: u64) {
        series.add(at, &[value], 3);
    }

    #[test]
    fn idle_object_has_one_sample_and_busy_object_is_bounded() {
        let mut series = Series::default();
        for at in 0..100 {
            add(&mut series, at, 7);
        }
        assert_eq!(series.points.len(), 1);
        for at in 100..200 {
            add(&mut series, at, at);
        }
        let retained: Vec<u64> = series.points.iter().map(|point| point.values.get(0)).collect();
        assert_eq!(retained, [197, 198, 199]);
    }

    #[test]
    fn idle_objects_lose_their_past_before_a_busy_one_is_shortened() {
        let series = |times: std::ops::Range<u64>| {
            let mut series = Series::default();
            times.for_each(|n| series.add(n * 5000, &[n], POINTS_MAX));
            series
        };
        let queue = |n| Subject::Queue(QueueId(n));
        let mut all: HashMap<_, _> = (1..=1000).map(|n| (queue(n), series(0..3))).collect();
        all.insert(queue(0), series(0..100));
        all.insert(queue(1001), series(95..100));
        let lens = |all: &HashMap<Subject, Series>| [0, 1001].map(|n| all[&queue(n)].points.len());
        shed(&mut all, 200, Timestamp(500_000));
        assert_eq!(lens(&all), [100, 5]);
        assert!(all.values().map(Series::n_past).sum::<usize>() <= 200);
        shed(&mut all, 50, Timestamp(500_000));
        assert_eq!(lens(&all), [47, 5]);
    }

    #[test]
    fn evicted_samples_do_not_read_as_zero() {
        let mut series = Series::default();
        let rounds: VecDeque<u64> = (1..=9).map(|n| n * 5000).collect();
        rounds.iter().for_each(|at| add(&mut series, *at, 100 + at / 5000));
        let range = Some(Range { age_ms: 20_000, step_ms: 5000, with_oldest: true });
        let details = leveret_api::to_json(&History::new(&rounds, Some(&series)).details(0, range));
        let samples: Vec<_> = details["samples"].as_array().unwrap().iter().collect();
        let shown: Vec<_> = samples.iter().map(|sample| sample["sample"].as_u64()).collect();
        assert_eq!(shown, [109, 108, 107, 107, 107].map(Some));
        assert_eq!(details["leveret_oldest"]["timestamp"], 35_000);
    }

    #[test]
    fn busy_object_retains_a_day_at_coarser_steps() {
        // Rounds are not aligned with the steps. The value counts the rounds.
        let time = |round: u64| round * 5000 + 1234;
        let last = 20_000;
        let mut series = Series::default();
        for round in 1..=last {
            series.add(time(round), &[round], usize::MAX);
            assert!(series.points.len() <= POINTS_MAX, "round {round}");
        }
        let rounds = VecDeque::from([time(last - 1), time(last)]);
        for (age_ms, step_ms) in [(600_000, 5000), (3_600_000, 60_000), (86_400_000, 600_000)] {
            let range = Some(Range { age_ms, step_ms, with_oldest: false });
            let details =
                leveret_api::to_json(&History::new(&rounds, Some(&series)).details(0, range));
            let samples = details["samples"].as_array().unwrap();
            assert_eq!(samples.len() as u64, age_ms / step_ms + 1);
            for sample in samples {
                let at = sample["timestamp"].as_u64().unwrap();
                assert_eq!(sample["sample"], at / 5000 - 1, "step {step_ms}");
                assert!(at >= series.since);
            }
        }
        assert!(time(last) - series.since <= AGE_MAX_MS + 600_000);
    }
}
