//! Converts the configuration to the listeners of AMQP 1.0.

use crate::config::amqp10::ANONYMOUS;
use crate::net::connection_task::serve_arrival;
use crate::net::listener::protocol::ProtocolListener;
use crate::net::port_sharing::{Arrival, SecondaryProtocol};
use crate::net::websocket::Framing;
use crate::net::websocket::upgrade::{Endpoint, Subprotocols};
use leveret_config::Config;
use leveret_frontend::Mechanism;
use leveret_frontend::connection::LoginCredentials;
use leveret_protocol_amqp10::{Connection, HEADERS, SUBPROTOCOLS, Settings, Transport};
use std::sync::Arc;
use tokio::sync::watch::Receiver;

/// Returns the protocol as a secondary protocol of the AMQP ports.
pub(super) fn secondary(config: Receiver<Arc<Config>>) -> SecondaryProtocol {
    let source = SettingsSource::new(config);
    SecondaryProtocol {
        prefixes: HEADERS,
        serve: Box::new(move |arrival| {
            let settings = source.current();
            serve_arrival(arrival, None, |it: &mut Connection| {
                it.configure(settings, Transport::Tcp)
            })
        }),
    }
}

/// Returns the WebSocket of the Service Bus SDKs as a secondary protocol of the AMQP ports.
pub(super) fn service_bus_websocket(config: Receiver<Arc<Config>>) -> SecondaryProtocol {
    let names = &["AMQPWSB10", "amqp"];
    let endpoint = Arc::new(Endpoint {
        subprotocols: Subprotocols { names, is_required: true, framing: Framing::Stream },
        path: "/$servicebus/websocket".to_owned(),
        origins: config.borrow().web_amqp.allow_origins.clone(),
        // Nobody has opened this port to browsers, so no foreign page may reach it unless listed.
        checks_host: true,
        hsts_policy: String::new(),
        frame_max: None,
    });
    let source = SettingsSource::new(config);
    SecondaryProtocol {
        prefixes: &[b"GET /$servicebus/websocket"],
        serve: Box::new(move |Arrival { stream, input, peer, context, at }| {
            let endpoint = Arc::clone(&endpoint);
            let settings = source.current();
            Box::pin(async move {
                // Boxed, so that an open connection keeps no space for its handshake.
                let stream = match Box::pin(endpoint.accept(stream, input)).await {
                    Ok((socket, _)) => Box::new(socket),
                    Err(error) => return error.log(&peer),
                };
                let arrival = Arrival { stream, input: Vec::new(), peer, context, at };
                let configure = |connection: &mut Connection| {
                    connection.configure(settings, Transport::WebSocket);
                };
                serve_arrival(arrival, None, configure).await;
            })
        }),
    }
}

pub(super) fn web_listener(config: Receiver<Arc<Config>>) -> ProtocolListener {
    let section = config.borrow().web_amqp.clone();
    let source = SettingsSource::new(config);
    let subprotocols =
        Subprotocols { names: SUBPROTOCOLS, is_required: true, framing: Framing::Stream };
    let configure = move |connection: &mut Connection, _| {
        connection.configure(source.current(), Transport::WebSocket);
    };
    ProtocolListener::new(configure).over_websocket(&section, subprotocols)
}

/// Returns the login of SASL `ANONYMOUS`, which the stream protocol uses too.
pub(super) fn anonymous_login(config: &Config) -> Option<LoginCredentials> {
    let user = &config.amqp10.anonymous_user;
    let password = config.amqp10.anonymous_pass.0.as_bytes();
    (!user.is_empty()).then(|| LoginCredentials::new(user, password))
}

/// Returns whether the configured mechanisms include `ANONYMOUS`.
pub(super) fn allows_anonymous(config: &Config) -> bool {
    let mechanisms = &config.amqp.auth_mechanisms;
    mechanisms.is_empty() || mechanisms.iter().any(|name| name == ANONYMOUS)
}

/// The settings of new connections. Only the mechanisms follow a reload: the reloaded
/// configuration also has the values that wait for a restart.
#[derive(Clone)]
struct SettingsSource {
    at_start: Settings,
    config: Receiver<Arc<Config>>,
}

impl SettingsSource {
    fn new(live: Receiver<Arc<Config>>) -> Self {
        let config = Arc::clone(&live.borrow());
        let at_start = Settings {
            section: Arc::new(config.amqp10.clone()),
            node_name: config.node_name.clone(),
            default_vhost: config.auth.default_vhost.as_str().into(),
            anonymous_login: anonymous_login(&config),
            offers_external: false,
            service_bus: super::service_bus::keys(&config),
        };
        Self { at_start, config: live }
    }

    fn current(&self) -> Settings {
        let config = self.config.borrow();
        let mechanisms = &config.amqp.auth_mechanisms;
        let mut settings = self.at_start.clone();
        settings.offers_external = mechanisms.iter().any(|name| name == Mechanism::External.name());
        if !allows_anonymous(&config) {
            settings.anonymous_login = None;
        }
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_changes_the_mechanisms_but_not_the_vhost() {
        let (sender, receiver) = tokio::sync::watch::channel(Arc::new(Config::default()));
        let source = SettingsSource::new(receiver);
        let mut reloaded = Config::default();
        reloaded.auth.default_vhost = "other".to_owned();
        reloaded.amqp.auth_mechanisms = vec!["EXTERNAL".to_owned()];
        sender.send_replace(Arc::new(reloaded));
        let settings = source.current();
        assert_eq!(&*settings.default_vhost, "/");
        assert!(settings.offers_external && settings.anonymous_login.is_none());
    }
}
