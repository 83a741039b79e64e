//! The owner of a shovel, an upstream or an upstream set.
//!
//! It is stored beside the parameter's value. A link without an owner is not run. See
//! `docs/internals/decisions/024-links.md`.

use super::ParameterValue::{self, List, Object};
use super::links::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::renamed::owner::*;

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
    /// Returns the owner whose permissions are within those of both, if one of the two is.
    #[must_use]
    pub fn lesser<'a>(&'a self, other: &'a Self) -> Option<&'a Self> {
        match (self, other) {
            (Self::Operator, lesser) | (lesser, Self::Operator) => Some(lesser),
            _ => (self == other).then_some(self),
        }
    }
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
