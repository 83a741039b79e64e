//! The paths of release 0.1.0 for modules and items that have been moved or renamed.

pub use crate::monitor::{alarms, logging, resources};
pub use crate::net::{connection_task, http, listener, tls};
pub use crate::startup as server;
pub use crate::startup::signals;
pub use crate::storage::data_dir;
