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

mod asked;
mod consumer;
mod consuming;
mod credit;
mod expected;
mod failover;
mod following;
mod gossip;
mod known;
mod numbers;
mod publisher;
mod publishing;
mod purges;
mod replying;
mod requests;
mod roll_call;
mod serving;
mod settling;
mod stuck;
mod subscribers;
mod told;
mod transient;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use foldhash::HashSet;
use leveret_cluster::ids::{Epoch, Incarnation, NodeId, ProducerId};
use leveret_cluster::replication::ProducerState;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest};
use leveret_engine::seq::RangeSet;
use leveret_engine::{ConnectionId, ConsumerId, QueueId, Seq, SeqRange, Timestamp};
use parking_lot::{Mutex, ReentrantMutex, RwLock};

use crate::connections::ConnectionHandle;
use crate::id_map::IdMap;
use crate::node::Node;
use crate::peers::{Leads, Membership};
use crate::queues::QueueCell;

pub(crate) use consumer::{ProxyConsumer, row};
use known::PeerAcks;
use publisher::Producer;
pub(crate) use publisher::{UNCONFIRMED_BYTES_MAX, producer_channel, producer_of};
use purges::Purges;
use requests::RequestTable;
pub(crate) use requests::{PendingRequest, RequestKind};
use roll_call::RollCalls;
use serving::ProducerTable;
use subscribers::RemoteConsumers;
pub(crate) use transient::RegistryUpdate;
use transient::Transients;

/// Where the number of a node begins in the ids of its connections and consumers.
const NODE_SHIFT: u32 = 48;

/// The first of a node's ids; those of a node that is alone begin with 0.
pub(crate) fn first_id(node: NodeId) -> u64 {
    node.0 << NODE_SHIFT
}

/// The node that an id belongs to.
pub(crate) fn node_of_id(id: u64) -> NodeId {
    NodeId(id >> NODE_SHIFT)
}

/// The connection that a session is named after: the client's, or one of the node itself.
fn producer_connection(me: Membership, publisher: Option<&Arc<ConnectionHandle>>) -> ConnectionId {
    publisher.map_or_else(|| ConnectionId(first_id(me.node)), |handle| handle.id)
}

/// All that this node does for its clients with queues that it does not lead alone, and for clients of others.
#[derive(Default)]
pub(crate) struct Remote {
    proxies: RwLock<IdMap<QueueId, Arc<QueueProxy>>>,
    /// See [`Node::lock_consumers`].
    moving: ReentrantMutex<()>,
    requests: RequestTable,
    producers: ProducerTable,
    consumers: RemoteConsumers,
    roll_calls: Mutex<RollCalls>,
    purges: Purges,
    transients: Mutex<Transients>,
    acks: PeerAcks,
    numbers: numbers::PublishNumbers,
    /// The nodes that this node's frames reach, with their starts.
    linked: RwLock<IdMap<NodeId, Incarnation>>,
    /// The nodes whose frames come here.
    heard: RwLock<HashSet<NodeId>>,
}

/// A queue as clients of this node use it by way of its leader.
pub(crate) struct QueueProxy {
    pub(crate) id: QueueId,
    state: Mutex<ProxyState>,
}

#[derive(Default)]
struct ProxyState {
    /// Who leads, as consumers know.
    leader: Option<Leads>,
    /// Who leads in which epoch, as was last acted on.
    followed: Option<(Leads, Epoch)>,
    /// Whether the queue here has not taken in what it was handed, since it did not lead yet.
    awaits_leader: bool,
    producers: IdMap<ConnectionId, Producer>,
    /// Those with something that the leader has not been sent.
    waiting: VecDeque<ConnectionId>,
    /// Whether somebody is handing it over.
    sending: bool,
    /// Since when nobody takes it.
    stuck_since: Option<Timestamp>,
    consumers: IdMap<ConsumerId, Arc<ProxyConsumer>>,
    /// What clients of this node have from earlier leaders, or from this node when it led before, and have not settled;
    /// but for what is with `consumers`.
    earlier: RangeSet,
    /// What clients have acknowledged last: a leader that dies may not have heard of it.
    acked: RangeSet,
    /// What clients have settled while nobody could be told.
    late: Vec<leveret_cluster::wire::proxy::SettledRange>,
    /// Sessions that have ended while nobody could be told.
    ended: Vec<ProducerId>,
    /// Whether a client cancelled a consumer while no leader could be told.
    consumer_left: bool,
}

impl ProxyState {
    /// A client has got a message of the queue's leader.
    fn note_got(&mut self, position: Seq) {
        self.earlier.insert(position.0..position.0 + 1);
    }

    /// Forgets a consumer. What its client has of it stays with its channel.
    fn drop_consumer(&mut self, id: ConsumerId) {
        if let Some(consumer) = self.consumers.remove(&id) {
            let has = consumer.release_unacked();
            has.into_iter().for_each(|range| self.earlier.insert(row(range)));
        }
    }

    fn is_idle(&self) -> bool {
        self.producers.is_empty()
            && self.consumers.is_empty()
            && self.earlier.is_empty()
            && self.late.is_empty()
            && self.ended.is_empty()
    }
}

impl Remote {
    fn proxy(&self, queue: QueueId) -> Option<Arc<QueueProxy>> {
        self.proxies.read().get(&queue).cloned()
    }

    fn proxy_or_new(&self, queue: QueueId) -> Arc<QueueProxy> {
        if let Some(proxy) = self.proxy(queue) {
            return proxy;
        }
        let mut all = self.proxies.write();
        let new = || Arc::new(QueueProxy { id: queue, state: Mutex::default() });
        Arc::clone(all.entry(queue).or_insert_with(new))
    }

    fn all_proxies(&self) -> Vec<Arc<QueueProxy>> {
        self.proxies.read().values().cloned().collect()
    }

    /// What is known of the publishes to a queue that this node leads alone, for the log of its copies. Under the queue's lock.
    pub(crate) fn written_producers(&self, queue: QueueId) -> Vec<(ProducerId, u64)> {
        self.producers.written_producers(queue)
    }

    /// The log of a queue's copies ends: what it has of publishes in this reign stays known. Under the queue's lock.
    pub(crate) fn take_log_over(
        &self,
        queue: QueueId,
        reign: Epoch,
        log: Vec<(ProducerId, ProducerState)>,
    ) {
        self.producers.take_log_over(queue, reign, log);
    }

    /// Of what was taken from a queue that which clients of this node have.
    pub(crate) fn locally_unacked(&self, queue: QueueId, taken: Vec<SeqRange>) -> RangeSet {
        self.consumers.locally_unacked(queue, taken)
    }

    /// Forgets the remote consumers of a queue that is deleted or led elsewhere, and returns
    /// their nodes.
    fn forget_consumers(&self, queue: QueueId) -> BTreeSet<NodeId> {
        self.roll_calls.lock().forget(queue);
        self.purges.forget_queue(queue);
        self.consumers.forget_queue(queue)
    }

    /// Whether this node's frames reach another one.
    fn reaches(&self, node: NodeId) -> bool {
        self.linked.read().contains_key(&node)
    }

    /// Whether a node can be asked: frames go there, and answers come back. Each node connects to the other when it comes to
    /// it, so for a while they go one way only.
    fn is_linked(&self, node: NodeId) -> bool {
        self.reaches(node) && self.heard.read().contains(&node)
    }
}

impl Node {
    /// Whether an id is one of another node.
    pub(crate) fn is_foreign(&self, id: u64) -> bool {
        let home = node_of_id(id);
        home.0 != 0 && self.membership().is_none_or(|me| me.node != home)
    }

    /// Whether what somebody publishes to a queue is handed to its leader by session: if another node leads it, and if it has
    /// several copies or still has their log. So it is as long as anything of his is under way like that: nothing overtakes it.
    #[inline]
    pub(crate) fn uses_proxy(
        &self,
        cell: &QueueCell,
        publisher: Option<&Arc<ConnectionHandle>>,
    ) -> bool {
        self.membership().is_some_and(|me| {
            cell.replica.is_present() || self.uses_proxy_in_cluster(cell.id, me, publisher)
        })
    }

    fn uses_proxy_in_cluster(
        &self,
        queue: QueueId,
        me: Membership,
        publisher: Option<&Arc<ConnectionHandle>>,
    ) -> bool {
        let has_mirrors = || {
            let metadata = self.peers.metadata();
            metadata.queue(queue).is_some_and(|record| record.replicas.len() > 1)
        };
        self.leader_of(queue) != Leads::Here
            || has_mirrors()
            || self.has_unconfirmed(queue, me, publisher)
    }

    /// Whether something that was published by session is not settled: it may not be where it has to go.
    fn has_unconfirmed(
        &self,
        queue: QueueId,
        me: Membership,
        publisher: Option<&Arc<ConnectionHandle>>,
    ) -> bool {
        if publisher.is_some_and(|handle| handle.unconfirmed.is_empty()) {
            return false;
        }
        let Some(proxy) = self.remote.proxy(queue) else { return false };
        let state = proxy.state.lock();
        let known = state.producers.get(&producer_connection(me, publisher));
        known.is_some_and(|known| !known.is_done())
    }

    /// The name of the node that a queue is on, in the first place.
    fn home_node(&self, queue: QueueId) -> Arc<str> {
        let metadata = self.peers.metadata();
        let first = metadata.queue(queue).and_then(|record| record.replicas.first());
        let home = first.and_then(|replica| metadata.node(replica.node));
        home.map_or_else(|| Arc::from("nobody"), |node| Arc::clone(&node.name))
    }

    /// Whether this node leads a queue.
    #[inline]
    pub(crate) fn leads(&self, queue: QueueId) -> bool {
        self.membership().is_none() || self.leader_of(queue) == Leads::Here
    }

    /// A queue for somebody who is about to ask its leader: when another one leads, he begins again.
    fn proxy_for_request(&self, queue: QueueId) -> Arc<QueueProxy> {
        let proxy = self.remote.proxy_or_new(queue);
        proxy.state.lock().followed.get_or_insert_with(|| self.leader_and_epoch(queue));
        proxy
    }

    fn send_request(&self, leader: NodeId, ask: ProxyRequest) {
        self.send_frame(leader, Frame::Ask(self.epoch_of(asked::queue_of(&ask)), ask));
    }

    fn send_event(&self, node: NodeId, tell: ProxyEvent) {
        self.send_frame(node, Frame::Tell(tell));
    }
}

#[cfg(test)]
mod tests;
