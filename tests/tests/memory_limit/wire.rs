//! Publishers of each protocol that separate encoding from writing, so that a test sets the pace.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use bytes::BytesMut;
use leveret_amqp10::{
    AnyTarget, Attach, Begin, Delivery, Flow, Frame, Message, Open, Performative, ProtocolHeader,
    Role, SaslInit, Source, Target, put_data,
};
use leveret_tests::codec::PropertiesWriter;
use leveret_tests::{AMQPClass, Client, Event, Login, Outgoing, TIMEOUT, connection};

use super::nodes::Listeners;

/// The size of the frames of an AMQP 1.0 message, except for its last.
pub(super) const AMQP10_FRAME_BYTES: usize = 32 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Amqp091,
    /// AMQP 0-9-1 with the frames of several channels in turn.
    Interleaved,
    Amqp10,
    Mqtt,
    Stomp,
}

/// A connection that publishes persistent messages to one exchange.
pub(super) trait Publisher: Send {
    /// Returns the bytes of one message for each channel, once the broker allows them to be sent.
    fn encode(&mut self, bodies: &[Vec<u8>]) -> Vec<u8>;

    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Waits for one confirm on each channel. The error describes the event that came instead.
    fn await_confirms(&mut self) -> Result<(), String>;
}

impl Protocol {
    pub(super) const ALL: [Self; 5] =
        [Self::Amqp091, Self::Interleaved, Self::Amqp10, Self::Mqtt, Self::Stomp];

    /// Returns the number of messages that one connection sends at a time.
    pub(super) fn n_channels(self) -> usize {
        if self == Self::Interleaved { 3 } else { 1 }
    }

    pub(super) fn connect(self, node: Listeners, exchange: &str) -> Box<dyn Publisher> {
        match self {
            Self::Amqp091 | Self::Interleaved => {
                Box::new(Amqp091::connect(node, exchange, self.n_channels() as u16))
            }
            Self::Amqp10 => Box::new(Amqp10::sender(node, exchange)),
            Self::Mqtt => Box::new(Mqtt::connect(node, exchange)),
            Self::Stomp => Box::new(Stomp::connect(node, exchange)),
        }
    }
}

struct Amqp091 {
    client: Client,
    exchange: String,
    n_channels: u16,
}

impl Amqp091 {
    fn connect(node: Listeners, exchange: &str, n_channels: u16) -> Self {
        let mut client = Client::login(node.amqp, &Login::default());
        client.set_timeout(TIMEOUT);
        for channel in 1..=n_channels {
            client.open(channel);
            client.confirms(channel);
        }
        Self { client, exchange: exchange.to_owned(), n_channels }
    }
}

impl Publisher for Amqp091 {
    fn encode(&mut self, bodies: &[Vec<u8>]) -> Vec<u8> {
        let persistent = PropertiesWriter { delivery_mode: Some(2), ..Default::default() };
        let mut channels = Vec::new();
        for (channel, body) in (1..).zip(bodies) {
            let mut frames = BytesMut::new();
            let message = Outgoing::new(&self.exchange, "", body.as_slice()).with(&persistent);
            message.put(&mut frames, channel, self.client.frame_max());
            channels.push(frames);
        }
        let mut out = Vec::new();
        // Equal sizes give each channel the same number of frames.
        while !channels[0].is_empty() {
            for frames in &mut channels {
                let payload_len = u32::from_be_bytes(frames[3..7].try_into().unwrap());
                out.extend_from_slice(&frames.split_to(payload_len as usize + 8));
            }
        }
        out
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.client.try_send_bytes(bytes)
    }

    fn await_confirms(&mut self) -> Result<(), String> {
        let mut n_confirmed = 0;
        while n_confirmed < self.n_channels {
            match self.client.next_event(TIMEOUT) {
                Some(Event::Confirm { ack: true, .. }) => n_confirmed += 1,
                Some(Event::Method {
                    method:
                        AMQPClass::Connection(
                            connection::AMQPMethod::Blocked(_)
                            | connection::AMQPMethod::Unblocked(_),
                        ),
                    ..
                }) => {}
                other => return Err(format!("{other:?}")),
            }
        }
        Ok(())
    }
}

/// An AMQP 1.0 connection with one link.
pub(super) struct Amqp10 {
    socket: TcpStream,
    n_sent: u32,
    /// The delivery count up to which the broker has granted credit.
    credit_end: u32,
}

impl Amqp10 {
    /// Attaches a receiver, without credit.
    pub(super) fn receiver(node: Listeners, queue: &str) -> Self {
        let address = format!("/queues/{queue}");
        let source = Some(Source { address: Some(&address), ..Source::default() });
        Self::attach(
            node,
            &Attach { name: "in", role: Role::Receiver, source, ..Attach::default() },
        )
    }

    /// Lets a receiver take one message, and its session `n_frames` frames since its begin.
    pub(super) fn grant(&mut self, n_frames: u32) {
        let (handle, link_credit) = (Some(0), Some(1));
        let mut out = Vec::new();
        Flow { incoming_window: n_frames, handle, link_credit, ..Flow::default() }.put(&mut out, 0);
        self.write(&out).unwrap();
    }

    /// Reads the body of a receiver's message.
    pub(super) fn receive(&mut self) -> Vec<u8> {
        let mut message = Vec::new();
        loop {
            let bytes = self.read_frame().unwrap();
            let (frame, _) = Frame::split(&bytes, u32::MAX).unwrap().unwrap();
            if let Ok((Performative::Transfer(transfer), payload)) =
                Performative::decode(frame.body)
            {
                message.extend_from_slice(payload);
                if !transfer.more {
                    return Message::decode(&message).unwrap().body.only_data().unwrap().to_vec();
                }
            }
        }
    }

    fn sender(node: Listeners, exchange: &str) -> Self {
        let address = format!("/exchanges/{exchange}");
        let target = Some(AnyTarget::Node(Target { address: Some(&address), ..Target::default() }));
        let attach = Attach { name: "out", role: Role::Sender, target, ..Attach::default() };
        Self::attach(node, &Attach { initial_delivery_count: Some(0), ..attach })
    }

    fn attach(node: Listeners, attach: &Attach<'_>) -> Self {
        let mut link = Self { socket: open_socket(node.amqp), n_sent: 0, credit_end: 0 };
        let mut out = ProtocolHeader::Sasl.bytes().to_vec();
        let initial_response = Some(&b"\0guest\0guest"[..]);
        SaslInit { mechanism: "PLAIN", initial_response, hostname: None }.put(&mut out);
        link.write(&out).unwrap();
        link.socket.read_exact(&mut [0; 8]).unwrap();
        let [_mechanisms, _outcome] = [link.read_frame().unwrap(), link.read_frame().unwrap()];
        let mut out = ProtocolHeader::Amqp.bytes().to_vec();
        let container_id = link.socket.local_addr().unwrap().to_string();
        Open { container_id: &container_id, ..Open::default() }.put(&mut out, 0);
        let window = u32::from(u16::MAX);
        Begin { incoming_window: window, outgoing_window: window, ..Begin::default() }
            .put(&mut out, 0);
        attach.put(&mut out, 0);
        link.write(&out).unwrap();
        link.socket.read_exact(&mut [0; 8]).unwrap();
        link.wait_for(|frame| matches!(frame, Performative::Attach(_))).unwrap();
        link
    }

    /// Reads up to a matching frame, and returns its description.
    fn wait_for(&mut self, is_wanted: fn(&Performative<'_>) -> bool) -> Result<String, String> {
        loop {
            let bytes = self.read_frame().map_err(|error| error.to_string())?;
            let (frame, _) = Frame::split(&bytes, u32::MAX).unwrap().unwrap();
            if frame.body.is_empty() {
                continue;
            }
            let (performative, _) = Performative::decode(frame.body).unwrap();
            match &performative {
                Performative::Flow(Flow { delivery_count, link_credit: Some(credit), .. }) => {
                    self.credit_end = delivery_count.unwrap_or(0) + credit;
                }
                Performative::Detach(_) | Performative::End(_) | Performative::Close(_) => {
                    return Err(String::from_utf8_lossy(frame.body).into_owned());
                }
                _ => {}
            }
            if is_wanted(&performative) {
                return Ok(format!("{performative:?}"));
            }
        }
    }

    fn read_frame(&mut self) -> io::Result<Vec<u8>> {
        let mut size = [0; 4];
        self.socket.read_exact(&mut size)?;
        let mut bytes = size.to_vec();
        bytes.resize(u32::from_be_bytes(size) as usize, 0);
        self.socket.read_exact(&mut bytes[4..])?;
        Ok(bytes)
    }
}

impl Publisher for Amqp10 {
    fn encode(&mut self, bodies: &[Vec<u8>]) -> Vec<u8> {
        /// A header section whose only field is `durable = true`.
        const DURABLE: &[u8] = b"\x00\x53\x70\xc0\x02\x01\x41";
        while self.n_sent >= self.credit_end {
            self.wait_for(|frame| matches!(frame, Performative::Flow(_))).unwrap();
        }
        let (mut message, mut out) = (DURABLE.to_vec(), Vec::new());
        put_data(&mut message, &bodies[0]);
        let delivery = Delivery { id: self.n_sent, tag: b"t", ..Delivery::default() };
        delivery.put_frames(&mut out, &[&message], AMQP10_FRAME_BYTES as u32);
        self.n_sent += 1;
        out
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.write_all(bytes)
    }

    fn await_confirms(&mut self) -> Result<(), String> {
        let outcome = self.wait_for(|frame| matches!(frame, Performative::Disposition(_)))?;
        if outcome.contains("Accepted") { Ok(()) } else { Err(outcome) }
    }
}

/// An MQTT 3.1.1 client that publishes with QoS 1.
struct Mqtt {
    socket: TcpStream,
    topic: String,
}

impl Mqtt {
    fn connect(node: Listeners, topic: &str) -> Self {
        /// A CONNECT with a clean session, no keep-alive and an empty client id.
        const CONNECT: &[u8] = b"\x10\x0c\x00\x04MQTT\x04\x02\x00\x00\x00\x00";
        let mut socket = open_socket(node.mqtt);
        socket.write_all(CONNECT).unwrap();
        let mut connack = [0; 4];
        socket.read_exact(&mut connack).unwrap();
        assert_eq!(connack, [0x20, 2, 0, 0]);
        Self { socket, topic: topic.to_owned() }
    }
}

impl Publisher for Mqtt {
    fn encode(&mut self, bodies: &[Vec<u8>]) -> Vec<u8> {
        let topic_len = (self.topic.len() as u16).to_be_bytes();
        mqtt_packet(0x32, &[&topic_len, self.topic.as_bytes(), &[0, 1], &bodies[0]])
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.write_all(bytes)
    }

    fn await_confirms(&mut self) -> Result<(), String> {
        let mut puback = [0; 4];
        self.socket.read_exact(&mut puback).map_err(|error| error.to_string())?;
        if puback == [0x40, 2, 0, 1] { Ok(()) } else { Err(format!("{puback:?}")) }
    }
}

pub(super) fn mqtt_packet(first_byte: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut out = vec![first_byte];
    let mut remaining: usize = parts.iter().map(|part| part.len()).sum();
    while remaining >= 0x80 {
        out.push(remaining as u8 | 0x80);
        remaining >>= 7;
    }
    out.push(remaining as u8);
    parts.iter().for_each(|part| out.extend_from_slice(part));
    out
}

struct Stomp {
    socket: BufReader<TcpStream>,
    exchange: String,
}

impl Stomp {
    fn connect(node: Listeners, exchange: &str) -> Self {
        let socket = BufReader::new(open_socket(node.stomp));
        let mut client = Self { socket, exchange: exchange.to_owned() };
        client.write(b"CONNECT\naccept-version:1.2\nhost:/\n\n\0").unwrap();
        client.expect_frame("CONNECTED").unwrap();
        client
    }

    fn expect_frame(&mut self, command: &str) -> Result<(), String> {
        let mut bytes = Vec::new();
        self.socket.read_until(0, &mut bytes).map_err(|error| error.to_string())?;
        let frame = String::from_utf8_lossy(&bytes);
        if frame.trim_start().starts_with(command) { Ok(()) } else { Err(frame.into_owned()) }
    }
}

impl Publisher for Stomp {
    fn encode(&mut self, bodies: &[Vec<u8>]) -> Vec<u8> {
        let head = format!(
            "SEND\ndestination:/exchange/{}\npersistent:true\nreceipt:r\ncontent-length:{}\n\n",
            self.exchange,
            bodies[0].len()
        );
        [head.as_bytes(), &bodies[0], b"\0"].concat()
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.get_mut().write_all(bytes)
    }

    fn await_confirms(&mut self) -> Result<(), String> {
        self.expect_frame("RECEIPT")
    }
}

pub(super) fn open_socket(address: SocketAddr) -> TcpStream {
    let socket = TcpStream::connect(address).unwrap();
    socket.set_nodelay(true).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.set_write_timeout(Some(TIMEOUT)).unwrap();
    socket
}
