//! The state that is agreed on, wherever it is: here while the log is read again, and the node's own from then on. It is
//! in memory; the snapshot and the log after it make it again.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use leveret_engine::{Timestamp, TopologyConfig};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::level::LocalLevel;
use super::types::RaftDataError;
use super::watermarks::LogWatermarks;
use crate::consensus::StateMachine;
use crate::consensus::encoding::{self, Batch, BatchId};
use crate::consensus::state::{ApplyResult, MetadataEntry, RaftState, StateSnapshot};
use crate::ids::NodeId;
use crate::metadata::{ClusterCommand, FeatureLevel, Metadata};

/// Bytes of log after which a snapshot is made at the earliest. Reading as much again takes less than
/// 100 ms; a snapshot of a large topology waits for as many bytes as the last one had, so that making them
/// never costs more than writing the log.
const SNAPSHOT_AFTER_BYTES: u64 = 4 << 20;

/// What openraft's state machine and the rest of this folder share.
pub(super) struct Shared {
    config: TopologyConfig,
    /// This node, and which start of its process this is.
    me: (u64, u64),
    /// Batches that were proposed here.
    proposed: AtomicU64,
    target: Mutex<Target>,
    /// Told when there is somebody to apply changes again.
    attached: Notify,
    /// The last batch of each node that was applied.
    applied: Mutex<BTreeMap<u64, BatchId>>,
    /// The last batch of all, as an entry of the log.
    upto: AtomicU64,
    /// Who waits for what comes of the batch that was proposed here last.
    waiter: Mutex<Option<(BatchId, oneshot::Sender<Vec<ApplyResult>>)>>,
    /// The last entry of any kind that was applied.
    last_entry: AtomicU64,
    /// How long a node may be silent before this one, as the Raft leader, fences it; 0 is the default.
    pub(super) node_timeout_ms: AtomicU64,
    /// The time of the last change that was applied, in ms.
    last_at: AtomicU64,
    /// Whether any command has ever been agreed on.
    has_applied_batch: AtomicBool,
    /// Nodes that were fenced while a lease of theirs may have run, and when that was applied here.
    fenced: Mutex<BTreeMap<NodeId, Instant>>,
    /// Bytes of log since the newest snapshot.
    log_bytes: AtomicU64,
    snapshot_bytes: AtomicU64,
    /// The last batch that was more than notes of how far nodes have the log.
    changed_upto: AtomicU64,
    /// How far nodes have had the log.
    pub(super) watermarks: Arc<LogWatermarks>,
    /// The feature level that this process allows.
    pub(super) level: LocalLevel,
    /// Why this node cannot follow the log any further, once that is so.
    failure: watch::Sender<Option<String>>,
}

/// Where changes are applied.
enum Target {
    /// While the log is read again.
    Replaying(Box<RaftState>),
    /// Between the two.
    Unattached,
    Machine(Weak<dyn StateMachine>),
    /// The node has ended before it was there.
    Closed,
}

/// What is asked of a machine that cannot do it.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApplyError {
    #[error("there is no topology to apply commands to")]
    Unattached,
    #[error("applying a command has panicked")]
    Panicked,
}

impl Shared {
    /// `me` is this node and `start` counts the starts of its process.
    pub(super) fn new(config: TopologyConfig, me: u64, start: u64) -> Self {
        let reading = RaftState::new(config.clone());
        Self {
            config,
            me: (me, start),
            proposed: AtomicU64::new(0),
            target: Mutex::new(Target::Replaying(Box::new(reading))),
            attached: Notify::new(),
            applied: Mutex::default(),
            upto: AtomicU64::new(0),
            waiter: Mutex::default(),
            last_entry: AtomicU64::new(0),
            node_timeout_ms: AtomicU64::new(0),
            last_at: AtomicU64::new(0),
            has_applied_batch: AtomicBool::new(false),
            fenced: Mutex::default(),
            log_bytes: AtomicU64::new(0),
            snapshot_bytes: AtomicU64::new(0),
            changed_upto: AtomicU64::new(0),
            watermarks: Arc::default(),
            level: LocalLevel::default(),
            failure: watch::Sender::new(None),
        }
    }

    /// Stops the start or the node, because it cannot use an entry or a snapshot from the Raft leader.
    pub(super) fn fail(&self, error: &RaftDataError) {
        let reason = format!("this node cannot follow the Raft leader: {error}");
        self.failure.send_replace(Some(reason));
    }

    /// Waits for [`Shared::fail`], and returns the reason.
    pub(super) async fn failure(&self) -> String {
        let mut failure = self.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// The feature level that is applied here, while the state is available.
    pub(super) fn feature_level(&self) -> Option<FeatureLevel> {
        self.with_metadata(Metadata::feature_level)
    }

    pub(super) fn config(&self) -> &TopologyConfig {
        &self.config
    }

    /// The state that the log has made, once it is read. It is given away; nothing is applied until somebody is attached.
    pub(super) fn take_state(&self) -> Option<RaftState> {
        let mut target = self.target.lock();
        match std::mem::replace(&mut *target, Target::Unattached) {
            Target::Replaying(state) => Some(*state),
            other => {
                *target = other;
                None
            }
        }
    }

    /// Names who applies changes from now on.
    pub(super) fn attach(&self, machine: Weak<dyn StateMachine>) {
        self.report_position(machine.upgrade());
        *self.target.lock() = Target::Machine(machine);
        self.attached.notify_waiters();
    }

    /// The log is applied up to and including the entry `index`.
    pub(super) fn entry_applied(&self, index: u64) {
        self.last_entry.store(index, Ordering::Relaxed);
        self.report_position(self.machine());
    }

    fn report_position(&self, machine: Option<Arc<dyn StateMachine>>) {
        if let Some(machine) = machine {
            let now = Timestamp(self.last_at.load(Ordering::Relaxed));
            machine.entry_applied(self.last_entry.load(Ordering::Relaxed), now);
        }
    }

    /// Nobody will be attached any more: what waits for that goes on without.
    pub(super) fn detach(&self) {
        let mut target = self.target.lock();
        if matches!(*target, Target::Unattached) {
            *target = Target::Closed;
        }
        drop(target);
        self.attached.notify_waiters();
    }

    /// Waits while the state is on its way from here to who applies changes from then on.
    pub(super) async fn wait_until_attached(&self) {
        loop {
            let attached = self.attached.notified();
            if !matches!(*self.target.lock(), Target::Unattached) {
                return;
            }
            attached.await;
        }
    }

    /// Who applies changes, while there is somebody.
    pub(super) fn machine(&self) -> Option<Arc<dyn StateMachine>> {
        match &*self.target.lock() {
            Target::Machine(machine) => machine.upgrade(),
            _ => None,
        }
    }

    /// Whether any command has ever been agreed on.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_applied_batch.load(Ordering::Relaxed)
    }

    /// Whether the log has grown so long that a snapshot is due. It is said once.
    pub(super) fn snapshot_is_due(&self) -> bool {
        let least = self.snapshot_bytes.load(Ordering::Relaxed).max(SNAPSHOT_AFTER_BYTES);
        let due = self.log_bytes.load(Ordering::Relaxed) >= least;
        if due {
            self.log_bytes.store(0, Ordering::Relaxed);
        }
        due
    }

    /// What the next batch that is proposed here begins with, and where what comes of it is told.
    pub(super) fn next_batch(&self) -> (BatchId, oneshot::Receiver<Vec<ApplyResult>>) {
        let (node, start) = self.me;
        let number = self.proposed.fetch_add(1, Ordering::Relaxed) + 1;
        let batch_id = BatchId { node, start, number };
        let (tell, told) = oneshot::channel();
        *self.waiter.lock() = Some((batch_id, tell));
        (batch_id, told)
    }

    /// What a batch begins with that is proposed once, and for which nobody waits.
    pub(super) fn unnumbered_batch_id(&self) -> BatchId {
        let (node, start) = self.me;
        BatchId { node, start, number: 0 }
    }

    /// The last entry of the log that was applied and is more than one of openraft's own.
    pub(super) fn applied_upto(&self) -> u64 {
        self.upto.load(Ordering::Relaxed)
    }

    /// The last entry that was applied and changed something.
    pub(super) fn changed_upto(&self) -> u64 {
        self.changed_upto.load(Ordering::Relaxed)
    }

    /// Applies a batch, which is the entry `index` of the log.
    pub(super) fn apply(&self, index: u64, batch: &Batch) -> Result<(), ApplyError> {
        self.upto.store(index, Ordering::Relaxed);
        if !batch.has_only_watermarks() {
            self.changed_upto.store(index, Ordering::Relaxed);
        }
        self.has_applied_batch.store(true, Ordering::Relaxed);
        self.log_bytes.fetch_add(batch.bytes().len() as u64, Ordering::Relaxed);
        let batch_id = batch.batch_id();
        if !self.is_next(batch_id) {
            return Ok(());
        }
        self.record_fenced(batch);
        let answers = self.apply_changes(batch)?;
        if let Some(last) = batch.changes().last() {
            self.last_at.fetch_max(last.at.0, Ordering::Relaxed);
        }
        let waiter = self.waiter.lock().take_if(|(waited, _)| *waited == batch_id);
        if let Some((_, tell)) = waiter {
            // Who waited may have given up.
            let _ = tell.send(answers);
        }
        Ok(())
    }

    fn record_fenced(&self, batch: &Batch) {
        use ClusterCommand::Fence;
        for stamped in batch.changes() {
            if let MetadataEntry::Cluster(Fence { node, lease_over: false, .. }) = stamped.change {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "a lease ends by the time that passes here"
                )]
                let now = Instant::now();
                self.fenced.lock().insert(node, now);
            }
        }
    }

    /// Whether a node may serve clients: it is heard of, or was fenced while a lease may have run that lasts for `lease`.
    pub(super) fn may_serve(&self, node: NodeId, lease: Duration) -> bool {
        let is_live = self.with_metadata(|metadata| metadata.is_live(node)).unwrap_or(false);
        is_live || self.fenced.lock().get(&node).is_some_and(|since| since.elapsed() < lease)
    }

    /// Whether a batch has not been applied yet, and none after it.
    fn is_next(&self, batch_id: BatchId) -> bool {
        if batch_id.number == 0 {
            return true;
        }
        let mut applied = self.applied.lock();
        let last = applied.entry(batch_id.node).or_default();
        let next = (batch_id.start, batch_id.number) > (last.start, last.number);
        if next {
            *last = batch_id;
        }
        next
    }

    fn apply_changes(&self, batch: &Batch) -> Result<Vec<ApplyResult>, ApplyError> {
        let from = NodeId(batch.batch_id().node.max(1));
        let changes = batch.changes().iter();
        let machine = match &mut *self.target.lock() {
            Target::Replaying(state) => {
                return Ok(changes.map(|one| state.apply(&one.change, from, one.at)).collect());
            }
            Target::Unattached => return Err(ApplyError::Unattached),
            Target::Machine(machine) => machine.upgrade(),
            Target::Closed => None,
        };
        let Some(machine) = machine else {
            // The node is gone, and everybody who waited with it; the log has the changes.
            return Ok(Vec::new());
        };
        let apply = || changes.map(|one| machine.apply(&one.change, from, one.at)).collect();
        // openraft does not notice that the task is gone; whoever waits for it would wait for ever. Nothing of
        // what the panic may have left half done is used again: it ends the node.
        catch_unwind(AssertUnwindSafe(apply)).map_err(|_| ApplyError::Panicked)
    }

    pub(super) fn state(&self) -> Result<SnapshotSource, ApplyError> {
        let state = match &*self.target.lock() {
            Target::Replaying(state) => Some(state.snapshot()),
            _ => None,
        };
        let state = state.or_else(|| self.machine().map(|machine| machine.snapshot()));
        let applied = self.applied.lock().values().copied().collect();
        Ok(SnapshotSource {
            state: state.ok_or(ApplyError::Unattached)?,
            applied,
            watermarks: self.watermarks.all(),
        })
    }

    /// Makes the state that a snapshot is of. A node that runs acts on what is different.
    pub(super) fn restore(&self, data: &[u8]) -> Result<(), RaftDataError> {
        self.install(data, || Ok(()))
    }

    /// Like [`Shared::restore`], and calls `store` once the snapshot is known to be valid and before it takes effect. So an
    /// invalid snapshot changes nothing, and the node never acts on a feature level that its disk does not have.
    pub(super) fn install(
        &self,
        data: &[u8],
        store: impl FnOnce() -> Result<(), RaftDataError>,
    ) -> Result<(), RaftDataError> {
        let (state, applied, watermarks) = encoding::read_snapshot(data)?;
        let restored = RaftState::from_snapshot(self.config.clone(), &state)?;
        store()?;
        watermarks.into_iter().for_each(|(node, last)| self.watermarks.record(node, last));
        let machine = self.machine();
        {
            let mut target = self.target.lock();
            if let Target::Replaying(reading) = &mut *target {
                **reading = restored;
            }
        }
        if let Some(machine) = machine {
            let now = Timestamp(self.last_at.load(Ordering::Relaxed));
            machine.try_restore(&state, now).map_err(RaftDataError::Diverged)?;
        }
        *self.applied.lock() =
            applied.into_iter().map(|batch_id| (batch_id.node, batch_id)).collect();
        // What was proposed here and is in the snapshot is not applied any more: nobody knows what came of it.
        let (me, applied) = (self.me.0, self.applied.lock());
        let upto = applied.get(&me).map_or((0, 0), |last| (last.start, last.number));
        drop(applied);
        self.waiter.lock().take_if(|(batch_id, _)| (batch_id.start, batch_id.number) <= upto);
        self.has_applied_batch.store(true, Ordering::Relaxed);
        self.record_snapshot_size(data.len());
        self.log_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// A snapshot of this size was made.
    pub(super) fn record_snapshot_size(&self, bytes: usize) {
        self.snapshot_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// Looks at nodes and copies, while there is somebody who has them.
    pub(super) fn with_metadata<R>(&self, look: impl FnOnce(&Metadata) -> R) -> Option<R> {
        if let Target::Replaying(state) = &*self.target.lock() {
            return Some(look(&state.metadata));
        }
        let (mut look, mut seen) = (Some(look), None);
        self.machine()?.with_metadata(&mut |metadata| {
            seen = look.take().map(|look| look(metadata));
        });
        seen
    }
}

/// What a snapshot is made of.
pub(super) struct SnapshotSource {
    pub(super) state: StateSnapshot,
    pub(super) applied: Vec<BatchId>,
    pub(super) watermarks: encoding::WatermarkList,
}
