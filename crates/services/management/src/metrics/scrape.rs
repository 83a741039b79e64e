//! Builds the response to one scrape from collectors.
//!
//! Series are encoded and passed on as soon as they are added. A per-object scrape of 10,000 queues
//! has about 300,000 of them.

use super::collector::{HistogramCollector, Labels, ValueCollector, labels};
use super::compat;
use super::definition::{Kind, Metric};
use leveret_model::view::Distribution;
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use std::collections::HashSet;

/// The most series that are encoded together.
const SERIES_PER_STEP: usize = 1024;

/// A scrape response under construction.
pub(super) struct Scrape<'a> {
    /// The prefix for RabbitMQ's metric names, which depends on the endpoint.
    prefix: &'static str,
    sink: &'a mut dyn FnMut(&str),
    /// The families added so far. A family may appear only once, so the first one wins.
    seen: HashSet<String>,
}

impl<'a> Scrape<'a> {
    pub(super) fn new(prefix: &'static str, sink: &'a mut dyn FnMut(&str)) -> Self {
        Self { prefix, sink, seen: HashSet::new() }
    }

    /// Encodes the families of `collector`, except those that were already added.
    pub(super) fn add(&mut self, collector: &dyn Collector) {
        for family in collector.collect() {
            if self.seen.insert(family.name().to_owned()) {
                (self.sink)(&encode(family));
            }
        }
    }

    /// Adds `metrics` for one object, without labels.
    pub(super) fn object<T>(&mut self, metrics: &[Metric<T>], object: &T) {
        self.objects(metrics, std::slice::from_ref(object), None);
    }

    /// Adds `metrics` with one series per object. Without `labels`, adds their sum instead.
    pub(super) fn objects<T>(
        &mut self,
        metrics: &[Metric<T>],
        objects: &[T],
        labels: Option<&[Labels]>,
    ) {
        for metric in metrics {
            let Metric { kind, name, help, .. } = *metric;
            let values = objects.iter().map(|object| metric.value(object));
            match labels {
                Some(labels) => self.family(kind, name, help, labels.iter().cloned().zip(values)),
                // `sum` returns -0.0 for an empty iterator, which is encoded as "-0".
                None => self.value(kind, name, help, values.fold(0.0, |sum, value| sum + value)),
            }
        }
    }

    /// Adds a metric with a single series and no labels.
    pub(super) fn value(&mut self, kind: Kind, name: &str, help: &str, value: f64) {
        self.family(kind, name, help, std::iter::once((Labels::new(), value)));
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.value(Kind::Gauge, name, help, value as f64);
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.value(Kind::Counter, name, help, value as f64);
    }

    /// Adds a counter with one series per value of `label`.
    pub(super) fn counters(&mut self, name: &str, help: &str, label: &str, counts: &[(&str, u64)]) {
        let series = counts.iter().map(|(value, count)| (labels(&[(label, value)]), *count));
        self.series(Kind::Counter, name, help, series);
    }

    /// Adds a metric with the given series.
    pub(super) fn series(
        &mut self,
        kind: Kind,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels, u64)>,
    ) {
        let series = series.into_iter().map(|(labels, value)| (labels, value as f64));
        self.family(kind, name, help, series);
    }

    /// Adds a histogram whose buckets the broker has already counted.
    pub(super) fn histogram(&mut self, name: &str, help: &str, labels: Labels, of: &Distribution) {
        self.histograms(name, help, &[(labels, of)]);
    }

    /// Like [`Self::histogram`], with several series.
    pub(super) fn histograms(
        &mut self,
        name: &str,
        help: &str,
        series: &[(Labels, &Distribution)],
    ) {
        self.add_valid(HistogramCollector::new(self.full_name(name), help, series));
    }

    /// Adds a family, of which only [`SERIES_PER_STEP`] series are in memory at a time.
    pub(super) fn family(
        &mut self,
        kind: Kind,
        name: &str,
        help: &str,
        mut series: impl Iterator<Item = (Labels, f64)>,
    ) {
        let name = self.full_name(name);
        if !self.seen.insert(name.clone()) {
            return;
        }
        // Each step repeats the lines `HELP` and `TYPE`.
        let mut n_repeated = 0;
        loop {
            let (labels, values): (Vec<_>, Vec<_>) = series.by_ref().take(SERIES_PER_STEP).unzip();
            let families = match ValueCollector::new(kind, name.clone(), help, &labels, &values) {
                Ok(collector) => collector.collect(),
                Err(error) => return tracing::error!(%error, "invalid metric definition"),
            };
            for text in families.into_iter().map(encode) {
                (self.sink)(text.splitn(n_repeated + 1, '\n').last().unwrap_or_default());
            }
            if values.len() < SERIES_PER_STEP {
                return;
            }
            n_repeated = 2;
        }
    }

    /// Adds a collector, or logs why its definition is invalid. The scrape continues either way.
    fn add_valid(&mut self, collector: prometheus::Result<impl Collector>) {
        match collector {
            Ok(collector) => self.add(&collector),
            Err(error) => tracing::error!(%error, "invalid metric definition"),
        }
    }

    /// Prepends the endpoint's prefix, unless the name already has a namespace.
    fn full_name(&self, name: &str) -> String {
        let has_namespace = name.starts_with("leveret_") || name.starts_with("rabbitmq_");
        if has_namespace { name.to_owned() } else { format!("{}{name}", self.prefix) }
    }
}

fn encode(family: MetricFamily) -> String {
    let mut text = String::new();
    if let Err(error) = compat::encode(family, &mut text) {
        tracing::error!(%error, "cannot encode metric family");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: [Metric<u64>; 1] = [Metric::gauge("length", "Length", |n| *n)];
    const LENGTH_HEADER: &str = "# HELP rabbitmq_length Length\n# TYPE rabbitmq_length gauge\n";

    fn encoded(fill: impl FnOnce(&mut Scrape<'_>)) -> String {
        let mut text = String::new();
        fill(&mut Scrape::new("rabbitmq_", &mut |part| text.push_str(part)));
        text
    }

    #[test]
    fn long_family_has_one_header() {
        for n in [SERIES_PER_STEP, 2 * SERIES_PER_STEP + 1] {
            let labels = vec![Labels::new(); n];
            let text = encoded(|scrape| scrape.objects(&LENGTH, &vec![1; n], Some(&labels)));
            assert_eq!(text, LENGTH_HEADER.to_owned() + &"rabbitmq_length 1\n".repeat(n));
        }
    }

    #[test]
    fn family_without_series_is_still_declared() {
        assert_eq!(encoded(|scrape| scrape.objects(&LENGTH, &[], Some(&[]))), LENGTH_HEADER);
    }

    #[test]
    fn sums_are_plain_integers() {
        for (objects, sum) in [(&[][..], "0"), (&[1 << 52, 1], "4503599627370497")] {
            let text = encoded(|scrape| scrape.objects(&LENGTH, objects, None));
            assert_eq!(text, format!("{LENGTH_HEADER}rabbitmq_length {sum}\n"));
        }
    }

    #[test]
    fn labels_keep_their_order_and_are_escaped() {
        let labels = [labels(&[("vhost", "/"), ("queue", "a\"b\\c\nü")])];
        let text = encoded(|scrape| scrape.objects(&LENGTH, &[3], Some(&labels)));
        let series = r#"rabbitmq_length{vhost="/",queue="a\"b\\c\nü"} 3"#;
        assert_eq!(text, format!("{LENGTH_HEADER}{series}\n"));
    }

    #[test]
    fn untyped_metric_keeps_its_type() {
        let text = encoded(|scrape| scrape.value(Kind::Untyped, "alarm", "A gauge", 1.0));
        let expected =
            "# HELP rabbitmq_alarm A gauge\n# TYPE rabbitmq_alarm untyped\nrabbitmq_alarm 1\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn repeated_or_invalid_family_is_skipped() {
        let text = encoded(|scrape| {
            scrape.gauge("not a name", "Invalid", 0);
            scrape.object(&LENGTH, &1);
            scrape.object(&LENGTH, &2);
        });
        assert_eq!(text, format!("{LENGTH_HEADER}rabbitmq_length 1\n"));
    }

    #[test]
    fn only_message_sizes_use_erlang_notation_for_bounds() {
        let sizes = Distribution { buckets: vec![(1e2, 1), (1e6, 2)], count: 3, sum: 7.0 };
        let text = encoded(|scrape| {
            scrape.histogram("message_size_bytes", "Sizes", Labels::new(), &sizes);
            scrape.histogram("leveret_bytes", "Sizes", Labels::new(), &sizes);
        });
        for line in [
            "# TYPE rabbitmq_message_size_bytes histogram",
            "rabbitmq_message_size_bytes_bucket{le=\"100.0\"} 1",
            "rabbitmq_message_size_bytes_bucket{le=\"1e+06\"} 2",
            "rabbitmq_message_size_bytes_bucket{le=\"+Inf\"} 3",
            "rabbitmq_message_size_bytes_sum 7",
            "leveret_bytes_bucket{le=\"1000000\"} 2",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
