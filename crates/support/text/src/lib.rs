//! Functions on text that the configuration, the clients and the HTTP API share.
//!
//! This crate is internal. Its released items are re-exported at their former paths.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod decode;
mod redact;

pub use decode::decode_text;
pub use redact::{redact, redact_path};
