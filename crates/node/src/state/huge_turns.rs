//! Lets the members of a cluster take turns with huge messages.
//!
//! A node cannot refuse what its peers replicate or deliver to it, and holds up to three copies of
//! each such message. So before it reads a huge one from a client or the disk, it announces a
//! number above all that it knows, and the lowest number goes first. Only memory depends on this:
//! after a lost or late frame, and beside an older release, two nodes may go at once.
//!
//! A node that has such a message in memory may pass it on, as a dead letter or a delivery. It
//! announces [`HOLDING`] meanwhile, so that no turn begins, unless the message waits for an
//! unavailable queue.
//!
//! During an outage each node can collect such a message, so a resend needs another turn. A node
//! that waits for one announces its number instead of [`HOLDING`].

use std::collections::BTreeMap;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_engine::Timestamp;
use leveret_frontend::memory::MemoryBudget;
use parking_lot::Mutex;

use super::Peers;
use super::memory_credit::MemoryCredit;

/// How long a node waits for numbers that have crossed its own, in milliseconds.
const CROSSING_MS: u64 = 50;

/// The longest turn, in milliseconds. A message that takes longer goes on beside the next.
const TURN_MS_MAX: u64 = 10_000;

/// The number that precedes all claims.
const HOLDING: u64 = 0;

/// This node's view of the turns.
#[derive(Default)]
pub(crate) struct HugeTurns(Mutex<Claims>);

#[derive(Default)]
struct Claims {
    of_peers: BTreeMap<NodeId, u64>,
    own: Option<Claim>,
    /// The highest number so far. A peer's claim is hidden while it announces [`HOLDING`].
    highest: u64,
    /// Since when a huge message is in memory.
    huge_since: Option<Timestamp>,
    /// Whether that is shorter than the longest turn.
    is_holding: bool,
}

#[derive(Clone, Copy)]
struct Claim {
    number: u64,
    /// When it was announced.
    since: Timestamp,
}

impl HugeTurns {
    /// Records the number of a peer, or that it has none.
    pub(crate) fn note_claim(&self, peer: NodeId, number: Option<u64>) {
        self.0.lock().note(peer, number);
    }

    /// Tells a newly connected peer this node's number, which it forgets with each connection.
    pub(crate) fn repeat_claim(&self, peer: NodeId, peers: &Peers) {
        // The lock keeps this frame ahead of the one that ends the turn.
        let claims = self.0.lock();
        let number = claims.own_number();
        if number.is_some() {
            peers.send_frame(peer, ProxyCall::ClaimHugeTurn { number });
        }
    }

    /// Claims, begins or ends this node's turn.
    pub(crate) fn review(
        &self,
        memory: &MemoryBudget,
        credit: &MemoryCredit,
        peers: &Peers,
        now: Timestamp,
    ) {
        let Some(me) = peers.membership() else { return };
        let mut claims = self.0.lock();
        let before = claims.own_number();
        let resends = credit.awaits_huge_turn();
        if claims.advance(me.node, memory, resends, now) && resends {
            credit.set_awaits_huge_turn(false);
        }
        let number = claims.own_number();
        if number != before {
            for peer in peers.send_queues().connected() {
                peers.send_frame(peer, ProxyCall::ClaimHugeTurn { number });
            }
        }
    }
}

impl Claims {
    fn note(&mut self, peer: NodeId, number: Option<u64>) {
        self.highest = self.highest.max(number.unwrap_or(HOLDING));
        match number {
            Some(number) => self.of_peers.insert(peer, number),
            None => self.of_peers.remove(&peer),
        };
    }

    fn own_number(&self) -> Option<u64> {
        if self.is_holding { Some(HOLDING) } else { self.own.map(|claim| claim.number) }
    }

    /// Returns whether a turn begins. A resend has it before any message that is yet to be read.
    fn advance(
        &mut self,
        me: NodeId,
        memory: &MemoryBudget,
        resends: bool,
        now: Timestamp,
    ) -> bool {
        self.huge_since = memory.has_huge().then(|| self.huge_since.unwrap_or(now));
        // Nodes that hold what they must resend would wait for each other.
        self.is_holding =
            !resends && self.huge_since.is_some_and(|since| now.since(since) < TURN_MS_MAX);
        let wants_turn = resends || memory.wants_turn();
        self.own.take_if(|_| !wants_turn);
        if self.is_holding || !wants_turn {
            return false;
        }
        let own = self.own.get_or_insert_with(|| {
            self.highest = self.highest.saturating_add(1);
            Claim { number: self.highest, since: now }
        });
        let is_first =
            self.of_peers.iter().all(|(peer, number)| (own.number, me) < (*number, *peer));
        if !is_first || now.since(own.since) < CROSSING_MS {
            return false;
        }
        if !resends {
            memory.give_turn();
        }
        self.own = None;
        self.huge_since = Some(now);
        self.is_holding = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Waker;

    use leveret_frontend::memory::{Admission, MemoryLimits, MemoryUse, Reservation};

    use super::*;

    fn is_granted(upload: &mut Reservation) -> bool {
        upload.grow_to(20, Waker::noop()) == Admission::Granted
    }

    fn waiting_uploads() -> (Arc<MemoryBudget>, [Reservation; 2]) {
        let memory = Arc::<MemoryBudget>::default();
        memory.set_limits(MemoryLimits { total: 100, overdraft: 50, huge: 10 });
        let mut uploads = [(); 2].map(|()| memory.reservation(MemoryUse::Uploads, None));
        assert!(!uploads.iter_mut().any(is_granted));
        (memory, uploads)
    }

    #[test]
    fn lowest_number_goes_first_and_its_next_message_goes_last() {
        let (memory, [mut first, mut second]) = waiting_uploads();
        let mut claims = Claims::default();
        claims.advance(NodeId(2), &memory, false, Timestamp(0));
        claims.note(NodeId(1), Some(1));
        claims.note(NodeId(3), Some(1));
        claims.advance(NodeId(2), &memory, false, Timestamp(100));
        assert!(!is_granted(&mut first));
        claims.note(NodeId(1), Some(2));
        claims.advance(NodeId(2), &memory, false, Timestamp(200));
        assert!(is_granted(&mut first) && !is_granted(&mut second));
        drop(first);
        claims.advance(NodeId(2), &memory, false, Timestamp(300));
        assert_eq!(claims.own_number(), Some(3));
    }

    #[test]
    fn message_from_a_peer_delays_every_turn_until_it_leaves_the_memory() {
        let (memory, [mut first, _second]) = waiting_uploads();
        let mut claims = Claims::default();
        claims.advance(NodeId(1), &memory, false, Timestamp(0));
        let body = memory.track(vec![0; 1 << 20].into());
        claims.advance(NodeId(1), &memory, false, Timestamp(100));
        assert_eq!(claims.own_number(), Some(HOLDING));
        drop(body);
        assert!(!is_granted(&mut first));
        claims.advance(NodeId(1), &memory, false, Timestamp(200));
        assert!(is_granted(&mut first));
    }

    #[test]
    fn slow_message_holds_up_the_next_for_one_turn() {
        let (memory, [mut first, mut second]) = waiting_uploads();
        let mut claims = Claims::default();
        let granted_at = (0..2 * TURN_MS_MAX).find(|ms| {
            claims.advance(NodeId(1), &memory, false, Timestamp(*ms));
            is_granted(&mut first) && is_granted(&mut second)
        });
        assert_eq!(granted_at, Some(TURN_MS_MAX + 2 * CROSSING_MS));
    }
}
