//! The name and the address of a connection, as other objects refer to it.

use leveret_api::ConnectionDetails;
use leveret_model::view::ConnectionView;

pub(super) fn name(connection: &ConnectionView) -> String {
    format!("{} -> {}", connection.peer, connection.local)
}

/// Splits a socket address into host (without IPv6 brackets) and port.
pub(super) fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or(0))
}

/// Returns the short form of a connection that other objects embed.
pub(super) fn details(connection: &ConnectionView) -> ConnectionDetails {
    let (peer_host, peer_port) = host_and_port(&connection.peer);
    ConnectionDetails {
        name: name(connection),
        peer_host,
        peer_port,
        user_provided_name: client_name(connection),
    }
}

/// Returns the client-provided connection name, if any. RabbitMQ includes it only in connection
/// lists.
pub(super) fn client_name(connection: &ConnectionView) -> Option<String> {
    connection.user_provided_name.as_deref().map(str::to_owned)
}
