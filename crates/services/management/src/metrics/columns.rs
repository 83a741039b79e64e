//! [`Columns`]: the values of some metrics for many objects, from one look at each.
//!
//! A scrape writes one metric at a time, so it must keep the others meanwhile. Only values other
//! than 0 take memory, and labels are built as they are written.

use super::collector::Labels;
use super::definition::Metric;
use super::scrape::Scrape;

pub(super) struct Columns<T: 'static> {
    metrics: &'static [Metric<T>],
    /// For each metric, the numbers and values of the objects whose value is not 0, ascending.
    values: Vec<Vec<(usize, f64)>>,
    n_objects: usize,
}

impl<T> Columns<T> {
    pub(super) fn new(metrics: &'static [Metric<T>]) -> Self {
        Self { metrics, values: vec![Vec::new(); metrics.len()], n_objects: 0 }
    }

    /// Records the values of the next object.
    pub(super) fn push(&mut self, object: &T) {
        for (metric, column) in self.metrics.iter().zip(&mut self.values) {
            let value = metric.value(object);
            if value != 0.0 {
                column.push((self.n_objects, value));
            }
        }
        self.n_objects += 1;
    }

    /// Adds one series per object, with the `labels` of its number. Without them, adds the sums.
    pub(super) fn add_to(self, scrape: &mut Scrape<'_>, labels: Option<&dyn Fn(usize) -> Labels>) {
        for (metric, column) in self.metrics.iter().zip(self.values) {
            let Metric { kind, name, help, .. } = *metric;
            let Some(labels) = labels else {
                scrape.value(kind, name, help, column.iter().fold(0.0, |sum, it| sum + it.1));
                continue;
            };
            let mut column = column.into_iter().peekable();
            let series = (0..self.n_objects).map(|number| {
                let value = column.next_if(|(at, _)| *at == number).map_or(0.0, |(_, value)| value);
                (labels(number), value)
            });
            scrape.family(kind, name, help, series);
        }
    }
}
