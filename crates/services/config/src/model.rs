//! [`Config`] and its sections, with their defaults.
//!
//! The reference page and the JSON Schema are generated from the fields' doc comments. They add
//! each default from the `Default` implementation, so a comment states the meaning, the unit and
//! the behaviour at the limit, and explains only defaults that are special.

use crate::auth_backends::{AuthCache, HttpAuth, LdapAuth, MetricsAuthentication};
use crate::definitions_section::Definitions;
use crate::interceptors::MessageInterceptors;
use crate::new_vhosts::NewVhosts;
use crate::oauth2::OAuth2;
use crate::permissions::Permissions;
use crate::service_bus::ServiceBus;
use crate::shovels::ShovelSettings;
use crate::sign_on::WebOAuth;
use crate::tls_section::{ListenerTls, SanLogin, Verify};
use crate::traces::Traces;
use crate::web_section::{WebListener, WebStomp};
use leveret_model::QueueKind;
use leveret_model::auth::HashAlgorithm;
use leveret_settings::amqp10::Amqp10;
use leveret_settings::mqtt::Mqtt;
use leveret_settings::network::Network;
use leveret_settings::stomp::Stomp;
use leveret_settings::stream::Stream;
use leveret_settings::values::{ByteSize, MemoryWatermark, Secret};
use leveret_settings::{network, values};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The default and the minimum of `cluster.node_timeout`. A shorter timeout could fence a node
/// whose lease is still valid. The server asserts that `leveret-cluster` agrees.
pub const NODE_TIMEOUT_MS_MIN: u64 = 4_000;

/// The complete configuration. A key's environment variable is `LEVERET_` followed by its path in
/// upper case with `_` as the separator: `amqp.listen` is `LEVERET_AMQP_LISTEN`. Lists are
/// comma-separated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Directory for all persistent state. Only one process can use it at a time. The speed of its
    /// disk determines the throughput of persistent messages.
    pub data_dir: PathBuf,
    /// Node name shown in the management API and in metrics. Defaults to `rabbit@HOSTNAME`, as in
    /// RabbitMQ. Set it if the host name can change, as in containers.
    pub node_name: String,
    /// Cluster name shown in the management API and in metrics. Defaults to the name of the oldest
    /// member, or the node name. The global parameter `cluster_name` overrides it.
    pub cluster_name: String,
    /// Number of threads that serve connections. 0 means one per core.
    pub worker_threads: usize,
    /// Type of queues declared without `x-queue-type`: `classic`, `quorum` or `stream`. Applies to
    /// vhosts created from now on that set no default of their own. Exclusive and auto-delete
    /// queues are always classic.
    pub default_queue_type: DefaultQueueType,
    /// Whether a client may declare an existing quorum queue as a classic queue. Only the
    /// arguments for dead letters, expiry, length limits and the single active consumer are then
    /// compared. Use the same value on every node. In `rabbitmq.conf`:
    /// `quorum_queue.property_equivalence.relaxed_checks_on_redeclaration`.
    pub quorum_relaxed_checks_on_redeclaration: bool,
    /// Names of settings that restrict access and that leveret does not support, to start without
    /// their protection. Any such setting that is not listed stops the start. `trust_store.*`
    /// stands for all keys with that prefix. In `rabbitmq.conf`: `leveret.ignore_unsupported`.
    #[serde(deserialize_with = "values::one_or_many")]
    pub ignore_unsupported: Vec<String>,
    /// AMQP listeners and per-connection limits. Reloaded values apply to new connections.
    pub amqp: Amqp,
    /// Defaults for all TLS listeners; `[amqp.tls]`, `[management.tls]` and `[prometheus.tls]`
    /// override them and have further settings. The files are read again when they change;
    /// existing connections are not affected.
    pub tls: Tls,
    /// The management HTTP API and web UI.
    pub management: Management,
    /// The Prometheus metrics endpoint.
    pub prometheus: Prometheus,
    /// Logging. The log is written to standard error.
    pub log: Log,
    /// Memory and disk alarms. While an alarm is active, the broker stops reading from connections
    /// that publish.
    pub resources: Resources,
    /// Authentication. The `default_*` keys apply only when the data directory is new.
    pub auth: Auth,
    /// Definitions files (vhosts, users, queues and so on) to import at every start, as exported by
    /// RabbitMQ 3.x, 4.x or leveret. Existing objects are kept. A new broker with definitions files
    /// gets no default user or vhost.
    pub definitions: Definitions,
    /// Limits, operator policies and users to apply to each newly created vhost.
    pub new_vhosts: NewVhosts,
    /// Static shovels by name, such as `[shovels.orders]`, each with the keys of a shovel parameter
    /// and optionally `src-declarations` and `dest-declarations`. They run on every node that
    /// defines them. In `advanced.config`: the setting `shovels` of `rabbitmq_shovel`.
    pub shovels: BTreeMap<String, ShovelSettings>,
    /// Broker-wide limits on the number of objects. Creating an object beyond a limit fails.
    pub limits: Limits,
    /// Clustering. `leveret cluster init` creates a cluster and `leveret cluster join` joins one;
    /// `cluster.seeds` does either automatically.
    pub cluster: Cluster,
    /// Cluster events: a node going up or down, or a queue changing its leader or losing replicas.
    /// Events are always logged and published to the exchange `amq.rabbitmq.event`.
    #[serde(rename = "events", alias = "notices")]
    pub notices: Events,
    /// Distributed tracing with OpenTelemetry. A message's `traceparent` header always reaches its
    /// consumers. With `traces.url` set, the broker adds a span for the publish (with the number of
    /// queues) and for each delivery (with the queue).
    pub traces: Traces,
    /// RabbitMQ's peer discovery keys (`peer_discovery_backend`, `classic_config.nodes.1`, ...).
    /// They set `cluster.seeds`, unless that is set already. The backends `classic_config`, `dns`
    /// and `k8s` are supported.
    pub cluster_formation: BTreeMap<String, String>,
    /// Whether a new broker starts empty beside RabbitMQ's data although its default user has the
    /// default password and may log in from any address. It deletes nothing.
    pub ignore_rabbitmq_data: bool,
    /// Stamps on every message that a client, a shovel or a federation link publishes through this
    /// node, in any protocol. Use the same values on every node.
    pub message_interceptors: MessageInterceptors,
    /// AMQP 1.0, which shares the listeners and the other settings of `[amqp]`.
    pub amqp10: Amqp10,
    /// AMQP 1.0 over WebSocket, which is VMware's plugin `rabbitmq_web_amqp`.
    pub web_amqp: WebListener,
    /// Azure Service Bus clients, on the listeners of `[amqp]`. It is off without a key.
    pub service_bus: ServiceBus,
    /// STOMP, which is RabbitMQ's plugin `rabbitmq_stomp`. Except for the listeners, its keys also
    /// apply over WebSocket.
    pub stomp: Stomp,
    /// STOMP over WebSocket, which is RabbitMQ's plugin `rabbitmq_web_stomp`.
    pub web_stomp: WebStomp,
    /// The stream protocol, which is RabbitMQ's plugin `rabbitmq_stream`.
    pub stream: Stream,
    /// MQTT, which is RabbitMQ's plugin `rabbitmq_mqtt`.
    pub mqtt: Mqtt,
    /// MQTT over WebSocket, which is RabbitMQ's plugin `rabbitmq_web_mqtt`.
    pub web_mqtt: WebListener,
}

impl Config {
    /// Returns a copy for display, with `***` for each non-empty secret, for the credentials and
    /// query of each URL, and for the path of the webhook and of the trace collector.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut masked = self.clone();
        masked.auth.http.redact();
        masked.management.oauth.redact();
        masked.shovels.values_mut().for_each(ShovelSettings::redact);
        mask_secrets(&mut masked.cluster_formation);
        let secrets = [
            &mut masked.amqp.tls.password,
            &mut masked.management.tls.password,
            &mut masked.prometheus.tls.password,
            &mut masked.auth.default_pass,
            &mut masked.auth.ldap.dn_lookup_bind.password,
            &mut masked.auth.ldap.other_bind.password,
            &mut masked.definitions.tls.password,
            &mut masked.cluster.secret,
            &mut masked.notices.webhook.secret,
            &mut masked.traces.header,
            &mut masked.amqp10.anonymous_pass,
            &mut masked.web_amqp.tls.password,
            &mut masked.stomp.default_pass,
            &mut masked.web_stomp.listener.tls.password,
            &mut masked.mqtt.anonymous_pass,
            &mut masked.web_mqtt.tls.password,
        ];
        let passwords = masked.new_vhosts.users.values_mut().map(|user| &mut user.password);
        let signing_keys = masked.auth.oauth2.inline_keys_mut();
        let access_keys = masked.service_bus.keys.values_mut().map(|entry| &mut entry.key);
        for secret in secrets.into_iter().chain(passwords).chain(signing_keys).chain(access_keys) {
            if !secret.0.is_empty() {
                *secret = Secret("***".to_owned());
            }
        }
        for url in [&mut masked.notices.webhook.url, &mut masked.traces.url] {
            *url = leveret_text::redact_path(url);
        }
        masked.definitions.url = leveret_text::redact(&masked.definitions.url);
        masked.auth.oauth2.redact_urls();
        masked
    }
}

/// The `[amqp]` section: listeners and per-connection limits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Amqp {
    /// Listen addresses for plain AMQP. `*` means all interfaces, over IPv4 and, if available,
    /// IPv6. An empty list disables plain AMQP.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Listen addresses for AMQP over TLS, conventionally port 5671. Requires `tls.certfile` and
    /// `tls.keyfile`. Each handshake costs about 1 ms of CPU.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// Whether every AMQP connection must start with a PROXY protocol header, version 1 or 2,
    /// before TLS. The address in the header then counts as the client's.
    pub proxy_protocol: bool,
    /// Addresses or networks, such as `10.0.0.0/8`, that may send that header; other connections
    /// are closed. An empty list trusts every address. Requires `amqp.proxy_protocol`.
    #[serde(deserialize_with = "network::list")]
    #[schemars(with = "Vec<String>")]
    pub trusted_proxies: Vec<Network>,
    /// Listen backlog in connections; the kernel caps it at `net.core.somaxconn`. Raise it if
    /// thousands of clients reconnect at once.
    pub backlog: u32,
    /// Whether the kernel probes idle clients of every protocol, at the intervals of
    /// `net.ipv4.tcp_keepalive_*`, and closes the connection of one that is gone. Set it if clients
    /// turn heartbeats off.
    pub tcp_keepalive: bool,
    /// Time in milliseconds to complete the AMQP handshake, after which the connection is closed.
    /// Lower it on untrusted networks.
    pub handshake_timeout: u64,
    /// Time in milliseconds after which a client is disconnected if its socket is full and it
    /// neither reads nor acknowledges anything. Time spent blocked by an alarm does not count. 0
    /// disables the timeout. Raise it for consumers that do not read during long jobs and have no
    /// prefetch limit.
    pub send_timeout: u64,
    /// Heartbeat timeout in seconds proposed to clients; 0 proposes none. Lower values detect dead
    /// peers sooner and cost one small frame per interval and connection.
    pub heartbeat: u16,
    /// Maximum frame size in bytes, at least 4096. A client that negotiates or sends a larger frame
    /// is disconnected. Larger frames split bodies less, but need a buffer of that size per sending
    /// connection.
    pub frame_max: u32,
    /// Maximum frame size in bytes before login, 4096 to 1048576. It bounds the size of a token and
    /// the memory of an unauthenticated connection. 0 means 8192, or 65536 with OAuth 2.
    pub initial_frame_max: u32,
    /// Maximum number of channels per connection, 1 to 65535. Opening one more closes the
    /// connection with 530. An open channel uses about 1 kB.
    pub channel_max: u16,
    /// Maximum number of client connections on this node; further clients are refused with 530. 0
    /// means limited only by file descriptors.
    pub connection_max: u64,
    /// Maximum message body size in bytes: at most 536870912, or 134217728 in a cluster. A larger
    /// publish closes the channel with 406. A body is buffered in memory until it is complete.
    pub max_message_size: ByteSize,
    /// Maximum number of consumers per channel; one more closes the connection with 530. 0 means
    /// unlimited. Set it if clients leak consumers.
    pub consumer_max_per_channel: u32,
    /// Prefetch count for consumers whose channel has not set one. 0 means unlimited, as in
    /// RabbitMQ.
    pub default_consumer_prefetch: u16,
    /// Time in milliseconds that a delivery from a quorum queue may stay unacknowledged before it
    /// is requeued and its consumer cancelled. 0 disables the timeout.
    pub consumer_timeout: u64,
    /// RabbitMQ version reported to clients and by the HTTP API. With a 3.x version, quorum queues
    /// have no default delivery limit and count every requeue, as in RabbitMQ 3.x. Use the same
    /// value on every node.
    pub product_version: String,
    /// SASL mechanisms to offer: `PLAIN`, `AMQPLAIN`, `EXTERNAL`, and for AMQP 1.0 and the stream
    /// protocol `ANONYMOUS`. An empty list means all, but `EXTERNAL` only for AMQP 0-9-1 with
    /// `verify_peer`. On untrusted networks, list only those in use.
    #[serde(deserialize_with = "values::one_or_many")]
    pub auth_mechanisms: Vec<String>,
    /// TLS settings of `amqp.tls_listen`.
    pub tls: ListenerTls,
    /// The subject alternative name of a client certificate that is the user name for SASL
    /// `EXTERNAL`.
    pub cert_login_san: SanLogin,
}

/// The `[tls]` section: defaults for all TLS listeners.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Tls {
    /// PEM file with the server certificate and its chain.
    pub certfile: Option<PathBuf>,
    /// PEM file with the server's private key. Defaults to `certfile`.
    pub keyfile: Option<PathBuf>,
    /// PEM file with the CA certificates that client certificates are verified against. Required
    /// for `verify_peer`. Intermediate CAs in it also complete the server's chain.
    pub cacertfile: Option<PathBuf>,
    /// `verify_none` ignores client certificates. `verify_peer` requires any client certificate to
    /// be signed by a CA in `cacertfile`; its subject is the user name for SASL `EXTERNAL`.
    pub verify: Verify,
    /// Whether to reject clients that send no certificate. Requires `verify_peer`.
    pub fail_if_no_peer_cert: bool,
    /// Part of the client certificate that is the user name for SASL `EXTERNAL`:
    /// `distinguished_name` or `common_name`.
    pub cert_login_from: CertLoginFrom,
}

/// The part of a client certificate that names the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CertLoginFrom {
    /// The whole subject, such as `CN=client,O=Example`.
    #[default]
    DistinguishedName,
    /// Only the common name.
    CommonName,
}

/// The `[management]` section: the HTTP API and web UI.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Management {
    /// Listen addresses for HTTP. An empty list disables it.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Listen addresses for HTTPS, conventionally port 15671.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// TLS settings of `management.tls_listen`.
    pub tls: ListenerTls,
    /// Whether every management connection must start with a PROXY protocol header, version 1 or
    /// 2, before TLS. The address in the header then counts as the client's.
    pub proxy_protocol: bool,
    /// Addresses or networks, such as `10.0.0.0/8`, that may send that header; other connections
    /// are closed. An empty list trusts every address. Requires `management.proxy_protocol`.
    #[serde(deserialize_with = "network::list")]
    #[schemars(with = "Vec<String>")]
    pub trusted_proxies: Vec<Network>,
    /// Maximum request body size in bytes; a larger request gets status 400. The default fits
    /// definitions with several hundred thousand queues. A body is buffered in memory.
    pub max_body_size: ByteSize,
    /// Prefix for all paths, such as `/broker`, for use behind a reverse proxy.
    pub path_prefix: String,
    /// Whether to refuse passwords, so that the API needs a bearer token and the web UI single
    /// sign-on. `leveret ctl` on this machine is not affected.
    pub disable_basic_auth: bool,
    /// Value of the header `Strict-Transport-Security` of every response, such as
    /// `max-age=31536000`. Empty sends none. In `rabbitmq.conf`: `management.hsts.policy`.
    pub hsts_policy: String,
    /// Single sign-on for the web UI. It requires `[auth.oauth2]`, which verifies the tokens.
    pub oauth: WebOAuth,
}

/// The `[prometheus]` section: the metrics endpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Prometheus {
    /// Listen addresses for metrics over HTTP. An empty list disables it.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Listen addresses for metrics over HTTPS, conventionally port 15691.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// TLS settings of `prometheus.tls_listen`.
    pub tls: ListenerTls,
    /// URL path of the metrics.
    pub path: String,
    /// Whether `path` reports each queue, channel and connection, as `PATH/per-object` does,
    /// instead of their sums. The response then grows with the number of objects.
    pub return_per_object_metrics: bool,
    /// Authentication of scrapes.
    pub authentication: MetricsAuthentication,
}

/// The `[log]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// `off`, `error`, `warn`, `info`, `debug`, `trace`, or a filter by module path such as
    /// `info,leveret_server=debug`. `debug` logs a line for every failed client, and the method,
    /// path and status of every HTTP request.
    pub level: String,
    /// `plain` for text, or `json` for one JSON object per line.
    pub format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Plain,
    /// One JSON object per line.
    Json,
}

/// The `[resources]` section: memory and disk alarms.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Resources {
    /// Memory use above which the memory alarm blocks publishers: a fraction of the machine's or
    /// container's memory, or a size such as `"4GB"`. 0 always blocks publishers.
    pub vm_memory_high_watermark: MemoryWatermark,
    /// Total memory in bytes that the fraction refers to. 0 means the memory of the container or
    /// machine. Set it if other programs need part of that.
    pub total_memory_available_override_value: ByteSize,
    /// Free space in bytes on the disk of `data_dir` below which the disk alarm blocks publishers.
    /// In production, set it to about the size of the machine's memory. The file `reserve` (up to
    /// 64 MiB), which lets the broker start on a full disk, does not count as free.
    pub disk_free_limit: ByteSize,
    /// Memory budget in bytes for queued messages. Above it, the largest queues page out messages
    /// that are not near their head and read them back when needed. A larger budget saves reads
    /// with long backlogs. 0 derives it from `vm_memory_high_watermark`: about an eighth of it,
    /// between 4 MiB and 128 MiB. Keep an explicit value well below the watermark.
    pub message_memory: ByteSize,
    /// Maximum interval in milliseconds between memory and disk checks, at least 1. Checks are more
    /// frequent with a nearly full disk and during a memory alarm. A check takes microseconds.
    pub monitor_interval: u64,
}

/// The `[auth]` section: the default user, login limits and authentication backends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Auth {
    /// Name of the user created on a new broker.
    pub default_user: String,
    /// Password of the default user. Change it before exposing the broker to a network.
    pub default_pass: Secret,
    /// Tags of the default user, which determine its access to the management API.
    #[serde(deserialize_with = "values::one_or_many")]
    pub default_user_tags: Vec<String>,
    /// Permissions of the default user in the default vhost, as regular expressions over queue and
    /// exchange names.
    pub default_permissions: Permissions,
    /// Name of the vhost created on a new broker.
    pub default_vhost: String,
    /// Further vhosts to create on a new broker, with the default user's permissions.
    #[serde(deserialize_with = "values::one_or_many")]
    pub additional_vhosts: Vec<String>,
    /// Users that may log in only from this machine. An empty list allows all users to log in
    /// remotely.
    #[serde(deserialize_with = "values::one_or_many")]
    pub loopback_users: Vec<String>,
    /// Number of failed logins per address, user and minute after which that user is refused at
    /// that address for the rest of the minute. This machine is exempt. 0 means unlimited. Lower it
    /// on untrusted networks.
    pub login_failures_max: u32,
    /// Hash algorithm for new passwords; existing hashes are kept. `sha256` and `sha512` are fast,
    /// and every RabbitMQ can import them. `pbkdf2_sha256` resists cracking of stolen hashes, costs
    /// about 150 ms of CPU for a user's first login and for each wrong password, and can be
    /// imported only by a RabbitMQ that has `rabbit_password_hashing_pbkdf2_sha256`.
    pub password_hashing: PasswordHashing,
    /// Backends that a login tries in order: `internal`, `internal_loopback`, `oauth2`, `http`,
    /// `ldap` and `cache`. In an entry such as `ldap:internal`, the first authenticates and the
    /// second authorises. An empty list means `oauth2`, if configured, and `internal`.
    #[serde(deserialize_with = "values::one_or_many")]
    pub backends: Vec<String>,
    /// The `http` backend: a web service decides logins and permissions.
    pub http: HttpAuth,
    /// The `ldap` backend: a directory checks passwords, and queries decide permissions.
    pub ldap: LdapAuth,
    /// The `cache` backend, which reuses the responses of `http` or `ldap`.
    pub cache: AuthCache,
    /// OAuth 2. A client logs in with a signed JWT, as its AMQP password or as `Authorization:
    /// Bearer` in the management API. After the scope prefix, the scopes `read:VHOST/NAME`,
    /// `write:VHOST/NAME`, `configure:VHOST/NAME` and `tag:TAG` grant access; `*` is a wildcard.
    /// Password logins keep working unless `auth.backends` excludes them.
    pub oauth2: OAuth2,
}

/// The `[limits]` section: broker-wide limits on the number of objects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Maximum number of vhosts. 0 means unlimited.
    pub vhost_max: u64,
    /// Maximum number of queues. 0 means unlimited. An idle queue uses about 1 kB.
    pub cluster_queue_limit: u64,
    /// Maximum number of exchanges. 0 means unlimited.
    pub cluster_exchange_limit: u64,
}

/// The `[cluster]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Cluster {
    /// Listen address for other nodes, such as `0.0.0.0:25672`. Without it the broker is
    /// standalone, unless an Erlang cookie or `cluster_formation` opens RabbitMQ's distribution
    /// port. Only other nodes need to reach it.
    pub listen: String,
    /// `HOST:PORT` at which other nodes reach this one. Defaults to `cluster.listen`, with the host
    /// name in place of a wildcard. It may change between starts.
    pub advertise: String,
    /// Shared secret with which nodes authenticate each other: at least 8 characters, identical on
    /// all nodes. Defaults to the Erlang cookie. It does not encrypt traffic; see `cluster.tls`.
    pub secret: Secret,
    /// File that contains the secret. Overrides `cluster.secret`.
    pub secret_file: String,
    /// `HOST:PORT` addresses that a new node contacts at startup to join their cluster. Use the
    /// same list on all nodes: if no seed has a cluster, the one that sorts first creates it. A
    /// name with several addresses, such as a Kubernetes headless service, stands for all of them.
    /// Without seeds, a node stays standalone until `leveret cluster init` or `join`.
    #[serde(deserialize_with = "values::one_or_many")]
    pub seeds: Vec<String>,
    /// Number of addresses that a seed name with several addresses must resolve to before a cluster
    /// is created. A node that sees fewer waits.
    pub seed_nodes: usize,
    /// Time in milliseconds that a node may be silent before the cluster fences it: its queues fail
    /// over, and the clients of its non-durable queues are disconnected. From 4000 to 3600000.
    /// Raise it to tolerate longer pauses at the cost of slower failover. The Raft leader's value
    /// applies, so set it on all nodes.
    pub node_timeout: u64,
    /// `data`, or `witness` for a node that votes in Raft but stores no messages. With a witness,
    /// two data nodes tolerate the loss of one.
    pub role: ClusterRole,
    /// Highest feature level that this broker, or its cluster, may reach; 255 means no limit. Set
    /// it before the first start of a new release to keep a rollback possible: use the level of the
    /// old release. In a cluster, one node is enough. It never lowers the level.
    pub feature_level_max: u8,
    /// Mutual TLS between nodes. A node whose certificate is not signed by a listed CA is rejected.
    /// Set all three files on all nodes, or on none. SIGHUP reads them again; turning TLS on or off
    /// needs a restart.
    pub tls: ClusterTls,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            listen: String::new(),
            advertise: String::new(),
            secret: Secret::default(),
            secret_file: String::new(),
            seeds: Vec::new(),
            seed_nodes: 3,
            node_timeout: NODE_TIMEOUT_MS_MIN,
            role: ClusterRole::default(),
            feature_level_max: u8::MAX,
            tls: ClusterTls::default(),
        }
    }
}

/// The `[cluster.tls]` section: mutual TLS between nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterTls {
    /// PEM file with this node's certificate, followed by any intermediate CAs. The certificate
    /// must name the host or address in `cluster.advertise`.
    pub certfile: Option<PathBuf>,
    /// PEM file with this node's private key.
    pub keyfile: Option<PathBuf>,
    /// PEM file with the CA certificates that node certificates are verified against.
    pub cacertfile: Option<PathBuf>,
}

/// The `[events]` section: delivery of cluster events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Events {
    /// A webhook that receives each event as a POST of a JSON object with `event`, `node`, `vhost`,
    /// `queue`, `timestamp` (milliseconds since the Unix epoch) and `detail`. A failed request is
    /// retried for about an hour.
    pub webhook: Webhook,
}

/// The `[events.webhook]` section.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Webhook {
    /// Webhook URL, `http://HOST:PORT/PATH` or `https://...`. Empty disables the webhook. Set it on
    /// all nodes, because any node may have to post an event.
    pub url: String,
    /// Token sent as `Authorization: Bearer SECRET`. Empty sends no such header.
    pub secret: Secret,
    /// PEM file with the CA certificates that an `https` server is verified against. Empty uses the
    /// system's.
    pub cacertfile: PathBuf,
}

/// The type of queues declared without `x-queue-type`. RabbitMQ's module names are also accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DefaultQueueType {
    /// One replica, or as many as an `ha-mode` policy specifies.
    #[default]
    #[serde(alias = "rabbit_classic_queue")]
    Classic,
    /// A replicated queue. Every in-sync replica, at least a majority, must fsync before a confirm.
    #[serde(alias = "rabbit_quorum_queue")]
    Quorum,
    /// An append-only log; consuming does not remove messages.
    #[serde(alias = "rabbit_stream_queue")]
    Stream,
}

impl DefaultQueueType {
    /// Returns the default queue type for new vhosts, or `None` for the built-in default.
    #[must_use]
    pub fn vhost_default(self) -> Option<QueueKind> {
        match self {
            Self::Classic => None,
            Self::Quorum => Some(QueueKind::Quorum),
            Self::Stream => Some(QueueKind::Stream),
        }
    }
}

/// The hash algorithm for new passwords. RabbitMQ's module names are also accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PasswordHashing {
    /// Salted SHA-256: fast, and supported by every RabbitMQ.
    #[default]
    #[serde(alias = "rabbit_password_hashing_sha256")]
    Sha256,
    /// Salted SHA-512: fast, and supported by every RabbitMQ.
    #[serde(alias = "rabbit_password_hashing_sha512")]
    Sha512,
    /// PBKDF2 with 600,000 iterations: deliberately slow.
    #[serde(alias = "rabbit_password_hashing_pbkdf2_sha256")]
    Pbkdf2Sha256,
}

impl PasswordHashing {
    /// Returns the engine's form of the algorithm.
    #[must_use]
    pub fn algorithm(self) -> HashAlgorithm {
        match self {
            Self::Sha256 => HashAlgorithm::Sha256,
            Self::Sha512 => HashAlgorithm::Sha512,
            Self::Pbkdf2Sha256 => HashAlgorithm::Pbkdf2Sha256,
        }
    }
}

/// The role of a cluster node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ClusterRole {
    /// Hosts queues and votes in Raft.
    #[default]
    Data,
    /// Only votes in Raft.
    Witness,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            shovels: BTreeMap::new(),
            data_dir: PathBuf::from("./data"),
            node_name: String::new(),
            cluster_name: String::new(),
            worker_threads: 0,
            default_queue_type: DefaultQueueType::default(),
            quorum_relaxed_checks_on_redeclaration: false,
            ignore_unsupported: Vec::new(),
            amqp: Amqp::default(),
            tls: Tls::default(),
            management: Management::default(),
            prometheus: Prometheus::default(),
            log: Log::default(),
            resources: Resources::default(),
            auth: Auth::default(),
            definitions: Definitions::default(),
            new_vhosts: NewVhosts::default(),
            limits: Limits::default(),
            cluster: Cluster::default(),
            notices: Events::default(),
            traces: Traces::default(),
            cluster_formation: BTreeMap::new(),
            ignore_rabbitmq_data: false,
            message_interceptors: MessageInterceptors::default(),
            amqp10: Amqp10::default(),
            web_amqp: WebListener::default(),
            service_bus: ServiceBus::default(),
            stomp: Stomp::default(),
            web_stomp: WebStomp::default(),
            stream: Stream::default(),
            mqtt: Mqtt::default(),
            web_mqtt: WebListener::default(),
        }
    }
}

impl Default for Amqp {
    fn default() -> Self {
        Self {
            listen: vec!["*:5672".to_owned()],
            tls_listen: Vec::new(),
            tls: ListenerTls::default(),
            proxy_protocol: false,
            trusted_proxies: Vec::new(),
            backlog: 1024,
            tcp_keepalive: false,
            handshake_timeout: 10_000,
            send_timeout: 30_000,
            heartbeat: 60,
            frame_max: 131_072,
            initial_frame_max: 0,
            channel_max: 2047,
            connection_max: 0,
            max_message_size: ByteSize(134_217_728),
            consumer_max_per_channel: 0,
            default_consumer_prefetch: 0,
            consumer_timeout: 1_800_000,
            product_version: leveret_model::version::PRODUCT_VERSION.to_owned(),
            auth_mechanisms: Vec::new(),
            cert_login_san: SanLogin::default(),
        }
    }
}

impl Default for Management {
    fn default() -> Self {
        Self {
            listen: vec!["*:15672".to_owned()],
            tls_listen: Vec::new(),
            tls: ListenerTls::default(),
            proxy_protocol: false,
            trusted_proxies: Vec::new(),
            max_body_size: ByteSize(20_000_000),
            path_prefix: String::new(),
            disable_basic_auth: false,
            hsts_policy: String::new(),
            oauth: WebOAuth::default(),
        }
    }
}

impl Default for Prometheus {
    fn default() -> Self {
        Self {
            listen: vec!["*:15692".to_owned()],
            tls_listen: Vec::new(),
            tls: ListenerTls::default(),
            path: "/metrics".to_owned(),
            return_per_object_metrics: false,
            authentication: MetricsAuthentication::default(),
        }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Plain }
    }
}

impl Default for Resources {
    fn default() -> Self {
        Self {
            vm_memory_high_watermark: MemoryWatermark::Share(0.6),
            total_memory_available_override_value: ByteSize(0),
            disk_free_limit: ByteSize(50_000_000),
            message_memory: ByteSize(0),
            monitor_interval: 1000,
        }
    }
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            default_user: "guest".to_owned(),
            default_pass: Secret("guest".to_owned()),
            default_user_tags: vec!["administrator".to_owned()],
            default_permissions: Permissions::default(),
            default_vhost: "/".to_owned(),
            additional_vhosts: Vec::new(),
            loopback_users: vec!["guest".to_owned()],
            login_failures_max: 100,
            password_hashing: PasswordHashing::default(),
            backends: Vec::new(),
            http: HttpAuth::default(),
            ldap: LdapAuth::default(),
            cache: AuthCache::default(),
            oauth2: OAuth2::default(),
        }
    }
}

/// Masks the credentials among the keys, such as those of unsupported backends.
fn mask_secrets(keys: &mut BTreeMap<String, String>) {
    for (key, value) in keys {
        if ["password", "secret_key", "token"].iter().any(|end| key.ends_with(end)) {
            "***".clone_into(value);
        } else if value.contains("://") {
            *value = leveret_text::redact(value);
        }
    }
}
