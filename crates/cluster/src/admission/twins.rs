//! Decides which of two processes with the same node id stops, as after cloning a machine.
//!
//! The process that registered last is the member. Before either has, it is the one at the address
//! with which the node joined.

use crate::ids::{Incarnation, NodeId};
use std::sync::Arc;

/// How the reason of a duplicate process begins.
const DUPLICATE: &str = "another process runs as this cluster node";

/// A process with this node's id, found at an address that the cluster has for the node.
#[derive(Clone, Debug)]
pub(crate) struct Namesake {
    pub(crate) address: Arc<str>,
    /// Whether the Raft membership has that address, rather than only a peer's connection.
    pub(crate) is_recorded: bool,
    /// Its incarnation, which is 0 until it serves; `None` if it is this very process.
    pub(crate) incarnation: Option<Incarnation>,
}

/// Returns the address of the twin to which a process with the incarnation `own` gives way.
pub(crate) fn prevailing_twin(own: Incarnation, found: &[Namesake]) -> Option<&str> {
    let is_known = found.iter().any(|it| it.incarnation.is_none());
    let prevails = |twin: &&Namesake| {
        twin.incarnation
            .is_some_and(|theirs| theirs > own || theirs == own && (twin.is_recorded || !is_known))
    };
    found.iter().find(prevails).map(|twin| &*twin.address)
}

/// Returns whether a peer's connection is shut out by a process of the same node that was heard
/// `silent_ms` ago. A process that has exited closes its connection, and one that has lost its
/// power falls silent, so a restart is never held up for long.
pub(crate) fn is_shut_out(newcomer: Incarnation, incumbent: Incarnation, silent_ms: u64) -> bool {
    /// Two and a half keepalive intervals.
    const SILENCE_MS_MAX: u64 = 2_500;
    newcomer < incumbent && silent_ms < SILENCE_MS_MAX
}

/// Returns the reason why a process stops for a twin, whose address may be unknown.
pub(crate) fn duplicate_reason(node: NodeId, address: Option<&str>) -> String {
    let place =
        address.map_or_else(|| "has registered since".to_owned(), |it| format!("is at {it}"));
    format!(
        "{DUPLICATE}: node {node} {place}, so one of the two data directories is a copy. To add \
         this machine as a new node, start it with an empty data directory and a name of its own. \
         To move the node here, stop the other process first"
    )
}

/// Returns whether Raft has stopped with this reason because the process is a duplicate.
#[must_use]
pub fn is_duplicate(reason: &str) -> bool {
    reason.starts_with(DUPLICATE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ITSELF: Option<u64> = None;

    /// Returns whether a process stops that finds these at its recorded and a reported address.
    fn stops(own: u64, recorded: &[Option<u64>], reported: &[Option<u64>]) -> bool {
        let namesake = |is_recorded, found: &Option<u64>| Namesake {
            address: "a:1".into(),
            is_recorded,
            incarnation: found.map(Incarnation),
        };
        let recorded = recorded.iter().map(|it| namesake(true, it));
        let found: Vec<_> = recorded.chain(reported.iter().map(|it| namesake(false, it))).collect();
        prevailing_twin(Incarnation(own), &found).is_some()
    }

    #[test]
    fn restart_or_move_finds_no_twin() {
        assert!(!stops(0, &[ITSELF], &[ITSELF]));
        assert!(!stops(0, &[], &[]));
    }

    #[test]
    fn later_registration_prevails_wherever_it_is() {
        assert!(stops(0, &[Some(4)], &[]));
        assert!(stops(0, &[ITSELF], &[Some(4)]));
        assert!(stops(4, &[ITSELF], &[Some(5)]));
        assert!(!stops(5, &[Some(4)], &[Some(0)]));
    }

    #[test]
    fn of_two_equals_only_the_one_that_the_cluster_knows_goes_on() {
        for both in [0, 4] {
            assert!(stops(both, &[Some(both)], &[ITSELF]));
            assert!(!stops(both, &[ITSELF], &[Some(both)]));
            assert!(stops(both, &[], &[Some(both)]));
        }
    }

    #[test]
    fn only_an_earlier_process_is_shut_out_and_only_while_the_later_is_heard() {
        let shut_out = |new, old, ms| is_shut_out(Incarnation(new), Incarnation(old), ms);
        assert!(shut_out(0, 4, 2_499) && shut_out(3, 4, 0));
        assert!(!shut_out(0, 4, 2_500) && !shut_out(4, 4, 0) && !shut_out(5, 4, 0));
    }
}
