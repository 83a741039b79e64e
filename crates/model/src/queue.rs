//! The values that go into a queue and come out of it. The queue itself is in `leveret-engine`.

mod batch;
pub mod credit;
mod flow;
pub mod lookup;
pub mod membership;
mod ops;
pub mod return_headers;
mod settle;
mod spec;
mod stats;
mod stream;
pub mod tracking;

pub use crate::death::DropReason;
pub use batch::{
    Budget, Confirm, ConfirmOutcome, ConfirmRun, Delivery, PublishBatch, confirms_for,
    n_unconfirmed,
};
pub use credit::ChannelCredit;
pub use flow::{CREDIT_ARGUMENT, ConsumerNotice, Flow, Probe, Report};
pub use ops::{OpIndex, ReturnCause, ReturnCounts};
pub use return_headers::with_returns;
pub use settle::{Settle, Settlement};
pub use spec::{ConsumerSpec, HandOver};
pub use stats::{QueueCounts, QueueResidence, QueueStats, Stage};
pub use stream::{StreamFilter, StreamOffset, StreamRead};
