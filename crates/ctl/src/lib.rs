//! Command-line tools that talk to a running broker.

#![forbid(unsafe_code)]
