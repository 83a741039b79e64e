//! Decides whether a broker that runs alone may serve, when a cluster nearby has a claim on it.
//!
//! A member's restored backup, or a first pod without its volume, has that member's name and
//! address. A load balancer would split the clients between it and the cluster.

use super::standing::{Member, Rank, Role, Standing};

/// A member of another cluster.
#[derive(Clone, Debug)]
pub struct Rival {
    /// Its node name.
    pub name: String,
    pub member: Member,
    /// The name and address of each member of its cluster, if it could be asked for them.
    pub members: Option<Vec<(String, String)>>,
}

/// What the other clusters say about a broker that runs alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// No working cluster responds, as when the other nodes are gone for good.
    Unknown,
    /// A majority of a cluster is starting, and will soon tell.
    Pending,
    /// A working cluster responds, and has no member in this broker's place.
    Released,
    /// The cluster of the node `by` has the `member` with this broker's name or address.
    Claimed { by: String, member: String },
}

/// Returns the claim of `rivals` on the broker `own`.
#[must_use]
pub fn claim(own: &Rank, rivals: &[Rival]) -> Claim {
    let listed = || {
        let working = rivals.iter().filter(|rival| rival.member.has_leader);
        working.filter_map(|rival| Some((rival, rival.members.as_ref()?)))
    };
    for (rival, members) in listed() {
        let is_own =
            |(name, address): &&(String, String)| *name == own.name || *address == own.address;
        if let Some((member, _)) = members.iter().find(is_own) {
            return Claim::Claimed { by: rival.name.clone(), member: member.clone() };
        }
    }
    let is_of_a_majority = |Rival { member, .. }: &Rival| {
        let n_up = rivals.iter().filter(|other| other.member.cluster == member.cluster).count();
        member.has_leader || 2 * n_up > member.nodes.len()
    };
    match listed().next() {
        Some(_) => Claim::Released,
        None if rivals.iter().any(is_of_a_majority) => Claim::Pending,
        None => Claim::Unknown,
    }
}

/// Returns whether a node belongs to another cluster, to which the node `own` gives way after
/// discovery has made it the only member of `cluster`.
#[must_use]
pub fn prevails(other: &Standing, cluster: &str, own: &Rank) -> bool {
    let Role::Member(member) = &other.role else { return false };
    member.cluster != cluster && (member.nodes.len() > 1 || other.rank < *own)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rank(name: &str) -> Rank {
        Rank { is_unlisted: false, address: format!("{name}:1"), name: name.into() }
    }

    fn member(cluster: &str, n_nodes: u64, has_leader: bool) -> Member {
        Member { cluster: cluster.into(), nodes: (1..=n_nodes).collect(), has_leader }
    }

    fn working(members: &[(&str, &str)]) -> Rival {
        let members = members.iter().map(|(name, at)| ((*name).into(), (*at).into())).collect();
        Rival { name: "a".into(), member: member("old", 3, true), members: Some(members) }
    }

    fn starting(n_nodes: u64) -> Rival {
        Rival { name: "a".into(), member: member("old", n_nodes, false), members: None }
    }

    #[test]
    fn working_cluster_claims_its_members_name_or_address_until_it_forgets_the_member() {
        let claim = |members: &[(&str, &str)]| claim(&rank("c"), &[starting(3), working(members)]);
        let claimed = |member: &str| Claim::Claimed { by: "a".into(), member: member.into() };
        assert_eq!(claim(&[("a", "a:1"), ("c", "elsewhere:1")]), claimed("c"));
        assert_eq!(claim(&[("a", "a:1"), ("renamed", "c:1")]), claimed("renamed"));
        assert_eq!(claim(&[("a", "a:1"), ("b", "b:1")]), Claim::Released);
    }

    #[test]
    fn only_nodes_that_can_form_a_majority_are_awaited() {
        let claim = |rivals: &[Rival]| claim(&rank("c"), rivals);
        assert_eq!(claim(&[]), Claim::Unknown);
        assert_eq!(claim(&[starting(3)]), Claim::Unknown);
        assert_eq!(claim(&[starting(5), starting(5)]), Claim::Unknown);
        assert_eq!(claim(&[starting(3), starting(3)]), Claim::Pending);
        assert_eq!(claim(&[Rival { members: None, ..working(&[]) }]), Claim::Pending);
    }

    #[test]
    fn cluster_of_one_gives_way_to_a_larger_one_or_to_a_lower_node() {
        let prevails =
            |name, role| prevails(&Standing { rank: rank(name), role }, "own", &rank("b"));
        assert!(prevails("c", Role::Member(member("old", 3, false))));
        assert!(prevails("a", Role::Member(member("old", 1, true))));
        assert!(!prevails("c", Role::Member(member("old", 1, true))));
        assert!(!prevails("a", Role::Member(member("own", 2, true))));
        assert!(!prevails("a", Role::Standalone));
    }
}
