//! What counters and lengths were in the last minutes, from which rates are made. A round of looks
//! every few seconds over all objects, in bounded memory; a message costs nothing here.

mod history;

pub(crate) use history::{History, Range};

use crate::counters::{self, Lengths};
use leveret_engine::view::{NodeView, QueueFigures, Registry};
use leveret_engine::{ChannelKey, ConnectionId, QueueId, Timestamp};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often the server takes a round. RabbitMQ's default interval of statistics.
pub const ROUND_EVERY: Duration = Duration::from_secs(5);

/// Rounds kept: ten minutes, as RabbitMQ's policy `basic` keeps samples of five seconds, from the last multiple of five
/// seconds back, which is up to one round ago.
const ROUNDS_KEPT: usize = 122;

/// Samples kept of all objects together; about 150 bytes each. With more objects each keeps less than
/// ten minutes. An object at rest has one sample, however long it is at rest.
const SAMPLES_MAX: usize = 200_000;

/// Objects that are sampled. What is beyond has no rates; two samples of each are about 30 MiB.
const OBJECTS_MAX: usize = 100_000;

/// What has a history.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    /// The node: its messages, lengths and churn.
    Node,
    /// A queue: its messages and lengths.
    Queue(QueueId),
    /// A channel: its messages.
    Channel(ChannelKey),
    /// A connection: its bytes.
    Connection(ConnectionId),
    /// An exchange, by its vhost's name and its own: what passes through it.
    Exchange(Arc<str>, Arc<str>),
    /// A vhost, by its name: its messages, lengths and bytes.
    Vhost(Arc<str>),
}

/// The history of everything on this node.
#[derive(Default)]
pub struct Samples(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    /// When rounds were, in milliseconds, oldest first.
    rounds: VecDeque<u64>,
    series: HashMap<Subject, Series>,
}

/// The samples of one object: one for each round in which something had changed, oldest first.
#[derive(Default)]
struct Series {
    points: VecDeque<Point>,
    /// The last round in which the object was there.
    seen: u64,
    /// How often it could have handed out a message at once, if it is a queue.
    capacity: f64,
}

struct Point {
    at: u64,
    /// Empty if all are 0: most queues of a node may never have been used.
    values: Box<[u64]>,
}

impl Samples {
    /// Looks at everything once. Takes each queue's lock for a moment; for the server's timer, on a
    /// thread that may be busy.
    pub fn take(&self, registry: &dyn Registry, node: &dyn NodeView, now: Timestamp) {
        let rows = look(registry, node);
        let mut kept = self.lock();
        let Kept { rounds, series } = &mut *kept;
        rounds.push_back(now.0);
        let per_object = (SAMPLES_MAX / rows.len().max(1)).clamp(2, ROUNDS_KEPT);
        while rounds.len() > ROUNDS_KEPT {
            rounds.pop_front();
        }
        for row in rows {
            let series = series.entry(row.subject).or_default();
            series.note_capacity(row.delivers_at_once);
            series.add(now.0, row.values, per_object);
        }
        series.retain(|_, series| series.seen == now.0);
    }

    /// Forgets everything.
    pub(crate) fn reset(&self) {
        *self.lock() = Kept::default();
    }

    /// Since when nothing has changed in an object; `None` if nobody has looked at it yet.
    pub(crate) fn idle_since(&self, subject: &Subject) -> Option<Timestamp> {
        self.lock().series.get(subject)?.points.back().map(|point| Timestamp(point.at))
    }

    /// The part of the last rounds in which a queue could have handed out a message at once, later ones counting more; if
    /// nobody has looked at it yet, whether it could now. 0 without consumers.
    pub(crate) fn capacity(&self, queue: QueueId, figures: &QueueFigures) -> f64 {
        if figures.counts.consumers == 0 {
            return 0.0;
        }
        let now = if figures.delivers_at_once { 1.0 } else { 0.0 };
        self.lock().series.get(&Subject::Queue(queue)).map_or(now, |series| series.capacity)
    }

    /// Runs `f` with the history of an object; quick, since the next round waits for it.
    pub(crate) fn with<R>(&self, subject: &Subject, f: impl FnOnce(&History<'_>) -> R) -> R {
        let kept = self.lock();
        let points = kept.series.get(subject).map(|series| &series.points);
        f(&History::new(&kept.rounds, points))
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        // Whoever panicked in it left whole samples behind.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An object as a round finds it.
struct Row {
    subject: Subject,
    values: Box<[u64]>,
    /// Of a queue: whether a message would be handed out at once.
    delivers_at_once: bool,
}

impl Row {
    fn new(subject: Subject, values: Box<[u64]>) -> Self {
        let values = if values.iter().all(|value| *value == 0) { Box::default() } else { values };
        Self { subject, values, delivers_at_once: false }
    }
}

/// What the last round counts in a queue's capacity.
const CAPACITY_WEIGHT: f64 = 0.3;

impl Series {
    fn note_capacity(&mut self, delivers_at_once: bool) {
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
        }
        self.points.push_back(Point { at, values });
        while self.points.len() > per_object {
            self.points.pop_front();
            // What was before is not known any more: no chart is to show a leap from zero.
            if let Some(oldest) = self.points.front_mut() {
                oldest.at = 0;
            }
        }
    }
}

/// Every object and its values now, at most as many as are sampled: what is beyond is not looked at.
fn look(registry: &dyn Registry, node: &dyn NodeView) -> Vec<Row> {
    let values = counters::of_node(&registry.totals(), node);
    let mut rows = vec![Row::new(Subject::Node, values)];
    look_at_queues(registry, &mut rows);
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

/// Adds the queues, and the vhosts with what their queues hold together.
fn look_at_queues(registry: &dyn Registry, rows: &mut Vec<Row>) {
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
    // At once: what growing leaves behind stays resident until the next round.
    rows.reserve((OBJECTS_MAX - room).next_power_of_two());
    for (vhost, queues) in vhosts {
        let mut lengths = Lengths::default();
        for id in queues {
            let Some(figures) = registry.queue_figures(id) else { continue };
            lengths.add(&figures.counts);
            rows.push(Row {
                delivers_at_once: figures.delivers_at_once,
                ..Row::new(Subject::Queue(id), counters::of_queue(&figures))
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
    fn an_object_at_rest_has_one_sample_and_a_busy_one_no_more_than_allowed() {
        let mut series = Series::default();
        for at in 0..100 {
            add(&mut series, at, 7);
        }
        assert_eq!(series.points.len(), 1);
        for at in 100..200 {
            add(&mut series, at, at);
        }
        let kept: Vec<u64> = series.points.iter().map(|point| point.values[0]).collect();
        assert_eq!(kept, [197, 198, 199]);
    }

    #[test]
    fn what_is_not_known_any_more_is_no_leap_from_zero() {
        let mut series = Series::default();
        let rounds: VecDeque<u64> = (1..=9).map(|n| n * 5000).collect();
        rounds.iter().for_each(|at| add(&mut series, *at, 100 + at / 5000));
        let range = Some(Range { age_ms: 20_000, step_ms: 5000 });
        let details = History::new(&rounds, Some(&series.points)).details(0, range);
        let samples: Vec<_> = details["samples"].as_array().unwrap().iter().collect();
        let shown: Vec<_> = samples.iter().map(|sample| sample["sample"].as_u64()).collect();
        assert_eq!(shown, [109, 108, 107, 107, 107].map(Some));
    }
}
