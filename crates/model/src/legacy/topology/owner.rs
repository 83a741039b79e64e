//! The owner of a link below feature level 2: a record in the parameter's value, or in each member
//! of a set, under a key that 0.1.0 refuses from clients.

use crate::error::BrokerError;
use crate::parameter::ParameterValue::{self, Integer, List, Object};
use crate::parameter::owner::{Owner, Ownership, is_equal};
use crate::parameter::{links, uris};
use crate::time::Timestamp;
use std::sync::Arc;

/// The reserved key.
const KEY: &str = "leveret-owner";

/// The field of an upstream's record that holds the downstream name.
const DOWNSTREAM: &str = "downstream";

/// Splits a stored value into the user's JSON and its owner.
pub(super) fn read(stored: &ParameterValue) -> (ParameterValue, Option<Ownership>) {
    let ownership = Owner::read(stored).map(|owner| Ownership {
        owner,
        since: since(stored).unwrap_or_default(),
        downstream_name: record(stored).and_then(|it| Some(it.get(DOWNSTREAM)?.as_str()?.into())),
    });
    (without(stored), ownership)
}

/// Returns the stored value of a link.
pub(super) fn write(value: &ParameterValue, ownership: &Ownership) -> ParameterValue {
    let mut stored = ownership.owner.claim(value, ownership.since);
    if let Some(name) = &ownership.downstream_name {
        set_downstream_name(&mut stored, name);
    }
    stored
}

impl Owner {
    /// Reads the owner from the value of a [`Command`](crate::Command).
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

    /// Returns `value` as a [`Command`](crate::Command) carries it for this owner. `now`
    /// distinguishes it from an equal value that was deleted earlier.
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

/// Returns the time at which a value was [claimed](Owner::claim).
#[must_use]
pub fn since(value: &ParameterValue) -> Option<Timestamp> {
    match record(value)?.get("since")? {
        Integer(since) => Some(Timestamp(since.cast_unsigned())),
        _ => None,
    }
}

/// Adds the downstream name to an upstream that has just been [claimed](Owner::claim).
pub fn set_downstream_name(value: &mut ParameterValue, name: &str) {
    for_each_object(value, |fields| {
        for (_, record) in fields.iter_mut().filter(|(key, _)| &**key == KEY) {
            for_each_object(record, |record| record.push((DOWNSTREAM.into(), name.into())));
        }
    });
}

/// Returns a [claimed](Owner::claim) value as clients see it.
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

/// Returns a value for events and error texts: without its owner, and without the credentials and
/// query of any URI. A malformed URI may lose more than that.
#[must_use]
pub fn redacted(value: &ParameterValue) -> ParameterValue {
    uris::without_secrets(&without(value))
}

/// Validates a shovel or federation parameter, which may be [claimed](Owner::claim). Other
/// components are accepted.
///
/// # Errors
/// [`BrokerError::Validation`] with one line per problem.
pub fn check_link(component: &str, name: &str, value: &ParameterValue) -> Result<(), BrokerError> {
    links::check(component, name, &without(value))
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
    fn definitions_are_compared_without_owner_and_field_order() {
        let stored = Owner::Operator.claim(&object(&[("a", "1"), ("b", "2")]), Timestamp(1));
        assert!(is_same_definition(&stored, &object(&[("b", "2"), ("a", "1")])));
        assert!(!is_same_definition(&stored, &object(&[("a", "1"), ("b", "3")])));
        assert!(!is_same_definition(&stored, &object(&[("a", "1")])));
    }
}
