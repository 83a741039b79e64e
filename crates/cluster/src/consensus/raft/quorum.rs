//! Confirms with a majority that this node is still the Raft leader, before it grants a lease.
//!
//! openraft's own check gives each voter one heartbeat interval, and then waits until the leader
//! has applied its log. A distant voter or a long apply on the leader would stop all leases.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{BasicNode, Membership, Raft, ServerState};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::append::{AppendResult, keepalive};
use super::network::Network;
use super::types::Config;
use crate::liveness::LEASE_MS;

/// The Raft voters: one set, or two during a membership change.
pub(super) struct VoterSets(Vec<BTreeSet<u64>>);

impl VoterSets {
    pub(super) fn of(membership: &Membership<u64, BasicNode>) -> Self {
        Self(membership.get_joint_config().clone())
    }

    /// Returns each voter once, in the order of ids.
    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flatten().copied().collect::<BTreeSet<_>>().into_iter()
    }

    fn is_majority(&self, nodes: &BTreeSet<u64>) -> bool {
        self.0.iter().all(|set| 2 * set.intersection(nodes).count() > set.len())
    }
}

/// Returns whether this node has connections to a majority. A leader without one must append no
/// change, which would take effect whenever the majority returns, long after its client has left.
pub(super) fn reaches_majority(raft: &Raft<Config>, network: &Network) -> bool {
    let Some(transport) = &network.0 else { return true };
    let mut reached = BTreeSet::from_iter(transport.connected().into_iter().map(|node| node.0));
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    reached.insert(metrics.id);
    VoterSets::of(metrics.membership_config.membership()).is_majority(&reached)
}

/// Waits until `me` and the voters that `answers` yields are a majority of each set, or until no
/// answer is left. The remaining requests go on.
pub(super) async fn has_majority(
    voters: &VoterSets,
    me: u64,
    mut answers: JoinSet<Option<u64>>,
) -> bool {
    let mut agreed = BTreeSet::from([me]);
    while !voters.is_majority(&agreed) {
        let Some(answer) = answers.join_next().await else { return false };
        agreed.extend(answer.ok().flatten());
    }
    answers.detach_all();
    true
}

/// Returns a log index at or above the commit index, once a majority has accepted a request that
/// `send` carried to it after this call began. Returns `None` if this node is not the leader, or if
/// no majority responds within one lease period.
pub(super) async fn confirm_leadership<F: Future<Output = AppendResult> + Send + 'static>(
    raft: &Raft<Config>,
    send: impl Fn(u64, AppendEntriesRequest<Config>) -> F,
) -> Option<u64> {
    let confirmed = async {
        let leading = raft.with_raft_state(|state| {
            let voters = VoterSets::of(state.membership_state.effective().membership());
            let is_leader = state.server_state == ServerState::Leader;
            is_leader.then(|| (*state.vote_ref(), state.committed, voters))
        });
        let (vote, committed, voters) = leading.await.ok()??;
        let (me, last) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow();
            (metrics.id, metrics.last_log_index)
        };
        let mut responses = JoinSet::new();
        for voter in voters.ids().filter(|voter| *voter != me) {
            let response = send(voter, keepalive(vote, committed));
            responses.spawn(async move {
                matches!(response.await, Ok(AppendEntriesResponse::Success)).then_some(voter)
            });
        }
        if !has_majority(&voters, me, responses).await {
            return None;
        }
        // A new or restarted leader may not know yet how much of its log is committed.
        last.max(committed.map(|log| log.index))
    };
    timeout(Duration::from_millis(LEASE_MS), confirmed).await.ok()?
}
