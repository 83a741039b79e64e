//! Runs a starting member's [`Probation`]: asks the peers for their Raft state, and lets the node
//! campaign and vote only as far as that allows.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::leader::LeaderClient;
use super::messages::{RaftRequest, RaftResponse};
use super::network::RequestError;
use super::types::{RaftLogId, Vote, stored_log_id};
use crate::admission::probation::{Ballot, GRACE_MS, LogEnd, Probation, Report, Round};
use crate::consensus::encoding::{StoredLogId, StoredVote};
use crate::ids::NodeId;
use crate::transport::Transport;

/// The pause between two rounds, and the timeout of a question.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const QUESTION_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a leader's waiting request is judged again.
const ADMISSION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A leader's response to every vote request. Release 0.2.0 sends the same text.
pub(super) const MAJORITY_FOLLOWS: &str = "a majority follows this leader";

const SOLE_VOTER_ROLLED_BACK: &str = "its data directory is an older copy: another node has Raft \
    entries that this node wrote and has lost, and no other node can lead. Put the current \
    directory back. If it is gone, stop both nodes, delete `cluster.json` on the one whose data to \
    keep, run `leveret cluster init` on it, and join the other with an empty directory";

const NO_OTHER_VOTER: &str = "a repair has emptied its metadata, and no other node can lead and \
    send it, because this node was the only Raft voter. Stop the other node, replace the directory \
    `meta` here with a copy of its `meta`, and start both. If no node has the metadata, delete \
    `cluster.json` here to run standalone, which saves the messages in `set-aside`";

const WAITING_AS_OLDER_COPY: &str = "this node waits because its data directory is an older copy, \
    which does not count towards a majority. Start the other nodes. If they run and refuse it, put \
    the current directory back or replace this node";

/// The limits on this node's part in elections.
#[derive(Default)]
pub(super) struct VoteGate {
    /// The probation with its start time, while it lasts.
    probation: Mutex<Option<(Probation, Instant)>>,
    may_campaign: AtomicBool,
}

impl VoteGate {
    #[expect(clippy::disallowed_methods, reason = "Raft's timers use the local monotonic clock")]
    pub(super) fn begin(&self, transport: &Transport) {
        let probation =
            if transport.has_lost_log() { Probation::without_log() } else { Probation::default() };
        *self.probation.lock() = Some((probation, Instant::now()));
    }

    /// Ends the probation. Returns whether the data directory has proved to be an older copy.
    pub(super) fn end(&self, transport: &Transport) -> bool {
        self.may_campaign.store(true, Ordering::Relaxed);
        transport.note_log_restored();
        self.probation.lock().take().is_some_and(|(probation, _)| probation.is_rolled_back())
    }

    pub(super) fn may_campaign(&self) -> bool {
        self.may_campaign.load(Ordering::Relaxed)
    }

    /// Returns the log line of a starting node that has not heard from a leader.
    pub(super) fn reason_for_waiting(&self) -> &'static str {
        if self.with(|probation, _| probation.is_rolled_back()) == Some(true) {
            WAITING_AS_OLDER_COPY
        } else {
            "waiting for a majority of the cluster's nodes"
        }
    }

    pub(super) fn note_committed(&self, entry: StoredLogId) {
        self.with(|probation, _| probation.note_committed(log_end(Some(entry))));
    }

    /// Returns the request to pass to Raft. A candidate that this node may not support gets the
    /// response to a [`question`], which grants nothing.
    pub(super) fn screen(&self, request: VoteRequest<u64>) -> VoteRequest<u64> {
        let is_question = request.vote == Vote::default();
        if is_question || self.admits_candidate(request.last_log_id) { request } else { question() }
    }

    /// Returns whether this node may support a candidate whose log ends at `last`.
    pub(super) fn admits_candidate(&self, last: Option<RaftLogId>) -> bool {
        let end = log_end(last.as_ref().map(stored_log_id));
        let may_support = self.with(|probation, now_ms| {
            probation.note_election(now_ms);
            probation.may_support(end, now_ms)
        });
        may_support != Some(false)
    }

    /// Waits briefly until this node may accept entries from `leader`, and returns whether it may.
    pub(super) async fn admits_leader(&self, leader: StoredVote) -> bool {
        let leader = Ballot { term: leader.term, node: leader.node };
        let may_follow = |probation: &mut Probation, now_ms| {
            probation.note_election(now_ms);
            probation.may_follow(leader, now_ms)
        };
        let admitted = async {
            while self.with(may_follow) == Some(false) {
                sleep(ADMISSION_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(QUESTION_TIMEOUT, admitted).await.is_ok()
    }

    /// Returns a vote that ends the term of `leader`, if that leader would not send this node the
    /// entries that it has lost. The vote is for no node, so it promises nothing.
    pub(super) fn vote_against(&self, leader: StoredVote) -> Option<Vote> {
        let ballot = Ballot { term: leader.term, node: leader.node };
        let needs_new_term = self.with(|probation, _| probation.needs_new_term(ballot))?;
        needs_new_term.then(|| Vote::new(leader.term + 1, NodeId::default().0))
    }

    /// Asks the peers in rounds, and enables elections while this node's own log qualifies. Runs
    /// until it is dropped, or returns the reason why the node can never catch up.
    pub(super) async fn run(&self, leader: &LeaderClient) -> String {
        loop {
            let round = ask(leader).await;
            let may_campaign = self.with(|probation, now_ms| {
                let was_rolled_back = probation.is_rolled_back();
                probation.observe(leader.me, &round, now_ms);
                if probation.is_rolled_back() && !was_rolled_back {
                    warn!(
                        "this node's data directory is an older copy: it has lost Raft entries or \
                         a vote. It takes no part in elections unless enough other nodes respond"
                    );
                }
                probation.may_support(round.own.end, now_ms)
            });
            if self.with(|probation, now_ms| probation.is_leaderless(now_ms)) == Some(true) {
                return NO_OTHER_VOTER.to_owned();
            }
            self.may_campaign.store(may_campaign != Some(false), Ordering::Relaxed);
            sleep(ROUND_INTERVAL).await;
        }
    }

    fn with<R>(&self, work: impl FnOnce(&mut Probation, u64) -> R) -> Option<R> {
        let mut state = self.probation.lock();
        let (probation, since) = state.as_mut()?;
        Some(work(probation, since.elapsed().as_millis() as u64))
    }
}

/// Compares the only voter's state with that of its learners, before it elects itself. It waits at
/// most [`GRACE_MS`] for them.
///
/// # Errors
/// Returns the reason if the voter is rolled back, and would overwrite committed entries.
pub(super) async fn check_sole_voter(leader: &LeaderClient) -> Result<(), String> {
    let rounds = async {
        loop {
            let round = ask(leader).await;
            if round.proves_rollback(leader.me) {
                return Err(SOLE_VOTER_ROLLED_BACK.to_owned());
            }
            if round.learners.iter().all(Option::is_some) {
                return Ok(());
            }
            sleep(ROUND_INTERVAL).await;
        }
    };
    tokio::time::timeout(Duration::from_millis(GRACE_MS), rounds).await.unwrap_or(Ok(()))
}

/// Returns a vote request for term 0. Every release responds with its vote and its last entry, and
/// changes nothing. Only a leader that a majority follows refuses it.
pub(super) fn question() -> VoteRequest<u64> {
    VoteRequest { vote: Vote::default(), last_log_id: None }
}

/// Asks all members at once, and this node last.
async fn ask(leader: &LeaderClient) -> Round {
    let members = leader.raft.metrics().borrow().membership_config.membership().clone();
    let (ids, voters): (Vec<u64>, Vec<u64>) = match &leader.network.0 {
        Some(transport) if transport.has_lost_log() => {
            let peers: Vec<_> = transport.peer_addresses().iter().map(|(id, _)| id.0).collect();
            (peers.clone(), peers)
        }
        _ => (members.nodes().map(|(id, _)| *id).collect(), members.voter_ids().collect()),
    };
    let mut questions = JoinSet::new();
    for id in ids.into_iter().filter(|id| *id != leader.me) {
        let network = leader.network.clone();
        questions.spawn(async move {
            let request = RaftRequest::vote(&question());
            let limit = network.allowing_for_distance(QUESTION_TIMEOUT);
            (id, network.request(id, &request, limit).await)
        });
    }
    let mut round = Round::default();
    for (id, response) in questions.join_all().await {
        if matches!(&response, Err(RequestError::Refused(_, reason)) if reason == MAJORITY_FOLLOWS)
        {
            round.leader = Some(id);
        }
        let report = response.ok().and_then(report);
        if voters.contains(&id) { round.voters.push(report) } else { round.learners.push(report) }
    }
    round.had_index = leader.network.0.as_ref().map_or(0, |it| it.index_claimed_by_peers());
    match leader.raft.vote(question()).await.ok().map(RaftResponse::from).and_then(report) {
        Some(own) => Round { own, ..round },
        // Raft has stopped, which ends the start.
        None => std::future::pending().await,
    }
}

fn report(response: RaftResponse) -> Option<Report> {
    let RaftResponse::Voted { stored_vote, last, .. } = response else { return None };
    let vote = Ballot { term: stored_vote.term, node: stored_vote.node };
    Some(Report { vote, end: log_end(last) })
}

fn log_end(last: Option<StoredLogId>) -> LogEnd {
    let end = |StoredLogId { term, node, index }| LogEnd { writer: Ballot { term, node }, index };
    last.map(end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the start time does not affect the result")]
    fn node_that_is_refused_as_an_older_copy_gives_that_reason_for_waiting() {
        let gate = VoteGate::default();
        *gate.probation.lock() = Some((Probation::default(), Instant::now()));
        assert!(gate.reason_for_waiting().starts_with("waiting for a majority"));
        let refused = Round { had_index: 71, voters: vec![None, None], ..Round::default() };
        gate.with(|probation, now_ms| probation.observe(1, &refused, now_ms));
        assert_eq!(gate.reason_for_waiting(), WAITING_AS_OLDER_COPY);
    }
}
