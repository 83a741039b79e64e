//! The tables that all parts of the node share, and the plain data in them.
//!
//! [`NodeState`] hands the tables out. The code that acts on them is in the modules above this one.

mod connections;
mod consumer;
mod exchanges;
mod id_map;
mod ids;
mod journal;
mod letters;
mod links;
mod mailbox;
mod peers;
mod queues;
mod ranges;
mod replica;
mod replies;
mod timers;
mod turn;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_engine::drops::DropCause;
use leveret_engine::{Confirm, QueueId, QueueMeta, Timestamp};
use leveret_frontend::Event;
use rand::RngCore;

use crate::dedup::Dedup;
use crate::node::Node;

pub use self::connections::Endpoints;
pub(crate) use self::connections::{
    ConnectionDetails, ConnectionHandle, ConnectionTable, SentTotals,
};
pub(crate) use self::consumer::{ProxyConsumer, ROOM_BYTES, decode_delivery, weight};
pub(crate) use self::exchanges::{ExchangeCell, ExchangeTable};
pub(crate) use self::id_map::IdMap;
pub(crate) use self::ids::{
    Ids, first_id, is_created_by, node_of_id, producer_channel, producer_of,
};
pub use self::journal::ChunkLoad;
#[cfg(test)]
pub(crate) use self::journal::GROUP_BYTES;
pub(crate) use self::journal::{
    BEFORE_ALL, ChunkDestination, ClosedGroup, Content, DroppedSlots, Entry, Journal, JournalState,
    ReplicaWrite, chunk_key, wake,
};
pub(crate) use self::letters::{Letter, LetterOutcome, LetterTracker, RetryPolicy};
#[cfg(test)]
pub(crate) use self::links::LINK_BYTES_MAX;
pub(crate) use self::links::Sender;
pub(crate) use self::mailbox::{Mail, Ready, Retry, Source};
pub use self::peers::{Leads, Membership};
pub(crate) use self::peers::{Peers, queue_of};
pub(crate) use self::queues::{
    Deletion, DeliveredByKind, QueueCell, QueueTable, add_delivered, declare_counts, log_mode,
};
pub(crate) use self::ranges::{range_of, ranges_of, row};
pub(crate) use self::replica::{OutgoingSnapshot, ReplicaDriver, SnapshotStage, decode_entry_ops};
pub(crate) use self::replies::Replies;
pub(crate) use self::timers::{Armed, Timer, Timers};
pub(crate) use self::turn::{DEDUP_CHANNEL, LocalMail, ProxyWork, Turn, post};

impl Node {
    /// Like [`Turn::record_drop`] for a queue that is known by its id and may be deleted by now.
    pub(crate) fn record_drop_in(
        &self,
        queue: QueueId,
        cause: DropCause,
        n: u64,
        turn: &mut Turn<'_>,
    ) {
        if n == 0 {
            return;
        }
        match self.queue_meta(queue) {
            Some(meta) => turn.record_drop(&meta.vhost, &meta.name, cause, n),
            None => turn.record_drop(&"".into(), &format!("#{}", queue.0).into(), cause, n),
        }
    }

    /// Tells a publisher what became of its messages: a client of this node, or letters.
    pub(crate) fn confirm_publisher(&self, settled: Confirm, turn: &mut Turn<'_>) {
        if LetterTracker::owns(&settled) {
            self.letters.confirm(&settled, |answered| turn.letter_outcomes.push(answered));
            return;
        }
        if Dedup::owns(&settled) {
            return turn.tracked.push(settled);
        }
        let connection = settled.channel.connection;
        post(self, &mut turn.local, connection, Event::Settled(settled));
    }

    /// How long a delivery may stay unacknowledged where neither queue nor policy says, in milliseconds.
    pub(crate) fn consumer_timeout_ms(&self) -> Option<u64> {
        self.connection_config.lock().consumer_timeout_ms
    }

    #[inline]
    pub(crate) fn routing_version(&self) -> u64 {
        self.routing_version.load(Ordering::Acquire)
    }

    pub(crate) fn random_bytes(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.random.lock().fill_bytes(&mut bytes);
        bytes
    }

    /// A number to start a generator with.
    pub(crate) fn random_seed(&self) -> u64 {
        self.random.lock().next_u64()
    }

    pub(crate) fn queue_meta(&self, id: QueueId) -> Option<Arc<QueueMeta>> {
        self.topology.read().queue_by_id(id).cloned()
    }

    /// Whether a queue that was known here is gone. It is so before those are answered who wait for it: whoever asks this after
    /// beginning to wait is either among them or hears it here.
    pub(crate) fn is_deleted(&self, id: QueueId) -> bool {
        self.queues.get(id).is_none()
    }

    /// Whether this node knows what the others have, and what is agreed on but for the time of a lease. One that is alone does.
    #[inline]
    pub(crate) fn is_current(&self, now: Timestamp) -> bool {
        self.peers.membership().is_none()
            || now < self.replicas.lease_until() && self.is_synced_with_peers()
    }

    /// Clients may not have been read until now, since this node was not [current](Self::is_current).
    pub(crate) fn resume_clients(&self) {
        for handle in self.connections.all() {
            handle.mailbox.resume_reading();
        }
    }

    /// Whether this node and the others have told each other what they have, since it started or was fenced.
    #[inline]
    pub fn is_synced_with_peers(&self) -> bool {
        self.remote.acks.is_synced.load(Ordering::Acquire)
    }

    /// Tells clients of this node, and letters, what became of their publishes.
    pub(super) fn confirm_publishers(&self, told: Vec<Confirm>, turn: &mut Turn<'_>) {
        for settled in told {
            self.confirm_publisher(settled, turn);
        }
    }
}
