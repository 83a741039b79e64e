//! Applies the Raft log to the in-memory state. This module owns the state during replay;
//! afterwards the node's [`StateMachine`] does. A restart rebuilds it from the snapshot and the
//! log.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::Thread;
use std::time::Duration;

use leveret_model::{Command, Timestamp, Topology, TopologyCommand, TopologyConfig};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::local::{LocalHealth, LocalLevel, WriteTimes};
use super::probation::VoteGate;
use super::succession::Succession;
use super::types::RaftDataError;
use super::watermarks::LogWatermarks;
use crate::consensus::encoding::{
    self, Batch, BatchId, CommandReader, FormatError, OpenSnapshot, SnapshotExtras, SnapshotWriter,
    StampedEntry,
};
use crate::consensus::state::{ApplyResult, RaftState};
use crate::consensus::{EntryTimes, StateMachine};
use crate::ids::NodeId;
use crate::legacy::raft::StoredChange;
use crate::liveness::LongLease;
use crate::metadata::{ClusterCommand, FeatureLevel, Metadata};
use crate::transport::Clock;

/// The least log growth between snapshots, in bytes. Replaying that much takes under 100 ms. If the
/// last snapshot was larger, its size is the threshold, so snapshots never write more than the log
/// does.
const SNAPSHOT_AFTER_BYTES: u64 = 4 << 20;

/// The state shared by openraft's state machine and the other Raft modules.
pub(super) struct Shared {
    config: TopologyConfig,
    /// This node's id and the start count of its process.
    me: (u64, AtomicU64),
    /// The number of batches that this process has proposed.
    proposed: AtomicU64,
    target: Mutex<Target>,
    /// Notified when `target` stops being [`Target::Unattached`].
    attached: Notify,
    /// The last applied batch of each node.
    applied: Mutex<BTreeMap<u64, BatchId>>,
    /// The log index of the last applied batch.
    upto: AtomicU64,
    /// The receiver of the results of this node's latest batch.
    waiter: Mutex<Option<(BatchId, oneshot::Sender<Vec<ApplyResult>>)>>,
    /// The index of the last applied entry of any kind.
    last_entry: AtomicU64,
    /// The highest commit index that a leader has sent to this process; 0 before the first.
    pub(super) leader_commit: AtomicU64,
    /// Held while the state is changed or copied, which can happen on another thread.
    applying: tokio::sync::Mutex<()>,
    /// How long a node may be silent before this one, as the Raft leader, fences it; 0 is the
    /// default.
    pub(super) node_timeout_ms: AtomicU64,
    /// The timestamp of the last applied change, in milliseconds.
    last_at: AtomicU64,
    /// A member's clock. A standalone broker has none, and applies each entry as it is proposed.
    pub(super) clock: Option<Clock>,
    /// Whether any batch or snapshot has been applied.
    has_applied_batch: AtomicBool,
    /// The nodes that were fenced while their lease may still have been valid, and when this node
    /// applied that.
    fenced: Mutex<BTreeMap<NodeId, Instant>>,
    /// Bytes of log since the latest snapshot.
    log_bytes: AtomicU64,
    /// The size of the latest snapshot, or the estimate for one that is due.
    snapshot_bytes: AtomicU64,
    /// The log index of the last batch that contained more than watermarks.
    changed_upto: AtomicU64,
    /// The log watermarks of all nodes.
    pub(super) watermarks: Arc<LogWatermarks>,
    /// The health report of this node, and the response to it.
    pub(super) health: LocalHealth,
    pub(super) succession: Succession,
    pub(super) long_lease: Mutex<LongLease>,
    pub(super) write_times: Arc<Mutex<WriteTimes>>,
    /// The thread to unpark when the lease has been renewed.
    pub(super) lease_watcher: Mutex<Option<Thread>>,
    /// The feature level that this process allows.
    pub(super) level: LocalLevel,
    /// The limits on this node's votes until it has caught up.
    pub(super) probation: VoteGate,
    /// Why this node cannot follow the log any further, if it cannot.
    failure: watch::Sender<Option<String>>,
}

/// Where entries are applied.
enum Target {
    /// The log is being replayed at startup.
    Replaying(Box<RaftState>),
    /// The state has been handed out, and no state machine is attached yet.
    Unattached,
    Machine(Weak<dyn StateMachine>),
    /// The node shut down before it attached a state machine.
    Closed,
}

/// Why an entry cannot be applied or a snapshot cannot be taken.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApplyError {
    #[error("no state machine is attached")]
    Unattached,
    #[error("the state machine panicked while applying a command")]
    Panicked,
    #[error(transparent)]
    Encoding(#[from] FormatError),
}

impl Shared {
    /// `me` is this node's id and `start` is the start count of its process.
    pub(super) fn new(config: TopologyConfig, me: u64, start: u64) -> Self {
        let replaying = RaftState::new(config.clone());
        Self {
            config,
            me: (me, start.into()),
            proposed: AtomicU64::new(0),
            target: Mutex::new(Target::Replaying(Box::new(replaying))),
            attached: Notify::new(),
            applied: Mutex::default(),
            upto: AtomicU64::new(0),
            waiter: Mutex::default(),
            health: LocalHealth::default(),
            succession: Succession::at_start(),
            long_lease: Mutex::default(),
            write_times: Arc::default(),
            lease_watcher: Mutex::default(),
            last_entry: AtomicU64::new(0),
            leader_commit: AtomicU64::new(0),
            applying: tokio::sync::Mutex::default(),
            node_timeout_ms: AtomicU64::new(0),
            last_at: AtomicU64::new(0),
            clock: None,
            has_applied_batch: AtomicBool::new(false),
            fenced: Mutex::default(),
            log_bytes: AtomicU64::new(0),
            snapshot_bytes: AtomicU64::new(0),
            changed_upto: AtomicU64::new(0),
            watermarks: Arc::default(),
            level: LocalLevel::default(),
            probation: VoteGate::default(),
            failure: watch::Sender::new(None),
        }
    }

    /// Aborts the start or stops the node, because it cannot use an entry or snapshot from the Raft
    /// leader.
    pub(super) fn fail(&self, error: &RaftDataError) {
        self.stop(format!("this node cannot follow the Raft leader: {error}"));
    }

    /// Aborts the start or stops the node.
    pub(super) fn stop(&self, reason: String) {
        self.failure.send_replace(Some(reason));
    }

    /// Waits for [`Shared::fail`], and returns the reason.
    pub(super) async fn failure(&self) -> String {
        let mut failure = self.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// Returns the locally applied feature level, if the state is available.
    pub(super) fn feature_level(&self) -> Option<FeatureLevel> {
        self.with_metadata(Metadata::feature_level)
    }

    pub(super) fn config(&self) -> &TopologyConfig {
        &self.config
    }

    /// Hands out the replayed state. Nothing more is applied until a state machine is attached. The
    /// caller holds [`Shared::lock_state`].
    pub(super) fn take_state(&self) -> Option<RaftState> {
        let mut target = self.target.lock();
        match std::mem::replace(&mut *target, Target::Unattached) {
            Target::Replaying(state) => {
                // Replay makes old fences look recent.
                let recent = state.metadata.recently_down();
                self.fenced.lock().retain(|node, _| recent.contains(node));
                Some(*state)
            }
            other => {
                *target = other;
                None
            }
        }
    }

    /// Sets the state machine that applies all further entries.
    pub(super) fn attach(&self, machine: Weak<dyn StateMachine>) {
        self.report_position(machine.upgrade());
        *self.target.lock() = Target::Machine(machine);
        self.attached.notify_waiters();
    }

    /// Reports that the log is applied up to and including `index`.
    pub(super) fn entry_applied(&self, index: u64) {
        self.last_entry.store(index, Ordering::Relaxed);
        self.report_position(self.machine());
    }

    fn now_or(&self, proposed_at: Timestamp) -> Timestamp {
        self.clock.as_ref().map_or(proposed_at, |clock| clock())
    }

    fn report_position(&self, machine: Option<Arc<dyn StateMachine>>) {
        if let Some(machine) = machine {
            let now = self.now_or(Timestamp(self.last_at.load(Ordering::Relaxed)));
            machine.entry_applied(self.last_entry.load(Ordering::Relaxed), now);
        }
    }

    /// Releases the tasks that wait for a state machine, because none will be attached.
    pub(super) fn detach(&self) {
        let mut target = self.target.lock();
        if matches!(*target, Target::Unattached) {
            *target = Target::Closed;
        }
        drop(target);
        self.attached.notify_waiters();
    }

    /// Locks the state against [`Shared::take_state`]. Waits between that call and
    /// [`Shared::attach`] or [`Shared::detach`].
    pub(super) async fn lock_state(&self) -> tokio::sync::MutexGuard<'_, ()> {
        loop {
            let attached = self.attached.notified();
            let guard = self.applying.lock().await;
            if !matches!(*self.target.lock(), Target::Unattached) {
                return guard;
            }
            drop(guard);
            attached.await;
        }
    }

    /// Returns the attached state machine, if it still exists.
    pub(super) fn machine(&self) -> Option<Arc<dyn StateMachine>> {
        match &*self.target.lock() {
            Target::Machine(machine) => machine.upgrade(),
            _ => None,
        }
    }

    /// Returns whether nothing has ever been applied.
    pub(super) fn is_empty(&self) -> bool {
        !self.has_applied_batch.load(Ordering::Relaxed)
    }

    /// Returns whether the log has grown enough for a snapshot, and resets the count if so.
    pub(super) fn snapshot_is_due(&self) -> bool {
        let threshold = self.snapshot_bytes.load(Ordering::Relaxed).max(SNAPSHOT_AFTER_BYTES);
        let due = self.log_bytes.load(Ordering::Relaxed) >= threshold;
        if due {
            let grown = self.log_bytes.swap(0, Ordering::Relaxed);
            self.snapshot_bytes.fetch_add(grown, Ordering::Relaxed);
        }
        due
    }

    /// Estimates the size of the next snapshot, as if every entry since the latest had added to it.
    pub(super) fn next_snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed) + self.log_bytes.load(Ordering::Relaxed)
    }

    /// Raises the start count above that of this node's applied batches. An older copy of the store
    /// repeats a count, and its batches would be skipped as duplicates.
    pub(super) fn skip_used_starts(&self) {
        let last = self.applied.lock().get(&self.me.0).copied().unwrap_or_default();
        let is_own = (last.start, last.number)
            <= (self.me.1.load(Ordering::Relaxed), self.proposed.load(Ordering::Relaxed));
        if !is_own {
            self.me.1.store(last.start + 1, Ordering::Relaxed);
        }
    }

    /// Returns the id of this node's next batch, and the receiver of its results.
    pub(super) fn next_batch(&self) -> (BatchId, oneshot::Receiver<Vec<ApplyResult>>) {
        let node = self.me.0;
        let start = self.me.1.load(Ordering::Relaxed);
        let number = self.proposed.fetch_add(1, Ordering::Relaxed) + 1;
        let batch_id = BatchId { node, start, number };
        let (sender, receiver) = oneshot::channel();
        *self.waiter.lock() = Some((batch_id, sender));
        (batch_id, receiver)
    }

    /// Returns the id for a batch that is proposed only once and whose results are not awaited.
    pub(super) fn unnumbered_batch_id(&self) -> BatchId {
        let node = self.me.0;
        let start = self.me.1.load(Ordering::Relaxed);
        BatchId { node, start, number: 0 }
    }

    /// Returns the index of the last applied batch, ignoring blank and membership entries.
    pub(super) fn applied_upto(&self) -> u64 {
        self.upto.load(Ordering::Relaxed)
    }

    /// Returns the index of the last applied batch that contained more than watermarks.
    pub(super) fn changed_upto(&self) -> u64 {
        self.changed_upto.load(Ordering::Relaxed)
    }

    /// Applies the batch at log position `index`, unless it is a duplicate.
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
        let results = self.apply_changes(batch)?;
        if let Some(last) = batch.changes().last() {
            self.last_at.fetch_max(last.at.0, Ordering::Relaxed);
        }
        let waiter = self.waiter.lock().take_if(|(expected, _)| *expected == batch_id);
        if let Some((_, sender)) = waiter {
            // The proposer may have timed out.
            let _ = sender.send(results);
        }
        Ok(())
    }

    fn record_fenced(&self, batch: &Batch) {
        use ClusterCommand::Fence;
        for stamped in batch.changes() {
            if let StoredChange::Cluster(Fence { node, lease_over: false, .. }) = stamped.change {
                self.note_fence(node);
            }
        }
    }

    /// Counts the nodes that are down or newly forgotten in a snapshot as just fenced, because it
    /// does not say when they were. One that was down before may have been up in between.
    fn record_skipped_fences(&self, snapshot: &Metadata) {
        let nodes = self.with_metadata(|earlier| snapshot.recently_down_or_forgotten(earlier));
        for node in nodes.unwrap_or_default() {
            self.note_fence(node);
        }
    }

    fn note_fence(&self, node: NodeId) {
        #[expect(clippy::disallowed_methods, reason = "leases expire by the local monotonic clock")]
        let now = Instant::now();
        self.fenced.lock().insert(node, now);
    }

    /// Returns the nodes for which [`Shared::may_serve`] holds, including forgotten ones.
    pub(super) fn serving_nodes(&self, lease: Duration) -> BTreeSet<NodeId> {
        let members =
            self.with_metadata(|it| it.nodes().map(|(id, _)| id).collect::<BTreeSet<_>>());
        let mut nodes = members.unwrap_or_default();
        nodes.extend(self.fenced.lock().keys().copied());
        nodes.retain(|node| self.may_serve(*node, lease));
        nodes
    }

    /// Returns whether `node` may be serving clients: it is live, or it was fenced less than
    /// `lease` ago with a lease that may still be valid.
    pub(super) fn may_serve(&self, node: NodeId, lease: Duration) -> bool {
        let is_live = self.with_metadata(|metadata| metadata.is_live(node)).unwrap_or(false);
        is_live || self.fenced.lock().get(&node).is_some_and(|since| since.elapsed() < lease)
    }

    /// Returns whether the batch is newer than the last one applied for its node, and records it if
    /// so.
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
                return Ok(changes
                    .map(|one| state.apply_command(&one.change.read(), from))
                    .collect());
            }
            Target::Unattached => return Err(ApplyError::Unattached),
            Target::Machine(machine) => machine.upgrade(),
            Target::Closed => None,
        };
        let Some(machine) = machine else {
            // The node has shut down, along with all waiters. The changes remain in the log.
            return Ok(Vec::new());
        };
        let apply_one = |one: &StampedEntry| {
            let times = EntryTimes { proposed_at: one.at, now: self.now_or(one.at) };
            machine.apply_command(&one.change.read(), from, times)
        };
        let apply = || changes.map(apply_one).collect();
        // openraft does not notice a panicked task, so waiters would hang. The error stops the
        // node, so state that the panic left inconsistent is never used.
        catch_unwind(AssertUnwindSafe(apply)).map_err(|_| ApplyError::Panicked)
    }

    /// Encodes the state as a snapshot. The caller holds [`Shared::lock_state`].
    pub(super) fn encode_state(&self) -> Result<Vec<u8>, ApplyError> {
        let applied: Vec<_> = self.applied.lock().values().copied().collect();
        let watermarks = self.watermarks.all();
        // Capacity that stays unused takes no memory.
        let capacity = 2 * self.next_snapshot_bytes() as usize;
        let begin = |metadata| {
            SnapshotWriter::new(&SnapshotExtras { metadata, applied }, &watermarks, capacity)
        };
        if let Target::Replaying(state) = &*self.target.lock() {
            let mut writer = begin(state.metadata.clone());
            state.topology.visit_snapshot(&mut |command| writer.push(command));
            return Ok(writer.finish()?);
        }
        let machine = self.machine().ok_or(ApplyError::Unattached)?;
        let mut writer = begin(machine.durable_metadata());
        machine.visit_snapshot(&mut |command| writer.push(command));
        Ok(writer.finish()?)
    }

    /// Like [`Shared::restore`], and calls `store` once the snapshot is known to be valid and
    /// before it takes effect. So an invalid snapshot changes nothing, and the node never acts on a
    /// feature level that its disk does not have.
    pub(super) fn install(
        &self,
        data: &[u8],
        store: impl FnOnce() -> Result<(), RaftDataError>,
    ) -> Result<(), RaftDataError> {
        self.rehearse_snapshot(data)?;
        store()?;
        drop(self.take_replayed_topology());
        self.restore(data)
    }

    /// Runs the commands of a snapshot on an empty topology. Bindings are only checked, because
    /// they can fill the memory and no other command depends on them.
    fn rehearse_snapshot(&self, data: &[u8]) -> Result<Topology, RaftDataError> {
        let commands = encoding::open_snapshot(data)?.commands;
        let mut trial = RaftState::new(self.config.clone());
        for (number, command) in (1..).zip(commands) {
            match command? {
                TopologyCommand::Basic(Command::Bind(spec))
                    if trial.topology.examine_bind(&spec).is_ok() => {}
                command => trial.restore_command(number, &command)?,
            }
        }
        Ok(trial.topology)
    }

    /// Empties the topology of a starting node, which has no memory for a second one. The metadata
    /// stays, because it is read without [`Shared::lock_state`].
    fn take_replayed_topology(&self) -> Option<Topology> {
        let mut target = self.target.lock();
        let Target::Replaying(state) = &mut *target else { return None };
        Some(std::mem::replace(&mut state.topology, Topology::new(self.config.clone())))
    }

    /// Replaces the state with the stored snapshot. A running node applies the difference, and
    /// must come through [`Shared::install`].
    pub(super) fn restore(&self, data: &[u8]) -> Result<(), RaftDataError> {
        let OpenSnapshot { extras, watermarks, commands } = encoding::open_snapshot(data)?;
        let SnapshotExtras { metadata, applied } = extras;
        watermarks.into_iter().for_each(|(node, last)| self.watermarks.record(node, last));
        self.record_skipped_fences(&metadata);
        if let Some(machine) = self.machine() {
            let now = self.now_or(Timestamp(self.last_at.load(Ordering::Relaxed)));
            machine
                .install_commands(&metadata, &|visit| visit_rehearsed(commands.clone(), visit), now)
                .map_err(RaftDataError::Diverged)?;
        } else {
            let mut restored = RaftState { metadata, ..RaftState::new(self.config.clone()) };
            for (number, command) in (1..).zip(commands) {
                restored.restore_command(number, &command?)?;
            }
            if let Target::Replaying(replaying) = &mut *self.target.lock() {
                **replaying = restored;
            }
        }
        *self.applied.lock() =
            applied.into_iter().map(|batch_id| (batch_id.node, batch_id)).collect();
        // If the snapshot covers this node's pending batch, that batch is never applied here.
        // Dropping the waiter reports its outcome as unknown.
        let me = self.me.0;
        let applied = self.applied.lock();
        let upto = applied.get(&me).map_or((0, 0), |last| (last.start, last.number));
        drop(applied);
        self.waiter.lock().take_if(|(batch_id, _)| (batch_id.start, batch_id.number) <= upto);
        self.has_applied_batch.store(true, Ordering::Relaxed);
        self.record_snapshot_size(data.len());
        self.log_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Records the size of the latest snapshot.
    pub(super) fn record_snapshot_size(&self, bytes: usize) {
        self.snapshot_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// Calls `read` with the cluster metadata. Returns `None` while the state is unavailable.
    pub(super) fn with_metadata<R>(&self, read: impl FnOnce(&Metadata) -> R) -> Option<R> {
        if let Target::Replaying(state) = &*self.target.lock() {
            return Some(read(&state.metadata));
        }
        let mut read = Some(read);
        let mut result = None;
        self.machine()?.with_metadata(&mut |metadata| {
            result = read.take().map(|read| read(metadata));
        });
        result
    }
}

#[expect(clippy::expect_used, reason = "`rehearse_snapshot` has decoded the same bytes")]
fn visit_rehearsed(commands: CommandReader<'_>, visit: &mut dyn FnMut(TopologyCommand)) {
    for command in commands {
        visit(command.expect("the snapshot is valid"));
    }
}

#[cfg(test)]
mod tests {
    use leveret_model::command::{BindingSpec, Destination, VhostSpec};

    use super::*;
    use crate::consensus::DurableState;

    fn snapshot_with_binding_to(exchange: &str) -> Vec<u8> {
        let vhost = Command::PutVhost(VhostSpec { name: "/".into(), ..VhostSpec::default() });
        let bind = Command::Bind(BindingSpec {
            vhost: "/".into(),
            source: "amq.direct".into(),
            destination: Destination::Exchange(exchange.into()),
            key: Arc::default(),
            arguments: Default::default(),
        });
        let commands = vec![vhost.into(), bind.into()];
        let state = DurableState { commands, metadata: Metadata::default() };
        encoding::snapshot(&state, &[], &Vec::new()).unwrap()
    }

    #[test]
    fn late_batch_of_an_earlier_process_is_skipped() {
        let shared = Shared::new(TopologyConfig::default(), 1, 1);
        let is_next = |start, number| shared.is_next(BatchId { node: 2, start, number });
        assert!(is_next(1, 7) && !is_next(1, 7));
        assert!(is_next(2, 1), "the next process registers");
        assert!(!is_next(1, 8));
    }

    #[test]
    fn rehearsal_checks_bindings_without_holding_them() {
        let n_bindings = |topology: Topology| topology.vhost("/").unwrap().bindings().count();
        let shared = Shared::new(TopologyConfig::default(), 1, 1);
        let valid = snapshot_with_binding_to("amq.topic");
        assert_eq!(n_bindings(shared.rehearse_snapshot(&valid).unwrap()), 0);
        shared.install(&valid, || Ok(())).unwrap();

        let invalid = snapshot_with_binding_to("missing");
        assert!(shared.install(&invalid, || panic!("the snapshot is stored")).is_err());
        assert_eq!(n_bindings(shared.take_state().unwrap().topology), 1);
    }
}
