//! The forms in which earlier releases store topology that now has a field or variant of its own.
//!
//! Decoders convert these forms as they read them. Encoders write them only below the feature level
//! that replaced them, so that those releases can read the result.

pub(crate) mod topology;
