//! Annotations: the reason and the requeue delay that a consumer attaches to a delivery before it
//! settles it, and the headers that carry them.

use crate::limits::{
    DELAY_MS_MAX, DESCRIPTION_BYTES_MAX, REASON_BYTES_MAX, WHOLE_REASON_BYTES_MAX,
};
use leveret_codec::{
    Change, Properties, PropertyChanges, TableView, TableWriter, ValueView, rewrite,
};
use serde::{Deserialize, Serialize};
use std::num::IntErrorKind;

/// The delay with which a requeue defers its message.
#[doc(hidden)]
pub const DEFER_MS: u64 = u64::MAX;

/// The header that identifies a delivery, both on the delivery and on its annotation.
pub const RECEIPT_HEADER: &str = "x-receipt";

/// The header of a dead letter that holds [`Reason::summary`].
pub const REASON_HEADER: &str = "x-dead-letter-reason";

/// The header of a dead letter that holds [`Reason::description`].
pub const DESCRIPTION_HEADER: &str = "x-dead-letter-description";

/// The part of a delivery's annotations that its queue needs for the settlement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotation {
    /// The reason for the message's dead letter. It replaces that of an earlier delivery, unless it
    /// is empty.
    pub reason: Option<Reason>,
    /// The delay of the next requeue in milliseconds, which replaces the queue's backoff.
    pub delay_ms: Option<u64>,
}

/// A consumer's explanation of a failure. A dead letter gets a header for each part that is not
/// empty, and loses any other header of those two names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    summary: Box<str>,
    description: Box<str>,
}

/// The headers of a message that annotates a delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AnnotationHeaders<'a> {
    reason: Option<&'a [u8]>,
    description: Option<&'a [u8]>,
    delay_ms: Option<u64>,
    /// The new length of the delivery's timeout, in milliseconds.
    pub extend_ms: Option<u64>,
}

/// A header of an annotation that has an invalid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAnnotation {
    /// The named header is not a string.
    #[error("{0} must be a string")]
    NotText(&'static str),
    /// The named header is not a number, or is out of range.
    #[error("{0} must be a number of milliseconds from 0 to {DELAY_MS_MAX}")]
    NotDuration(&'static str),
}

impl Reason {
    /// Creates a reason. Invalid UTF-8 is replaced, and the parts are cut at a character boundary
    /// to [`REASON_BYTES_MAX`] and [`DESCRIPTION_BYTES_MAX`].
    #[must_use]
    pub fn new(summary: &[u8], description: &[u8]) -> Self {
        Self {
            summary: clip(summary, REASON_BYTES_MAX),
            description: clip(description, DESCRIPTION_BYTES_MAX),
        }
    }

    /// Creates a reason that is never cut, or returns `None` if a part exceeds
    /// [`WHOLE_REASON_BYTES_MAX`]. Needs feature level 2.
    #[doc(hidden)]
    #[must_use]
    pub fn whole(summary: &str, description: &str) -> Option<Self> {
        let fits = summary.len().max(description.len()) <= WHOLE_REASON_BYTES_MAX;
        fits.then(|| Self { summary: summary.into(), description: description.into() })
    }

    /// Restores a reason of either constructor from a disk or another node.
    #[doc(hidden)]
    pub fn stored(summary: &[u8], description: &[u8]) -> Self {
        let [summary, description] =
            [summary, description].map(|text| clip(text, WHOLE_REASON_BYTES_MAX));
        Self { summary, description }
    }

    /// Returns the short text, from `x-reason`.
    #[must_use]
    pub fn summary(&self) -> &str {
        &self.summary
    }

    /// Returns the long text, from `x-description`.
    #[must_use]
    pub fn description(&self) -> &str {
        &self.description
    }

    /// Whether both parts are empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.summary.is_empty() && self.description.is_empty()
    }

    /// Whether encoded message properties have one of the headers of a reason.
    #[must_use]
    pub fn is_in(properties: &[u8]) -> bool {
        let headers = Properties::new(properties).headers().unwrap_or_default();
        headers.get(REASON_HEADER).or_else(|| headers.get(DESCRIPTION_HEADER)).is_some()
    }

    /// Returns encoded message properties with this reason instead of any other.
    pub(crate) fn write_into(&self, properties: &[u8]) -> Vec<u8> {
        let headers = [(REASON_HEADER, self.summary()), (DESCRIPTION_HEADER, self.description())];
        with_text_headers(properties, &headers)
    }
}

impl<'a> AnnotationHeaders<'a> {
    /// Reads `x-reason`, `x-description`, `x-delay` and `x-extend`. A void value counts as absent.
    ///
    /// # Errors
    /// One of them has the wrong type or is out of range.
    pub fn parse(headers: TableView<'a>) -> Result<Self, InvalidAnnotation> {
        let get = |name: &str| headers.get(name).filter(|value| *value != ValueView::Void);
        let text = |name: &'static str| {
            let parse =
                |value: ValueView<'a>| value.as_bytes().ok_or(InvalidAnnotation::NotText(name));
            get(name).map(parse).transpose()
        };
        let duration = |name: &'static str| {
            let parse = |value: ValueView<'a>| {
                let ms = number(value).and_then(|ms| u64::try_from(ms).ok());
                ms.filter(|ms| *ms <= DELAY_MS_MAX).ok_or(InvalidAnnotation::NotDuration(name))
            };
            get(name).map(parse).transpose()
        };
        Ok(Self {
            reason: text("x-reason")?,
            description: text("x-description")?,
            delay_ms: duration("x-delay")?,
            extend_ms: duration("x-extend")?,
        })
    }

    /// Sets the parts of `annotation` for which there is a header, and keeps the others.
    pub fn update(&self, annotation: &mut Annotation) {
        annotation.delay_ms = self.delay_ms.or(annotation.delay_ms);
        if self.reason.is_some() || self.description.is_some() {
            let before = annotation.reason.take().unwrap_or_default();
            annotation.reason = Some(Reason::new(
                self.reason.unwrap_or(before.summary.as_bytes()),
                self.description.unwrap_or(before.description.as_bytes()),
            ));
        }
    }
}

/// Returns encoded message properties with `receipt` instead of any other [`RECEIPT_HEADER`].
#[must_use]
pub fn with_receipt(properties: &[u8], receipt: &str) -> Vec<u8> {
    with_text_headers(properties, &[(RECEIPT_HEADER, receipt)])
}

/// Returns `properties` without the named headers, and with those appended whose text is not empty.
fn with_text_headers(properties: &[u8], texts: &[(&str, &str)]) -> Vec<u8> {
    let headers = Properties::new(properties).headers().unwrap_or_default();
    let is_replaced = |key: &[u8]| texts.iter().any(|(name, _)| name.as_bytes() == key);
    let mut table = Vec::with_capacity(headers.as_bytes().len() + 64);
    let mut writer = TableWriter::new(&mut table);
    for field in headers.fields().map_while(Result::ok).filter(|field| !is_replaced(field.key)) {
        writer.copy(&field);
    }
    for (name, text) in texts.iter().filter(|(_, text)| !text.is_empty()) {
        writer.string(name, text);
    }
    let changes = PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
    let mut out = Vec::with_capacity(properties.len() + table.len() + 4);
    match rewrite(properties, &changes, &mut out) {
        Ok(()) => out,
        // Unreachable in practice: the properties were validated on publish.
        Err(_) => properties.to_vec(),
    }
}

fn clip(bytes: &[u8], max: usize) -> Box<str> {
    // The margin keeps the last character whole, so that it is cut off instead of replaced.
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(max + 4)]);
    text[..text.floor_char_boundary(max)].into()
}

/// Reads a delay as the delayed message plugin does: fractions are truncated, and a string must
/// hold an integer.
pub(crate) fn number(value: ValueView<'_>) -> Option<i64> {
    match value {
        ValueView::Float(value) => whole(f64::from(value)),
        ValueView::Double(value) => whole(value),
        ValueView::Decimal { scale, value } => {
            Some(i64::from(value.checked_div(10_u32.checked_pow(scale.into())?)?))
        }
        ValueView::LongString(text) => match str::from_utf8(text).ok()?.parse::<i64>() {
            Err(error) if *error.kind() == IntErrorKind::PosOverflow => Some(i64::MAX),
            parsed => parsed.ok(),
        },
        other => other.as_i64(),
    }
}

fn whole(value: f64) -> Option<i64> {
    value.is_finite().then(|| value.trunc() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(fields: &[(&str, ValueView<'_>)]) -> Vec<u8> {
        let mut table = Vec::new();
        let mut writer = TableWriter::new(&mut table);
        fields.iter().for_each(|(name, value)| writer.value(name, *value));
        table
    }

    #[test]
    fn texts_are_cut_at_a_character_boundary() {
        let long = "é".repeat(DESCRIPTION_BYTES_MAX);
        let reason = Reason::new(long.as_bytes(), long.as_bytes());
        assert_eq!(reason.summary(), "é".repeat(REASON_BYTES_MAX / 2));
        assert_eq!(reason.description(), "é".repeat(DESCRIPTION_BYTES_MAX / 2));
        assert_eq!(Reason::new(b"a\xff", b"").summary(), "a\u{fffd}");
    }

    #[test]
    fn later_headers_replace_only_their_own_parts() {
        let mut annotation = Annotation::default();
        for fields in [
            [("x-reason", ValueView::LongString(b"a")), ("x-delay", ValueView::Double(7.0))],
            [("x-description", ValueView::LongString(b"b")), ("x-reason", ValueView::Void)],
        ] {
            let table = table(&fields);
            AnnotationHeaders::parse(TableView::new(&table)).unwrap().update(&mut annotation);
        }
        let reason = Some(Reason::new(b"a", b"b"));
        assert_eq!(annotation, Annotation { reason, delay_ms: Some(7) });
    }

    #[test]
    fn wrong_types_and_durations_out_of_range_are_invalid() {
        use InvalidAnnotation::{NotDuration, NotText};
        let error = |name, value| {
            let table = table(&[(name, value)]);
            AnnotationHeaders::parse(TableView::new(&table)).err()
        };
        let longest = DELAY_MS_MAX as i64;
        assert_eq!(error("x-reason", ValueView::Long(1)), Some(NotText("x-reason")));
        for name in ["x-delay", "x-extend"] {
            assert_eq!(error(name, ValueView::Long(longest)), None);
            let text = ValueView::LongString(b"soon");
            for value in [ValueView::Long(longest + 1), ValueView::Long(-1), text] {
                assert_eq!(error(name, value), Some(NotDuration(name)));
            }
        }
    }
}
