//! Allocates broker ports outside the ephemeral range, so that the thousands of clients of a
//! concurrent test cannot take them.

use std::fs::{File, create_dir_all};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

/// The first port of the range.
const FIRST: u32 = 20_000;
/// The size of the range. Linux's ephemeral ports start at 32768.
const COUNT: u32 = 12_000;

/// Returns an unused loopback address. Another program may still bind it first, so the caller must
/// be able to retry.
///
/// # Panics
/// If every port in the range is in use.
#[must_use]
pub fn free_address() -> SocketAddr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Test processes that start together have adjacent ids; spread them over the range.
    let start = std::process::id().wrapping_mul(97);
    for _ in 0..COUNT {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = FIRST + start.wrapping_add(step) % COUNT;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port as u16));
        if claim(port) && TcpListener::bind(address).is_ok() {
            return address;
        }
    }
    panic!("no free port from {FIRST} to {}", FIRST + COUNT)
}

/// Locks a port for the lifetime of this process. Without the lock, concurrent tests could both
/// find the port free, and one would talk to the other's broker.
fn claim(port: u32) -> bool {
    static CLAIMED: Mutex<Vec<File>> = Mutex::new(Vec::new());
    let folder = std::env::temp_dir().join("leveret-test-ports");
    let file = create_dir_all(&folder).and_then(|()| File::create(folder.join(port.to_string())));
    // If the lock file cannot be created, use the port without a lock.
    let Ok(file) = file else { return true };
    let is_ours = file.try_lock().is_ok();
    if is_ours {
        CLAIMED.lock().unwrap_or_else(PoisonError::into_inner).push(file);
    }
    is_ours
}
