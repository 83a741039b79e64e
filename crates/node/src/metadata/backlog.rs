//! Passes changed queue assignments to the replicas and proxies of this node.
//!
//! One Raft entry can change every assignment, and a lease is renewed only when the log is applied.
//! A large change is therefore followed in steps, after its entry counts as applied. To a replica
//! that is the same as a late entry, which is safe with one exception: a leader that has been
//! replaced must stop before the lease is renewed (R14). Such queues never wait.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::{MetadataChanges, QueueAssignment};
use leveret_engine::{QueueId, Timestamp};
use parking_lot::{Mutex, ReentrantMutex, ReentrantMutexGuard};

use crate::proxy::ProxyCoordinator;
use crate::replication::ReplicaManager;
use crate::state::{AT_ONCE, Armed, NodeState, Peers, Timer};

/// How long a step waits for the Raft entry that is being applied, in milliseconds.
const RETRY_MS: u64 = 2;

/// The queues whose replica and proxy have not seen their latest assignment.
pub(crate) struct AssignmentBacklog {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    replicas: Arc<ReplicaManager>,
    coordinator: Arc<ProxyCoordinator>,
    /// See [`Self::lock`].
    applying: ReentrantMutex<()>,
    waiting: Mutex<Waiting>,
    armed: Armed,
}

#[derive(Default)]
struct Waiting {
    queues: BTreeSet<QueueId>,
    /// The time of the latest change that has added queues. A new leader's wait for the old lease
    /// must not start earlier.
    changed_at: Timestamp,
}

impl AssignmentBacklog {
    pub(super) fn new(
        state: &Arc<NodeState>,
        replicas: &Arc<ReplicaManager>,
        coordinator: &Arc<ProxyCoordinator>,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            replicas: Arc::clone(replicas),
            coordinator: Arc::clone(coordinator),
            applying: ReentrantMutex::default(),
            waiting: Mutex::default(),
            armed: Armed::default(),
        }
    }

    /// Excludes steps while the caller changes assignments and follows them. A step relies on the
    /// assignments staying the same.
    pub(super) fn lock(&self) -> ReentrantMutexGuard<'_, ()> {
        self.applying.lock()
    }

    /// Follows changed assignments, or schedules that if there are many. The caller holds
    /// [`Self::lock`].
    pub(super) fn follow(&self, touched: &[QueueId], now: Timestamp) {
        if touched.len() <= Limits::get().queues_per_step {
            return self.follow_now(touched, now);
        }
        let (later, urgent): (Vec<_>, Vec<_>) = touched.iter().partition(|id| self.may_wait(**id));
        {
            let mut waiting = self.waiting.lock();
            waiting.queues.extend(later);
            waiting.changed_at = waiting.changed_at.max(now);
        }
        self.follow_now(&urgent, now);
        self.state.timers().arm(Timer::Assignments, &self.armed, Some(AT_ONCE));
    }

    /// Follows changed assignments before it returns. The caller holds [`Self::lock`].
    pub(super) fn follow_now(&self, touched: &[QueueId], now: Timestamp) {
        if self.peers.membership().is_none() || touched.is_empty() {
            return;
        }
        debug_assert!(self.applying.is_owned_by_current_thread(), "the backlog is not locked");
        let now = {
            let mut waiting = self.waiting.lock();
            let n_waiting = waiting.queues.len();
            touched.iter().for_each(|queue| _ = waiting.queues.remove(queue));
            if waiting.queues.len() < n_waiting { now.max(waiting.changed_at) } else { now }
        };
        let changes = MetadataChanges { touched: touched.to_vec(), ..MetadataChanges::default() };
        self.coordinator.before_leader_change(&changes, now);
        self.replicas.assignments().follow_changes(&changes, now);
        self.coordinator.after_leader_change(&changes, now);
    }

    /// Follows the next waiting queues. Raft entries take precedence, so it never waits for one.
    pub(crate) fn step(&self, now: Timestamp) {
        self.armed.reset();
        let next = match self.applying.try_lock() {
            Some(_applying) => {
                let step = Limits::get().queues_per_step;
                let queues: Vec<_> =
                    self.waiting.lock().queues.iter().take(step).copied().collect();
                self.follow_now(&queues, now);
                (!self.waiting.lock().queues.is_empty()).then_some(now)
            }
            None => Some(now.plus(RETRY_MS)),
        };
        self.state.timers().arm(Timer::Assignments, &self.armed, next);
    }

    /// Returns whether a queue stays safe while it acts on its previous assignment.
    fn may_wait(&self, id: QueueId) -> bool {
        let assignment = self.peers.metadata().queue(id).cloned();
        let (Some(me), Some(cell), Some(assignment)) =
            (self.peers.membership(), self.state.queues().get(id), assignment)
        else {
            return true;
        };
        let queue = cell.queue.lock();
        let guard = cell.replica.lock();
        let Some(driver) = guard.as_ref() else {
            // Without a log a leader confirms alone.
            return !queue.is_leader()
                || assignment.is_led_by(me.node) && assignment.in_sync().eq([me.node]);
        };
        let keeps_role = |before: &Arc<QueueAssignment>| {
            !before.is_led_by(me.node)
                || (before.leader, before.epoch) == (assignment.leader, assignment.epoch)
        };
        driver.replica().and_then(|replica| replica.assignment()).is_some_and(keeps_role)
    }
}
