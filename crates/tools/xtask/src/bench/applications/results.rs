//! The samples of the application loads, and their Markdown tables.

use anyhow::ensure;
use serde_json::Value;

use super::loads::{Load, Metric};
use crate::bench::report::Spread;
use crate::bench::runner::number;

/// The result of one run on one broker.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Sample {
    /// The value of the load's [`Metric`]; above zero.
    pub(super) value: f64,
    cpu: Option<Cpu>,
}

/// A broker's cost per message.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Cpu {
    user_us: f64,
    system_us: f64,
    switches: f64,
}

impl Sample {
    /// Reads a report of `leveret perf --json`.
    pub(super) fn of(metric: Metric, report: &Value) -> anyhow::Result<Self> {
        let value = match metric {
            Metric::Throughput => number(report, &["throughput"])?,
            Metric::Latency => number(report, &["latency_us", "p99"])?,
        };
        ensure!(value > 0.0, "no message got through: {report}");
        let field = |key| number(report, &["broker_cpu", key]);
        let cpu = if report["broker_cpu"].is_null() {
            None
        } else {
            let switches = field("context_switches")?;
            Some(Cpu { user_us: field("user_us")?, system_us: field("system_us")?, switches })
        };
        Ok(Self { value, cpu })
    }
}

/// The samples of one load.
pub(super) struct Row {
    pub(super) load: &'static Load,
    /// For each round, the sample of each broker that ran the load.
    pub(super) rounds: Vec<Vec<Option<Sample>>>,
}

impl Row {
    /// Returns a broker's median result.
    pub(super) fn value(&self, broker: usize) -> Option<f64> {
        self.spread(|round| Some(round[broker]?.value)).map(|spread| spread.median())
    }

    /// Returns how many times better leveret was than a broker, round by round.
    fn ratio(&self, broker: usize) -> Option<Spread> {
        self.spread(|round| {
            let ratio = round[0]?.value / round[broker]?.value;
            Some(if self.load.metric == Metric::Latency { ratio.recip() } else { ratio })
        })
    }

    fn cpu(&self, broker: usize) -> Option<String> {
        let median = |field: fn(Cpu) -> f64| {
            self.spread(|round| round[broker]?.cpu.map(field)).map(|spread| spread.median())
        };
        let user = median(|cpu| cpu.user_us)?;
        let system = median(|cpu| cpu.system_us)?;
        let switches = median(|cpu| cpu.switches)?;
        Some(format!("{} + {} µs, {switches:.2}", round(user), round(system)))
    }

    fn spread(&self, of: impl Fn(&[Option<Sample>]) -> Option<f64>) -> Option<Spread> {
        let samples: Vec<_> = self.rounds.iter().filter_map(|round| of(round)).collect();
        (!samples.is_empty()).then(|| Spread::of(samples))
    }
}

/// The samples of all loads.
pub(super) struct Results {
    /// The names of the brokers, leveret first.
    pub(super) brokers: Vec<String>,
    pub(super) rows: Vec<Row>,
}

impl Results {
    pub(super) fn new<'a>(brokers: impl Iterator<Item = &'a str>, loads: &[&'static Load]) -> Self {
        Self {
            brokers: brokers.map(str::to_owned).collect(),
            rows: loads.iter().map(|load| Row { load, rounds: Vec::new() }).collect(),
        }
    }

    /// Formats the median results, and leveret's advantage over each other broker with its range.
    pub(super) fn rate_table(&self) -> String {
        let n = self.brokers.len();
        let ratios = self.brokers.iter().skip(1).map(|name| format!("× {name}"));
        let heads: Vec<_> = self.brokers.iter().cloned().chain(ratios).collect();
        self.table(&heads, |row| {
            let values = (0..n).map(|i| Some(format_value(row.load.metric, row.value(i)?)));
            values.chain((1..n).map(|i| Some(row.ratio(i)?.to_string()))).collect()
        })
    }

    /// Formats the median cost per message.
    pub(super) fn cpu_table(&self) -> String {
        let cells = |row: &Row| (0..self.brokers.len()).map(|i| row.cpu(i)).collect();
        let table = self.table(&self.brokers, cells);
        format!("User + system CPU time and context switches of the broker per message:\n\n{table}")
    }

    fn table(&self, heads: &[String], cells: impl Fn(&Row) -> Vec<Option<String>>) -> String {
        let rule = "---:|".repeat(heads.len());
        let mut lines = vec![format!("| load | {} |", heads.join(" | ")), format!("|---|{rule}")];
        for row in &self.rows {
            let cells = cells(row);
            let cells: Vec<_> = cells.iter().map(|cell| cell.as_deref().unwrap_or("-")).collect();
            lines.push(format!("| {} | {} |", row.load, cells.join(" | ")));
        }
        lines.join("\n") + "\n"
    }
}

/// Formats a result with its unit.
pub(super) fn format_value(metric: Metric, value: f64) -> String {
    format!("{}{}", round(value), if metric == Metric::Latency { " µs" } else { "/s" })
}

/// Formats a number with three significant digits, at most two decimals and thousands separators.
fn round(value: f64) -> String {
    if value < 100.0 {
        return format!("{value:.*}", if value < 10.0 { 2 } else { 1 });
    }
    let unit = 10f64.powf(value.log10().floor() - 2.0);
    let mut text = format!("{:.0}", (value / unit).round() * unit);
    for at in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;
    use crate::bench::applications::select;

    /// Returns three rounds of RPC, TLS and latency on leveret and a broker without TLS or a pid.
    pub(crate) fn example() -> Results {
        let loads = select(&["rpc", "tls-rpc", "p99"].map(str::to_owned)).unwrap();
        let mut results = Results::new(["leveret", "A&B"].into_iter(), &loads);
        let cpu = json!({"user_us": 4.0, "system_us": 12.5, "context_switches": 0.25});
        for row in &mut results.rows {
            let sample = |value: f64, cpu: &Value| {
                let latency = json!({"p99": value / 100.0});
                let report = json!({"throughput": value, "latency_us": latency, "broker_cpu": cpu});
                Sample::of(row.load.metric, &report).unwrap()
            };
            for (ours, theirs) in [(40_000.0, 10_000.0), (90_000.0, 30_000.0), (20_000.0, 8_000.0)]
            {
                let theirs = (!row.load.tls).then(|| sample(theirs, &Value::Null));
                row.rounds.push(vec![Some(sample(ours, &cpu)), theirs]);
            }
        }
        results
    }

    #[test]
    fn ratios_compare_within_a_round_and_above_one_favours_leveret() {
        let table = example().rate_table();
        let lines: Vec<_> = table.lines().collect();
        assert_eq!(lines[..2], ["| load | leveret | A&B | × A&B |", "|---|---:|---:|---:|"]);
        assert!(lines[2].ends_with("| 40,000/s | 10,000/s | 3.00 (2.50 to 4.00) |"), "{table}");
        assert!(lines[3].ends_with("| 40,000/s | - | - |"), "{table}");
        assert!(lines[4].ends_with("| 400 µs | 100 µs | 0.33 (0.25 to 0.40) |"), "{table}");
    }

    #[test]
    fn cpu_is_shown_for_brokers_with_a_pid() {
        let table = example().cpu_table();
        assert_eq!(table.matches("| 4.00 + 12.5 µs, 0.25 | - |").count(), 3, "{table}");
    }

    #[test]
    fn a_run_without_messages_is_an_error() {
        assert!(Sample::of(Metric::Throughput, &json!({"throughput": 0.0})).is_err());
    }

    #[test]
    fn numbers_keep_three_digits() {
        let texts = [0.054, 12.34, 770.4, 999.6, 38_449.0, 9_012_345.0].map(round);
        assert_eq!(texts, ["0.05", "12.3", "770", "1,000", "38,400", "9,010,000"]);
    }
}
