//! Events for logins, connections, channels and consumers.
// rabbitmq: event exchange plugin

use super::changes::put_arguments;
use super::{Event, erlang_pid};
use crate::ids::ConnectionId;
use crate::queue::{ConsumerSpec, HandOver};
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use crate::topology::INTERNAL_USER;
use crate::view::{AMQP_0_9_1, version_term};
use leveret_codec::{Table, TableWriter, ValueView};
use std::net::IpAddr;

pub use crate::renamed::clients::*;

/// The client details that events include.
#[derive(Clone, Copy, Debug)]
pub struct ClientInfo<'a> {
    /// The connection.
    pub id: ConnectionId,
    /// The client's address and port.
    pub peer: &'a str,
    /// The broker's address and port.
    pub local: &'a str,
    /// The user.
    pub user: &'a str,
    /// The vhost.
    pub vhost: &'a str,
    /// The SASL mechanism.
    pub mechanism: &'a str,
    /// Whether the connection uses TLS.
    pub tls: bool,
    /// The client properties.
    pub properties: &'a Table,
    /// The heartbeat timeout, in seconds.
    pub heartbeat: u16,
    /// The maximum frame size, in bytes.
    pub frame_max: u32,
    /// The maximum number of channels.
    pub channel_max: u16,
    /// The time at which the client connected.
    pub connected_at: Timestamp,
    /// The node's name.
    pub node: &'a str,
}

impl ClientInfo<'_> {
    /// Returns the name of the connection.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{} -> {}", self.peer, self.local)
    }

    fn put_login(&self, protocol: &str, headers: &mut TableWriter<'_>) {
        headers.string("connection_type", "network");
        headers.string("name", self.user);
        headers.string("connection_name", self.name());
        self.put_endpoints(protocol, headers);
    }

    fn put_endpoints(&self, protocol: &str, headers: &mut TableWriter<'_>) {
        let (peer_host, peer_port) = split_host_port(self.peer);
        let (host, _) = split_host_port(self.local);
        headers.string("peer_host", host_term(peer_host));
        headers.long("peer_port", peer_port);
        headers.string("host", host_term(host));
        headers.string("protocol", version_term(protocol));
        headers.string("auth_mechanism", self.mechanism);
        headers.bool("ssl", self.tls);
    }

    fn put_actor(&self, headers: &mut TableWriter<'_>) {
        headers.string("user_who_performed_action", self.user);
    }

    /// Builds the event for a successful login.
    #[must_use]
    pub fn logged_in(&self) -> Event {
        self.logged_in_over(AMQP_0_9_1)
    }

    /// Like [`Self::logged_in`], for the protocol with this name.
    #[doc(hidden)]
    #[must_use]
    pub fn logged_in_over(&self, protocol: &str) -> Event {
        Event::new("user.authentication.success", |headers| self.put_login(protocol, headers))
    }

    /// Builds the event for a failed login.
    #[must_use]
    pub fn login_refused(&self, reason: &str) -> Event {
        self.login_refused_over(AMQP_0_9_1, reason)
    }

    /// Like [`Self::login_refused`], for the protocol with this name.
    #[doc(hidden)]
    #[must_use]
    pub fn login_refused_over(&self, protocol: &str, reason: &str) -> Event {
        Event::new("user.authentication.failure", |headers| {
            self.put_login(protocol, headers);
            // rabbitmq: an Erlang string, which is a list of characters
            let error = format!("user '{}' - {reason}", self.user);
            headers.array("error", |list| {
                error
                    .chars()
                    .for_each(|letter| list.value(ValueView::Long(u32::from(letter).into())));
            });
        })
    }

    /// Builds the event for a connection that has opened its vhost.
    #[must_use]
    pub fn connected(&self) -> Event {
        self.connected_over(AMQP_0_9_1)
    }

    /// Like [`Self::connected`], for the protocol with this name.
    #[doc(hidden)]
    #[must_use]
    pub fn connected_over(&self, protocol: &str) -> Event {
        Event::new("connection.created", |headers| {
            headers.string("type", "network");
            headers.string("name", self.name());
            self.put_endpoints(protocol, headers);
            headers.long("port", split_host_port(self.local).1);
            headers.string("user", self.user);
            headers.string("vhost", self.vhost);
            headers.long("timeout", self.heartbeat.into());
            headers.long("frame_max", self.frame_max.into());
            headers.long("channel_max", self.channel_max.into());
            for unknown in CERTIFICATE_FIELDS {
                headers.string(unknown, "");
            }
            headers.long("connected_at", i64::try_from(self.connected_at.0).unwrap_or(0));
            self.put_connection_identity(headers);
            self.put_actor(headers);
        })
    }

    /// Builds the event for a closed connection.
    #[must_use]
    pub fn disconnected(&self) -> Event {
        Event::new("connection.closed", |headers| {
            headers.string("name", self.name());
            self.put_connection_identity(headers);
        })
    }

    fn put_connection_identity(&self, headers: &mut TableWriter<'_>) {
        headers.string("pid", self.erlang_pid(0));
        headers.string("node", self.node);
        put_arguments(headers, "client_properties", self.properties);
    }

    /// Returns the Erlang-style pid of a channel, or of the connection for channel 0.
    fn erlang_pid(&self, channel: u16) -> String {
        erlang_pid(self.node, self.id, channel)
    }

    /// Builds the event for an opened channel.
    #[must_use]
    pub fn channel_opened(&self, number: u16) -> Event {
        Event::new("channel.created", |headers| {
            headers.string("pid", self.erlang_pid(number));
            headers.string("name", format!("{} ({number})", self.name()));
            headers.string("connection", self.erlang_pid(0));
            headers.long("number", number.into());
            headers.string("user", self.user);
            headers.string("vhost", self.vhost);
            self.put_actor(headers);
        })
    }

    /// Builds the event for a closed channel.
    #[must_use]
    pub fn channel_closed(&self, number: u16, consumers: u32) -> Event {
        Event::new("channel.closed", |headers| {
            headers.string("pid", self.erlang_pid(number));
            headers.long("consumer_count", consumers.into());
            self.put_actor(headers);
        })
    }

    /// Builds the event for a new consumer.
    #[must_use]
    pub fn consumer_created(&self, queue: &str, spec: &ConsumerSpec) -> Event {
        Event::new("consumer.created", |headers| {
            self.consumer(queue, spec).put(headers);
            self.put_actor(headers);
            headers.bool("exclusive", spec.exclusive);
            headers.bool("ack_required", !spec.no_ack);
            headers.long("prefetch_count", spec.prefetch.into());
            put_arguments(headers, "arguments", &spec.arguments);
        })
    }

    /// Builds the event for a consumer that the client cancelled or whose channel closed.
    // rabbitmq: 3.10 emits this for the consumers of a closed channel; 4.3 does not
    #[must_use]
    pub fn cancelled(
        &self,
        queue: &str,
        spec: &ConsumerSpec,
        settings: &QueueSettings,
        hand_over: HandOver,
    ) -> Event {
        let by_client = hand_over == HandOver::AtOnce && !settings.quorum_consumers;
        let by = if by_client { self.user } else { INTERNAL_USER };
        self.consumer(queue, spec).deleted(Some(by))
    }

    /// Builds the channel's event for a consumer that the broker cancelled.
    #[must_use]
    pub fn cancelled_by_broker(&self, queue: &str, spec: &ConsumerSpec) -> Event {
        self.consumer(queue, spec).deleted(None)
    }

    fn consumer<'c>(&'c self, queue: &'c str, spec: &'c ConsumerSpec) -> ConsumerInfo<'c> {
        ConsumerInfo { node: self.node, vhost: self.vhost, queue, spec }
    }
}

/// The consumer details that events include.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerInfo<'a> {
    /// The node to which the client is connected.
    pub node: &'a str,
    /// The vhost of the queue.
    pub vhost: &'a str,
    /// The queue name.
    pub queue: &'a str,
    /// The consumer's parameters.
    pub spec: &'a ConsumerSpec,
}

impl ConsumerInfo<'_> {
    /// Builds the queue's event for a consumer whose queue was deleted. `by` is the acting user, or
    /// `None` for the broker.
    // rabbitmq: only a classic queue emits this, in addition to the channel's event
    #[must_use]
    pub fn queue_deleted(&self, settings: &QueueSettings, by: Option<&str>) -> Option<Event> {
        (!settings.quorum_consumers && settings.stream.is_none())
            .then(|| self.deleted(Some(by.unwrap_or(INTERNAL_USER))))
    }

    fn deleted(&self, by: Option<&str>) -> Event {
        Event::new("consumer.deleted", |headers| {
            self.put(headers);
            if let Some(by) = by {
                headers.string("user_who_performed_action", by);
            }
        })
    }

    fn put(&self, headers: &mut TableWriter<'_>) {
        let channel = self.spec.channel;
        headers.string("consumer_tag", self.spec.tag.as_bytes());
        headers.string("channel", erlang_pid(self.node, channel.connection, channel.number));
        headers.string("queue", self.queue);
        headers.string("vhost", self.vhost);
    }
}

/// RabbitMQ's fields for the client certificate and cipher, which are empty without TLS.
const CERTIFICATE_FIELDS: [&str; 8] = [
    "ssl_protocol",
    "ssl_key_exchange",
    "ssl_cipher",
    "ssl_hash",
    "peer_cert_subject",
    "peer_cert_issuer",
    "peer_cert_serial_number",
    "peer_cert_validity",
];

/// Formats an address as an Erlang tuple: `{127,0,0,1}`.
fn host_term(host: &str) -> String {
    let parts = |parts: Vec<String>| format!("{{{}}}", parts.join(","));
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => parts(address.octets().map(|part| part.to_string()).to_vec()),
        Ok(IpAddr::V6(address)) => parts(address.segments().map(|part| part.to_string()).to_vec()),
        Err(_) => host.to_owned(),
    }
}

/// Splits an address into host and port. A missing port is 0.
fn split_host_port(address: &str) -> (&str, i64) {
    match address.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().unwrap_or(0)),
        None => (address, 0),
    }
}
