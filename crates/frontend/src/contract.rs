//! The contract between a client protocol and the node: one trait for each direction, and the
//! values that they pass.
//!
//! The same names at the root of the crate are the released forms, which cannot grow.

pub use crate::broker::{Broker, Call, Event, ReleasedMethods, Report, SocketFacts};
pub use crate::protocol::Protocol;
