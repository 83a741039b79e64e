//! Maps direct reply-to addresses to channels. An address is unguessable, belongs to one vhost and
//! lives as long as its consumer.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use foldhash::HashMap;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::{ChannelKey, names};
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
    /// Creates the address of `channel`: the node id, which is 0 on a standalone broker, and
    /// `secret`. Nodes of release 0.1.0 accept only an unpadded secret.
    // rabbitmq: a reply address has two parts and ends in padded base64
    pub(crate) fn open(
        &self,
        channel: ChannelKey,
        secret: [u8; 16],
        member: Option<(NodeId, FeatureLevel)>,
    ) -> Arc<str> {
        let has_old_peers = member.is_some_and(|(_, level)| level < FeatureLevel::V1);
        let secret = if has_old_peers { &URL_SAFE_NO_PAD } else { &STANDARD }.encode(secret);
        let node = member.map_or(NodeId(0), |(node, _)| node);
        let token: Arc<str> = format!("{node}{NODE_END}{secret}").into();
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

    /// Returns whether an address belongs to a vhost other than `vhost`. An unpadded address of
    /// another node is exempt, because that node may run release 0.1.0, whose addresses name no
    /// vhost.
    pub(crate) fn is_of_other_vhost(&self, token: &str, vhost: &str) -> bool {
        !names::is_reply_token_of(token, vhost)
            && (token.ends_with('=') || self.find(token).is_some())
    }

    pub(crate) fn find(&self, token: &str) -> Option<ChannelKey> {
        self.inner.read().by_token.get(token).copied()
    }
}

#[cfg(test)]
mod tests {
    use leveret_engine::ConnectionId;

    use super::*;

    #[test]
    fn address_has_rabbitmqs_shape_unless_peers_may_be_old() {
        let channel = ChannelKey { connection: ConnectionId(1), number: 1, incarnation: 1 };
        for (member, expected) in [
            (None, "0./////////////////////w=="),
            (Some((NodeId(3), FeatureLevel::V1)), "3./////////////////////w=="),
            (Some((NodeId(3), FeatureLevel::V0)), "3._____________________w"),
        ] {
            let replies = Replies::default();
            let token = replies.open(channel, [0xff; 16], member);
            assert_eq!(&*token, expected);
            assert!(names::is_reply_token(&token));
            assert_eq!(replies.find(&token), Some(channel));
        }
    }

    #[test]
    fn address_belongs_to_its_vhost_on_every_node() {
        let channel = ChannelKey { connection: ConnectionId(1), number: 1, incarnation: 1 };
        let secret = names::reply_secret([7; 16], "a");
        for (level, is_checked_by_peers) in [(FeatureLevel::V0, false), (FeatureLevel::V1, true)] {
            let (owner, peer) = (Replies::default(), Replies::default());
            let token = owner.open(channel, secret, Some((NodeId(3), level)));
            assert!(!owner.is_of_other_vhost(&token, "a") && !peer.is_of_other_vhost(&token, "a"));
            assert!(owner.is_of_other_vhost(&token, "b"));
            assert_eq!(peer.is_of_other_vhost(&token, "b"), is_checked_by_peers);
        }
    }
}
