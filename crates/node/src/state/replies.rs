//! Maps direct reply-to addresses to channels. An address is unguessable and lives as long as its
//! consumer.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use foldhash::HashMap;
use leveret_cluster::ids::NodeId;
use leveret_engine::ChannelKey;
use parking_lot::RwLock;

/// Separates the node id from the secret in an address. Base64 never contains it.
const NODE_END: char = '.';

#[derive(Default)]
pub(crate) struct Replies {
    inner: RwLock<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    by_token: HashMap<Arc<str>, ChannelKey>,
    by_channel: HashMap<ChannelKey, Arc<str>>,
}

impl Replies {
    /// Creates the address of `channel` from `secret`. In a cluster it starts with the node id.
    pub(crate) fn open(
        &self,
        channel: ChannelKey,
        secret: [u8; 16],
        node: Option<NodeId>,
    ) -> Arc<str> {
        let secret = URL_SAFE_NO_PAD.encode(secret);
        let token: Arc<str> = match node {
            Some(node) => format!("{node}{NODE_END}{secret}").into(),
            None => secret.into(),
        };
        let mut inner = self.inner.write();
        inner.by_token.insert(Arc::clone(&token), channel);
        if let Some(old) = inner.by_channel.insert(channel, Arc::clone(&token)) {
            inner.by_token.remove(&old);
        }
        token
    }

    pub(crate) fn close(&self, channel: ChannelKey) {
        let mut inner = self.inner.write();
        if let Some(token) = inner.by_channel.remove(&channel) {
            inner.by_token.remove(&token);
        }
    }

    /// Returns the node id in an address, if it has one.
    pub(crate) fn node_of(token: &str) -> Option<NodeId> {
        token.split_once(NODE_END)?.0.parse().ok().map(NodeId)
    }

    pub(crate) fn find(&self, token: &str) -> Option<ChannelKey> {
        self.inner.read().by_token.get(token).copied()
    }
}
