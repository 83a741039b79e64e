//! Output formats for listings: rabbitmqctl's tab-separated table, JSON, CSV, a bordered table and
//! Erlang terms.

use crate::layout;
use leveret_client::escape;
use serde_json::{Map, Value};

/// The values of `--formatter`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Format {
    /// Tab-separated columns.
    #[default]
    Table,
    /// A JSON array of objects.
    Json,
    /// Comma-separated values with a header line.
    Csv,
    /// A table with borders.
    PrettyTable,
    /// A list of Erlang property lists.
    Erlang,
}

/// A listing: column names and rows of values.
pub(crate) struct Table {
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Vec<Value>>,
}

impl Table {
    /// Builds one row per object of a JSON array. A column is a key, or `header=key` if the two
    /// differ. A key may be a dotted path, `a.b`.
    pub(crate) fn from_json(list: &Value, columns: &[&str]) -> Self {
        let split: Vec<(&str, &str)> =
            columns.iter().map(|c| c.split_once('=').unwrap_or((c, c))).collect();
        let objects = list.as_array().map(Vec::as_slice).unwrap_or_default();
        let row = |object| split.iter().map(|(_, key)| lookup(object, key)).collect();
        Self {
            columns: split.iter().map(|(shown, _)| (*shown).to_owned()).collect(),
            rows: objects.iter().map(row).collect(),
        }
    }

    /// Replaces the values of a column with their JSON text, with sorted keys and no control
    /// characters.
    pub(super) fn serialise_column(&mut self, name: &str) {
        let Some(index) = self.columns.iter().position(|column| column == name) else { return };
        for row in &mut self.rows {
            row[index].sort_all_objects();
            row[index] = escape::json(&row[index].to_string()).into();
        }
    }

    /// Renders the table in the given format.
    pub(crate) fn render(&self, format: Format, headers: bool) -> String {
        match format {
            Format::Json => {
                let object = |row: &Vec<Value>| {
                    let pairs = self.columns.iter().cloned().zip(row.iter().cloned());
                    Value::Object(Map::from_iter(pairs))
                };
                let mut text = Value::Array(self.rows.iter().map(object).collect()).to_string();
                text.push('\n');
                text
            }
            Format::Table => self.lines("\t", headers, plain),
            Format::Csv => self.csv(headers, str::to_owned),
            Format::PrettyTable => self.bordered(headers),
            Format::Erlang => {
                let pairs = |row: &Vec<Value>| {
                    let pairs = self.columns.iter().zip(row);
                    let pairs = pairs.map(|(name, value)| format!("{{{name},{}}}", term(value)));
                    format!("[{}]", pairs.collect::<Vec<_>>().join(","))
                };
                format!("[{}]\n", self.rows.iter().map(pairs).collect::<Vec<_>>().join(",\n "))
            }
        }
    }

    /// Renders CSV for a terminal, where a value must not add rows or control the display.
    pub(crate) fn render_printable_csv(&self, headers: bool) -> String {
        self.csv(headers, escaped)
    }

    /// Rows end with LF, which CSV readers accept and shell scripts expect.
    // spec: RFC 4180
    fn csv(&self, headers: bool, show: fn(&str) -> String) -> String {
        self.lines(",", headers, |value| {
            let mut text = notation(value, show);
            if value.is_string() && is_formula(&text) {
                text.insert(0, '\'');
            }
            // Readers skip an empty line, and some spreadsheets also split at semicolons and tabs.
            let is_empty_line = text.is_empty() && self.columns.len() == 1;
            if is_empty_line || text.contains([',', '"', '\r', '\n', ';', '\t']) {
                return format!("\"{}\"", text.replace('"', "\"\""));
            }
            text
        })
    }

    /// Renders the table with borders around all cells.
    // rabbitmq: rabbitmqctl --formatter pretty_table
    fn bordered(&self, headers: bool) -> String {
        let mut rows: Vec<Vec<String>> =
            self.rows.iter().map(|row| row.iter().map(plain).collect()).collect();
        if rows.is_empty() {
            return String::new();
        }
        if headers {
            rows.insert(0, self.columns.clone());
        }
        layout::boxed(&rows).join("\n") + "\n"
    }

    fn lines(&self, separator: &str, headers: bool, cell: impl Fn(&Value) -> String) -> String {
        let names: Vec<Value> = self.columns.iter().map(|name| name.as_str().into()).collect();
        let header = (headers && !self.rows.is_empty()).then_some(&names);
        let line = |row: &Vec<Value>| Vec::from_iter(row.iter().map(&cell)).join(separator) + "\n";
        header.into_iter().chain(&self.rows).map(line).collect()
    }
}

fn lookup(object: &Value, key: &str) -> Value {
    key.split('.').fold(object, |value, part| &value[part]).clone()
}

/// Formats a value for a table.
fn plain(value: &Value) -> String {
    notation(value, escaped)
}

/// Formats a value as rabbitmqctl does: strings unquoted, null as empty, arrays and objects in
/// Erlang notation. `show` formats each string and key.
// rabbitmq: rabbitmqctl's table formatter
fn notation(value: &Value, show: fn(&str) -> String) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => show(text),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(|it| notation(it, show))).join(", "))
        }
        Value::Object(fields) => {
            let pair = |(key, value): (&String, &Value)| match value {
                Value::String(text) => format!("{{\"{}\",\"{}\"}}", show(key), show(text)),
                other => format!("{{\"{}\",{}}}", show(key), notation(other, show)),
            };
            format!("[{}]", fields.iter().map(pair).collect::<Vec<_>>().join(","))
        }
    }
}

/// Escapes control characters, so that the text stays in its row and column.
fn escaped(text: &str) -> String {
    if text.chars().any(char::is_control) {
        text.escape_debug().to_string()
    } else {
        text.to_owned()
    }
}

/// Formats a value as an Erlang term.
pub(super) fn term(value: &Value) -> String {
    match value {
        Value::Null => "undefined".to_owned(),
        Value::String(text) => binary(text),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(term).collect::<Vec<_>>().join(","))
        }
        Value::Object(fields) => {
            let pair =
                |(key, value): (&String, &Value)| format!("{{{},{}}}", binary(key), term(value));
            format!("[{}]", fields.iter().map(pair).collect::<Vec<_>>().join(","))
        }
    }
}

/// Formats text as an Erlang binary, with Erlang's escapes.
fn binary(text: &str) -> String {
    let character = |c: char| match c {
        '\\' | '"' => format!("\\{c}"),
        c if escape::is_unsafe(c) => format!("\\x{{{:X}}}", u32::from(c)),
        c => c.to_string(),
    };
    format!("<<\"{}\">>", text.chars().map(character).collect::<String>())
}

/// Returns whether a spreadsheet could evaluate a cell. Some trim it first. Leading apostrophes are
/// skipped too, so that a reader can tell the apostrophe that marks text from those of the value.
fn is_formula(text: &str) -> bool {
    let is_skipped = |letter: char| {
        letter.is_whitespace() || letter.is_control() || matches!(letter, '\'' | '\u{feff}')
    };
    text.trim_start_matches(is_skipped).starts_with(['=', '+', '-', '@'])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn sample() -> Table {
        let list = json!([
            {"name": "a\tb", "n": 1, "arguments": {"x-max-length": 5, "x-overflow": "drop-head"}, "d": {"rate": 0.5}},
            {"name": "c,\"d\"", "n": null, "tags": ["x", "y"]},
        ]);
        Table::from_json(&list, &["queue=name", "n", "arguments", "rate=d.rate", "tags"])
    }

    #[test]
    fn tabs_appear_only_between_columns() {
        let lines = "queue\tn\targuments\trate\ttags\n\
            a\\tb\t1\t[{\"x-max-length\",5},{\"x-overflow\",\"drop-head\"}]\t0.5\t\n\
            c,\"d\"\t\t\t\t[x, y]\n";
        assert_eq!(sample().render(Format::Table, true), lines);
        assert!(sample().render(Format::Table, false).starts_with("a\\tb\t"));
        assert_eq!(Table::from_json(&json!([]), &["name"]).render(Format::Table, true), "");
    }

    #[test]
    fn renders_pretty_tables_and_erlang_terms() {
        let list = json!([{"name": "a", "n": 10}, {"name": "b \"c\"", "tags": ["x"]}]);
        let table = Table::from_json(&list, &["name", "n", "tags"]);
        let bordered = "\
┌───────┬────┬──────┐
│ name  │ n  │ tags │
├───────┼────┼──────┤
│ a     │ 10 │      │
├───────┼────┼──────┤
│ b \"c\" │    │ [x]  │
└───────┴────┴──────┘
";
        assert_eq!(table.render(Format::PrettyTable, true), bordered);
        assert_eq!(
            table.render(Format::Erlang, true),
            "[[{name,<<\"a\">>},{n,10},{tags,undefined}],\n [{name,<<\"b \\\"c\\\"\">>},{n,undefined},{tags,[<<\"x\">>]}]]\n"
        );
    }

    #[test]
    fn keys_and_values_cannot_add_rows_or_columns() {
        let table = Table::from_json(&json!([{"a": {"k\n": "v\t", "n\t": 1}}]), &["a"]);
        assert_eq!(table.render(Format::Table, false), "[{\"k\\n\",\"v\\t\"},{\"n\\t\",1}]\n");
        assert_eq!(
            table.render(Format::Erlang, false).trim_end(),
            r#"[[{a,[{<<"k\x{A}">>,<<"v\x{9}">>},{<<"n\x{9}">>,1}]}]]"#
        );
    }

    #[test]
    fn renders_valid_json_and_csv() {
        let json: Value = serde_json::from_str(&sample().render(Format::Json, true)).unwrap();
        assert_eq!(json[0]["queue"], "a\tb");
        assert_eq!(json[1]["tags"], json!(["x", "y"]));
        let csv = sample().render(Format::Csv, true);
        assert_eq!(csv.lines().nth(2), Some("\"c,\"\"d\"\"\",,,,\"[x, y]\""));
    }

    fn csv_of(value: &Value) -> String {
        Table::from_json(&json!([{"a": value}]), &["a"]).render(Format::Csv, false)
    }

    #[test]
    fn csv_keeps_values_and_quotes_them_as_in_rfc_4180() {
        for (value, line) in [
            (json!("{\n  \"a\": \"C:\\\\b\"\n}"), "\"{\n  \"\"a\"\": \"\"C:\\\\b\"\"\n}\"\n"),
            (json!("a\rb"), "\"a\rb\"\n"),
            (json!("\ta;=b"), "\"\ta;=b\"\n"),
            (json!("it's \u{1}é"), "it's \u{1}é\n"),
            (json!({"k": "a\nb"}), "\"[{\"\"k\"\",\"\"a\nb\"\"}]\"\n"),
            (json!(""), "\"\"\n"),
        ] {
            assert_eq!(csv_of(&value), line);
        }
        assert!(sample().render(Format::Csv, true).starts_with("queue,n,arguments,rate,tags\n"));
    }

    #[test]
    fn csv_marks_formulas_as_text_and_leaves_numbers() {
        for text in ["=1+1", "+1", "-1", "@SUM(A1)", " =1", "'=1", "\u{feff}=1"] {
            assert_eq!(csv_of(&json!(text)), format!("'{text}\n"));
        }
        assert_eq!(csv_of(&json!("\t=A(1,2)")), "\"'\t=A(1,2)\"\n");
        assert_eq!(csv_of(&json!(-1)), "-1\n");
        assert_eq!(csv_of(&json!("'a-b")), "'a-b\n");
    }

    #[test]
    fn csv_value_cannot_add_rows_on_a_terminal() {
        let table = Table::from_json(&json!([{"a": "b\r\nc"}]), &["a"]);
        assert_eq!(table.render_printable_csv(true), "a\nb\\r\\nc\n");
    }
}
