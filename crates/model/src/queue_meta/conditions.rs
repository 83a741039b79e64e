//! The conditions of `queue.delete`.

/// The conditions of a queue deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeleteConditions {
    /// Deletes only if the queue has no consumers.
    pub if_unused: bool,
    /// Deletes only if the queue has no ready messages.
    pub if_empty: bool,
}
