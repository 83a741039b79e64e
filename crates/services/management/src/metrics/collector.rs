//! [`Collector`] implementations that expose the broker's own statistics to the `prometheus` crate.
//!
//! The broker keeps its counters and histogram buckets itself, so these collectors build protocol
//! values from a snapshot instead of updating a `GaugeVec` or `Histogram`. Each collector yields a
//! single metric family, which lets a scrape encode and free one family at a time.

use super::definition::Kind;
use leveret_model::view::Distribution;
use prometheus::core::{Collector, Desc};
use prometheus::proto::{self, LabelPair, MetricFamily, MetricType};
use std::collections::HashMap;

/// The labels of one series, in output order.
pub(super) type Labels = Vec<LabelPair>;

/// Builds labels from pairs of name and value.
pub(super) fn labels(pairs: &[(&str, &str)]) -> Labels {
    let label = |(name, value): &(&str, &str)| {
        let mut label = LabelPair::default();
        label.set_name((*name).to_owned());
        label.set_value((*value).to_owned());
        label
    };
    pairs.iter().map(label).collect()
}

/// Collects a family of counters or gauges. Series `n` has `labels[n]` and `values[n]`.
pub(super) struct ValueCollector<'a> {
    desc: Desc,
    kind: Kind,
    labels: &'a [Labels],
    values: &'a [f64],
}

impl<'a> ValueCollector<'a> {
    pub(super) fn new(
        kind: Kind,
        name: String,
        help: &str,
        labels: &'a [Labels],
        values: &'a [f64],
    ) -> prometheus::Result<Self> {
        let desc = describe(name, help, labels.first().map_or(&[], Vec::as_slice))?;
        Ok(Self { desc, kind, labels, values })
    }
}

impl Collector for ValueCollector<'_> {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let series = self.labels.iter().zip(self.values).map(|(labels, value)| {
            let mut series = proto::Metric::from_label(labels.clone());
            if self.kind == Kind::Counter {
                let mut counter = proto::Counter::default();
                counter.set_value(*value);
                series.set_counter(counter);
            } else {
                let mut gauge = proto::Gauge::default();
                gauge.set_value(*value);
                series.set_gauge(gauge);
            }
            series
        });
        let metric_type = match self.kind {
            Kind::Counter => MetricType::COUNTER,
            Kind::Gauge => MetricType::GAUGE,
            Kind::Untyped => MetricType::UNTYPED,
        };
        vec![family(&self.desc, metric_type, series.collect())]
    }
}

/// Collects a family with one histogram.
pub(super) struct HistogramCollector<'a> {
    desc: Desc,
    series: &'a [(Labels, &'a Distribution)],
}

impl<'a> HistogramCollector<'a> {
    pub(super) fn new(
        name: String,
        help: &str,
        series: &'a [(Labels, &'a Distribution)],
    ) -> prometheus::Result<Self> {
        let labels = series.first().map_or(&[][..], |(labels, _)| labels);
        Ok(Self { desc: describe(name, help, labels)?, series })
    }
}

impl Collector for HistogramCollector<'_> {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let series = self.series.iter().map(|(labels, of)| histogram_series(labels, of));
        vec![family(&self.desc, MetricType::HISTOGRAM, series.collect())]
    }
}

fn histogram_series(labels: &[LabelPair], distribution: &Distribution) -> proto::Metric {
    let buckets = distribution.buckets.iter().map(|(bound, count)| {
        let mut bucket = proto::Bucket::default();
        bucket.set_upper_bound(*bound);
        bucket.set_cumulative_count(*count);
        bucket
    });
    let mut histogram = proto::Histogram::default();
    histogram.set_bucket(buckets.collect());
    histogram.set_sample_count(distribution.count);
    histogram.set_sample_sum(distribution.sum);
    let mut series = proto::Metric::from_label(labels.to_vec());
    series.set_histogram(histogram);
    series
}

/// Builds a descriptor, which validates the metric name, the help text and the label names.
fn describe(name: String, help: &str, labels: &[LabelPair]) -> prometheus::Result<Desc> {
    let label_names = labels.iter().map(|label| label.name().to_owned()).collect();
    Desc::new(name, help.to_owned(), label_names, HashMap::new())
}

fn family(desc: &Desc, metric_type: MetricType, series: Vec<proto::Metric>) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name(desc.fq_name.clone());
    family.set_help(desc.help.clone());
    family.set_field_type(metric_type);
    family.set_metric(series);
    family
}
