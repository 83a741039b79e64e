//! The [`Payload`] of a stored message, which may be outside the memory.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

/// The room that a node has for the retained messages of each vhost.
#[derive(Clone, Default)]
pub struct RetainedStorage {
    /// The part of `max_retained_bytes` that may be in memory; 0 is unlimited.
    pub memory_max: u64,
    /// `None` keeps all payloads in memory.
    pub disk: Option<Arc<dyn PayloadDisk>>,
}

/// The node's disk space for retained payloads. It need not survive the process, because the
/// store's stream has them too.
pub trait PayloadDisk: Send + Sync {
    /// Writes a payload. Returns `None` if that fails.
    fn write(self: Arc<Self>, payload: &[u8]) -> Option<Arc<dyn DiskPayload>>;
}

/// A payload that keeps its disk space until it is dropped.
pub trait DiskPayload: Debug + Send + Sync {
    /// Returns its length in bytes.
    fn size(&self) -> usize;

    /// Returns its bytes.
    fn read(&self) -> Bytes;
}

/// Its stored format is that of its bytes.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Bytes")]
pub(crate) enum Payload {
    InMemory(Bytes),
    OnDisk(Arc<dyn DiskPayload>),
}

impl Payload {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::InMemory(bytes) => bytes.len(),
            Self::OnDisk(payload) => payload.size(),
        }
    }

    pub(crate) fn read(&self) -> Bytes {
        match self {
            Self::InMemory(bytes) => bytes.clone(),
            Self::OnDisk(payload) => payload.read(),
        }
    }
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self::InMemory(bytes)
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.read() == other.read()
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.read().serialize(serializer)
    }
}
