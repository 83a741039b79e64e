//! The owner of a shovel, an upstream or an upstream set.
//!
//! It is stored in the parameter's value, or in each member of a set, under a key that 0.1.0
//! refuses from clients. A value without an owner is not run. See
//! `docs/internals/decisions/024-links.md`.

use super::ParameterValue::{self, Integer, List, Object};
use super::links::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use crate::auth::User;
use crate::time::Timestamp;
use crate::topology::{Topology, Vhost};
use std::sync::Arc;

/// The reserved key.
const KEY: &str = "leveret-owner";

/// The field of an upstream's record that holds its [`downstream_name`].
const DOWNSTREAM: &str = "downstream";

/// The account whose permissions a link has in the local broker.
#[derive(Clone, Debug, PartialEq, Eq)]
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

    /// Reads the owner of a stored value.
    #[must_use]
    pub fn read(value: &ParameterValue) -> Option<Self> {
        let record = record(value)?;
        let name = || record.get("name")?.as_str().map(Arc::from);
        match record.get("kind")?.as_str()? {
            "operator" => Some(Self::Operator),
            "user" => name().map(Self::User),
            "external" => name().map(Self::External),
            _ => None,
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

    /// Returns `value` as it is stored for this owner. `now` distinguishes it from an equal value
    /// that was deleted earlier.
    #[must_use]
    pub fn claim(&self, value: &ParameterValue, now: Timestamp) -> ParameterValue {
        let (kind, name) = match self {
            Self::Operator => ("operator", ""),
            Self::User(name) => ("user", &**name),
            Self::External(name) => ("external", &**name),
        };
        let since = Integer(now.0.cast_signed());
        let fields = [("kind", kind.into()), ("name", name.into()), ("since", since)];
        let record = Object(fields.map(|(key, value)| (key.into(), value)).into());
        let mut value = without(value);
        for_each_object(&mut value, |fields| fields.push((KEY.into(), record.clone())));
        value
    }
}

/// Returns the time at which a stored value was claimed.
#[must_use]
pub fn since(value: &ParameterValue) -> Option<Timestamp> {
    match record(value)?.get("since")? {
        Integer(since) => Some(Timestamp(since.cast_unsigned())),
        _ => None,
    }
}

/// Returns the cluster name from the time when the first of a vhost's upstreams was defined. A
/// default cluster name changes with the nodes, and the queues at the upstreams must not change
/// with it.
#[must_use]
pub fn downstream_name(vhost: &Vhost) -> Option<&str> {
    let mut upstreams = vhost.parameters().filter(|(component, ..)| &***component == UPSTREAM);
    upstreams.find_map(|(.., value)| record(value)?.get(DOWNSTREAM)?.as_str())
}

/// Adds the [`downstream_name`] to an upstream that has just been claimed.
pub fn set_downstream_name(value: &mut ParameterValue, name: &str) {
    for_each_object(value, |fields| {
        for (_, record) in fields.iter_mut().filter(|(key, _)| &**key == KEY) {
            for_each_object(record, |record| record.push((DOWNSTREAM.into(), name.into())));
        }
    });
}

/// Returns whether the parameters of a component have owners.
#[must_use]
pub fn is_owned(component: &str) -> bool {
    matches!(component, SHOVEL | UPSTREAM | UPSTREAM_SET)
}

/// Returns a stored value as clients see it.
#[must_use]
pub fn without(value: &ParameterValue) -> ParameterValue {
    let mut value = value.clone();
    for_each_object(&mut value, |fields| fields.retain(|(key, _)| &**key != KEY));
    value
}

/// Returns whether two values differ only in their owners and in the order of their fields.
#[must_use]
pub fn is_same_definition(a: &ParameterValue, b: &ParameterValue) -> bool {
    is_equal(&without(a), &without(b))
}

fn is_equal(a: &ParameterValue, b: &ParameterValue) -> bool {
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

fn record(value: &ParameterValue) -> Option<&ParameterValue> {
    value.as_list().map_or(Some(value), <[_]>::first)?.get(KEY)
}

/// Visits the value if it is an object, and otherwise the objects in the list.
fn for_each_object(
    value: &mut ParameterValue,
    mut visit: impl FnMut(&mut Vec<(Arc<str>, ParameterValue)>),
) {
    let values = match value {
        List(members) => &mut members[..],
        other => std::slice::from_mut(other),
    };
    for value in values {
        if let Object(fields) = value {
            visit(fields);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Grant;
    use crate::command::{Command, UserSpec};
    use crate::topology::TopologyConfig;

    fn object(fields: &[(&str, &str)]) -> ParameterValue {
        Object(fields.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect())
    }

    #[test]
    fn claim_replaces_the_owner_of_an_object_and_of_a_set() {
        let upstream = object(&[("uri", "amqp://")]);
        let set = List(vec![object(&[("upstream", "a")]), object(&[("upstream", "b")])]);
        for value in [upstream, set] {
            assert_eq!(Owner::read(&value), None);
            let mut stored = value.clone();
            for owner in [Owner::Operator, Owner::User("u".into()), Owner::External("u".into())] {
                stored = owner.claim(&stored, Timestamp(1));
                assert_eq!((Owner::read(&stored), without(&stored)), (Some(owner), value.clone()));
            }
        }
    }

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

    #[test]
    fn definitions_are_compared_without_owner_and_field_order() {
        let stored = Owner::Operator.claim(&object(&[("a", "1"), ("b", "2")]), Timestamp(1));
        assert!(is_same_definition(&stored, &object(&[("b", "2"), ("a", "1")])));
        assert!(!is_same_definition(&stored, &object(&[("a", "1"), ("b", "3")])));
        assert!(!is_same_definition(&stored, &object(&[("a", "1")])));
    }
}
