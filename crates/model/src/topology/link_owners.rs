//! Derives the ownership of a new link from the topology.

use super::{Topology, Vhost};
use crate::auth::User;
use crate::parameter::links::UPSTREAM;
use crate::parameter::owner::Owner;
use std::sync::Arc;

impl Owner {
    /// Returns the owner of the parameters that `user` sets.
    #[must_use]
    pub fn of(user: &User, topology: &Topology) -> Self {
        if user.operator {
            Self::Operator
        } else if user.grant.is_none() && topology.user(&user.name).is_some() {
            Self::User(Arc::clone(&user.name))
        } else {
            Self::External(Arc::clone(&user.name))
        }
    }
}

/// Returns the cluster name from the time when the first of a vhost's upstreams was defined. A
/// default cluster name changes with the nodes, and the queues at the upstreams must not change
/// with it.
#[must_use]
pub fn downstream_name(vhost: &Vhost) -> Option<&str> {
    let mut upstreams = vhost.parameters().filter(|(component, ..)| &***component == UPSTREAM);
    upstreams.find_map(|(_, name, _)| match vhost.ownership(UPSTREAM, name) {
        Some(ownership) => ownership.downstream_name.as_deref(),
        None => vhost.kept_downstream_name(UPSTREAM, name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Grant;
    use crate::command::{Command, UserSpec};
    use crate::time::Timestamp;
    use crate::topology::TopologyConfig;

    #[test]
    fn token_user_is_external_despite_an_internal_namesake() {
        let mut topology = Topology::new(TopologyConfig::default());
        let spec = UserSpec { name: "u".into(), password: None, tags: Vec::new() };
        topology.apply(&Command::PutUser(spec), Timestamp(0)).unwrap();
        let stored = User::clone(topology.user("u").unwrap());
        assert_eq!(Owner::of(&stored, &topology), Owner::User("u".into()));
        let token = User::from_token("u".into(), Vec::new(), Grant::default());
        assert_eq!(Owner::of(&token, &topology), Owner::External("u".into()));
        let unknown = User { name: "v".into(), ..stored };
        assert_eq!(Owner::of(&unknown, &topology), Owner::External("v".into()));
    }
}
