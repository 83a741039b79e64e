//! Routes a message from an exchange to queues. Hot path: it does not allocate once the scratch
//! space is warm.
//!
//! Exchange-to-exchange bindings are traversed breadth first, visiting each exchange once. An
//! exchange without a matching binding passes the message to its alternate exchange.
// rabbitmq: 2.7 routing, alternate exchange

pub use crate::exchange::routed::{Routable, Routed};
