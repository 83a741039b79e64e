//! The sending link of an AMQP 1.0 destination: turns records into messages. Hot path.

use bytes::BytesMut;
use leveret_amqp10::{Additions, Outbound};
use leveret_amqp10_records::stored_form;
use leveret_client::amqp10::Session;
use leveret_frontend::internal::PackedMessage;
use leveret_model::record::sections::Sections;

use super::{Edits, Forwarder, LINK, Node};
use crate::amqp::cc;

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
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    BodyAfterPrefix,
    BodyInPrefix,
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
        message: &PackedMessage,
        session: &mut Session,
        out: &mut BytesMut,
    ) -> bool {
        let layout = self.current.unwrap_or_else(|| self.convert(message));
        let body = if layout == Layout::BodyAfterPrefix { message.body() } else { &[] };
        let is_last = session.send_frame(LINK, &[&self.prefix, body, &self.suffix], out);
        self.current = (!is_last).then_some(layout);
        if is_last && layout == Layout::BodyInPrefix {
            self.prefix = Vec::new();
            self.outbound.release();
        }
        is_last
    }

    /// Encodes the parts of a message around its body.
    fn convert(&mut self, message: &PackedMessage) -> Layout {
        self.n_begun += 1;
        let hidden = if self.hides_cc { cc::hide(message.properties()) } else { None };
        let properties = hidden.as_deref().unwrap_or_else(|| message.properties());
        let sections = Sections::parse(message.sections()).unwrap_or(Sections::NONE);
        let stored = stored_form(properties, message.body(), sections);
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
        let is_apart = payload.body.len() == message.body().len();
        if is_apart { Layout::BodyAfterPrefix } else { Layout::BodyInPrefix }
    }
}
