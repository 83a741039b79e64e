//! The black-box test harness: broker processes, an AMQP client that can send invalid input, and
//! waits with timeouts. It uses the broker only through its binary and its sockets.
//!
//! The tests run the binary that `LEVERET_BIN` names, or else the `leveret` in their target
//! directory, which `.cargo/runner` builds before they start.
//!
//! With `LEVERET_TEST_AMQP=HOST:PORT`, the tests run against an external broker, which may be
//! RabbitMQ. `LEVERET_TEST_MANAGEMENT=HOST:PORT` names its management API, and
//! `LEVERET_TEST_PID=PID` the local process whose memory is measured. Tests that need their own
//! configuration or process are then skipped.
//!
//! The helpers panic on unexpected results, with a message that names the expected event.

#![forbid(unsafe_code)]

mod broker;
mod bystander;
mod call;
mod client;
mod clock;
pub mod differential;
mod disguise;
mod folder;
pub mod http;
pub mod ledger;
mod management;
mod memory;
pub mod mirrored;
pub mod network;
pub mod node;
mod ports;
pub mod power;
pub mod recovery;
mod request;
pub mod series;
pub mod soak;
mod stream;
mod target;
mod tool;
mod victim;
mod web_server;

pub use broker::{Broker, Ended, Listener, Options, allow_descriptors, leveret};
pub use bystander::Bystander;
pub use call::Call;
pub use client::{Client, Closed, Event, Login, Message, Outgoing, arguments, text};
pub use clock::{Deadline, Stopwatch, TIMEOUT, eventually, pause};
pub use disguise::uri_without_links;
pub use folder::Folder;
pub use management::Management;
pub use memory::Memory;
pub use ports::free_address;
pub use target::Target;
pub use tool::{tool, tool_ok};
pub use victim::Victim;
pub use web_server::{ReceivedRequest, web_server, web_server_with};

pub use leveret_codec as codec;
pub use leveret_codec::amqp::{
    AMQPClass, basic, channel, confirm, connection, exchange, queue, tx,
};
pub use leveret_codec::amqp_types::{AMQPValue, FieldTable};
