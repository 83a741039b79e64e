//! Decodes received frames into events: methods, complete messages, confirms, closes and end of
//! stream.

use std::time::Duration;

use leveret_codec::amqp::{AMQPClass, basic, channel, connection};
use leveret_codec::amqp_types::FieldTable;
use leveret_codec::{
    FrameKind, Method, Properties, TableView, ValueView, decode_content_header, decode_method,
    put_method,
};

use super::{Client, Closed};
use crate::clock::Deadline;

/// The read buffer size in bytes.
const READ_SIZE: usize = 64 * 1024;

/// An event received from the broker.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A method that no other variant covers.
    Method {
        /// The channel.
        channel: u16,
        /// The method.
        method: AMQPClass,
    },
    /// A message from `basic.deliver` or `basic.get-ok`.
    Message(Message),
    /// A message from `basic.return`, with the reply text.
    Returned(Message, String),
    /// A publisher confirm.
    Confirm {
        /// The channel.
        channel: u16,
        /// The publish sequence number.
        tag: u64,
        /// Whether the confirm also covers all earlier publishes.
        multiple: bool,
        /// `true` for an ack, `false` for a nack.
        ack: bool,
    },
    /// The broker closed a channel or the connection. The close is already acknowledged.
    Closed(Closed),
    /// The broker closed the socket.
    End,
}

/// A received message.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Message {
    /// The channel.
    pub channel: u16,
    /// The consumer tag; empty for `basic.get`.
    pub consumer_tag: String,
    /// The delivery tag.
    pub delivery_tag: u64,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// The exchange it was published to.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// Messages left in the queue, for basic.get.
    pub message_count: u32,
    /// Property flags and values.
    pub properties: Vec<u8>,
    /// The body.
    pub body: Vec<u8>,
}

impl Message {
    /// Returns a view of the properties.
    #[must_use]
    pub fn properties(&self) -> Properties<'_> {
        Properties::new(&self.properties)
    }

    /// Returns the headers; empty if there are none.
    #[must_use]
    pub fn headers(&self) -> TableView<'_> {
        self.properties().headers().unwrap_or_default()
    }

    /// Returns the body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the number that [`Outgoing::number`](super::Outgoing::number) put in the body.
    ///
    /// # Panics
    /// If the body is shorter than eight bytes.
    #[must_use]
    #[track_caller]
    pub fn number(&self) -> u64 {
        match self.body.first_chunk() {
            Some(bytes) => u64::from_be_bytes(*bytes),
            None => panic!("the body is not a number: {:?}", self.body),
        }
    }

    /// Returns the headers as an owned table.
    ///
    /// # Panics
    /// If the headers are malformed.
    #[must_use]
    #[track_caller]
    pub fn headers_table(&self) -> FieldTable {
        match leveret_codec::Table::try_from(self.headers()) {
            Ok(table) => FieldTable::from(&table),
            Err(error) => panic!("malformed headers: {error}"),
        }
    }

    /// Returns the value of a string header.
    #[must_use]
    pub fn header_text(&self, name: &str) -> Option<String> {
        match self.headers().get(name) {
            Some(ValueView::LongString(bytes)) => Some(String::from_utf8_lossy(bytes).into_owned()),
            _ => None,
        }
    }
}

/// A message whose header or body is incomplete.
#[derive(Debug)]
pub(super) struct Partial {
    message: Message,
    /// The reply text, for a returned message.
    returned: Option<String>,
    /// The body size, once the header has arrived.
    size: Option<usize>,
}

impl Partial {
    fn new(message: Message, returned: Option<String>) -> Self {
        Self { message, returned, size: None }
    }

    fn is_complete(&self) -> bool {
        self.size.is_some_and(|size| self.message.body.len() >= size)
    }
}

impl Client {
    /// Returns the next event, buffered ones first, or `None` if none arrives within `limit`.
    #[track_caller]
    pub fn next_event(&mut self, limit: Duration) -> Option<Event> {
        match self.inbox.pop_front() {
            Some(event) => Some(event),
            None => self.next_event_by(Deadline::after(limit)),
        }
    }

    /// Returns the first buffered or new event that matches `wanted`. Buffers the others.
    #[track_caller]
    pub(super) fn find_event(
        &mut self,
        limit: Duration,
        wanted: impl Fn(&Event) -> bool,
    ) -> Option<Event> {
        if let Some(at) = self.inbox.iter().position(&wanted) {
            return self.inbox.remove(at);
        }
        let deadline = Deadline::after(limit);
        loop {
            match self.next_event_by(deadline)? {
                event if wanted(&event) => return Some(event),
                Event::End => panic!("the broker closed the socket"),
                Event::Closed(closed) => panic!("the broker closed: {closed:?}"),
                event => self.inbox.push_back(event),
            }
        }
    }

    /// Reads the next event from the socket.
    #[track_caller]
    pub(super) fn next_event_by(&mut self, deadline: Deadline) -> Option<Event> {
        loop {
            if let Some(event) = self.take_frames() {
                return Some(event);
            }
            match self.fill(deadline) {
                None => return None,
                Some(false) => return Some(Event::End),
                Some(true) => {}
            }
        }
    }

    /// Decodes buffered bytes until an event is complete.
    #[track_caller]
    fn take_frames(&mut self) -> Option<Event> {
        loop {
            let input = std::mem::take(&mut self.input);
            let rest = input.get(self.read..).unwrap_or_default();
            let frame = match self.splitter.split(rest) {
                Ok(frame) => frame,
                Err(error) => panic!("the broker sent a malformed frame: {error}: {rest:?}"),
            };
            let used = frame.map_or(0, |(_, used)| used);
            let event =
                frame.and_then(|(frame, _)| self.frame(frame.kind, frame.channel, frame.payload));
            self.input = input;
            self.read += used;
            if event.is_some() || used == 0 {
                return event;
            }
        }
    }

    /// Reads once. Returns `None` on timeout and `Some(false)` at end of stream.
    fn fill(&mut self, deadline: Deadline) -> Option<bool> {
        self.input.drain(..self.read);
        self.read = 0;
        let have = self.input.len();
        self.input.resize(have + READ_SIZE, 0);
        let room = self.input.get_mut(have..).unwrap_or_default();
        let read = self.stream.read(room, deadline.left());
        // A connection reset counts as end of stream.
        let n = read.unwrap_or(Some(0));
        self.input.truncate(have + n.unwrap_or(0));
        n.map(|n| n > 0)
    }

    #[track_caller]
    fn frame(&mut self, kind: FrameKind, channel: u16, payload: &[u8]) -> Option<Event> {
        match kind {
            FrameKind::HEARTBEAT => {
                self.heartbeats += 1;
                None
            }
            FrameKind::METHOD => match decode_method(payload) {
                Ok(method) => self.method(channel, method),
                Err(error) => panic!("the broker sent a malformed method: {error}: {payload:?}"),
            },
            _ => self.content(kind, channel, payload),
        }
    }

    fn method(&mut self, channel: u16, method: Method<'_>) -> Option<Event> {
        let confirm = |tag, multiple, ack| Some(Event::Confirm { channel, tag, multiple, ack });
        let (message, returned) = match method {
            Method::Ack { delivery_tag, multiple } => return confirm(delivery_tag, multiple, true),
            Method::Nack { delivery_tag, multiple, .. } => {
                return confirm(delivery_tag, multiple, false);
            }
            Method::Other(AMQPClass::Basic(method)) => match content_method(channel, method) {
                Ok(content) => content,
                Err(method) => {
                    return Some(Event::Method { channel, method: AMQPClass::Basic(method) });
                }
            },
            Method::Other(method) => return Some(self.closing(channel, method)),
            other => panic!("the broker sent a client-only method: {other:?}"),
        };
        self.partial.insert(channel, Partial::new(message, returned));
        None
    }

    /// Converts a method to an event, acknowledging it if it is a close.
    fn closing(&mut self, channel: u16, method: AMQPClass) -> Event {
        let (code, text, answer) = match method {
            AMQPClass::Connection(connection::AMQPMethod::Close(close)) => {
                let answer = connection::AMQPMethod::CloseOk(connection::CloseOk {});
                (close.reply_code, close.reply_text, AMQPClass::Connection(answer))
            }
            AMQPClass::Channel(channel::AMQPMethod::Close(close)) => {
                let answer = channel::AMQPMethod::CloseOk(channel::CloseOk {});
                (close.reply_code, close.reply_text, AMQPClass::Channel(answer))
            }
            method => return Event::Method { channel, method },
        };
        put_method(&mut self.output, channel, &answer);
        let output = self.output.split();
        // The broker may have closed the socket already.
        let _ = self.stream.write(&output);
        Event::Closed(Closed { channel, code, text: text.to_string() })
    }

    #[track_caller]
    fn content(&mut self, kind: FrameKind, channel: u16, payload: &[u8]) -> Option<Event> {
        let Some(partial) = self.partial.get_mut(&channel) else {
            panic!("the broker sent content without a method on channel {channel}");
        };
        if kind == FrameKind::HEADER {
            match decode_content_header(payload) {
                Ok(header) => {
                    partial.size = Some(header.body_size as usize);
                    partial.message.properties = header.properties.to_vec();
                }
                Err(error) => panic!("the broker sent a malformed header: {error}"),
            }
        } else {
            partial.message.body.extend_from_slice(payload);
        }
        if !partial.is_complete() {
            return None;
        }
        self.partial.remove(&channel).map(|whole| match whole.returned {
            None => Event::Message(whole.message),
            Some(text) => Event::Returned(whole.message, text),
        })
    }
}

/// Returns the message that a method starts and its reply text, or the method itself if it has no
/// content.
fn content_method(
    channel: u16,
    method: basic::AMQPMethod,
) -> Result<(Message, Option<String>), basic::AMQPMethod> {
    let base = Message { channel, ..Message::default() };
    Ok(match method {
        basic::AMQPMethod::Deliver(deliver) => {
            let message = Message {
                consumer_tag: deliver.consumer_tag.into(),
                delivery_tag: deliver.delivery_tag,
                redelivered: deliver.redelivered,
                exchange: deliver.exchange.into(),
                routing_key: deliver.routing_key.into(),
                ..base
            };
            (message, None)
        }
        basic::AMQPMethod::GetOk(got) => {
            let message = Message {
                delivery_tag: got.delivery_tag,
                redelivered: got.redelivered,
                exchange: got.exchange.into(),
                routing_key: got.routing_key.into(),
                message_count: got.message_count,
                ..base
            };
            (message, None)
        }
        basic::AMQPMethod::Return(back) => {
            let message = Message {
                exchange: back.exchange.into(),
                routing_key: back.routing_key.into(),
                ..base
            };
            (message, Some(back.reply_text.to_string()))
        }
        other => return Err(other),
    })
}
