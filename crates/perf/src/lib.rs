//! The load generator behind `leveret perf`.

#![forbid(unsafe_code)]
