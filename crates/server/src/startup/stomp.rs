//! Converts the configuration to the listeners of STOMP.

use crate::config::stomp::Stomp;
use crate::config::websocket::MessageType;
use crate::net::listener::protocol::ProtocolListener;
use crate::net::websocket::upgrade::Subprotocols;
use crate::net::websocket::{Encoding, Framing};
use leveret_config::Config;
use leveret_frontend::connection::LoginCredentials;
use leveret_protocol_stomp::{
    Connection, SUBPROTOCOLS, Settings, TransactionUsage, Transport, frame_len,
};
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
    let settings = Arc::new(settings(&config.stomp));
    let uses_http_auth = config.web_stomp.use_http_auth;
    ProtocolListener::new(move |connection: &mut Connection, upgrade| {
        let transport = match upgrade {
            None => Transport::Tcp,
            Some(upgrade) if uses_http_auth => Transport::WebSocketWithHttpAuth(
                upgrade.credentials.map(|(user, password)| LoginCredentials::new(&user, &password)),
            ),
            Some(_) => Transport::WebSocket,
        };
        connection.wire.configure(Arc::clone(&settings), transport);
    })
}

fn settings(stomp: &Stomp) -> Settings {
    let login = LoginCredentials::new(&stomp.default_user, stomp.default_pass.0.as_bytes());
    Settings {
        default_vhost: stomp.default_vhost.as_str().into(),
        default_login: Some(login).filter(|login| !login.user().is_empty()),
        topic_exchange: stomp.default_topic_exchange.clone(),
        logs_in_by_certificate: stomp.ssl_cert_login,
        connects_implicitly: stomp.implicit_connect,
        nack_requeues: stomp.default_nack_requeue,
        hides_server: stomp.hide_server_info,
        login_timeout_ms: stomp.login_timeout,
        frame_bytes_max: stomp.max_frame_size.0 as usize,
        initial_frame_bytes_max: stomp.max_frame_size_unauthenticated.0 as usize,
        vhost_transaction_bytes_max: match stomp.max_transaction_bytes.0 {
            0 => usize::MAX,
            bytes => bytes as usize,
        },
        transaction_usage: Arc::clone(&TRANSACTION_USAGE),
    }
}
