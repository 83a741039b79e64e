//! Reads a large JSON object whose fields are lists of objects, such as a definitions file. Only
//! one entry is parsed at a time, and unknown fields are skipped.

use super::shape::too_many_values;
use super::{Fields, Shape};
use crate::error::ApiError;
use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::fmt;

/// The number of values that a document of any size may have.
const VALUES_ALLOWED: usize = 500_000;

/// Beyond [`VALUES_ALLOWED`], a document needs this many bytes per value. The entries of a
/// definitions file have more, and the limit bounds the commands that they become.
const BYTES_PER_VALUE_MIN: usize = 10;

/// The unparsed text of the known fields of a JSON object.
pub(crate) struct Document<'a>(HashMap<&'static str, &'a RawValue>);

impl<'a> Document<'a> {
    /// Checks the syntax of `bytes` and finds the fields in `keys`.
    pub(crate) fn parse(bytes: &'a [u8], keys: &[&'static str]) -> Result<Self, ApiError> {
        if !bytes.trim_ascii_start().starts_with(b"{") {
            // An empty body is an empty document, and anything else gets its usual error.
            return Fields::parse(bytes).map(|_| Self(HashMap::new()));
        }
        if Shape::of(bytes).n_values > VALUES_ALLOWED.max(bytes.len() / BYTES_PER_VALUE_MIN) {
            return Err(too_many_values());
        }
        let mut text = Deserializer::from_slice(bytes);
        let found = text.deserialize_map(KnownFields(keys));
        found.and_then(|found| text.end().map(|()| Self(found))).map_err(|_| ApiError::not_json())
    }

    /// Returns the text of a field. `null` counts as absent.
    fn get(&self, key: &str) -> Option<&'a str> {
        self.0.get(key).copied().map(RawValue::get).filter(|text| *text != "null")
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Returns the value of a field if it is a string.
    pub(crate) fn text(&self, key: &str) -> Option<String> {
        serde_json::from_str(self.get(key)?).ok()
    }

    /// Calls `visit` with each entry of a list, and stops at the first error. An absent list is
    /// empty.
    pub(crate) fn for_each_entry(
        &self,
        key: &str,
        mut visit: impl FnMut(&Fields) -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        self.for_each_source(key, |fields, _| visit(&fields))
    }

    /// Like [`Self::for_each_entry`], and also passes each entry's slice of the document.
    pub(crate) fn for_each_source(
        &self,
        key: &str,
        mut visit: impl FnMut(Fields, &str) -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        let Some(list) = self.get(key) else { return Ok(()) };
        let wrong = || ApiError::bad_request(format!("{key} is not a list of objects"));
        let mut failure = None;
        let entries = Entries(|entry: &str| {
            let fields =
                if entry.starts_with('{') { Fields::parse(entry.as_bytes()) } else { Err(wrong()) };
            failure = fields.and_then(|fields| visit(fields, entry)).err();
            failure.is_none()
        });
        let visited = Deserializer::from_str(list).deserialize_seq(entries);
        visited.map_err(|_| failure.unwrap_or_else(wrong))
    }
}

/// Collects the fields with these keys, in any letter case. Of repeated keys, the last one counts.
struct KnownFields<'k>(&'k [&'static str]);

impl<'a> Visitor<'a> for KnownFields<'_> {
    type Value = HashMap<&'static str, &'a RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let mut found = HashMap::new();
        while let Some((key, value)) = fields.next_entry::<String, &RawValue>()? {
            let known = self.0.iter().find(|known| known.eq_ignore_ascii_case(&key));
            found.extend(known.map(|known| (*known, value)));
        }
        Ok(found)
    }
}

/// Passes the text of each item of a list to a function, until that returns false.
struct Entries<F>(F);

impl<'a, F: FnMut(&str) -> bool> Visitor<'a> for Entries<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<&RawValue>()? {
            if !(self.0)(item.get()) {
                return Err(A::Error::custom("an entry was refused"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Result<Vec<String>, String> {
        let mut names = Vec::new();
        let read = Document::parse(text.as_bytes(), &["queues"]).and_then(|document| {
            document.for_each_entry("queues", |entry| {
                entry.required_text("name").map(|name| names.push(name.to_owned()))
            })
        });
        read.map(|()| names).map_err(|error| error.reason())
    }

    #[test]
    fn entries_are_visited_in_order() {
        let text = r#" {"queues": 1, "other": [[]], "queues": [ {"name": "a"}, {"name": "b"} ]} "#;
        assert_eq!(names(text).unwrap(), ["a", "b"]);
        for empty in ["", "null", "{}", r#"{"queues": null}"#] {
            assert_eq!(names(empty), Ok(Vec::new()));
        }
    }

    #[test]
    fn malformed_or_dense_document_is_refused() {
        let zeros = |n| "0,".repeat(n) + "0";
        let too_many = too_many_values().reason();
        for (text, reason) in [
            (r#"{"queues": []} x"#.to_owned(), "not_json"),
            ("[]".to_owned(), "not_json"),
            (r#"{"queues": {}}"#.to_owned(), "queues is not a list of objects"),
            (r#"{"queues": [1]}"#.to_owned(), "queues is not a list of objects"),
            (r#"{"queues": [{}, 1]}"#.to_owned(), "[{key_missing,name}]"),
            (format!(r#"{{"other": [{}]}}"#, zeros(VALUES_ALLOWED)), &too_many),
            (format!(r#"{{"queues": [{{"a": [{}]}}]}}"#, zeros(300_000)), &too_many),
        ] {
            assert_eq!(names(&text), Err(reason.to_owned()));
        }
    }
}
