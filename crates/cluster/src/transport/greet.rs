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

use super::stream::{self, FrameReader, Halves, Reader, StreamError, Writer, write_greeting};
use super::{Identity, Stream};
use crate::replication::NodeId;
use crate::replication::wire::{ClusterId, Frame, GREETING_BYTES_MAX, Hello, Proof, Refused, Side};

/// How long it may take until a connection is there.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(3);

/// How long the greetings may take.
pub(super) const GREET_MAX: Duration = Duration::from_secs(5);

/// What a connection is for: the stream of its first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Calls = 1,
    Frames = 2,
    /// What a person asks, in bytes that the transport does not look at.
    Streams = 3,
}

impl Class {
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
pub enum GreetError {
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
        refused: Refused,
    },
    /// This node refuses the other one.
    #[error("the node at {address} is refused: {refused}")]
    Refuses {
        /// Where it is.
        address: String,
        /// Why.
        refused: Refused,
    },
}

/// A connection whose other end has proved who it is.
pub(super) struct Greeted {
    pub(super) reader: FrameReader<Reader>,
    pub(super) writer: Writer,
    /// What the other side has said of itself.
    pub(super) theirs: Hello,
}

impl Greeted {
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
pub(super) async fn call(
    identity: &Identity,
    ours: Hello,
    class: Class,
    address: &str,
    wanted: impl FnOnce(&Hello) -> Result<(), Unwanted>,
) -> Result<Greeted, GreetError> {
    let unreached = |reason: String| GreetError::Unreached { address: address.to_owned(), reason };
    let socket = timeout(CONNECT_MAX, TcpStream::connect(address)).await;
    let socket = socket.map_err(|_| unreached("it takes too long".into()))?;
    let socket = socket.map_err(|error| match error.kind() {
        ErrorKind::ConnectionRefused => GreetError::Gone { address: address.to_owned() },
        _ => unreached(error.to_string()),
    })?;
    // Small frames go at once; a socket that does not know that is as good.
    let _ = socket.set_nodelay(true);
    let greeted = timeout(GREET_MAX, async {
        let halves = match &identity.wrap {
            None => stream::split(socket),
            Some(wrap) => stream::split_wrapped(wrap.connect(address, socket).await?),
        };
        greet(identity, ours, class, halves, wanted).await
    });
    let greeted = greeted.await;
    greeted.unwrap_or(Err(Trouble::Stream(StreamError::Silent))).map_err(|trouble| match trouble {
        Trouble::Stream(error) => unreached(error.to_string()),
        Trouble::Refused(refused) => GreetError::Refused { address: address.to_owned(), refused },
        Trouble::Refuses(refused) => GreetError::Refuses { address: address.to_owned(), refused },
        Trouble::Other(there, wanted) => {
            unreached(format!("node {there} is there, and not node {wanted}"))
        }
    })
}

/// Why a node that has greeted is not talked to.
pub(super) enum Unwanted {
    /// Another one is looked for.
    Not(NodeId),
    /// It is refused.
    Refused(Refused),
}

enum Trouble {
    Other(NodeId, NodeId),
    Stream(StreamError),
    Refused(Refused),
    Refuses(Refused),
}

impl<E: Into<StreamError>> From<E> for Trouble {
    fn from(error: E) -> Self {
        Self::Stream(error.into())
    }
}

async fn greet(
    identity: &Identity,
    mut ours: Hello,
    class: Class,
    (reader, mut writer): Halves,
    wanted: impl FnOnce(&Hello) -> Result<(), Unwanted>,
) -> Result<Greeted, Trouble> {
    let mut reader = FrameReader::new(reader);
    write_greeting(&mut writer, &Frame::Hello(ours.clone()), class as u32).await?;
    let theirs = match reader.next(GREETING_BYTES_MAX).await?.0 {
        Frame::Hello(theirs) => theirs,
        Frame::Refused(refused) => return Err(Trouble::Refused(refused)),
        _ => return Err(StreamError::Closed.into()),
    };
    if ours.cluster == ClusterId::default() {
        // Whoever belongs to no cluster talks to any.
        ours.cluster = theirs.cluster;
    }
    reader.version = ours.check(&theirs, (identity.clock)()).map_err(Trouble::Refuses)?;
    wanted(&theirs).map_err(|unwanted| match unwanted {
        Unwanted::Not(node) => Trouble::Other(theirs.node, node),
        Unwanted::Refused(refused) => Trouble::Refuses(refused),
    })?;
    let proof = |side| Proof::new(&identity.secret, theirs.cluster, side, ours.nonce, theirs.nonce);
    write_greeting(&mut writer, &Frame::Proof(proof(Side::Caller)), 0).await?;
    match reader.next(GREETING_BYTES_MAX).await?.0 {
        Frame::Proof(theirs) if theirs.is(&proof(Side::Called)) => {}
        Frame::Proof(_) => {
            return Err(Trouble::Refuses(Refused::Secret { name: theirs.name.clone() }));
        }
        Frame::Refused(refused) => return Err(Trouble::Refused(refused)),
        _ => return Err(StreamError::Closed.into()),
    }
    Ok(Greeted { reader, writer, theirs })
}

/// Answers the greeting of a caller. None: it was told why not, or it was no node.
pub(super) async fn answer(
    identity: &Identity,
    ours: Hello,
    socket: TcpStream,
    refuses: impl FnOnce(&Hello) -> Option<Refused>,
) -> Result<Option<(Greeted, Class)>, StreamError> {
    let _ = socket.set_nodelay(true);
    let (reader, mut writer) = match &identity.wrap {
        None => stream::split(socket),
        Some(wrap) => stream::split_wrapped(wrap.accept(socket).await?),
    };
    let mut reader = FrameReader::new(reader);
    let (Frame::Hello(theirs), stream) = reader.next(GREETING_BYTES_MAX).await? else {
        return Ok(None);
    };
    let Some(class) = Class::of(stream) else { return Ok(None) };
    let refused = check(&ours, &theirs, identity).map(|version| reader.version = version).err();
    let member = theirs.node != NodeId::default();
    if let Some(refused) = refused.or_else(|| refuses(&theirs).filter(|_| member)) {
        write_greeting(&mut writer, &Frame::Refused(refused), 0).await?;
        return Ok(None);
    }
    write_greeting(&mut writer, &Frame::Hello(ours.clone()), class as u32).await?;
    let (Frame::Proof(proof), _) = reader.next(GREETING_BYTES_MAX).await? else {
        return Ok(None);
    };
    let expected =
        |side| Proof::new(&identity.secret, ours.cluster, side, theirs.nonce, ours.nonce);
    if !proof.is(&expected(Side::Caller)) {
        let refused = Refused::Secret { name: theirs.name.clone() };
        write_greeting(&mut writer, &Frame::Refused(refused), 0).await?;
        return Ok(None);
    }
    write_greeting(&mut writer, &Frame::Proof(expected(Side::Called)), 0).await?;
    Ok(Some((Greeted { reader, writer, theirs }, class)))
}

/// Whether to talk to a caller, and in which protocol version. One that belongs to no cluster may ask to join this one.
fn check(ours: &Hello, theirs: &Hello, identity: &Identity) -> Result<u16, Refused> {
    if ours.cluster == ClusterId::default() {
        return Err(Refused::NoCluster { name: theirs.name.clone() });
    }
    let stranger = theirs.cluster == ClusterId::default() && theirs.node == NodeId::default();
    let named = Hello { cluster: ours.cluster, ..theirs.clone() };
    ours.check(if stranger { &named } else { theirs }, (identity.clock)())
}
