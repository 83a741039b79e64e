//! The crash-recovery harness: stops brokers under load, reads all queues back and reports violated
//! invariants. A series of rounds shares a data directory and a seed, which reproduces its plan.
//! Each test decides how the broker stops and what happens to its files before the restart.

mod history;
mod load;
mod messages;
mod read_back;
mod series;

pub use series::{Round, Series, rounds, seeds};
