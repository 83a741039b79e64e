//! An outgoing AMQP 0-9-1 client.

#![forbid(unsafe_code)]
