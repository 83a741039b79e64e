//! The null relay: an AMQP server without queues, used as the baseline for throughput.
//!
//! The publisher's thread forwards each message directly to a consumer of its queue, as complete
//! frames, or drops it if there is none. No broker that inspects every message can be faster on the
//! same machine.
//!
//! A client that publishes to itself on one connection must read while it writes. The relay accepts
//! any credentials, vhost and arguments.

mod connection;
mod publish;
mod routes;
mod sink;

use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use self::connection::Connection;
use self::routes::Routes;
use super::error::PerfError;

/// Interval between checks whether to stop.
const TICK: Duration = Duration::from_millis(100);
/// Stack size of a connection thread; its call depth is small.
const STACK_BYTES: usize = 256 * 1024;

/// A listening relay.
pub(super) struct Relay {
    listener: TcpListener,
    state: Arc<State>,
}

/// State shared by all connections.
struct State {
    routes: Routes,
    stopping: AtomicBool,
}

impl State {
    fn stopping(&self) -> bool {
        self.stopping.load(Relaxed)
    }
}

impl Relay {
    /// Binds the listener; port 0 selects a free port.
    pub(super) fn bind(address: SocketAddr) -> Result<Self, PerfError> {
        let failed = |source| PerfError::Listen { address: address.to_string(), source };
        let listener = TcpListener::bind(address).map_err(failed)?;
        let state = Arc::new(State { routes: Routes::default(), stopping: AtomicBool::new(false) });
        Ok(Self { listener, state })
    }

    pub(super) fn address(&self) -> Result<SocketAddr, PerfError> {
        Ok(self.listener.local_addr()?)
    }

    /// Serves connections until `done` returns true.
    pub(super) fn serve(self, done: impl Fn() -> bool) -> Result<(), PerfError> {
        let address = self.address()?;
        let Self { listener, state } = self;
        let accepting = Arc::clone(&state);
        let acceptor = thread::spawn(move || accept(&listener, &accepting));
        while !done() && !acceptor.is_finished() {
            thread::sleep(TICK);
        }
        state.stopping.store(true, Relaxed);
        // Wakes the acceptor. If the connect fails, the acceptor has already exited.
        let _ = TcpStream::connect_timeout(&address, TICK);
        acceptor.join().map_err(|_| PerfError::Thread)
    }
}

/// Runs a relay at `address` for `duration`, or indefinitely.
pub(super) fn serve(address: SocketAddr, duration: Option<Duration>) -> Result<(), PerfError> {
    let relay = Relay::bind(address)?;
    let address = relay.address()?;
    let _ = writeln!(
        std::io::stderr(),
        "null relay listening at {address}; measure it with `leveret perf --uri amqp://{address}`"
    );
    let end = duration.map(|duration| Instant::now() + duration);
    relay.serve(|| end.is_some_and(|end| Instant::now() >= end))
}

/// Accepts connections and spawns a thread for each. A failed connection does not affect the
/// others.
fn accept(listener: &TcpListener, state: &Arc<State>) {
    for stream in listener.incoming() {
        if state.stopping() {
            return;
        }
        let Ok(stream) = stream else {
            // Most likely out of file descriptors; retry later.
            thread::sleep(TICK);
            continue;
        };
        let state = Arc::clone(state);
        let started = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            let peer = stream.peer_addr();
            if let Err(error) = Connection::serve(stream, &state)
                && let Ok(peer) = peer
            {
                let _ = writeln!(
                    std::io::stderr(),
                    "{peer}: {}",
                    leveret_client::escape::line(&error.to_string())
                );
            }
        });
        if let Err(error) = started {
            let _ = writeln!(std::io::stderr(), "cannot start a connection thread: {error}");
        }
    }
}
