//! Converts the configuration to the listeners of the stream protocol.

use super::amqp10::{allows_anonymous, anonymous_login};
use crate::net::listener::protocol::{Endpoints, ProtocolListener};
use leveret_config::Config;
use leveret_config::stream::Stream;
use leveret_frontend::connection::LoginCredentials;
use leveret_protocol_stream::{Address, Connection};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use tokio::sync::watch::Receiver;

pub(super) fn listener(config: &Config, live: Receiver<Arc<Config>>) -> ProtocolListener {
    let stream = &config.stream;
    let settings = Arc::new(stream.clone());
    let login_at_start = anonymous_login(config);
    ProtocolListener::with_endpoints(move |connection: &mut Connection, _, endpoints| {
        let address = advertised(&settings, endpoints);
        let login = offered_login(login_at_start.as_ref(), &live.borrow());
        connection.wire.configure(Arc::clone(&settings), address, login);
    })
    .behind_proxies(stream.proxy_protocol, &stream.trusted_proxies)
    .with_max_connections(stream.max_connections)
}

/// Returns the anonymous login of a new connection. Only the mechanisms follow a reload.
fn offered_login(
    at_start: Option<&LoginCredentials>,
    reloaded: &Config,
) -> Option<LoginCredentials> {
    if allows_anonymous(reloaded) { at_start.cloned() } else { None }
}

/// Returns the address for a client's further connections. Without a setting it is the one that the
/// client has used, as far as this node can tell, because that is known to work.
fn advertised(stream: &Stream, endpoints: &Endpoints) -> Address {
    let (own_host, port) = if endpoints.is_tls {
        (&stream.advertised_tls_host, stream.advertised_tls_port)
    } else {
        (&stream.advertised_host, stream.advertised_port)
    };
    let configured = [own_host, &stream.advertised_host].into_iter().find(|it| !it.is_empty());
    let reached = || match endpoints.local.ip().to_canonical() {
        IpAddr::V4(Ipv4Addr::LOCALHOST) => "localhost".to_owned(),
        IpAddr::V6(ip) if ip.is_loopback() => "localhost".to_owned(),
        ip => ip.to_string(),
    };
    Address {
        host: configured.or(endpoints.server_name.as_ref()).cloned().unwrap_or_else(reached),
        port: if port == 0 { endpoints.local.port() } else { port },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(stream: &Stream, local: &str, server_name: Option<&str>) -> String {
        let endpoints = Endpoints {
            local: local.parse().unwrap(),
            is_tls: server_name.is_some(),
            server_name: server_name.map(str::to_owned),
            certificate: None,
        };
        let Address { host, port } = advertised(stream, &endpoints);
        format!("{host}:{port}")
    }

    #[test]
    fn client_is_given_the_address_that_it_has_reached() {
        let stream = Stream::default();
        assert_eq!(address(&stream, "127.0.0.1:7", None), "localhost:7");
        assert_eq!(address(&stream, "[::1]:7", None), "localhost:7");
        assert_eq!(address(&stream, "[::ffff:10.0.0.1]:7", None), "10.0.0.1:7");
        assert_eq!(address(&stream, "10.0.0.1:8", Some("mq.example")), "mq.example:8");
    }

    #[test]
    fn anonymous_login_needs_a_user_and_follows_the_reloaded_mechanisms() {
        let mut config = Config::default();
        let at_start = anonymous_login(&config);
        assert!(offered_login(at_start.as_ref(), &config).is_some());
        config.amqp.auth_mechanisms = vec!["PLAIN".to_owned()];
        assert!(offered_login(at_start.as_ref(), &config).is_none());
        config.amqp10.anonymous_user.clear();
        assert!(anonymous_login(&config).is_none());
    }

    #[test]
    fn settings_replace_it_and_tls_has_its_own() {
        let mut stream =
            Stream { advertised_host: "a".to_owned(), advertised_port: 1, ..Stream::default() };
        assert_eq!(address(&stream, "10.0.0.1:7", None), "a:1");
        assert_eq!(address(&stream, "10.0.0.1:8", Some("mq.example")), "a:8");
        (stream.advertised_tls_host, stream.advertised_tls_port) = ("b".to_owned(), 2);
        assert_eq!(address(&stream, "10.0.0.1:8", Some("mq.example")), "b:2");
    }
}
