//! The contract between a client protocol and the node.

#![forbid(unsafe_code)]
