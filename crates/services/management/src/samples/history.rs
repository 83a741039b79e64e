//! Computes rates and sample lists from one object's history, in RabbitMQ's format.

use super::Series;
use leveret_api::{Details, OldestSample, Sample};
use std::collections::VecDeque;

/// Maximum number of samples per value in a response. This exceeds the number retained, to allow
/// finer steps.
const SAMPLES_SHOWN_MAX: u64 = 1000;

/// The requested samples: how far back and at what interval, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) age_ms: u64,
    pub(crate) step_ms: u64,
    /// Whether to report the time of the oldest measurement.
    pub(crate) with_oldest: bool,
}

/// The retained samples of one object.
pub(crate) struct History<'a> {
    rounds: &'a VecDeque<u64>,
    series: Option<&'a Series>,
}

impl<'a> History<'a> {
    pub(super) fn new(rounds: &'a VecDeque<u64>, series: Option<&'a Series>) -> Self {
        Self { rounds, series }
    }

    /// Returns the `*_details` object of the value at `index`: its rate, and its samples if `range`
    /// is given.
    pub(crate) fn details(&self, index: usize, range: Option<Range>) -> Details {
        let mut details = Details { rate: self.rate(index), ..Details::default() };
        if let Some(range) = range {
            self.insert_samples(index, range, &mut details);
        }
        details
    }

    /// Returns the change per second between the last two rounds.
    fn rate(&self, index: usize) -> f64 {
        let mut rounds = self.rounds.iter().rev();
        let (Some(&last), Some(&before)) = (rounds.next(), rounds.next()) else { return 0.0 };
        match (self.at(last, index), self.at(before, index)) {
            (Some(now), Some(then)) => per_second(now, then, last - before),
            _ => 0.0,
        }
    }

    /// Returns the value at `time`, or `None` before the object's first sample.
    fn at(&self, time: u64, index: usize) -> Option<u64> {
        let points = &self.series?.points;
        let after = points.partition_point(|point| point.at <= time);
        Some(points.get(after.checked_sub(1)?)?.values.get(index))
    }

    // rabbitmq: rabbit_mgmt_stats format_range: the newest sample first, at multiples of the step
    fn insert_samples(&self, index: usize, range: Range, details: &mut Details) {
        let Some(&last) = self.rounds.back() else { return };
        let newest = last - last % range.step_ms;
        let count = (range.age_ms / range.step_ms).min(SAMPLES_SHOWN_MAX);
        let times = (0..=count).map_while(|n| newest.checked_sub(n * range.step_ms));
        let sample =
            |timestamp| Sample { sample: self.at(timestamp, index).unwrap_or(0), timestamp };
        details.samples = Some(times.map(sample).collect());
        set_averages(details);
        if range.with_oldest {
            // Older samples are padding. The time is in a `timestamp` field, which older nodes do
            // not sum when they merge responses.
            let oldest = self.series.map_or(last, |series| series.since);
            details.leveret_oldest = Some(OldestSample { timestamp: oldest });
        }
    }
}

/// Computes the averages from the samples.
pub(super) fn set_averages(details: &mut Details) {
    let Some(samples) = &details.samples else { return };
    let sum: f64 = samples.iter().map(|it| it.sample as f64).sum();
    details.avg = Some(sum / samples.len().max(1) as f64);
    if let (Some(now), Some(then)) = (samples.first(), samples.last()) {
        details.avg_rate =
            Some(per_second(now.sample, then.sample, now.timestamp - then.timestamp));
    }
}

/// Returns a rate, which is negative if a queue length has fallen.
fn per_second(now: u64, then: u64, ms: u64) -> f64 {
    if ms == 0 { 0.0 } else { (now as f64 - then as f64) * 1000.0 / ms as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::Point;
    use crate::samples::Values;
    use leveret_api::to_json;
    use serde_json::json;

    fn history(points: &[(u64, u64)]) -> (VecDeque<u64>, Series) {
        let rounds = (1..=4).map(|n| n * 5000).collect();
        let point = |(at, value): &(u64, u64)| Point { at: *at, values: Values::new(&[*value]) };
        (rounds, Series { points: points.iter().map(point).collect(), ..Series::default() })
    }

    #[test]
    fn rate_uses_last_two_rounds() {
        for (points, rate) in [
            (&[(5000, 0), (20_000, 50)][..], 10.0),
            (&[(5000, 0), (15_000, 50)], 0.0),
            (&[(5000, 100), (20_000, 50)], -10.0),
            (&[(20_000, 50)], 0.0),
            (&[], 0.0),
        ] {
            let (rounds, series) = history(points);
            let history = History::new(&rounds, Some(&series));
            assert_eq!(to_json(&history.details(0, None)), json!({"rate": rate}));
        }
    }

    #[test]
    fn samples_are_the_values_at_multiples_of_the_step() {
        let (rounds, series) = history(&[(5000, 10), (20_000, 40)]);
        let range = Some(Range { age_ms: 10_000, step_ms: 10_000, with_oldest: false });
        let details = to_json(&History::new(&rounds, Some(&series)).details(0, range));
        let samples =
            json!([{"sample": 40, "timestamp": 20_000}, {"sample": 10, "timestamp": 10_000}]);
        assert_eq!(details["samples"], samples);
        assert_eq!(details["avg"], json!(25.0));
        assert_eq!(details["avg_rate"], json!(3.0));
    }
}
