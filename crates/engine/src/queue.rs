//! The queue state machine: one log of blocks per priority, and the delivery state of each message.
//! Hot path.
//!
//! A queue does no IO. Time is an argument, and work for the caller is returned in [`Effects`]. The
//! set of stored messages changes only through ops that the queue emits (see [`storage::ops`]).
//!
//! ```text
//!  publish ─▶ ready ──assign──▶ assigned ──take──▶ unacked ──settle──▶ done
//!               ▲                  │ cancel           │ requeue
//!               └──────────────────┴──────────────────┘
//! ```
//!
//! [`Queue`] is one state machine under one lock, made of the parts in [`delivery`], [`storage`]
//! and [`features`]. Its own methods, which pass work between the parts, are in `coordinator`.
//!
//! # Waking consumers
//!
//! *Invariant:* a consumer with assigned messages is *awake*: either its connection was notified
//! through [`Effects::wake`], or its last [`Queue::take`] returned `true`. It stays awake until
//! `take` returns `false`, at which point nothing is assigned to it. A caller that calls `take` for
//! every consumer in `wake`, and repeats the call while it returns `true`, therefore never strands
//! a message.

mod backpressure;
mod coordinator;
mod deaths;
pub mod delivery;
mod discards;
pub mod effects;
pub mod features;
mod identity;
pub mod latency;
mod mishaps;
mod replica;
pub mod stats;
pub mod storage;
#[cfg(test)]
mod tests;

use crate::ids::{Seq, SeqRange};
use delivery::consumers::ConsumerSpec;
use effects::Effects;
use std::ops::Range;

pub use crate::renamed::queue::*;
#[doc(hidden)]
pub use coordinator::Attempt;
pub use coordinator::Queue;
#[doc(hidden)]
pub use coordinator::repair::{IfAbsent, LiveChunk, Restored};
pub use delivery::settle::{Settle, Settlement};
#[doc(hidden)]
pub use leveret_model::queue::{lookup, membership, tracking};

/// A read-only view of a consumer, for management.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerView<'a> {
    /// The parameters of its `basic.consume`.
    pub spec: &'a ConsumerSpec,
    /// Whether it may receive messages, that is, it is not waiting behind a single active consumer.
    pub active: bool,
    /// The number of its unacknowledged messages.
    pub unacked: u32,
}

fn positions(range: impl Into<SeqRange>) -> Range<u64> {
    let range = range.into();
    range.first.index()..range.first.index() + u64::from(range.n)
}

/// Appends positions of a level as [`SeqRange`]s, split so that each length fits a `u32`.
fn push_seq_ranges(priority: u8, range: Range<u64>, ranges: &mut Vec<SeqRange>) {
    let mut at = range.start;
    while at < range.end {
        let n = u32::try_from(range.end - at).unwrap_or(u32::MAX);
        ranges.push(SeqRange { first: Seq::new(priority, at), n });
        at += u64::from(n);
    }
}

/// Converts positions of a level to one [`SeqRange`]. The range must be shorter than 2^32.
fn seq_range(priority: u8, range: &Range<u64>) -> SeqRange {
    SeqRange { first: Seq::new(priority, range.start), n: (range.end - range.start) as u32 }
}

/// Returns the number of positions in `ranges`.
fn n_in(ranges: &[SeqRange]) -> u64 {
    ranges.iter().map(|range| u64::from(range.n)).sum()
}
