//! Detects that the Raft thread has not run, as on a starved or suspended machine. The silence of
//! the other nodes in that time is no evidence against them: their requests wait to be read.

use leveret_model::Timestamp;

use super::ELECTION_TIMEOUT_MS;
use crate::liveness::HEARTBEAT_MS;

/// The longest that a pause postpones this node's candidacy, in milliseconds: as long as a request
/// from the leader does.
const HOLD_MAX_MS: u64 = 2 * ELECTION_TIMEOUT_MS.1;

/// Watches the rounds of the heartbeat loop.
pub(super) struct Pauses {
    ran_at: Timestamp,
    /// The end of the current hold on elections.
    held_until: Option<Timestamp>,
    /// The time of the leader's last request before the latest hold. Each request allows one hold,
    /// so a node that is paused repeatedly still replaces a dead leader.
    held_for: Option<Timestamp>,
}

/// What the heartbeat loop must do in one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Round {
    /// The time since the last round in which the thread did not run, in milliseconds.
    pub(super) paused_ms: u64,
    /// Whether the node may campaign from now on, if that has changed.
    pub(super) may_campaign: Option<bool>,
}

impl Pauses {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { ran_at: now, held_until: None, held_for: None }
    }

    /// Records a round. `leader_heard_at` is the time of the last request from a Raft leader.
    pub(super) fn observe(&mut self, leader_heard_at: Option<Timestamp>, now: Timestamp) -> Round {
        let late_ms = now.since(self.ran_at).saturating_sub(HEARTBEAT_MS);
        let paused_ms = if late_ms >= HEARTBEAT_MS { late_ms } else { 0 };
        self.ran_at = now;
        let may_campaign = if paused_ms > 0 && leader_heard_at > self.held_for {
            self.held_for = leader_heard_at;
            self.held_until = Some(now.plus(paused_ms.min(HOLD_MAX_MS)));
            Some(false)
        } else {
            self.held_until.take_if(|until| *until <= now).map(|_| true)
        };
        Round { paused_ms, may_campaign }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_of_the_leader_allows_one_bounded_hold() {
        let mut pauses = Pauses::new(Timestamp(0));
        let mut round = |heard_at, now| {
            let round = pauses.observe(Some(Timestamp(heard_at)), Timestamp(now));
            (round.paused_ms, round.may_campaign)
        };
        assert_eq!(round(400, 900), (0, None));
        assert_eq!(round(800, 61_400), (60_000, Some(false)));
        assert_eq!(round(800, 62_900), (1_000, None));
        assert_eq!(round(800, 61_400 + HOLD_MAX_MS), (500, Some(true)));
        assert_eq!(round(800, 70_400), (6_000, None));
        assert_eq!(round(70_500, 72_900), (2_000, Some(false)));
    }
}
