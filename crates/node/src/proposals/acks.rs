//! Delays the reply to a transient topology change until all peers have applied it, so that the
//! client can then use the change through any node.
//!
//! Each node numbers the changes that it sends, and peers acknowledge them cumulatively. A node
//! that starts or is unfenced serves no clients until it has exchanged its full transient topology
//! with every expected peer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_cluster::{Interest, ProposalCallback, ProposalResult};
use leveret_engine::{ChannelKey, QueueDeclare, QueueMeta, Timestamp, TopologyCommand};
use leveret_frontend::contract::Event;
use leveret_frontend::{Answer, Declared};
use parking_lot::Mutex;

use super::MetadataProposer;
use crate::state::{ConnectionHandle, NodeState, Peers, Retry, count_entries};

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
    /// The number of the last change that this node sent.
    last: u64,
    /// The highest number that each peer has acknowledged.
    acked_by: BTreeMap<NodeId, u64>,
    /// The highest number that all expected nodes have acknowledged at some time.
    confirmed: u64,
    /// The highest number received from each peer, at feature level 0.
    received: BTreeMap<NodeId, u64>,
    /// The nodes to wait for (see `metadata::transient::expected`). `None` while this node is
    /// fenced, because its peers then ignore its queues.
    expected: Option<Vec<NodeId>>,
    /// Whether acknowledgements need no direct connection, as from feature level 1 on.
    is_relayed: bool,
    /// In the order of their numbers, so that only the first has to be checked.
    waiters: VecDeque<Waiter>,
}

impl Inner {
    /// Holds a reply back until all changes so far are acknowledged.
    fn hold(&mut self, answer: Reply) {
        self.waiters.push_back(Waiter { upto: self.last, answer });
    }
}

/// A reply that waits until all peers have acknowledged change `upto`.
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
    /// A declare's reply, which is valid only if the queue has not lost a name conflict.
    Declared {
        handle: Arc<ConnectionHandle>,
        channel: ChannelKey,
        declare: Arc<QueueDeclare>,
        declared: Declared,
    },
    /// A response to a request that another node proxied.
    Peer {
        node: NodeId,
        event: ProxyEvent,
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

    /// Returns the number of the last change sent.
    pub(crate) fn last_sent(&self) -> u64 {
        self.inner.lock().last
    }

    /// Allocates the number of the next change.
    pub(crate) fn next_number(&self) -> u64 {
        let mut inner = self.inner.lock();
        inner.last += 1;
        inner.last
    }

    /// Returns the number of the last change that no longer waits for a peer. The peer has applied
    /// it, or has to before it serves clients.
    pub(crate) fn settled_with(&self, node: NodeId) -> u64 {
        let inner = self.inner.lock();
        inner.acked_by.get(&node).map_or(inner.confirmed, |acked| inner.confirmed.max(*acked))
    }

    /// Makes the waiting replies wait for all changes sent so far.
    pub(crate) fn extend_waits(&self) {
        let Inner { last, waiters, .. } = &mut *self.inner.lock();
        waiters.iter_mut().for_each(|waiting| waiting.upto = *last);
    }

    /// Returns whether a change after `before` is not acknowledged yet.
    fn is_unacked_since(&self, inner: &Inner, before: u64) -> bool {
        inner.last > before && self.acked_by_all(inner) < Some(inner.last)
    }

    /// Returns the last change that every node that may serve clients has acknowledged; `None` if
    /// one of them has acknowledged nothing.
    fn acked_by_all(&self, inner: &Inner) -> Option<u64> {
        let expected = inner.expected.as_ref()?;
        let lowest = |nodes: &[NodeId]| {
            nodes
                .iter()
                .try_fold(inner.last, |upto, node| Some(upto.min(*inner.acked_by.get(node)?)))
        };
        if inner.is_relayed {
            return lowest(expected);
        }
        let linked = self.peers.reachable_nodes();
        if !expected.iter().all(|node| linked.contains(node)) {
            return None;
        }
        lowest(&linked)
    }

    /// Sets the nodes to wait for; `None` while this node is fenced.
    pub(crate) fn set_expected(&self, nodes: Option<Vec<NodeId>>) {
        let mut inner = self.inner.lock();
        if nodes.is_none() {
            self.state.set_synced_with_peers(false);
        }
        inner.expected = nodes;
    }

    /// Discards all acknowledgements. This node serves no clients until every peer has acknowledged
    /// again.
    pub(crate) fn forget_acks(&self) {
        let mut inner = self.inner.lock();
        self.state.set_synced_with_peers(false);
        inner.acked_by.clear();
    }

    /// Switches to the acknowledgements of feature level 1, and discards the earlier ones.
    pub(crate) fn begin_relayed_acks(&self) {
        let mut inner = self.inner.lock();
        (inner.is_relayed, inner.confirmed) = (true, 0);
        inner.acked_by.clear();
        inner.received.clear();
    }

    /// Returns `answer` if all changes after `before` are acknowledged. Otherwise posts it to the
    /// client once they are.
    pub(crate) fn answer_once_acked(
        &self,
        before: u64,
        (handle, channel): (&Arc<ConnectionHandle>, ChannelKey),
        answer: Answer,
    ) -> Option<Answer> {
        let mut inner = self.inner.lock();
        if !self.is_unacked_since(&inner, before) {
            return Some(answer);
        }
        inner.hold(Reply::Client { handle: Arc::clone(handle), channel, answer });
        None
    }

    /// Like [`Self::answer_once_acked`], for the declare of a queue led here. A peer may have
    /// declared a transient queue of the same name concurrently. It sends its declare before its
    /// acknowledgement, so the conflict is resolved by then.
    pub(crate) fn answer_declare_once_acked(
        &self,
        (handle, channel): (&Arc<ConnectionHandle>, ChannelKey),
        declare: &Arc<QueueDeclare>,
        declared: Declared,
    ) -> Option<Answer> {
        if declared.queue.durable || self.peers.membership().is_none() {
            return Some(Answer::Declared(Ok(declared)));
        }
        self.inner.lock().hold(Reply::Declared {
            handle: Arc::clone(handle),
            channel,
            declare: Arc::clone(declare),
            declared,
        });
        self.release_waiters();
        None
    }

    /// Sends an event to a node once all changes after `before` are acknowledged.
    pub(crate) fn send_once_acked(&self, before: u64, node: NodeId, event: ProxyEvent) {
        let mut inner = self.inner.lock();
        if self.is_unacked_since(&inner, before) {
            return inner.hold(Reply::Peer { node, event });
        }
        drop(inner);
        self.peers.send_event(node, event);
    }

    /// Sends an event to a node once this node has synchronized with its peers.
    pub(crate) fn send_once_synced(&self, node: NodeId, event: ProxyEvent) {
        self.inner.lock().hold(Reply::Peer { node, event });
        self.release_waiters();
    }

    /// Like [`MetadataProposer::propose`], but reports a transient change only once every node that
    /// serves clients has applied it. `done` is called exactly once, possibly before this returns.
    pub(crate) fn propose_acked(
        &self,
        command: TopologyCommand,
        interest: Option<Interest>,
        now: Timestamp,
        done: ProposalCallback,
    ) {
        let me = self.me.clone();
        let before = self.last_sent();
        let is_transient = |basic| !self.state.topology().read().is_durable_change(basic);
        let waits = command.basic().is_some_and(is_transient);
        let then = move |outcome| {
            if waits && let Some(me) = me.upgrade() {
                me.report_once_acked(before, done, outcome);
            } else {
                done(outcome);
            }
        };
        let interest = interest.map(|interest| self.until_interrupted(interest));
        self.proposer.propose_then(command, interest, now, Box::new(then));
    }

    /// Ends an interest when this node has been out of its cluster too, because the client's close
    /// may have been cut off with it.
    fn until_interrupted(&self, is_wanted: Interest) -> Interest {
        let node = Arc::downgrade(&self.state);
        let n_before = self.state.n_interruptions();
        Box::new(move |now| {
            is_wanted(now) && node.upgrade().is_some_and(|it| it.n_interruptions() == n_before)
        })
    }

    fn report_once_acked(&self, before: u64, done: ProposalCallback, outcome: ProposalResult) {
        let mut inner = self.inner.lock();
        if self.is_unacked_since(&inner, before) {
            return inner.hold(Reply::Outcome(done, outcome));
        }
        drop(inner);
        done(outcome);
    }

    /// Handles a peer's acknowledgement at feature level 0.
    pub(crate) fn receive_legacy_ack(&self, node: NodeId, upto: u64) {
        if !self.inner.lock().is_relayed {
            self.acknowledged(node, upto);
        }
    }

    /// Records that a peer has applied this node's changes up to `upto`.
    pub(crate) fn acknowledged(&self, node: NodeId, upto: u64) {
        {
            let mut inner = self.inner.lock();
            let acked = inner.acked_by.entry(node).or_default();
            *acked = upto.max(*acked);
        }
        self.release_waiters();
    }

    /// Sends the replies whose changes are acknowledged, and resumes clients once this node has
    /// synchronized with its peers.
    pub(crate) fn release_waiters(&self) {
        let mut inner = self.inner.lock();
        let Some(acked) = self.acked_by_all(&inner) else { return };
        inner.confirmed = inner.confirmed.max(acked);
        let n_ready = inner.waiters.iter().take_while(|waiting| waiting.upto <= acked).count();
        count_entries(n_ready);
        let ready: Vec<_> = inner.waiters.drain(..n_ready).collect();
        let became_synced = !self.state.set_synced_with_peers(true);
        drop(inner);
        if became_synced {
            self.state.resume_clients();
        }
        for waiting in ready {
            match waiting.answer {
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
                Reply::Peer { node, event } => self.peers.send_event(node, event),
                Reply::Outcome(done, outcome) => done(outcome),
            }
        }
    }

    /// Acknowledges a peer's changes up to `upto`, at feature level 0.
    pub(crate) fn send_legacy_ack(&self, peer: NodeId, upto: u64) {
        self.inner.lock().received.insert(peer, upto);
        self.peers.send_frame(peer, Frame::Knows { upto });
    }

    /// Handles a new outbound connection. The peer may have restarted or missed frames, so this
    /// discards its acknowledgement and repeats this node's.
    pub(crate) fn reset_peer(&self, node: NodeId) {
        let mut inner = self.inner.lock();
        inner.acked_by.remove(&node);
        if let Some(upto) = inner.received.get(&node).copied() {
            self.peers.send_frame(node, Frame::Knows { upto });
        }
    }

    /// Handles the loss of an inbound connection. The peer's numbers start over if it restarts.
    pub(crate) fn forget_peer(&self, node: NodeId) {
        self.inner.lock().received.remove(&node);
        self.release_waiters();
    }

    /// Returns whether a queue may have lost its name to another, which may itself be gone. A
    /// missing queue with `x-expires` does not count: it could expire before every answer, and the
    /// declare would retry forever.
    fn has_lost_name(&self, queue: &QueueMeta) -> bool {
        match self.state.topology().read().queue(&queue.vhost, &queue.name) {
            Some(named) => named.id != queue.id,
            None => queue.settings.expires.is_none(),
        }
    }
}
