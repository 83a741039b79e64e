//! An AMQP connection to the old broker, read as a sequence of events. It assembles one message at a time, so unread
//! deliveries wait in the socket and not in memory.

use crate::target::Target;
use anyhow::bail;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use leveret_client::ClientError;
use leveret_client::Uri;
use leveret_client::connection::{Client, SOCKET_TICK, tcp_connect};
use leveret_codec::amqp::{AMQPClass, basic};
use leveret_codec::{Frame, FrameKind, Method, decode_content_header, decode_method, put_method};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

/// The channel used.
pub(super) const CHANNEL: u16 = 1;

/// Bytes read at once; a frame of the usual size fits several times.
const BUFFER: usize = 1024 * 1024;

/// How long the old broker may take for each step of a TLS handshake.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);

/// How long the old broker may send nothing before the migration of a queue fails. A slow transfer has no limit.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A socket with or without TLS.
trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// A message of the old broker.
#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) tag: u64,
    pub(super) exchange: String,
    pub(super) routing_key: String,
    pub(super) properties: Vec<u8>,
    pub(super) body: Vec<u8>,
}

impl Message {
    /// The message as leveret's API takes it.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "exchange": self.exchange,
            "routing_key": self.routing_key,
            "properties": STANDARD.encode(&self.properties),
            "payload": STANDARD.encode(&self.body),
        })
    }

    /// An upper bound of the length of [`Message::to_json`] in a request.
    pub(super) fn json_bytes(&self) -> usize {
        const KEYS_AND_PADDING: usize = 100;
        const ESCAPED: usize = r"\u0000".len();
        let address = ESCAPED * (self.exchange.len() + self.routing_key.len());
        KEYS_AND_PADDING + address + (self.properties.len() + self.body.len()).div_ceil(3) * 4
    }
}

/// What the old broker sent.
#[derive(Debug)]
pub(super) enum Event {
    /// A complete delivery or answer to `basic.get`.
    Message(Message),
    /// A publisher confirm.
    Confirmed,
    /// A negative publisher confirm, or a returned message.
    Refused,
    /// Any other method.
    Method(AMQPClass),
    /// Nothing for [`SOCKET_TICK`], between two messages.
    Idle,
}

/// The address of a virtual host of the old broker.
#[derive(Clone)]
pub(super) struct Endpoint<'a> {
    pub(super) uri: Uri,
    /// Says which certificates are trusted.
    pub(super) trust: &'a Target,
}

/// A connection with one open channel.
pub(super) struct Connection {
    client: Client<Box<dyn Stream>>,
    /// The message that is being received, with its body size once the header has arrived.
    partial: Option<(Message, Option<u64>)>,
    silence: Duration,
}

impl Connection {
    pub(super) fn open(Endpoint { uri, trust }: &Endpoint<'_>) -> anyhow::Result<Self> {
        let stream = tcp_connect(uri)?;
        let stream: Box<dyn Stream> =
            if uri.secure { Box::new(secure(stream, uri, trust)?) } else { Box::new(stream) };
        // No heartbeats: nothing would send them while a request to the target is in progress.
        let mut client = Client::over(stream, uri, "leveret migrate", 0, BUFFER)?;
        client.open_channel(CHANNEL)?;
        Ok(Self { client, partial: None, silence: Duration::ZERO })
    }

    pub(super) fn send(&mut self, method: &AMQPClass) -> Result<(), ClientError> {
        self.send_frames(|out, _| put_method(out, CHANNEL, method))
    }

    /// Sends the frames that `put` appends, given the largest frame size.
    pub(super) fn send_frames(
        &mut self,
        put: impl FnOnce(&mut BytesMut, u32),
    ) -> Result<(), ClientError> {
        self.client.queue_frames(put);
        self.client.flush()
    }

    /// The next event.
    ///
    /// # Errors
    /// When the broker closes the channel or the connection, or is silent for [`SILENCE_MAX`].
    pub(super) fn event(&mut self) -> anyhow::Result<Event> {
        loop {
            let Some(event) = self.client.poll(|frame| assemble(&mut self.partial, frame))? else {
                self.silence += SOCKET_TICK;
                if self.silence >= SILENCE_MAX {
                    bail!("the old broker sent nothing for {} s", SILENCE_MAX.as_secs());
                }
                if self.partial.is_some() {
                    continue;
                }
                return Ok(Event::Idle);
            };
            self.silence = Duration::ZERO;
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }

    /// Closes the connection after the broker has processed everything that was sent.
    pub(super) fn close(self) -> Result<(), ClientError> {
        self.client.close()
    }
}

/// Adds a frame to the partial message, and returns the event that the frame completes.
fn assemble(
    partial: &mut Option<(Message, Option<u64>)>,
    frame: &Frame<'_>,
) -> Result<Option<Event>, ClientError> {
    let begin = |tag, exchange: &str, routing_key: &str| {
        let (exchange, routing_key) = (exchange.to_owned(), routing_key.to_owned());
        Some((Message { tag, exchange, routing_key, ..Message::default() }, None))
    };
    match (frame.kind, partial.as_mut()) {
        (FrameKind::METHOD, _) => match decode_method(frame.payload)? {
            Method::Other(AMQPClass::Basic(basic::AMQPMethod::Deliver(it))) => {
                *partial = begin(it.delivery_tag, it.exchange.as_str(), it.routing_key.as_str());
            }
            Method::Other(AMQPClass::Basic(basic::AMQPMethod::GetOk(it))) => {
                *partial = begin(it.delivery_tag, it.exchange.as_str(), it.routing_key.as_str());
            }
            Method::Other(AMQPClass::Basic(basic::AMQPMethod::Return(_))) | Method::Nack { .. } => {
                return Ok(Some(Event::Refused));
            }
            Method::Ack { .. } => return Ok(Some(Event::Confirmed)),
            Method::Other(method) => return Ok(Some(Event::Method(method))),
            Method::Publish(_) | Method::Reject { .. } => {
                return Err(ClientError::Protocol("a method that only clients send".into()));
            }
        },
        (FrameKind::HEADER, Some((message, size))) => {
            let header = decode_content_header(frame.payload)?;
            message.properties = header.properties.to_vec();
            *size = Some(header.body_size);
        }
        (FrameKind::BODY, Some((message, _))) => message.body.extend_from_slice(frame.payload),
        _ => {}
    }
    let whole = partial
        .take_if(|(message, size)| size.is_some_and(|size| message.body.len() as u64 >= size));
    Ok(whole.map(|(message, _)| Event::Message(message)))
}

/// Shakes hands with a broker whose certificate has the host among its names.
fn secure(
    mut stream: TcpStream,
    uri: &Uri,
    trusting: &Target,
) -> anyhow::Result<StreamOwned<ClientConnection, TcpStream>> {
    let name = ServerName::try_from(uri.host.clone())?;
    let mut session = ClientConnection::new(trusting.tls()?, name)?;
    let tick = stream.read_timeout()?;
    stream.set_read_timeout(Some(HANDSHAKE_WAIT))?;
    while session.is_handshaking() {
        session.complete_io(&mut stream)?;
    }
    stream.set_read_timeout(tick)?;
    Ok(StreamOwned::new(session, stream))
}
