//! Writes the messages of a get, a peek or a scan as JSON, each payload piece by piece.

use super::{Encoding, compressed, to_api};
use crate::json::write_json;
use crate::list::Pieces;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_model::view::payload::{COPIED_BYTES_MAX, Payload, StreamedMessage};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most bytes of a payload that are encoded at a time. Base64 pads unless three divides it.
const PIECE_BYTES: usize = 48 * 1024;

/// The text before a payload. A header can have this name too, but no later field.
const PAYLOAD_START: &[u8] = b",\"payload\":\"";

/// The unwritten rest of a list of messages.
pub(super) struct MessageList {
    messages: std::vec::IntoIter<StreamedMessage>,
    encoding: Encoding,
    /// The most bytes of the preview of a compressed body, or `None` for no previews.
    preview_bytes: Option<usize>,
    has_begun: bool,
    open: Option<OpenMessage>,
}

/// A message that is written up to a position in its payload.
struct OpenMessage {
    payload: Arc<dyn Payload>,
    is_text: bool,
    at: usize,
    /// The JSON text after the payload.
    end: Vec<u8>,
}

impl MessageList {
    pub(super) fn new(
        messages: Vec<StreamedMessage>,
        encoding: Encoding,
        preview_bytes: Option<usize>,
    ) -> Self {
        Self {
            messages: messages.into_iter(),
            encoding,
            preview_bytes,
            has_begun: false,
            open: None,
        }
    }

    /// Writes the fields before the payload. Returns `None` if the payload cannot be read.
    fn begin_message(&self, message: StreamedMessage, out: &mut Vec<u8>) -> Option<OpenMessage> {
        let StreamedMessage { head, payload } = message;
        let is_text = matches!(self.encoding, Encoding::Auto) && is_utf8(&*payload)?;
        let mut fields = to_api(&head, if is_text { Encoding::Auto } else { Encoding::Base64 });
        if let Some(bytes_max) = self.preview_bytes {
            let start = payload.piece(0..payload.size().min(COPIED_BYTES_MAX))?;
            fields.decompressed = compressed::preview(&head.properties, &start, bytes_max);
        }
        write_json(&fields, out);
        let gap = memchr::memmem::rfind(out, PAYLOAD_START)? + PAYLOAD_START.len();
        Some(OpenMessage { payload, is_text, at: 0, end: out.split_off(gap) })
    }
}

impl Pieces for MessageList {
    /// An unreadable payload ends the text without its bracket, so that it never looks complete.
    fn write_next(&mut self, out: &mut Vec<u8>) -> bool {
        if !self.has_begun {
            self.has_begun = true;
            out.push(b'[');
        }
        let Some(open) = &mut self.open else {
            let Some(message) = self.messages.next() else {
                out.push(b']');
                return false;
            };
            self.open = self.begin_message(message, out);
            return self.open.is_some();
        };
        if open.at < open.payload.size() {
            return open.write_piece(out);
        }
        out.append(&mut open.end);
        if self.messages.len() > 0 {
            out.push(b',');
        }
        self.open = None;
        true
    }
}

/// A JSON text whose large payloads are filled in while it is sent.
#[derive(Default)]
pub(in crate::api) struct PageText {
    pub(in crate::api) text: Vec<u8>,
    n_written: usize,
    /// The payloads, each with its position in the text.
    gaps: VecDeque<(usize, OpenMessage)>,
    /// The memory that those payloads need, in bytes.
    payload_memory: usize,
}

impl PageText {
    /// Sets the payload of the last message in the text, which was written with an empty one.
    pub(in crate::api) fn fill(&mut self, payload: Arc<dyn Payload>, is_text: bool, memory: usize) {
        let Some(start) = memchr::memmem::rfind(&self.text, PAYLOAD_START) else {
            unreachable!("every message has a payload field")
        };
        let open = OpenMessage { payload, is_text, at: 0, end: Vec::new() };
        self.gaps.push_back((start + PAYLOAD_START.len(), open));
        self.payload_memory += memory;
    }

    /// Returns the bytes of the text and of the payloads before their encoding.
    pub(in crate::api) fn size(&self) -> usize {
        self.text.len() + self.gaps.iter().map(|(_, open)| open.payload.size()).sum::<usize>()
    }

    pub(in crate::api) fn memory(&self) -> usize {
        self.text.capacity() + self.payload_memory
    }
}

impl Pieces for PageText {
    /// An unreadable payload ends the text inside its string.
    fn write_next(&mut self, out: &mut Vec<u8>) -> bool {
        let end = self.gaps.front().map_or(self.text.len(), |(gap, _)| *gap);
        if self.n_written < end {
            let end = end.min(self.n_written + PIECE_BYTES);
            out.extend_from_slice(&self.text[self.n_written..end]);
            self.n_written = end;
            return true;
        }
        let Some((_, open)) = self.gaps.front_mut() else { return false };
        if open.at < open.payload.size() {
            return open.write_piece(out);
        }
        self.gaps.pop_front();
        true
    }
}

impl OpenMessage {
    /// Writes the next piece of the payload, and returns whether it could be read.
    fn write_piece(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(piece) = piece_at(&*self.payload, self.at) else { return false };
        let n_bytes = if self.is_text {
            let text = leading_text(&piece);
            let mut quoted = Vec::with_capacity(text.len() + 2);
            write_json(&text, &mut quoted);
            out.extend_from_slice(&quoted[1..quoted.len() - 1]);
            text.len()
        } else {
            out.extend_from_slice(STANDARD.encode(&piece).as_bytes());
            piece.len()
        };
        self.at += n_bytes;
        n_bytes > 0
    }
}

fn piece_at(payload: &dyn Payload, at: usize) -> Option<Cow<'_, [u8]>> {
    payload.piece(at..payload.size().min(at + PIECE_BYTES))
}

/// Returns the text before the first invalid or incomplete character.
fn leading_text(piece: &[u8]) -> &str {
    str::from_utf8(piece)
        .or_else(|error| str::from_utf8(&piece[..error.valid_up_to()]))
        .unwrap_or_default()
}

/// Returns `None` if the payload cannot be read.
fn is_utf8(payload: &dyn Payload) -> Option<bool> {
    let mut at = 0;
    while at < payload.size() {
        match leading_text(&piece_at(payload, at)?).len() {
            0 => return Some(false),
            n_bytes => at += n_bytes,
        }
    }
    Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_model::view::AdminMessage;

    fn check(bodies: &[&[u8]]) {
        let message = |body: &[u8]| AdminMessage {
            routing_key: ",\"payload\":\"".to_owned(),
            properties: vec![0, 0],
            body: body.to_vec(),
            ..AdminMessage::default()
        };
        let messages: Vec<_> = bodies.iter().copied().map(message).collect();
        for encoding in [Encoding::Auto, Encoding::Base64] {
            let whole: Vec<_> = messages.iter().map(|it| to_api(it, encoding)).collect();
            let streamed = messages.iter().cloned().map(StreamedMessage::from).collect();
            let mut list = MessageList::new(streamed, encoding, None);
            let mut text = Vec::new();
            while list.write_next(&mut text) {}
            assert_eq!(String::from_utf8(text).unwrap(), serde_json::to_string(&whole).unwrap());

            let mut page = PageText::default();
            let mut expected = Vec::new();
            for (mut fields, body) in whole.into_iter().zip(bodies) {
                write_json(&fields, &mut expected);
                fields.payload.clear();
                write_json(&fields, &mut page.text);
                let payload = Arc::new(axum::body::Bytes::copy_from_slice(body));
                page.fill(payload, fields.payload_encoding == "string", 0);
            }
            let mut text = Vec::new();
            while page.write_next(&mut text) {}
            assert_eq!(text, expected);
        }
    }

    #[test]
    fn empty_and_short_lists_equal_the_whole_encoding() {
        check(&[]);
        check(&[b"", b"a", b"\xff", b""]);
    }

    #[test]
    fn any_character_at_the_end_of_a_piece_equals_the_whole_encoding() {
        let special = "\"\\\n\0\u{e9}\u{20ac}\u{1f407}".as_bytes();
        for n_before in 0..=special.len() {
            let mut text = vec![b'a'; PIECE_BYTES - n_before];
            text.extend_from_slice(special);
            let incomplete = &text[..text.len() - 1];
            check(&[&text, &text.repeat(3), incomplete, &incomplete.repeat(2)]);
        }
    }
}
