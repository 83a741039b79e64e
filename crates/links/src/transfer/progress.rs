//! The state that a link's transfers pass on from one attempt to the next.

use std::sync::Arc;

use parking_lot::Mutex;

/// The header and the consumer argument that hold a position in a stream.
pub(super) const STREAM_OFFSET: &str = "x-stream-offset";

/// A handle to that state. It lasts while the link stays on its node with its definition.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    source: Source,
    was_rejected: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Source {
    #[default]
    Unknown,
    /// A stream, with the offset of the first message that has yet to be forwarded.
    Stream(i64),
    /// A queue whose messages have the header of a stream that they were once in.
    Queue,
}

impl Progress {
    /// Returns the offset at which to resume a stream. A stream does not redeliver by itself.
    pub(super) fn stream_offset(&self) -> Option<i64> {
        match self.0.lock().source {
            Source::Stream(offset) => Some(offset),
            Source::Unknown | Source::Queue => None,
        }
    }

    pub(super) fn set_stream_offset(&self, offset: i64) {
        self.0.lock().source = Source::Stream(offset);
    }

    pub(super) fn may_be_stream(&self) -> bool {
        self.0.lock().source != Source::Queue
    }

    /// Records that the source has refused a stream offset.
    pub(super) fn rule_out_stream(&self) {
        self.0.lock().source = Source::Queue;
    }

    /// Returns whether the destination ended the last transfer by rejecting a message.
    pub(super) fn was_rejected(&self) -> bool {
        self.0.lock().was_rejected
    }

    pub(super) fn set_rejected(&self, was_rejected: bool) {
        self.0.lock().was_rejected = was_rejected;
    }
}
