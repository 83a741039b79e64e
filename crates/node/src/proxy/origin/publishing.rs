//! Sends the publishes of local clients to the queue's leader, and resends them after a failover.

use std::sync::Arc;

use leveret_cluster::ids::{NodeId, ProducerId};
use leveret_cluster::wire::proxy::ProxyRequest;
use leveret_engine::queue::Attempt;
use leveret_engine::{Block, ConnectionId, PublishBatch, QueueId, QueueKind, Timestamp};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::proxy::leader::LeaderProxy;
use crate::proxy::packing::pack;
use crate::proxy::producer::{Producer, PublishRun};
use crate::proxy::table::{ProxyState, ProxyTable, QueueProxy};
use crate::state::{
    ConnectionHandle, Leads, Membership, NodeState, Peers, ProducerKey, QueueCell, Resumed,
    Service, Turn, UnsentBlock, own_connection, producer_id,
};

/// The most producers that one call resumes. The frames for all peers wait meanwhile.
const RESUMED_PER_STEP: usize = 256;

/// Numbers the publishes of local clients and sends them to the queue's leader, in order.
pub(crate) struct PublishForwarder {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proxies: Arc<ProxyTable>,
    leader: Arc<LeaderProxy>,
    /// See [`Self::take_advanced`]. No other lock is taken under this one.
    advanced: Mutex<Vec<QueueId>>,
}

/// The result of one step of sending a proxy's waiting publishes.
enum NextSend {
    /// Nothing can be sent now.
    Done,
    /// The step is complete, and more publishes may be waiting.
    Sent,
    /// The caller must pass these runs to the local queue, outside the proxy's lock.
    Here(SmallVec<[PublishRun; 1]>),
}

/// Frees the threads that wait for a sender which panics. Its block stays unconfirmed.
struct ReleaseOnPanic<'a>(&'a QueueProxy);

impl Drop for ReleaseOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.state.lock().sending = None;
            self.0.sent.notify_all();
        }
    }
}

impl PublishForwarder {
    pub(super) fn new(
        state: &Arc<NodeState>,
        proxies: &Arc<ProxyTable>,
        leader: &Arc<LeaderProxy>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proxies: Arc::clone(proxies),
            leader: Arc::clone(leader),
            advanced: Mutex::default(),
        })
    }

    /// Numbers and retains a batch, and sends it as soon as it has a reachable leader and credit.
    /// Returns the queue's proxy, or `None` on a standalone node.
    pub(super) fn forward(
        &self,
        queue: QueueId,
        publisher: Option<&Arc<ConnectionHandle>>,
        incoming: PublishBatch,
        attempt: Attempt,
        turn: &mut Turn<'_>,
    ) -> Option<Arc<QueueProxy>> {
        let me = self.peers.membership()?;
        let connection = publisher.map_or_else(|| own_connection(me.node, attempt), |it| it.id);
        let proxy = self.proxies.get_for_request(queue);
        {
            let mut state = proxy.state.lock();
            let state = &mut *state;
            let producer = producer_id(me, connection, attempt);
            let existing = state.producers.entry(connection).or_insert_with(|| {
                if let Some(handle) = publisher {
                    handle.note_proxied(queue);
                }
                self.proxies.numbers().begin(queue, Producer::new(producer, publisher.cloned()))
            });
            existing.push(incoming, self.state.memory(), turn.now);
            state.note_unsent(connection);
        }
        self.send_waiting(&proxy, turn);
        Some(proxy)
    }

    /// Returns the unconfirmed bytes that this node itself has published to a queue.
    pub(crate) fn own_backlog(&self, queue: QueueId) -> usize {
        let found = self.peers.membership().and_then(|me| Some((me, self.proxies.get(queue)?)));
        let Some((me, proxy)) = found else { return 0 };
        own_producers(&proxy.state.lock(), me).map(Producer::bytes).sum()
    }

    /// Returns the number of clients' publishes that wait to be sent, unless for a majority.
    pub(crate) fn n_unsent(&self) -> u64 {
        let mut n = 0;
        for proxy in self.proxies.all() {
            if self.peers.service(proxy.id) != Service::NoMajority {
                let state = proxy.state.lock();
                let of_clients = state.producers.values().filter(|it| it.is_of_client());
                n += of_clients.map(Producer::n_unsent).sum::<u64>();
            }
        }
        n
    }

    /// Returns whether a publish that this node had received by `time` is unconfirmed.
    pub(crate) fn has_unconfirmed_from(&self, queue: QueueId, time: Timestamp) -> bool {
        let Some(proxy) = self.proxies.get(queue) else { return false };
        let state = proxy.state.lock();
        state.producers.values().filter_map(Producer::oldest_unconfirmed_at).any(|at| at <= time)
    }

    /// Sends a proxy's waiting publishes to the leader, in order.
    pub(super) fn send_waiting(&self, proxy: &QueueProxy, turn: &mut Turn<'_>) {
        let mut is_sender = false;
        loop {
            let step = self.next_step(proxy, is_sender, turn.now);
            // Each step clears `sending`, which another thread may set before the next one.
            is_sender = matches!(step, NextSend::Here(_));
            match step {
                NextSend::Done => return,
                NextSend::Sent => {}
                NextSend::Here(runs) => {
                    let _guard = ReleaseOnPanic(proxy);
                    for run in runs {
                        let mut block = Block::new();
                        block.append_from(&run.block, run.records);
                        let numbers = (run.after, run.first);
                        // A turn that applies a Raft entry has that entry's time, which can precede
                        // the publish. Its TTL or delay must not start then.
                        let now = turn.now.max(run.published_at);
                        self.leader.publishes().receive_publishes(
                            None,
                            proxy.id,
                            run.producer,
                            numbers,
                            (block, now),
                            turn,
                        );
                    }
                }
            }
        }
    }

    /// Sends or returns the next waiting block. `is_sender` means that the caller has set
    /// `sending`, and so is the one thread that may publish to the local queue.
    fn next_step(&self, proxy: &QueueProxy, is_sender: bool, now: Timestamp) -> NextSend {
        let mut state = proxy.state.lock();
        let state = &mut *state;
        debug_assert!(!is_sender || state.sending.is_some(), "only the sender clears `sending`");
        if state.sending.is_some() && !is_sender {
            return NextSend::Done;
        }
        if state.sending.take().is_some() {
            proxy.sent.notify_all();
        }
        if std::mem::take(&mut state.has_waiting_request) {
            self.advanced.lock().push(proxy.id);
            self.peers.send_queues().wake();
        }
        let leader = self.peers.leader_of(proxy.id);
        let remote_leader = match leader {
            Leads::Here => None,
            Leads::There(node) if self.peers.is_reachable(node) => Some(node),
            _ => return NextSend::Done,
        };
        let Some(connection) = state.waiting.front().copied() else { return NextSend::Done };
        if !self.peers.has_majority(proxy.id) {
            // Publishes wait here, where a timeout can still drop them, not in the leader's log.
            state.note_held_up();
            return NextSend::Done;
        }
        let Some(publisher) = state.producers.get_mut(&connection) else {
            state.waiting.pop_front();
            return NextSend::Sent;
        };
        let key = ProducerKey { connection, queue: proxy.id };
        if !self.take_credit(key, leader, publisher, false, now) {
            state.waiting.pop_front();
            return NextSend::Sent;
        }
        let bytes = publisher.next_unsent_bytes();
        if let Some(node) = remote_leader
            && !self.peers.send_queues().admits_publishes(node, proxy.id, bytes)
        {
            // Another connection goes first when the peer connection has room.
            state.waiting.rotate_left(1);
            return NextSend::Done;
        }
        let runs = publisher.take_unsent();
        if !publisher.has_more() {
            state.waiting.pop_front();
        }
        let Some(node) = remote_leader else {
            state.sending = Some(connection);
            return NextSend::Here(runs);
        };
        self.send_runs(node, proxy.id, runs);
        NextSend::Sent
    }

    /// Returns whether a producer's next block has the credit that it needs.
    fn take_credit(
        &self,
        key: ProducerKey,
        leader: Leads,
        producer: &mut Producer,
        mut has_left_line: bool,
        now: Timestamp,
    ) -> bool {
        let credit = self.state.memory_credit();
        if producer.renew_huge(self.state.memory()) {
            credit.set_awaits_huge_turn(true);
            // Its place in line was that of another block.
            credit.forget(key);
            has_left_line = false;
        }
        let Some(block) = producer.next_needing_credit() else { return true };
        let block = UnsentBlock { is_urgent: block.is_urgent || has_left_line, ..block };
        let leader = match leader {
            Leads::There(node) => node,
            Leads::Here | Leads::Nobody => self.peers.me(),
        };
        let has_credit = credit.take(key, leader, block, now);
        if has_credit {
            producer.note_credit();
        }
        has_credit
    }

    fn send_runs(&self, leader: NodeId, queue: QueueId, runs: SmallVec<[PublishRun; 1]>) {
        for PublishRun { producer: session, after, first, block, records, .. } in runs {
            let block = pack(&block, records);
            self.peers.send_request(
                leader,
                ProxyRequest::Publish { queue, session, after, first, block },
            );
        }
    }

    /// Resumes sending after backpressure on the connection to the queue's leader.
    pub(crate) fn resume_publishes(&self, queue: QueueId, turn: &mut Turn<'_>) {
        if let Some(proxy) = self.proxies.get(queue) {
            self.send_waiting(&proxy, turn);
        }
    }

    /// Resumes the publishes that have waited for memory on their queue's replicas.
    pub(crate) fn resume_with_credit(&self, now: Timestamp) {
        let credit = self.state.memory_credit();
        for _ in 0..RESUMED_PER_STEP {
            let Some(Resumed { producer: key, has_turn }) = credit.next_producer(now) else {
                return;
            };
            let Some(proxy) = self.proxies.get(key.queue) else {
                credit.forget(key);
                continue;
            };
            let mut state = proxy.state.lock();
            let Some(producer) =
                state.producers.get_mut(&key.connection).filter(|it| it.has_more())
            else {
                credit.forget(key);
                continue;
            };
            let leader = self.peers.leader_of(key.queue);
            if !self.take_credit(key, leader, producer, has_turn, now) {
                continue;
            }
            state.note_unsent(key.connection);
            drop(state);
            let mut turn = Turn::new(now);
            self.send_waiting(&proxy, &mut turn);
            self.state.finish(&mut turn);
        }
        credit.wake();
    }

    /// Returns whether a client has publishes that its request would overtake.
    pub(crate) fn has_waiting(&self, queue: QueueId, client: ConnectionId) -> bool {
        self.proxies
            .get(queue)
            .is_some_and(|it| it.state.lock().has_waiting_before(client, u64::MAX))
    }

    /// Returns whether a client's publishes to an available queue have yet to be sent.
    pub(crate) fn holds_back(&self, client: &ConnectionHandle) -> bool {
        let waits = |id| self.has_waiting(id, client.id) && self.peers.service(id) == Service::Full;
        !client.unconfirmed.is_empty() && client.proxied().into_iter().any(waits)
    }

    /// Takes the queues that may have been sent the publishes for which a request waits.
    pub(super) fn take_advanced(&self) -> Vec<QueueId> {
        std::mem::take(&mut *self.advanced.lock())
    }

    /// Sends a closed client's publishes without credit, so that they precede its successor's.
    /// It blocks while another thread is passing them to the local queue.
    fn send_at_once(&self, queue: QueueId, client: ConnectionId, turn: &mut Turn<'_>) {
        let Some(proxy) = self.proxies.get(queue) else { return };
        let mut state = proxy.state.lock();
        let Some(producer) = state.producers.get_mut(&client) else { return };
        producer.make_urgent();
        if state.sending.is_some() {
            // This thread will wait, and should not do so for the publishes of others.
            state.waiting.retain(|connection| *connection != client);
            state.waiting.push_front(client);
        }
        state.note_unsent(client);
        drop(state);
        self.send_waiting(&proxy, turn);
        // Another thread may be the sender. It needs only the locks that this one would have taken.
        proxy.sent.wait_while(&mut proxy.state.lock(), |state| {
            let has_more = || state.producers.get(&client).is_some_and(Producer::has_more);
            state.sending.is_some_and(|connection| connection == client || has_more())
        });
    }

    /// Sends a connection's waiting publishes past the peer connection's budget, as far as they get
    /// credit.
    pub(super) fn flush_publishes(
        &self,
        (leader, queue): (NodeId, QueueId),
        state: &mut ProxyState,
        connection: ConnectionId,
        now: Timestamp,
    ) {
        let Some(publisher) = state.producers.get_mut(&connection) else { return };
        let key = ProducerKey { connection, queue };
        while publisher.has_more()
            && self.take_credit(key, Leads::There(leader), publisher, false, now)
        {
            self.send_runs(leader, queue, publisher.take_unsent());
        }
    }

    /// Notifies the leader that a producer has ended and has no unconfirmed publishes. Buffers that
    /// while no leader is reachable.
    pub(crate) fn end_producer_at_leader(
        &self,
        queue: QueueId,
        producer: ProducerId,
        turn: &mut Turn<'_>,
    ) {
        match self.peers.leader_of(queue) {
            Leads::Here => self.leader.publishes().end_producer(queue, producer, turn),
            Leads::There(leader) if self.peers.is_reachable(leader) => {
                self.peers
                    .send_request(leader, ProxyRequest::EndSession { queue, session: producer });
            }
            _ => {
                self.proxies.get_or_create(queue).state.lock().note_ended(producer);
            }
        }
    }

    /// Notifies the current leader of the producers that ended while no leader was reachable.
    pub(super) fn flush_ended_producers(
        &self,
        queue: QueueId,
        ended: Vec<ProducerId>,
        turn: &mut Turn<'_>,
    ) {
        for producer in ended {
            self.end_producer_at_leader(queue, producer, turn);
        }
    }

    /// Ends the producers of a closed connection, each once its publishes are confirmed.
    pub(crate) fn end_producers_of(&self, handle: &ConnectionHandle, now: Timestamp) {
        if self.peers.membership().is_none() {
            return;
        }
        let mut turn = Turn::new(now);
        for queue in handle.proxied() {
            let Some(proxy) = self.proxies.get(queue) else { continue };
            let is_stream =
                self.state.queue_meta(queue).is_some_and(|it| it.kind == QueueKind::Stream);
            if is_stream {
                self.send_at_once(queue, handle.id, &mut turn);
            }
            let (done, has_renewed_huge) = {
                let mut state = proxy.state.lock();
                if is_stream
                    && let Leads::There(leader) = self.peers.leader_of(queue)
                    && self.peers.is_reachable(leader)
                    && self.peers.has_majority(queue)
                {
                    self.flush_publishes((leader, queue), &mut state, handle.id, now);
                }
                let Some(publisher) = state.producers.get_mut(&handle.id) else { continue };
                publisher.ended = true;
                if is_stream {
                    publisher.abandon_sequenced();
                }
                let has_renewed_huge = publisher.has_renewed_huge();
                let done = publisher.is_done().then_some(publisher.id);
                if done.is_some() {
                    state.producers.remove(&handle.id);
                }
                (done, has_renewed_huge)
            };
            if has_renewed_huge {
                self.send_at_once(queue, handle.id, &mut turn);
            }
            if let Some(producer) = done {
                self.end_producer_at_leader(queue, producer, &mut turn);
            }
        }
        self.state.finish(&mut turn);
    }

    /// Returns whether a publish must go through the proxy: if another node leads the queue, or the
    /// queue has several replicas or still has their log. It also must while the publisher has
    /// unconfirmed proxied publishes, so that it does not overtake them.
    #[inline]
    pub(crate) fn uses_proxy(
        &self,
        cell: &QueueCell,
        publisher: Option<&Arc<ConnectionHandle>>,
    ) -> bool {
        self.peers.membership().is_some_and(|me| {
            cell.replica.is_present() || self.uses_proxy_in_cluster(cell.id, me, publisher)
        })
    }

    fn uses_proxy_in_cluster(
        &self,
        queue: QueueId,
        me: Membership,
        publisher: Option<&Arc<ConnectionHandle>>,
    ) -> bool {
        let is_replicated = || {
            let metadata = self.peers.metadata();
            metadata.queue(queue).is_some_and(|record| record.replicas.len() > 1)
        };
        self.peers.leader_of(queue) != Leads::Here
            || is_replicated()
            || self.has_unconfirmed(queue, me, publisher)
    }

    /// Returns whether the publisher has unconfirmed proxied publishes, which may not have reached
    /// the queue yet.
    fn has_unconfirmed(
        &self,
        queue: QueueId,
        me: Membership,
        publisher: Option<&Arc<ConnectionHandle>>,
    ) -> bool {
        if publisher.is_some_and(|handle| handle.unconfirmed.is_empty()) {
            return false;
        }
        let Some(proxy) = self.proxies.get(queue) else { return false };
        let state = proxy.state.lock();
        match publisher {
            Some(handle) => state.producers.get(&handle.id).is_some_and(|it| !it.is_done()),
            None => own_producers(&state, me).any(|it| !it.is_done()),
        }
    }

    /// Resends a connection's unconfirmed publishes after the leader has reported a gap.
    pub(super) fn resend_publishes(
        &self,
        queue: QueueId,
        connection: ConnectionId,
        turn: &mut Turn<'_>,
    ) {
        let Some(proxy) = self.proxies.get(queue) else { return };
        proxy.state.lock().rewind(connection);
        self.send_waiting(&proxy, turn);
    }
}

/// Returns the producers of the messages that this node itself publishes.
fn own_producers(state: &ProxyState, me: Membership) -> impl Iterator<Item = &Producer> {
    let connections = [Attempt::Final, Attempt::Retried].map(|it| own_connection(me.node, it));
    connections.into_iter().filter_map(|connection| state.producers.get(&connection))
}
