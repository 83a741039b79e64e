//! Keeps new clients in the kernel's backlog while connections have nearly filled the memory.
//!
//! A fixed maximum would have to assume the most expensive kind of connection, and would turn away
//! cheap ones that fit.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing::{info, warn};

use crate::monitor::resources;

/// The resident memory from which clients wait, in per cent of the limit.
const FULL_PERCENT: u64 = 85;

/// The memory per connection above which connections are not what fills it, in bytes. Clients are
/// then accepted, because they may be the consumers that free it.
const CONNECTION_BYTES_MAX: u64 = 256 * 1024;

/// The pause between two readings of the memory.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The memory of the container or machine, in bytes.
static MEMORY_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// Sets the memory of the container or machine.
pub(crate) fn set_memory(bytes: u64) {
    MEMORY_BYTES.store(bytes, Ordering::Relaxed);
}

/// Waits until there is memory for a further client of the listener on `port`.
pub(super) async fn wait_for_memory(port: u16, n_connections: impl Fn() -> u64) {
    let must_wait = || {
        let resident = || resources::resident_bytes().unwrap_or(0);
        is_full(MEMORY_BYTES.load(Ordering::Relaxed), n_connections(), resident)
    };
    if !must_wait() {
        return;
    }
    warn!(port, connections = n_connections(), "memory is nearly full; new clients wait");
    loop {
        tokio::time::sleep(RETRY_DELAY).await;
        if !must_wait() {
            return info!(port, "accepting new clients again");
        }
    }
}

fn is_full(memory_bytes: u64, n_connections: u64, resident: impl FnOnce() -> u64) -> bool {
    n_connections > memory_bytes / CONNECTION_BYTES_MAX
        && resident() > memory_bytes / 100 * FULL_PERCENT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_wait_only_if_many_connections_have_nearly_filled_the_memory() {
        const MIB: u64 = 1 << 20;
        assert!(is_full(256 * MIB, 1025, || 218 * MIB));
        assert!(!is_full(256 * MIB, 1024, || 255 * MIB));
        assert!(!is_full(256 * MIB, 30_000, || 217 * MIB));
    }
}
