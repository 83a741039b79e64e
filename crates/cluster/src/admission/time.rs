//! Decides how a member sets its process clock, so that all members share one *cluster time*.
//!
//! Expiry times and delays are stored as absolute times. They fire early after a leader change if
//! the new leader's clock is ahead, so a member does not keep its machine's wall clock.
//!
//! After a stop of all nodes, the cluster time resumes at a time that a majority of the clocks has
//! reached. It may therefore fall behind, which only delays deadlines. A [`TimeRecord`] keeps that
//! lag over the next stop, because catching up would fire deadlines early.

use crate::bugs::Regression;
use leveret_model::Timestamp;

/// How long starting nodes whose clocks disagree wait for the absent members, in milliseconds.
pub const DISPUTE_WAIT_MS: u64 = 10_000;

/// The largest difference between clocks that agree, in milliseconds.
pub const AGREEMENT_MS: u64 = 2_000;

/// The first protocol version whose nodes share the cluster time.
const CLUSTER_TIME_VERSION: u16 = 5;

/// A running node ignores a smaller lead, in milliseconds, so that rounding cannot add up.
const STEP_MIN_MS: i64 = 10;

/// The largest lead that counts as the drift of an oscillator, in milliseconds.
const DRIFT_MAX_MS: i64 = 1_000;

/// A reading of a peer's process clock.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// How far it is ahead of this node's, in milliseconds.
    pub lead_ms: i64,
    /// Whether the peer has registered, and so may have stored times.
    pub is_running: bool,
    /// The newest protocol version of the peer.
    pub version: u16,
}

/// The size of a cluster, including the node that reads the clocks.
#[derive(Clone, Copy, Debug)]
pub struct ClusterSize {
    /// The number of nodes.
    pub n_members: usize,
    /// The number of Raft voters among them.
    pub n_voters: usize,
}

/// The result of reading the clocks at a start. A step is in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartStep {
    /// The step leads to the cluster time.
    Agreed(i64),
    /// The step fires nothing early, but an absent member could show that it leads to a slow clock.
    Disputed(i64),
    /// Too few nodes have responded.
    NoMajority,
}

/// A member's last reading of both of its clocks, which it stores for its next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeRecord {
    /// The cluster time, in milliseconds since the Unix epoch.
    pub cluster_ms: u64,
    /// The machine's wall clock at the same moment.
    pub wall_ms: u64,
}

impl TimeRecord {
    /// Returns the time that a member proposes if it starts when its wall clock shows `wall_ms`.
    /// That keeps a lag of the cluster time, and never precedes the record.
    #[must_use]
    pub fn resume_ms(self, wall_ms: u64) -> u64 {
        let lag_ms = self.wall_ms.saturating_sub(self.cluster_ms);
        let kept_lag_ms = if lag_ms > AGREEMENT_MS { lag_ms } else { 0 };
        wall_ms.saturating_sub(kept_lag_ms).max(self.cluster_ms)
    }
}

/// Returns the smallest lead that fits a clock which showed `theirs` between two local times.
/// Synchronised clocks therefore have a lead of 0 over any connection.
pub(crate) fn lead_ms(theirs: Timestamp, asked_at: Timestamp, answered_at: Timestamp) -> i64 {
    theirs.since(answered_at).cast_signed() - asked_at.since(theirs).cast_signed()
}

/// Returns the step of a node that has not registered yet.
#[must_use]
pub fn step_at_start(peers: &[Reading], size: ClusterSize) -> StartStep {
    let shared = sorted(peers.iter().filter(|peer| peer.has_cluster_time()), None);
    if let Some(lead_ms) = shared.get(shared.len().saturating_sub(1) / 2) {
        return StartStep::Agreed(*lead_ms);
    }
    // Older releases each have their own time, and the earliest makes nothing fire early.
    let running = peers.iter().filter(|peer| peer.is_running);
    if let Some(lead_ms) = running.map(|peer| peer.lead_ms).min() {
        return StartStep::Agreed(lead_ms);
    }
    let all = sorted(peers.iter(), Some(0));
    if Regression::LaterClockWins.is_planted() {
        return StartStep::Agreed(all[all.len() / 2]);
    }
    // All nodes are starting. The latest time that a majority has reached does not change when
    // others take it.
    let majority = size.n_voters.max(all.len()) / 2 + 1;
    let Some(index) = all.len().checked_sub(majority) else { return StartStep::NoMajority };
    let step_ms = all[index];
    let agreeing = all.iter().filter(|lead_ms| lead_ms.abs_diff(step_ms) <= AGREEMENT_MS);
    // A sole voter is a majority, but its clock alone proves nothing.
    if all.len() >= size.n_members || agreeing.count() >= majority.max(2) {
        StartStep::Agreed(step_ms)
    } else {
        StartStep::Disputed(step_ms)
    }
}

/// Returns the step of a registered node, in milliseconds. It is never negative, because that would
/// extend a lease. The node follows the drift of the fastest clock, and a larger lead only if half
/// of the nodes have it, as after a pause of this machine.
pub(crate) fn step_while_running_ms(peers: &[Reading]) -> i64 {
    let all = sorted(peers.iter().filter(|it| it.has_cluster_time()), Some(0));
    let drifts = all.iter().copied().filter(|lead_ms| *lead_ms <= DRIFT_MAX_MS);
    let step_ms = drifts.fold(all[all.len() / 2], i64::max);
    if step_ms < STEP_MIN_MS { 0 } else { step_ms }
}

impl Reading {
    fn has_cluster_time(&self) -> bool {
        self.is_running && self.version >= CLUSTER_TIME_VERSION
    }
}

fn sorted<'a>(peers: impl Iterator<Item = &'a Reading>, own: Option<i64>) -> Vec<i64> {
    let mut leads: Vec<_> = peers.map(|it| it.lead_ms).chain(own).collect();
    leads.sort_unstable();
    leads
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(lead_ms: i64) -> Reading {
        Reading { lead_ms, is_running: true, version: CLUSTER_TIME_VERSION }
    }

    fn starting(lead_ms: i64) -> Reading {
        Reading { is_running: false, ..running(lead_ms) }
    }

    fn older(lead_ms: i64) -> Reading {
        Reading { version: CLUSTER_TIME_VERSION - 1, ..running(lead_ms) }
    }

    #[test]
    fn latency_is_not_mistaken_for_skew() {
        let lead = |theirs| lead_ms(Timestamp(theirs), Timestamp(1_000), Timestamp(1_300));
        assert_eq!([400, 1_000, 1_200, 1_300, 2_000].map(lead), [-600, 0, 0, 0, 700]);
    }

    const THREE: ClusterSize = ClusterSize { n_members: 3, n_voters: 3 };

    #[test]
    fn starting_node_takes_the_time_of_the_running_ones() {
        let step = |peers: &[Reading]| step_at_start(peers, THREE);
        assert_eq!(step(&[running(-45_000), starting(0)]), StartStep::Agreed(-45_000));
        assert_eq!(step(&[running(120_000), older(5)]), StartStep::Agreed(120_000));
        assert_eq!(step(&[older(45_000), older(-3_000)]), StartStep::Agreed(-3_000));
    }

    #[test]
    fn nodes_that_start_together_agree_in_any_order() {
        let cases: [(&[i64], i64); 5] = [
            (&[0, 0, 45_000], 0),
            (&[-9_000_000, 0, 3], 0),
            (&[0, 45_000], 0),
            (&[0, 9_000_000], 0),
            (&[0, 0, 9_000_000, 9_000_000], 0),
        ];
        for (clocks, agreed) in cases {
            let size = ClusterSize { n_members: clocks.len(), n_voters: (clocks.len() - 1) | 1 };
            for first in 0..clocks.len() {
                let mut clocks = clocks.to_vec();
                clocks.rotate_left(first);
                for _ in 0..clocks.len() {
                    let peers: Vec<_> =
                        clocks[1..].iter().map(|clock| starting(clock - clocks[0])).collect();
                    let StartStep::Agreed(step_ms) = step_at_start(&peers, size) else {
                        panic!("{clocks:?}")
                    };
                    clocks[0] += step_ms;
                    clocks.rotate_left(1);
                }
                assert!(clocks.iter().all(|clock| *clock == agreed), "{clocks:?}");
            }
        }
    }

    #[test]
    fn minority_never_moves_the_time_forwards() {
        let hours = 7_200_000;
        assert_eq!(step_at_start(&[], THREE), StartStep::NoMajority);
        assert_eq!(step_at_start(&[starting(3)], THREE), StartStep::Agreed(0));
        assert_eq!(step_at_start(&[starting(hours)], THREE), StartStep::Disputed(0));
        assert_eq!(step_at_start(&[starting(-hours)], THREE), StartStep::Disputed(-hours));
        let five = ClusterSize { n_members: 5, n_voters: 5 };
        assert_eq!(step_at_start(&[starting(hours); 2], five), StartStep::Disputed(0));
        assert_eq!(step_at_start(&[starting(hours); 3], five), StartStep::Agreed(hours));
        let two = ClusterSize { n_members: 2, n_voters: 1 };
        assert_eq!(step_at_start(&[], two), StartStep::Disputed(0));
        let one = ClusterSize { n_members: 1, n_voters: 1 };
        assert_eq!(step_at_start(&[], one), StartStep::Agreed(0));
    }

    #[test]
    fn record_keeps_a_lag_and_outweighs_an_unset_clock() {
        let resume = |wall_then, wall_now| {
            TimeRecord { cluster_ms: 100_000, wall_ms: wall_then }.resume_ms(wall_now)
        };
        assert_eq!(resume(100_500, 200_000), 200_000);
        assert_eq!(resume(150_000, 200_000), 150_000);
        assert_eq!(resume(100_000, 0), 100_000);
        // A lead is given up, since that fires nothing early.
        assert_eq!(resume(50_000, 200_000), 200_000);
    }

    #[test]
    fn running_node_catches_up_but_follows_no_single_fast_clock() {
        assert_eq!(step_while_running_ms(&[running(120_000), running(120_001)]), 120_000);
        assert_eq!(step_while_running_ms(&[running(0), running(DRIFT_MAX_MS)]), DRIFT_MAX_MS);
        assert_eq!(step_while_running_ms(&[running(0), running(DRIFT_MAX_MS + 1)]), 0);
        assert_eq!(step_while_running_ms(&[running(-5_000), running(-5_000)]), 0);
        assert_eq!(step_while_running_ms(&[running(STEP_MIN_MS - 1)]), 0);
        assert_eq!(step_while_running_ms(&[older(45_000), starting(45_000)]), 0);
    }
}
