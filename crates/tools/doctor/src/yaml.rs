//! Parses YAML into JSON values, with aliases and merge keys resolved.
//!
//! Every scalar but null stays text, so `3.10` and `0755` keep their spelling. Of equal keys the
//! last one counts, as in Helm and `kubectl`. Errors name a position and never quote the text.

use anyhow::{Context as _, bail, ensure};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

/// The maximum nesting of a file, and the maximum size in bytes of its copies of anchors. A file
/// beyond either is an error.
const DEPTH_MAX: usize = 64;
const COPIED_BYTES_MAX: usize = 64 * 1024 * 1024;

const TOO_COMPLEX: &str = "the file is too complex";

/// Returns the documents of a text.
///
/// # Errors
/// Fails if the text is not YAML, or exceeds a limit.
pub(super) fn parse(text: &str) -> anyhow::Result<Vec<Value>> {
    let mut loader =
        Loader { parser: Parser::new_from_str(text), anchors: BTreeMap::new(), copied_bytes: 0 };
    let mut documents = Vec::new();
    loop {
        match loader.parser.next_token()?.0 {
            Event::StreamEnd => return Ok(documents),
            Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
            event => documents.push(loader.value(event, 0)?),
        }
    }
}

/// Returns the value at a path of keys separated by dots, or null.
pub(super) fn at<'a>(value: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(value, |value, key| &value[key])
}

/// Returns the scalar at a path, or an empty text.
pub(super) fn text_at<'a>(value: &'a Value, path: &str) -> &'a str {
    at(value, path).as_str().unwrap_or_default()
}

/// Returns the boolean at a path, with the spellings of YAML 1.1, which Helm uses.
pub(super) fn flag_at(value: &Value, path: &str) -> Option<bool> {
    match &*text_at(value, path).to_ascii_lowercase() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Returns the items of a list. Any other value but null is a list of itself.
pub(super) fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        other => std::slice::from_ref(other),
    }
}

/// Returns the entries of a mapping. Any other value has none.
pub(super) fn pairs(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

struct Loader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    anchors: BTreeMap<usize, Value>,
    copied_bytes: usize,
}

impl Loader<'_> {
    /// Reads the value that begins with `event`.
    fn value(&mut self, event: Event, depth: usize) -> anyhow::Result<Value> {
        ensure!(depth <= DEPTH_MAX, TOO_COMPLEX);
        let (anchor, value) = match event {
            Event::Scalar(text, TScalarStyle::Plain, anchor, _)
                if matches!(&*text, "" | "~" | "null" | "Null" | "NULL") =>
            {
                (anchor, Value::Null)
            }
            Event::Scalar(text, _, anchor, _) => (anchor, text.into()),
            Event::SequenceStart(anchor, _) => (anchor, self.sequence(depth + 1)?),
            Event::MappingStart(anchor, _) => (anchor, self.mapping(depth + 1)?),
            Event::Alias(anchor) => {
                let value = self.anchors.get(&anchor).context("an alias is inside its anchor")?;
                return copy(value, depth, &mut self.copied_bytes);
            }
            _ => bail!("the file ends within a value"),
        };
        if anchor > 0 {
            self.anchors.insert(anchor, copy(&value, depth, &mut self.copied_bytes)?);
        }
        Ok(value)
    }

    fn sequence(&mut self, depth: usize) -> anyhow::Result<Value> {
        let mut items = Vec::new();
        loop {
            match self.parser.next_token()?.0 {
                Event::SequenceEnd => return Ok(items.into()),
                event => items.push(self.value(event, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> anyhow::Result<Value> {
        let mut own = Map::new();
        let mut merged = Vec::new();
        loop {
            let (key, line) = match self.parser.next_token()? {
                (Event::MappingEnd, _) => break,
                (event, mark) => (self.value(event, depth)?, mark.line()),
            };
            let event = self.parser.next_token()?.0;
            match (key, self.value(event, depth)?) {
                (Value::String(key), value) if key == "<<" => merged.push(value),
                (Value::String(key), value) => _ = own.insert(key, value),
                (Value::Null, _) => {}
                _ => bail!("the key in line {line} is not text"),
            }
        }
        // Compose 1 accepts several merge keys, and a later one overrides an earlier one. In a
        // list, the first mapping counts.
        for (key, value) in merged.iter().rev().flat_map(items).flat_map(pairs) {
            own.entry(key).or_insert_with(|| value.clone());
        }
        Ok(own.into())
    }
}

/// Copies a value to a place at `depth`, within the limits.
fn copy(value: &Value, depth: usize, copied_bytes: &mut usize) -> anyhow::Result<Value> {
    *copied_bytes += size_of::<Value>() + value.as_str().map_or(0, str::len);
    *copied_bytes += pairs(value).map(|(key, _)| key.len()).sum::<usize>();
    ensure!(depth <= DEPTH_MAX && *copied_bytes <= COPIED_BYTES_MAX, TOO_COMPLEX);
    let mut inner = |value| copy(value, depth + 1, copied_bytes);
    match value {
        Value::Array(items) => items.iter().map(inner).collect(),
        Value::Object(map) => map.iter().map(|(key, it)| Ok((key.clone(), inner(it)?))).collect(),
        scalar => Ok(scalar.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn documents_keep_their_spelling_and_resolve_merges() {
        let text = "a: &a {x: 1, y: 3.10}\nb: {<<: *a, x: 2, x: '', z: ~}\n---\n---\n[0755]\n";
        let first = json!({"a": {"x": "1", "y": "3.10"}, "b": {"x": "", "y": "3.10", "z": null}});
        assert_eq!(parse(text).unwrap(), [first, Value::Null, json!(["0755"])]);
    }

    #[test]
    fn nesting_and_aliases_are_bounded() {
        let chain = |item: fn(usize) -> String| {
            let lines = (0..100).map(|n| format!("k{n}: &a{} [{}]\n", n + 1, item(n)));
            format!("k: &a0 [x]\n{}", lines.collect::<String>())
        };
        let (doubled, nested) = (chain(|n| format!("*a{n}, *a{n}")), chain(|n| format!("*a{n}")));
        for text in [doubled, nested, "- ".repeat(DEPTH_MAX + 1) + "x"] {
            assert_eq!(parse(&text).unwrap_err().to_string(), TOO_COMPLEX);
        }
    }
}
