//! A binding from an exchange to a queue or another exchange.

use leveret_codec::Table;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A binding. Its identity consists of all five fields, with the arguments sorted by key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BindingSpec {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The source exchange.
    pub source: Arc<str>,
    /// The destination queue or exchange.
    pub destination: Destination,
    /// The binding key, as bytes.
    pub key: Arc<[u8]>,
    /// The arguments, which a headers exchange matches.
    pub arguments: Table,
}

/// The destination of a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Destination {
    /// An exchange.
    Exchange(Arc<str>),
    /// A queue.
    Queue(Arc<str>),
}

impl Destination {
    /// Returns the name of the queue or exchange.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        match self {
            Self::Exchange(name) | Self::Queue(name) => name,
        }
    }
}
