//! Lets the members of a cluster take turns with huge messages.
//!
//! A node cannot refuse what its peers replicate or deliver to it, and holds up to three copies of
//! each such message. So before it reads a huge one from a client or the disk, it announces a
//! number above all that it knows, and the lowest number goes first. Only memory depends on this:
//! after a lost or late frame, and beside an older release, two nodes may go at once.

use std::collections::BTreeMap;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_engine::Timestamp;
use leveret_frontend::memory::MemoryBudget;
use parking_lot::Mutex;

use super::Peers;

/// How long a node waits for numbers that have crossed its own, in milliseconds.
const CROSSING_MS: u64 = 50;

/// The longest turn, in milliseconds. A message that takes longer goes on beside the next.
const TURN_MS_MAX: u64 = 10_000;

/// This node's view of the turns.
#[derive(Default)]
pub(crate) struct HugeTurns(Mutex<Claims>);

#[derive(Default)]
struct Claims {
    of_peers: BTreeMap<NodeId, u64>,
    own: Option<Claim>,
}

#[derive(Clone, Copy)]
struct Claim {
    number: u64,
    has_turn: bool,
    /// When it was announced, or when its turn began.
    since: Timestamp,
}

impl HugeTurns {
    /// Records the number of a peer, or that it has none.
    pub(crate) fn note_claim(&self, peer: NodeId, number: Option<u64>) {
        let of_peers = &mut self.0.lock().of_peers;
        match number {
            Some(number) => of_peers.insert(peer, number),
            None => of_peers.remove(&peer),
        };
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
    pub(crate) fn review(&self, memory: &MemoryBudget, peers: &Peers, now: Timestamp) {
        let Some(me) = peers.membership() else { return };
        let mut claims = self.0.lock();
        let before = claims.own_number();
        claims.advance(me.node, memory, now);
        let number = claims.own_number();
        if number != before {
            for peer in peers.send_queues().connected() {
                peers.send_frame(peer, ProxyCall::ClaimHugeTurn { number });
            }
        }
    }
}

impl Claims {
    fn own_number(&self) -> Option<u64> {
        self.own.map(|claim| claim.number)
    }

    fn advance(&mut self, me: NodeId, memory: &MemoryBudget, now: Timestamp) {
        self.own.take_if(|own| match own.has_turn {
            true => !memory.has_huge() || now.since(own.since) >= TURN_MS_MAX,
            false => !memory.wants_turn(),
        });
        let Some(own) = &mut self.own else {
            let number = self.of_peers.values().max().map_or(0, |last| last.saturating_add(1));
            self.own = memory.wants_turn().then_some(Claim { number, has_turn: false, since: now });
            return;
        };
        let is_first =
            self.of_peers.iter().all(|(peer, number)| (own.number, me) < (*number, *peer));
        if is_first && !own.has_turn && now.since(own.since) >= CROSSING_MS {
            own.has_turn = true;
            own.since = now;
            memory.give_turn();
        }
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
        claims.advance(NodeId(2), &memory, Timestamp(0));
        claims.of_peers.extend([(NodeId(1), 0), (NodeId(3), 0)]);
        claims.advance(NodeId(2), &memory, Timestamp(100));
        assert!(!is_granted(&mut first));
        claims.of_peers.insert(NodeId(1), 1);
        claims.advance(NodeId(2), &memory, Timestamp(200));
        assert!(is_granted(&mut first) && !is_granted(&mut second));
        drop(first);
        claims.advance(NodeId(2), &memory, Timestamp(300));
        assert_eq!(claims.own_number(), Some(2));
    }

    #[test]
    fn slow_message_holds_up_the_next_for_one_turn() {
        let (memory, [mut first, mut second]) = waiting_uploads();
        let mut claims = Claims::default();
        let granted_at = (0..2 * TURN_MS_MAX).find(|ms| {
            claims.advance(NodeId(1), &memory, Timestamp(*ms));
            is_granted(&mut first) && is_granted(&mut second)
        });
        assert_eq!(granted_at, Some(TURN_MS_MAX + 2 * CROSSING_MS));
    }
}
