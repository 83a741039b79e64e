//! The owner of a shovel, an upstream or an upstream set.
//!
//! It is stored beside the parameter's value. A link without an owner is not run. See
//! `docs/internals/decisions/024-links.md`.

use super::ParameterValue::{self, List, Object};
use super::links::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use crate::auth::User;
use crate::time::Timestamp;
use crate::topology::{Topology, Vhost};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::legacy::topology::owner::{is_same_definition, set_downstream_name, since, without};

/// The owner of a link, and the circumstances in which it was defined.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The owner.
    pub owner: Owner,
    /// The time of the write, which tells the link from an equal one that was deleted earlier.
    pub since: Timestamp,
    /// For an upstream, the [`downstream_name`].
    pub downstream_name: Option<Arc<str>>,
}

/// The account whose permissions a link has in the local broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// The OS account that runs the broker, which has all permissions.
    Operator,
    /// A user of the internal database, with the permissions that are stored under this name.
    User(Arc<str>),
    /// A user whose permissions came from a token or an external backend. They ended with that
    /// login, and an internal user of the same name is unrelated.
    External(Arc<str>),
}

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

    /// Returns the owner whose permissions are within those of both, if one of the two is.
    #[must_use]
    pub fn lesser<'a>(&'a self, other: &'a Self) -> Option<&'a Self> {
        match (self, other) {
            (Self::Operator, lesser) | (lesser, Self::Operator) => Some(lesser),
            _ => (self == other).then_some(self),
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

/// Returns whether the parameters of a component have owners.
#[must_use]
pub fn is_owned(component: &str) -> bool {
    matches!(component, SHOVEL | UPSTREAM | UPSTREAM_SET)
}

/// Returns whether two values differ at most in the order of their fields.
#[doc(hidden)]
#[must_use]
pub fn is_equal(a: &ParameterValue, b: &ParameterValue) -> bool {
    match (a, b) {
        (Object(left), Object(right)) => {
            let [mut left, mut right] = [left, right].map(Vec::from_iter);
            left.sort_by_key(|(key, _)| key);
            right.sort_by_key(|(key, _)| key);
            left.len() == right.len()
                && left.iter().zip(right).all(|(a, b)| a.0 == b.0 && is_equal(&a.1, &b.1))
        }
        (List(left), List(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(a, b)| is_equal(a, b))
        }
        _ => a == b,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Grant;
    use crate::command::{Command, UserSpec};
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
