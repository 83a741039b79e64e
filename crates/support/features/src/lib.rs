//! An empty crate, on which the tests of every other crate depend. This crate is internal.
//!
//! Cargo enables only the features that the selected packages ask for, so `cargo test -p NAME`
//! would compile the dependencies again for each crate. This crate's dependencies enable the
//! features that the whole workspace does. `cargo xtask features` checks that they are complete.
#![doc(hidden)]
#![forbid(unsafe_code)]
