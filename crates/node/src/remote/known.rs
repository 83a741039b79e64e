//! That the other nodes know what is not durable before the client is told that it is there: whoever the client tells of it may
//! use it by way of any node.
//!
//! What a node tells the others of it is numbered, and they say how far they know it. A node that starts, or is taken back, serves
//! no client until it has *met* the others: each has told the other all that it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_cluster::replication::wire::Frame;
use leveret_cluster::replication::wire::proxy::Tell;
use leveret_cluster::replication::{NodeId, NodeState};
use leveret_engine::{ChannelKey, QueueDeclare, Timestamp};
use leveret_protocol::{Answer, Declared, Event};
use parking_lot::Mutex;

use super::Remote;
use super::expected::Expected;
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
    /// `None` until this node has a lease, and while it is fenced: the others have forgotten its queues then.
    expected: Option<Expected>,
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

    /// Whether all nodes know it that can say so, and none is missing that is expected.
    fn is_known(&self, known: &Inner, upto: u64) -> bool {
        let heard = self.heard.read();
        let linked = self.linked.read();
        let can_say = |node: &&NodeId| linked.contains_key(*node) && heard.contains(*node);
        let expected = known.expected.iter().flat_map(|expected| &expected.nodes);
        let mut others = linked.keys().filter(can_say).chain(expected);
        others.all(|node| can_say(&node) && known.others.get(node).is_some_and(|has| *has >= upto))
    }
}

impl Node {
    /// Whether this node and the others have told each other what they have, since it started or was fenced.
    #[inline]
    pub fn has_met_others(&self) -> bool {
        self.remote.spread.has_met.load(Ordering::Acquire)
    }

    /// Looks at which nodes are up, and gives up those that are missing for too long. To be called with each lease.
    pub(crate) fn expect_others(&self, now: Timestamp) {
        let Some(me) = self.membership() else { return };
        let up = self.with_metadata(|metadata| {
            metadata.node(me.node).filter(|own| own.state != NodeState::Fenced)?;
            let up = metadata.nodes().filter(|(id, node)| *id != me.node && node.is_live());
            Some(up.map(|(id, node)| (id, node.incarnation)).collect())
        });
        {
            let mut known = self.remote.spread.inner.lock();
            let before = known.expected.take().unwrap_or_default();
            known.expected = up.map(|up| before.next(up, |node| self.remote.is_linked(node), now));
            self.remote.spread.has_met.fetch_and(known.expected.is_some(), Ordering::AcqRel);
        }
        self.answer_held();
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
    /// the same time; it tells of that before it says that it knows this one, so then it is clear [who has it](super::unfit).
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

    /// A node says how far it knows what this one has told.
    pub(crate) fn other_knows(&self, node: NodeId, upto: u64) {
        self.remote.spread.inner.lock().others.insert(node, upto);
        self.answer_held();
    }

    /// Answers those who need not wait any more.
    pub(super) fn answer_held(&self) {
        let mut known = self.remote.spread.inner.lock();
        let held = std::mem::take(&mut known.held);
        let (ready, rest): (Vec<_>, Vec<_>) =
            held.into_iter().partition(|held| self.remote.is_known(&known, held.upto));
        known.held = rest;
        let meets = known.expected.is_some()
            && self.remote.is_known(&known, 0)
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
