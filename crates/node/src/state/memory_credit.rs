//! Flow control for the blocks that this node publishes to replicated or remote queues.
//!
//! A replica cannot refuse what its leader sends, so the publishing node asks first. It has a share
//! of every member's memory, its own included. A block uses up credit on its queue's leader and
//! in-sync replicas, and each of them returns that credit with a grant once it has room.
//! A publisher with little unconfirmed needs no credit.
//!
//! *Invariant:* a grant never waits for a grant, or two nodes that publish to each other would both
//! wait for good. A node whose budget is full therefore grants once it has stored what it can.

mod account;
mod line;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_engine::{Block, QueueId, Timestamp};
use leveret_frontend::memory::MemoryBudget;
use parking_lot::Mutex;

use self::account::Receivers;
use self::line::CreditLine;
use super::index_growth::{IndexGrowth, Originator};
use super::journal::Journal;
use super::peers::Peers;

pub(crate) use self::line::{ProducerKey, Resumed};

/// The divisor of the memory budget that gives the shares of all members together.
const MEMBERS_SHARE: usize = 4;

/// A block that a producer is about to send.
#[derive(Clone, Copy)]
pub(crate) struct UnsentBlock<'a> {
    /// Its producer drops it when it is confirmed.
    pub(crate) block: &'a Arc<Block>,
    pub(crate) bytes: usize,
    /// Whether it takes credit without waiting: in its turn, or as a stream publisher closes.
    pub(crate) is_urgent: bool,
}

/// This node's credit with the members, and their requests to this node.
pub(crate) struct MemoryCredit {
    peers: Arc<Peers>,
    memory: Arc<MemoryBudget>,
    journal: Arc<Journal>,
    index_growth: Arc<IndexGrowth>,
    /// No other lock is taken under this one.
    line: Mutex<CreditLine>,
    /// Whether a producer is in that line. Written under its lock.
    has_waiters: AtomicBool,
    /// The members that wait for this node's grant, oldest first.
    requests: Mutex<Vec<NodeId>>,
}

impl MemoryCredit {
    pub(super) fn new(
        peers: &Arc<Peers>,
        memory: &Arc<MemoryBudget>,
        journal: &Arc<Journal>,
        index_growth: &Arc<IndexGrowth>,
    ) -> Self {
        Self {
            peers: Arc::clone(peers),
            memory: Arc::clone(memory),
            journal: Arc::clone(journal),
            index_growth: Arc::clone(index_growth),
            line: Mutex::default(),
            has_waiters: AtomicBool::new(false),
            requests: Mutex::default(),
        }
    }

    /// Takes the credit for a block, and returns whether there was any. If not,
    /// [`Self::next_producer`] returns the producer later.
    pub(crate) fn take(
        &self,
        producer: ProducerKey,
        leader: NodeId,
        block: UnsentBlock<'_>,
        now: Timestamp,
    ) -> bool {
        let (receivers, share) = self.receivers(producer.queue, leader, block.bytes);
        let mut line = self.line.lock();
        if line.take(producer, receivers, block, share, now) {
            return true;
        }
        self.has_waiters.store(true, Ordering::Relaxed);
        drop(line);
        self.wake();
        false
    }

    /// Returns where a block of `bytes` takes memory, and this node's share there. A replica that
    /// is out of sync does not hold up confirms, and so must not hold up publishes.
    fn receivers(&self, queue: QueueId, leader: NodeId, bytes: usize) -> (Receivers, usize) {
        let metadata = self.peers.metadata();
        let limits = self.memory.limits();
        let share = limits.total / MEMBERS_SHARE / metadata.nodes().count().max(1);
        let in_sync = metadata.queue(queue).into_iter().flat_map(|record| record.in_sync());
        // Release 0.4.0 expects requests only as a leader, and may not answer while it is full.
        let asks_followers = self.peers.is_cluster_at(FeatureLevel::V4);
        let asked = in_sync.filter(|node| asks_followers || *node == self.peers.me());
        (Receivers::new(asked.chain([leader]), bytes, share, limits.huge), share)
    }

    /// Returns whether huge blocks get no credit until this node's next
    /// [turn](super::huge_turns).
    pub(crate) fn awaits_huge_turn(&self) -> bool {
        self.line.lock().awaits_huge_turn
    }

    pub(crate) fn set_awaits_huge_turn(&self, awaits_huge_turn: bool) {
        self.line.lock().awaits_huge_turn = awaits_huge_turn;
        self.wake();
    }

    /// Lets all publishes go without credit from now on.
    pub(crate) fn lift_limit(&self) {
        self.line.lock().is_unlimited = true;
        self.wake();
    }

    /// Takes a producer that has nothing more to send out of the line.
    pub(crate) fn forget(&self, producer: ProducerKey) {
        self.line.lock().remove(producer);
    }

    /// Has the transport's task call [`Self::next_producer`], if any producer waits.
    #[inline]
    pub(crate) fn wake(&self) {
        if self.has_waiters.load(Ordering::Relaxed) {
            self.peers.send_queues().wake();
        }
    }

    /// Returns a producer that should try again. If there is none, it asks for grants.
    pub(crate) fn next_producer(&self, now: Timestamp) -> Option<Resumed> {
        while self.has_waiters.load(Ordering::Relaxed) {
            let mut line = self.line.lock();
            let next = line.next(now);
            self.has_waiters.store(line.has_waiters(), Ordering::Relaxed);
            if next.is_some() {
                return next;
            }
            let nodes = line.begin_requests(now);
            drop(line);
            if nodes.is_empty() {
                break;
            }
            for node in nodes {
                self.ask(node);
            }
        }
        None
    }

    fn ask(&self, node: NodeId) {
        if node == self.peers.me() {
            self.note_request(node);
        } else if self.peers.is_cluster_at(FeatureLevel::V3) && self.peers.is_reachable(node) {
            self.peers.send_frame(node, ProxyCall::RequestMemory);
        } else {
            // Only the wait for confirms protects a node that cannot answer.
            self.note_grant(node);
        }
    }

    /// Handles a grant, or the change of a connection with which a request or grant may be lost.
    pub(crate) fn note_grant(&self, from: NodeId) {
        self.line.lock().note_grant(from);
        self.wake();
    }

    /// Handles a request for a grant. Without room, a later memory check answers it.
    pub(crate) fn note_request(&self, from: NodeId) {
        let mut requests = self.requests.lock();
        if !requests.contains(&from) {
            requests.push(from);
        }
        drop(requests);
        if !self.memory.is_exhausted() && !self.journal.pressure().is_overrun() {
            self.grant();
        }
    }

    /// Answers all requests, or only the oldest while a huge message is in memory. Each member may
    /// be waiting to pass that message on, and any credit admits it.
    pub(crate) fn grant(&self) {
        // An alarm does not stop the fan-outs of other nodes, so they wait here.
        let stops_others = self.index_growth.pauses(Originator::Broker);
        let n_max = if self.memory.has_huge() { 1 } else { usize::MAX };
        let mut requests = self.requests.lock();
        let is_due = |node: &mut NodeId| !stops_others || *node == self.peers.me();
        let granted = Vec::from_iter(requests.extract_if(.., is_due).take(n_max));
        drop(requests);
        for node in granted {
            if node == self.peers.me() {
                self.note_grant(node);
            } else {
                self.peers.send_frame(node, ProxyCall::GrantMemory);
            }
        }
    }
}
