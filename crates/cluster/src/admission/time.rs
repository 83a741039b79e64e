//! Decides how a member sets its process clock, so that all members share one *cluster time*.
//!
//! Expiry times and delays are stored as absolute times. They fire early after a leader change if
//! the new leader's clock is ahead, so a member does not keep its machine's wall clock.

use crate::wire::CLOCK_SKEW_MAX_MS;
use leveret_model::Timestamp;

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

/// Returns the smallest lead that fits a clock which showed `theirs` between two local times.
/// Synchronised clocks therefore have a lead of 0 over any connection.
pub(crate) fn lead_ms(theirs: Timestamp, asked_at: Timestamp, answered_at: Timestamp) -> i64 {
    theirs.since(answered_at).cast_signed() - asked_at.since(theirs).cast_signed()
}

/// Returns the step of a node that has not registered yet, in milliseconds.
#[must_use]
pub fn step_at_start_ms(peers: &[Reading]) -> i64 {
    let shared = sorted(peers.iter().filter(|it| it.has_cluster_time()), None);
    if let Some(lead_ms) = shared.get(shared.len().saturating_sub(1) / 2) {
        return *lead_ms;
    }
    // Older releases each have their own time, and the earliest makes nothing fire early.
    if let Some(lead_ms) = peers.iter().filter(|it| it.is_running).map(|it| it.lead_ms).min() {
        return lead_ms;
    }
    // All nodes are starting. Each takes the median, which does not change when others take it.
    let all = sorted(peers.iter(), Some(0));
    let (earlier, later) = (all[(all.len() - 1) / 2], all[all.len() / 2]);
    // A clock that is far behind has probably never been set.
    if later.abs_diff(earlier) > CLOCK_SKEW_MAX_MS { later } else { earlier }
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

    #[test]
    fn starting_node_takes_the_time_of_the_running_ones() {
        assert_eq!(step_at_start_ms(&[]), 0);
        assert_eq!(step_at_start_ms(&[running(-45_000), starting(0)]), -45_000);
        assert_eq!(step_at_start_ms(&[running(120_000), older(5)]), 120_000);
        assert_eq!(step_at_start_ms(&[older(45_000), older(-3_000)]), -3_000);
    }

    #[test]
    fn nodes_that_start_together_agree_in_any_order() {
        let cases: [(&[i64], i64); 4] = [
            (&[0, 0, 45_000], 0),
            (&[-9_000_000, 0, 3], 0),
            (&[0, 45_000], 0),
            (&[-9_000_000, 0], 0),
        ];
        for (clocks, agreed) in cases {
            for first in 0..clocks.len() {
                let mut clocks = clocks.to_vec();
                clocks.rotate_left(first);
                for _ in 0..clocks.len() {
                    let peers: Vec<_> =
                        clocks[1..].iter().map(|it| starting(it - clocks[0])).collect();
                    clocks[0] += step_at_start_ms(&peers);
                    clocks.rotate_left(1);
                }
                assert!(clocks.iter().all(|it| *it == agreed), "{clocks:?}");
            }
        }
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
