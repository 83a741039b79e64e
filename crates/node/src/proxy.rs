//! Queues that another node leads, and queues with several copies: what clients of this node do with them, and what this
//! node does, as a leader, for clients of others. A client may so be connected to any node.
//!
//! ```text
//!  the client's node                                        the leader's node
//!  Ports ──▶ Publisher, Consumer, Requests ──── Ask ───▶ Serving ──▶ Queue
//!                                          ◀─── Tell ───
//! ```
//!
//! - What is published is numbered by connection and queue ([`publisher`]) and kept until the leader has settled it. When
//!   somebody else leads, everything that is not settled goes there in its order, and the leader leaves out what it knows
//!   ([`serving`]). So it is with the queue's own node, too, if there are several copies.
//! - A consumer is a mailbox that the leader fills ([`consumer`]). It resumes after a link reset or a leader
//!   change without its client noticing ([`failover`]).
//! - A question is asked again until it is answered ([`requests`]).
//!
//! Ids of connections and consumers have the number of their node in the upper bits, so that a queue may know those of
//! other nodes as it knows its own.
//!
//! *Invariants:* what is published by one connection to one queue is handed over in its order, by one thread at a time. No
//! queue is locked while a lock of this module is held, but for [`Node::lock_consumers`], which comes before all others.

mod confirms;
mod leader;
mod numbers;
mod origin;
mod producer;
mod settlements;
mod table;
#[cfg(test)]
mod tests;

use leveret_cluster::ids::{Incarnation, NodeId, ProducerId};
use leveret_cluster::metadata::MetadataChanges;
use leveret_engine::{QueueId, Timestamp};

use crate::node::Node;
use crate::state::{Leads, Turn, node_of_id};

pub(crate) use self::origin::{PendingRequest, RequestKind};
pub(crate) use self::table::Remote;

impl Node {
    /// Records of queues have changed, and the copies here do not know yet: of a queue that is led elsewhere from now on
    /// the consumers are led away.
    pub(crate) fn before_leader_change(&self, changes: &MetadataChanges, now: Timestamp) {
        for queue in &changes.touched {
            if self.leads(*queue) {
                self.call_roll_if_elected(*queue, now);
                continue;
            }
            let mut turn = Turn::new(now);
            self.move_consumers(*queue, &mut turn);
            self.remote.producers.stand_down(*queue);
            for node in self.remote.forget_consumers(*queue) {
                self.remote.producers.turn_away(*queue, node);
            }
            if !self.has_only_replica(*queue) {
                self.remote.producers.forget_producers(*queue);
            }
            self.finish(&mut turn);
        }
    }

    /// Whether everything of a queue is here, and only here: nobody else can lead it.
    fn has_only_replica(&self, queue: QueueId) -> bool {
        let Some(me) = self.membership() else { return true };
        self.queues.get(queue).is_some_and(|cell| !cell.replica.is_present())
            && self.with_metadata(|metadata| {
                let record = metadata.queue(queue);
                record.is_some_and(|it| it.replicas.len() == 1 && it.is_in_sync(me.node))
            })
    }

    /// Records of queues have changed, and the copies here know: whoever works with them goes on with their present
    /// leaders.
    pub(crate) fn after_leader_change(&self, changes: &MetadataChanges, now: Timestamp) {
        for queue in &changes.touched {
            self.follow_leader(*queue, now);
        }
    }

    /// A queue was deleted.
    pub(crate) fn queue_deleted(&self, queue: QueueId, turn: &mut Turn<'_>) {
        if self.membership().is_none() {
            return;
        }
        self.remote.producers.forget_queue(queue);
        self.remote.forget_consumers(queue);
        if let Some(proxy) = self.remote.proxy(queue) {
            self.end_if_deleted(&proxy, turn);
        }
    }

    /// A node is connected, as this start of it.
    pub(crate) fn link_up(&self, node: NodeId, incarnation: Incarnation, now: Timestamp) {
        let mut turn = Turn::new(now);
        self.drop_previous_process(node, incarnation, &mut turn);
        let was = self.remote.linked.write().insert(node, incarnation);
        if was.is_some() {
            self.suspend_node(node, &mut turn);
        }
        self.reset_peer(node);
        self.send_all_to(node, incarnation, now);
        let earlier = |session: ProducerId| {
            node_of_id(session.channel) == node && session.incarnation < incarnation
        };
        self.remote.producers.end_producers(earlier);
        self.end_logged_producers(earlier, &mut turn);
        self.resync_with(node, &mut turn);
        self.finish(&mut turn);
    }

    /// A node does not come back: its sessions will not publish any more.
    pub(crate) fn forget_producers_of(&self, node: NodeId, now: Timestamp) {
        let mut turn = Turn::new(now);
        let its = |session: ProducerId| node_of_id(session.channel) == node;
        self.remote.producers.end_producers(its);
        self.end_logged_producers(its, &mut turn);
        self.finish(&mut turn);
    }

    /// A node has connected with this one: what it has told before may be lost, and it may have given back what clients here
    /// had of its queues.
    pub(super) fn link_heard(&self, node: NodeId, now: Timestamp) {
        self.remote.heard.write().insert(node);
        self.release_waiters();
        let mut turn = Turn::new(now);
        self.resync_with(node, &mut turn);
        self.finish(&mut turn);
    }

    /// Nothing comes from a node any more. It may have cancelled and settled what is not known here: its consumers are
    /// suspended until it resumes them.
    pub(crate) fn link_silent(&self, node: NodeId, now: Timestamp) {
        self.remote.heard.write().remove(&node);
        self.forget_peer(node);
        let mut turn = Turn::new(now);
        self.suspend_node(node, &mut turn);
        self.finish(&mut turn);
    }

    /// Whoever works with queues that a node leads goes on, if it can be asked.
    fn resync_with(&self, node: NodeId, turn: &mut Turn<'_>) {
        if !self.remote.is_linked(node) {
            return;
        }
        for proxy in self.remote.all_proxies() {
            if self.leader_of(proxy.id) == Leads::There(node) {
                self.resync(&proxy, turn);
            }
        }
        self.review_roll_calls(turn.now);
    }

    /// The connection to a node has ended.
    pub(crate) fn link_down(&self, node: NodeId, now: Timestamp) {
        self.remote.linked.write().remove(&node);
        self.release_waiters();
        let mut turn = Turn::new(now);
        self.suspend_node(node, &mut turn);
        for proxy in self.remote.all_proxies() {
            let mut state = proxy.state.lock();
            state.consumers.values().for_each(|consumer| {
                if consumer.attached_to() == Some(node) {
                    consumer.attach(None);
                }
            });
            if state.is_idle() {
                state.waiting.clear();
            }
        }
        self.finish(&mut turn);
    }
}
