//! The contract between a client protocol and the node: one trait and one message type for each
//! direction.
//!
//! The same names at the root of the crate are the released forms, which cannot grow.

pub use crate::broker::{Broker, Call, Event};
pub use crate::protocol::Protocol;
pub use crate::renamed::ReleasedMethods;
