//! The client side of MQTT 3.1.1 with a persistent session, as the specification describes it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use leveret_protocol_mqtt::testing::{packet, text};

/// The payload of a [`Role::Repeater`].
pub(super) const CONSTANT: u32 = 7;

/// The most messages that a publisher has in flight.
const WINDOW: usize = 8;

const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBACK: u8 = 0x90;
const PINGRESP: u8 = 0xD0;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Subscriber {
        filter: &'static str,
        qos: u8,
    },
    /// Publishes retained numbers from 1 on.
    Counter(Ids),
    /// Publishes equal messages, each under the lowest free packet id.
    Repeater,
}

/// The order in which a publisher uses packet ids.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Ids {
    Ascending,
    Scattered,
}

struct Outgoing {
    id: u16,
    payload: u32,
    is_received: bool,
}

pub(super) struct Device {
    pub(super) name: &'static str,
    pub(super) role: Role,
    /// The only node that it connects to, if it has one.
    pub(super) home: Option<usize>,
    pub(super) n_connections: u32,
    pub(super) n_published: u32,
    pub(super) is_connected: bool,
    /// The bytes for the present connection.
    pub(super) output: Vec<u8>,
    has_session: bool,
    is_subscribed: bool,
    outgoing: VecDeque<Outgoing>,
    /// The packet ids of the received QoS 2 messages that await PUBREL.
    unreleased: BTreeSet<u16>,
    received: BTreeMap<String, Vec<u32>>,
}

impl Device {
    pub(super) fn new(name: &'static str, role: Role) -> Self {
        Self {
            name,
            role,
            home: None,
            n_connections: 0,
            n_published: 0,
            is_connected: false,
            output: Vec::new(),
            has_session: false,
            is_subscribed: !matches!(role, Role::Subscriber { .. }),
            outgoing: VecDeque::new(),
            unreleased: BTreeSet::new(),
            received: BTreeMap::new(),
        }
    }

    pub(super) fn topic(&self) -> String {
        format!("state/{}", self.name)
    }

    pub(super) fn will_topic(&self) -> String {
        format!("will/{}", self.name)
    }

    /// Returns the payloads that the application has been given for a topic.
    pub(super) fn payloads(&self, topic: &str) -> Vec<u32> {
        self.received.get(topic).cloned().unwrap_or_default()
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.is_connected && self.is_subscribed && self.outgoing.is_empty()
    }

    /// Begins a connection, with a QoS 1 will and no keep alive.
    pub(super) fn connect(&mut self) {
        self.n_connections += 1;
        let will = [text(&self.will_topic()), text(&self.n_connections.to_string())].concat();
        self.output = packet(0x10, &[&text("MQTT"), &[4, 0x0C, 0, 0], &text(self.name), &will]);
    }

    pub(super) fn ping(&mut self) {
        self.output.extend([0xC0, 0]);
    }

    /// Publishes the next message if the device is a publisher with room for it.
    pub(super) fn publish(&mut self) {
        if !self.is_connected || self.outgoing.len() >= WINDOW {
            return;
        }
        let number = self.n_published + 1;
        let is_free = |id: &u16| self.outgoing.iter().all(|message| message.id != *id);
        let (id, payload) = match self.role {
            Role::Subscriber { .. } => return,
            Role::Counter(Ids::Ascending) => (number as u16, number),
            Role::Counter(Ids::Scattered) => ((number * 7_919 % 65_521) as u16, number),
            Role::Repeater => ((1..=u16::MAX).find(is_free).unwrap(), CONSTANT),
        };
        self.n_published = number;
        let message = Outgoing { id, payload, is_received: false };
        self.output.extend(self.encode(&message, false));
        self.outgoing.push_back(message);
    }

    fn encode(&self, message: &Outgoing, is_dup: bool) -> Vec<u8> {
        let id = message.id.to_be_bytes();
        if message.is_received {
            return packet(PUBREL, &[&id]);
        }
        let first = PUBLISH | 0x04 | u8::from(is_dup) << 3 | u8::from(self.role != Role::Repeater);
        packet(first, &[&text(&self.topic()), &id, message.payload.to_string().as_bytes()])
    }

    /// Handles the packets of the broker, all of which are shorter than 128 bytes.
    pub(super) fn receive(&mut self, mut bytes: &[u8]) {
        while let [first, len, rest @ ..] = bytes {
            let (body, after) = rest.split_at(usize::from(*len));
            self.handle(*first, body);
            bytes = after;
        }
    }

    fn handle(&mut self, first: u8, body: &[u8]) {
        let id = body.first_chunk().map_or(0, |id| u16::from_be_bytes(*id));
        match first {
            CONNACK if body[1] == 0 => self.on_connected(body[0] == 1),
            CONNACK | PINGRESP => {}
            SUBACK => self.is_subscribed = body[2] < 0x80,
            PUBREC => {
                let message = self.outgoing.iter_mut().find(|message| message.id == id);
                message.expect("a PUBREC answers a message").is_received = true;
                self.output.extend(packet(PUBREL, &[body]));
            }
            PUBCOMP => self.outgoing.retain(|message| message.id != id),
            PUBREL => {
                self.unreleased.remove(&id);
                self.output.extend(packet(PUBCOMP, &[body]));
            }
            _ if first & 0xF0 == PUBLISH => self.on_message(first >> 1 & 3, body),
            _ => panic!("{} has got a packet {first:#x}", self.name),
        }
    }

    fn on_connected(&mut self, is_present: bool) {
        assert!(is_present || !self.has_session, "{} has lost its session", self.name);
        self.is_connected = true;
        self.has_session = true;
        if let (Role::Subscriber { filter, qos }, false) = (self.role, self.is_subscribed) {
            self.output.extend(packet(0x82, &[&[0, 1], &text(filter), &[qos]]));
        }
        for message in &self.outgoing {
            self.output.extend(self.encode(message, true));
        }
    }

    fn on_message(&mut self, qos: u8, body: &[u8]) {
        let (topic, rest) = body[2..].split_at(usize::from(body[1]));
        let (id, payload) = rest.split_first_chunk::<2>().unwrap();
        self.output.extend(packet(if qos == 1 { PUBACK } else { PUBREC }, &[id]));
        if qos == 1 || self.unreleased.insert(u16::from_be_bytes(*id)) {
            let payload = str::from_utf8(payload).unwrap().parse().unwrap();
            self.received.entry(str::from_utf8(topic).unwrap().into()).or_default().push(payload);
        }
    }
}
