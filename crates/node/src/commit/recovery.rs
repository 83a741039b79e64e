//! Restores the queues from the store at startup, before the first client connects.
//!
//! Each queue is rebuilt from its checkpoint, its chunk index and the commit records in the window.
//! Slots that belong to no queue are deleted or quarantined.

use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::replication::WriteTicket;
use leveret_cluster::replication::stored::LogWrite;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{Block, QueueId, SeqRange, Timestamp};
use leveret_store::MessageStore;

use super::checkpoints::Checkpointer;
use super::loads::ChunkLoader;
use super::scan::{RecoveryError, StoredQueue, scan_store};
use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::proxy::LeaderProxy;
use crate::remote::RemoteClients;
use crate::replication::ReplicaManager;
use crate::state::{ExchangeCell, IdMap, NodeState, Peers, QueueCell, ReplicaWrite, Turn};

/// Recovers the queues at startup.
pub(crate) struct QueueRecovery {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    remote: Arc<RemoteClients>,
    executor: Arc<QueueExecutor>,
    replicas: Arc<ReplicaManager>,
    leader: Arc<LeaderProxy>,
    dispatcher: Arc<Dispatcher>,
    checkpoints: Arc<Checkpointer>,
    loader: Arc<ChunkLoader>,
}

/// The messages of each durable queue that were delivered before a clean shutdown. Queues without
/// such messages are omitted.
pub type Delivered = Vec<(QueueId, Vec<SeqRange>)>;

/// A summary of a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The number of queues with stored data.
    pub queues: usize,
    /// The number of messages in those queues.
    pub messages: u64,
    /// The number of commit records replayed.
    pub records: u64,
    /// The number of stored queues that no longer exist. Their data is deleted.
    pub forgotten: usize,
    /// Always empty: data that cannot be decoded ends the recovery with a [`RecoveryError`].
    pub unreadable: Vec<String>,
}

impl QueueRecovery {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(super) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        replicas: &Arc<ReplicaManager>,
        leader: &Arc<LeaderProxy>,
        dispatcher: &Arc<Dispatcher>,
        checkpoints: &Arc<Checkpointer>,
        loader: &Arc<ChunkLoader>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
            replicas: Arc::clone(replicas),
            leader: Arc::clone(leader),
            dispatcher: Arc::clone(dispatcher),
            checkpoints: Arc::clone(checkpoints),
            loader: Arc::clone(loader),
        })
    }

    /// Restores recent-history exchanges from their backing queues. Call it once, after those
    /// queues are recovered.
    fn restore_histories(&self, store: &dyn MessageStore, now: Timestamp) {
        if self.peers.membership().is_some() {
            return;
        }
        for (exchange, queue) in self.stored_histories() {
            let stored_bytes = queue.queue.lock().counts().ready_bytes;
            self.state.exchanges().fit_histories(stored_bytes as usize);
            self.load_ready(&queue, store, now);
            restore_history(&exchange, &queue, now);
            // Paging begins later, and the queues of all histories may exceed the memory.
            queue.queue.lock().evict_stored(usize::MAX);
        }
    }

    /// Returns the recent-history exchanges that have a backing queue, each with that queue.
    fn stored_histories(&self) -> Vec<(Arc<ExchangeCell>, Arc<QueueCell>)> {
        let topology = self.state.topology().read();
        let exchanges = self.state.exchanges().all();
        let stored = exchanges.iter().filter_map(|cell| {
            let (vhost, name) = &cell.name;
            let exchange = topology.vhost(vhost)?.exchange(name)?;
            if exchange.kind.delays() {
                return None;
            }
            let own = exchange.backing_queue()?;
            Some((Arc::clone(cell), self.state.queues().get(topology.queue(vhost, &own)?.id)?))
        });
        stored.collect()
    }

    /// Loads a queue's ready messages into memory. It stops at an unreadable chunk, which the
    /// store's reader later retries and reports.
    fn load_ready(&self, queue: &Arc<QueueCell>, store: &dyn MessageStore, now: Timestamp) {
        let mut turn = Turn::new(now);
        self.executor.with_queue(queue, &mut turn, |queue, fx| queue.log_mut().load_ready(fx));
        self.dispatcher.finish(&mut turn);
        while let Some(load) = self.loader.next_load(Waker::noop()) {
            match store.read_chunk(&load.key) {
                Ok(bytes) => self.loader.finish_load(&load, Ok(bytes), now),
                Err(_) => return self.state.journal().loads().put_back(load),
            }
        }
    }

    /// Returns the delivered messages, for [`Self::recover`] at the next start, or `None` if
    /// consumers remain. Call it after all clients are closed and all writes are fsynced.
    #[must_use]
    pub(crate) fn delivered_before(&self) -> Option<Delivered> {
        let mut all = Delivered::new();
        // Clients of other nodes may still consume from transient queues, which need no entry.
        let is_stored = |cell: &Arc<QueueCell>| cell.is_stored() && !cell.id.is_transient();
        for cell in self.state.queues().all().into_iter().filter(is_stored) {
            let queue = cell.queue.lock();
            // A stream marks no delivery, and the node itself still reads the MQTT store.
            if queue.is_stream() {
                continue;
            }
            let ranges = queue.delivered_ranges()?;
            if !ranges.is_empty() {
                all.push((cell.id, ranges));
            }
        }
        Some(all)
    }

    /// Fills the topology's queues from `store`. Call it once, before the queues are used. Without
    /// `delivered`, every message is marked as redelivered.
    ///
    /// # Errors
    /// Fails if the store cannot be read or has an unknown format.
    pub(crate) fn recover(
        &self,
        store: &dyn MessageStore,
        delivered: Option<Delivered>,
        now: Timestamp,
    ) -> Result<Recovered, RecoveryError> {
        let mut delivered = delivered.map(IdMap::from_iter);
        let find = |slot, id| {
            let cell = self.state.queues().get(id).filter(|cell| cell.is_stored())?;
            cell.journal.set_slot(slot);
            Some(cell)
        };
        let mut report = Recovered::default();
        let scan = scan_store(
            store,
            self.state.peers().queue_format(),
            self.state.memory(),
            &find,
            &mut |gcn, bytes, queues| {
                report.records += 1;
                self.checkpoints.window().add(gcn, bytes, queues);
            },
        )?;
        for &(slot, id) in &scan.unclaimed {
            match id.filter(|id| self.state.topology().read().is_future_queue_id(*id)) {
                Some(id) => self.state.journal().quarantine_undeclared(slot, id),
                None => report.forgotten += 1,
            }
        }
        self.state.journal().drop_slots(scan.unclaimed.iter().map(|(slot, _)| *slot).collect());
        report.queues = scan.queues.len();
        let mut turn = Turn::new(now);
        for mut found in scan.queues.into_values() {
            let cell = Arc::clone(&found.cell);
            let producers = std::mem::take(&mut found.producers);
            let of_queue =
                delivered.as_mut().map(|all| all.remove(&found.cell.id).unwrap_or_default());
            report.messages += self.recover_queue(found, of_queue, &mut turn)?;
            self.remote.positions().restore_positions(&cell, producers);
        }
        // Only after all queues are recovered, because expired messages can be dead-lettered to
        // any.
        self.dispatcher.finish(&mut turn);
        self.restore_histories(store, now);
        self.apply_assignments(now);
        Ok(report)
    }

    /// Recovers one queue and returns its message count.
    fn recover_queue(
        &self,
        mut found: StoredQueue,
        delivered: Option<Vec<SeqRange>>,
        turn: &mut Turn<'_>,
    ) -> Result<u64, RecoveryError> {
        let cell = Arc::clone(&found.cell);
        let now = turn.now;
        let was_replica = found.replica.is_some();
        let logged = std::mem::take(&mut found.logged);
        let (mut recovery, driver) = found.finish(self.peers.membership().is_none())?;
        if let Some((driver, me)) = driver.zip(self.peers.membership()) {
            // `delivered` does not apply, because another leader may have delivered since.
            return Ok(self
                .replicas
                .assignments()
                .restore_replica(&cell, me, recovery, driver, turn));
        }
        // Nor does it to a former replica: a follower does not know what its leader has delivered.
        if !was_replica && let Some(delivered) = delivered {
            recovery.set_delivered(delivered);
        }
        if was_replica {
            // A standalone broker has opened the data of a cluster member.
            let end = (OpIndex(recovery.next_op().0 - 1), WriteTicket::default());
            self.state.journal().append_replica(
                &cell,
                vec![ReplicaWrite::Log(LogWrite::Ends)],
                end,
            );
        }
        Ok(self.executor.with_queue(&cell, turn, |queue, fx| {
            let log = cell.log_mode(queue.settings().kind(), recovery.next_op());
            queue.recover(recovery, log, now, fx);
            if !was_replica {
                logged
                    .iter()
                    .for_each(|(block, gcn)| queue.log_mut().note_logged_chunk(block, gcn.0));
            }
            queue.counts().ready
        }))
    }

    /// Applies the current assignments to the recovered queues.
    fn apply_assignments(&self, now: Timestamp) {
        if self.peers.membership().is_none() {
            return;
        }
        let mut queues: Vec<_> = self.state.queues().all().iter().map(|cell| cell.id).collect();
        queues.sort_unstable();
        for queue in queues {
            self.leader.roll_call().start_roll_call_if_elected(queue, now);
            self.replicas.assignments().follow_queue(queue, now);
        }
    }
}

/// Gives an exchange the loaded messages of its backing queue. They go one by one, because a third
/// copy of the whole history may not fit in memory.
fn restore_history(exchange: &ExchangeCell, queue: &QueueCell, now: Timestamp) {
    let ranges: Vec<_> = queue.queue.lock().log().live_ranges().flat_map(|it| it.1).collect();
    let mut message = Block::new();
    for range in ranges {
        for position in (0..range.n).map(|n| range.first.plus(n.into())) {
            message.clear();
            if let Some(record) = queue.queue.lock().log().record_at(position) {
                message.push_with(&record.to_new(), record.sections());
            }
            exchange.change(|state| state.history_mut().map(|it| it.restore(&message, now)));
        }
    }
}
