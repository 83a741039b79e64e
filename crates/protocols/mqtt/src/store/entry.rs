//! The entries of a store, and the records of its stream. This is a stored format: postcard
//! encodes by position, so append variants and never change fields.

mod format;

use std::sync::Arc;

use bytes::Bytes;
use leveret_frontend::NodeProcess;
use leveret_model::{QueueId, Timestamp};
use serde::{Deserialize, Serialize};

use super::labels::Labels;
use super::payload::Payload;
use super::replay::Replay;
use crate::codec::properties::Properties;
use crate::codec::{Message, Options};

/// The bytes that an entry counts besides its key and content.
const ENTRY_OVERHEAD: usize = 256;

/// The table of an entry. A retained message has its topic as the key, and the others a client id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Kind {
    Retained,
    Session,
    Will,
    Qos2,
    /// From feature level 3.
    Replay,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] =
        [Self::Retained, Self::Session, Self::Will, Self::Qos2, Self::Replay];
    /// The tables whose key is a client id.
    pub(crate) const OF_CLIENT: [Self; 4] = [Self::Session, Self::Will, Self::Qos2, Self::Replay];
}

/// Orders the writes of one key. The greatest stamp wins, in whatever order they arrive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// The time in milliseconds, shifted by [`Self::TIME_SHIFT`], or a later value.
    pub(crate) version: u64,
    /// The token of the writing process.
    pub(crate) writer: u64,
}

impl Stamp {
    pub(super) const TIME_SHIFT: u32 = 16;
}

/// The process that serves a client, or that must publish a will.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Owner {
    /// A random number that the process drew at its start.
    pub(crate) token: u64,
    /// Its node and incarnation, in a cluster.
    pub(crate) member: Option<(u64, u64)>,
}

impl Owner {
    pub(crate) fn new(token: u64, process: Option<NodeProcess>) -> Self {
        Self { token, member: process.map(|it| (it.node, it.incarnation)) }
    }

    pub(crate) fn process(self) -> Option<NodeProcess> {
        self.member.map(|(node, incarnation)| NodeProcess { node, incarnation })
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "format::StoredValue")]
pub(crate) enum Value {
    Retained(StoredMessage),
    Session(SessionRecord),
    Will(Will),
    Qos2(Qos2State),
    /// From feature level 3.
    Replay(Replay),
}

/// A message without its topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredMessage {
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    /// The MQTT 5 properties as they were sent.
    pub(crate) properties: Box<[u8]>,
    pub(crate) expires_at: Option<Timestamp>,
    pub(crate) payload: Payload,
}

impl StoredMessage {
    pub(crate) fn new(message: &Message<'_>, expires_at: Option<Timestamp>) -> Self {
        let Message { qos, retain, properties, payload, .. } = *message;
        let payload = Payload::InMemory(Bytes::copy_from_slice(payload));
        Self { qos, retain, properties: properties.0.into(), expires_at, payload }
    }

    /// Returns the message with its topic, and its payload as it was read.
    pub(crate) fn view<'a>(&'a self, topic: &'a str, payload: &'a [u8]) -> Message<'a> {
        let properties = Properties(&self.properties);
        Message { topic, qos: self.qos, retain: self.retain, properties, payload }
    }
}

/// A session that outlasts its connection, or that has shared subscriptions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    pub(crate) state: SessionState,
    /// How long its client wants it to last without a connection, in seconds; `u32::MAX` means
    /// forever. The configured limit applies to it whenever it is read.
    pub(crate) expiry_s: u32,
    /// Its durable queue, once it has one.
    pub(crate) queue: Option<QueueId>,
    pub(crate) shares: Vec<Share>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SessionState {
    Connected(Owner),
    DisconnectedAt(Timestamp),
}

impl SessionRecord {
    /// Returns when the session ends under the limit `expiry_s_max`.
    pub(crate) fn ends_within(&self, expiry_s_max: u32) -> Option<Timestamp> {
        let SessionState::DisconnectedAt(at) = self.state else { return None };
        let expiry_s = self.expiry_s.min(expiry_s_max);
        (expiry_s < u32::MAX).then(|| at.plus(u64::from(expiry_s) * 1000))
    }
}

/// A shared subscription.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Share {
    /// `$share/GROUP/FILTER`.
    pub(crate) filter: Arc<str>,
    pub(crate) options: Options,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Will {
    pub(crate) topic: Arc<str>,
    pub(crate) message: StoredMessage,
    pub(crate) delay_s: u32,
    pub(crate) owner: Owner,
    /// `None` while the client is connected.
    pub(crate) due_at: Option<Timestamp>,
}

impl Will {
    /// Returns the key of a will that has made way for its client's next. No client id has a NUL.
    pub(crate) fn key_aside(client_id: &str, stamp: Stamp) -> Arc<str> {
        format!("{client_id}\0{}", stamp.version).into()
    }

    pub(crate) fn client_id(key: &str) -> &str {
        key.split_once('\0').map_or(key, |(client_id, _)| client_id)
    }
}

/// The QoS 2 exchanges of a session that must not be repeated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Qos2State {
    /// `Some` while a connection may still change the state.
    pub(crate) owner: Option<Owner>,
    /// The packet id and digest of the client's messages that are stored and await PUBREL.
    pub(crate) received: Vec<(u16, u32)>,
    /// The deliveries that the client has received, and that await PUBCOMP.
    pub(crate) released: Vec<Released>,
    /// The deliveries that the client may have received, and that await PUBREC.
    pub(crate) reserved: Vec<Released>,
    /// The labels of the client's packet ids. Like `completed`, [`format`] stores them.
    #[serde(skip)]
    pub(crate) labels: Option<Labels>,
    /// The last deliveries that the client has completed.
    #[serde(skip)]
    pub(crate) completed: Vec<Completed>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Completed {
    pub(crate) position: u64,
    pub(crate) digest: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Released {
    pub(crate) id: u16,
    pub(crate) position: u64,
    pub(crate) digest: u32,
}

impl Value {
    pub(crate) fn owner(&self) -> Option<Owner> {
        match self {
            Self::Session(SessionRecord { state: SessionState::Connected(owner), .. })
            | Self::Will(Will { owner, .. }) => Some(*owner),
            Self::Qos2(state) => state.owner,
            Self::Retained(_) | Self::Session(_) | Self::Replay(_) => None,
        }
    }

    /// Returns the part of [`Self::bytes`] that is not in memory.
    pub(crate) fn bytes_on_disk(&self) -> u64 {
        match self {
            Self::Retained(StoredMessage { payload: Payload::OnDisk(it), .. }) => it.size() as u64,
            _ => 0,
        }
    }

    /// Returns the approximate size of an entry with this value, in bytes.
    pub(crate) fn bytes(&self, key: &str) -> u64 {
        let of_message = |it: &StoredMessage| it.properties.len() + it.payload.len();
        let content = match self {
            Self::Retained(message) => of_message(message),
            Self::Will(will) => will.topic.len() + of_message(&will.message),
            Self::Session(session) => {
                session.shares.iter().map(|it| size_of::<Share>() + it.filter.len()).sum()
            }
            Self::Replay(replay) => replay.bytes(),
            Self::Qos2(state) => {
                let n_deliveries = state.released.len() + state.reserved.len();
                size_of_val(&*state.received)
                    + n_deliveries * size_of::<Released>()
                    + size_of_val(&*state.completed)
                    + state.labels.as_ref().map_or(0, Labels::bytes)
            }
        };
        (ENTRY_OVERHEAD + key.len() + content) as u64
    }
}

/// Returns [`Value::bytes`] of a message once it is retained.
pub(super) fn retained_bytes(message: &Message<'_>) -> u64 {
    let Message { topic, properties, payload, .. } = message;
    (ENTRY_OVERHEAD + topic.len() + properties.0.len() + payload.len()) as u64
}

/// Returns the approximate memory of a deleted entry, in bytes.
pub(super) fn tombstone_bytes(key: &str) -> u64 {
    (ENTRY_OVERHEAD + key.len()) as u64
}

/// One write. A value of `None` deletes the entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) kind: Kind,
    pub(crate) key: Arc<str>,
    pub(crate) stamp: Stamp,
    pub(crate) value: Option<Arc<Value>>,
}

/// The body of a record in a store's stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum LogRecord {
    /// `base` is the offset up to which its writer had read the stream.
    Entry { entry: Entry, base: u64 },
    /// Voids the later entries whose writers had not read it. The deletions before it can then be
    /// forgotten, because every write that counts was made in knowledge of them.
    Fence,
    /// Ends a batch. Its writer has then read everything that was written before the batch.
    BatchEnd { writer: u64, number: u64 },
    /// Every entry that still matters was written again from this offset on.
    Compacted { offset: u64 },
}
