//! Adapts a [`Client`] connected to the old broker to a sequence of events.
//!
//! Messages are assembled one at a time, so unread deliveries wait in the socket, not in memory.

use crate::target::Target;
use anyhow::bail;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use leveret_api::ImportedMessage;
use leveret_client::{Client, ClientError, POLL_INTERVAL, Uri, tcp_connect};
use leveret_codec::amqp::{AMQPClass, basic};
use leveret_codec::{Frame, FrameKind, Method, decode_content_header, decode_method, put_method};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

/// The only channel of the connection.
pub(super) const CHANNEL: u16 = 1;

/// Size of the read buffer in bytes; holds several frames of the usual size.
const BUFFER: usize = 1024 * 1024;

/// Timeout for each step of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A queue's migration fails if the old broker sends nothing for this long. A slow transfer has no
/// time limit.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A socket with or without TLS.
trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// A message received from the old broker.
#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) tag: u64,
    /// Empty for `basic.get`.
    pub(super) consumer_tag: String,
    pub(super) exchange: String,
    pub(super) routing_key: String,
    pub(super) properties: Vec<u8>,
    pub(super) body: Vec<u8>,
}

impl Message {
    /// Encodes the message for leveret's HTTP API.
    pub(super) fn to_api(&self) -> ImportedMessage {
        ImportedMessage {
            sections: None,
            exchange: self.exchange.clone(),
            routing_key: self.routing_key.clone(),
            properties: STANDARD.encode(&self.properties),
            payload: STANDARD.encode(&self.body),
        }
    }

    /// Returns an upper bound on the length of [`Message::to_api`] in a request.
    pub(super) fn json_bytes(&self) -> usize {
        const KEYS_AND_PADDING: usize = 100;
        const ESCAPED: usize = r"\u0000".len();
        let address = ESCAPED * (self.exchange.len() + self.routing_key.len());
        KEYS_AND_PADDING + address + (self.properties.len() + self.body.len()).div_ceil(3) * 4
    }
}

/// An event received from the old broker.
#[derive(Debug)]
pub(super) enum Event {
    /// A complete delivery or `basic.get-ok`.
    Message(Message),
    /// A publisher confirm.
    Confirmed,
    /// A negative publisher confirm, or a returned message.
    Refused,
    /// Any other method.
    Method(AMQPClass),
    /// No data arrived for [`POLL_INTERVAL`], and no message is partly received.
    Idle,
}

/// The address of a virtual host of the old broker.
#[derive(Clone)]
pub(super) struct Endpoint<'a> {
    pub(super) uri: Uri,
    /// The target, which also supplies the TLS trust settings.
    pub(super) trust: &'a Target,
}

/// A connection with one open channel.
pub(super) struct Connection {
    client: Client<Box<dyn Stream>>,
    /// The message that is being received, with its body size once the header has arrived.
    partial: Option<(Message, Option<u64>)>,
    idle_time: Duration,
}

impl Connection {
    pub(super) fn open(Endpoint { uri, trust }: &Endpoint<'_>) -> anyhow::Result<Self> {
        let stream = tcp_connect(uri)?;
        let stream: Box<dyn Stream> = if uri.secure {
            Box::new(tls_handshake(stream, uri, trust)?)
        } else {
            Box::new(stream)
        };
        // No heartbeats: nothing would send them while a request to the target is in progress.
        let mut client = Client::link_from_stream(stream, uri, "leveret migrate", BUFFER)?;
        client.open_channel(CHANNEL)?;
        Ok(Self { client, partial: None, idle_time: Duration::ZERO })
    }

    /// Returns whether the broker counts nothing against the messages that a consumer holds.
    pub(super) fn knows_links(&self) -> bool {
        self.client.knows_links()
    }

    pub(super) fn send(&mut self, method: &AMQPClass) -> Result<(), ClientError> {
        self.send_frames(|out, _| put_method(out, CHANNEL, method))
    }

    /// Sends the frames that `put` appends. `put` receives the negotiated maximum frame size.
    pub(super) fn send_frames(
        &mut self,
        put: impl FnOnce(&mut BytesMut, u32),
    ) -> Result<(), ClientError> {
        self.client.queue_frames(put);
        self.client.flush()
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// Fails if the broker closes the channel or the connection, or sends nothing for
    /// [`READ_TIMEOUT`].
    pub(super) fn next_event(&mut self) -> anyhow::Result<Event> {
        loop {
            let Some(event) = self.client.poll(|frame| assemble(&mut self.partial, frame))? else {
                self.idle_time += POLL_INTERVAL;
                if self.idle_time >= READ_TIMEOUT {
                    bail!("the old broker sent nothing for {} s", READ_TIMEOUT.as_secs());
                }
                if self.partial.is_some() {
                    continue;
                }
                return Ok(Event::Idle);
            };
            self.idle_time = Duration::ZERO;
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
    let begin = |tag, consumer: &str, exchange: &str, routing_key: &str| {
        let consumer_tag = consumer.to_owned();
        Some((
            Message {
                tag,
                consumer_tag,
                exchange: exchange.to_owned(),
                routing_key: routing_key.to_owned(),
                ..Message::default()
            },
            None,
        ))
    };
    match (frame.kind, partial.as_mut()) {
        (FrameKind::METHOD, _) => match decode_method(frame.payload)? {
            Method::Other(AMQPClass::Basic(basic::AMQPMethod::Deliver(it))) => {
                *partial = begin(
                    it.delivery_tag,
                    it.consumer_tag.as_str(),
                    it.exchange.as_str(),
                    it.routing_key.as_str(),
                );
            }
            Method::Other(AMQPClass::Basic(basic::AMQPMethod::GetOk(it))) => {
                *partial =
                    begin(it.delivery_tag, "", it.exchange.as_str(), it.routing_key.as_str());
            }
            Method::Other(AMQPClass::Basic(basic::AMQPMethod::Return(_))) | Method::Nack { .. } => {
                return Ok(Some(Event::Refused));
            }
            Method::Ack { .. } => return Ok(Some(Event::Confirmed)),
            Method::Other(method) => return Ok(Some(Event::Method(method))),
            Method::Publish(_) | Method::Reject { .. } => {
                return Err(ClientError::Protocol("received a client-only method".into()));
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

/// Performs the TLS handshake, using the URI's host as the server name.
fn tls_handshake(
    mut stream: TcpStream,
    uri: &Uri,
    target: &Target,
) -> anyhow::Result<StreamOwned<ClientConnection, TcpStream>> {
    let name = ServerName::try_from(uri.host.clone())?;
    let mut session = ClientConnection::new(target.tls_config()?, name)?;
    let tick = stream.read_timeout()?;
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    while session.is_handshaking() {
        session.complete_io(&mut stream)?;
    }
    stream.set_read_timeout(tick)?;
    Ok(StreamOwned::new(session, stream))
}
