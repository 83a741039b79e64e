//! Direct replies to clients of other nodes.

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

    /// Hands a reply to the channel that waits for it; false if it is gone.
    pub(crate) fn reply_to(&self, channel: ChannelKey, block: Block) -> bool {
        let event = Event::Reply { channel, block };
        self.state.connections().with(channel.connection, |to| to.mailbox.post(event)).is_some()
    }

    /// The node on which a reply address is, if that is another one that this node reaches. Whether the address is still there,
    /// it knows alone.
    pub(crate) fn remote_reply_node(&self, token: &str) -> Option<NodeId> {
        let me = self.peers.membership()?;
        Replies::node_of(token).filter(|node| *node != me.node && self.peers.reaches(*node))
    }

    /// Sends a reply to the node of its address; false if there is none.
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

    /// A reply has come from another node.
    pub(super) fn receive_reply(&self, from: NodeId, token: &str, block: &[u8]) {
        let Some(channel) = self.state.replies().find(token) else { return };
        match Block::unpack(block) {
            Ok(block) => {
                self.reply_to(channel, block);
            }
            Err(error) => tracing::error!(node = %from, %error, "a reply that is damaged"),
        }
    }
}
