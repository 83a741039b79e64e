//! A blocking AMQP test client that sends exactly what the test specifies, including invalid input.
//! This file has the socket, calls and closes. `handshake` logs in, `reading` decodes events, and
//! `content` publishes and settles messages.

mod content;
mod handshake;
mod reading;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use leveret_codec::amqp::{AMQPClass, basic, channel, connection};
use leveret_codec::amqp_types::{AMQPValue, FieldTable};
use leveret_codec::{Splitter, put_method};

use crate::broker::Broker;
use crate::call::Call;
use crate::clock::{Deadline, TIMEOUT};
use crate::stream::Stream;

pub use content::Outgoing;
pub use handshake::Login;
use reading::Partial;
pub use reading::{Event, Message};

/// A client connection.
#[derive(Debug)]
pub struct Client {
    stream: Stream,
    splitter: Splitter,
    /// Received bytes; those before `read` are consumed.
    input: Vec<u8>,
    read: usize,
    output: BytesMut,
    /// Events received while waiting for a different event.
    inbox: VecDeque<Event>,
    /// Incomplete messages, by channel.
    partial: BTreeMap<u16, Partial>,
    frame_max: u32,
    timeout: Duration,
    heartbeats: u64,
    server_properties: FieldTable,
}

/// A channel or connection close sent by the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closed {
    /// The channel, or 0 for the connection.
    pub channel: u16,
    /// The reply code.
    pub code: u16,
    /// The reply text.
    pub text: String,
}

/// Builds an argument table.
#[must_use]
pub fn arguments<const N: usize>(pairs: [(&str, AMQPValue); N]) -> FieldTable {
    let mut table = FieldTable::default();
    for (name, value) in pairs {
        table.insert(name.into(), value);
    }
    table
}

/// Builds a long string table value.
#[must_use]
pub fn text(value: &str) -> AMQPValue {
    AMQPValue::LongString(value.into())
}

impl Client {
    /// Connects, logs in as guest and opens channel 1.
    ///
    /// # Panics
    /// When the broker refuses.
    #[track_caller]
    #[must_use]
    pub fn connect(broker: &Broker) -> Self {
        let mut client = Self::login(broker.amqp(), &Login::default());
        client.open(1);
        client
    }

    /// Opens a TCP connection without sending anything.
    ///
    /// # Panics
    /// If the connection fails.
    #[track_caller]
    #[must_use]
    pub fn raw(address: SocketAddr) -> Self {
        match Stream::plain(address) {
            Ok(stream) => Self::over(stream),
            Err(error) => panic!("cannot connect to {address}: {error}"),
        }
    }

    pub(crate) fn over(stream: Stream) -> Self {
        Self {
            stream,
            // There is no frame size limit until `frame_max` is negotiated.
            splitter: Splitter::new(0),
            input: Vec::new(),
            read: 0,
            output: BytesMut::new(),
            inbox: VecDeque::new(),
            partial: BTreeMap::new(),
            frame_max: 0,
            timeout: TIMEOUT,
            heartbeats: 0,
            server_properties: FieldTable::default(),
        }
    }

    /// Sets the timeout for all later reads and writes.
    ///
    /// # Panics
    /// If the timeout is zero.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
        if let Err(error) = self.stream.socket().set_write_timeout(Some(timeout)) {
            panic!("cannot set timeout {timeout:?}: {error}");
        }
    }

    /// Returns the server properties from `connection.start`.
    #[must_use]
    pub fn server_properties(&self) -> &FieldTable {
        &self.server_properties
    }

    /// Returns the number of heartbeats received.
    #[must_use]
    pub fn heartbeats(&self) -> u64 {
        self.heartbeats
    }

    /// Returns the negotiated maximum frame size in bytes.
    #[must_use]
    pub fn frame_max(&self) -> u32 {
        self.frame_max
    }

    /// Opens a channel.
    ///
    /// # Panics
    /// When the broker refuses.
    #[track_caller]
    pub fn open(&mut self, channel: u16) {
        self.call(channel, channel::Open::default());
    }

    /// Enables publisher confirms on a channel.
    ///
    /// # Panics
    /// If the broker refuses.
    #[track_caller]
    pub fn confirms(&mut self, channel: u16) {
        self.call(channel, leveret_codec::amqp::confirm::Select::default());
    }

    /// Sends a method and waits for its response. Other events are buffered.
    ///
    /// # Panics
    /// If the response is unexpected or times out.
    #[track_caller]
    pub fn call<C: Call>(&mut self, channel: u16, call: C) -> C::Response {
        let method = call.method();
        let name = format!("{method:?}");
        self.send_method(channel, &method);
        match self.next_method(channel) {
            Ok(response) => match C::response(response.clone()) {
                Some(response) => response,
                None => panic!("{name} was answered with {response:?}"),
            },
            Err(closed) => panic!("{name} was refused: {closed:?}"),
        }
    }

    /// Sends a method that must be refused, acknowledges the close and returns it.
    ///
    /// # Panics
    /// If the method succeeds.
    #[track_caller]
    pub fn refused<C: Call>(&mut self, channel: u16, call: C) -> Closed {
        let method = call.method();
        self.send_method(channel, &method);
        match self.next_method(channel) {
            Ok(response) => panic!("{method:?} was answered with {response:?}"),
            Err(closed) => closed,
        }
    }

    /// Sends a method without waiting for its response.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn send<C: Call>(&mut self, channel: u16, call: C) {
        self.send_method(channel, &call.method());
    }

    /// Like [`Client::send`], for methods that have no response.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn send_method(&mut self, channel: u16, method: &AMQPClass) {
        put_method(&mut self.output, channel, method);
        self.flush();
    }

    /// Sends raw bytes.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        if let Err(error) = self.try_send_bytes(bytes) {
            panic!("cannot write to the broker: {error}");
        }
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// If the write fails, for example because the broker closed the socket.
    pub fn try_send_bytes(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.stream.write(bytes)
    }

    #[track_caller]
    fn flush(&mut self) {
        let output = self.output.split();
        self.send_bytes(&output);
    }

    /// Returns the next method on the channel, or the close of the channel or connection. Other
    /// events are buffered.
    #[track_caller]
    fn next_method(&mut self, channel: u16) -> Result<AMQPClass, Closed> {
        let deadline = Deadline::after(self.timeout);
        let mut others = VecDeque::new();
        let result = loop {
            match self.next_event_by(deadline) {
                Some(Event::Method { channel: at, method }) if at == channel => break Ok(method),
                Some(Event::Closed(closed)) if closed.channel == channel || closed.channel == 0 => {
                    break Err(closed);
                }
                Some(Event::End) => panic!("the broker closed the socket instead of responding"),
                Some(other) => others.push_back(other),
                None => panic!("no response on channel {channel} within {:?}", self.timeout),
            }
        };
        self.inbox.append(&mut others);
        result
    }

    /// Waits until the broker closes `channel` (0 is the connection) and checks the code and text.
    /// Acknowledges the close and discards earlier events.
    ///
    /// # Panics
    /// If no close arrives, or a different one.
    #[track_caller]
    pub fn expect_close(&mut self, channel: u16, code: u16, text: &str) {
        let closed = self.closed();
        let expected = Closed { channel, code, text: text.to_owned() };
        assert_eq!(closed, expected);
    }

    /// Waits for the next close and acknowledges it.
    ///
    /// # Panics
    /// If no close arrives.
    #[track_caller]
    pub fn closed(&mut self) -> Closed {
        let deadline = Deadline::after(self.timeout);
        loop {
            match self.next_event_by(deadline) {
                Some(Event::Closed(closed)) => return closed,
                Some(Event::End) => panic!("the broker closed the socket without a close method"),
                Some(_) => {}
                None => panic!("the broker closed nothing within {:?}", self.timeout),
            }
        }
    }

    /// Waits until the broker closes the socket without sending a method.
    ///
    /// # Panics
    /// If an event arrives, or the socket is still open after `limit`.
    #[track_caller]
    pub fn expect_silent_end(&mut self, limit: Duration) {
        match self.next_event_by(Deadline::after(limit)) {
            Some(Event::End) => {}
            Some(other) => panic!("the broker sent {other:?} instead of closing the socket"),
            None => panic!("the broker did not close the socket within {limit:?}"),
        }
    }

    /// Waits until the broker closes the socket, discarding earlier events.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn expect_end(&mut self) {
        let deadline = Deadline::after(self.timeout);
        loop {
            match self.next_event_by(deadline) {
                Some(Event::End) => return,
                Some(_) => {}
                None => panic!("the broker did not close the socket within {:?}", self.timeout),
            }
        }
    }

    /// Closes a channel and waits for `close-ok`.
    ///
    /// # Panics
    /// If `close-ok` does not arrive.
    #[track_caller]
    pub fn close_channel(&mut self, channel: u16) {
        let close = channel::Close { reply_code: 200, ..channel::Close::default() };
        self.call(channel, close);
    }

    /// Closes the connection and waits for `close-ok`.
    ///
    /// # Panics
    /// If `close-ok` does not arrive.
    #[track_caller]
    pub fn close(mut self) {
        let close = connection::Close { reply_code: 200, ..connection::Close::default() };
        self.call(0, close);
    }

    /// Starts a consumer. The client never acks automatically.
    ///
    /// # Panics
    /// If the broker refuses.
    #[track_caller]
    pub fn consume(&mut self, channel: u16, queue: &str, tag: &str, no_ack: bool) {
        let consume = basic::Consume {
            queue: queue.into(),
            consumer_tag: tag.into(),
            no_ack,
            ..basic::Consume::default()
        };
        self.call(channel, consume);
    }

    /// Sets the prefetch count for consumers started later on the channel.
    ///
    /// # Panics
    /// If the broker refuses.
    #[track_caller]
    pub fn prefetch(&mut self, channel: u16, count: u16) {
        self.call(channel, basic::Qos { prefetch_count: count, global: false });
    }
}
