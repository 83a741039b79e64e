//! The client side of the stream protocol. It has one publisher for each stream, declared at its
//! first message. A member of a group settles a message by storing its offset.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use leveret_amqp10::{Message, put_data};
use leveret_engine::Timestamp;
use leveret_protocol_stream::testing::{self, Received, fields, handshake, key};
use leveret_protocol_stream::{Address, Connection, Settings};

use super::{Closure, Delivery, Event, Fields, Outgoing, Style, Subscription, Wire};
use crate::node::Node;
use crate::replication::tests::simulation::ledger::{Outcome, Settled};
use crate::replication::tests::simulation::plan::Succession;
use crate::testing::Socket;

/// Response codes.
const OK: u64 = 1;
const NO_STREAM: u64 = 2;
const STREAM_UNAVAILABLE: u64 = 6;
const NO_OFFSET: u64 = 19;

/// The ways in which a subscription starts.
const FIRST: u16 = 1;
const OFFSET: u16 = 4;

pub(super) struct Stream {
    style: Style,
    /// The publishers by id. Only the last one can be waiting for a response.
    publishers: Vec<Publisher>,
    /// The messages that wait for their publisher, and those behind them.
    backlog: VecDeque<Outgoing>,
    subscription: Option<Reading>,
}

struct Publisher {
    stream: String,
    /// `None` until it may publish.
    next_id: Option<u64>,
    /// The message numbers by publishing id.
    unconfirmed: BTreeMap<u64, usize>,
}

struct Reading {
    stream: String,
    group: Option<&'static str>,
    /// The consumer update that is answered once the stored offset is known.
    activation: Option<u32>,
}

impl Stream {
    pub(super) fn connect(node: &Node, style: &Style, now: Timestamp) -> (Socket, Self) {
        let mut socket = Socket::open(node, now, |connection: &mut Connection| {
            connection.wire.configure(Arc::new(Settings::default()), Address::default(), None);
        });
        socket.write(&handshake(style.frame_bytes_max, 0).concat());
        let wire = Self {
            style: style.clone(),
            publishers: Vec::new(),
            backlog: VecDeque::new(),
            subscription: None,
        };
        (socket, wire)
    }

    fn reference(&self) -> &str {
        self.style.reference.as_ref().map_or("", |(name, _)| name)
    }

    fn succession(&self) -> Option<Succession> {
        self.style.reference.as_ref().map(|(_, succession)| *succession)
    }

    /// Sends the messages at the head of the backlog whose publisher is ready.
    fn flush(&mut self, socket: &mut Socket) {
        let has_fixed_ids = self.succession() == Some(Succession::Resends);
        while let Some(message) = self.backlog.front() {
            let Some(index) = self.publishers.iter().position(|it| it.stream == message.key) else {
                let declare = fields().u8(self.publishers.len() as u8).text(self.reference());
                socket.write(&declare.text(&message.key).request(key::DECLARE_PUBLISHER));
                let stream = message.key.clone();
                self.publishers.push(Publisher {
                    stream,
                    next_id: None,
                    unconfirmed: BTreeMap::new(),
                });
                return;
            };
            let publisher = &mut self.publishers[index];
            let Some(next_id) = publisher.next_id else { return };
            let id = if has_fixed_ids { message.number as u64 } else { next_id };
            publisher.next_id = Some(id + 1);
            publisher.unconfirmed.insert(id, message.number);
            let mut sections = Vec::new();
            put_data(&mut sections, &message.body);
            socket.write(
                &fields().u8(index as u8).u32(1).u64(id).bytes(&sections).frame(key::PUBLISH, 1),
            );
            self.backlog.pop_front();
        }
    }

    fn handle(&mut self, socket: &mut Socket, frame: &Received, events: &mut Vec<Event>) {
        let mut content = Fields::new(&frame.content.0);
        match frame.key {
            key::TUNE | key::HEARTBEAT => {}
            key::PUBLISH_CONFIRM | key::PUBLISH_ERROR => {
                let publisher = &mut self.publishers[content.number(1) as usize];
                for _ in 0..content.number(4) {
                    let number = publisher.unconfirmed.remove(&content.number(8));
                    let number = number.expect("O4: a confirm without a publish");
                    if frame.key == key::PUBLISH_CONFIRM {
                        events.push(Event::Answered(number, Outcome::Confirmed));
                    } else {
                        events.push(closed(content.number(2), "a publish"));
                    }
                }
            }
            key::DELIVER => self.deliver(socket, frame, events),
            key::CONSUMER_UPDATE => self.update_consumer(socket, content, events),
            key::METADATA_UPDATE => {
                let code = content.number(2);
                let stream = content.text(2);
                if self.subscription.as_ref().is_some_and(|reading| reading.stream == stream) {
                    events.push(Event::ConsumerCancelled);
                }
                events.push(closed(code, "a metadata update"));
            }
            key::CLOSE => {
                let _correlation_and_code = content.number(6);
                events.push(Event::Closed(Closure::Outage, content.text(2)));
            }
            // Credit for a subscription that has ended meanwhile.
            response if response == key::CREDIT | key::RESPONSE => {}
            response => self.handle_response(socket, response ^ key::RESPONSE, content, events),
        }
    }

    fn handle_response(
        &mut self,
        socket: &mut Socket,
        request: u16,
        mut content: Fields,
        events: &mut Vec<Event>,
    ) {
        let _correlation = content.number(4);
        match (request, content.number(2)) {
            (key::DECLARE_PUBLISHER, OK) if self.succession() == Some(Succession::Resumes) => {
                let stream = &self.publishers.last().unwrap().stream;
                socket.write(
                    &fields().text(self.reference()).text(stream).request(key::QUERY_SEQUENCE),
                );
            }
            (key::DECLARE_PUBLISHER, OK) => self.publishers.last_mut().unwrap().next_id = Some(0),
            (key::QUERY_SEQUENCE, OK) => {
                self.publishers.last_mut().unwrap().next_id = Some(content.number(8) + 1);
            }
            (key::QUERY_OFFSET, OK) => {
                self.activate(socket, &fields().u16(OFFSET).u64(content.number(8) + 1));
            }
            (key::QUERY_OFFSET, NO_OFFSET) => self.activate(socket, &fields().u16(FIRST)),
            (key::SUBSCRIBE, OK) => events.push(Event::ConsumerStarted),
            (key::UNSUBSCRIBE, OK) => {
                self.subscription = None;
                events.push(Event::ConsumerEnded);
            }
            (
                key::PEER_PROPERTIES | key::SASL_HANDSHAKE | key::SASL_AUTHENTICATE | key::OPEN,
                OK,
            ) => {}
            (_, code) => events.push(closed(code, &format!("the response to command {request}"))),
        }
    }

    fn deliver(&self, socket: &mut Socket, frame: &Received, events: &mut Vec<Event>) {
        let chunk = frame.chunk().expect("D2: a chunk is invalid");
        for (offset, sections) in (chunk.first..).zip(&chunk.messages) {
            let body = Message::decode(sections).unwrap().body.only_data().unwrap().to_vec();
            let delivery =
                Delivery { tag: offset, offset: Some(offset), body, ..Delivery::default() };
            events.push(Event::Delivered(delivery));
        }
        socket.write(&fields().u8(0).u16(1).frame(key::CREDIT, 1));
    }

    fn update_consumer(
        &mut self,
        socket: &mut Socket,
        mut content: Fields,
        events: &mut Vec<Event>,
    ) {
        let correlation = content.number(4) as u32;
        let _subscription = content.number(1);
        let reading = self.subscription.as_mut().expect("O4: a consumer update without a consumer");
        if content.number(1) == 1 {
            reading.activation = Some(correlation);
            let query = fields().text(reading.group.unwrap()).text(&reading.stream);
            socket.write(&query.request(key::QUERY_OFFSET));
        } else {
            events.push(Event::TurnEnded);
            answer_update(socket, correlation, &fields().u16(FIRST));
        }
    }

    fn activate(&mut self, socket: &mut Socket, start: &testing::Fields) {
        if let Some(correlation) = self.subscription.as_mut().and_then(|it| it.activation.take()) {
            answer_update(socket, correlation, start);
        }
    }
}

impl Wire for Stream {
    fn publish(&mut self, socket: &mut Socket, message: Outgoing) {
        self.backlog.push_back(message);
        self.flush(socket);
    }

    fn end_transaction(&mut self, _: &mut Socket, _: bool) {
        unreachable!("the stream protocol has no transactions");
    }

    fn consume(&mut self, socket: &mut Socket, subscription: &Subscription<'_>) {
        let properties = match subscription.group {
            Some(group) => vec![("single-active-consumer", "true"), ("name", group)],
            None => Vec::new(),
        };
        let subscribe = fields().u8(0).text(subscription.queue).u16(FIRST).u16(2).map(&properties);
        socket.write(&subscribe.request(key::SUBSCRIBE));
        let stream = subscription.queue.to_owned();
        self.subscription = Some(Reading { stream, group: subscription.group, activation: None });
    }

    fn cancel(&mut self, socket: &mut Socket) {
        socket.write(&fields().u8(0).request(key::UNSUBSCRIBE));
    }

    fn settle(&mut self, socket: &mut Socket, offset: u64, _: Settled) {
        if let Some(Reading { stream, group: Some(group), .. }) = &self.subscription {
            socket
                .write(&fields().text(group).text(stream).u64(offset).frame(key::STORE_OFFSET, 1));
        }
    }

    fn receive(&mut self, socket: &mut Socket) -> Vec<Event> {
        let received = socket.read();
        let mut rest = &received[..];
        let mut events = Vec::new();
        while let Some((size, after)) = rest.split_first_chunk() {
            let size = u32::from_be_bytes(*size);
            let max = self.style.frame_bytes_max;
            assert!(
                size <= max,
                "H3: a frame of {size} bytes exceeds the negotiated size of {max}"
            );
            let (payload, after) = after.split_at(size as usize);
            let frame = Received {
                key: u16::from_be_bytes([payload[0], payload[1]]),
                version: u16::from_be_bytes([payload[2], payload[3]]),
                content: fields().raw(&payload[4..]),
            };
            self.handle(socket, &frame, &mut events);
            rest = after;
        }
        self.flush(socket);
        events
    }

    fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }
}

fn answer_update(socket: &mut Socket, correlation: u32, start: &testing::Fields) {
    let answer = fields().u32(correlation).u16(OK as u16).raw(&start.0);
    socket.write(&answer.frame(key::CONSUMER_UPDATE | key::RESPONSE, 1));
}

/// The client reconnects after any error.
fn closed(code: u64, cause: &str) -> Event {
    let is_missing = matches!(code, NO_STREAM | STREAM_UNAVAILABLE);
    let closure = if is_missing { Closure::Missing } else { Closure::Other };
    Event::Closed(closure, format!("{cause} has the code {code}"))
}
