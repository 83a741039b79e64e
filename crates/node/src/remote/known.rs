//! That the other nodes know what is not durable before the client is told that it is there: whoever the client tells of it may
//! use it by way of any node.
//!
//! What a node tells the others of it is numbered, and they say how far they know it. A node that starts, or is taken back, serves
//! no client until it has *met* the others: each has told the other all that it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_cluster::replication::NodeId;
use leveret_cluster::replication::wire::Frame;
use leveret_cluster::replication::wire::proxy::Tell;
use leveret_cluster::{Done, Proposed};
use leveret_engine::{ChannelKey, Command, QueueDeclare, Timestamp};
use leveret_protocol::{Answer, Declared, Event};
use parking_lot::Mutex;

use super::Remote;
use crate::connections::Handle;
use crate::mailbox::Retry;
use crate::node::Node;

/// Who knows how much of what is not durable.
#[derive(Default)]
pub(super) struct Spread {
    inner: Mutex<Inner>,
    /// Changed under the lock, and read without it whenever a client is.
    has_met: AtomicBool,
}

#[derive(Default)]
struct Inner {
    /// The number of what this node has told last.
    last: u64,
    /// How far others know it, as they have said.
    others: BTreeMap<NodeId, u64>,
    /// How far this node knows what others have told it.
    of_others: BTreeMap<NodeId, u64>,
    /// The [nodes to wait for](super::expected). `None` while this node is fenced: the others ignore its queues then.
    expected: Option<Vec<NodeId>>,
    /// Whether acknowledgements need no direct connection, as from feature level 1 on.
    is_relayed: bool,
    held: Vec<Held>,
}

/// An answer that waits for others to know.
struct Held {
    upto: u64,
    answer: HeldAnswer,
}

enum HeldAnswer {
    Client {
        handle: Arc<Handle>,
        channel: ChannelKey,
        answer: Answer,
    },
    /// It holds only if the queue has kept its name.
    Declared {
        handle: Arc<Handle>,
        channel: ChannelKey,
        declare: Arc<QueueDeclare>,
        declared: Declared,
    },
    /// For a client of another node, which has asked this one.
    Node {
        node: NodeId,
        tell: Tell,
    },
    /// For a caller of [`Node::propose_known`].
    Outcome(Done, Proposed),
}

impl Remote {
    /// The number of what the others were told last.
    pub(crate) fn told_upto(&self) -> u64 {
        self.spread.inner.lock().last
    }

    /// The number of what they are told next.
    pub(super) fn tell_next(&self) -> u64 {
        let mut known = self.spread.inner.lock();
        known.last += 1;
        known.last
    }

    /// What others have to know of what they were told after `before`, if they do not.
    fn unknown_since(&self, known: &Inner, before: u64) -> Option<u64> {
        (known.last > before && !self.is_known(known, known.last)).then_some(known.last)
    }

    /// Whether every node knows it that may be serving clients.
    fn is_known(&self, known: &Inner, upto: u64) -> bool {
        let Some(expected) = &known.expected else { return false };
        let knows = |node: &NodeId| known.others.get(node).is_some_and(|has| *has >= upto);
        if known.is_relayed {
            return expected.iter().all(knows);
        }
        let heard = self.heard.read();
        let linked = self.linked.read();
        let can_say = |node: &&NodeId| linked.contains_key(*node) && heard.contains(*node);
        linked.keys().filter(can_say).chain(expected).all(|node| can_say(&node) && knows(node))
    }

    /// Sets the nodes to wait for; `None` while this node is fenced.
    pub(super) fn set_expected(&self, nodes: Option<Vec<NodeId>>) {
        let mut known = self.spread.inner.lock();
        self.spread.has_met.fetch_and(nodes.is_some(), Ordering::AcqRel);
        known.expected = nodes;
    }

    /// This node serves no client until every peer has acknowledged it anew.
    pub(super) fn forget_acks(&self) {
        let mut known = self.spread.inner.lock();
        self.spread.has_met.store(false, Ordering::Release);
        known.others.clear();
    }

    /// From now on only the acknowledgements of feature level 1 count.
    pub(super) fn begin_relayed_acks(&self) {
        let mut known = self.spread.inner.lock();
        known.is_relayed = true;
        known.others.clear();
        known.of_others.clear();
    }
}

impl Node {
    /// Whether this node and the others have told each other what they have, since it started or was fenced.
    #[inline]
    pub fn has_met_others(&self) -> bool {
        self.remote.spread.has_met.load(Ordering::Acquire)
    }

    /// Gives an answer back if all nodes know what they were told after `before`; otherwise the client has it once they do.
    pub(crate) fn once_known(
        &self,
        before: u64,
        (handle, channel): (&Arc<Handle>, ChannelKey),
        answer: Answer,
    ) -> Option<Answer> {
        let mut known = self.remote.spread.inner.lock();
        let Some(upto) = self.remote.unknown_since(&known, before) else { return Some(answer) };
        let answer = HeldAnswer::Client { handle: Arc::clone(handle), channel, answer };
        known.held.push(Held { upto, answer });
        None
    }

    /// The same for a declare of a queue that is led here. Another node may have given the name of one that is not durable away at
    /// the same time; it tells of that before it says that it knows this one, so then it is clear who has it.
    pub(crate) fn once_named(
        &self,
        (handle, channel): (&Arc<Handle>, ChannelKey),
        declare: &Arc<QueueDeclare>,
        declared: Declared,
    ) -> Option<Answer> {
        if declared.queue.durable || self.membership().is_none() {
            return Some(Answer::Declared(Ok(declared)));
        }
        let (handle, declare) = (Arc::clone(handle), Arc::clone(declare));
        let answer = HeldAnswer::Declared { handle, channel, declare, declared };
        let upto = self.remote.told_upto();
        self.remote.spread.inner.lock().held.push(Held { upto, answer });
        self.answer_held();
        None
    }

    /// Tells a node something once all nodes know what they were told after `before`.
    pub(super) fn tell_once_known(&self, before: u64, node: NodeId, tell: Tell) {
        let mut known = self.remote.spread.inner.lock();
        if let Some(upto) = self.remote.unknown_since(&known, before) {
            return known.held.push(Held { upto, answer: HeldAnswer::Node { node, tell } });
        }
        drop(known);
        self.tell_node(node, tell);
    }

    /// Like [`Node::propose`], but a change that is not durable is reported only once every node that serves clients knows it.
    /// `done` is called exactly once, possibly before this returns.
    pub fn propose_known(&self, command: Command, now: Timestamp, done: Done) {
        let (node, before) = (self.weak(), self.remote.told_upto());
        let waits = !self.topology.read().is_durable_change(&command);
        let then = move |outcome| match node.upgrade().filter(|_| waits) {
            Some(node) => node.report_once_known(before, done, outcome),
            None => done(outcome),
        };
        self.propose_then(command, now, Box::new(then));
    }

    fn report_once_known(&self, before: u64, done: Done, outcome: Proposed) {
        let mut known = self.remote.spread.inner.lock();
        if let Some(upto) = self.remote.unknown_since(&known, before) {
            return known.held.push(Held { upto, answer: HeldAnswer::Outcome(done, outcome) });
        }
        drop(known);
        done(outcome);
    }

    /// A node at feature level 0 says how far it knows what this one has told.
    pub(crate) fn other_knows(&self, node: NodeId, upto: u64) {
        if !self.remote.spread.inner.lock().is_relayed {
            self.acknowledged(node, upto);
        }
    }

    /// A node routes by the changes of this one up to a number.
    pub(super) fn acknowledged(&self, node: NodeId, upto: u64) {
        {
            let mut known = self.remote.spread.inner.lock();
            let has = known.others.entry(node).or_default();
            *has = upto.max(*has);
        }
        self.answer_held();
    }

    /// Answers those who need not wait any more.
    pub(crate) fn answer_held(&self) {
        let mut known = self.remote.spread.inner.lock();
        let held = std::mem::take(&mut known.held);
        let (ready, rest): (Vec<_>, Vec<_>) =
            held.into_iter().partition(|held| self.remote.is_known(&known, held.upto));
        known.held = rest;
        let meets = self.remote.is_known(&known, 0)
            && !self.remote.spread.has_met.swap(true, Ordering::AcqRel);
        drop(known);
        if meets {
            self.read_clients();
        }
        for held in ready {
            match held.answer {
                HeldAnswer::Client { handle, channel, answer } => {
                    handle.mailbox.post(Event::Answer { channel, answer });
                }
                HeldAnswer::Declared { handle, channel, declare, declared } => {
                    if self.has_lost_name(&declared.queue) {
                        handle.mailbox.retry(Retry::Declare { channel, declare });
                    } else {
                        let answer = Answer::Declared(Ok(declared));
                        handle.mailbox.post(Event::Answer { channel, answer });
                    }
                }
                HeldAnswer::Node { node, tell } => self.tell_node(node, tell),
                HeldAnswer::Outcome(done, outcome) => done(outcome),
            }
        }
    }

    /// This node knows what another one has told, and says so.
    pub(super) fn note_known(&self, of: NodeId, upto: u64) {
        self.remote.spread.inner.lock().of_others.insert(of, upto);
        self.send_frame(of, Frame::Knows { upto });
    }

    /// Frames reach a node from now on, perhaps another start of it: it has not said anything, and may not have heard anything.
    pub(super) fn know_anew(&self, node: NodeId) {
        let mut known = self.remote.spread.inner.lock();
        known.others.remove(&node);
        if let Some(upto) = known.of_others.get(&node).copied() {
            self.send_frame(node, Frame::Knows { upto });
        }
    }

    /// Nothing comes from a node any more, and its next start counts anew.
    pub(super) fn forget_known(&self, node: NodeId) {
        self.remote.spread.inner.lock().of_others.remove(&node);
        self.answer_held();
    }
}
