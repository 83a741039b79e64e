//! Tells the user when the broker's figures lack those of a node.

use leveret_client::escape;
use leveret_client::http::header::HeaderMap;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The response header that lists the nodes that did not respond.
const HEADER: &str = "leveret-missing-nodes";

/// The lists that are complete without those nodes. Configuration managers parse them together with
/// standard error.
const COMPLETE: [&str; 3] = ["/api/vhosts", "/api/exchanges", "/api/nodes"];

/// The nodes that responses have left out. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct MissingNodes(Arc<Mutex<Seen>>);

#[derive(Debug, Default)]
struct Seen {
    names: BTreeSet<String>,
    /// Whether the command shows the warning itself.
    is_taken: bool,
}

impl MissingNodes {
    /// Reads the response to a request for `path`, and warns once of each missing node.
    pub(crate) fn note(&self, path: &str, headers: &HeaderMap) {
        let Some(names) = headers.get(HEADER) else { return };
        let is_complete = COMPLETE.iter().any(|prefix| path.starts_with(prefix));
        if is_complete && !path.contains("/connections") && !path.contains("/channels") {
            return;
        }
        let mut seen = self.lock();
        let n_before = seen.names.len();
        let names = String::from_utf8_lossy(names.as_bytes());
        seen.names.extend(names.split(", ").map(|name| escape::line(name).into_owned()));
        if seen.names.len() > n_before && !seen.is_taken {
            let _ = writeln!(std::io::stderr(), "warning: {}", describe(&seen.names));
        }
    }

    /// Returns the warning for the responses since the last call. From now on, none is printed.
    pub(crate) fn take(&self) -> Option<String> {
        let seen = std::mem::replace(&mut *self.lock(), Seen { is_taken: true, ..Seen::default() });
        (!seen.names.is_empty()).then(|| describe(&seen.names))
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn describe(names: &BTreeSet<String>) -> String {
    let verb = if names.len() == 1 { "is" } else { "are" };
    let names = names.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    format!("the figures are incomplete: {names} {verb} down, unreachable or on an older release")
}
