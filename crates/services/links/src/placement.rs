//! Chooses the node of a shovel or exchange link by rendezvous hashing. All nodes derive the same
//! answer from the replicated members, and a change of those moves only the links that must move.

use std::sync::Arc;

use leveret_model::view::LinkId;

use crate::hash::fnv1a;

/// A node's view of where links run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The id of this node.
    pub me: u64,
    /// The ids of the nodes that can run links. Without any, every link is placed on this node.
    pub members: Vec<u64>,
    /// The reason why this node must not run the links that are placed on it.
    pub halt: Option<Arc<str>>,
}

impl Placement {
    /// Returns whether a link is placed on this node.
    #[must_use]
    pub fn holds(&self, id: &LinkId) -> bool {
        let key = hash(id);
        let chosen = self.members.iter().max_by_key(|member| mix(key ^ mix(**member)));
        chosen.is_none_or(|member| *member == self.me)
    }
}

/// Nodes of different releases must agree, so neither this nor [`mix`] may change.
fn hash(id: &LinkId) -> u64 {
    let parts = [&id.vhost, &id.name, &id.upstream, &id.upstream_resource];
    fnv1a(parts.into_iter().flat_map(|part| part.bytes().chain([0])))
}

/// The finaliser of SplitMix64. It is a bijection, so two members never tie.
fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use leveret_model::view::LinkKind;

    use super::*;
    use crate::plan::shovel_id;

    /// Returns the node of each of 300 shovels, and asserts that it is the only one.
    fn nodes(members: &[u64]) -> Vec<u64> {
        let node = |n: u32| {
            let id = shovel_id(LinkKind::DynamicShovel, "/", &format!("s{n}"));
            let holds =
                |me: &u64| Placement { me: *me, members: members.into(), halt: None }.holds(&id);
            let holders: Vec<u64> = (1..=4).filter(holds).collect();
            assert_eq!(holders.len(), 1, "{id:?}");
            holders[0]
        };
        (0..300).map(node).collect()
    }

    #[test]
    fn links_are_spread_and_only_those_of_a_lost_node_move() {
        let (before, after) = (nodes(&[1, 2, 3]), nodes(&[3, 1]));
        for node in 1..=3 {
            let n = before.iter().filter(|it| **it == node).count();
            assert!((70..130).contains(&n), "node {node} has {n}");
        }
        assert!(before.iter().zip(after).all(|(old, new)| (*old == new) == (*old != 2)));
    }
}
