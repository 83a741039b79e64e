//! [`Room`]: the memory for what a channel can do without, namely its cached routes and its
//! counters by exchange and queue.

use crate::broker::Broker;
use crate::client::ClientState;
use crate::ledger::Kind;
use crate::objects::ObjectCharge;

/// The step in which the charge changes. It is rounded down, so most channels take no lock.
const ROOM_STEP_BYTES: usize = 1024;

/// Refuses nothing before the first [`Self::prepare`].
#[derive(Debug, Default)]
pub(crate) struct Room {
    charge: ObjectCharge,
    bytes: usize,
    /// The use of the memory budget. In addition to a full room it would raise the memory alarm.
    budget_bytes: usize,
    /// The ledger is not asked while this is set.
    is_refused: bool,
}

impl Room {
    /// Reads the use of the memory budget, and the client's bounds at first and after a refusal,
    /// which it ends. The caller must hold no guard of the topology.
    #[inline]
    pub(crate) fn prepare<B: Broker>(&mut self, client: &ClientState, broker: &B) {
        match &mut self.charge.0 {
            None => self.charge = ObjectCharge::of_kind(Kind::Optional, client, broker),
            Some(entry) if self.is_refused => entry.read_bounds(&broker.topology()),
            Some(_) => {}
        }
        self.budget_bytes = broker.environment().memory.used();
        self.end_refusal();
    }

    pub(crate) fn end_refusal(&mut self) {
        self.is_refused = false;
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts further bytes, and returns whether they fit.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        let needed = charged(self.bytes + bytes);
        if needed > self.charge.bytes()
            && (self.is_refused || self.charge.grow_beside(needed, self.budget_bytes).is_err())
        {
            self.is_refused = true;
            return false;
        }
        self.bytes += bytes;
        true
    }

    /// Returns bytes that [`Self::take`] has counted.
    pub(crate) fn give_back(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.charge.shrink_to(charged(self.bytes));
    }
}

fn charged(bytes: usize) -> usize {
    bytes - bytes % ROOM_STEP_BYTES
}

#[cfg(test)]
mod tests {
    use leveret_model::{ConnectionId, Timestamp};

    use super::*;
    use crate::memory::MemoryUse;
    use crate::testing::FakeNode;

    const MIB: usize = 1 << 20;

    #[test]
    fn messages_take_up_to_two_thirds_of_the_room() {
        // The bound is 48 MiB, of which 6 are reserved for modest connections.
        for (message_mib, room_mib) in [(0, 42), (10, 32), (32, 10), (100, 10)] {
            let node = FakeNode::new(Timestamp(1));
            node.objects.set_memory(240 << 20);
            let _messages =
                node.environment().memory.charge(MemoryUse::Messages, message_mib * MIB);
            let take = |id| {
                let mut room = Room::default();
                room.prepare(&ClientState::new(ConnectionId(id), crate::Peer::default()), &node);
                room.take(MIB).then_some(room)
            };
            let rooms = Vec::from_iter((0..100).filter_map(take));
            assert_eq!(rooms.len(), room_mib, "beside {message_mib} MiB");
        }
    }
}
