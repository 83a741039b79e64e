//! The parsed form of every condition and of the values in an action.
//!
//! A chain of one precedence is a list, so only nesting, which the parser limits, deepens a tree.

use crate::field::Field;
use crate::like::Pattern;
use crate::operators::{Arithmetic, Comparison};
use crate::value::{OwnedValue, Value};

/// The spelling of an expression and the rules of its operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syntax {
    Stream,
    Rule,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Node {
    Constant(OwnedValue),
    Read(Reference),
    Exists(Reference),
    Now,
    NewId,
    Not(Box<Self>),
    IsNull(Box<Self>),
    All(Box<[Self]>),
    Any(Box<[Self]>),
    Compare(Box<Self>, Comparison, Box<Self>),
    /// Operations from left to right. A sign is a multiplication by 1 or -1.
    Calculate(Box<Self>, Box<[(Arithmetic, Self)]>),
    In(Box<Self>, Box<[Self]>),
    Like(Box<Self>, Box<Pattern>),
    ComputedLike {
        subject: Box<Self>,
        pattern: Box<Self>,
        escape: Option<Box<Self>>,
    },
    StartsWith(Field<'static>, Box<str>),
    EndsWith(Field<'static>, Box<str>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reference {
    Field(Field<'static>),
    /// The application property whose name is the node's value.
    Computed(Box<Node>),
}

impl Node {
    pub(crate) fn constant(value: Value<'_>) -> Self {
        Self::Constant(value.into())
    }

    pub(crate) fn read(field: Field<'static>) -> Self {
        Self::Read(Reference::Field(field))
    }

    /// Returns the bytes of the node and of all that it owns.
    pub(crate) fn size_bytes(&self) -> usize {
        let sum = |nodes: &[Self]| nodes.iter().map(Self::size_bytes).sum::<usize>();
        let owned = match self {
            Self::Now | Self::NewId => 0,
            Self::Constant(value) => value.as_value().heap_bytes(),
            Self::Read(reference) | Self::Exists(reference) => match reference {
                Reference::Field(field) => field.heap_bytes(),
                Reference::Computed(name) => name.size_bytes(),
            },
            Self::Not(node) | Self::IsNull(node) => node.size_bytes(),
            Self::All(nodes) | Self::Any(nodes) => sum(nodes),
            Self::Compare(left, _, right) => left.size_bytes() + right.size_bytes(),
            Self::Calculate(first, steps) => {
                let operator_bytes = size_of::<(Arithmetic, Self)>() - size_of::<Self>();
                let steps = steps.iter().map(|(_, node)| operator_bytes + node.size_bytes());
                first.size_bytes() + steps.sum::<usize>()
            }
            Self::In(subject, list) => subject.size_bytes() + sum(list),
            Self::Like(subject, pattern) => subject.size_bytes() + pattern.size_bytes(),
            Self::ComputedLike { subject, pattern, escape } => {
                let escape_bytes = escape.as_deref().map_or(0, Self::size_bytes);
                subject.size_bytes() + pattern.size_bytes() + escape_bytes
            }
            Self::StartsWith(field, text) | Self::EndsWith(field, text) => {
                field.heap_bytes() + text.len()
            }
        };
        size_of::<Self>() + owned
    }
}
