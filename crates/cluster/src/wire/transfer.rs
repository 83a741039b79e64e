//! The transfer of the [transient topology](super::routing) in pages, from feature level 2 on.
//!
//! A node announces its set with a [`Summary`] in place of a `Body::State`. A peer that lacks some
//! of its batches fetches a snapshot, one page at a time.

use serde::{Deserialize, Serialize};

use super::routing::{Entry, LogPosition, Tag, VersionVector};
use crate::ids::{Incarnation, NodeId};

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

/// Returns the size of an entry in a page, or of a message.
#[must_use]
pub fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or_default()
}
