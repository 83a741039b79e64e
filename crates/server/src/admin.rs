//! Administration: the backend of the management API, and the control socket.

pub(crate) mod backend;
pub(crate) mod budget_view;
mod changes;
pub(crate) mod control;
mod holders;
pub(crate) mod internal_client;
pub(crate) mod mqtt_view;
pub(crate) mod process_view;
mod streams;
mod workbench;
