//! The transfer of the [transient topology](super::routing) in pages, from feature level 2 on.
//!
//! A node announces its set with a [`Summary`] in place of a `Body::State`. A peer that lacks some
//! of its batches fetches a snapshot, one page at a time.
//!
//! [`Frame`] is a released enum and cannot grow, so these messages travel as opaque bytes, after a
//! prefix that no Raft message has.

use serde::{Deserialize, Serialize};

use super::routing::{Entry, LogPosition, Tag, VersionVector};
use super::{Frame, WireError};
use crate::ids::{Incarnation, NodeId};

const PREFIX: &[u8] = b"\xffset";

/// A message with its sender and recipient. Like a routing message, it may be relayed, lost,
/// duplicated or reordered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    /// The sender.
    pub from: NodeId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The recipient. Any other node forwards the message to it, once.
    pub to: NodeId,
    /// The content.
    pub body: TransferBody,
}

/// The content of a [`Transfer`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TransferBody {
    /// The sender's set, without its entries.
    Summary(Summary),
    /// A request for a page.
    Fetch(Fetch),
    /// The response to a [`Fetch`].
    Page {
        /// The transfer that the page belongs to.
        transfer: TransferId,
        /// The page; `None` if the sender no longer has the snapshot.
        page: Option<Page>,
    },
}

/// Describes a set. A node that has merged the same batches has that set, wherever they came from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// The batches that the set covers.
    pub seen: VersionVector,
    /// How far the sender has applied the Raft log.
    pub position: LogPosition,
    /// The recipient's incarnation, if the sender waits for its acknowledgements from now on.
    pub awaits: Option<Incarnation>,
    /// Whether this message opens a new connection.
    pub opens_link: bool,
}

/// The identity of a transfer. All its pages come from one snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferId {
    /// The process that fetches.
    pub requester: Incarnation,
    /// A number that the process uses once.
    pub number: u64,
}

/// Requests a page. The first request of a transfer makes the recipient take a snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fetch {
    /// The transfer.
    pub transfer: TransferId,
    /// Rises with each request of the process, even a repeated one. Relayed copies share it.
    pub request: u64,
    /// The last tag of the previous page.
    pub after: Option<Tag>,
    /// The batches that the requester has merged, and whose entries it therefore does not need.
    pub seen: VersionVector,
}

/// A run of a snapshot's contents, in the order of their tags.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// [`Fetch::after`] of the request.
    pub after: Option<Tag>,
    /// The entries that the requester has not seen.
    pub entries: Vec<Entry>,
    /// The tags of the other entries.
    pub known: Vec<Tag>,
    /// Removed entries of batches that the snapshot does not cover.
    pub removed: Vec<Tag>,
    /// What follows.
    pub end: PageEnd,
}

/// The end of a [`Page`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PageEnd {
    /// More follows after this tag.
    More(Tag),
    /// The snapshot is complete, and covers these batches.
    Last(VersionVector),
}

impl Transfer {
    /// Returns the frame that carries the message.
    #[must_use]
    #[expect(clippy::expect_used, reason = "every value can be encoded into a vector")]
    pub fn to_frame(&self) -> Frame {
        let bytes = postcard::to_extend(self, PREFIX.to_vec());
        Frame::Agreement(bytes.expect("a vector has room").into())
    }

    /// Reads the message from the bytes of such a frame.
    ///
    /// # Errors
    /// [`WireError::Malformed`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match bytes.strip_prefix(PREFIX).map(postcard::take_from_bytes) {
            Some(Ok((message, []))) => Ok(message),
            _ => Err(WireError::Malformed(super::OPAQUE_KIND)),
        }
    }
}

/// Returns whether the opaque bytes of a frame are a [`Transfer`].
pub(super) fn is_transfer(bytes: &[u8]) -> bool {
    bytes.starts_with(PREFIX)
}

/// Refuses a frame with an unreadable [`Transfer`], which closes its connection like any other
/// malformed frame. Skipping it could lose the summary that opens the connection.
pub(super) fn check(frame: &Frame) -> Result<(), WireError> {
    match frame {
        Frame::Agreement(bytes) if is_transfer(bytes) => Transfer::decode(bytes).map(drop),
        _ => Ok(()),
    }
}

/// Returns the size of an entry in a page.
#[must_use]
pub fn encoded_bytes(entry: &Entry) -> usize {
    let size = postcard::ser_flavors::Size::default();
    postcard::serialize_with_flavor(entry, size).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::samples::transfers;
    use super::super::{OPAQUE_KIND, PAYLOAD_BYTES_MAX};
    use super::*;
    use crate::metadata::FeatureLevel;

    #[test]
    fn messages_round_trip_and_need_level_2() {
        for message in transfers() {
            let frame = message.to_frame();
            assert_eq!(frame.min_version(), FeatureLevel::V2.protocol_version());
            let Frame::Agreement(bytes) = frame else { panic!("{frame:?}") };
            assert_eq!(Transfer::decode(&bytes), Ok(message));
            assert!((0..bytes.len()).all(|n| Transfer::decode(&bytes[..n]).is_err()));
            assert!(Transfer::decode(&[&bytes[..], &[0]].concat()).is_err());
        }
    }

    #[test]
    fn frame_with_an_unreadable_message_is_malformed() {
        let decode = |frame: &Frame| {
            let mut bytes = Vec::new();
            frame.encode(0, &mut bytes).unwrap();
            Frame::decode(&bytes, PAYLOAD_BYTES_MAX).map(|read| read.unwrap().0)
        };
        for frame in transfers().iter().map(Transfer::to_frame) {
            assert_eq!(decode(&frame).as_ref(), Ok(&frame));
            let Frame::Agreement(bytes) = frame else { panic!("{frame:?}") };
            let truncated = Frame::Agreement(bytes[..bytes.len() - 1].into());
            assert_eq!(decode(&truncated), Err(WireError::Malformed(OPAQUE_KIND)));
        }
    }
}
