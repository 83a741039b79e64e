//! Converts the configuration to the listeners of the stream protocol.

use super::amqp10::{allows_anonymous, anonymous_login};
use crate::net::listener::protocol::{Endpoints, ProtocolListener};
use leveret_config::Config;
use leveret_config::stream::Stream;
use leveret_protocol_stream::{Address, Connection, Settings};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use tokio::sync::watch::Receiver;

pub(super) fn listener(config: &Config, live: Receiver<Arc<Config>>) -> ProtocolListener {
    let stream = &config.stream;
    let at_start = Arc::new(settings(config));
    let section = Arc::new(stream.clone());
    ProtocolListener::with_endpoints(move |connection: &mut Connection, _, endpoints| {
        let settings = current(&at_start, &live.borrow());
        connection.wire.configure(settings, advertised(&section, endpoints));
    })
    .behind_proxies(stream.proxy_protocol, &stream.trusted_proxies)
    .with_max_connections(stream.max_connections)
}

/// Returns the settings of a new connection. Only the mechanisms follow a reload.
fn current(at_start: &Arc<Settings>, reloaded: &Config) -> Arc<Settings> {
    if allows_anonymous(reloaded) {
        return Arc::clone(at_start);
    }
    Arc::new(Settings { anonymous_login: None, ..Settings::clone(at_start) })
}

fn settings(config: &Config) -> Settings {
    let stream = &config.stream;
    let bytes = |size: u64| u32::try_from(size).unwrap_or(u32::MAX);
    Settings {
        frame_bytes_max: bytes(stream.frame_max.0),
        initial_frame_bytes_max: Some(bytes(stream.initial_frame_max.0)).filter(|max| *max > 0),
        heartbeat_s: stream.heartbeat,
        partitions_max: stream.max_super_stream_partitions as usize,
        batch_bytes_max: bytes(stream.max_uncompressed_sub_entry_batch_size.0),
        post_filter_platforms: stream.post_filter_platforms.clone(),
        anonymous_login: anonymous_login(config),
    }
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
        let at_start = Arc::new(settings(&config));
        assert!(current(&at_start, &config).anonymous_login.is_some());
        config.amqp.auth_mechanisms = vec!["PLAIN".to_owned()];
        assert!(current(&at_start, &config).anonymous_login.is_none());
        config.amqp10.anonymous_user.clear();
        assert!(settings(&config).anonymous_login.is_none());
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
