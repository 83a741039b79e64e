//! Static metric definitions, from which the other modules build their tables.

/// The type of a metric with one value per series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    /// Used only where RabbitMQ exports the metric as untyped.
    Untyped,
}

/// A metric's name, type and help text, and a function that reads its value from a `T`.
pub(super) struct Metric<T> {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) help: &'static str,
    read: Read<T>,
}

enum Read<T> {
    Integer(fn(&T) -> u64),
    Float(fn(&T) -> f64),
}

impl<T> Metric<T> {
    /// Defines an integer counter.
    pub(super) const fn counter(
        name: &'static str,
        help: &'static str,
        read: fn(&T) -> u64,
    ) -> Self {
        Self { name, kind: Kind::Counter, help, read: Read::Integer(read) }
    }

    /// Defines an integer gauge.
    pub(super) const fn gauge(name: &'static str, help: &'static str, read: fn(&T) -> u64) -> Self {
        Self { name, kind: Kind::Gauge, help, read: Read::Integer(read) }
    }

    /// Defines a floating-point metric.
    pub(super) const fn float(
        kind: Kind,
        name: &'static str,
        help: &'static str,
        read: fn(&T) -> f64,
    ) -> Self {
        Self { name, kind, help, read: Read::Float(read) }
    }

    /// Returns the metric's value for `object`.
    pub(super) fn value(&self, object: &T) -> f64 {
        match self.read {
            Read::Integer(read) => read(object) as f64,
            Read::Float(read) => read(object),
        }
    }
}
