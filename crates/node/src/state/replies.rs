//! Maps direct reply-to addresses to channels. An address is unguessable, belongs to one vhost and
//! lives as long as its consumer.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use foldhash::HashMap;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::{ChannelKey, names};
use parking_lot::RwLock;

use crate::legacy::reply_address as legacy;

/// The version of the addresses that feature level 2 issues.
const VERSION: u8 = 2;

#[derive(Default)]
pub(crate) struct Replies {
    inner: RwLock<Inner>,
}

#[derive(Default)]
struct Inner {
    by_address: HashMap<ReplyAddress, ChannelKey>,
    by_channel: HashMap<ChannelKey, ReplyAddress>,
}

/// The destination of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyTarget {
    Channel(ChannelKey),
    /// The address is not open here. Only the node that it names knows whether it exists.
    Node(NodeId),
}

impl Replies {
    /// Creates the address of `channel` in the form that `level` allows, and returns its token.
    /// `node` is 0 on a standalone broker, and `secret` is a [`names::reply_secret`].
    pub(crate) fn open(
        &self,
        channel: ChannelKey,
        secret: [u8; 16],
        node: NodeId,
        level: FeatureLevel,
    ) -> Arc<str> {
        let version = legacy::version_at(level, node).unwrap_or(VERSION);
        let address = ReplyAddress { version, node, secret };
        let mut inner = self.inner.write();
        if let Some(old) = inner.by_channel.insert(channel, address) {
            inner.by_address.remove(&old);
        }
        inner.by_address.insert(address, channel);
        address.token().into()
    }

    pub(crate) fn close(&self, channel: ChannelKey) {
        let mut inner = self.inner.write();
        if let Some(address) = inner.by_channel.remove(&channel) {
            inner.by_address.remove(&address);
        }
    }

    /// Returns the destination of a reply that a client of `vhost` sends, or `None` if the token is
    /// malformed or belongs to another vhost.
    pub(crate) fn resolve(
        &self,
        token: &str,
        vhost: &str,
        level: FeatureLevel,
    ) -> Option<ReplyTarget> {
        let address = ReplyAddress::parse(token)?;
        let is_of_vhost = address.secret == names::reply_secret(address.secret, vhost);
        match self.channel_of(&address) {
            Some(channel) => is_of_vhost.then_some(ReplyTarget::Channel(channel)),
            None => (is_of_vhost || legacy::may_name_no_vhost(address.version, level))
                .then_some(ReplyTarget::Node(address.node)),
        }
    }

    /// Returns the channel for a reply from a peer, which has checked the vhost.
    pub(crate) fn find(&self, token: &str) -> Option<ChannelKey> {
        self.channel_of(&ReplyAddress::parse(token)?)
    }

    fn channel_of(&self, address: &ReplyAddress) -> Option<ChannelKey> {
        self.inner.read().by_address.get(address).copied()
    }
}

/// A reply address, whose token is `vVERSIONnNODE.SECRET`. The version is part of its identity: the
/// same secret in another form, which a peer may check less strictly, names no channel.
// rabbitmq: a reply address has two parts and ends in padded base64
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct ReplyAddress {
    version: u8,
    node: NodeId,
    secret: [u8; 16],
}

impl ReplyAddress {
    fn parse(token: &str) -> Option<Self> {
        let Some(versioned) = token.strip_prefix('v') else {
            let (version, node, secret) = legacy::read(token)?;
            return Some(Self { version, node, secret });
        };
        let (version, rest) = versioned.split_once('n')?;
        let version = version.parse().ok().filter(|version| *version == VERSION)?;
        let (node, text) = rest.split_once('.')?;
        let mut secret = [0; 18];
        let len = STANDARD.decode_slice(text, &mut secret).ok()?;
        let secret = secret[..len].try_into().ok()?;
        Some(Self { version, node: NodeId(node.parse().ok()?), secret })
    }

    fn token(&self) -> String {
        let Self { version, node, secret } = *self;
        match version {
            VERSION => format!("v{version}n{node}.{}", STANDARD.encode(secret)),
            older => legacy::write(older, node, secret),
        }
    }
}

#[cfg(test)]
mod tests {
    use leveret_engine::ConnectionId;

    use super::*;

    const CHANNEL: ChannelKey =
        ChannelKey { connection: ConnectionId(1), number: 1, incarnation: 1 };
    const OWNER: NodeId = NodeId(3);
    const LEVELS: [FeatureLevel; 3] = [FeatureLevel::V0, FeatureLevel::V1, FeatureLevel::V2];

    #[test]
    fn address_has_rabbitmqs_shape_unless_peers_may_be_old() {
        for (node, level, expected) in [
            (0, FeatureLevel::V0, "0./////////////////////w=="),
            (0, FeatureLevel::V1, "0./////////////////////w=="),
            (0, FeatureLevel::V2, "v2n0./////////////////////w=="),
            (3, FeatureLevel::V0, "3._____________________w"),
            (3, FeatureLevel::V1, "3./////////////////////w=="),
            (3, FeatureLevel::V2, "v2n3./////////////////////w=="),
        ] {
            let replies = Replies::default();
            let token = replies.open(CHANNEL, [0xff; 16], NodeId(node), level);
            assert_eq!(&*token, expected);
            assert!(names::is_reply_token(&token));
            assert_eq!(replies.find(&token), Some(CHANNEL));
            replies.close(CHANNEL);
            assert_eq!(replies.find(&token), None);
        }
    }

    #[test]
    fn address_of_any_level_works_at_every_level_and_only_in_its_vhost() {
        let secret = names::reply_secret([7; 16], "a");
        for (issued, level) in LEVELS.into_iter().flat_map(|it| LEVELS.map(|level| (it, level))) {
            let (owner, peer) = (Replies::default(), Replies::default());
            let token = owner.open(CHANNEL, secret, OWNER, issued);
            assert_eq!(owner.resolve(&token, "a", level), Some(ReplyTarget::Channel(CHANNEL)));
            assert_eq!(peer.resolve(&token, "a", level), Some(ReplyTarget::Node(OWNER)));
            assert_eq!(owner.resolve(&token, "b", level), None);
            let may_be_of_0_1_0 = issued == FeatureLevel::V0 && level == FeatureLevel::V0;
            assert_eq!(peer.resolve(&token, "b", level).is_some(), may_be_of_0_1_0);
        }
    }

    #[test]
    fn secret_in_another_form_names_no_channel() {
        let (owner, secret) = (Replies::default(), names::reply_secret([7; 16], "a"));
        owner.open(CHANNEL, secret, OWNER, FeatureLevel::V2);
        for version in [0, 1] {
            assert_eq!(owner.find(&legacy::write(version, OWNER, secret)), None);
        }
    }

    #[test]
    fn unknown_version_or_malformed_token_is_no_address() {
        let secret = STANDARD.encode([7; 16]);
        assert!(ReplyAddress::parse(&format!("v2n3.{secret}")).is_some());
        for head in ["v0n3", "v1n3", "v3n3", "vn3", "v2n", "v2", "v2n3.x", ""] {
            assert!(ReplyAddress::parse(&format!("{head}.{secret}")).is_none(), "{head}");
        }
        assert!(ReplyAddress::parse(&format!("v2n3.{}", secret.trim_end_matches('='))).is_none());
    }
}
