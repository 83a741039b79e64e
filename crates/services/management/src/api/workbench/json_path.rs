//! Finds one field of a JSON text without building the rest.

use serde::de::{Deserialize, DeserializeSeed, Deserializer, IgnoredAny};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;

/// The keys and array indexes that lead to a field.
#[derive(Debug)]
pub(super) struct JsonPath(Vec<String>);

impl JsonPath {
    /// Parses a dotted path such as `items.0.sku`, or a JSON pointer such as `/items/0/sku`.
    pub(super) fn parse(text: &str) -> Self {
        Self(match text.strip_prefix('/') {
            Some(pointer) => {
                pointer.split('/').map(|key| key.replace("~1", "/").replace("~0", "~")).collect()
            }
            None => text.split('.').map(str::to_owned).collect(),
        })
    }

    /// Returns the JSON text of the field, or `None` if `json` is invalid or lacks it.
    pub(super) fn find<'a>(&self, json: &'a [u8]) -> Option<&'a str> {
        let mut parser = serde_json::Deserializer::from_slice(json);
        let found = Walk(&self.0).deserialize(&mut parser).ok()??;
        parser.end().ok().map(|()| found.get())
    }
}

/// Descends along the remaining steps of a path.
struct Walk<'a>(&'a [String]);

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = Option<&'de RawValue>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Self::Value, D::Error> {
        match self.0.split_first() {
            None => <&RawValue>::deserialize(parser).map(Some),
            Some((key, rest)) => parser.deserialize_any(Step { key, rest }),
        }
    }
}

struct Step<'a> {
    key: &'a str,
    rest: &'a [String],
}

impl<'de> Visitor<'de> for Step<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(is_key) = map.next_key_seed(IsKey(self.key))? {
            if is_key {
                found = map.next_value_seed(Walk(self.rest))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        for _ in 0..self.key.parse().unwrap_or(usize::MAX) {
            if items.next_element::<IgnoredAny>()?.is_none() {
                return Ok(None);
            }
        }
        let Some(found) = items.next_element_seed(Walk(self.rest))? else { return Ok(None) };
        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(found)
    }
}

/// Compares an object's key without allocating it.
struct IsKey<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for IsKey<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<bool, D::Error> {
        parser.deserialize_str(self)
    }
}

impl Visitor<'_> for IsKey<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E>(self, key: &str) -> Result<bool, E> {
        Ok(key == self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_finds_nested_fields_and_items() {
        let json = br#"{"id": 7, "a.b/": null, "\u0061": {"items": [{"sku": "x"}, [true], 3]}}"#;
        for (path, expected) in [
            ("id", Some("7")),
            ("a.items.0.sku", Some("\"x\"")),
            ("/a/items/1/0", Some("true")),
            ("/a.b~1", Some("null")),
            ("a.items.3", None),
            ("a.items.sku", None),
            ("id.deeper", None),
            ("sku", None),
        ] {
            assert_eq!(JsonPath::parse(path).find(json), expected, "{path}");
        }
    }

    #[test]
    fn invalid_json_has_no_fields() {
        let deep = "[".repeat(100_000);
        for json in [&b"{\"id\": 7"[..], b"{\"id\": 7} x", b"\xff", b"", deep.as_bytes()] {
            assert_eq!(JsonPath::parse("id").find(json), None);
        }
    }
}
