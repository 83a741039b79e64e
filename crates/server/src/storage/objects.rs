//! Scales the bounds on what clients create to the memory of the container or machine. This module
//! does no IO.

/// The memory that is not available for retained messages or sessions, and the divisor of the rest.
const BASE_BYTES: u64 = 128 << 20;
const STORE_SHARE: u64 = 7;
const STORE_BYTES_MIN: u64 = 8 << 20;

/// Returns the limit of an MQTT store. Only the default shrinks with the memory.
pub(crate) fn store_limit(configured: u64, default: u64, memory: u64) -> u64 {
    if configured != default {
        return configured;
    }
    default.min((memory.saturating_sub(BASE_BYTES) / STORE_SHARE).max(STORE_BYTES_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_store_limit_shrinks_below_a_gibibyte() {
        let limit = |configured: u64, memory: u64| {
            store_limit(configured << 20, 128 << 20, memory << 20) >> 20
        };
        assert_eq!([64, 256, 1024, 8192].map(|memory| limit(128, memory)), [8, 18, 128, 128]);
        assert_eq!([limit(0, 256), limit(100, 256)], [0, 100]);
    }
}
