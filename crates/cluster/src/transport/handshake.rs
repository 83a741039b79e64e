//! The connection handshake. Each side sends a hello, and then proves that it has the cluster
//! secret.
//!
//! ```text
//! dialer:   Hello(kind) ──►           Proof ──►
//! acceptor:                 ◄── Hello           ◄── Proof
//! ```

use std::io::ErrorKind;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::socket::{Direction, Socket};
use super::stream::{FrameReader, Halves, Reader, StreamError, Writer, write_handshake};
use super::{Identity, Stream};
use crate::ids::NodeId;
use crate::wire::{
    AuthProof, ClusterId, Frame, HANDSHAKE_BYTES_MAX, HEADER_BYTES, HandshakeRefusal, Hello, Side,
};

/// The timeout for the handshake, including TLS.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The purpose of a connection, sent in the stream field of its first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionKind {
    Calls = 1,
    Frames = 2,
    /// Management requests, which are opaque to the transport.
    Streams = 3,
    /// An exchange of addresses between members.
    Introduction = 4,
    /// Opaque requests from a program that need not be a member.
    Control = 5,
    /// Large calls, from protocol version 4.
    Bulk = 6,
}

impl ConnectionKind {
    /// Returns the kind's name in log lines.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Calls => "calls",
            Self::Frames => "frames",
            Self::Streams => "stream",
            Self::Introduction => "introduction",
            Self::Control => "control",
            Self::Bulk => "bulk",
        }
    }

    fn of(stream: u32) -> Option<Self> {
        match stream {
            1 => Some(Self::Calls),
            2 => Some(Self::Frames),
            3 => Some(Self::Streams),
            4 => Some(Self::Introduction),
            5 => Some(Self::Control),
            6 => Some(Self::Bulk),
            _ => None,
        }
    }

    /// Returns the kind that a plaintext connection announces, without consuming any bytes.
    pub(super) async fn peek(socket: &TcpStream) -> Option<Self> {
        let mut header = [0; HEADER_BYTES];
        socket.peek(&mut header).await.ok().filter(|n| *n == HEADER_BYTES)?;
        let [.., s, t, u, x, _, _, _, _] = header;
        Self::of(u32::from_be_bytes([s, t, u, x]))
    }
}

/// Why a connection to a peer could not be established.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The peer is unreachable.
    #[error("no node answers at {address}: {reason}")]
    Unreached {
        /// The dialled address.
        address: String,
        /// The cause.
        reason: String,
    },
    /// The peer's host refused the TCP connection.
    #[error("no node answers at {address}: connection refused")]
    Gone {
        /// The dialled address.
        address: String,
    },
    /// The peer refused this node.
    #[error("the node at {address} refused the connection: {refused}")]
    Refused {
        /// The dialled address.
        address: String,
        /// The reason.
        refused: HandshakeRefusal,
    },
    /// This node refused the peer.
    #[error("refused the node at {address}: {refused}")]
    Refuses {
        /// The dialled address.
        address: String,
        /// The reason.
        refused: HandshakeRefusal,
    },
}

/// An authenticated connection.
pub(super) struct Connection {
    pub(super) reader: FrameReader<Reader>,
    pub(super) writer: Writer,
    /// The peer's hello.
    pub(super) theirs: Hello,
}

impl Connection {
    /// Returns the negotiated protocol version.
    pub(super) fn version(&self) -> u16 {
        self.reader.version
    }

    /// Converts the connection into a raw stream. Returns `None` if the peer sent data before the
    /// handshake ended.
    pub(super) fn into_stream(self) -> Option<Stream> {
        Some(Box::new(tokio::io::join(self.reader.into_inner()?, self.writer)))
    }
}

/// Dials `address` and performs the handshake. `check_peer` runs before this node authenticates, so
/// that a wrong peer never replaces one of its connections with this one.
pub(super) async fn connect(
    identity: &Identity,
    ours: Hello,
    kind: ConnectionKind,
    address: &str,
    check_peer: impl FnOnce(&Hello) -> Result<(), PeerMismatch>,
) -> Result<Connection, HandshakeError> {
    let unreachable =
        |reason: String| HandshakeError::Unreached { address: address.to_owned(), reason };
    let socket = Socket::connect(address).await.map_err(|error| match error.kind() {
        ErrorKind::ConnectionRefused => HandshakeError::Gone { address: address.to_owned() },
        _ => unreachable(error.to_string()),
    })?;
    let connection = timeout(HANDSHAKE_TIMEOUT, async {
        let halves = socket.open(identity.wrap.as_deref(), Direction::To(address)).await?;
        initiate(identity, ours, kind, halves, check_peer).await
    });
    let connection = connection.await;
    connection.unwrap_or(Err(Failure::Stream(StreamError::TimedOut))).map_err(|failure| {
        match failure {
            Failure::Stream(error) => unreachable(error.to_string()),
            Failure::RefusedByPeer(refused) => {
                HandshakeError::Refused { address: address.to_owned(), refused }
            }
            Failure::RefusedByUs(refused) => {
                HandshakeError::Refuses { address: address.to_owned(), refused }
            }
            Failure::WrongNode(found, expected) => {
                unreachable(format!("expected node {expected}, but found node {found}"))
            }
        }
    })
}

/// Why the node that responded is not accepted.
pub(super) enum PeerMismatch {
    /// This node id was expected instead.
    WrongNode(NodeId),
    /// The node is refused.
    Refused(HandshakeRefusal),
}

enum Failure {
    WrongNode(NodeId, NodeId),
    Stream(StreamError),
    RefusedByPeer(HandshakeRefusal),
    RefusedByUs(HandshakeRefusal),
}

impl<E: Into<StreamError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Stream(error.into())
    }
}

async fn initiate(
    identity: &Identity,
    mut ours: Hello,
    kind: ConnectionKind,
    (reader, mut writer): Halves,
    check_peer: impl FnOnce(&Hello) -> Result<(), PeerMismatch>,
) -> Result<Connection, Failure> {
    let mut reader = FrameReader::new(reader);
    write_handshake(&mut writer, &Frame::Hello(ours.clone()), kind as u32).await?;
    let theirs = match reader.next(HANDSHAKE_BYTES_MAX).await?.0 {
        Frame::Hello(theirs) => theirs,
        Frame::Refused(refused) => return Err(Failure::RefusedByPeer(refused)),
        _ => return Err(StreamError::Closed.into()),
    };
    if ours.cluster == ClusterId::default() {
        // A node without a cluster accepts any cluster.
        ours.cluster = theirs.cluster;
    }
    reader.version = ours.check(&theirs, (identity.clock)()).map_err(Failure::RefusedByUs)?;
    check_peer(&theirs).map_err(|mismatch| match mismatch {
        PeerMismatch::WrongNode(node) => Failure::WrongNode(theirs.node, node),
        PeerMismatch::Refused(refused) => Failure::RefusedByUs(refused),
    })?;
    let proof =
        |side| AuthProof::new(&identity.secret, theirs.cluster, side, ours.nonce, theirs.nonce);
    write_handshake(&mut writer, &Frame::Proof(proof(Side::Caller)), 0).await?;
    match reader.next(HANDSHAKE_BYTES_MAX).await?.0 {
        Frame::Proof(theirs) if theirs.matches(&proof(Side::Called)) => {}
        Frame::Proof(_) => {
            return Err(Failure::RefusedByUs(HandshakeRefusal::Secret {
                name: theirs.name.clone(),
            }));
        }
        Frame::Refused(refused) => return Err(Failure::RefusedByPeer(refused)),
        _ => return Err(StreamError::Closed.into()),
    }
    Ok(Connection { reader, writer, theirs })
}

/// Performs the handshake on an inbound connection. Returns `None` if the caller was refused or did
/// not follow the protocol. A caller that `admits` rejects gets no response, and retries.
pub(super) async fn accept(
    identity: &Identity,
    ours: Hello,
    socket: Socket,
    admits: impl FnOnce(&Hello, ConnectionKind) -> bool,
    refuses: impl FnOnce(&Hello) -> Option<HandshakeRefusal>,
) -> Result<Option<(Connection, ConnectionKind)>, StreamError> {
    let (reader, mut writer) = socket.open(identity.wrap.as_deref(), Direction::Inbound).await?;
    let mut reader = FrameReader::new(reader);
    let (Frame::Hello(theirs), stream) = reader.next(HANDSHAKE_BYTES_MAX).await? else {
        return Ok(None);
    };
    let kind = ConnectionKind::of(stream);
    let Some(kind) = kind.filter(|kind| admits(&theirs, *kind)) else {
        return Ok(None);
    };
    let checked = check(&ours, &theirs, kind, identity);
    let mut refused = checked.map(|version| reader.version = version).err();
    let is_member = theirs.node != NodeId::default();
    if refused.is_none() && is_member {
        refused = refuses(&theirs);
    }
    if let Some(refused) = refused {
        write_handshake(&mut writer, &Frame::Refused(refused), 0).await?;
        return Ok(None);
    }
    write_handshake(&mut writer, &Frame::Hello(ours.clone()), kind as u32).await?;
    let (Frame::Proof(proof), _) = reader.next(HANDSHAKE_BYTES_MAX).await? else {
        return Ok(None);
    };
    let expected =
        |side| AuthProof::new(&identity.secret, ours.cluster, side, theirs.nonce, ours.nonce);
    if !proof.matches(&expected(Side::Caller)) {
        let refused = HandshakeRefusal::Secret { name: theirs.name.clone() };
        write_handshake(&mut writer, &Frame::Refused(refused), 0).await?;
        return Ok(None);
    }
    write_handshake(&mut writer, &Frame::Proof(expected(Side::Called)), 0).await?;
    Ok(Some((Connection { reader, writer, theirs }, kind)))
}

/// Checks a caller's hello and returns the protocol version. A caller without a cluster is
/// accepted, so that it can ask to join.
fn check(
    ours: &Hello,
    theirs: &Hello,
    kind: ConnectionKind,
    identity: &Identity,
) -> Result<u16, HandshakeRefusal> {
    if ours.cluster == ClusterId::default() && kind != ConnectionKind::Control {
        return Err(HandshakeRefusal::NoCluster { name: theirs.name.clone() });
    }
    let is_non_member = theirs.cluster == ClusterId::default() && theirs.node == NodeId::default();
    let named = Hello { cluster: ours.cluster, ..theirs.clone() };
    ours.check(if is_non_member { &named } else { theirs }, (identity.clock)())
}
