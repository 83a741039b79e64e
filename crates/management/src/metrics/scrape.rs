//! A page of figures in the text format of Prometheus. Written by hand: the library has no figures without a type, of
//! which RabbitMQ has some, and ten thousand queues are some hundred thousand lines, each of them written once.

use leveret_engine::view::Distribution;
use prometheus::TextEncoder;
use prometheus::core::Collector as _;
use prometheus::process_collector::ProcessCollector;
use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt::{Display, Write as _};
use std::ops::Add;

/// What RabbitMQ has no figure for begins with this.
const OWN: &str = "leveret_";

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
    Untyped,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
            Self::Untyped => "untyped",
        }
    }
}

/// One figure of an object: how it is called, and how it is read.
pub(super) struct Metric<T> {
    name: &'static str,
    kind: Kind,
    help: &'static str,
    read: Read<T>,
}

enum Read<T> {
    Whole(fn(&T) -> u64),
    Fraction(fn(&T) -> f64),
}

impl<T> Metric<T> {
    /// A number that only goes up.
    pub(super) const fn counter(
        name: &'static str,
        help: &'static str,
        read: fn(&T) -> u64,
    ) -> Self {
        Self { name, kind: Kind::Counter, help, read: Read::Whole(read) }
    }

    pub(super) const fn gauge(name: &'static str, help: &'static str, read: fn(&T) -> u64) -> Self {
        Self { name, kind: Kind::Gauge, help, read: Read::Whole(read) }
    }

    /// A number that need not be whole.
    pub(super) const fn fraction(
        kind: Kind,
        name: &'static str,
        help: &'static str,
        read: fn(&T) -> f64,
    ) -> Self {
        Self { name, kind, help, read: Read::Fraction(read) }
    }
}

pub(super) struct Scrape {
    /// What RabbitMQ's names begin with.
    prefix: &'static str,
    text: String,
    /// The names that are on the page: some figures belong to several families and are told once.
    seen: HashSet<String>,
}

impl Scrape {
    pub(super) fn new(prefix: &'static str) -> Self {
        Self { prefix, text: String::new(), seen: HashSet::new() }
    }

    /// What the system says of the process, under the names that every exporter uses.
    pub(super) fn process(&mut self) {
        let groups = ProcessCollector::for_self().collect();
        match TextEncoder::new().encode_to_string(&groups) {
            Ok(text) => self.text.push_str(&text),
            Err(error) => tracing::error!(%error, "the figures of the process cannot be shown"),
        }
    }

    /// Figures of one object.
    pub(super) fn of<T>(&mut self, figures: &[Metric<T>], object: &T) {
        self.put(figures, std::slice::from_ref(object), None);
    }

    /// Figures of objects: of each with its labels, or else their sums.
    pub(super) fn put<T>(
        &mut self,
        figures: &[Metric<T>],
        objects: &[T],
        labels: Option<&[String]>,
    ) {
        for figure in figures {
            if !self.head(figure.kind, figure.name, figure.help) {
                continue;
            }
            match figure.read {
                Read::Whole(read) => self.values(figure.name, objects.iter().map(read), labels),
                Read::Fraction(read) => self.values(figure.name, objects.iter().map(read), labels),
            }
        }
    }

    /// A line for each value, or one for their sum.
    fn values<N: Add<Output = N> + Default + Display>(
        &mut self,
        name: &str,
        values: impl Iterator<Item = N>,
        labels: Option<&[String]>,
    ) {
        let Some(labels) = labels else {
            return self.line(name, "", values.fold(N::default(), N::add));
        };
        values.zip(labels).for_each(|(value, labels)| self.line(name, labels, value));
    }

    /// A figure by itself.
    pub(super) fn one(&mut self, kind: Kind, name: &str, help: &str, value: impl Display) {
        self.lines(kind, name, help, [(String::new(), value)]);
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.one(Kind::Gauge, name, help, value);
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.one(Kind::Counter, name, help, value);
    }

    /// One counter for each value of a label.
    pub(super) fn counters(&mut self, name: &str, help: &str, label: &str, counts: &[(&str, u64)]) {
        let lines = counts.iter().map(|(value, count)| (labels(&[(label, value)]), count));
        self.lines(Kind::Counter, name, help, lines);
    }

    /// A figure with its labels and values.
    pub(super) fn lines(
        &mut self,
        kind: Kind,
        name: &str,
        help: &str,
        lines: impl IntoIterator<Item = (String, impl Display)>,
    ) {
        if self.head(kind, name, help) {
            lines.into_iter().for_each(|(labels, value)| self.line(name, &labels, value));
        }
    }

    /// Values in buckets that somebody else counted.
    pub(super) fn histogram(&mut self, name: &str, help: &str, values: &Distribution) {
        let bucket = |(bound, below): &(f64, u64)| (bound.to_string(), *below);
        let buckets: Vec<_> = values.buckets.iter().map(bucket).collect();
        self.buckets(name, help, &[], &buckets, (values.count, values.sum));
    }

    /// How large messages are.
    pub(super) fn message_sizes(&mut self, help: &str, protocol: &str, sizes: &[u64], sum: u64) {
        // RabbitMQ's dashboard compares bounds as texts, in Erlang's form.
        const BOUNDS: [&str; 8] =
            ["100.0", "1000.0", "10000.0", "100000.0", "1e+06", "1e+07", "5e+07", "1e+08"];
        let mut below = 0;
        let buckets = BOUNDS.iter().zip(sizes).map(|(bound, n)| {
            below += n;
            ((*bound).to_owned(), below)
        });
        let buckets: Vec<_> = buckets.collect();
        let count = sizes.iter().sum();
        let labels = [("protocol", protocol)];
        self.buckets("message_size_bytes", help, &labels, &buckets, (count, sum as f64));
    }

    /// A histogram: upper bounds with how much is at or below each, then the count and the sum of all.
    fn buckets(
        &mut self,
        name: &str,
        help: &str,
        own: &[(&str, &str)],
        buckets: &[(String, u64)],
        (count, sum): (u64, f64),
    ) {
        if !self.head(Kind::Histogram, name, help) {
            return;
        }
        let rest = ("+Inf".to_owned(), count);
        for (bound, below) in buckets.iter().chain([&rest]) {
            let labels = labels(&[own, &[("le", bound.as_str())]].concat());
            self.line(&format!("{name}_bucket"), &labels, below);
        }
        self.line(&format!("{name}_sum"), &labels(own), sum);
        self.line(&format!("{name}_count"), &labels(own), count);
    }

    /// Begins a figure; `false` if it is on the page already.
    fn head(&mut self, kind: Kind, name: &str, help: &str) -> bool {
        let (prefix, kind) = (self.prefix_of(name), kind.name());
        if !self.seen.insert(name.to_owned()) {
            return false;
        }
        let _infallible =
            writeln!(self.text, "# HELP {prefix}{name} {help}\n# TYPE {prefix}{name} {kind}");
        true
    }

    fn line(&mut self, name: &str, labels: &str, value: impl Display) {
        for part in [self.prefix_of(name), name, labels, " "] {
            self.text.push_str(part);
        }
        let _infallible = writeln!(self.text, "{value}");
    }

    /// RabbitMQ's names have a prefix that depends on the page; our own, and those that are given in full, have none.
    fn prefix_of(&self, name: &str) -> &'static str {
        if name.starts_with(OWN) || name.starts_with("rabbitmq_") { "" } else { self.prefix }
    }

    pub(super) fn text(self) -> String {
        self.text
    }
}

/// Labels as they stand behind a name; nothing if there are none.
pub(super) fn labels(labels: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (at, (name, value)) in labels.iter().enumerate() {
        text.push(if at == 0 { '{' } else { ',' });
        text.push_str(name);
        text.push_str("=\"");
        text.push_str(&escaped(value));
        text.push('"');
    }
    if !labels.is_empty() {
        text.push('}');
    }
    text
}

/// The value of a label.
fn escaped(value: &str) -> Cow<'_, str> {
    if !value.contains(['\\', '"', '\n']) {
        return Cow::Borrowed(value);
    }
    Cow::Owned(value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}
