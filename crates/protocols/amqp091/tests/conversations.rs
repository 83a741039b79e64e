//! Scripted conversations between clients and the server, with one module per topic.

mod script;

mod ack_timeout;
mod acks;
mod any_session;
mod backend;
mod blocked;
mod close;
mod confirm;
mod consume;
mod declare;
mod exchanges;
mod framing;
mod handshake;
mod heartbeat;
mod pending_calls;
mod permissions;
mod publish;
mod qos;
mod receipts;
mod reply_to;
mod tx;
mod visibility;
