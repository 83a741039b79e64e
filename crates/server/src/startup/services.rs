//! The table of the services that listen on TCP ports. Binding, serving, the banner,
//! `leveret config check` and the listeners of the HTTP API all follow it.
//!
//! A further client protocol is a row with `Role::Protocol`, and another one for WebSocket. It
//! shares the connection slots, the maintenance mode and the backlog of `[amqp]`.

use super::{amqp10, mqtt};
use crate::config::tls::TlsService;
use crate::config::websocket::WebService;
use crate::net::listener::protocol::ProtocolListener;
use crate::net::tls::TlsSection;
use leveret_config::Config;
use leveret_engine::view::ListenerView;
use leveret_protocol_mqtt::Hub;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch::Receiver;

/// The services, in the order in which they are bound and shown.
static SERVICES: &[Service] = &[
    Service {
        title: "AMQP",
        plugin: None,
        role: Role::Amqp,
        addresses: |config| [&config.amqp.listen, &config.amqp.tls_listen],
        keys: ["amqp.listen", "amqp.tls_listen"],
        names: ["amqp", "amqp/ssl"],
        schemes: ["amqp", "amqps"],
        tls: TlsSection::Of(TlsService::Amqp),
    },
    Service {
        title: "Web AMQP",
        plugin: Some("rabbitmq_web_amqp"),
        role: Role::WebAmqp(amqp10::web_listener),
        addresses: |config| [&config.web_amqp.listen, &config.web_amqp.tls_listen],
        keys: ["web_amqp.listen", "web_amqp.tls_listen"],
        names: ["http/web-amqp", "https/web-amqp"],
        schemes: ["ws", "wss"],
        tls: TlsSection::Web(WebService::Amqp),
    },
    Service {
        title: "MQTT",
        plugin: Some("rabbitmq_mqtt"),
        role: Role::Mqtt(mqtt::listener),
        addresses: |config| [&config.mqtt.listen, &config.mqtt.tls_listen],
        keys: ["mqtt.listen", "mqtt.tls_listen"],
        names: ["mqtt", "mqtt/ssl"],
        schemes: ["mqtt", "mqtts"],
        tls: TlsSection::Of(TlsService::Amqp),
    },
    Service {
        title: "Web MQTT",
        plugin: Some("rabbitmq_web_mqtt"),
        role: Role::Mqtt(mqtt::web_listener),
        addresses: |config| [&config.web_mqtt.listen, &config.web_mqtt.tls_listen],
        keys: ["web_mqtt.listen", "web_mqtt.tls_listen"],
        names: ["http/web-mqtt", "https/web-mqtt"],
        schemes: ["ws", "wss"],
        tls: TlsSection::Web(WebService::Mqtt),
    },
    Service {
        title: "STOMP",
        plugin: Some("rabbitmq_stomp"),
        role: Role::Protocol(super::stomp::listener),
        addresses: |config| [&config.stomp.listen, &config.stomp.tls_listen],
        keys: ["stomp.listen", "stomp.tls_listen"],
        names: ["stomp", "stomp/ssl"],
        schemes: ["stomp", "stomp+ssl"],
        tls: TlsSection::Of(TlsService::Amqp),
    },
    Service {
        title: "Web STOMP",
        plugin: Some("rabbitmq_web_stomp"),
        role: Role::Protocol(super::stomp::web_listener),
        addresses: |config| {
            [&config.web_stomp.listener.listen, &config.web_stomp.listener.tls_listen]
        },
        keys: ["web_stomp.listen", "web_stomp.tls_listen"],
        names: ["http/web-stomp", "https/web-stomp"],
        schemes: ["ws", "wss"],
        tls: TlsSection::Web(WebService::Stomp),
    },
    Service {
        title: leveret_protocol_stream::NAME,
        plugin: Some("rabbitmq_stream"),
        role: Role::Stream(super::stream::listener),
        addresses: |config| [&config.stream.listen, &config.stream.tls_listen],
        keys: ["stream.listen", "stream.tls_listen"],
        names: ["stream", "stream/ssl"],
        schemes: ["rabbitmq-stream", "rabbitmq-stream+tls"],
        tls: TlsSection::Of(TlsService::Amqp),
    },
    Service {
        title: "management",
        plugin: Some("rabbitmq_management"),
        role: Role::Management,
        addresses: |config| [&config.management.listen, &config.management.tls_listen],
        keys: ["management.listen", "management.tls_listen"],
        names: ["http", "https"],
        schemes: ["http", "https"],
        tls: TlsSection::Of(TlsService::Management),
    },
    Service {
        title: "metrics",
        plugin: Some("rabbitmq_prometheus"),
        role: Role::Metrics,
        addresses: |config| [&config.prometheus.listen, &config.prometheus.tls_listen],
        keys: ["prometheus.listen", "prometheus.tls_listen"],
        names: ["http/prometheus", "https/prometheus"],
        schemes: ["http", "https"],
        tls: TlsSection::Of(TlsService::Prometheus),
    },
];

/// A row of the table. Each pair has the value without TLS, then the one with it.
struct Service {
    /// For a client protocol, also the name of its connections without the version.
    title: &'static str,
    /// The plugin of RabbitMQ that has the service.
    plugin: Option<&'static str>,
    role: Role,
    /// Returns the configured addresses.
    addresses: fn(&Config) -> [&[String]; 2],
    /// The configuration keys of those addresses.
    keys: [&'static str; 2],
    /// RabbitMQ's names of the listeners.
    names: [&'static str; 2],
    schemes: [&'static str; 2],
    /// The section with the TLS settings. Several services may share one.
    tls: TlsSection,
}

/// The way in which a service handles its connections.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    /// They are AMQP 0-9-1 clients, unless their first bytes select a secondary protocol.
    Amqp,
    /// They are clients of another protocol. The function is called once per service.
    Protocol(fn(&Config) -> ProtocolListener),
    /// Like `Protocol`, with the state that all MQTT services share.
    Mqtt(fn(&Config, Arc<Hub>) -> ProtocolListener),
    /// Like `Protocol`, with the reloaded settings.
    Stream(StreamListenerFn),
    /// Like `Protocol`, with the settings of `[amqp]` as they are reloaded.
    WebAmqp(fn(Receiver<Arc<Config>>) -> ProtocolListener),
    Management,
    Metrics,
}

type StreamListenerFn = fn(&Config, Receiver<Arc<Config>>) -> ProtocolListener;

/// A service, with or without TLS.
#[derive(Clone, Copy)]
pub(crate) struct ListenerKind {
    service: &'static Service,
    is_tls: bool,
}

impl ListenerKind {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        SERVICES.iter().flat_map(|service| [false, true].map(|is_tls| Self { service, is_tls }))
    }

    /// Returns the kinds that have addresses, each with those.
    pub(crate) fn configured(config: &Config) -> impl Iterator<Item = (Self, &[String])> {
        let all = Self::all().map(|kind| (kind, kind.pick((kind.service.addresses)(config))));
        all.filter(|(_, addresses)| !addresses.is_empty())
    }

    pub(crate) fn role(self) -> Role {
        self.service.role
    }

    /// Returns a name that the service's listeners with and without TLS share.
    pub(super) fn service(self) -> &'static str {
        self.service.title
    }

    pub(super) fn plugin(self) -> Option<&'static str> {
        self.service.plugin
    }

    /// Returns the configuration key of the addresses.
    pub(crate) fn key(self) -> &'static str {
        self.pick(self.service.keys)
    }

    /// Returns RabbitMQ's name, such as `amqp/ssl`.
    pub(crate) fn name(self) -> &'static str {
        self.pick(self.service.names)
    }

    /// Returns the name for operators, such as `AMQP, TLS`.
    pub(crate) fn title(self) -> String {
        format!("{}{}", self.service.title, self.pick(["", ", TLS"]))
    }

    pub(crate) fn scheme(self) -> &'static str {
        self.pick(self.service.schemes)
    }

    /// Returns the section with the TLS settings, or `None` without TLS.
    pub(crate) fn tls(self) -> Option<TlsSection> {
        self.is_tls.then_some(self.service.tls)
    }

    fn pick<T>(self, [plain, secure]: [T; 2]) -> T {
        if self.is_tls { secure } else { plain }
    }
}

/// A listener and its bound address.
#[derive(Clone, Copy)]
pub(crate) struct Listener {
    pub(crate) kind: ListenerKind,
    pub(crate) address: SocketAddr,
}

impl Listener {
    pub(super) fn view(&self) -> ListenerView {
        ListenerView {
            protocol: self.kind.name().into(),
            ip: self.address.ip().to_string().into(),
            port: self.address.port(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_names_the_addresses_of_its_listener() {
        for kind in ListenerKind::all() {
            let (section, key) = kind.key().split_once('.').unwrap();
            let text = format!("[{section}]\n{key} = ['probe:1']");
            let config: Config = toml::from_str(&text).unwrap();
            let found = ListenerKind::configured(&config)
                .filter(|(_, addresses)| *addresses == ["probe:1"])
                .map(|(kind, _)| kind.name());
            assert_eq!(found.collect::<Vec<_>>(), [kind.name()]);
        }
    }
}
