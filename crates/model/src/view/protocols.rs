//! The names of client protocols, and the statistics that a node keeps for each.
//!
//! A name is RabbitMQ's: an optional `Web `, the protocol, and its version, as in `Web MQTT 5-0`.

use super::{MESSAGE_SIZE_BOUNDS, MessageStats};
use crate::auth::{LoginCounts, LoginProtocol};
use crate::settings::QueueKind;

/// The name of the protocol that every node serves.
pub const AMQP_0_9_1: &str = "AMQP 0-9-1";

/// Returns a protocol's name without the prefix of WebSocket.
#[must_use]
pub fn without_transport(name: &str) -> &str {
    name.strip_prefix("Web ").unwrap_or(name)
}

/// Returns a protocol's name without transport and version, such as `MQTT`.
#[must_use]
pub fn family(name: &str) -> &str {
    without_transport(name).split(' ').next().unwrap_or_default()
}

/// Returns a protocol's name as the Erlang term of RabbitMQ's events.
#[must_use]
pub fn version_term(name: &str) -> String {
    let (protocol, version) = name.rsplit_once(' ').unwrap_or((name, ""));
    let version = version.replace(['-', '.'], ",");
    if name == AMQP_0_9_1 {
        format!("{{{version}}}")
    } else {
        format!("{{'{protocol}',{{{version}}}}}")
    }
}

/// The login counters of all versions of one protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtocolLogins {
    /// RabbitMQ's label, such as `amqp091`, `http` or `mqtt`.
    pub label: String,
    /// Successful logins.
    pub succeeded: u64,
    /// Failed logins.
    pub failed: u64,
}

impl ProtocolLogins {
    /// Labels the counters of AMQP 0-9-1 or HTTP.
    #[must_use]
    pub fn of(counts: &LoginCounts) -> Self {
        let label = match counts.protocol {
            LoginProtocol::Amqp => "amqp091",
            LoginProtocol::Http => "http",
        };
        Self { label: label.to_owned(), succeeded: counts.succeeded, failed: counts.failed }
    }
}

/// The messages of one protocol's connections, including closed ones.
#[derive(Clone, Debug)]
pub struct ProtocolTotals {
    /// The protocol's name, such as [`AMQP_0_9_1`].
    pub name: &'static str,
    /// The open channels that have published.
    pub publishers: u64,
    /// Its part of [`super::Totals::consumers`].
    pub consumers: u64,
    /// Its part of [`super::Totals::delivered`].
    pub delivered: [MessageStats; QueueKind::ALL.len()],
    /// As in [`super::Totals::messages`].
    pub messages: MessageStats,
    /// As in [`super::Totals::published_bytes`].
    pub published_bytes: u64,
    /// As in [`super::Totals::published_sizes`].
    pub published_sizes: [u64; MESSAGE_SIZE_BOUNDS.len() + 1],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_give_their_family_and_their_term() {
        for (name, expected) in [
            (AMQP_0_9_1, ("AMQP", "{0,9,1}")),
            ("STOMP 1.2", ("STOMP", "{'STOMP',{1,2}}")),
            ("Web MQTT 3-1-1", ("MQTT", "{'Web MQTT',{3,1,1}}")),
        ] {
            assert_eq!((family(name), &*version_term(name)), expected);
        }
    }
}
