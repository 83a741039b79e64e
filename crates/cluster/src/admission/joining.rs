//! Decides what `join_cluster` does to the joining node, and to a member that has its name.

use super::standing::Member;
use crate::ids::NodeId;
use crate::metadata::{FeatureLevel, Metadata};
use crate::wire::ClusterId;
use std::sync::Arc;

/// A reset that has been ordered and not yet carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reset {
    /// The cluster must agree to the node's removal.
    Agreed,
    Forced,
}

/// The state of a node that is asked to join a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Applicant {
    /// Its cluster and its id there, if it is a member.
    pub place: Option<(ClusterId, NodeId)>,
    /// Whether that cluster has other members.
    pub has_peers: bool,
    pub n_messages: u64,
    pub reset: Option<Reset>,
}

/// Why a node must not join a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinRefusal {
    #[error(
        "this node belongs to another cluster, or was removed from this one; run `stop_app` and \
         `reset` first"
    )]
    OtherCluster,
    #[error(
        "this broker has {0} messages, which it would lose: join the other nodes to this one, move \
         the messages with `leveret migrate`, or give them up with `stop_app` and `reset`"
    )]
    Messages(u64),
}

impl Applicant {
    /// Returns whether this node keeps its place in the cluster. Scripts reset and join at every
    /// start, and a cluster whose nodes all did so would lose its majority and its messages. Only
    /// `force_reset` starts afresh, if the cluster works without this node.
    #[must_use]
    pub fn stays_in(&self, member: &Member) -> bool {
        self.place.is_some_and(|(cluster, node)| {
            let is_replaced = self.reset == Some(Reset::Forced) || !member.nodes.contains(&node.0);
            member.cluster == cluster.to_string() && !(member.has_leader && is_replaced)
        })
    }

    /// Checks that joining loses nothing that the operator has not given up.
    ///
    /// # Errors
    /// [`JoinRefusal`].
    pub fn check_nothing_is_lost(&self) -> Result<(), JoinRefusal> {
        match (self.reset, self.has_peers, self.n_messages) {
            (Some(_), ..) | (None, false, 0) => Ok(()),
            (None, true, _) => Err(JoinRefusal::OtherCluster),
            (None, false, n_messages) => Err(JoinRefusal::Messages(n_messages)),
        }
    }
}

/// How a member gives up its name to a node that has come back without its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// The member is forgotten. Raft refuses that while it is up, or has the only replica of a
    /// queue.
    Forget(NodeId),
    /// The member stays under another name, because it has the only replica of `n_queues`. Its data
    /// directory may only have been mounted in the wrong place.
    Rename { node: NodeId, address: Arc<str>, n_queues: usize },
}

/// Returns how to free `name`, or `None` if no member has it.
#[must_use]
pub fn replacement(metadata: &Metadata, name: &str) -> Option<Replacement> {
    let (node, earlier) = metadata.node_named(name)?;
    let n_queues = sole_replicas(metadata, node);
    let can_rename = !earlier.is_live() && metadata.feature_level() >= FeatureLevel::V1;
    if n_queues > 0
        && can_rename
        && let Some(address) = earlier.addresses.first()
    {
        return Some(Replacement::Rename { node, address: Arc::clone(address), n_queues });
    }
    Some(Replacement::Forget(node))
}

/// Returns the number of queues whose only in-sync replica is on a node.
#[must_use]
pub fn sole_replicas(metadata: &Metadata, node: NodeId) -> usize {
    metadata.queues().filter(|(_, queue)| queue.in_sync().eq([node])).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::tests::support::{Queues, TestMetadata};
    use leveret_model::Table;

    #[test]
    fn member_starts_afresh_only_if_its_cluster_works_without_it() {
        let stays = |reset, cluster, nodes: &[u64], has_leader| {
            let place = Some((ClusterId(7), NodeId(2)));
            let (cluster, nodes) = (ClusterId(cluster).to_string(), nodes.to_vec());
            let applicant = Applicant { place, reset, ..Applicant::default() };
            applicant.stays_in(&Member { cluster, nodes, has_leader })
        };
        assert!(stays(Some(Reset::Agreed), 7, &[1, 2], true));
        assert!(stays(Some(Reset::Forced), 7, &[1, 2], false));
        assert!(stays(None, 7, &[1], false));
        assert!(!stays(Some(Reset::Forced), 7, &[1, 2], true));
        assert!(!stays(None, 7, &[1], true));
        assert!(!stays(None, 8, &[1, 2], false));
    }

    #[test]
    fn messages_or_peers_are_given_up_only_by_a_reset() {
        let check = |has_peers, n_messages, reset| {
            Applicant { place: None, has_peers, n_messages, reset }.check_nothing_is_lost()
        };
        assert_eq!(check(false, 0, None), Ok(()));
        assert_eq!(check(false, 3, None), Err(JoinRefusal::Messages(3)));
        assert_eq!(check(true, 0, None), Err(JoinRefusal::OtherCluster));
        assert_eq!(check(true, 3, Some(Reset::Agreed)), Ok(()));
    }

    #[test]
    fn member_that_is_down_with_the_only_replica_is_renamed_instead_of_forgotten() {
        let mut meta = TestMetadata::at_v1(2);
        meta.add(&Queues::new(&[]).declare("q", Table::new()), 1);
        assert_eq!(replacement(&meta.metadata, "other"), None);
        assert_eq!(replacement(&meta.metadata, "rabbit@1"), Some(Replacement::Forget(NodeId(1))));
        meta.fence(1);
        meta.fence(2);
        let renamed =
            Replacement::Rename { node: NodeId(1), address: "host1:25672".into(), n_queues: 1 };
        assert_eq!(replacement(&meta.metadata, "rabbit@1"), Some(renamed));
        assert_eq!(replacement(&meta.metadata, "rabbit@2"), Some(Replacement::Forget(NodeId(2))));
    }
}
