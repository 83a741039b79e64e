//! Monitoring: resource alarms, periodic tasks, logging, trace export and the event webhook.

pub mod alarms;
pub mod allocator;
pub(crate) mod disk_usage;
pub mod logging;
mod post;
pub mod resources;
pub(crate) mod timers;
pub(crate) mod traces;
pub(crate) mod webhook;
