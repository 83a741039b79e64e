//! Routes direct reply-to messages to the requester's channel, on this node or another.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::{Block, ChannelKey};
use leveret_frontend::Event;

use crate::state::{ConnectionHandle, NodeState, Peers, ReplyTarget};

/// Delivers direct replies to the channel that owns the reply address, on any node.
pub(crate) struct ReplyForwarder {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
}

impl ReplyForwarder {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self { state: Arc::clone(state), peers: Arc::clone(state.peers()) })
    }

    /// Returns the destination of a reply from `publisher`: a local channel of its vhost, or a
    /// reachable peer.
    pub(crate) fn target(&self, token: &str, publisher: &ConnectionHandle) -> Option<ReplyTarget> {
        let (vhost, level) = (publisher.opened_vhost(), self.peers.feature_level());
        self.state.replies().resolve(token, vhost, level).filter(|target| match *target {
            ReplyTarget::Channel(_) => true,
            ReplyTarget::Node(node) => {
                self.peers.membership().is_some_and(|me| me.node != node)
                    && self.peers.reaches(node)
            }
        })
    }

    /// Sends a reply to its [target](Self::target). Returns `false` if the connection of a local
    /// channel is gone.
    pub(crate) fn send(
        &self,
        target: ReplyTarget,
        token: &str,
        block: Block,
        publisher: &Arc<ConnectionHandle>,
    ) -> bool {
        match target {
            ReplyTarget::Channel(channel) => self.reply_to(channel, block),
            ReplyTarget::Node(node) => {
                let block = block.pack(0..block.len()).into();
                let reply = Frame::Tell(ProxyEvent::Reply { token: Arc::from(token), block });
                self.peers.send_queues().send_reply(node, reply, publisher);
                true
            }
        }
    }

    fn reply_to(&self, channel: ChannelKey, block: Block) -> bool {
        let event = Event::Reply { channel, block };
        self.state.connections().with(channel.connection, |to| to.mailbox.post(event)).is_some()
    }

    /// Delivers a reply from another node.
    pub(super) fn receive_reply(&self, from: NodeId, token: &str, block: &[u8]) {
        let Some(channel) = self.state.replies().find(token) else { return };
        match Block::unpack(block) {
            Ok(block) => {
                self.reply_to(channel, block);
            }
            Err(error) => {
                tracing::error!(node = %from, %error, "dropping corrupt direct reply")
            }
        }
    }
}
