//! The client side of AMQP 0-9-1, the only protocol in which clients get and change the topology.
//!
//! It has one channel each for consuming, publishing and the topology, and reopens a channel that
//! the node closes. A client that acknowledges in transactions consumes and publishes on one.

use std::collections::BTreeMap;

use leveret_codec::Properties;
use leveret_engine::{Table, Timestamp, Value, link};
use leveret_protocol::connection::Connection;

use super::{Closure, Delivery, Event, Fields, Outgoing, Style, Subscription, Transacted, Wire};
use crate::node::Node;
use crate::replication::tests::simulation::ledger::{Outcome, Settled};
use crate::testing::Socket;
use crate::testing::amqp::table;

const CONSUMING: u8 = 1;
const PUBLISHING: u8 = 2;
pub(crate) const TOPOLOGY: u8 = 3;

/// The class and method id of a method.
type MethodId = (u16, u16);

/// An argument of a method.
pub(crate) enum Arg<'a> {
    Bits(u8),
    Short(u16),
    Long(u32),
    LongLong(u64),
    Name(&'a str),
    LongText(&'a str),
    Table(&'a Table),
}

/// A method from the node, with its content if it has any.
pub(crate) struct Method {
    channel: u8,
    pub(crate) id: MethodId,
    pub(crate) arguments: Fields,
    properties: Vec<u8>,
    body: Vec<u8>,
}

pub(super) struct Amqp091 {
    style: Style,
    /// The channel of publishes.
    publishing: u8,
    consumer_tag: String,
    last_tag: u64,
    /// The messages that wait for a confirm, by publish tag.
    unconfirmed: BTreeMap<u64, usize>,
}

impl Amqp091 {
    pub(super) fn connect(node: &Node, style: &Style, now: Timestamp) -> (Socket, Self) {
        let mut socket = Socket::open(node, now, |_: &mut Connection| {});
        socket.write(b"AMQP\0\0\x09\x01");
        let capabilities = table(&[
            ("consumer_cancel_notify", true.into()),
            (link::CAPABILITY, style.is_link.into()),
        ]);
        let properties = table(&[("capabilities", Value::Table(capabilities))]);
        let response = Arg::LongText("\0guest\0guest");
        let login = [Arg::Table(&properties), Arg::Name("PLAIN"), response, Arg::Name("en_US")];
        send(&mut socket, 0, (10, 11), &login);
        send(&mut socket, 0, (10, 31), &[Arg::Short(8), Arg::Long(128 << 10), Arg::Short(0)]);
        send(&mut socket, 0, (10, 40), &[Arg::Name("/"), Arg::Name(""), Arg::Bits(0)]);
        let shares_channel = style.transacted == Transacted::PublishesAndAcks;
        let mut wire = Self {
            style: style.clone(),
            publishing: if shares_channel { CONSUMING } else { PUBLISHING },
            consumer_tag: String::new(),
            last_tag: 0,
            unconfirmed: BTreeMap::new(),
        };
        for channel in [CONSUMING, PUBLISHING, TOPOLOGY] {
            wire.open_channel(&mut socket, channel);
        }
        (socket, wire)
    }

    fn open_channel(&mut self, socket: &mut Socket, channel: u8) {
        send(socket, channel, (20, 10), &[Arg::Name("")]);
        if channel == CONSUMING {
            let is_global = Arg::Bits(self.style.is_global.into());
            send(
                socket,
                channel,
                (60, 10),
                &[Arg::Long(0), Arg::Short(self.style.prefetch), is_global],
            );
        }
        if channel == self.publishing {
            self.last_tag = 0;
            self.unconfirmed.clear();
            if self.style.transacted == Transacted::Nothing {
                send(socket, channel, (85, 10), &[Arg::Bits(0)]);
            } else {
                send(socket, channel, (90, 10), &[]);
            }
        }
    }

    fn handle(&mut self, socket: &mut Socket, mut method: Method, events: &mut Vec<Event>) {
        let arguments = &mut method.arguments;
        match method.id {
            (10, 10 | 30 | 41) | (20, 11) | (60, 11) | (85, 11) | (90, 11) => {}
            (10, 50) => {
                let is_outage = matches!(arguments.number(2), 320 | 541);
                let closure = if is_outage { Closure::Outage } else { Closure::Other };
                events.push(Event::Closed(closure, arguments.text(1)));
            }
            (20, 40) => self.channel_closed(socket, method, events),
            _ if method.channel == TOPOLOGY => events.push(Event::Response(Ok(method))),
            (60, id @ (80 | 120)) => {
                let tag = arguments.number(8);
                assert!(self.unconfirmed.contains_key(&tag), "O4: a confirm without a publish");
                let first = if arguments.number(1) & 1 == 1 { 0 } else { tag };
                let outcome = if id == 80 { Outcome::Confirmed } else { Outcome::Refused };
                for (_, number) in self.unconfirmed.extract_if(first..=tag, |_, _| true) {
                    events.push(Event::Answered(number, outcome));
                }
            }
            (90, 21) => events.push(Event::TransactionEnded(Outcome::Confirmed)),
            (90, 31) => events.push(Event::TransactionEnded(Outcome::RolledBack)),
            (60, 21) => events.push(Event::ConsumerStarted),
            (60, 30) => events.push(Event::ConsumerCancelled),
            (60, 31) => events.push(Event::ConsumerEnded),
            (60, 60) => {
                assert_eq!(
                    arguments.text(1),
                    self.consumer_tag,
                    "O4: a delivery to another consumer"
                );
                events.push(Event::Delivered(method.into_delivery()));
            }
            (60, 71) => events.push(Event::Got(Some(method.into_delivery()))),
            (60, 72) => events.push(Event::Got(None)),
            id => panic!("O4: an unexpected method {id:?}"),
        }
    }

    fn channel_closed(&mut self, socket: &mut Socket, mut method: Method, events: &mut Vec<Event>) {
        let code = method.arguments.number(2);
        let text = method.arguments.text(1);
        let is_failed_commit = code == 406 && text.contains("partial tx");
        let is_expected = match code {
            404 | 405 => true,
            406 => is_failed_commit || text.contains("in use") || text.contains("not empty"),
            _ => false,
        };
        assert!(is_expected, "L1: a channel is closed: {text}");
        if is_failed_commit {
            events.push(Event::TransactionEnded(Outcome::CommitFailed));
        }
        if method.channel == self.publishing {
            events.push(Event::PublishingFailed);
        }
        if method.channel == CONSUMING {
            events.push(Event::ConsumingFailed);
        }
        if method.channel == TOPOLOGY {
            events.push(Event::Response(Err(text)));
        }
        send(socket, method.channel, (20, 41), &[]);
        self.open_channel(socket, method.channel);
    }
}

impl Wire for Amqp091 {
    fn publish(&mut self, socket: &mut Socket, message: Outgoing) {
        let mode = Arg::Bits(1 + u8::from(message.is_persistent));
        let expiration = message.ttl_ms.map(|ms| ms.to_string());
        let flags = Arg::Short(if expiration.is_some() { 0x3900 } else { 0x3800 });
        let mut properties =
            vec![flags, Arg::Table(&message.headers), mode, Arg::Bits(message.priority)];
        properties.extend(expiration.as_deref().map(Arg::Name));
        publish(
            socket,
            self.publishing,
            [&message.exchange, &message.key],
            &properties,
            &message.body,
        );
        self.last_tag += 1;
        if self.style.transacted == Transacted::Nothing {
            self.unconfirmed.insert(self.last_tag, message.number);
        }
    }

    fn end_transaction(&mut self, socket: &mut Socket, commits: bool) {
        send(socket, self.publishing, (90, if commits { 20 } else { 30 }), &[]);
    }

    fn consume(&mut self, socket: &mut Socket, subscription: &Subscription<'_>) {
        let mut arguments = Table::new();
        if subscription.is_stream {
            arguments.insert("x-stream-offset", "first");
        }
        if let Some(group) = subscription.group {
            arguments.insert("x-stream-group", group);
        }
        if subscription.wants_receipts {
            arguments.insert("x-receipts", true);
        }
        self.consumer_tag = subscription.actor.to_string();
        let consume = [
            Arg::Short(0),
            Arg::Name(subscription.queue),
            Arg::Name(&self.consumer_tag),
            Arg::Bits(u8::from(subscription.no_ack) << 1),
            Arg::Table(&arguments),
        ];
        send(socket, CONSUMING, (60, 20), &consume);
    }

    fn cancel(&mut self, socket: &mut Socket) {
        send(socket, CONSUMING, (60, 30), &[Arg::Name(&self.consumer_tag), Arg::Bits(0)]);
    }

    fn settle(&mut self, socket: &mut Socket, tag: u64, how: Settled) {
        let (id, bits) = match how {
            Settled::Ack => ((60, 80), 0),
            Settled::Reject => ((60, 90), 0),
            Settled::Fail => ((60, 90), 1),
            Settled::Return | Settled::Defer => ((60, 120), 0b10),
        };
        send(socket, CONSUMING, id, &[Arg::LongLong(tag), Arg::Bits(bits)]);
    }

    fn receive(&mut self, socket: &mut Socket) -> Vec<Event> {
        let mut events = Vec::new();
        for method in decode(&socket.read()) {
            self.handle(socket, method, &mut events);
        }
        events
    }

    fn has_backlog(&self) -> bool {
        false
    }
}

impl Method {
    /// Reads the arguments from the delivery tag on.
    fn into_delivery(mut self) -> Delivery {
        let tag = self.arguments.number(8);
        let is_redelivered = self.arguments.number(1) == 1;
        let _exchange = self.arguments.text(1);
        let key = self.arguments.text(1);
        let headers = Properties::new(&self.properties).headers();
        let headers = headers.map(|view| Table::try_from(view).unwrap()).unwrap_or_default();
        let offset = headers.get("x-stream-offset").and_then(Value::as_i64).map(|it| it as u64);
        Delivery { tag, is_redelivered, offset, key, headers, body: self.body }
    }
}

pub(crate) fn get(socket: &mut Socket, queue: &str, no_ack: bool) {
    send(socket, CONSUMING, (60, 70), &[Arg::Short(0), Arg::Name(queue), Arg::Bits(no_ack.into())]);
}

/// Annotates a delivery before its settlement.
pub(crate) fn annotate(socket: &mut Socket, headers: &Table) {
    let properties = [Arg::Short(0x2000), Arg::Table(headers)];
    publish(socket, CONSUMING, ["", "amq.leveret.delivery"], &properties, b"");
}

pub(crate) fn send(socket: &mut Socket, channel: u8, (class, id): MethodId, arguments: &[Arg<'_>]) {
    let mut payload = [class.to_be_bytes(), id.to_be_bytes()].concat();
    encode(arguments, &mut payload);
    frame(socket, 1, channel, &payload);
}

/// `properties` starts with the flags that say which follow.
fn publish(
    socket: &mut Socket,
    channel: u8,
    [exchange, key]: [&str; 2],
    properties: &[Arg<'_>],
    body: &[u8],
) {
    send(
        socket,
        channel,
        (60, 40),
        &[Arg::Short(0), Arg::Name(exchange), Arg::Name(key), Arg::Bits(0)],
    );
    let mut header = Vec::new();
    encode(&[Arg::Short(60), Arg::Short(0), Arg::LongLong(body.len() as u64)], &mut header);
    encode(properties, &mut header);
    frame(socket, 2, channel, &header);
    for part in body.chunks(100_000) {
        frame(socket, 3, channel, part);
    }
}

fn frame(socket: &mut Socket, kind: u8, channel: u8, payload: &[u8]) {
    socket.write(&[kind, 0, channel]);
    socket.write(&(payload.len() as u32).to_be_bytes());
    socket.write(payload);
    socket.write(&[0xce]);
}

fn encode(arguments: &[Arg<'_>], out: &mut Vec<u8>) {
    let long = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    for argument in arguments {
        match argument {
            Arg::Bits(bits) => out.push(*bits),
            Arg::Short(n) => out.extend(n.to_be_bytes()),
            Arg::Long(n) => out.extend(n.to_be_bytes()),
            Arg::LongLong(n) => out.extend(n.to_be_bytes()),
            Arg::Name(name) => out.extend([name.len() as u8].iter().chain(name.as_bytes())),
            Arg::LongText(text) => out.extend(long(text.as_bytes())),
            Arg::Table(table) => out.extend(long(&table.to_bytes())),
        }
    }
}

fn decode(mut bytes: &[u8]) -> Vec<Method> {
    let mut all: Vec<Method> = Vec::new();
    while let [kind, _, channel, a, b, c, d, rest @ ..] = bytes {
        let (payload, rest) = rest.split_at(u32::from_be_bytes([*a, *b, *c, *d]) as usize);
        match (kind, payload) {
            (1, [0, class, 0, id, arguments @ ..]) => all.push(Method {
                channel: *channel,
                id: (u16::from(*class), u16::from(*id)),
                arguments: Fields::new(arguments),
                properties: Vec::new(),
                body: Vec::new(),
            }),
            // The class, the weight and the size precede the properties.
            (2, _) => all.last_mut().unwrap().properties = payload[12..].to_vec(),
            (3, _) => all.last_mut().unwrap().body.extend_from_slice(payload),
            // A heartbeat, or a description for a link.
            (8, []) | (201, _) => {}
            _ => panic!("O4: an unexpected frame of type {kind}"),
        }
        bytes = &rest[1..];
    }
    all
}
