//! Routes direct reply-to messages to the requester's channel, on this node or another.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::{Block, ChannelKey};
use leveret_frontend::contract::Event;
use parking_lot::Mutex;

use crate::state::{ConnectionHandle, NodeState, Peers, ReplyTarget, unpack_received};

/// Delivers direct replies to the channel that owns the reply address, on any node.
pub(crate) struct ReplyForwarder {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    /// The channels that wait for a node to say whether an address exists.
    checks: Mutex<BTreeSet<(NodeId, ChannelKey)>>,
}

impl ReplyForwarder {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            checks: Mutex::default(),
        })
    }

    /// Returns the destination of a reply from `publisher`: a local channel of its vhost, or a
    /// reachable peer.
    pub(crate) fn target(&self, token: &str, publisher: &ConnectionHandle) -> Option<ReplyTarget> {
        let vhost = publisher.opened_vhost();
        let level = self.peers.feature_level();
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

    /// Tells a channel whether an address exists, after asking its node if that is another.
    pub(crate) fn check(
        &self,
        token: Arc<str>,
        (handle, channel): (&ConnectionHandle, ChannelKey),
    ) {
        let target = self.target(&token, handle);
        let Some(ReplyTarget::Node(node)) = target else {
            let is_alive = target.is_some();
            return handle.mailbox.post(Event::ReplyChecked { channel, is_alive });
        };
        self.checks.lock().insert((node, channel));
        if self.peers.is_reachable(node) {
            self.peers.send_frame(node, ProxyCall::CheckReply { channel, token });
        } else {
            self.end_check(node, channel, false);
        }
    }

    /// Passes on the answer of a node.
    pub(super) fn end_check(&self, node: NodeId, channel: ChannelKey, is_alive: bool) {
        if self.checks.lock().remove(&(node, channel)) {
            self.state.connections().notify(channel, Event::ReplyChecked { channel, is_alive });
        }
    }

    /// Ends the checks of a node whose peer connection is lost. No reply could reach it either.
    pub(crate) fn fail_checks(&self, node: NodeId) {
        let open = Vec::from_iter(self.checks.lock().iter().filter(|it| it.0 == node).copied());
        open.into_iter().for_each(|(_, channel)| self.end_check(node, channel, false));
    }

    fn reply_to(&self, channel: ChannelKey, block: Block) -> bool {
        let event = Event::Reply { channel, block };
        self.state.connections().with(channel.connection, |to| to.mailbox.post(event)).is_some()
    }

    /// Delivers a reply from another node.
    pub(super) fn receive_reply(&self, from: NodeId, token: &str, block: &Arc<[u8]>) {
        let Some(channel) = self.state.replies().find(token) else { return };
        match unpack_received(block, self.state.memory()) {
            Ok(block) => {
                self.reply_to(channel, block);
            }
            Err(error) => {
                tracing::error!(node = %from, %error, "dropping corrupt direct reply")
            }
        }
    }
}
