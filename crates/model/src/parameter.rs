//! The values of parameters and policies: the JSON data model, without a JSON library. A value is
//! serialized as plain JSON in human-readable formats, and with a type tag in others.

pub(crate) mod links;
pub mod owner;
mod serial;
pub(crate) mod term;
pub mod uris;

pub use crate::renamed::parameter::*;
#[doc(hidden)]
pub use links::check as check_link_value;
use std::sync::Arc;

/// A JSON value.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ParameterValue {
    /// `null`.
    #[default]
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// An integer.
    Integer(i64),
    /// Any other number.
    Float(f64),
    /// A string.
    String(Arc<str>),
    /// An array.
    List(Vec<Self>),
    /// An object, with its field order preserved.
    Object(Vec<(Arc<str>, Self)>),
}

impl ParameterValue {
    /// Returns the value if it is an integer.
    #[must_use]
    pub fn as_i64(&self) -> Option<i64> {
        if let Self::Integer(value) = self { Some(*value) } else { None }
    }

    /// Returns the value if it is a string.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(value) = self { Some(value) } else { None }
    }

    /// Returns the value if it is a boolean.
    #[must_use]
    pub fn as_bool(&self) -> Option<bool> {
        if let Self::Bool(value) = self { Some(*value) } else { None }
    }

    /// Returns the fields if the value is an object.
    #[must_use]
    pub fn as_object(&self) -> Option<&[(Arc<str>, Self)]> {
        if let Self::Object(fields) = self { Some(fields) } else { None }
    }

    /// Returns the elements if the value is an array.
    #[must_use]
    pub fn as_list(&self) -> Option<&[Self]> {
        if let Self::List(values) = self { Some(values) } else { None }
    }

    /// Returns the first field with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Self> {
        let (_, value) = self.as_object()?.iter().find(|(key, _)| &**key == name)?;
        Some(value)
    }
}

impl From<&str> for ParameterValue {
    fn from(value: &str) -> Self {
        Self::String(value.into())
    }
}

impl From<i64> for ParameterValue {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<bool> for ParameterValue {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}
