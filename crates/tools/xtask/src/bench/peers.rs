//! The other brokers that leveret is compared with, as named by `--against` and `--pid`.

use anyhow::{Context, bail, ensure};

/// The name of the broker that the benchmarks start themselves.
pub(super) const LEVERET: &str = "leveret";
/// The name of a broker that is given by its URI alone.
const UNNAMED: &str = "other";

/// A running broker.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) name: String,
    /// The `amqp://` URI.
    pub(super) uri: Option<String>,
    /// The `amqps://` URI.
    pub(super) tls_uri: Option<String>,
    pub(super) pids: Vec<u32>,
}

/// Groups the `[NAME=]URI` and `[NAME=]PID` arguments by name, in the order of first mention.
pub(super) fn parse(against: &[String], pids: &[String]) -> anyhow::Result<Vec<Peer>> {
    let mut peers: Vec<Peer> = Vec::new();
    for (name, uri) in against.iter().map(|argument| split_name(argument)) {
        ensure!(!name.is_empty() && name != LEVERET, "--against: `{name}` cannot name a broker");
        let at = peers.iter().position(|peer| peer.name == name).unwrap_or(peers.len());
        if at == peers.len() {
            peers.push(Peer { name: name.to_owned(), ..Peer::default() });
        }
        let slot = match uri.split_once("://") {
            Some(("amqp", _)) => &mut peers[at].uri,
            Some(("amqps", _)) => &mut peers[at].tls_uri,
            _ => bail!("--against: the URI of `{name}` must start with amqp:// or amqps://"),
        };
        let is_first = slot.replace(uri.to_owned()).is_none();
        ensure!(is_first, "--against: `{name}` has two URIs of one scheme; use NAME=URI for each");
    }
    for (name, pid) in pids.iter().map(|argument| split_name(argument)) {
        let peer = peers.iter_mut().find(|peer| peer.name == name);
        let peer = peer.with_context(|| format!("--pid: no --against is named `{name}`"))?;
        peer.pids.push(pid.parse().with_context(|| format!("--pid: `{pid}` is not a process id"))?);
    }
    Ok(peers)
}

/// Splits `NAME=VALUE`. An equals sign in a URI's password is not a separator.
fn split_name(argument: &str) -> (&str, &str) {
    let named = argument.split_once('=').filter(|(name, _)| !name.contains("://"));
    named.unwrap_or((UNNAMED, argument))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(against: &str, pids: &str) -> anyhow::Result<Vec<Peer>> {
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        parse(&words(against), &words(pids))
    }

    #[test]
    fn uris_and_pids_are_grouped_by_name() {
        let found = peers("a=amqp://x amqp://u:p=q@y a=amqps://x", "a=1 2 a=3").unwrap();
        let peer = |name: &str, uri: &str, tls_uri: Option<&str>, pids: &[u32]| Peer {
            name: name.to_owned(),
            uri: Some(uri.to_owned()),
            tls_uri: tls_uri.map(str::to_owned),
            pids: pids.to_vec(),
        };
        assert_eq!(found[0], peer("a", "amqp://x", Some("amqps://x"), &[1, 3]));
        assert_eq!(found[1..], [peer("other", "amqp://u:p=q@y", None, &[2])]);
    }

    #[test]
    fn bad_arguments_are_errors() {
        for (against, pids, expected) in [
            ("amqp://x amqp://y", "", "two URIs"),
            ("leveret=amqp://x", "", "cannot name"),
            ("a=http://x", "", "must start with"),
            ("a=amqp://x", "b=1", "named `b`"),
            ("a=amqp://x", "a=x", "not a process id"),
        ] {
            assert!(peers(against, pids).unwrap_err().to_string().contains(expected), "{against}");
        }
    }
}
