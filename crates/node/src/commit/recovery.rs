//! Restores the queues from the store at startup, before the first client connects.

use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::replication::WriteTicket;
use leveret_cluster::replication::stored::LogWrite;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{QueueId, SeqRange, Timestamp};
use leveret_store::MessageStore;

use super::checkpoints::Checkpointer;
use super::loads::ChunkLoader;
use super::scan::{RecoveryError, StoredQueue, scan_store};
use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::proxy::LeaderProxy;
use crate::remote::RemoteClients;
use crate::replication::ReplicaManager;
use crate::state::{
    ExchangeCell, IdMap, NodeState, Peers, QueueCell, ReplicaWrite, Turn, log_mode,
};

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

/// What was delivered before of the messages in queues that are kept. Queues that are not named have none such.
pub type Delivered = Vec<(QueueId, Vec<SeqRange>)>;

/// What a recovery found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Queues with something on disk.
    pub queues: usize,
    /// Messages in them.
    pub messages: u64,
    /// Group commits that were replayed.
    pub records: u64,
    /// Queues on disk that no longer exist: what is left of them goes.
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

    /// Gives exchanges the recent messages back that they have in queues of their own. To be called once, when those have
    /// come back.
    fn restore_histories(&self, store: &dyn MessageStore, now: Timestamp) {
        if self.peers.membership().is_some() {
            return;
        }
        for (exchange, queue) in self.stored_histories() {
            self.load_ready(&queue, store, now);
            let messages = queue.queue.lock().ready_messages();
            if let Some(history) = exchange.state.lock().history_mut() {
                history.restore(&messages, now);
            }
        }
    }

    /// The exchanges that store their recent messages, and where.
    fn stored_histories(&self) -> Vec<(Arc<ExchangeCell>, Arc<QueueCell>)> {
        let topology = self.state.topology().read();
        let exchanges = self.state.exchanges().all();
        let stored = exchanges.iter().filter_map(|cell| {
            let (vhost, name) = &cell.name;
            let exchange = topology.vhost(vhost)?.exchange(name)?;
            let own = exchange.backing_queue().filter(|_| !exchange.kind.delays())?;
            Some((Arc::clone(cell), self.state.queues().get(topology.queue(vhost, &own)?.id)?))
        });
        stored.collect()
    }

    /// Brings all of a queue into memory. What cannot be read is left to whoever reads the store later on, and says so.
    fn load_ready(&self, queue: &Arc<QueueCell>, store: &dyn MessageStore, now: Timestamp) {
        let mut turn = Turn::new(now);
        self.executor.with_queue(queue, &mut turn, |queue, fx| queue.load_ready(fx));
        self.dispatcher.finish(&mut turn);
        while let Some(load) = self.loader.next_load(Waker::noop()) {
            match store.read_chunk(&load.key) {
                Ok(bytes) => _ = self.loader.loaded(load, Some(&bytes), now),
                Err(_) => return self.state.journal().loads().put_back(load),
            }
        }
    }

    /// What was delivered before, for [`Self::recover`] after a start that follows. To be called when all clients were told to
    /// go and all is on disk. `None` if some still consume.
    #[must_use]
    pub(crate) fn delivered_before(&self) -> Option<Delivered> {
        let mut all = Delivered::new();
        for cell in self.state.queues().all().into_iter().filter(|cell| cell.persistence.is_some())
        {
            let ranges = cell.queue.lock().delivered_ranges()?;
            if !ranges.is_empty() {
                all.push((cell.id, ranges));
            }
        }
        Some(all)
    }

    /// Fills the queues of the topology with what `store` holds of them. To be called once, before anything else
    /// happens to the queues. Unless it is known what was `delivered` before, all is taken for that.
    ///
    /// # Errors
    /// When the store cannot be read, or is not of this version.
    pub(crate) fn recover(
        &self,
        store: &dyn MessageStore,
        delivered: Option<Delivered>,
        now: Timestamp,
    ) -> Result<Recovered, RecoveryError> {
        let mut delivered = delivered.map(IdMap::from_iter);
        let find = |slot, id| {
            let cell = self.state.queues().get(id).filter(|cell| cell.persistence.is_some())?;
            cell.journal.set_slot(slot);
            Some(cell)
        };
        let mut report = Recovered::default();
        let scan = scan_store(store, &find, &mut |gcn, bytes, queues| {
            report.records += 1;
            self.checkpoints.window().add(gcn, bytes, queues);
        })?;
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
            let (cell, producers) = (Arc::clone(&found.cell), std::mem::take(&mut found.producers));
            let of_queue =
                delivered.as_mut().map(|all| all.remove(&found.cell.id).unwrap_or_default());
            report.messages += self.recover_queue(found, of_queue, &mut turn)?;
            self.remote.positions().restore_positions(&cell, producers);
        }
        // Only now: what has expired may be dead-lettered into any of the others.
        self.dispatcher.finish(&mut turn);
        self.restore_histories(store, now);
        self.follow_all(now);
        Ok(report)
    }

    /// Makes a queue again; says how many messages are in it.
    fn recover_queue(
        &self,
        mut found: StoredQueue,
        delivered: Option<Vec<SeqRange>>,
        turn: &mut Turn<'_>,
    ) -> Result<u64, RecoveryError> {
        let (cell, now) = (Arc::clone(&found.cell), turn.now);
        let was_copy = found.replica.is_some();
        let logged = std::mem::take(&mut found.logged);
        let (mut recovery, driver) = found.finish(self.peers.membership().is_none())?;
        if let Some(driver) = driver {
            // Another node may have led the queue since, and delivered.
            return Ok(self.replicas.assignments().restore_replica(&cell, recovery, driver, turn));
        }
        if let Some(delivered) = delivered {
            recovery.set_delivered(delivered);
        }
        let log = log_mode(cell.persistence, recovery.next_op());
        if was_copy {
            let end = (OpIndex(recovery.next_op().0 - 1), WriteTicket::default());
            self.state.journal().append_replica(
                &cell,
                vec![ReplicaWrite::Log(LogWrite::Ends)],
                end,
            );
        }
        Ok(self.executor.with_queue(&cell, turn, |queue, fx| {
            queue.recover(recovery, log, now, fx);
            if !was_copy {
                logged.iter().for_each(|(block, gcn)| queue.note_logged_chunk(block, gcn.0));
            }
            queue.counts().ready
        }))
    }

    /// The queues are as they were found on disk: what is agreed on of them is acted on.
    fn follow_all(&self, now: Timestamp) {
        if self.peers.membership().is_none() {
            return;
        }
        let mut queues: Vec<_> = self.state.queues().all().iter().map(|cell| cell.id).collect();
        queues.sort_unstable();
        for queue in queues {
            self.leader.roll_call().call_roll_if_elected(queue, now);
            self.replicas.assignments().follow_queue(queue, now);
        }
    }
}
