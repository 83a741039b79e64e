//! Monitoring: resource alarms, logging, trace export and the event webhook.

pub(crate) mod alarm_events;
pub mod alarms;
pub mod allocator;
pub(crate) mod disk_usage;
pub mod logging;
pub(crate) mod majority_event;
mod post;
pub mod resources;
pub(crate) mod traces;
pub(crate) mod webhook;
