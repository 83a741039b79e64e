//! Federation: links that bring the messages of an upstream exchange or queue to a local one.

mod exchange;
mod queue;
pub mod received_from;
mod upstream;

pub use exchange::ExchangeLink;
pub use queue::{FederatedQueue, QueueLink};
pub use upstream::{Selected, Upstream, Upstreams, federates, federates_exchange};
