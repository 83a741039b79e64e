//! Sockets: client and HTTP listeners, the task of each client connection, TLS and WebSocket.

pub(crate) mod connection_log;
pub mod connection_task;
pub(crate) mod control_socket;
mod cork;
pub(crate) mod deadline;
pub(crate) mod handshake_memory;
pub mod http;
pub(crate) mod late_changes;
pub(crate) mod link_peer;
pub mod listener;
mod peekable;
pub(crate) mod port_sharing;
pub mod proxy;
mod send_timer;
pub(crate) mod shared_http;
pub(crate) mod spool;
pub mod tls;
mod transport;
pub(crate) mod websocket;
pub(crate) mod workers;
mod write_timeout;
