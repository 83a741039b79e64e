//! The output formats of rabbitmqadmin version 1, which scripts parse.

use super::arguments::Invocation;
use crate::layout;
use crate::output::{print_json, print_text};
use anyhow::Context as _;
use clap::ValueEnum;
use leveret_client::escape;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// These columns come first when all are shown.
const LEADING: [&str; 7] =
    ["vhost", "name", "type", "source", "destination", "destination_type", "routing_key"];

#[derive(Clone, Copy, PartialEq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Format {
    Table,
    Tsv,
    Long,
    Kvp,
    Bash,
    RawJson,
    PrettyJson,
}

/// The cells of one item, by column.
type Row = BTreeMap<String, String>;

/// The format and columns of a list.
pub(super) struct Listing {
    format: Format,
    /// The levels of nested objects that become columns when none are selected.
    depth: usize,
    is_quiet: bool,
    columns: Vec<String>,
}

impl Listing {
    pub(super) fn new(invocation: &Invocation) -> anyhow::Result<Self> {
        let is_plain = invocation.has("non-interactive");
        let format = invocation.option("format").unwrap_or(if is_plain { "tsv" } else { "table" });
        let depth = invocation.option("depth").map_or(Ok(1), str::parse);
        Ok(Self {
            format: Format::from_str(format, true)
                .ok()
                .with_context(|| format!("unknown format \"{format}\""))?,
            depth: depth.context("the depth is not a number")?,
            is_quiet: is_plain || invocation.has("quiet"),
            columns: Vec::new(),
        })
    }

    /// Selects the given columns, or else the defaults. JSON and deeper listings have no defaults.
    pub(super) fn select(&mut self, given: &[String], defaults: &str) {
        let is_json = matches!(self.format, Format::RawJson | Format::PrettyJson);
        self.columns = given.to_vec();
        if given.is_empty() && self.depth == 1 && !is_json {
            self.columns = defaults.split_whitespace().map(str::to_owned).collect();
        }
    }

    pub(super) fn columns(&self) -> &[String] {
        &self.columns
    }

    pub(super) fn print(&self, items: &[Value], json_column: &str) {
        match self.format {
            Format::RawJson => print_json(&Value::from(items).to_string()),
            Format::PrettyJson => print_json(&format!("{:#}", Value::from(items))),
            _ => print_text(&self.render(items, json_column)),
        }
    }

    fn render(&self, items: &[Value], json_column: &str) -> String {
        if items.is_empty() {
            return if self.is_quiet { "" } else { "No items\n" }.to_owned();
        }
        let depth = if self.columns.is_empty() { self.depth } else { usize::MAX };
        let rows: Vec<Row> = items.iter().map(|item| flatten(item, depth, json_column)).collect();
        let mut columns: Vec<&str> = self.columns.iter().map(String::as_str).collect();
        if columns.is_empty() {
            let all: BTreeSet<&str> = rows.iter().flat_map(Row::keys).map(String::as_str).collect();
            columns.extend(all);
            columns
                .sort_by_key(|name| LEADING.iter().position(|it| it == name).unwrap_or(usize::MAX));
        }
        let cell = |row, column: &str| Row::get(row, column).map_or("", String::as_str);
        let cells: Vec<Vec<&str>> = rows
            .iter()
            .map(|row| columns.iter().map(|column| cell(row, column)).collect())
            .collect();
        let lines = match self.format {
            Format::Tsv => {
                let header = (!self.is_quiet).then_some(&columns);
                header.into_iter().chain(&cells).map(|row| row.join("\t")).collect()
            }
            Format::Kvp => {
                let pair = |(column, cell)| format!("{column}=\"{cell}\"");
                let line = |row| columns.iter().zip(row).map(pair).collect::<Vec<_>>().join(" ");
                cells.iter().map(line).collect()
            }
            Format::Bash => {
                vec![rows.iter().map(|row| cell(row, "name")).collect::<Vec<_>>().join(" ")]
            }
            Format::Long => long(&columns, &cells),
            Format::Table | Format::RawJson | Format::PrettyJson => {
                layout::framed(&columns, &cells)
            }
        };
        lines.join("\n") + "\n"
    }
}

/// Turns nested objects into dotted columns, down to `depth` levels.
fn flatten(item: &Value, depth: usize, json_column: &str) -> Row {
    let mut row = Row::new();
    for (key, value) in item.as_object().into_iter().flatten() {
        let text = match value {
            Value::Object(_) if key != json_column => {
                let nested = if depth > 1 { flatten(value, depth - 1, "") } else { Row::new() };
                let key = escape::line(key);
                row.extend(
                    nested.into_iter().map(|(inner, cell)| (format!("{key}.{inner}"), cell)),
                );
                continue;
            }
            Value::Array(words) if words.iter().all(Value::is_string) => {
                words.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
            }
            Value::String(text) => text.clone(),
            // rabbitmq: rabbitmqadmin is a Python program
            Value::Bool(is_true) => if *is_true { "True" } else { "False" }.to_owned(),
            Value::Null => String::new(),
            other => other.to_string(),
        };
        row.insert(escape::line(key).into_owned(), escape::line(&text).into_owned());
    }
    row
}

fn long(columns: &[&str], rows: &[Vec<&str>]) -> Vec<String> {
    let labels = layout::columns(columns.iter().map(|column| [column]), 0);
    let rule = format!("\n{}\n", "-".repeat(80));
    let mut lines = vec![rule.clone()];
    for row in rows {
        lines.extend(labels.iter().zip(row).map(|(label, cell)| format!("{label}: {cell}")));
        lines.push(rule.clone());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::arguments::tests::parse;
    use super::*;
    use serde_json::json;

    fn render(options: &str) -> String {
        let items = [json!({"durable": true, "name": "a\nb", "arguments": {"x": 1}})];
        Listing::new(&parse(options).unwrap()).unwrap().render(&items, "")
    }

    #[test]
    fn long_format_aligns_its_labels_on_the_right() {
        assert!(render("-f long").contains("\n\n   name: a\\nb\ndurable: True\n\n"));
    }

    #[test]
    fn names_come_first_and_stay_on_one_line() {
        assert_eq!(render("-f tsv"), "name\tdurable\na\\nb\tTrue\n");
        assert_eq!(render("-f kvp -d 2"), "name=\"a\\nb\" arguments.x=\"1\" durable=\"True\"\n");
    }
}
