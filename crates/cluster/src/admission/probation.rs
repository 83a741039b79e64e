//! Decides which Raft candidates a starting node may support, including itself, and which leaders
//! it may follow.
//!
//! Its data directory may be an older copy, which has forgotten votes and acknowledged entries. It
//! could then elect a node that lacks committed entries, or give a deposed leader a majority. Until
//! it has caught up, it therefore judges both by the best log that its peers report.
//!
//! A node whose Raft store a repair has emptied does not even know who the voters are. It waits for
//! all its peers, or for a leader whom a majority follows without it.

/// How long a starting node waits for the remaining voters once an election is possible, in
/// milliseconds. A follower would not campaign sooner anyway.
pub(crate) const GRACE_MS: u64 = 3_000;

/// How long it holds out for the best log, in milliseconds. The node that has it may have failed
/// since, or be unable to win.
const PATIENCE_MS: u64 = 15_000;

/// How long a node without a log waits for an election while every peer still follows it or has no
/// log either, in milliseconds. A voter would have campaigned twice by then.
const LEADERLESS_MS: u64 = 8_000;

/// A term and the node that campaigns or leads in it, in the order of Raft votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ballot {
    pub(crate) term: u64,
    pub(crate) node: u64,
}

/// The last entry of a Raft log. A greater one is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogEnd {
    /// The leader that wrote the entry.
    pub(crate) writer: Ballot,
    pub(crate) index: u64,
}

/// The durable Raft state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) vote: Ballot,
    pub(crate) end: LogEnd,
}

/// One round of questions to the other members.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// This node's state, read after the responses arrived.
    pub(crate) own: Report,
    /// The response of each other voter.
    pub(crate) voters: Vec<Option<Report>>,
    /// The response of each other member without a vote.
    pub(crate) learners: Vec<Option<Report>>,
    /// The peer that has responded as a leader whom a majority follows.
    pub(crate) leader: Option<u64>,
    /// The highest index that this node once had, according to the peers that refuse it.
    pub(crate) had_index: u64,
}

impl Round {
    /// Returns whether a peer has a vote or an entry that came from the node `me`, which has no
    /// record of it. A node stores both before it sends them, and only a later leader truncates.
    /// A committed entry that the node has acknowledged and lacks is proof too.
    pub(crate) fn proves_rollback(&self, me: u64) -> bool {
        let Report { vote, end } = self.own;
        if end.index < self.had_index {
            return true;
        }
        self.voters.iter().chain(&self.learners).flatten().any(|peer| {
            let writer = peer.end.writer;
            peer.vote.node == me && peer.vote > vote
                || writer.node == me && writer >= vote && peer.end > end
        })
    }
}

/// The knowledge of a node that has not caught up with a leader since it started.
#[derive(Debug, Default)]
pub(crate) struct Probation {
    /// The most up-to-date log that a voter has reported.
    best: LogEnd,
    /// The last entry that a leader has declared committed.
    committed: LogEnd,
    has_heard_all: bool,
    /// Whether every majority has a member, other than this node, that has responded.
    has_heard_every_majority: bool,
    /// The leader of a majority in the last round.
    leader: Option<u64>,
    /// When an election first became possible, in milliseconds.
    possible_since: Option<u64>,
    is_rolled_back: bool,
    /// `Some` if a repair has emptied this node's Raft store.
    lost_log: Option<LostLog>,
}

/// The knowledge that only a node without its log needs.
#[derive(Debug, Default)]
struct LostLog {
    /// The first leader that has sent entries.
    first_leader: Option<Ballot>,
    /// Since when all peers respond and none of them campaigns, in milliseconds.
    leaderless_since: Option<u64>,
}

impl Probation {
    /// Starts the probation of a node without its log. Every peer counts as a voter in its rounds.
    pub(crate) fn without_log() -> Self {
        Self { lost_log: Some(LostLog::default()), ..Self::default() }
    }

    /// Takes in the responses to the node `me`.
    pub(crate) fn observe(&mut self, me: u64, round: &Round, now_ms: u64) {
        let responses = || round.voters.iter().flatten();
        self.best = responses().map(|peer| peer.end).fold(self.best, LogEnd::max);
        self.has_heard_all |= responses().count() == round.voters.len();
        let n_voters = round.voters.len() + 1;
        let n_silent = round.voters.len() - responses().count();
        self.has_heard_every_majority |= 2 * (n_silent + 1) <= n_voters || n_silent == 0;
        self.leader = round.leader;
        if let Some(lost) = &mut self.lost_log {
            let is_passive = |peer: &Option<Report>| {
                peer.is_some_and(|peer| peer.vote.node == me || peer.end == LogEnd::default())
            };
            let since = lost.leaderless_since.unwrap_or(now_ms);
            lost.leaderless_since = round.voters.iter().all(is_passive).then_some(since);
        } else {
            self.is_rolled_back |= round.proves_rollback(me);
        }
        if 2 * (n_voters - n_silent) > n_voters {
            self.note_election(now_ms);
        }
    }

    /// Records that an election is possible, because a majority or a candidate is there.
    pub(crate) fn note_election(&mut self, now_ms: u64) {
        self.possible_since.get_or_insert(now_ms);
    }

    pub(crate) fn note_committed(&mut self, entry: LogEnd) {
        self.committed = self.committed.max(entry);
    }

    /// Returns whether this node's data directory is known to be an older copy.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.is_rolled_back
    }

    /// Returns whether this node may vote for a candidate whose log ends at `end`.
    pub(crate) fn may_support(&self, end: LogEnd, now_ms: u64) -> bool {
        let gives_up = self.waited_ms(now_ms) >= PATIENCE_MS
            && !self.is_rolled_back
            && self.lost_log.is_none();
        end >= self.committed && self.is_informed(now_ms) && (end >= self.best || gives_up)
    }

    /// Returns whether this node may accept entries from `leader`. It may have voted for a later
    /// one, whose entries the two would then overwrite.
    pub(crate) fn may_follow(&self, leader: Ballot, now_ms: u64) -> bool {
        leader >= self.best.writer && (self.leader == Some(leader.node) || self.is_informed(now_ms))
    }

    /// Returns whether `leader` must end its term before this node follows. A leader never resends
    /// entries that a follower has acknowledged in its term, which the first one may have seen.
    pub(crate) fn needs_new_term(&mut self, leader: Ballot) -> bool {
        self.lost_log
            .as_mut()
            .is_some_and(|lost| leader <= *lost.first_leader.get_or_insert(leader))
    }

    /// Returns whether this node has lost its log, and no other node can lead and send it.
    pub(crate) fn is_leaderless(&self, now_ms: u64) -> bool {
        let since = self.lost_log.as_ref().and_then(|lost| lost.leaderless_since);
        since.is_some_and(|since| now_ms.saturating_sub(since) >= LEADERLESS_MS)
    }

    /// A node that is known to be rolled back does not count on its own log at all.
    fn is_informed(&self, now_ms: u64) -> bool {
        if self.lost_log.is_some() {
            return self.has_heard_all;
        }
        match self.is_rolled_back {
            true => self.has_heard_every_majority,
            false => self.has_heard_all || self.waited_ms(now_ms) >= GRACE_MS,
        }
    }

    fn waited_ms(&self, now_ms: u64) -> u64 {
        self.possible_since.map_or(0, |since| now_ms.saturating_sub(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: u64 = 1;

    fn end(term: u64, node: u64, index: u64) -> LogEnd {
        LogEnd { writer: Ballot { term, node }, index }
    }

    /// Returns the state of a node that follows the writer of its last entry.
    fn follows(end: LogEnd) -> Report {
        Report { vote: end.writer, end }
    }

    fn round(own: Report, voters: [Option<Report>; 2]) -> Round {
        Round { own, voters: voters.into(), ..Round::default() }
    }

    fn after(round: &Round) -> Probation {
        let mut probation = Probation::default();
        probation.observe(ME, round, 0);
        probation
    }

    #[test]
    fn only_the_nodes_own_forgotten_vote_or_entry_proves_a_rollback() {
        let proves = |own, peer| round(own, [Some(peer), None]).proves_rollback(ME);
        let leader = follows(end(2, ME, 7));
        assert!(proves(leader, follows(end(2, ME, 8))));
        assert!(proves(leader, Report { vote: Ballot { term: 3, node: ME }, ..leader }));
        assert!(proves(follows(end(1, 2, 5)), leader));
        assert!(!proves(leader, leader));
        assert!(!proves(leader, follows(end(3, 2, 9))));
        // A later leader has truncated this node's own entries.
        let deposed = Report { vote: Ballot { term: 3, node: 2 }, ..leader };
        assert!(!proves(deposed, follows(end(2, ME, 8))));
    }

    #[test]
    fn candidate_needs_the_best_reported_log_until_patience_ends() {
        let (short, long) = (end(2, 2, 7), end(2, 2, 9));
        let probation = after(&round(follows(short), [Some(follows(long)), Some(follows(short))]));
        assert!(probation.may_support(long, 0));
        assert!(!probation.may_support(short, PATIENCE_MS - 1));
        assert!(probation.may_support(short, PATIENCE_MS));
    }

    #[test]
    fn node_that_is_known_to_be_rolled_back_never_settles_for_less() {
        let (short, long) = (end(2, ME, 7), end(2, ME, 9));
        let mut probation = after(&round(follows(short), [Some(follows(long)), None]));
        probation.observe(ME, &round(follows(short), [None, Some(follows(short))]), 1);
        assert!(probation.is_rolled_back() && !probation.may_support(short, u64::MAX));
        assert!(!probation.may_support(long, u64::MAX), "the silent voter may have more");
        probation.observe(ME, &round(follows(short), [Some(follows(long)); 2]), 2);
        assert!(probation.may_support(long, 2));
    }

    #[test]
    fn refused_node_neither_votes_nor_follows_on_the_word_of_one_voter() {
        let own = follows(end(2, 2, 7));
        let probation = after(&Round { had_index: 8, ..round(own, [Some(own), None]) });
        assert!(!probation.may_support(own.end, u64::MAX));
        assert!(!probation.may_follow(own.vote, u64::MAX));
    }

    #[test]
    fn leader_is_followed_at_once_only_if_it_has_a_majority_or_no_voter_knows_a_later_one() {
        let (own, later) = (follows(end(2, 2, 7)), follows(end(3, 3, 8)));
        let follows_at = |round: &Round, now_ms| after(round).may_follow(own.vote, now_ms);
        assert!(follows_at(&Round { leader: Some(2), ..round(own, [None, None]) }, 0));
        assert!(follows_at(&round(own, [Some(own), Some(own)]), 0));
        assert!(!follows_at(&round(own, [Some(own), None]), GRACE_MS - 1));
        assert!(follows_at(&round(own, [Some(own), None]), GRACE_MS));
        assert!(!follows_at(&round(own, [Some(own), Some(later)]), u64::MAX));
    }

    #[test]
    fn missing_voter_is_awaited_from_when_an_election_is_possible() {
        let own = follows(end(2, 2, 7));
        let mut probation = after(&round(own, [None, None]));
        assert!(!probation.may_support(own.end, 60_000));
        probation.observe(ME, &round(own, [Some(own), None]), 60_000);
        assert!(!probation.may_support(own.end, 60_000 + GRACE_MS - 1));
        assert!(probation.may_support(own.end, 60_000 + GRACE_MS));
    }

    #[test]
    fn node_without_a_log_needs_all_peers_or_the_leader_of_a_majority() {
        let (short, long) = (follows(end(2, 2, 7)), follows(end(2, 2, 9)));
        let mut probation = Probation::without_log();
        let partial = || round(Report::default(), [Some(short), None]);
        probation.observe(ME, &partial(), 0);
        assert!(!probation.may_support(short.end, u64::MAX));
        assert!(!probation.may_follow(short.vote, u64::MAX));
        probation.observe(ME, &Round { leader: Some(2), ..partial() }, 0);
        assert!(probation.may_follow(short.vote, 0) && !probation.may_support(short.end, u64::MAX));
        probation.observe(ME, &round(Report::default(), [Some(short), Some(long)]), 0);
        assert!(probation.may_support(long.end, 0) && !probation.may_support(short.end, u64::MAX));
        assert!(!probation.is_leaderless(u64::MAX) && !probation.is_rolled_back());
    }

    #[test]
    fn node_without_a_log_gives_up_only_while_no_peer_campaigns() {
        let mut probation = Probation::without_log();
        let learner = follows(end(2, ME, 7));
        let candidate = Report { vote: Ballot { term: 3, node: 2 }, ..learner };
        probation.observe(ME, &round(Report::default(), [Some(learner); 2]), 0);
        assert!(
            !probation.is_leaderless(LEADERLESS_MS - 1) && probation.is_leaderless(LEADERLESS_MS)
        );
        probation.observe(ME, &round(Report::default(), [Some(learner), Some(candidate)]), 1);
        assert!(!probation.is_leaderless(u64::MAX));
    }

    #[test]
    fn candidate_without_a_committed_entry_is_never_supported() {
        let own = follows(end(2, 2, 7));
        let mut probation = after(&round(own, [Some(own), Some(own)]));
        probation.note_committed(end(2, 2, 8));
        assert!(!probation.may_support(own.end, u64::MAX));
    }
}
