//! A blocking AMQP connection: the handshake, then one synchronous method call at a time.
//!
//! It serves for setup and teardown. Hot loops take over the socket with [`Client::into_parts`].

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use leveret_codec::amqp::{AMQPClass, basic, channel, confirm, connection};
use leveret_codec::{Frame, FrameKind, Method, Splitter, Table, Value, put_method};

use crate::error::ClientError;
use crate::handshake::{
    Agreed, FRAME_BYTES_DEFAULT, Handshake, HandshakeError, Login, Mechanism, Mechanisms, Step,
    client_properties,
};
use crate::socket;
use crate::uri::Uri;
use crate::wire::{ReadBuffer, decode_method_frame, is_timeout};

/// Timeout for the TCP connect, for a write and for each response from the broker.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The socket read timeout. Blocking calls return at least this often, so that a thread can check
/// whether it should stop.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The client capability by which leveret recognises a shovel or federation link.
const LINK_CAPABILITY: &str = "leveret_link";

/// An open AMQP connection over the stream `S`.
pub struct Client<S = TcpStream> {
    stream: S,
    input: ReadBuffer,
    output: BytesMut,
    /// The negotiated maximum frame size in bytes, including the frame header and end octet.
    pub frame_max: u32,
    /// The negotiated heartbeat interval in seconds; 0 disables heartbeats. The caller sends them.
    pub heartbeat: u16,
    /// The product name and version that the broker reports.
    pub broker: String,
    knows_links: bool,
}

impl Client {
    /// Connects over plain TCP, authenticates and opens the vhost. For the arguments, and for TLS,
    /// see [`Client::from_stream`].
    pub fn connect(
        uri: &Uri,
        name: &str,
        heartbeat: u16,
        buffer: usize,
    ) -> Result<Self, ClientError> {
        if uri.secure {
            let reason = "this command does not support TLS; use amqp:// and a plain listener";
            return Err(ClientError::Uri(reason.into()));
        }
        Self::from_stream(tcp_connect(uri)?, uri, name, heartbeat, buffer)
    }
}

impl<S: Read + Write> Client<S> {
    /// Authenticates and opens the vhost on a connected stream.
    ///
    /// `name` is the connection name, `heartbeat` the longest acceptable interval in seconds (0
    /// disables heartbeats), and `buffer` the initial size of the read buffer in bytes.
    pub fn from_stream(
        stream: S,
        uri: &Uri,
        name: &str,
        heartbeat: u16,
        buffer: usize,
    ) -> Result<Self, ClientError> {
        let mut client = Self::unopened(stream, buffer);
        client.handshake(uri, client_properties(name, None), heartbeat)?;
        Ok(client)
    }

    /// Like [`Client::from_stream`] without heartbeats, for a client that only passes messages on.
    /// leveret counts nothing against the messages that its consumers hold.
    #[doc(hidden)]
    pub fn link_from_stream(
        stream: S,
        uri: &Uri,
        name: &str,
        buffer: usize,
    ) -> Result<Self, ClientError> {
        let mut client = Self::unopened(stream, buffer);
        client.handshake(uri, client_properties(name, Some(LINK_CAPABILITY)), 0)?;
        Ok(client)
    }

    /// Returns whether the broker has recognised a client from [`Client::link_from_stream`].
    #[doc(hidden)]
    pub fn knows_links(&self) -> bool {
        self.knows_links
    }

    fn unopened(stream: S, buffer: usize) -> Self {
        Self {
            stream,
            input: ReadBuffer::new(buffer),
            output: BytesMut::with_capacity(512),
            frame_max: FRAME_BYTES_DEFAULT,
            heartbeat: 0,
            broker: String::new(),
            knows_links: false,
        }
    }

    /// Returns the socket and the bytes already read from it. Reads on a socket from
    /// [`tcp_connect`] time out after [`POLL_INTERVAL`].
    pub fn into_parts(self) -> (S, ReadBuffer) {
        (self.stream, self.input)
    }

    fn handshake(
        &mut self,
        uri: &Uri,
        properties: Table,
        heartbeat: u16,
    ) -> Result<(), ClientError> {
        let login = Login {
            user: &uri.user,
            password: &uri.password,
            vhost: uri.vhost.as_str().into(),
            mechanisms: Mechanisms::Fixed(Mechanism::Plain),
            properties,
            channel_max: 0,
            frame_max: 0,
            heartbeat_seconds: Some(heartbeat).filter(|&seconds| seconds > 0),
        };
        let mut handshake = Handshake::start(login, &mut self.output);
        let agreed = loop {
            self.flush()?;
            match self.await_step(&mut handshake) {
                Ok(None) => {}
                Ok(Some(agreed)) => break agreed,
                Err(error) => {
                    // The output may hold a `close-ok`, and the socket may be closed already.
                    let _ = self.flush();
                    let is_login = handshake.step() == Step::Tune;
                    return Err(if is_login { login_error(error, &uri.user) } else { error });
                }
            }
        };
        self.broker = product_name(&agreed.server_properties);
        (self.frame_max, self.heartbeat) = (agreed.frame_max, agreed.heartbeat_seconds);
        self.knows_links = agreed.knows_links;
        Ok(())
    }

    /// Passes frames to the handshake until its current step is complete.
    fn await_step(&mut self, handshake: &mut Handshake<'_>) -> Result<Option<Agreed>, ClientError> {
        let step = handshake.step();
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let request = match step {
            Step::Start => "the protocol header",
            Step::Tune => "connection.start-ok",
            Step::OpenOk => "connection.open",
        };
        loop {
            while let Some(frame) = self.input.next_frame(Splitter::new(self.frame_max))? {
                let agreed =
                    handshake.on_frame(frame, &mut self.output).map_err(handshake_error)?;
                if agreed.is_some() || handshake.step() != step {
                    return Ok(agreed);
                }
            }
            self.fill(deadline, request)?;
        }
    }

    /// Opens a channel.
    pub fn open_channel(&mut self, channel_id: u16) -> Result<(), ClientError> {
        let open = AMQPClass::Channel(channel::AMQPMethod::Open(channel::Open {}));
        self.call(channel_id, &open, "channel.open", |method| {
            matches!(method, AMQPClass::Channel(channel::AMQPMethod::OpenOk(_))).then_some(())
        })
    }

    /// Enables publisher confirms on a channel.
    pub fn enable_confirms(&mut self, channel_id: u16) -> Result<(), ClientError> {
        let select =
            AMQPClass::Confirm(confirm::AMQPMethod::Select(confirm::Select { nowait: false }));
        self.call(channel_id, &select, "confirm.select", |method| {
            matches!(method, AMQPClass::Confirm(confirm::AMQPMethod::SelectOk(_))).then_some(())
        })
    }

    /// Sets the prefetch count for consumers subsequently started on a channel.
    pub fn set_prefetch(&mut self, channel_id: u16, prefetch: u16) -> Result<(), ClientError> {
        let qos = AMQPClass::Basic(basic::AMQPMethod::Qos(basic::Qos {
            prefetch_count: prefetch,
            global: false,
        }));
        self.call(channel_id, &qos, "basic.qos", |method| {
            matches!(method, AMQPClass::Basic(basic::AMQPMethod::QosOk(_))).then_some(())
        })
    }

    /// Sends a method and returns the response: the first method on that channel for which `accept`
    /// returns `Some`. `request` names the request in a timeout error.
    pub fn call<T>(
        &mut self,
        channel_id: u16,
        method: &AMQPClass,
        request: &'static str,
        accept: impl FnMut(AMQPClass) -> Option<T>,
    ) -> Result<T, ClientError> {
        self.send(channel_id, method)?;
        self.await_response(channel_id, request, accept)
    }

    /// Buffers a method until the next [`Client::call`] or [`Client::flush`].
    pub fn queue_method(&mut self, channel_id: u16, method: &AMQPClass) {
        put_method(&mut self.output, channel_id, method);
    }

    /// Buffers the frames that `put` appends until the next [`Client::flush`]. `put` receives the
    /// maximum frame size.
    pub fn queue_frames(&mut self, put: impl FnOnce(&mut BytesMut, u32)) {
        put(&mut self.output, self.frame_max);
    }

    /// Writes the buffered frames, followed by a method.
    fn send(&mut self, channel_id: u16, method: &AMQPClass) -> Result<(), ClientError> {
        put_method(&mut self.output, channel_id, method);
        self.flush()
    }

    /// Writes the buffered frames.
    pub fn flush(&mut self) -> Result<(), ClientError> {
        let result = self.stream.write_all(&self.output);
        self.output.clear();
        match result {
            Err(error) if is_timeout(&error) => Err(timeout_error("a write")),
            other => Ok(other?),
        }
    }

    /// Waits for a method on a channel. Fails if the broker closes a channel or the connection.
    fn await_response<T>(
        &mut self,
        channel_id: u16,
        request: &'static str,
        mut accept: impl FnMut(AMQPClass) -> Option<T>,
    ) -> Result<T, ClientError> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let splitter = Splitter::new(self.frame_max);
            while let Some((frame_channel, method)) = self.input.take_frame(splitter, |frame| {
                decode_cold_method(&frame).map(|method| (frame.channel, method))
            })? {
                let Some(method) = method else { continue };
                if let Some(error) = close_error(&method) {
                    self.acknowledge_close(frame_channel, &error);
                    return Err(error);
                }
                if frame_channel == channel_id
                    && let Some(response) = accept(method)
                {
                    return Ok(response);
                }
            }
            self.fill(deadline, request)?;
        }
    }

    /// Passes the next frame to `handle`. Returns `None` if no data arrives for [`POLL_INTERVAL`],
    /// and fails if the broker closes a channel or the connection.
    pub fn poll<T>(
        &mut self,
        mut handle: impl FnMut(&Frame<'_>) -> Result<T, ClientError>,
    ) -> Result<Option<T>, ClientError> {
        loop {
            let found = self.input.take_frame(Splitter::new(self.frame_max), |frame| {
                decode_cold_method(&frame)?
                    .as_ref()
                    .and_then(close_error)
                    .map_or_else(|| handle(&frame), Err)
            })?;
            if found.is_some() {
                return Ok(found);
            }
            match self.input.fill(&mut self.stream) {
                Ok(0) => return Err(ClientError::Eof),
                Ok(_) => {}
                Err(error) if is_timeout(&error) => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reads once from the socket. Fails if the deadline has passed.
    fn fill(&mut self, deadline: Instant, request: &'static str) -> Result<(), ClientError> {
        if Instant::now() >= deadline {
            return Err(timeout_error(request));
        }
        match self.input.fill(&mut self.stream) {
            Ok(0) => Err(ClientError::Eof),
            Ok(_) => Ok(()),
            Err(error) if is_timeout(&error) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Err(ClientError::Eof),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends `close-ok`. Ignores errors, since the socket may already be closed.
    fn acknowledge_close(&mut self, channel_id: u16, error: &ClientError) {
        let _ = self.send(channel_id, &close_ok(error));
    }

    /// Closes the connection and waits for `close-ok`, which proves that the broker has processed
    /// all earlier frames.
    pub fn close(mut self) -> Result<(), ClientError> {
        self.call(0, &connection_close(), "connection.close", |method| {
            matches!(method, AMQPClass::Connection(connection::AMQPMethod::CloseOk(_)))
                .then_some(())
        })
    }
}

/// Decodes a method frame, unless it is a hot-path method such as a publish or an ack.
fn decode_cold_method(frame: &Frame<'_>) -> Result<Option<AMQPClass>, ClientError> {
    if frame.kind != FrameKind::METHOD {
        return Ok(None);
    }
    match decode_method_frame(frame)? {
        Method::Other(class) => Ok(Some(class)),
        _ => Ok(None),
    }
}

/// Opens a TCP socket whose reads time out after [`POLL_INTERVAL`].
pub fn tcp_connect(uri: &Uri) -> Result<TcpStream, ClientError> {
    let address = uri.address();
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::ConnectionRefused => {
            ClientError::ConnectionRefused { address: uri.address() }
        }
        _ if source.raw_os_error() == Some(EMFILE) => {
            ClientError::Resources { what: "cannot open another connection".into(), source }
        }
        _ => ClientError::Connect { address: uri.address(), source },
    };
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for candidate in address.to_socket_addrs().map_err(failed)? {
        match TcpStream::connect_timeout(&candidate, RESPONSE_TIMEOUT) {
            Ok(stream) => {
                socket::prepare(&stream)?;
                stream.set_read_timeout(Some(POLL_INTERVAL))?;
                stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(failed(last))
}

/// The Linux error number for "too many open files".
const EMFILE: i32 = 24;

fn connection_class(method: connection::AMQPMethod) -> AMQPClass {
    AMQPClass::Connection(method)
}

fn timeout_error(request: &'static str) -> ClientError {
    ClientError::Timeout { request, seconds: RESPONSE_TIMEOUT.as_secs() }
}

fn handshake_error(error: HandshakeError) -> ClientError {
    match error {
        HandshakeError::Closed { code, text } => {
            ClientError::ConnectionClosed { code, text: text.as_str().to_owned() }
        }
        other => ClientError::Protocol(other.to_string()),
    }
}

/// Converts the two signs of a refused login into [`ClientError::Login`]: `connection.close` with
/// code 403, or a closed socket before `connection.tune`.
// rabbitmq: access-control/authentication failure
fn login_error(error: ClientError, user: &str) -> ClientError {
    let text = match error {
        ClientError::ConnectionClosed { code, text } => format!("{code} {text}"),
        ClientError::Eof => "it closed the socket".to_owned(),
        other => return other,
    };
    ClientError::Login { user: user.to_owned(), text }
}

fn product_name(properties: &Table) -> String {
    let text = |key| properties.get(key).and_then(Value::as_str).unwrap_or("");
    let name = format!("{} {}", text("product"), text("version")).trim().to_owned();
    if name.is_empty() { "unnamed broker".to_owned() } else { name }
}

/// Returns a `connection.close` with reply code 200.
pub fn connection_close() -> AMQPClass {
    connection_class(connection::AMQPMethod::Close(connection::Close {
        reply_code: 200,
        reply_text: "Goodbye".into(),
        class_id: 0,
        method_id: 0,
    }))
}

/// Returns the error carried by a `connection.close` or `channel.close`, or `None` for any other
/// method.
pub fn close_error(method: &AMQPClass) -> Option<ClientError> {
    match method {
        AMQPClass::Connection(connection::AMQPMethod::Close(close)) => {
            let text = close.reply_text.as_str().to_owned();
            Some(ClientError::ConnectionClosed { code: close.reply_code, text })
        }
        AMQPClass::Channel(channel::AMQPMethod::Close(close)) => {
            let text = close.reply_text.as_str().to_owned();
            Some(ClientError::ChannelClosed { code: close.reply_code, text })
        }
        _ => None,
    }
}

/// Returns the `close-ok` that matches the close behind `error`.
fn close_ok(error: &ClientError) -> AMQPClass {
    match error {
        ClientError::ChannelClosed { .. } => {
            AMQPClass::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {}))
        }
        _ => connection_class(connection::AMQPMethod::CloseOk(connection::CloseOk {})),
    }
}
