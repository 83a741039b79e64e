//! Connects to the broker with or without TLS. Both kinds of connection are a blocking [`Stream`].

use std::io::{self, Read, Write};
use std::mem;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use leveret_client::{
    Client, ClientError, RESPONSE_TIMEOUT, ReadBuffer, Uri, is_timeout, tcp_connect, tls,
};
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ClientConnection};

use super::error::PerfError;

/// The address of the broker and the certificates to trust.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) uri: Uri,
    tls: Option<Arc<ClientConfig>>,
}

impl Endpoint {
    /// Loads the trust settings that an `amqps` URI needs.
    pub(super) fn new(uri: Uri, ca_file: Option<&Path>, insecure: bool) -> Result<Self, PerfError> {
        let invalid = |text: &str| Err(PerfError::Options(text.to_owned()));
        let connector = match (uri.secure, ca_file, insecure) {
            (false, None, false) => return Ok(Self { uri, tls: None }),
            (false, ..) => return invalid("the TLS options need an amqps:// URI"),
            (true, Some(file), _) => tls::connector(file, "--tls-ca-cert-file"),
            (true, None, true) => tls::insecure::connector(),
            (true, None, false) => {
                return invalid("an amqps:// URI needs --tls-ca-cert-file or --insecure");
            }
        };
        let connector = connector.map_err(|error| PerfError::Options(error.to_string()))?;
        Ok(Self { uri, tls: Some(Arc::clone(connector.config())) })
    }

    /// Opens a connection. For the arguments, see [`Client::from_stream`].
    pub(super) fn connect(
        &self,
        name: &str,
        heartbeat: u16,
        buffer: usize,
    ) -> Result<Client<Stream>, ClientError> {
        Client::from_stream(self.dial(buffer)?, &self.uri, name, heartbeat, buffer)
    }

    /// Opens a stream on which no protocol has started.
    pub(super) fn dial(&self, buffer: usize) -> Result<Stream, ClientError> {
        let mut socket = tcp_connect(&self.uri)?;
        let tls = match &self.tls {
            None => None,
            Some(config) => {
                let session = handshake(config, &self.uri.host, &mut socket).map_err(|source| {
                    ClientError::Connect { address: self.uri.address(), source }
                })?;
                Some(Tls::new(Arc::new(Mutex::new(session)), ReadBuffer::new(buffer)))
            }
        };
        Ok(Stream { socket, tls })
    }
}

fn handshake(
    config: &Arc<ClientConfig>,
    host: &str,
    socket: &mut TcpStream,
) -> io::Result<ClientConnection> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut session = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    while session.is_handshaking() {
        match session.complete_io(socket) {
            Err(error) if !is_timeout(&error) || Instant::now() > deadline => {
                return Err(io::Error::other(format!("the TLS handshake failed: {error}")));
            }
            _ => {}
        }
    }
    Ok(session)
}

/// A socket with optional TLS.
///
/// A TLS write that times out may leave accepted bytes unsent until the next write or flush.
pub(super) struct Stream {
    pub(super) socket: TcpStream,
    tls: Option<Tls>,
}

impl Stream {
    /// Returns a handle for another thread, which does all further reading.
    pub(super) fn split_reader(&mut self) -> io::Result<Self> {
        let tls = self.tls.as_mut().map(|tls| {
            Tls::new(Arc::clone(&tls.session), mem::replace(&mut tls.incoming, ReadBuffer::new(1)))
        });
        Ok(Self { socket: self.socket.try_clone()?, tls })
    }
}

impl Read for Stream {
    #[inline]
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.read(into),
            Some(tls) => tls.read(&mut self.socket, into),
        }
    }
}

impl Write for Stream {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.write(bytes),
            Some(tls) => tls.write(&mut self.socket, bytes),
        }
    }

    #[inline]
    fn flush(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(()), |tls| tls.send(&mut self.socket))
    }
}

/// One handle of a TLS session. The session is never locked during a system call, so a blocked
/// writer does not stop the reader.
struct Tls {
    session: Arc<Mutex<ClientConnection>>,
    /// Records that were received and not yet decrypted.
    incoming: ReadBuffer,
    /// Records to send, of which the first `sent` bytes are written.
    outgoing: Vec<u8>,
    sent: usize,
}

impl Tls {
    fn new(session: Arc<Mutex<ClientConnection>>, incoming: ReadBuffer) -> Self {
        Self { session, incoming, outgoing: Vec::new(), sent: 0 }
    }

    fn read(&mut self, socket: &mut TcpStream, into: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(n) = self.decrypt(into)? {
                return Ok(n);
            }
            if self.incoming.fill(socket)? == 0 {
                return Ok(0);
            }
        }
    }

    /// Decrypts as much as fits. Returns `None` if no record is complete, and 0 once the broker has
    /// ended the session.
    fn decrypt(&mut self, into: &mut [u8]) -> io::Result<Option<usize>> {
        let mut session = self.session.lock();
        let mut filled = 0;
        while filled < into.len() {
            match session.reader().read(&mut into[filled..]) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(error) if !is_timeout(&error) => return Err(error),
                Err(_) if self.incoming.unread().is_empty() => {
                    return Ok((filled > 0).then_some(filled));
                }
                Err(_) => {
                    let taken = session.read_tls(&mut self.incoming.unread())?;
                    self.incoming.consume(taken);
                    session.process_new_packets().map_err(io::Error::other)?;
                }
            }
        }
        Ok(Some(filled))
    }

    fn write(&mut self, socket: &mut TcpStream, bytes: &[u8]) -> io::Result<usize> {
        self.send(socket)?;
        let mut session = self.session.lock();
        let accepted = session.writer().write(bytes)?;
        while session.wants_write() {
            session.write_tls(&mut self.outgoing)?;
        }
        drop(session);
        match self.send(socket) {
            Err(error) if !is_timeout(&error) => Err(error),
            _ => Ok(accepted),
        }
    }

    fn send(&mut self, socket: &mut TcpStream) -> io::Result<()> {
        while self.sent < self.outgoing.len() {
            self.sent += socket.write(&self.outgoing[self.sent..])?;
        }
        self.outgoing.clear();
        self.sent = 0;
        Ok(())
    }
}
