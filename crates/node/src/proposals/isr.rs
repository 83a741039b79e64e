//! Paces the ISR changes of the queues that this node leads.
//!
//! A returning node needs one change per queue, and each leader repeats its change until it is
//! applied. A repetition is dropped while the original is pending, so a slow Raft gets no extra
//! work. A window of changes is in flight at a time: they share one Raft entry, and other proposals
//! wait for at most that entry.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::HashSet;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::{ClusterCommand, IsrChange};
use leveret_cluster::{ClusterCommandError, ClusterResult, MetaConsensus};
use leveret_engine::Timestamp;
use parking_lot::Mutex;

/// The ISR changes that are in flight or wait for room in the window.
pub(super) struct IsrProposals {
    meta: Arc<dyn MetaConsensus>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// All changes that are waiting or in flight.
    pending: HashSet<IsrChange>,
    waiting: VecDeque<IsrChange>,
    /// The latest time seen, which stamps the changes that have waited.
    now: Timestamp,
}

impl IsrProposals {
    pub(super) fn new(meta: &Arc<dyn MetaConsensus>) -> Arc<Self> {
        Arc::new(Self { meta: Arc::clone(meta), inner: Mutex::default() })
    }

    /// Proposes a change unless it is pending. Its leader sees the outcome in the assignment.
    pub(super) fn propose(self: &Arc<Self>, change: IsrChange, now: Timestamp) {
        {
            let mut inner = self.inner.lock();
            inner.now = inner.now.max(now);
            match (inner.pending.insert(change), change.in_sync) {
                (false, _) => return,
                (true, true) => inner.waiting.push_back(change),
                // Confirms stall until a removal is committed.
                (true, false) => inner.waiting.push_front(change),
            }
        }
        self.send_next();
    }

    /// Proposes the next waiting change if the window has room.
    fn send_next(self: &Arc<Self>) {
        let (change, now) = {
            let mut inner = self.inner.lock();
            let n_in_flight = inner.pending.len() - inner.waiting.len();
            let has_room = n_in_flight < Limits::get().isr_changes_in_flight;
            let Some(change) = inner.waiting.pop_front_if(|_| has_room) else { return };
            (change, inner.now)
        };
        let this = Arc::downgrade(self);
        let done = move |result| {
            if let Some(this) = this.upgrade() {
                this.complete(change, &result);
            }
        };
        self.meta.decide(ClusterCommand::Alter(change), now, Box::new(done));
    }

    fn complete(self: &Arc<Self>, change: IsrChange, result: &ClusterResult) {
        {
            let Inner { pending, waiting, .. } = &mut *self.inner.lock();
            let was_pending = pending.remove(&change);
            debug_assert!(was_pending, "an ISR change completes once");
            if matches!(result, Err(ClusterCommandError::NotAgreed(_))) {
                // There is no majority, or the node stops. The leaders propose their changes again.
                waiting.drain(..).for_each(|change| _ = pending.remove(&change));
            }
        }
        self.send_next();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use leveret_cluster::ids::{ConfigVersion, Epoch, Incarnation, NodeId, ReplicaId};
    use leveret_cluster::metadata::ClusterReply;
    use leveret_cluster::{ClusterCallback, ProposalCallback, ProposalResult, StateMachine};
    use leveret_engine::{BrokerError, Command, QueueId};

    use super::*;

    /// Records the proposed changes by queue.
    #[derive(Default)]
    struct Recorder(Mutex<VecDeque<(u64, ClusterCallback)>>);

    impl MetaConsensus for Recorder {
        fn attach(&self, _: Weak<dyn StateMachine>) {}

        fn propose(&self, _: Command, _: Timestamp, _: ProposalCallback) -> Option<ProposalResult> {
            unreachable!("only ISR changes are proposed")
        }

        fn decide(&self, command: ClusterCommand, _: Timestamp, done: ClusterCallback) {
            let ClusterCommand::Alter(change) = command else { panic!("{command:?}") };
            self.0.lock().push_back((change.queue.0, done));
        }
    }

    #[test]
    fn changes_pass_through_the_window_once_and_removals_go_first() {
        Limits::set(|limits| limits.isr_changes_in_flight = 2);
        let raft = Arc::new(Recorder::default());
        let proposals = IsrProposals::new(&(Arc::clone(&raft) as _));
        let propose = |queue, in_sync| {
            let change = IsrChange {
                queue: QueueId(queue),
                leader: NodeId(1),
                incarnation: Incarnation(1),
                epoch: Epoch(1),
                cfg: ConfigVersion(1),
                node: NodeId(2),
                in_sync,
                node_incarnation: Incarnation(2),
                rid: ReplicaId(2),
            };
            proposals.propose(change, Timestamp(0));
        };
        let in_flight = || raft.0.lock().iter().map(|(queue, _)| *queue).collect::<Vec<_>>();
        let complete = |result| {
            let (_, done) = raft.0.lock().pop_front().unwrap();
            done(result);
        };
        [1, 1, 2, 3, 3, 2].into_iter().for_each(|queue| propose(queue, true));
        propose(4, false);
        assert_eq!(in_flight(), [1, 2]);
        complete(Ok(ClusterReply::Done));
        assert_eq!(in_flight(), [2, 4]);
        complete(Err(ClusterCommandError::NotAgreed(BrokerError::ShuttingDown)));
        assert_eq!(in_flight(), [4]);
        propose(2, true);
        assert_eq!(in_flight(), [4, 2]);
    }
}
