//! Converts the configuration to the listeners of AMQP 1.0.

use crate::config::Config;
use crate::config::additions::Additions;
use crate::config::amqp10::ANONYMOUS;
use crate::net::connection_task::serve_arrival;
use crate::net::guests::Guest;
use crate::net::listener::protocol::ProtocolListener;
use crate::net::websocket::Framing;
use crate::net::websocket::upgrade::Subprotocols;
use leveret_frontend::Mechanism;
use leveret_protocol_amqp10::{Connection, HEADERS, Login, SUBPROTOCOLS, Settings, Transport};
use std::sync::Arc;
use tokio::sync::watch::Receiver;

/// Returns the protocol as a guest of the AMQP ports.
pub(super) fn guest(additions: &Additions, config: Receiver<Arc<Config>>) -> Guest {
    let additions = additions.clone();
    Guest {
        prefixes: HEADERS,
        serve: Box::new(move |arrival| {
            let settings = settings(&additions, &config.borrow());
            serve_arrival(arrival, |it: &mut Connection| it.configure(settings, Transport::Tcp))
        }),
    }
}

pub(super) fn web_listener(
    additions: &Additions,
    config: Receiver<Arc<Config>>,
) -> ProtocolListener {
    let own = Arc::new(additions.clone());
    let subprotocols =
        Subprotocols { names: SUBPROTOCOLS, is_required: true, framing: Framing::Stream };
    let configure = move |connection: &mut Connection, _| {
        connection.configure(settings(&own, &config.borrow()), Transport::WebSocket);
    };
    ProtocolListener::new(configure).over_websocket(&additions.web_amqp, subprotocols)
}

/// Returns the settings of a new connection, which follow a reload of the mechanisms.
fn settings(additions: &Additions, config: &Config) -> Settings {
    let section = &additions.amqp10;
    let mechanisms = &config.amqp.auth_mechanisms;
    let is_offered = mechanisms.is_empty() || mechanisms.iter().any(|name| name == ANONYMOUS);
    let user = Some(&section.anonymous_user).filter(|user| is_offered && !user.is_empty());
    let password = section.anonymous_pass.0.as_bytes();
    Settings {
        node_name: config.node_name.clone(),
        default_vhost: config.auth.default_vhost.as_str().into(),
        anonymous_login: user.map(|user| Login { user: user.clone(), password: password.into() }),
        offers_external: mechanisms.iter().any(|name| name == Mechanism::External.name()),
        sessions_max: section.session_max_per_connection,
        links_max: section.link_max_per_session,
        permits_address_v1: section.permit_address_v1,
        service_bus: super::service_bus::keys(config, additions),
    }
}
