//! The peer protocol's frames: header, checksum, size limits and payloads.
//!
//! ```text
//! | payload bytes u32 | kind u8 | flags u8 | version u16 | stream u32 | crc32c u32 | payload |
//! ```
//!
//! Header integers are big-endian. The checksum covers the preceding header fields and the payload.
//! Payloads are postcard, with ops embedded unchanged, so never reorder variants or fields.
//! Handshake frames always have version 0, so that any two releases can tell each other why they
//! are incompatible. This module does no IO, and no input makes it panic.

mod auth;
#[doc(hidden)]
pub mod calls;
#[doc(hidden)]
pub mod clients;
pub mod dedup;
mod handshake;
mod open;
mod pieces;
pub mod proxy;
#[doc(hidden)]
pub mod repair;
pub mod routing;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
mod sizing;
#[doc(hidden)]
pub mod transfer;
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
#[doc(hidden)]
pub use open::PeerFrame;
pub(crate) use pieces::FramePieces;
#[doc(hidden)]
pub use pieces::{Fragment, InvalidFragments, Reassembly};
#[doc(hidden)]
pub use sizing::Sizing;
pub use versions::{VERSION, VERSION_MAX};

/// The largest payload: RabbitMQ's maximum message size of 128 MiB, plus 1 MiB of overhead.
// rabbitmq: max_message_size
pub const PAYLOAD_BYTES_MAX: usize = (128 << 20) + (1 << 20);

/// The largest payload from a peer that has not authenticated yet.
pub const HANDSHAKE_BYTES_MAX: usize = 1 << 10;

/// The highest kind of a [`Frame`]. Kinds start at 1.
const KINDS: u8 = 18;

/// The size of a frame header.
pub const HEADER_BYTES: usize = 16;

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Frame {
    /// Each side's first handshake frame.
    Hello(Hello),
    /// Each side's second handshake frame, which proves that it has the cluster secret.
    Proof(AuthProof),
    /// Rejects the handshake. It is the last frame of its connection.
    Refused(HandshakeRefusal),
    /// A node's heartbeat to the Raft leader, or a keepalive on a frame connection.
    Heartbeat {
        /// The heartbeat's sequence number.
        number: u64,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The sender's last fsynced group commit.
        durable: u64,
    },
    /// Acknowledges a keepalive.
    Heard {
        /// The sequence number of the acknowledged heartbeat.
        number: u64,
    },
    /// Replication messages between the two nodes' replicas.
    Copies(Vec<ReplicaMessage>),
    /// A queue leader's ISR change, for the Raft leader.
    Alter(IsrChange),
    /// A proxy request from an origin node to a queue's leader, with the epoch that the sender
    /// knows.
    Ask(Epoch, proxy::ProxyRequest),
    /// A proxy event from a queue's leader to an origin node.
    Tell(proxy::ProxyEvent),
    /// The sender's transient topology, at feature level 0.
    Transient(proxy::TransientUpdate),
    /// An encoded Raft request or response.
    Agreement(OpaqueBytes),
    /// Events that the sender has reported to operators, so that no other node needs to.
    Notified(Vec<TimedEvent>),
    /// The sender's resource alarm, such as `low on disk`; `None` when it has cleared.
    Alarm(Option<Arc<str>>),
    /// Acknowledges the receiver's [`Frame::Transient`] updates.
    Knows {
        /// The number of the last applied update.
        upto: u64,
    },
    /// Asks a node which feature level it allows.
    LevelQuery,
    /// The response to [`Frame::LevelQuery`].
    LevelReport(LevelReport),
    /// The keys of deduplication exchanges.
    Dedup(dedup::DedupMessage),
    /// Transient queues, exchanges and bindings, from feature level 1 on.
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

/// Bytes that a higher layer encodes and decodes.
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

/// Why a frame cannot be encoded or decoded. The connection is then closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The payload exceeds the limit.
    #[error("frame of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The payload size.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The checksum does not match.
    #[error("frame checksum mismatch")]
    Checksum,
    /// The frame's version is not the negotiated one.
    #[error("frame has protocol version {0}, which was not negotiated")]
    Version(u16),
    /// The frame kind is unknown.
    #[error("unknown frame kind {0}")]
    Kind(u8),
    /// The payload is not valid for the frame kind.
    #[error("malformed frame of kind {0}")]
    Malformed(u8),
    /// The frame is too new for the connection. Its sender did not check the cluster feature level.
    #[error(
        "frame of kind {kind} needs protocol version {needs}, but the connection uses version {version}"
    )]
    NeedsVersion {
        /// The kind of the frame.
        kind: u8,
        /// The frame's [`Frame::min_version`].
        needs: u16,
        /// The version of the connection.
        version: u16,
    },
}

impl Frame {
    /// Returns the size of the messages or opaque bytes in the frame, without encoding it.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        use proxy::{ProxyEvent, ProxyRequest, ProxyResponse};
        match self {
            Self::Agreement(bytes) => bytes.len(),
            Self::Copies(messages) => messages.iter().map(ReplicaMessage::byte_len).sum(),
            Self::Ask(_, ProxyRequest::Publish { block, .. })
            | Self::Tell(ProxyEvent::Reply { block, .. }) => block.len(),
            Self::Tell(
                ProxyEvent::Deliver { messages, .. }
                | ProxyEvent::Answer { told: ProxyResponse::Got(Some((messages, _))), .. },
            ) => messages.block.len(),
            _ => 0,
        }
    }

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

    /// Checks that a connection of `version` can carry the frame.
    fn fits(&self, version: u16) -> Result<(), WireError> {
        if version < VERSION_MAX && version < self.min_version() {
            let kind = self.kind();
            let needs = self.min_version();
            return Err(WireError::NeedsVersion { kind, needs, version });
        }
        Ok(())
    }

    /// Appends the frame to `out`, in the oldest version that can carry it. `stream` distinguishes
    /// the exchanges that share a connection.
    ///
    /// # Errors
    /// [`WireError::TooLarge`]; `out` is then unchanged.
    pub fn encode(&self, stream: u32, out: &mut Vec<u8>) -> Result<(), WireError> {
        self.encode_as(self.min_version(), stream, out)
    }

    /// Like [`Frame::encode`], for a connection that has negotiated `version`.
    ///
    /// # Errors
    /// [`WireError::TooLarge`] and [`WireError::NeedsVersion`]; `out` is then unchanged.
    pub fn encode_as(&self, version: u16, stream: u32, out: &mut Vec<u8>) -> Result<(), WireError> {
        self.fits(version)?;
        put_frame(self.kind(), self, version, stream, out)
    }

    /// Decodes the first frame of `bytes`, in any version that this build supports. Returns the
    /// frame, its stream and its length, or `None` if it is incomplete. A payload above `limit` is
    /// rejected as soon as the header has arrived.
    ///
    /// # Errors
    /// [`WireError`].
    pub fn decode(bytes: &[u8], limit: usize) -> Result<Option<(Self, u32, usize)>, WireError> {
        Self::decode_as(version_of(bytes), bytes, limit)
    }

    /// Like [`Frame::decode`], for a connection that has negotiated `version`: a frame of another
    /// version is refused.
    ///
    /// # Errors
    /// [`WireError`].
    pub fn decode_as(
        version: u16,
        bytes: &[u8],
        limit: usize,
    ) -> Result<Option<(Self, u32, usize)>, WireError> {
        let Some(envelope) = Envelope::read(KINDS, version, bytes, limit)? else { return Ok(None) };
        Ok(Some((Self::from_envelope(&envelope, version)?, envelope.stream, envelope.len())))
    }

    fn from_envelope(envelope: &Envelope<'_>, version: u16) -> Result<Self, WireError> {
        let frame = envelope.decode(Self::kind)?;
        frame.fits(version)?;
        Ok(frame)
    }
}

/// Returns the header version of a frame kind on a connection of `version`. Handshake frames use 0.
fn header_version(kind: u8, version: u16) -> u16 {
    if kind <= 3 { 0 } else { version }
}

/// Returns the supported version that is nearest to the one in the first header of `bytes`.
pub(crate) fn version_of(bytes: &[u8]) -> u16 {
    match bytes.first_chunk::<HEADER_BYTES>() {
        Some(&[_, _, _, _, _, _, v, w, ..]) => {
            u16::from_be_bytes([v, w]).clamp(VERSION, VERSION_MAX)
        }
        None => VERSION,
    }
}

/// Appends a header and its payload to `out`.
fn put_frame(
    kind: u8,
    payload: &impl Serialize,
    version: u16,
    stream: u32,
    out: &mut Vec<u8>,
) -> Result<(), WireError> {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    if postcard::to_extend(payload, out).is_err() {
        out.truncate(start);
        return Err(WireError::Malformed(kind));
    }
    let bytes = out.len() - start - HEADER_BYTES;
    let head = header_fields(kind, bytes, version, stream).inspect_err(|_| out.truncate(start))?;
    let (header, payload) = out[start..].split_at_mut(HEADER_BYTES);
    let (fields, sum) = header.split_at_mut(head.len());
    fields.copy_from_slice(&head);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&head), payload);
    sum.copy_from_slice(&crc.to_be_bytes());
    Ok(())
}

/// Returns the header of a payload of `bytes`, without the checksum.
fn header_fields(kind: u8, bytes: usize, version: u16, stream: u32) -> Result<[u8; 12], WireError> {
    let limit = if kind <= 3 { HANDSHAKE_BYTES_MAX } else { PAYLOAD_BYTES_MAX };
    if bytes > limit {
        return Err(WireError::TooLarge { bytes, limit });
    }
    let [a, b, c, d] = u32::try_from(bytes).unwrap_or(u32::MAX).to_be_bytes();
    let [v, w] = header_version(kind, version).to_be_bytes();
    let [s, t, u, x] = stream.to_be_bytes();
    Ok([a, b, c, d, kind, 0, v, w, s, t, u, x])
}

/// Returns the length that the first frame of `bytes` announces, once its header has arrived.
pub(crate) fn announced_len(bytes: &[u8]) -> Option<usize> {
    let &[a, b, c, d, ..] = bytes.first_chunk::<HEADER_BYTES>()?;
    Some(HEADER_BYTES.saturating_add(u32::from_be_bytes([a, b, c, d]) as usize))
}

/// A complete frame whose header and checksum are valid.
struct Envelope<'a> {
    kind: u8,
    stream: u32,
    payload: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Reads the first frame of `bytes`. `kinds` is the highest kind that is accepted.
    fn read(
        kinds: u8,
        version: u16,
        bytes: &'a [u8],
        limit: usize,
    ) -> Result<Option<Self>, WireError> {
        let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [a, b, c, d, kind, _, v, w, s, t, u, x, sum @ ..] = *header;
        let found = u16::from_be_bytes([v, w]);
        if !(1..=kinds).contains(&kind) {
            return Err(WireError::Kind(kind));
        }
        if found != header_version(kind, version) {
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
        Ok(Some(Self { kind, stream: u32::from_be_bytes([s, t, u, x]), payload }))
    }

    fn len(&self) -> usize {
        HEADER_BYTES + self.payload.len()
    }

    /// Decodes the payload, which must be exactly one value of the header's kind.
    fn decode<T: Deserialize<'a>>(&self, kind_of: impl Fn(&T) -> u8) -> Result<T, WireError> {
        match postcard::take_from_bytes(self.payload) {
            Ok((frame, [])) if kind_of(&frame) == self.kind => Ok(frame),
            _ => Err(WireError::Malformed(self.kind)),
        }
    }
}

/// The fuzz target: decodes arbitrary bytes, and checks that every decoded frame survives a round
/// trip.
///
/// # Panics
/// If a frame does not.
#[cfg(any(test, feature = "testing"))]
pub fn fuzz_frames(mut bytes: &[u8]) {
    let decode = |bytes: &[u8]| PeerFrame::decode_as(version_of(bytes), bytes, PAYLOAD_BYTES_MAX);
    while let Ok(Some((frame, stream, n))) = decode(bytes) {
        let mut again = Vec::new();
        let encoded = frame.encode_as(frame.min_version(), stream, &mut again);
        assert_eq!(encoded, Ok(()), "a decoded frame must encode");
        let (read, ..) = decode(&again)
            .ok()
            .flatten()
            .unwrap_or_else(|| panic!("an encoded frame must decode: {frame:?}"));
        assert_eq!(read, frame, "the round trip changed the frame");
        bytes = &bytes[n..];
    }
}

#[cfg(test)]
mod tests;
