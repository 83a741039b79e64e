//! That the other nodes know what is not durable before the client is told that it is there: whoever the client tells of it may
//! use it by way of any node.
//!
//! What a node tells the others of it is numbered, and they say how far they know it. A node that starts, or is taken back, serves
//! no client until it has *met* the others: each has told the other all that it has.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_cluster::{ProposalCallback, ProposalResult};
use leveret_engine::{ChannelKey, Command, QueueDeclare, QueueMeta, Timestamp};
use leveret_frontend::{Answer, Declared, Event};
use parking_lot::Mutex;

use super::MetadataProposer;
use crate::state::{ConnectionHandle, NodeState, Peers, Retry};

/// Tracks which transient topology changes each peer has acknowledged, and holds back the replies
/// that wait for that.
pub(crate) struct PeerAcks {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
    inner: Mutex<Inner>,
    /// For callbacks that outlive a call.
    me: Weak<Self>,
}

#[derive(Default)]
pub(crate) struct Inner {
    /// The number of what this node has told last.
    last: u64,
    /// How far others know it, as they have said.
    acked_by: BTreeMap<NodeId, u64>,
    /// How far this node knows what others have told it.
    received: BTreeMap<NodeId, u64>,
    /// The nodes to wait for (see `metadata::transient::expected`). `None` while this node is fenced: the others ignore its queues then.
    expected: Option<Vec<NodeId>>,
    /// Whether acknowledgements need no direct connection, as from feature level 1 on.
    is_relayed: bool,
    waiters: Vec<Waiter>,
}

/// An answer that waits for others to know.
struct Waiter {
    upto: u64,
    answer: Reply,
}

enum Reply {
    Client {
        handle: Arc<ConnectionHandle>,
        channel: ChannelKey,
        answer: Answer,
    },
    /// It holds only if the queue has kept its name.
    Declared {
        handle: Arc<ConnectionHandle>,
        channel: ChannelKey,
        declare: Arc<QueueDeclare>,
        declared: Declared,
    },
    /// For a client of another node, which has asked this one.
    Peer {
        node: NodeId,
        tell: ProxyEvent,
    },
    /// For a caller of [`PeerAcks::propose_acked`].
    Outcome(ProposalCallback, ProposalResult),
}

impl PeerAcks {
    pub(crate) fn new(state: &Arc<NodeState>, proposer: &Arc<MetadataProposer>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proposer: Arc::clone(proposer),
            inner: Mutex::default(),
            me: Weak::clone(me),
        })
    }

    /// The number of what the others were told last.
    pub(crate) fn last_sent(&self) -> u64 {
        self.inner.lock().last
    }

    /// The number of what they are told next.
    pub(crate) fn next_number(&self) -> u64 {
        let mut inner = self.inner.lock();
        inner.last += 1;
        inner.last
    }

    /// What others have to know of what they were told after `before`, if they do not.
    fn unacked_since(&self, inner: &Inner, before: u64) -> Option<u64> {
        (inner.last > before && !self.is_acked(inner, inner.last)).then_some(inner.last)
    }

    /// Whether every node knows it that may be serving clients.
    fn is_acked(&self, inner: &Inner, upto: u64) -> bool {
        let Some(expected) = &inner.expected else { return false };
        let knows = |node: &NodeId| inner.acked_by.get(node).is_some_and(|has| *has >= upto);
        if inner.is_relayed {
            return expected.iter().all(knows);
        }
        let linked = self.peers.linked_nodes();
        expected.iter().all(|node| linked.contains(node)) && linked.iter().all(knows)
    }

    /// Sets the nodes to wait for; `None` while this node is fenced.
    pub(crate) fn set_expected(&self, nodes: Option<Vec<NodeId>>) {
        let mut inner = self.inner.lock();
        if nodes.is_none() {
            self.state.set_synced_with_peers(false);
        }
        inner.expected = nodes;
    }

    /// This node serves no client until every peer has acknowledged it anew.
    pub(crate) fn forget_acks(&self) {
        let mut inner = self.inner.lock();
        self.state.set_synced_with_peers(false);
        inner.acked_by.clear();
    }

    /// From now on only the acknowledgements of feature level 1 count.
    pub(crate) fn begin_relayed_acks(&self) {
        let mut inner = self.inner.lock();
        inner.is_relayed = true;
        inner.acked_by.clear();
        inner.received.clear();
    }

    /// Gives an answer back if all nodes know what they were told after `before`; otherwise the client has it once they do.
    pub(crate) fn answer_once_acked(
        &self,
        before: u64,
        (handle, channel): (&Arc<ConnectionHandle>, ChannelKey),
        answer: Answer,
    ) -> Option<Answer> {
        let mut inner = self.inner.lock();
        let Some(upto) = self.unacked_since(&inner, before) else { return Some(answer) };
        let answer = Reply::Client { handle: Arc::clone(handle), channel, answer };
        inner.waiters.push(Waiter { upto, answer });
        None
    }

    /// The same for a declare of a queue that is led here. Another node may have given the name of one that is not durable away at
    /// the same time; it tells of that before it says that it knows this one, so then it is clear who has it.
    pub(crate) fn answer_once_named(
        &self,
        (handle, channel): (&Arc<ConnectionHandle>, ChannelKey),
        declare: &Arc<QueueDeclare>,
        declared: Declared,
    ) -> Option<Answer> {
        if declared.queue.durable || self.peers.membership().is_none() {
            return Some(Answer::Declared(Ok(declared)));
        }
        let (handle, declare) = (Arc::clone(handle), Arc::clone(declare));
        let answer = Reply::Declared { handle, channel, declare, declared };
        let upto = self.last_sent();
        self.inner.lock().waiters.push(Waiter { upto, answer });
        self.release_waiters();
        None
    }

    /// Tells a node something once all nodes know what they were told after `before`.
    pub(crate) fn send_once_acked(&self, before: u64, node: NodeId, event: ProxyEvent) {
        let mut inner = self.inner.lock();
        if let Some(upto) = self.unacked_since(&inner, before) {
            return inner.waiters.push(Waiter { upto, answer: Reply::Peer { node, tell: event } });
        }
        drop(inner);
        self.peers.send_event(node, event);
    }

    /// Like [`MetadataProposer::propose`], but a change that is not durable is reported only once every node that serves clients knows it.
    /// `done` is called exactly once, possibly before this returns.
    pub(crate) fn propose_acked(&self, command: Command, now: Timestamp, done: ProposalCallback) {
        let (me, before) = (self.me.clone(), self.last_sent());
        let waits = !self.state.topology().read().is_durable_change(&command);
        let then = move |outcome| match me.upgrade().filter(|_| waits) {
            Some(me) => me.report_once_acked(before, done, outcome),
            None => done(outcome),
        };
        self.proposer.propose_then(command, now, Box::new(then));
    }

    fn report_once_acked(&self, before: u64, done: ProposalCallback, outcome: ProposalResult) {
        let mut inner = self.inner.lock();
        if let Some(upto) = self.unacked_since(&inner, before) {
            return inner.waiters.push(Waiter { upto, answer: Reply::Outcome(done, outcome) });
        }
        drop(inner);
        done(outcome);
    }

    /// A node at feature level 0 says how far it knows what this one has told.
    pub(crate) fn receive_legacy_ack(&self, node: NodeId, upto: u64) {
        if !self.inner.lock().is_relayed {
            self.acknowledged(node, upto);
        }
    }

    /// A node routes by the changes of this one up to a number.
    pub(crate) fn acknowledged(&self, node: NodeId, upto: u64) {
        {
            let mut inner = self.inner.lock();
            let has = inner.acked_by.entry(node).or_default();
            *has = upto.max(*has);
        }
        self.release_waiters();
    }

    /// Answers those who need not wait any more.
    pub(crate) fn release_waiters(&self) {
        let mut inner = self.inner.lock();
        let held = std::mem::take(&mut inner.waiters);
        let (ready, rest): (Vec<_>, Vec<_>) =
            held.into_iter().partition(|held| self.is_acked(&inner, held.upto));
        inner.waiters = rest;
        let meets = self.is_acked(&inner, 0) && !self.state.set_synced_with_peers(true);
        drop(inner);
        if meets {
            self.state.resume_clients();
        }
        for held in ready {
            match held.answer {
                Reply::Client { handle, channel, answer } => {
                    handle.mailbox.post(Event::Answer { channel, answer });
                }
                Reply::Declared { handle, channel, declare, declared } => {
                    if self.has_lost_name(&declared.queue) {
                        handle.mailbox.retry(Retry::Declare { channel, declare });
                    } else {
                        let answer = Answer::Declared(Ok(declared));
                        handle.mailbox.post(Event::Answer { channel, answer });
                    }
                }
                Reply::Peer { node, tell: event } => self.peers.send_event(node, event),
                Reply::Outcome(done, outcome) => done(outcome),
            }
        }
    }

    /// This node knows what another one has told, and says so.
    pub(crate) fn send_legacy_ack(&self, of: NodeId, upto: u64) {
        self.inner.lock().received.insert(of, upto);
        self.peers.send_frame(of, Frame::Knows { upto });
    }

    /// Frames reach a node from now on, perhaps another start of it: it has not said anything, and may not have heard anything.
    pub(crate) fn reset_peer(&self, node: NodeId) {
        let mut inner = self.inner.lock();
        inner.acked_by.remove(&node);
        if let Some(upto) = inner.received.get(&node).copied() {
            self.peers.send_frame(node, Frame::Knows { upto });
        }
    }

    /// Nothing comes from a node any more, and its next start counts anew.
    pub(crate) fn forget_peer(&self, node: NodeId) {
        self.inner.lock().received.remove(&node);
        self.release_waiters();
    }

    /// Whether a queue may have lost its name to another one, which may be gone by now as well. One that expires might do so each
    /// time before its client is answered.
    fn has_lost_name(&self, queue: &QueueMeta) -> bool {
        match self.state.topology().read().queue(&queue.vhost, &queue.name) {
            Some(named) => named.id != queue.id,
            None => queue.settings.expires.is_none(),
        }
    }
}
