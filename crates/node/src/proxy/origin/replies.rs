//! Routes direct reply-to messages to the requester's channel, on this node or another.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::{Block, ChannelKey};
use leveret_frontend::Event;

use crate::state::{ConnectionHandle, NodeState, Peers, Replies};

/// Delivers direct replies to the channel that owns the reply address, on any node.
pub(crate) struct ReplyForwarder {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
}

impl ReplyForwarder {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self { state: Arc::clone(state), peers: Arc::clone(state.peers()) })
    }

    /// Posts a reply to a local channel. Returns `false` if its connection is gone.
    pub(crate) fn reply_to(&self, channel: ChannelKey, block: Block) -> bool {
        let event = Event::Reply { channel, block };
        self.state.connections().with(channel.connection, |to| to.mailbox.post(event)).is_some()
    }

    /// Returns the node that owns a reply address, if it is a reachable peer. Only that node knows
    /// whether the address still exists.
    pub(crate) fn remote_reply_node(&self, token: &str) -> Option<NodeId> {
        let me = self.peers.membership()?;
        Replies::node_of(token).filter(|node| *node != me.node && self.peers.reaches(*node))
    }

    /// Sends a reply to the peer that owns its address. Returns `false` if there is no such
    /// reachable peer.
    pub(crate) fn reply_remote(
        &self,
        token: &str,
        block: &Block,
        publisher: &Arc<ConnectionHandle>,
    ) -> bool {
        let Some(node) = self.remote_reply_node(token) else { return false };
        let block = block.pack(0..block.len()).into();
        let reply = Frame::Tell(ProxyEvent::Reply { token: Arc::from(token), block });
        self.peers.links().send_reply(node, reply, publisher);
        true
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
