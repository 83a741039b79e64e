//! Resolves the names of peers, and remembers the results for when the name servers are slow.
//!
//! With one name server down, every lookup takes seconds. That must delay neither a reconnect nor a
//! request to a peer. An outdated address is harmless, because the handshake checks who answers.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::metadata::NODES_MAX;

/// How long a connection waits for a lookup before it uses the previous result.
const FRESH_WAIT: Duration = Duration::from_millis(250);

/// The duration from which a lookup is logged as slow.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);

/// The most names that are remembered. One more makes the resolver forget them all.
const NAMES_MAX: usize = 8 * NODES_MAX;

/// The addresses of a name, or why it has none.
type Resolved = Result<Vec<SocketAddr>, String>;

/// The names that have been looked up, each as `HOST:PORT`.
#[derive(Default)]
pub(super) struct Resolver {
    names: Mutex<BTreeMap<String, Name>>,
}

#[derive(Default)]
struct Name {
    /// The result of the last successful lookup.
    known: Option<Vec<SocketAddr>>,
    /// The lookup that is running. All connections to the name share it.
    running: Option<watch::Receiver<Option<Resolved>>>,
    was_slow: bool,
}

impl Resolver {
    /// Returns the addresses of `name`. `look_up` asks the name servers, within their own timeouts.
    pub(super) async fn resolve<F>(
        self: &Arc<Self>,
        name: &str,
        look_up: impl FnOnce(String) -> F,
    ) -> Resolved
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let (known, mut running) = {
            let mut names = self.names.lock();
            if names.len() >= NAMES_MAX && !names.contains_key(name) {
                names.clear();
            }
            let entry = names.entry(name.to_owned()).or_default();
            // A lookup ends with its runtime.
            entry.running.take_if(|running| running.has_changed().is_err());
            let running = entry.running.get_or_insert_with(|| {
                let (sender, receiver) = watch::channel(None);
                let lookup = look_up(name.to_owned());
                tokio::spawn(Arc::clone(self).finish(name.to_owned(), lookup, sender));
                receiver
            });
            (entry.known.clone(), running.clone())
        };
        let fresh = async {
            let result = running.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
            result.unwrap_or_else(|| Err("the DNS lookup was cancelled".to_owned()))
        };
        match known {
            Some(known) => timeout(FRESH_WAIT, fresh).await.unwrap_or(Ok(known)),
            None => fresh.await,
        }
    }

    /// Awaits a lookup, and records and sends its result.
    async fn finish(
        self: Arc<Self>,
        name: String,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
        sender: watch::Sender<Option<Resolved>>,
    ) {
        #[expect(clippy::disallowed_methods, reason = "measures the duration of the lookup")]
        let started = tokio::time::Instant::now();
        let resolved = lookup.await.map_err(|error| format!("DNS: {error}"));
        let took = started.elapsed();
        if let Some(entry) = self.names.lock().get_mut(&name) {
            let is_slow = took >= SLOW_LOOKUP;
            if is_slow && !entry.was_slow {
                let took_ms = took.as_millis() as u64;
                warn!(name, took_ms, "the DNS lookup of a peer is slow; check the name servers");
            }
            entry.was_slow = is_slow;
            entry.running = None;
            if let Ok(addresses) = &resolved {
                entry.known = Some(addresses.clone());
            }
        }
        sender.send_replace(Some(resolved));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Resolves a name with a lookup that takes `lookup_ms` and finds `port`. Returns the port of
    /// the result, if that arrives within `wait_ms`.
    async fn port_of(
        resolver: &Arc<Resolver>,
        name: &str,
        (port, lookup_ms): (u16, u64),
        wait_ms: u64,
    ) -> Option<u16> {
        let look_up = |_| async move {
            sleep(Duration::from_millis(lookup_ms)).await;
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))])
        };
        let resolved = timeout(Duration::from_millis(wait_ms), resolver.resolve(name, look_up));
        Some(resolved.await.ok()?.unwrap()[0].port())
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_slow_lookup_delays_a_connection() {
        let resolver = Arc::default();
        assert_eq!(port_of(&resolver, "a:1", (1, 5_000), 1_500).await, None);
        assert_eq!(port_of(&resolver, "a:1", (2, 5_000), 4_000).await, Some(1), "it is shared");
        assert_eq!(port_of(&resolver, "a:1", (3, 5_000), 300).await, Some(1));
        sleep(Duration::from_secs(5)).await;
        assert_eq!(port_of(&resolver, "a:1", (4, 5_000), 300).await, Some(3));
        sleep(Duration::from_secs(5)).await;
        assert_eq!(port_of(&resolver, "a:1", (5, 10), 300).await, Some(5), "a fast one counts");
    }

    #[tokio::test(start_paused = true)]
    async fn names_are_bounded() {
        let resolver = Arc::default();
        for n in 0..=NAMES_MAX {
            assert_eq!(port_of(&resolver, &format!("a:{n}"), (1, 0), 300).await, Some(1));
        }
        assert_eq!(resolver.names.lock().len(), 1);
    }
}
