//! Storage: the in-memory log of each priority, and its on-disk forms.
//!
//! In memory, each priority is a `level` whose `slot`s hold one block each. Every change is an
//! [op](ops), which the node writes to the commit log and sends to followers. A [checkpoint]
//! flushes blocks to chunks so that old commit records can be retired, [paging] evicts flushed
//! blocks from memory, and [recovery] rebuilds the queue from its checkpoint, chunks and ops.
//! Chunks that are mostly settled are [rewritten](sparse).

pub(super) mod annotations;
mod arrival;
pub mod checkpoint;
pub(super) mod chunk;
pub(super) mod disk;
#[doc(hidden)]
pub mod excerpt;
pub(crate) mod legacy;
pub(super) mod level;
pub(super) mod loads;
pub(super) mod marks;
pub(super) mod messages;
pub(super) mod op_log;
pub mod ops;
pub mod paging;
pub(super) mod peek;
pub mod recovery;
mod returns;
pub(crate) mod slice;
pub(super) mod slot;
pub mod sparse;
pub(crate) mod stored;
pub(super) mod take;
mod usage;
