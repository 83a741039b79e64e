//! Counters, histograms and trace spans of the node. [`Stats`] holds them all.

mod connections;
mod deaths;
mod drops;
mod exchanges;
mod spans;
mod stages;

pub(crate) use self::connections::{ConnectionTotals, Counters};
pub(crate) use self::deaths::DeathCounters;
pub(crate) use self::drops::DropLog;
pub(crate) use self::exchanges::ExchangeStats;
pub(crate) use self::spans::SpanTable;
pub use self::spans::{Span, Spans, Step};
pub(crate) use self::stages::StageTimes;
pub use self::stages::distribution;
