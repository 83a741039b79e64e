//! Keeps new clients in the kernel's backlog while connections have nearly filled the memory.
//!
//! A fixed maximum would have to assume the most expensive kind of connection, and would turn away
//! cheap ones that fit.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tracing::warn;

use crate::net::handshake_memory::is_memory_full;

/// The memory per connection above which connections are not what fills it, in bytes.
const CONNECTION_BYTES_MAX: u64 = 256 * 1024;

/// The divisor of the connections that gives how many may join them while the memory is full. They
/// may be the consumers that free it.
const GROWTH_SHARE: u64 = 32;

/// The pause between two readings of the memory.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The connections that are always accepted.
static N_FREE: AtomicU64 = AtomicU64::new(u64::MAX);

/// Sets the memory of the container or machine.
pub(crate) fn scale_to_memory(memory_bytes: u64) {
    N_FREE.store(memory_bytes / CONNECTION_BYTES_MAX, Ordering::Relaxed);
}

/// The state that all listeners share.
#[derive(Debug, Default)]
pub(super) struct MemoryWait {
    /// The most connections while the memory is full, and otherwise 0.
    n_max: AtomicU64,
    /// The connections at the last warning.
    n_warned: AtomicU64,
}

impl MemoryWait {
    /// Waits until there is memory for a further client of the listener on `port`.
    pub(super) async fn wait(&self, port: u16, count_connections: impl Fn() -> u64) {
        loop {
            let connections = count_connections();
            if self.admits(connections, is_full(connections)) {
                return;
            }
            let n_warned = self.n_warned.load(Ordering::Relaxed);
            if connections.abs_diff(n_warned) > connections / GROWTH_SHARE {
                self.n_warned.store(connections, Ordering::Relaxed);
                warn!(port, connections, "memory is nearly full; new clients wait");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn admits(&self, n_connections: u64, is_full: bool) -> bool {
        let n_max = match self.n_max.load(Ordering::Relaxed) {
            0 => n_connections + n_connections / GROWTH_SHARE,
            n_max => n_max,
        };
        self.n_max.store(if is_full { n_max } else { 0 }, Ordering::Relaxed);
        !is_full || n_connections < n_max
    }
}

fn is_full(n_connections: u64) -> bool {
    n_connections > N_FREE.load(Ordering::Relaxed) && is_memory_full()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_memory_admits_a_few_more_clients_and_replacements() {
        let wait = MemoryWait::default();
        let readings = [(3200, true), (3299, true), (3300, true), (3299, true), (9000, false)];
        let answers = readings.map(|(n, is_full)| wait.admits(n, is_full));
        assert_eq!(answers, [true, true, false, true, true]);
        assert!(wait.admits(9000, true));
    }
}
