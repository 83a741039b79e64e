//! Sizes in rabbitmqctl's units, and the memory breakdown of a node.

use super::table::Format;
use super::{Options, listeners, path_segment};
use crate::output::{print_json, print_line};
use leveret_api::NodeMemory;
use serde_json::{Value, json};

/// The unit of the sizes in a report.
#[derive(Clone, Debug)]
pub(super) struct Unit {
    /// The name as it was given, which is also printed.
    name: String,
    bytes: f64,
}

impl Unit {
    /// Parses the value of `--unit`.
    pub(super) fn parse(name: &str) -> Result<Self, String> {
        let name = name.to_lowercase();
        let bytes = match &*name {
            "bytes" => 1.0,
            "kb" | "kilobytes" => 1e3,
            "mb" | "megabytes" => 1e6,
            "gb" | "gigabytes" => 1e9,
            "tb" | "terabytes" => 1e12,
            _ => return Err("expected bytes, kb, mb, gb or tb".to_owned()),
        };
        Ok(Self { name, bytes })
    }

    /// Formats a number of bytes with at most four decimals.
    pub(super) fn format(&self, bytes: u64) -> String {
        if self.name == "bytes" {
            return format!("{bytes} bytes");
        }
        format!("{} {}", decimal(bytes as f64 / self.bytes, 4), self.name)
    }
}

impl Default for Unit {
    fn default() -> Self {
        Self { name: "gb".to_owned(), bytes: 1e9 }
    }
}

/// Rounds a number, and keeps one decimal at least.
fn decimal(number: f64, n_decimals: usize) -> String {
    let text = format!("{number:.n_decimals$}");
    let text = text.trim_end_matches('0');
    if text.ends_with('.') { format!("{text}0") } else { text.to_owned() }
}

/// Returns the bytes that a node uses, by category. Each release of RabbitMQ has other categories.
pub(super) async fn fetch(options: &Options, node: &str) -> anyhow::Result<Value> {
    let path = format!("/api/nodes/{}/memory", path_segment(node));
    Ok(options.target.read::<NodeMemory<Value>>(&path).await?.memory)
}

/// Prints the memory breakdown.
pub(super) async fn print(options: &Options, unit: &Unit) -> anyhow::Result<()> {
    let name = listeners::node_name(&options.target).await?;
    let memory = fetch(options, &name).await?;
    if options.formatter == Format::Json {
        let part = |(name, bytes, percentage): (&String, u64, String)| {
            (name.clone(), json!({"bytes": bytes, "percentage": percentage.parse::<f64>().ok()}))
        };
        print_json(&Value::from_iter(parts(&memory).into_iter().map(part)).to_string());
        return Ok(());
    }
    options.print_info(&format!("Reporting memory breakdown on node {name}..."));
    lines(&memory, unit, "%").iter().for_each(|line| print_line(line));
    Ok(())
}

/// Returns one line per category. rabbitmqctl's reports differ in the `percent_sign`.
pub(super) fn lines(memory: &Value, unit: &Unit, percent_sign: &str) -> Vec<String> {
    let line = |(name, bytes, percentage): (&String, u64, String)| {
        format!("{name}: {} ({percentage}{percent_sign})", unit.format(bytes))
    };
    parts(memory).into_iter().map(line).collect()
}

/// Returns the name, bytes and percentage of each category, the largest first.
fn parts(memory: &Value) -> Vec<(&String, u64, String)> {
    let parts = memory.as_object().into_iter().flatten();
    let mut parts: Vec<_> = parts.filter_map(|(part, n)| Some((part, n.as_u64()?))).collect();
    parts.sort_by_key(|(_, n)| std::cmp::Reverse(*n));
    let total = parts.iter().map(|(_, n)| *n as f64).sum::<f64>().max(1.0);
    parts.into_iter().map(|(part, n)| (part, n, decimal(100.0 * n as f64 / total, 2))).collect()
}

/// Formats a byte count with a decimal unit.
pub(crate) fn format_bytes(bytes: u64) -> String {
    let n = bytes as f64;
    for (unit, size) in [("GB", 1e9), ("MB", 1e6), ("kB", 1e3)] {
        if n >= size {
            return format!("{:.1} {unit}", n / size);
        }
    }
    format!("{n} bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn breakdown_is_sorted_and_converted_to_the_unit() {
        let memory = json!({"code": 0, "binary": 1_000_000, "other": 2_000_123, "strategy": "rss"});
        let in_unit = |name| lines(&memory, &Unit::parse(name).unwrap(), " %");
        let expected =
            ["other: 2.0001 mb (66.67 %)", "binary: 1.0 mb (33.33 %)", "code: 0.0 mb (0.0 %)"];
        assert_eq!(in_unit("MB"), expected);
        assert_eq!(in_unit("bytes")[0], "other: 2000123 bytes (66.67 %)");
        assert!(Unit::parse("pints").is_err());
    }
}
