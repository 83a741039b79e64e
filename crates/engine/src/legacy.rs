//! The forms in which earlier releases store queue data that now has an op or a part of its own.
//!
//! Decoders convert these forms as they read them. Encoders write them only below the feature level
//! that replaced them, so that those releases can read the result.

pub(crate) mod queue;
