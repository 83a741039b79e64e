//! The reasons for which a request about an entity is refused. All are the client's fault.

/// A refusal, whose text is meant for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The entity with this path exists.
    #[error("The messaging entity '{0}' already exists.")]
    Exists(String),
    /// The entity with this path does not exist. The JavaScript SDK matches the text.
    #[error("The messaging entity '{0}' could not be found.")]
    NotFound(String),
    /// A name or a property is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A limit is reached.
    #[error("{0}")]
    Limit(String),
    /// Azure can do it, but this broker cannot.
    #[error("{0}")]
    Unsupported(String),
}
