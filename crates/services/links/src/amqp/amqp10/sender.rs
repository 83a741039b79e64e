//! The sending link of an AMQP 1.0 destination: turns records into messages. Hot path.

use std::ops::Range;

use bytes::BytesMut;
use leveret_amqp10::{Additions, Outbound};
use leveret_amqp10_records::stored_form;
use leveret_client::amqp10::Session;
use leveret_frontend::internal::PackedMessage;
use leveret_model::record::sections::Sections;

use super::{Edits, Forwarder, LINK, Node};
use crate::LinkError;
use crate::amqp::cc;
use crate::message::{BodyFile, Message};

/// The start of the addresses of queues at RabbitMQ and leveret.
const QUEUE_PREFIXES: [&str; 3] = ["/queues/", "/queue/", "/amq/queue/"];

pub(super) struct Sender {
    edits: Edits,
    forwarder: Option<Forwarder>,
    /// Whether the messages are for one queue, whatever their `x-cc` says.
    hides_cc: bool,
    outbound: Outbound,
    n_begun: u64,
    /// The message whose last frame has yet to be sent.
    current: Option<Layout>,
    prefix: Vec<u8>,
    suffix: Vec<u8>,
}

/// The place of a record's body in its message.
enum Layout {
    BodyAfterPrefix,
    BodyInPrefix,
    /// Likewise, and the prefix has moved to this file.
    PrefixInFile(Box<BodyFile>),
}

impl Sender {
    pub(super) fn new(node: &Node) -> Self {
        Self {
            edits: node.edits.clone(),
            forwarder: node.forwarder.clone(),
            hides_cc: QUEUE_PREFIXES.iter().any(|prefix| node.address.starts_with(prefix)),
            outbound: Outbound::default(),
            n_begun: 0,
            current: None,
            prefix: Vec::new(),
            suffix: Vec::new(),
        }
    }

    /// Returns the number of messages whose first frame has been sent.
    pub(super) fn n_begun(&self) -> u64 {
        self.n_begun
    }

    /// Buffers the next frame of a message. Returns whether that was the last.
    pub(super) fn send_frame(
        &mut self,
        message: &Message,
        session: &mut Session,
        out: &mut BytesMut,
    ) -> Result<bool, LinkError> {
        let packed = &message.packed;
        let layout = match (self.current.take(), &message.file) {
            (Some(layout), _) => layout,
            (None, None) => self.convert(packed, packed.body()),
            (None, Some(file)) => self.convert_file(packed, file)?,
        };
        let is_last = match (&layout, &message.file) {
            (Layout::BodyAfterPrefix, None) => {
                session.send_frame(LINK, &[&self.prefix, packed.body(), &self.suffix], out)
            }
            (Layout::BodyInPrefix, _) => {
                session.send_frame(LINK, &[&self.prefix, &self.suffix], out)
            }
            (Layout::BodyAfterPrefix, Some(file)) | (Layout::PrefixInFile(file), _) => {
                self.send_frame_of_file(file, session, out)?
            }
        };
        if !is_last {
            self.current = Some(layout);
        } else if matches!(layout, Layout::BodyInPrefix) {
            self.prefix = Vec::new();
        }
        Ok(is_last)
    }

    /// Buffers the next frame of the prefix, `file` and the suffix.
    fn send_frame_of_file(
        &self,
        file: &BodyFile,
        session: &mut Session,
        out: &mut BytesMut,
    ) -> Result<bool, LinkError> {
        let file_start = self.prefix.len();
        let file_end = file_start + file.n_bytes();
        let total = file_end + self.suffix.len();
        let mut result = Ok(());
        let is_last = session.send_frame_with(LINK, total, out, |frame, out| {
            out.extend_from_slice(&self.prefix[overlap(&frame, 0..file_start)]);
            result = file.copy_to(overlap(&frame, file_start..file_end), out);
            out.extend_from_slice(&self.suffix[overlap(&frame, file_end..total)]);
        });
        result.map(|()| is_last)
    }

    /// Like [`Self::convert`], for a body in a file. It stays on disk if there is space.
    fn convert_file(&mut self, head: &PackedMessage, file: &BodyFile) -> Result<Layout, LinkError> {
        file.convert(&[], |body| {
            let layout = self.convert(head, body);
            if matches!(layout, Layout::BodyInPrefix)
                && let Ok(encoded) = file.another(&self.prefix)
            {
                self.prefix = Vec::new();
                return Layout::PrefixInFile(Box::new(encoded));
            }
            layout
        })
    }

    /// Encodes the parts of a message around its body.
    fn convert(&mut self, message: &PackedMessage, body: &[u8]) -> Layout {
        self.n_begun += 1;
        let hidden = if self.hides_cc { cc::hide(message.properties()) } else { None };
        let properties = hidden.as_deref().unwrap_or_else(|| message.properties());
        let sections = Sections::parse(message.sections()).unwrap_or(Sections::NONE);
        let stored = stored_form(properties, body, sections);
        let forwarded = self.forwarder.iter().flat_map(Forwarder::annotations);
        let annotations: Vec<_> = forwarded.chain(self.edits.annotations()).collect();
        let application_properties: Vec<_> = self.edits.application_properties().collect();
        let additions = Additions {
            omit_route: true,
            annotations: &annotations,
            application_properties: &application_properties,
            ..Additions::default()
        };
        let payload = self.outbound.convert(&stored, &additions);
        self.edits.copy_with_properties(payload.prefix, &mut self.prefix);
        payload.suffix.clone_into(&mut self.suffix);
        if payload.body.len() == body.len() {
            return Layout::BodyAfterPrefix;
        }
        self.outbound.release();
        Layout::BodyInPrefix
    }
}

/// Returns the bytes of a frame that lie in `part`, counted from the start of that part.
fn overlap(frame: &Range<usize>, part: Range<usize>) -> Range<usize> {
    let within = |offset: usize| offset.clamp(part.start, part.end) - part.start;
    within(frame.start)..within(frame.end)
}

#[cfg(test)]
mod tests;
