//! Decides when this node campaigns. It replaces openraft's election timer, which has no pre-vote.
//!
//! A campaign raises the term, and so deposes the leader even if it fails. A node therefore first
//! asks the voters whether they would elect it. One that returns from a partition or a pause, or
//! that is too distant to win, disturbs nobody.

use std::time::Duration;

use openraft::ServerState;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::ELECTION_TIMEOUT_MS;
use super::handler::RequestHandler;
use super::health;
use super::messages::{PRE_VOTE_VERSION, RaftRequest, RaftResponse};
use super::network::Network;
use super::probation;
use super::quorum::{VoterSets, has_majority};
use super::succession::URGENT_INTERVAL_MS;
use super::types::{RaftLogId, Vote, stored_log_id};
use crate::ids::NodeId;

/// How long openraft waits for a vote. A node that is farther from the majority cannot win.
pub(super) const VOTE_TIMEOUT: Duration = Duration::from_millis(ELECTION_TIMEOUT_MS.0);

/// How long after its leader's last request openraft refuses all candidates.
const LOYALTY: Duration = Duration::from_millis(ELECTION_TIMEOUT_MS.1);

/// The time between two pre-votes of a node, and between the first ones of two nodes.
const STEP: Duration = Duration::from_millis(URGENT_INTERVAL_MS);

/// A timer that is this late shows that the node has not run, as on a starved or suspended machine.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// What matters for an election in this node's Raft state.
struct Standing {
    vote: Vote,
    /// When the vote was cast, or last confirmed by its leader's request.
    voted_at: Option<Instant>,
    is_leader: bool,
    last: Option<RaftLogId>,
    voters: VoterSets,
}

impl Standing {
    /// Returns `None` once Raft has stopped.
    async fn read(handler: &RequestHandler) -> Option<Self> {
        let last = handler.raft.data_metrics().borrow().last_log;
        let standing = handler.raft.with_raft_state(move |state| Self {
            vote: *state.vote_ref(),
            voted_at: state.vote_last_modified(),
            is_leader: state.server_state == ServerState::Leader,
            last,
            voters: VoterSets::of(state.membership_state.effective().membership()),
        });
        standing.await.ok()
    }

    fn leader(&self) -> Option<u64> {
        self.vote.is_committed().then_some(self.vote.leader_id.node_id)
    }

    /// Returns the silence after which the node campaigns, or `None` if it is no candidate.
    fn election_timeout(&self, handler: &RequestHandler) -> Option<Duration> {
        if self.is_leader {
            return None;
        }
        let leader = self.leader().filter(|leader| *leader != handler.me);
        // The higher id wins within a term, so it goes last.
        let mut candidates = self.voters.ids().filter(|id| Some(*id) != leader);
        let turn = STEP * candidates.position(|id| id == handler.me)? as u32;
        let transport = handler.network.0.as_ref()?;
        let may_be_running = leader.is_some_and(|id| !transport.is_gone(NodeId(id)));
        Some(if may_be_running { LOYALTY + VOTE_TIMEOUT + turn } else { LOYALTY + turn })
    }
}

/// Campaigns whenever this node has no leader and can win. Runs until Raft stops.
#[expect(clippy::disallowed_methods, reason = "Raft's timers use the local monotonic clock")]
pub(super) async fn run(handler: RequestHandler) {
    let mut silent_since = Instant::now();
    let mut due_at = silent_since;
    while let Some(standing) = Standing::read(&handler).await {
        let now = Instant::now();
        silent_since = silent_since.max(standing.voted_at.unwrap_or(silent_since));
        if now - due_at >= PAUSE_MIN {
            // The leader's requests of that time may wait to be read.
            silent_since = now.min(silent_since + (now - due_at));
        }
        let silence = now - silent_since;
        let election_timeout = standing.election_timeout(&handler);
        if election_timeout.is_some_and(|timeout| silence >= timeout) {
            campaign(&handler, &standing).await;
        }
        let wait = match election_timeout {
            Some(_) if silence >= LOYALTY => STEP,
            Some(_) => LOYALTY - silence,
            None => LOYALTY,
        };
        due_at = Instant::now() + wait;
        sleep(wait).await;
    }
}

async fn campaign(handler: &RequestHandler, standing: &Standing) {
    if handler.proposals.is_transferring() || !handler.shared.probation.may_campaign() {
        return;
    }
    let mut answers = JoinSet::new();
    for voter in standing.voters.ids().filter(|voter| *voter != handler.me) {
        let network = handler.network.clone();
        let last = standing.last;
        answers.spawn(async move { ask(&network, voter, last).await.then_some(voter) });
    }
    let would_win = timeout(VOTE_TIMEOUT, has_majority(&standing.voters, handler.me, answers));
    // A leader or another candidate may have appeared meanwhile.
    if would_win.await == Ok(true)
        && Standing::read(handler).await.is_some_and(|now| now.voted_at == standing.voted_at)
    {
        // An error means that Raft has stopped, which is reported elsewhere.
        _ = handler.raft.trigger().elect().await;
    }
}

/// Returns whether `voter` would elect this node. One of an older release might, unless it leads.
async fn ask(network: &Network, voter: u64, last: Option<RaftLogId>) -> bool {
    let request = if network.version_of(NodeId(voter)) >= PRE_VOTE_VERSION {
        RaftRequest::PreVote { last: last.as_ref().map(stored_log_id) }
    } else {
        RaftRequest::vote(&probation::question())
    };
    let response = network.request(voter, &request, VOTE_TIMEOUT).await;
    matches!(response, Ok(RaftResponse::Done | RaftResponse::Voted { .. }))
}

/// Returns whether this node would vote for a candidate whose log ends at `last`.
pub(super) async fn would_elect(handler: &RequestHandler, last: Option<RaftLogId>) -> bool {
    let Some(own) = Standing::read(handler).await else { return false };
    let is_loyal = own.leader().is_some() && own.voted_at.is_some_and(|at| at.elapsed() <= LOYALTY);
    last >= own.last
        && !is_loyal
        && !health::refuses_votes(handler)
        && handler.shared.probation.admits_candidate(last)
}

/// Ends this node's leadership without a round trip, by a vote for no node in the next term.
pub(super) async fn step_down(handler: &RequestHandler) {
    let Some(own) = Standing::read(handler).await.filter(|own| own.is_leader) else { return };
    let vote = Vote::new(own.vote.leader_id.term + 1, NodeId::default().0);
    // If an entry is appended meanwhile, Raft refuses, and the caller has to try again.
    _ = handler.raft.vote(openraft::raft::VoteRequest::new(vote, own.last)).await;
}
