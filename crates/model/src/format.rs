//! The newest formats in which queues may store and replicate their data.

/// The queue formats of a feature level. A queue reads all of them, whatever its own level.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueFormat {
    /// The formats of feature levels 0 and 1.
    #[default]
    Legacy,
    /// Feature level 2: the reason op, checkpoint parts and the extension sections of records.
    V2,
    /// Feature level 3: the stored offsets and publisher sequences of streams.
    V3,
    /// Feature level 4: the hops of a message, the send ids of moves, and the marks of commits.
    V4,
}
