//! Converts the configuration to the listeners of STOMP.

use crate::config::websocket::MessageType;
use crate::net::listener::protocol::ProtocolListener;
use crate::net::websocket::upgrade::Subprotocols;
use crate::net::websocket::{Encoding, Framing};
use leveret_config::Config;
use leveret_frontend::connection::LoginCredentials;
use leveret_protocol_stomp::{Connection, SUBPROTOCOLS, TransactionUsage, Transport, frame_len};
use std::sync::{Arc, LazyLock};

/// Shared by the listeners over TCP and over WebSocket.
static TRANSACTION_USAGE: LazyLock<Arc<TransactionUsage>> = LazyLock::new(Arc::default);

pub(super) fn listener(config: &Config) -> ProtocolListener {
    let stomp = &config.stomp;
    serving(config)
        .behind_proxies(stomp.proxy_protocol, &stomp.trusted_proxies)
        .with_max_connections(stomp.max_connections)
}

pub(super) fn web_listener(config: &Config) -> ProtocolListener {
    let encoding = match config.web_stomp.ws_frame {
        MessageType::Text => Encoding::Text,
        MessageType::Binary => Encoding::Binary,
    };
    let framing = Framing::Frames(frame_len, encoding);
    let subprotocols = Subprotocols { names: SUBPROTOCOLS, is_required: false, framing };
    serving(config).over_websocket(&config.web_stomp.listener, subprotocols)
}

fn serving(config: &Config) -> ProtocolListener {
    let settings = Arc::new(config.stomp.clone());
    let uses_http_auth = config.web_stomp.use_http_auth;
    ProtocolListener::new(move |connection: &mut Connection, upgrade| {
        let transport = match upgrade {
            None => Transport::Tcp,
            Some(upgrade) if uses_http_auth => Transport::WebSocketWithHttpAuth(
                upgrade.credentials.map(|(user, password)| LoginCredentials::new(&user, &password)),
            ),
            Some(_) => Transport::WebSocket,
        };
        connection.wire.configure(Arc::clone(&settings), Arc::clone(&TRANSACTION_USAGE), transport);
    })
}
