//! Keeps new clients in the kernel's backlog while connections have nearly filled the memory.
//!
//! A fixed maximum would have to assume the most expensive kind of connection, and would turn away
//! cheap ones that fit.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing::warn;

use crate::monitor::resources;

/// How far on the way from the watermark to the limit the memory counts as full, in eighths.
const FULL_EIGHTHS: u64 = 5;

/// The memory per connection above which connections are not what fills it, in bytes.
const CONNECTION_BYTES_MAX: u64 = 256 * 1024;

/// The divisor of the connections that gives how many may join them while the memory is full. They
/// may be the consumers that free it.
const GROWTH_SHARE: u64 = 32;

/// The pause between two readings of the memory.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The resident bytes from which the memory is full.
static FULL_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// The connections that are always accepted.
static N_FREE: AtomicU64 = AtomicU64::new(u64::MAX);

/// Sets the memory of the container or machine, and its watermark.
pub(crate) fn scale_to_memory(memory_bytes: u64, watermark_bytes: u64) {
    let full_bytes = watermark_bytes + (memory_bytes - watermark_bytes) / 8 * FULL_EIGHTHS;
    FULL_BYTES.store(full_bytes, Ordering::Relaxed);
    N_FREE.store(memory_bytes / CONNECTION_BYTES_MAX, Ordering::Relaxed);
}

/// The state of one listener.
#[derive(Default)]
pub(super) struct MemoryWait {
    /// The most connections, while the memory is full.
    n_max: Option<u64>,
    /// The connections at the last warning.
    n_warned: u64,
}

impl MemoryWait {
    /// Waits until there is memory for a further client of the listener on `port`.
    pub(super) async fn wait(&mut self, port: u16, count_connections: impl Fn() -> u64) {
        loop {
            let connections = count_connections();
            if self.admits(connections, is_full(connections)) {
                return;
            }
            if connections.abs_diff(self.n_warned) > connections / GROWTH_SHARE {
                self.n_warned = connections;
                warn!(port, connections, "memory is nearly full; new clients wait");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn admits(&mut self, n_connections: u64, is_full: bool) -> bool {
        let n_max = self.n_max.unwrap_or(n_connections + n_connections / GROWTH_SHARE);
        self.n_max = is_full.then_some(n_max);
        !is_full || n_connections < n_max
    }
}

fn is_full(n_connections: u64) -> bool {
    n_connections > N_FREE.load(Ordering::Relaxed)
        && resources::resident_bytes().unwrap_or(0) > FULL_BYTES.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_memory_admits_a_few_more_clients_and_replacements() {
        let mut wait = MemoryWait::default();
        let readings = [(3200, true), (3299, true), (3300, true), (3299, true), (9000, false)];
        let answers = readings.map(|(n, is_full)| wait.admits(n, is_full));
        assert_eq!(answers, [true, true, false, true, true]);
        assert!(wait.admits(9000, true));
    }
}
