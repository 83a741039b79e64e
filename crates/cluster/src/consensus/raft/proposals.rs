//! The proposal queue. Proposals that arrive during a write form the next group, and get their
//! results when it is applied.
//!
//! A group is normally one log entry, and so one fsync. There is no batching delay.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leveret_model::topology::ReservedNames;
use leveret_model::view::RaftView;
use leveret_model::{BrokerError, Timestamp, TopologyCommand};
use openraft::{BasicNode, LogId, RaftMetrics};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::barrier::ApplyBarrier;
use super::leader::{LeaderClient, WriteError};
use super::network::Network;
use super::shared::Shared;
use crate::consensus::encoding::{Batch, StampedEntry};
use crate::consensus::state::{ApplyResult, LogCommand};
use crate::consensus::{
    ClusterCallback, ClusterCommandError, Interest, Offer, ProposalCallback, ProposalResult,
    StateMachine, TopologyOutcome,
};
use crate::ids::NodeId;
use crate::legacy::raft::StoredChange;

/// The most commands in one group. Later entries, and so leases, wait while a group is
/// applied.
const GROUP_COMMANDS_MAX: usize = 1024;

/// The most bytes in one entry, not counting its last command.
const GROUP_BYTES_MAX: usize = 1 << 20;

/// The most queued proposals. An HTTP request or a queue being deleted has at most one, and a
/// channel at most a few hundred. Further proposals fail, which bounds the memory.
const WAITING_MAX: usize = 1 << 20;

/// How long a group is retried before its proposers get an error.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(15);

const WITHDRAWN: &str = "the change was withdrawn, because its client has left or this node was cut off from its cluster";

/// The queue between proposers and the Raft thread.
#[derive(Default)]
pub(super) struct Proposals {
    inner: Mutex<Inner>,
    wake: Notify,
    /// Notified when a leadership transfer is requested; `transfer_to` has the target.
    transfer_requested: Notify,
    transfer_to: Mutex<Option<NodeId>>,
    /// Whether this node is transferring leadership.
    is_transferring: AtomicBool,
    stats: Mutex<RaftView>,
    status: Mutex<RaftStatus>,
    /// The names of proposals that have timed out, but may still be committed. Once a later batch
    /// of this node is applied, an earlier one would be skipped as a duplicate.
    in_doubt: Mutex<Vec<ReservedNames>>,
}

/// A node's view of the Raft leader and voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The leader; `None` without a majority or during an election.
    pub leader: Option<NodeId>,
    /// The voters.
    pub voters: Vec<NodeId>,
}

#[derive(Default)]
struct Inner {
    waiting: VecDeque<Pending>,
    closed: bool,
}

struct Pending {
    command: LogCommand,
    at: Timestamp,
    waiter: Waiter,
    interest: Option<Interest>,
}

/// A proposal in the form that the log stores.
struct Prepared {
    entry: StampedEntry,
    waiter: Waiter,
    interest: Option<Interest>,
}

impl Prepared {
    /// Returns whether its proposer no longer wants it. A standalone broker never waits that long.
    fn is_withdrawn(&self, network: &Network) -> bool {
        let (Some(is_wanted), Some(transport)) = (&self.interest, &network.0) else { return false };
        !is_wanted((transport.identity().clock)())
    }
}

/// The callback of a queued proposal.
enum Waiter {
    Topology(ProposalCallback, ReservedNames),
    Cluster(ClusterCallback),
}

impl Waiter {
    fn refuse(self, error: BrokerError) {
        match self {
            Self::Topology(done, names) => {
                drop(names);
                done(Err(error));
            }
            Self::Cluster(done) => done(Err(ClusterCommandError::NotAgreed(error))),
        }
    }

    fn take_names(&mut self) -> Option<ReservedNames> {
        match self {
            Self::Topology(_, names) if !names.is_empty() => Some(std::mem::take(names)),
            _ => None,
        }
    }
}

impl Pending {
    fn new(
        command: TopologyCommand,
        at: Timestamp,
        done: ProposalCallback,
        names: ReservedNames,
    ) -> Self {
        let command = LogCommand::Topology(command);
        Self { command, at, waiter: Waiter::Topology(done, names), interest: None }
    }
}

impl Proposals {
    /// Offers a command to the state machine, and queues it for Raft if it is durable.
    pub(super) fn propose(
        self: &Arc<Self>,
        machine: &Arc<dyn StateMachine>,
        command: TopologyCommand,
        interest: Option<Interest>,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        match machine.offer_command(&command, now) {
            Offer::Done(TopologyOutcome { outcome, next }) if next.is_empty() => Some(outcome),
            Offer::Done(applied) => {
                self.finish(Some(machine), applied, now, done);
                None
            }
            Offer::Propose(names) => {
                self.push(Pending { interest, ..Pending::new(command, now, done, names) });
                None
            }
        }
    }

    /// Queues a cluster command.
    pub(super) fn decide(&self, command: LogCommand, now: Timestamp, done: ClusterCallback) {
        self.push(Pending { command, at: now, waiter: Waiter::Cluster(done), interest: None });
    }

    fn push(&self, pending: Pending) {
        let refused = {
            let mut inner = self.inner.lock();
            if inner.closed {
                BrokerError::ShuttingDown
            } else if inner.waiting.len() >= WAITING_MAX {
                BrokerError::Internal(
                    "too many topology changes are waiting to be committed".into(),
                )
            } else {
                inner.waiting.push_back(pending);
                drop(inner);
                self.wake.notify_one();
                return;
            }
        };
        pending.waiter.refuse(refused);
    }

    /// Calls `done` once the follow-up commands of a proposal have been applied too.
    pub(super) fn finish(
        self: &Arc<Self>,
        machine: Option<&Arc<dyn StateMachine>>,
        applied: TopologyOutcome,
        now: Timestamp,
        done: ProposalCallback,
    ) {
        let TopologyOutcome { outcome, mut next } = applied;
        while let (Some(machine), Some(command)) = (machine, next.pop().map(Into::into)) {
            let names = match machine.offer_command(&command, now) {
                Offer::Done(applied) => {
                    next.extend(applied.next);
                    continue;
                }
                Offer::Propose(names) => names,
            };
            let this = Arc::clone(self);
            let machine = Arc::downgrade(machine);
            let then = Box::new(move |_: ProposalResult| {
                let machine = machine.upgrade();
                this.finish(machine.as_ref(), TopologyOutcome { outcome, next }, now, done);
            });
            self.push(Pending::new(command, now, then, names));
            return;
        }
        done(outcome);
    }

    /// Stops accepting proposals. The Raft thread then fails those that are queued.
    pub(super) fn close(&self) {
        self.inner.lock().closed = true;
        self.wake.notify_one();
    }

    /// Fails all queued proposals.
    pub(super) fn refuse(&self) {
        self.close();
        // A callback may push another proposal, which fails at once because the queue is closed.
        let waiting = std::mem::take(&mut self.inner.lock().waiting);
        for pending in waiting {
            pending.waiter.refuse(BrokerError::ShuttingDown);
        }
    }

    /// Waits for the next group. Returns `None` once the queue is closed.
    async fn next(&self) -> Option<Vec<Pending>> {
        loop {
            {
                let mut inner = self.inner.lock();
                if inner.closed {
                    return None;
                }
                if !inner.waiting.is_empty() {
                    let n = inner.waiting.len().min(GROUP_COMMANDS_MAX);
                    return Some(inner.waiting.drain(..n).collect());
                }
            }
            self.wake.notified().await;
        }
    }

    /// Returns the Raft statistics.
    pub(super) fn stats(&self) -> RaftView {
        *self.stats.lock()
    }

    /// Requests a leadership transfer to `to`.
    pub(super) fn transfer_leader(&self, to: NodeId) {
        *self.transfer_to.lock() = Some(to);
        self.transfer_requested.notify_one();
    }

    /// Returns whether this node is transferring leadership, and so must not act as the leader.
    pub(super) fn is_transferring(&self) -> bool {
        self.is_transferring.load(Ordering::Acquire)
    }

    /// Returns the Raft leader and the voters.
    pub(super) fn status(&self) -> RaftStatus {
        self.status.lock().clone()
    }

    fn update_stats(&self, metrics: &RaftMetrics<u64, BasicNode>, latency: Option<Duration>) {
        let index = |log: &Option<LogId<u64>>| log.map_or(0, |log| log.index);
        *self.status.lock() = RaftStatus {
            leader: metrics.current_leader.map(NodeId),
            voters: metrics.membership_config.membership().voter_ids().map(NodeId).collect(),
        };
        let mut stats = self.stats.lock();
        let seconds = latency.map_or(stats.commit_latency_seconds, |latency| latency.as_secs_f64());
        *stats = RaftView {
            term: metrics.current_term,
            last_written: metrics.last_log_index.unwrap_or(0),
            last_applied: index(&metrics.last_applied),
            snapshot: index(&metrics.snapshot),
            commit_latency_seconds: seconds,
        };
    }

    /// Commits proposals until [`Proposals::close`].
    ///
    /// # Errors
    /// Returns the reason if Raft has failed.
    pub(super) async fn run(
        self: &Arc<Self>,
        leader: &LeaderClient,
        shared: &Arc<Shared>,
    ) -> Result<(), String> {
        let raft = &leader.raft;
        let mut metrics = raft.metrics();
        loop {
            let group = tokio::select! {
                group = self.next() => group,
                reason = shared.failure() => return Err(reason),
                failed = self.follow_metrics(leader, shared, &mut metrics) => return failed,
                reason = self.resolve_doubt(leader, shared) => return Err(reason),
                () = self.transfer_requested.notified() => {
                    let to = self.transfer_to.lock().take();
                    if let Some(to) = to {
                        leader.transfer_leadership(shared, to.0, &self.is_transferring).await;
                    }
                    continue;
                }
            };
            let Some(group) = group else { return Ok(()) };
            #[expect(clippy::disallowed_methods, reason = "measures the commit latency")]
            let started = Instant::now();
            self.commit_group(leader, shared, group).await?;
            self.update_stats(&raft.metrics().borrow(), Some(started.elapsed()));
            if shared.snapshot_is_due() {
                raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
            }
        }
    }

    /// Keeps the statistics current and triggers snapshots, until Raft fails.
    async fn follow_metrics(
        &self,
        leader: &LeaderClient,
        shared: &Shared,
        metrics: &mut watch::Receiver<RaftMetrics<u64, BasicNode>>,
    ) -> Result<(), String> {
        loop {
            let changed = metrics.changed().await;
            // Catches failures outside a proposal, such as a failed snapshot.
            if let Err(fatal) = &metrics.borrow_and_update().running_state {
                return Err(fatal.to_string());
            }
            changed.map_err(|_| "Raft has stopped".to_owned())?;
            self.update_stats(&metrics.borrow(), None);
            if shared.snapshot_is_due() {
                leader.raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
            }
        }
    }

    /// Commits an empty batch if names are in doubt, because no other batch may follow. Returns
    /// only if Raft fails, with the reason.
    async fn resolve_doubt(&self, leader: &LeaderClient, shared: &Shared) -> String {
        if !self.in_doubt.lock().is_empty() {
            match commit_now(leader, shared, Vec::new(), Timestamp(0)).await {
                Err(WriteError::Fatal(reason)) => return reason,
                // Without a timeout, any other error means that a snapshot contains the batch.
                _ => self.in_doubt.lock().clear(),
            }
        }
        std::future::pending().await
    }

    async fn commit_group(
        self: &Arc<Self>,
        leader: &LeaderClient,
        shared: &Arc<Shared>,
        group: Vec<Pending>,
    ) -> Result<(), String> {
        // The level never falls, so the form that it allows now is still allowed at the commit.
        let level = shared.feature_level().unwrap_or_default();
        let mut open = Vec::new();
        for Pending { command, at, waiter, interest } in group {
            match StoredChange::new(command, level) {
                Ok(change) => {
                    open.push(Prepared { entry: StampedEntry { at, change }, waiter, interest });
                }
                Err(error) => waiter.refuse(error),
            }
        }
        loop {
            for withdrawn in open.extract_if(.., |it| it.is_withdrawn(&leader.network)) {
                withdrawn.waiter.refuse(BrokerError::Unsettled(WITHDRAWN.into()));
            }
            if open.is_empty() {
                return Ok(());
            }
            if let Err(reason) = self.commit_batch(leader, shared, &mut open).await {
                open.into_iter().for_each(|it| it.waiter.refuse(BrokerError::ShuttingDown));
                return Err(reason);
            }
        }
    }

    /// Commits the first proposals of `open` as one entry, and removes them. They all stay if one
    /// is withdrawn in time.
    async fn commit_batch(
        self: &Arc<Self>,
        leader: &LeaderClient,
        shared: &Arc<Shared>,
        open: &mut Vec<Prepared>,
    ) -> Result<(), String> {
        let (batch_id, receiver) = shared.next_batch();
        let mut entries = open.iter().map(|it| it.entry.clone());
        let batch = Batch::collect(batch_id, &mut entries, GROUP_COMMANDS_MAX, GROUP_BYTES_MAX)
            .map_err(|error| error.to_string())?;
        let n = batch.changes().len();
        let is_withdrawn =
            |open: &[Prepared]| open[..n].iter().any(|it| it.is_withdrawn(&leader.network));
        let timeout = Some(PROPOSAL_TIMEOUT);
        let written = leader.write(shared, &batch, receiver, timeout, || is_withdrawn(open)).await;
        match written {
            Ok(_) => self.in_doubt.lock().clear(),
            // Also after `NoLeader`, which a leader up to release 0.4.0 can cause wrongly.
            Err(_) => {
                let names = open[..n].iter_mut().filter_map(|it| it.waiter.take_names());
                self.in_doubt.lock().extend(names);
            }
        }
        let error = match written {
            Ok(results) if results.len() == n => {
                let mut completed = Vec::new();
                for (result, Prepared { entry, waiter, .. }) in
                    results.into_iter().zip(open.drain(..n))
                {
                    match waiter {
                        Waiter::Topology(done, names) => {
                            drop(names);
                            if entry.change.is_visible() {
                                completed.push((result.into_topology(), entry.at, done));
                            } else {
                                done(result.into_topology().outcome);
                            }
                        }
                        Waiter::Cluster(done) => done(result.into_cluster()),
                    }
                }
                ApplyBarrier::new(self, shared, completed)
                    .release_when_applied(&leader.network, leader.me);
                return Ok(());
            }
            Ok(_) if is_withdrawn(open) => return Ok(()),
            // The node has shut down before the entry was applied.
            Ok(_) => BrokerError::ShuttingDown,
            Err(WriteError::Fatal(reason)) => return Err(reason),
            Err(failure) => BrokerError::Unsettled(failure.to_string().into()),
        };
        open.drain(..n).for_each(|it| it.waiter.refuse(error.clone()));
        Ok(())
    }
}

/// Commits `changes` as one entry, without a timeout. Nothing else may wait for a batch of this
/// node meanwhile, because [`Shared`] keeps one waiter.
pub(super) async fn commit_now(
    leader: &LeaderClient,
    shared: &Shared,
    changes: Vec<StoredChange>,
    at: Timestamp,
) -> Result<Vec<ApplyResult>, WriteError> {
    let mut stamps = changes.into_iter().map(|change| StampedEntry { at, change });
    let (batch_id, receiver) = shared.next_batch();
    let batch = Batch::collect(batch_id, &mut stamps, usize::MAX, usize::MAX);
    let batch = batch.map_err(|error| WriteError::Fatal(error.to_string()))?;
    leader.write(shared, &batch, receiver, None, || false).await
}
