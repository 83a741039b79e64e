//! Plays management API requests against a broker and compares the responses with RabbitMQ's.
//! Requests and recorded responses are text files under `tests/http`. This module knows no API
//! rules; the recordings define correct behaviour.

mod compare;
mod differences;
mod mask;
mod play;
mod table;

pub use play::{play_all, record_all};
