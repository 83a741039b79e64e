//! The periods of all nodes for a week, and the charts that are computed from them.

use super::Record;
use super::period::{COARSE_MS, FINE_MS, Figures, Period, Row, peaks_by_name};
use crate::history::SAMPLE_INTERVAL;
use crate::sort;
use leveret_api::{BusyQueue, History, HistoryPoint};
use leveret_model::Timestamp;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The age at which periods of a minute are merged into those of ten, in milliseconds.
pub(super) const FINE_AGE_MAX_MS: u64 = 12 * 3_600_000;

/// The age at which a period is dropped: a week, and the longest step of its chart.
pub(super) const AGE_MAX_MS: u64 = 7 * 86_400_000 + 3_600_000;

/// The most periods of all nodes, which is a week of 16 nodes. Beyond it, the oldest are dropped.
pub(super) const PERIODS_MAX: usize = 28_000;

/// The number of points that a chart has by default, and at most. The step grows to fit.
const POINTS_DEFAULT: u64 = 200;
const POINTS_MAX: u64 = 1_100;

/// The most queues that a chart lists as the busiest.
const BUSIEST_MAX: usize = 10;

/// The longest time between two readings of a node, and until its peers have one, in milliseconds.
const READING_DELAY_MS: u64 = 3 * SAMPLE_INTERVAL.as_millis() as u64;

/// The messages that a chart counts.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    Totals,
    Vhosts(&'a [Arc<str>]),
    /// A queue, by vhost and name.
    Queue(&'a str, &'a str),
}

impl Scope<'_> {
    /// Returns whether the scope is limited to vhosts, and `vhost` is one of them.
    pub(crate) fn is_in(self, vhost: &str) -> bool {
        match self {
            Self::Totals => false,
            Self::Vhosts(names) => names.iter().any(|name| **name == *vhost),
            Self::Queue(own, _) => own == vhost,
        }
    }
}

/// The subject and the range of a chart. Times are Unix milliseconds.
pub(crate) struct ChartQuery<'a> {
    pub(crate) scope: Scope<'a>,
    /// The only node to count.
    pub(crate) node: Option<&'a str>,
    pub(crate) since: u64,
    pub(crate) until: u64,
    pub(crate) step_ms: Option<u64>,
    /// Periods that began earlier are left out, because they belong to a deleted vhost.
    pub(crate) visible_since: u64,
    /// Whether the caller may know the queues that a vhost had at a time.
    pub(crate) is_visible: &'a dyn Fn(&str, u64) -> bool,
}

/// The start of a period, whether it is coarse, and its node.
type Key = (u64, bool, Arc<str>);

/// The periods, each with the version of its last change.
#[derive(Default)]
pub(crate) struct Charts {
    periods: BTreeMap<Key, (u64, Arc<Period>)>,
    /// The names in the periods, so that each is in memory once.
    names: HashSet<Arc<str>>,
}

impl Charts {
    /// Returns the peaks within each step of the range.
    pub(crate) fn chart(&self, query: &ChartQuery<'_>, now: Timestamp) -> History {
        let until = query.until;
        let since = query.since.clamp(until.saturating_sub(AGE_MAX_MS), until);
        let unit_ms = if since < coarse_before(now) { COARSE_MS } else { FINE_MS };
        let wanted_ms = query.step_ms.unwrap_or((until - since) / POINTS_DEFAULT).min(AGE_MAX_MS);
        let step_ms = wanted_ms.max((until - since) / POINTS_MAX).max(1).next_multiple_of(unit_ms);
        let periods = self.between(since, until, query.node);
        let periods: Vec<_> = periods.filter(|it| it.first >= query.visible_since).collect();
        let mut steps = BTreeMap::<u64, Peak>::new();
        for slot in periods.chunk_by(|a, b| (a.start(), a.is_coarse) == (b.start(), b.is_coarse)) {
            let start = slot[0].start();
            let n_expected = slot.iter().map(|period| period.n_nodes).max().unwrap_or(1);
            let lacks_node = query.node.is_none() && slot.len() < n_expected;
            if lacks_node && now.since(Timestamp(start)) < READING_DELAY_MS {
                continue;
            }
            if let Some(peak) = Peak::of(slot, query.scope).lacking(lacks_node, query.scope) {
                let step = steps.entry(start - start % step_ms);
                step.and_modify(|known| known.raise(&peak)).or_insert(peak);
            }
        }
        let points = steps.into_iter().map(|(at, peak)| peak.to_point(at, query.scope)).collect();
        History { since, until, step: step_ms / 1000, points, busiest: busiest(&periods, query) }
    }

    /// Returns the peaks of the periods with a reading near `at` and before `end`.
    pub(crate) fn figures_at(
        &self,
        at: u64,
        end: u64,
        node: Option<&str>,
        scope: Scope<'_>,
    ) -> Option<Figures> {
        // A period may have begun so shortly before `end` that no sample falls into it.
        let near_ms = SAMPLE_INTERVAL.as_millis() as u64;
        let until = (at + near_ms).min(end.saturating_sub(1));
        let periods = self.between(at.saturating_sub(near_ms), until, node);
        periods.map(|it| Peak::of(&[it], scope).figures).reduce(|a, b| a.peaks(&b))
    }

    /// Returns the time of a node's latest reading.
    pub(crate) fn last_reading(&self, node: &str) -> Option<u64> {
        let mut periods = self.periods.values().rev().map(|(_, period)| period);
        periods.find(|period| *period.node == *node).map(|period| period.last)
    }

    /// Merges a period into the one that has its node and time.
    pub(super) fn insert(&mut self, period: &Period, version: u64) {
        let key = (period.start(), period.is_coarse, Arc::clone(&period.node));
        let (version, mut merged) = match self.periods.get(&key) {
            None => (version, period.clone()),
            Some((known_version, known)) => match known.merged(period) {
                merged if merged == **known => return,
                merged => (version.max(*known_version), merged),
            },
        };
        for Row(vhost, name, _) in merged.vhosts.rows.iter_mut().chain(&mut merged.queues.rows) {
            (*vhost, *name) = (self.intern(vhost), self.intern(name));
        }
        self.periods.insert(key, (version, Arc::new(merged)));
    }

    pub(super) fn changes_since(&self, version: u64) -> impl Iterator<Item = (u64, Record)> {
        let changed = self.periods.values().filter(move |(changed, _)| *changed > version);
        changed.map(|(version, period)| (*version, Record::Period(Arc::clone(period))))
    }

    /// Coarsens and drops old periods. Every node does so by itself, so this is not a change.
    pub(super) fn prune(&mut self, now: Timestamp) {
        let old = self.periods.keys().take_while(|key| key.0 < coarse_before(now));
        let fine: Vec<_> = old.filter(|key| !key.1).cloned().collect();
        let n_before = self.periods.len();
        for key in &fine {
            if let Some((version, period)) = self.periods.remove(key) {
                self.insert(&Period { is_coarse: true, ..Arc::unwrap_or_clone(period) }, version);
            }
        }
        while let Some(((start, ..), _)) = self.periods.first_key_value()
            && (now.since(Timestamp(*start)) > AGE_MAX_MS || self.periods.len() > PERIODS_MAX)
        {
            self.periods.pop_first();
        }
        if self.periods.len() < n_before {
            self.names.retain(|name| Arc::strong_count(name) > 1);
        }
    }

    /// Returns the periods with readings in a range, ordered by their keys.
    fn between(&self, since: u64, until: u64, node: Option<&str>) -> impl Iterator<Item = &Period> {
        let from: Key = (since - since % COARSE_MS, false, Arc::default());
        let periods = self.periods.range(from..).take_while(move |(key, _)| key.0 <= until);
        periods.map(|(_, (_, period))| &**period).filter(move |it| {
            it.first <= until && it.last >= since && node.is_none_or(|node| *it.node == *node)
        })
    }

    fn intern(&mut self, name: &Arc<str>) -> Arc<str> {
        if let Some(known) = self.names.get(name) {
            return Arc::clone(known);
        }
        // A copy, so that only periods count as its users.
        let own = Arc::<str>::from(&**name);
        self.names.insert(Arc::clone(&own));
        own
    }
}

/// Returns the time before which all periods are coarse.
fn coarse_before(now: Timestamp) -> u64 {
    now.0.saturating_sub(FINE_AGE_MAX_MS) / COARSE_MS * COARSE_MS
}

/// The figures of a scope over all nodes.
struct Peak {
    figures: Figures,
    is_partial: bool,
    connections: u64,
    memory_used: u64,
    disk_free: u64,
}

impl Peak {
    /// Combines the periods that the nodes have for the same time.
    fn of(slot: &[&Period], scope: Scope<'_>) -> Self {
        let mut figures = Figures::default();
        let mut is_partial = false;
        for period in slot {
            match scope {
                Scope::Totals => figures = figures.sums(&period.totals),
                Scope::Vhosts(names) => {
                    let rows = period.vhosts.rows.iter().filter(|row| names.contains(&row.0));
                    is_partial |= period.vhosts.is_cut && rows.clone().count() < names.len();
                    figures = rows.fold(figures, |sum, row| sum.sums(&row.2));
                }
                // A queue has one leader at a time, so a sum would count it twice when it moves.
                Scope::Queue(vhost, name) => {
                    let rows = period.queues.rows.iter();
                    let rows = rows.filter(|row| *row.0 == *vhost && *row.1 == *name);
                    is_partial |= period.queues.is_cut;
                    figures = rows.fold(figures, |peak, row| peak.peaks(&row.2));
                }
            }
        }
        if slot.len() > 1 && !matches!(scope, Scope::Queue(..)) {
            figures = figures.without_lengths(&counted_again(slot, scope));
        }
        Self {
            figures,
            is_partial,
            connections: slot.iter().map(|it| it.connections).sum(),
            memory_used: slot.iter().map(|it| it.memory_used).max().unwrap_or(0),
            disk_free: slot.iter().map(|it| it.disk_free).min().unwrap_or(0),
        }
    }

    /// Accounts for a missing node. Returns `None` if the missing figures may be all that there
    /// were, because a chart must not show 0 for them.
    fn lacking(self, lacks_node: bool, scope: Scope<'_>) -> Option<Self> {
        let is_partial = self.is_partial || lacks_node;
        if is_partial && self.figures.is_zero() {
            return None;
        }
        Some(Self { is_partial: is_partial && !matches!(scope, Scope::Queue(..)), ..self })
    }

    fn raise(&mut self, other: &Self) {
        self.figures = self.figures.peaks(&other.figures);
        self.is_partial |= other.is_partial;
        self.connections = self.connections.max(other.connections);
        self.memory_used = self.memory_used.max(other.memory_used);
        self.disk_free = self.disk_free.min(other.disk_free);
    }

    fn to_point(&self, timestamp: u64, scope: Scope<'_>) -> HistoryPoint {
        let of_nodes = |value| matches!(scope, Scope::Totals).then_some(value);
        HistoryPoint {
            timestamp,
            partial: self.is_partial,
            connections: of_nodes(self.connections),
            mem_used: of_nodes(self.memory_used),
            disk_free: of_nodes(self.disk_free),
            ..self.figures.to_point()
        }
    }
}

/// Returns what a sum over the nodes repeats of the queues that have moved between them.
fn counted_again(slot: &[&Period], scope: Scope<'_>) -> Figures {
    let rows = slot.iter().flat_map(|period| &period.queues.rows);
    let rows = rows.filter(|row| matches!(scope, Scope::Totals) || scope.is_in(&row.0));
    let sum = |sum: Figures, row: &Row| sum.sums(&row.2);
    let once = peaks_by_name(rows.clone()).iter().fold(Figures::default(), sum);
    rows.fold(Figures::default(), sum).without_lengths(&once)
}

fn busiest(periods: &[&Period], query: &ChartQuery<'_>) -> Vec<BusyQueue> {
    let is_wanted = |Row(vhost, name, _): &Row| match query.scope {
        Scope::Totals => true,
        Scope::Vhosts(names) => names.contains(vhost),
        Scope::Queue(wanted_vhost, wanted) => **vhost == *wanted_vhost && **name == *wanted,
    };
    let rows = periods.iter().flat_map(|period| {
        let rows = period.queues.rows.iter();
        rows.filter(move |row| is_wanted(row) && (query.is_visible)(&row.0, period.first))
    });
    let mut rows = peaks_by_name(rows);
    sort::by_key(&mut rows, |row| Reverse(row.2.load()));
    let to_api = |Row(vhost, name, figures): Row| {
        let HistoryPoint { messages_ready, messages_unacknowledged, publish, deliver_get, .. } =
            figures.to_point();
        let vhost = vhost.to_string();
        let name = name.to_string();
        BusyQueue { vhost, name, messages_ready, messages_unacknowledged, publish, deliver_get }
    };
    rows.into_iter().take(BUSIEST_MAX).map(to_api).collect()
}
