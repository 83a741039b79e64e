//! Decides whether Raft can finish the removal of a member.
//!
//! A change of voters needs a majority of the old voters and of the new ones. Raft commits nothing
//! else until it has both, so a removal that lacks one would stop the cluster.

use crate::ids::NodeId;

/// Returns the unreachable voters, if the removal of `node` needs one of them. `reachable` includes
/// the deciding node.
#[must_use]
pub fn missing_voters(voters: &[NodeId], reachable: &[NodeId], node: NodeId) -> Vec<NodeId> {
    let has_majority = |set: &[NodeId]| {
        2 * set.iter().filter(|voter| reachable.contains(voter)).count() > set.len()
    };
    let remaining: Vec<_> = voters.iter().copied().filter(|voter| *voter != node).collect();
    if has_majority(voters) && has_majority(&remaining) {
        return Vec::new();
    }
    voters.iter().copied().filter(|voter| !reachable.contains(voter)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(n_voters: u64, reachable: &[u64], node: u64) -> Vec<u64> {
        let voters: Vec<_> = (1..=n_voters).map(NodeId).collect();
        let reachable: Vec<_> = reachable.iter().copied().map(NodeId).collect();
        missing_voters(&voters, &reachable, NodeId(node)).iter().map(|voter| voter.0).collect()
    }

    #[test]
    fn removal_needs_a_majority_of_the_old_and_of_the_new_voters() {
        assert!(missing(3, &[1, 2], 3).is_empty());
        assert!(missing(2, &[1, 2], 2).is_empty());
        assert!(missing(1, &[1], 2).is_empty());
        assert!(missing(5, &[1, 2, 3, 4], 4).is_empty());
        assert_eq!(missing(2, &[1], 2), [2]);
        assert_eq!(missing(3, &[1, 2], 2), [3]);
        assert_eq!(missing(5, &[1, 2, 3], 3), [4, 5]);
    }
}
