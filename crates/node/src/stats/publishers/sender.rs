//! Derives a publisher's identity from its connection.

use leveret_engine::view::traffic::{Source, SourceKind};
use leveret_frontend::ConnectionInfo;

/// The address of the sessions that serve the HTTP API.
pub(crate) const MANAGEMENT_PEER: &str = "management";

/// The bytes of a connection name that identify a publisher. Clients can send kilobytes.
const NAME_BYTES_MAX: usize = 255;

/// A publisher in its vhost.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender<'a> {
    pub(crate) vhost: &'a str,
    pub(crate) source: Source<&'a str>,
    /// The client's IP address, or empty.
    pub(crate) host: &'a str,
}

impl<'a> Sender<'a> {
    /// `peer` is the client's address and port, and `name` its connection name.
    pub(crate) fn client(
        vhost: &'a str,
        user: &'a str,
        peer: &'a str,
        name: Option<&'a str>,
    ) -> Self {
        let host = peer.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
        let (kind, name) = match name {
            _ if peer == MANAGEMENT_PEER => (SourceKind::Http, ""),
            None | Some("") => (SourceKind::Address, host),
            Some(name) => (SourceKind::Connection, shorten(name)),
        };
        Self { vhost, source: Source { kind, name, user }, host }
    }

    pub(crate) fn of(connection: &'a ConnectionInfo) -> Self {
        let ConnectionInfo { vhost, user, peer, user_provided_name, .. } = connection;
        Self::client(vhost, user, peer, user_provided_name.as_deref())
    }
}

fn shorten(name: &str) -> &str {
    (0..=name.len().min(NAME_BYTES_MAX)).rev().find_map(|end| name.get(..end)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_is_the_name_or_else_the_address_without_its_port() {
        let long = "é".repeat(200);
        for (peer, name, expected) in [
            ("10.0.0.1:40000", Some("cron"), (SourceKind::Connection, "cron")),
            ("10.0.0.1:40001", Some(""), (SourceKind::Address, "10.0.0.1")),
            ("[::1]:40002", None, (SourceKind::Address, "::1")),
            (MANAGEMENT_PEER, None, (SourceKind::Http, "")),
            ("10.0.0.1:40003", Some(&long), (SourceKind::Connection, &long[..254])),
        ] {
            let source = Sender::client("/", "anna", peer, name).source;
            assert_eq!((source.kind, source.name), expected);
        }
    }
}
