//! The documents of the administration API: Atom entries and feeds whose content describes an
//! entity or a rule.

mod read;
mod write;

pub use read::{Content, ELEMENTS_MAX, read};
pub use write::{Counts, Entry, error, feed, namespace, queue, rule, topic};

/// The system properties that a correlation filter compares, in the order of Azure's schema.
pub(crate) const CORRELATED: [&str; 8] = [
    "CorrelationId",
    "MessageId",
    "To",
    "ReplyTo",
    "Label",
    "SessionId",
    "ReplyToSessionId",
    "ContentType",
];

#[cfg(test)]
mod tests;
