//! Browsing: names the messages of a queue, and reads them without changing it.
//!
//! A scan visits the ready messages and delayed retries by priority, highest first, and then by
//! position, one [`Slice`] at a time. A [`MessageId`] names one message.

pub use crate::queue::storage::slice::Slice;
#[doc(hidden)]
pub use leveret_model::browse::has_deduplication_key_in;
pub use leveret_model::browse::{
    BrowsedMessage, Cursor, Era, MessageId, SELECTION_WORDS_MAX, START, Selection,
    has_deduplication_key,
};
