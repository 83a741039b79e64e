//! The first frames of a connection: each side greets, and proves that it knows the secret.
//!
//! ```text
//!   caller: Hello(class) ──►            ──► Proof ──►
//!   called:               ◄── Hello ◄──              ◄── Proof
//! ```

use std::io::ErrorKind;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::stream::{self, FrameReader, Halves, Reader, StreamError, Writer, write_handshake};
use super::{Identity, Stream};
use crate::ids::NodeId;
use crate::wire::{
    AuthProof, ClusterId, Frame, HANDSHAKE_BYTES_MAX, HandshakeRefusal, Hello, Side,
};

/// How long it may take until a connection is there.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the greetings may take.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a connection is for: the stream of its first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionKind {
    Calls = 1,
    Frames = 2,
    /// What a person asks, in bytes that the transport does not look at.
    Streams = 3,
}

impl ConnectionKind {
    fn of(stream: u32) -> Option<Self> {
        match stream {
            1 => Some(Self::Calls),
            2 => Some(Self::Frames),
            3 => Some(Self::Streams),
            _ => None,
        }
    }
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The other node is not there.
    #[error("no node answers at {address}: {reason}")]
    Unreached {
        /// Where it was looked for.
        address: String,
        /// What went wrong.
        reason: String,
    },
    /// Its machine is, and says that nobody listens there.
    #[error("no node answers at {address}: nobody listens there")]
    Gone {
        /// Where it was looked for.
        address: String,
    },
    /// The other node refuses this one.
    #[error("the node at {address} refuses: {refused}")]
    Refused {
        /// Where it is.
        address: String,
        /// Why.
        refused: HandshakeRefusal,
    },
    /// This node refuses the other one.
    #[error("the node at {address} is refused: {refused}")]
    Refuses {
        /// Where it is.
        address: String,
        /// Why.
        refused: HandshakeRefusal,
    },
}

/// A connection whose other end has proved who it is.
pub(super) struct Connection {
    pub(super) reader: FrameReader<Reader>,
    pub(super) writer: Writer,
    /// What the other side has said of itself.
    pub(super) theirs: Hello,
}

impl Connection {
    /// The negotiated protocol version.
    pub(super) fn version(&self) -> u16 {
        self.reader.version
    }

    /// The connection without frames; none if the other side did not wait for the end of the greeting.
    pub(super) fn into_stream(self) -> Option<Stream> {
        Some(Box::new(tokio::io::join(self.reader.into_inner()?, self.writer)))
    }
}

/// Calls the node at an address. `wanted` says whether it is the one that is looked for, before it takes this for a connection.
pub(super) async fn connect(
    identity: &Identity,
    ours: Hello,
    kind: ConnectionKind,
    address: &str,
    check_peer: impl FnOnce(&Hello) -> Result<(), PeerMismatch>,
) -> Result<Connection, HandshakeError> {
    let unreached =
        |reason: String| HandshakeError::Unreached { address: address.to_owned(), reason };
    let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let socket = socket.map_err(|_| unreached("it takes too long".into()))?;
    let socket = socket.map_err(|error| match error.kind() {
        ErrorKind::ConnectionRefused => HandshakeError::Gone { address: address.to_owned() },
        _ => unreached(error.to_string()),
    })?;
    // Small frames go at once; a socket that does not know that is as good.
    let _ = socket.set_nodelay(true);
    let connection = timeout(HANDSHAKE_TIMEOUT, async {
        let halves = match &identity.wrap {
            None => stream::split(socket),
            Some(wrap) => stream::split_wrapped(wrap.connect(address, socket).await?),
        };
        initiate(identity, ours, kind, halves, check_peer).await
    });
    let connection = connection.await;
    connection.unwrap_or(Err(Failure::Stream(StreamError::TimedOut))).map_err(|failure| {
        match failure {
            Failure::Stream(error) => unreached(error.to_string()),
            Failure::RefusedByPeer(refused) => {
                HandshakeError::Refused { address: address.to_owned(), refused }
            }
            Failure::RefusedByUs(refused) => {
                HandshakeError::Refuses { address: address.to_owned(), refused }
            }
            Failure::WrongNode(reconnect, check_peer) => {
                unreached(format!("node {reconnect} is there, and not node {check_peer}"))
            }
        }
    })
}

/// Why a node that has greeted is not talked to.
pub(super) enum PeerMismatch {
    /// Another one is looked for.
    WrongNode(NodeId),
    /// It is refused.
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
        // Whoever belongs to no cluster talks to any.
        ours.cluster = theirs.cluster;
    }
    reader.version = ours.check(&theirs, (identity.clock)()).map_err(Failure::RefusedByUs)?;
    check_peer(&theirs).map_err(|unwanted| match unwanted {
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

/// Answers the greeting of a caller. None: it was told why not, or it was no node.
pub(super) async fn accept(
    identity: &Identity,
    ours: Hello,
    socket: TcpStream,
    refuses: impl FnOnce(&Hello) -> Option<HandshakeRefusal>,
) -> Result<Option<(Connection, ConnectionKind)>, StreamError> {
    let _ = socket.set_nodelay(true);
    let (reader, mut writer) = match &identity.wrap {
        None => stream::split(socket),
        Some(wrap) => stream::split_wrapped(wrap.accept(socket).await?),
    };
    let mut reader = FrameReader::new(reader);
    let (Frame::Hello(theirs), stream) = reader.next(HANDSHAKE_BYTES_MAX).await? else {
        return Ok(None);
    };
    let Some(kind) = ConnectionKind::of(stream) else { return Ok(None) };
    let refused = check(&ours, &theirs, identity).map(|version| reader.version = version).err();
    let member = theirs.node != NodeId::default();
    if let Some(refused) = refused.or_else(|| refuses(&theirs).filter(|_| member)) {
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

/// Whether to talk to a caller, and in which protocol version. One that belongs to no cluster may ask to join this one.
fn check(ours: &Hello, theirs: &Hello, identity: &Identity) -> Result<u16, HandshakeRefusal> {
    if ours.cluster == ClusterId::default() {
        return Err(HandshakeRefusal::NoCluster { name: theirs.name.clone() });
    }
    let stranger = theirs.cluster == ClusterId::default() && theirs.node == NodeId::default();
    let named = Hello { cluster: ours.cluster, ..theirs.clone() };
    ours.check(if stranger { &named } else { theirs }, (identity.clock)())
}
