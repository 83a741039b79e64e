//! Sockets: client and HTTP listeners, the task of each client connection, TLS and WebSocket.

pub(crate) mod connection_log;
pub mod connection_task;
pub(crate) mod control_socket;
mod cork;
pub(crate) mod deadline;
pub(crate) mod guests;
pub mod http;
pub(crate) mod http_guest;
pub(crate) mod link_peer;
pub mod listener;
pub mod proxy;
mod send_timer;
pub mod tls;
pub(crate) mod websocket;
pub(crate) mod workers;
mod write_timeout;
