//! The bytes between nodes: frames with a header, a checksum and a limit, and what the first of them say.
//!
//! ```text
//! | payload bytes u32 | kind u8 | flags u8 | version u16 | stream u32 | crc32c u32 | payload |
//! ```
//!
//! Integers of the header are big-endian; the checksum covers the header before it and the payload. What a payload
//! holds is postcard; the bytes of ops are in it as they are. A greeting has version 0 for ever, so that nodes of any two
//! versions understand why they do not talk. Nothing in here does IO, and no bytes make it panic.

mod auth;
pub mod dedup;
mod handshake;
pub mod proxy;
pub mod routing;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
mod versions;

use crate::ids::{Epoch, Incarnation};
use crate::metadata::{FeatureLevel, IsrChange, TimedEvent};
use crate::replication::ReplicaMessage;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

pub use auth::{AuthProof, Nonce, Side};
pub use handshake::{CLOCK_SKEW_MAX_MS, ClusterId, HandshakeRefusal, Hello};
pub use versions::{VERSION, VERSION_MAX};

/// Bytes of a payload, at most: the largest message that RabbitMQ takes, 128 MiB, and what goes with it.
// rabbitmq: max_message_size
pub const PAYLOAD_BYTES_MAX: usize = (128 << 20) + (1 << 20);

/// Bytes of a payload of a peer that has not proved who it is, at most.
pub const HANDSHAKE_BYTES_MAX: usize = 1 << 10;

/// The kinds of frames are 1 to this.
const KINDS: u8 = 18;

/// Bytes of the header of a frame.
pub const HEADER_BYTES: usize = 16;

/// What one node tells another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Frame {
    /// The first of each side.
    Hello(Hello),
    /// The second of each side: it knows the secret.
    Proof(AuthProof),
    /// The last: why there will be no more.
    Refused(HandshakeRefusal),
    /// A node is alive.
    Heartbeat {
        /// Its number.
        number: u64,
        /// The start of the node.
        incarnation: Incarnation,
        /// The last group commit that it has on disk.
        durable: u64,
    },
    /// A heartbeat was heard by a node that leads the agreement.
    Heard {
        /// Its number.
        number: u64,
    },
    /// From copies of queues to copies of the same queues on the other node.
    Copies(Vec<ReplicaMessage>),
    /// The leader of a queue asks the leader of the agreement for a change.
    Alter(IsrChange),
    /// The node of a client asks the leader of a queue, which it knows in this epoch.
    Ask(Epoch, proxy::ProxyRequest),
    /// The leader of a queue tells the node of a client.
    Tell(proxy::ProxyEvent),
    /// What a node has that is not durable.
    Transient(proxy::TransientUpdate),
    /// What nodes ask each other about agreement, and what they answer.
    Agreement(OpaqueBytes),
    /// What operators have been told: nobody else need tell it.
    Notified(Vec<TimedEvent>),
    /// Why a node cannot take much more, such as `low on disk`; none when it can again.
    Alarm(Option<Arc<str>>),
    /// How far a node knows what the other one has told it of what is not durable.
    Knows {
        /// The number of the last of that.
        upto: u64,
    },
    /// Asks a node which feature level it allows.
    LevelQuery,
    /// The answer to [`Frame::LevelQuery`].
    LevelReport(LevelReport),
    /// The keys of deduplication exchanges.
    Dedup(dedup::DedupMessage),
    /// Non-durable queues, exchanges and bindings, from feature level 1 on.
    Routing(routing::Routing),
}

/// The feature levels that one process of a node supports and allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelReport {
    /// The process that reports; 0 before it has registered.
    pub incarnation: Incarnation,
    /// The highest level of its build.
    pub supported: FeatureLevel,
    /// The highest level that its operator allows.
    pub max: FeatureLevel,
}

/// Bytes that are somebody else's to understand.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpaqueBytes(#[serde(with = "crate::shared_bytes")] Arc<[u8]>);

impl fmt::Debug for OpaqueBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Deref for OpaqueBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl<T: Into<Arc<[u8]>>> From<T> for OpaqueBytes {
    fn from(bytes: T) -> Self {
        Self(bytes.into())
    }
}

/// Bytes that are no frame. The connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The payload is larger than allowed.
    #[error("a frame of {bytes} bytes; the limit is {limit}")]
    TooLarge {
        /// Its payload.
        bytes: usize,
        /// What is allowed.
        limit: usize,
    },
    /// The bytes were changed on the way.
    #[error("a frame with a wrong checksum")]
    Checksum,
    /// The frame is of another version than was agreed on.
    #[error("a frame of version {0}, which was not agreed on")]
    Version(u16),
    /// There is no such kind of frame.
    #[error("a frame of the unknown kind {0}")]
    Kind(u8),
    /// The payload is not what its kind says.
    #[error("a malformed frame of kind {0}")]
    Malformed(u8),
    /// The frame is too new for the connection. Its sender did not check the cluster feature level.
    #[error(
        "a frame of kind {kind} that needs protocol version {needs}, on a connection of version {version}"
    )]
    NeedsVersion {
        /// The kind of the frame.
        kind: u8,
        /// Its [`Frame::min_version`].
        needs: u16,
        /// The version of the connection.
        version: u16,
    },
}

impl Frame {
    fn kind(&self) -> u8 {
        match self {
            Self::Hello(_) => 1,
            Self::Proof(_) => 2,
            Self::Refused(_) => 3,
            Self::Heartbeat { .. } => 4,
            Self::Heard { .. } => 5,
            Self::Copies(_) => 6,
            Self::Alter(_) => 7,
            Self::Ask(..) => 8,
            Self::Tell(_) => 9,
            Self::Transient(_) => 10,
            Self::Agreement(_) => 11,
            Self::Notified(_) => 12,
            Self::Alarm(_) => 13,
            Self::Knows { .. } => 14,
            Self::LevelQuery => 15,
            Self::LevelReport(_) => 16,
            Self::Dedup(_) => 17,
            Self::Routing(_) => 18,
        }
    }

    /// The version in the header of a frame on a connection of `version`.
    fn header_version(kind: u8, version: u16) -> u16 {
        if kind <= 3 { 0 } else { version }
    }

    /// Whether a connection of `version` can carry the frame.
    fn fits(&self, version: u16) -> Result<(), WireError> {
        if version < VERSION_MAX && version < self.min_version() {
            let (kind, needs) = (self.kind(), self.min_version());
            return Err(WireError::NeedsVersion { kind, needs, version });
        }
        Ok(())
    }

    /// Adds the frame's bytes to `out`, in the oldest version that can carry it. `stream` tells apart what shares a connection.
    ///
    /// # Errors
    /// [`WireError::TooLarge`], with nothing added.
    pub fn encode(&self, stream: u32, out: &mut Vec<u8>) -> Result<(), WireError> {
        self.encode_as(self.min_version(), stream, out)
    }

    /// Like [`Frame::encode`], for a connection that has negotiated `version`.
    ///
    /// # Errors
    /// [`WireError::TooLarge`] and [`WireError::NeedsVersion`], with nothing added.
    pub fn encode_as(&self, version: u16, stream: u32, out: &mut Vec<u8>) -> Result<(), WireError> {
        self.fits(version)?;
        let (start, kind) = (out.len(), self.kind());
        out.extend_from_slice(&[0; HEADER_BYTES]);
        let written = postcard::to_extend(self, std::mem::take(out));
        *out = written.map_err(|_| WireError::Malformed(kind))?;
        let bytes = out.len() - start - HEADER_BYTES;
        let limit = if kind <= 3 { HANDSHAKE_BYTES_MAX } else { PAYLOAD_BYTES_MAX };
        if bytes > limit {
            out.truncate(start);
            return Err(WireError::TooLarge { bytes, limit });
        }
        let [a, b, c, d] = u32::try_from(bytes).unwrap_or(u32::MAX).to_be_bytes();
        let [v, w] = Self::header_version(kind, version).to_be_bytes();
        let [s, t, u, x] = stream.to_be_bytes();
        let head = [a, b, c, d, kind, 0, v, w, s, t, u, x];
        let (header, payload) = out[start..].split_at_mut(HEADER_BYTES);
        let (fields, sum) = header.split_at_mut(head.len());
        fields.copy_from_slice(&head);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&head), payload);
        sum.copy_from_slice(&crc.to_be_bytes());
        Ok(())
    }

    /// Takes the first frame from `bytes`: the frame, its stream and how many bytes it took. `None`: there is not all of it
    /// yet. A payload beyond `limit` is refused by its header, before it is waited for. Any version of this build is accepted.
    ///
    /// # Errors
    /// [`WireError`].
    pub fn decode(bytes: &[u8], limit: usize) -> Result<Option<(Self, u32, usize)>, WireError> {
        let version = match bytes.first_chunk::<HEADER_BYTES>() {
            Some(&[_, _, _, _, _, _, v, w, ..]) => u16::from_be_bytes([v, w]),
            None => return Ok(None),
        };
        Self::decode_as(version.clamp(VERSION, VERSION_MAX), bytes, limit)
    }

    /// Like [`Frame::decode`], for a connection that has negotiated `version`: a frame of another version is refused.
    ///
    /// # Errors
    /// [`WireError`].
    pub fn decode_as(
        version: u16,
        bytes: &[u8],
        limit: usize,
    ) -> Result<Option<(Self, u32, usize)>, WireError> {
        let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [a, b, c, d, kind, _, v, w, s, t, u, x, sum @ ..] = *header;
        let found = u16::from_be_bytes([v, w]);
        if !(1..=KINDS).contains(&kind) {
            return Err(WireError::Kind(kind));
        }
        if found != Self::header_version(kind, version) {
            return Err(WireError::Version(found));
        }
        let n = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        let limit = if kind <= 3 { limit.min(HANDSHAKE_BYTES_MAX) } else { limit };
        if n > limit {
            return Err(WireError::TooLarge { bytes: n, limit });
        }
        let Some(payload) = rest.get(..n) else { return Ok(None) };
        let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..HEADER_BYTES - 4]), payload);
        if crc != u32::from_be_bytes(sum) {
            return Err(WireError::Checksum);
        }
        match postcard::take_from_bytes::<Self>(payload) {
            Ok((frame, [])) if frame.kind() == kind => {
                frame.fits(version)?;
                Ok(Some((frame, u32::from_be_bytes([s, t, u, x]), HEADER_BYTES + n)))
            }
            _ => Err(WireError::Malformed(kind)),
        }
    }
}

/// Reads whatever comes, for fuzzing: what is read is written as the same bytes again.
///
/// # Panics
/// When it is not.
#[cfg(any(test, feature = "testing"))]
pub fn fuzz_frames(mut bytes: &[u8]) {
    while let Ok(Some((frame, stream, n))) = Frame::decode(bytes, PAYLOAD_BYTES_MAX) {
        let mut again = Vec::new();
        assert_eq!(frame.encode(stream, &mut again), Ok(()), "what was read can be written");
        let (read, ..) = Frame::decode(&again, PAYLOAD_BYTES_MAX)
            .ok()
            .flatten()
            .unwrap_or_else(|| panic!("what was written can be read: {frame:?}"));
        assert_eq!(read, frame, "the same frame");
        bytes = &bytes[n..];
    }
}

#[cfg(test)]
mod tests;
