//! Administration: the backend of the management API, and the control socket.

pub(crate) mod backend;
mod budget_view;
pub(crate) mod control;
pub(crate) mod internal_client;
mod mqtt_view;
pub(crate) mod process_view;
mod proposals;
mod waits;
mod workbench;
