//! Sockets: AMQP and HTTP listeners, the task of each client connection, TLS and outgoing HTTP.

mod connection_log;
pub mod connection_task;
mod deadline;
pub mod http;
pub(crate) mod http_client;
pub mod listener;
pub mod proxy;
mod send_timer;
pub mod tls;
pub(crate) mod workers;
mod write_timeout;
