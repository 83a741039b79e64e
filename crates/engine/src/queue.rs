//! The queue state machine: one log of blocks per priority, and the delivery state of each message.
//! Hot path.
//!
//! A queue does no IO. Time is an argument, and work for the caller is returned in [`effects`]. The
//! set of stored messages changes only through ops that the queue emits (see [`storage::ops`]).
//!
//! ```text
//!  publish ─▶ ready ──assign──▶ assigned ──take──▶ unacked ──settle──▶ done
//!               ▲                  │ cancel           │ requeue
//!               └──────────────────┴──────────────────┘
//! ```
//!
//! [`Queue`] is one state machine under one lock: a log, which is made of the parts in [`storage`]
//! and [`features`], and one of two kinds of [`delivery`]. The picture shows that of a work queue.
//! In a stream the messages stay ready. A delivery calls the log, which knows no consumers.
//!
//! # Waking consumers
//!
//! *Invariant:* a consumer with assigned messages is *awake*: either its connection was notified
//! through `Effects::wake`, or its last [`Queue::take`] returned `true`. It stays awake until
//! `take` returns `false`, at which point nothing is assigned to it. A caller that calls `take` for
//! every consumer in `wake`, and repeats the call while it returns `true`, therefore never strands
//! a message.

mod coordinator;
mod deaths;
pub mod delivery;
mod discards;
pub mod effects;
pub mod features;
mod identity;
pub mod latency;
mod log;
mod ranges;
mod replica;
pub mod stats;
pub mod storage;
#[cfg(test)]
mod tests;
mod troubles;

pub use crate::renamed::queue::*;
pub use coordinator::Queue;
pub use delivery::consumers::consumer::ConsumerView;
#[doc(hidden)]
pub use delivery::stream::groups::letters::{GroupLetter, GroupLetterAnswer};
pub use leveret_model::queue::{Settle, Settlement};
#[doc(hidden)]
pub use leveret_model::queue::{lookup, membership, tracking};
#[doc(hidden)]
pub use log::repair::{IfAbsent, LiveChunk, Restored};
#[doc(hidden)]
pub use log::{Log, append::Attempt};
