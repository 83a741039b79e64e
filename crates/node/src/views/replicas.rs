//! Computes a replica's log positions and its followers' lag on request, from the log and the
//! leader's progress table. Replication itself counts nothing for this.

#[cfg(test)]
mod tests;

use leveret_cluster::ids::Epoch;
use leveret_cluster::metadata::{ReplicaRole, SyncMode};
use leveret_cluster::replication::{FollowerStatus, OpLog, Payload, Replica, ReplicaStatus};
use leveret_engine::queue::storage::ops::encode::find_publish;
use leveret_engine::view::{FollowerState, FollowerView, Lag, ReplicaLogView};
use leveret_engine::{OpIndex, Queue, Timestamp};
use leveret_store::{ChunkIndex, ChunkKey};

use crate::state::{QueueCell, ReplicaDriver};

/// The most log entries that are read per follower under the queue's lock. The rest of a longer
/// lag is extrapolated from them.
const SCANNED_ENTRIES_MAX: u64 = 2048;

/// Returns the log of a queue's local replica, or `None` if it has none or is not open yet.
pub(super) fn replicated_log(cell: &QueueCell, now: Timestamp) -> Option<ReplicaLogView> {
    let queue = cell.queue.lock();
    let guard = cell.replica.lock();
    let driver = guard.as_deref()?;
    let replica = driver.replica()?;
    let log = replica.log();
    let status = ReplicaStatus::of(replica);
    let leader = LeaderLog { driver, replica, queue: &queue, now };
    let is_leader = replica.leader_epoch().is_some();
    Some(ReplicaLogView {
        epoch: status.epoch.0,
        last_index: log.end().index.0,
        written_index: log.durable().0,
        applied_index: queue.log().last_op().unwrap_or_default().min(log.end().index).0,
        commit_index: replica.commit().0,
        snapshot_index: log.base().index.0,
        bytes: log.byte_len() as u64,
        unwritten: if is_leader { lag_after(log, log.durable(), now) } else { Lag::default() },
        followers: status.followers.iter().map(|follower| leader.view(follower)).collect(),
    })
}

/// Returns the op indexes of a queue without followers, or `None` if it emits no ops.
pub(super) fn unreplicated_log(cell: &QueueCell, epoch: Epoch) -> Option<ReplicaLogView> {
    let queue = cell.queue.lock();
    let last = queue.log().last_op()?.0;
    let durable = queue.log().last_durable_op()?.0;
    Some(ReplicaLogView {
        epoch: epoch.0,
        last_index: last,
        written_index: durable,
        applied_index: last,
        commit_index: durable,
        snapshot_index: cell.journal.retired().0,
        ..ReplicaLogView::default()
    })
}

/// A leader's locked state.
struct LeaderLog<'a> {
    driver: &'a ReplicaDriver,
    replica: &'a Replica,
    queue: &'a Queue,
    now: Timestamp,
}

impl LeaderLog<'_> {
    fn view(&self, follower: &FollowerStatus) -> FollowerView {
        let assigned = self.replica.assignment().and_then(|it| it.replica(follower.node));
        let log = self.replica.log();
        let last = follower.durable.or_else(|| {
            // It has not responded to this leader.
            self.driver.departures().last_index(self.replica, follower.node)
        });
        let last = last.filter(|index| *index >= log.base().index && follower.lacks_upto.0 == 0);
        let out_of_sync = |state| match last {
            // The markers of epochs and producers are no data that it could lack.
            Some(last) if !has_op_after(log, last) => (state, Lag::default()),
            Some(last) => (state, self.aged(follower, lag_after(log, last, self.now))),
            None => (state, self.aged(follower, self.whole_queue())),
        };
        let (state, lag) = match (assigned.map(|it| it.role), follower.snapshot) {
            (Some(ReplicaRole::InSync), _) => {
                let durable = follower.durable.unwrap_or(follower.before_epoch);
                (FollowerState::InSync, self.aged(follower, lag_after(log, durable, self.now)))
            }
            (Some(ReplicaRole::Learner(SyncMode::Natural)), _) => {
                out_of_sync(FollowerState::Manual)
            }
            (_, Some(snapshot)) => {
                let (state, lag) = self.in_snapshot(follower, snapshot);
                (state, self.aged(follower, lag))
            }
            (_, None) => out_of_sync(FollowerState::CatchingUp),
        };
        FollowerView { node: follower.node.0, state, lag }
    }

    /// Extends a lag to the time since the follower's last progress. Only publishes have a time,
    /// and the follower may lack other entries.
    fn aged(&self, follower: &FollowerStatus, mut lag: Lag) -> Lag {
        if follower.durable.is_none_or(|durable| durable < self.replica.log().end().index) {
            lag.age_ms = lag.age_ms.max(self.now.since(follower.progress_at));
        }
        lag
    }

    /// Returns the upper bound for a follower whose position is unknown or compacted.
    fn whole_queue(&self) -> Lag {
        let counts = self.queue.counts();
        Lag {
            messages: counts.ready + counts.unacked + counts.dead + counts.delayed,
            bytes: counts.ready_bytes
                + counts.unacked_bytes
                + counts.dead_bytes
                + counts.delayed_bytes,
            age_ms: self.queue.log().oldest_ready().map_or(0, |at| self.now.since(at)),
        }
    }

    fn in_snapshot(
        &self,
        follower: &FollowerStatus,
        (at, n_parts_acked): (OpIndex, u32),
    ) -> (FollowerState, Lag) {
        let Some(chunks) = self.driver.outgoing_ref().and_then(|it| it.chunks_for(follower.node))
        else {
            let lag = self.whole_queue();
            let total_bytes = lag.bytes;
            let remaining_bytes = lag.bytes;
            return (FollowerState::Syncing { total_bytes, remaining_bytes }, lag);
        };
        // Part 0 has no chunk.
        let left = chunks.get(n_parts_acked.saturating_sub(1) as usize..).unwrap_or_default();
        let bytes = |chunks: &[(ChunkKey, ChunkIndex)]| -> u64 {
            chunks.iter().map(|(_, index)| index.bytes).sum()
        };
        let total_bytes = bytes(chunks);
        let remaining_bytes = bytes(left);
        let mut lag = lag_after(self.replica.log(), at, self.now);
        lag.bytes += remaining_bytes;
        for (_, index) in left {
            lag.messages += u64::from(index.n);
            lag.age_ms = lag.age_ms.max(self.now.since(Timestamp(index.first_at)));
        }
        (FollowerState::Syncing { total_bytes, remaining_bytes }, lag)
    }
}

/// Returns whether an op follows `index`. A longer tail than can be scanned counts as having one.
fn has_op_after(log: &OpLog, index: OpIndex) -> bool {
    let mut tail = (index.0 + 1..=log.end().index.0).filter_map(|n| log.get(OpIndex(n)));
    log.end().index.0.saturating_sub(index.0) > SCANNED_ENTRIES_MAX
        || tail.any(|entry| matches!(entry.payload, Payload::Op(_)))
}

/// Measures the retained entries after `index`.
fn lag_after(log: &OpLog, index: OpIndex, now: Timestamp) -> Lag {
    let after = index.max(log.base().index).0;
    let n_entries = log.end().index.0.saturating_sub(after);
    let n_scanned = n_entries.min(SCANNED_ENTRIES_MAX);
    let mut lag = Lag::default();
    for entry in (1..=n_scanned).filter_map(|n| log.get(OpIndex(after + n))) {
        lag.bytes += entry.byte_len() as u64;
        if let Payload::Op(op) = &entry.payload
            && let Some((at, n)) = find_publish(&op.bytes)
        {
            lag.messages += u64::from(n);
            lag.age_ms = lag.age_ms.max(now.since(at));
        }
    }
    if n_scanned < n_entries {
        lag.messages = lag.messages * n_entries / n_scanned;
        lag.bytes = (lag.bytes * n_entries / n_scanned).min(log.byte_len() as u64);
    }
    lag
}
