//! Failure detection, without IO. [`Controller`] runs on the Raft leader and fences nodes whose
//! heartbeats stop, or whose [`HealthReport`]s show a partial partition or a stalled disk.
//! [`Lease`] runs on every node and expires before that node can be fenced.
//!
//! Both affect only delivery and availability. Confirmed messages are safe without any clock.

mod controller;
mod health;
mod lease;
mod restorer;

#[doc(hidden)]
pub use controller::LEASE_AFTER_FENCE_MS;
pub use controller::{Controller, FENCE_AFTER_MS, GONE_AFTER_MS, HEARTBEAT_MS, REPLACE_AFTER_MS};
pub use health::{HealthReport, Partitions};
pub use lease::{LEASE_MS, LEASE_OVER_MS, Lease};
#[doc(hidden)]
pub use lease::{LongLease, delivery_end};
