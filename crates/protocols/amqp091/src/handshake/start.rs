//! Builds connection.start. Clients enable features based on its server properties.
// rabbitmq: connection.start

use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::amqp_types::{FieldTable, LongString};
use leveret_frontend::{ConnectionConfig, Mechanism, Peer};

/// Builds the method for one peer. EXTERNAL is offered only to a peer with a certificate.
pub(crate) fn start(config: &ConnectionConfig, peer: &Peer) -> AMQPClass {
    let offered = |mechanism: &&Mechanism| {
        **mechanism != Mechanism::External || peer.certificate_name.is_some()
    };
    let names: Vec<&str> =
        config.mechanisms.iter().filter(offered).map(|mechanism| mechanism.name()).collect();
    AMQPClass::Connection(connection::AMQPMethod::Start(connection::Start {
        version_major: 0,
        version_minor: 9,
        server_properties: FieldTable::from(&config.advertised_properties()),
        mechanisms: LongString::from(names.join(" ")),
        locales: LongString::from("en_US"),
    }))
}
