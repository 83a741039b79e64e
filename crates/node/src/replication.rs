//! The copies of queues on this node. A queue that other nodes have copies of has a [`ReplicaDriver`] beside it: the log that its
//! leader sends to its mirrors. What the log wants done is carried out here, under the queue's lock, so that all copies
//! see everything in one order.
//!
//! ```text
//!  leader:  queue ──ops──▶ log ──▶ group commit          mirror:  frames ──▶ log ──▶ group commit
//!                           │                                                  │
//!                           └──▶ frames to mirrors                 committed ops ──▶ queue, which is passive
//! ```
//!
//! *Invariant:* the lock of a copy is taken under that of its queue, and frames are sent under both.

mod assignment;
mod repair;
mod snapshots;
#[cfg(test)]
mod tests;
mod validate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use leveret_cluster::bugs::Bug;
use leveret_cluster::ids::{Epoch, NodeId, ProducerId};
use leveret_cluster::replication;
use leveret_cluster::replication::{FatalError, ProducerState, ReplicaMessage, WriteTicket};
use leveret_engine::{QueueId, Timestamp};
use parking_lot::Mutex;

use self::snapshots::SnapshotThrottle;
use self::validate::SuspendedFollowers;
use crate::node::Node;
use crate::state::{IdMap, QueueCell, ReplicaDriver, Turn};

pub(crate) use self::assignment::refill;

/// A lease that ends so soon, in milliseconds, may be over by the time that somebody looks at it.
pub(crate) const LEASE_MARGIN_MS: u64 = 500;

/// What concerns all copies of this node.
#[derive(Default)]
pub(crate) struct Replicas {
    /// Until when this node may deliver from queues with other copies (rule R14).
    pub(crate) lease_until: AtomicU64,
    /// The number of the next group to be written.
    pub(crate) next_group: AtomicU64,
    /// The highest ticket of the copies that have ended.
    pub(crate) last_ticket: AtomicU64,
    /// Queues that are to be made again from the store, once a group is written.
    pub(crate) rebuilds: Mutex<IdMap<QueueId, (Arc<QueueCell>, u64)>>,
    /// Queues of which parts are wanted.
    pub(crate) snapshots: Mutex<BTreeMap<QueueId, Arc<QueueCell>>>,
    /// When they may be sent.
    throttle: Mutex<SnapshotThrottle>,
    /// Bytes of parts that are on their way to mirrors.
    in_flight: Arc<AtomicUsize>,
    /// Followers that were sent something they cannot decode.
    suspended: SuspendedFollowers,
    /// Why this node must not go on.
    pub(crate) fatal: Mutex<Option<FatalError>>,
}

impl Replicas {
    /// A group has been written, so that the store shows it.
    pub(crate) fn group_written(&self, number: u64) {
        self.next_group.fetch_max(number + 1, Ordering::Release);
    }

    pub(crate) fn lease_until(&self) -> Timestamp {
        Timestamp(self.lease_until.load(Ordering::Relaxed))
    }
}

impl Node {
    /// The queues with a copy here, in one order.
    pub(crate) fn replicated_queues(&self) -> Vec<Arc<QueueCell>> {
        let mut cells = self.queues.all();
        cells.retain(|cell| cell.replica.is_present());
        cells.sort_unstable_by_key(|cell| cell.id);
        cells
    }

    /// What copies on another node tell those on this one.
    pub(crate) fn receive_messages(
        &self,
        from: NodeId,
        messages: Vec<ReplicaMessage>,
        now: Timestamp,
    ) {
        let mut turn = Turn::new(now);
        for message in messages {
            // One that is not here, or not any more: its leader asks again.
            if let Some(cell) = self.queues.get(message.queue())
                && self.replicas.suspended.admits(&cell, from, &message, now)
            {
                self.with_replica(&cell, &mut turn, |replica, now, fx| {
                    replica.receive(message, now, fx);
                });
            }
        }
        self.finish(&mut turn);
    }

    /// The connection to a node is new: what was sent over the one before may be lost.
    pub(crate) fn peer_reconnected(&self, node: NodeId, now: Timestamp) {
        let mut turn = Turn::new(now);
        for cell in self.replicated_queues() {
            self.with_replica(&cell, &mut turn, |replica, now, fx| {
                replica.on_reconnect(node, now, fx);
            });
        }
        self.finish(&mut turn);
    }

    /// What a copy has written is on disk.
    pub(crate) fn replica_written(
        &self,
        cell: &Arc<QueueCell>,
        upto: WriteTicket,
        turn: &mut Turn<'_>,
    ) {
        self.with_driver(cell, turn, |driver, now, fx| {
            if let Some(replica) = driver.replica_mut() {
                replica.on_durable(upto, now, fx);
            }
            fx.sends.extend(driver.incoming.as_mut().and_then(|incoming| incoming.written()));
        });
    }

    /// In which reign this node leads a queue, and what the log of its copies has of a session; none while there is no other
    /// copy. The caller holds the queue's lock.
    pub(crate) fn logged_producer_state(
        &self,
        cell: &QueueCell,
        session: ProducerId,
    ) -> Option<(Epoch, ProducerState)> {
        let known = cell.replica.lock().as_ref().map(|driver| driver.producer_state(session));
        if Bug::AppendsResentPublishes.is_planted() {
            return known.map(|(reign, _)| (reign, ProducerState::default()));
        }
        known
    }

    /// A session has ended: the log of a queue need not know its publishes any more.
    pub(crate) fn end_logged_producer(
        &self,
        cell: &Arc<QueueCell>,
        session: ProducerId,
        turn: &mut Turn<'_>,
    ) {
        if !cell.replica.is_present() {
            return;
        }
        let now = turn.now;
        self.with_queue(cell, turn, |queue, fx| {
            let mut place = cell.replica.lock();
            let Some(driver) = place.as_mut() else { return };
            let mut effects = replication::Effects::default();
            driver.end_producer(queue, session, now, &mut effects);
            self.apply_replica_effects(cell, driver, queue, effects, now, fx);
        });
    }

    /// The same for all sessions of which something is said, of all queues that this node leads.
    pub(crate) fn end_logged_producers(
        &self,
        ended: impl Fn(ProducerId) -> bool,
        turn: &mut Turn<'_>,
    ) {
        for cell in self.replicated_queues() {
            let sessions = cell.replica.lock().as_ref().map(|driver| driver.led_producers(&ended));
            for session in sessions.unwrap_or_default() {
                self.end_logged_producer(&cell, session, turn);
            }
        }
    }

    /// Looks after a copy whose time has come.
    pub(crate) fn tick_replica(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        self.with_replica(cell, turn, |replica, now, fx| {
            for node in self.peers.links.parked_for(cell.id) {
                replica.postpone_resend(node, now);
            }
            replica.tick(now, fx);
        });
    }

    /// Lets the copy of a queue work, if it is here, and does what it wants done.
    pub(crate) fn with_replica(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut replication::Replica, Timestamp, &mut replication::Effects),
    ) {
        self.with_driver(cell, turn, |driver, now, fx| {
            if let Some(replica) = driver.replica_mut() {
                work(replica, now, fx);
            }
        });
    }

    /// The same with all that belongs to the copy, once it knows what is agreed on.
    fn with_driver(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut ReplicaDriver, Timestamp, &mut replication::Effects),
    ) {
        if !cell.replica.is_present() {
            return;
        }
        let now = turn.now;
        let turned = self.with_queue(cell, turn, |queue, fx| {
            let mut place = cell.replica.lock();
            let Some(driver) = place.as_mut().filter(|driver| driver.is_live()) else {
                return false;
            };
            let mut effects = replication::Effects::default();
            work(driver, now, &mut effects);
            self.apply_replica_effects(cell, driver, queue, effects, now, fx);
            let turned = std::mem::take(&mut driver.delivery_changed);
            if fx.ops.is_empty() && driver.is_log_unneeded() {
                self.end_replica(cell, &mut place, queue, now, fx);
            }
            turned || place.is_none()
        });
        if turned {
            self.retry_gets(cell, turn);
        }
    }

    /// A queue may have waited until something was settled.
    pub(super) fn poll_replica(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        self.with_replica(cell, turn, |_, _, _| {});
    }
}
