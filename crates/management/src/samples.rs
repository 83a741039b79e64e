//! Keeps recent samples of counters and queue lengths, from which rates are computed.
//!
//! All objects are sampled in one round every few seconds. Memory is bounded, and there is no
//! per-message cost.

mod history;

pub(crate) use history::{History, Range};

use crate::counters::{self, Lengths};
use leveret_engine::view::{LinkId, LinkState};
use leveret_engine::view::{NodeView, QueueMetrics, Registry};
use leveret_engine::{ChannelKey, ConnectionId, QueueId, Timestamp};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The interval between sampling rounds, equal to RabbitMQ's default statistics interval.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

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

/// Maximum number of samples across all objects, at about 150 bytes each. With many objects, each
/// retains less than a day; the node's totals always do. An idle object needs only one sample.
const SAMPLES_MAX: usize = 200_000;

/// Maximum number of objects sampled; the rest have no rates. Two samples of each take about 30
/// MiB.
const OBJECTS_MAX: usize = 100_000;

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
    values: Box<[u64]>,
}

impl Samples {
    /// Samples every object once. Locks each queue briefly, so call it on a thread that may block.
    pub fn take(&self, registry: &dyn Registry, node: &dyn NodeView, now: Timestamp) {
        let rows = read_all(registry, node);
        let mut retained = self.lock();
        let Retained { rounds, series } = &mut *retained;
        rounds.push_back(now.0);
        let per_object = (SAMPLES_MAX / rows.len().max(1)).clamp(2, POINTS_MAX);
        while rounds.len() > ROUNDS_MAX {
            rounds.pop_front();
        }
        for row in rows {
            let points_max = if row.subject == Subject::Node { POINTS_MAX } else { per_object };
            let series = series.entry(row.subject).or_default();
            series.update_capacity(row.delivers_at_once);
            series.add(now.0, row.values, points_max);
        }
        series.retain(|_, series| series.seen == now.0);
    }

    /// Discards all samples.
    pub(crate) fn reset(&self) {
        *self.lock() = Retained::default();
    }

    /// Returns when the object's values last changed, or `None` if it has not been sampled yet.
    pub(crate) fn idle_since(&self, subject: &Subject) -> Option<Timestamp> {
        self.lock().series.get(subject)?.points.back().map(|point| Timestamp(point.at))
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

/// An object's values in the current round.
struct Row {
    subject: Subject,
    values: Box<[u64]>,
    /// For a queue, whether a new message would be delivered immediately.
    delivers_at_once: bool,
}

impl Row {
    fn new(subject: Subject, values: Box<[u64]>) -> Self {
        let values = if values.iter().all(|value| *value == 0) { Box::default() } else { values };
        Self { subject, values, delivers_at_once: false }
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

    fn add(&mut self, at: u64, values: Box<[u64]>, per_object: usize) {
        self.seen = at;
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
            self.points.pop_front();
            // Backdate the oldest sample, so that charts do not show a jump from zero.
            if let Some(oldest) = self.points.front_mut() {
                self.since = std::mem::take(&mut oldest.at);
            }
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

/// Reads the current values of up to [`OBJECTS_MAX`] objects.
fn read_all(registry: &dyn Registry, node: &dyn NodeView) -> Vec<Row> {
    let values = counters::of_node(&registry.totals(), node);
    let mut rows = vec![Row::new(Subject::Node, values)];
    read_queues(registry, &mut rows);
    for connection in registry.connections() {
        let values = counters::of_connection(&connection);
        rows.push(Row::new(Subject::Connection(connection.id), values));
    }
    for channel in registry.channels() {
        rows.push(Row::new(Subject::Channel(channel.key), counters::of_channel(&channel)));
    }
    for totals in registry.exchange_totals() {
        let values = Box::new(counters::passed(&totals));
        rows.push(Row::new(Subject::Exchange(totals.vhost, totals.exchange), values));
    }
    rows.truncate(OBJECTS_MAX);
    rows
}

/// Appends a row for each queue, and one for each vhost with the total length of its queues.
fn read_queues(registry: &dyn Registry, rows: &mut Vec<Row>) {
    let mut vhosts: Vec<(Arc<str>, Vec<QueueId>)> = Vec::new();
    let mut room = OBJECTS_MAX;
    registry.with_topology(&mut |topology| {
        for vhost in topology.vhosts() {
            let queues: Vec<_> = vhost.queues().map(|queue| queue.id).take(room).collect();
            room -= queues.len();
            vhosts.push((vhost.info().name.clone(), queues));
        }
    });
    let totals = registry.vhost_totals();
    // Reserve once: memory freed by repeated growth would stay resident until the next round.
    rows.reserve((OBJECTS_MAX - room).next_power_of_two());
    for (vhost, queues) in vhosts {
        let mut lengths = Lengths::default();
        for id in queues {
            let Some(stats) = registry.queue_figures(id) else { continue };
            lengths.add(&stats.counts);
            rows.push(Row {
                delivers_at_once: stats.delivers_at_once,
                ..Row::new(Subject::Queue(id), counters::of_queue(&stats))
            });
        }
        let totals = totals.get(&vhost).copied().unwrap_or_default();
        rows.push(Row::new(Subject::Vhost(vhost), counters::of_vhost(&totals, lengths)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(series: &mut Series, at: u64, value: u64) {
        series.add(at, Box::new([value]), 3);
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
        let retained: Vec<u64> = series.points.iter().map(|point| point.values[0]).collect();
        assert_eq!(retained, [197, 198, 199]);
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
            series.add(time(round), Box::new([round]), usize::MAX);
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
