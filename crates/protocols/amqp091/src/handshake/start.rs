//! Builds connection.start. Clients enable features based on its server properties.
// rabbitmq: connection.start

use leveret_codec::amqp::{AMQPClass, connection};
use leveret_codec::amqp_types::{FieldTable, LongString};
use leveret_frontend::connection::sasl;
use leveret_frontend::{ConnectionConfig, Mechanism, Peer};

/// Builds the method for one peer. EXTERNAL is offered only to a peer with a certificate.
pub(crate) fn start(config: &ConnectionConfig, peer: &Peer) -> AMQPClass {
    let names: Vec<&str> = sasl::offered(config, peer).map(Mechanism::name).collect();
    AMQPClass::Connection(connection::AMQPMethod::Start(connection::Start {
        version_major: 0,
        version_minor: 9,
        server_properties: FieldTable::from(&config.advertised_properties()),
        mechanisms: LongString::from(names.join(" ")),
        locales: LongString::from("en_US"),
    }))
}
