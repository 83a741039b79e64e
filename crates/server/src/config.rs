//! What a person can set, and nothing else: one TOML file, of which every key can also be given
//! in the environment, and the common ones as flags; RabbitMQ's own file and variables are read as well. The doc comment of each field says what it
//! does, its default, what it costs and when to change it. How the layers are put together is in
//! [`load`].

pub(crate) mod data_location;
mod default_queue_type;
mod environment;
pub mod load;
mod new_vhosts;
mod oauth2;
mod password_hashing;
mod rabbitmq;
pub(crate) mod reference;
pub(crate) mod reload;
mod traces;
pub mod values;
pub(crate) mod vhost_defaults;

#[cfg(test)]
mod tests;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

pub use default_queue_type::DefaultQueueType;
pub use load::{ConfigError, Flags};
pub use new_vhosts::{NewLimits, NewPolicy, NewUser, NewVhosts};
pub use oauth2::OAuth2;
pub use password_hashing::PasswordHashing;
pub use traces::Traces;
pub use values::{ByteSize, MemoryWatermark, Secret};

/// The whole configuration. In the environment a key is `LEVERET_` and its path in capitals with
/// `_` between the parts: `amqp.listen` is `LEVERET_AMQP_LISTEN`, lists are separated by commas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The directory that holds everything the broker keeps. Default `./data`. One process at a
    /// time may use it. Put it on the disk whose speed should decide how fast persistent messages are.
    pub data_dir: PathBuf,
    /// The node's name, shown by the management API and in metrics. Default `rabbit@` and the
    /// host name, as RabbitMQ. Set it where host names change, as in containers.
    pub node_name: String,
    /// The name of the cluster, shown by the management API and in metrics. Default: the node's name. The
    /// global parameter `cluster_name` beats it.
    pub cluster_name: String,
    /// Threads that run connections. Default 0: one for each core. Fewer leave cores to other
    /// programs on the machine.
    pub worker_threads: usize,
    /// What queues are that are declared without `x-queue-type`, in vhosts that are made from now on and name no default of
    /// their own: `classic` (default), `quorum` or `stream`. Queues that are exclusive or delete themselves are classic always.
    pub default_queue_type: DefaultQueueType,
    /// AMQP listeners and what connections may do.
    pub amqp: Amqp,
    /// Certificates of the TLS listeners.
    pub tls: Tls,
    /// The management HTTP API.
    pub management: Management,
    /// The Prometheus endpoint.
    pub prometheus: Prometheus,
    /// The log.
    pub log: Log,
    /// Memory and disk alarms.
    pub resources: Resources,
    /// Who may log in when the data directory is new.
    pub auth: Auth,
    /// Vhosts, users, queues and the like that are taken in at the start.
    pub definitions: Definitions,
    /// What vhosts begin with that are made from now on.
    pub new_vhosts: NewVhosts,
    /// Bounds on what clients may create.
    pub limits: Limits,
    /// This broker as a node of a cluster.
    pub cluster: Cluster,
    /// Who is told when a node comes or goes and when queues change their leader or lose copies.
    pub notices: Notices,
    /// Distributed tracing.
    pub traces: Traces,
    /// How nodes find each other, in the words of rabbitmq.conf (`peer_discovery_backend`,
    /// `classic_config.nodes.1`, ...). Kept as it is and without effect: set `cluster.seeds`.
    pub cluster_formation: BTreeMap<String, String>,
}

impl Config {
    /// The same for people to read: what is secret and there is `***`.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut shown = self.clone();
        let own = [
            &mut shown.auth.default_pass,
            &mut shown.cluster.secret,
            &mut shown.notices.webhook.secret,
            &mut shown.traces.header,
        ];
        let of_users = shown.new_vhosts.users.values_mut().map(|user| &mut user.password);
        for secret in own.into_iter().chain(of_users) {
            if !secret.0.is_empty() {
                *secret = Secret("***".to_owned());
            }
        }
        shown
    }
}

/// AMQP listeners and what connections may do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Amqp {
    /// Where plain AMQP is accepted. Default `["*:5672"]`: every interface, over IPv4 and, where
    /// the machine has it, IPv6. An empty list leaves only TLS.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Where AMQP over TLS is accepted, by convention port 5671. Default none. Needs `tls.certfile`
    /// and `tls.keyfile`. Costs a handshake of about a millisecond of CPU per connection.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// Connections the kernel holds until they are accepted. Default 1024 (the kernel may cap it:
    /// `net.core.somaxconn`). Raise it when thousands of clients reconnect at the same moment.
    pub backlog: u32,
    /// Milliseconds a client has to get through the AMQP handshake. Default 10000. Costs nothing;
    /// lower it on listeners that strangers can reach.
    pub handshake_timeout: u64,
    /// Seconds between heartbeats that are proposed to clients. Default 60, 0 for none. Lower
    /// values find dead peers sooner and cost one small frame per interval and connection.
    pub heartbeat: u16,
    /// Bytes of the largest frame. Default 131072, at least 4096. Larger frames carry large bodies
    /// in fewer pieces and cost that much buffer for each connection that sends them.
    pub frame_max: u32,
    /// Channels of one connection. Default 2047. Each open channel costs about a kilobyte.
    pub channel_max: u16,
    /// Client connections of the node. Default 0: as many as there are file descriptors. A client
    /// beyond it is told so with 530.
    pub connection_max: u64,
    /// Bytes of the largest message body. Default 134217728, at most 536870912, in a cluster
    /// 134217728. A body is held in memory until it is complete.
    pub max_message_size: ByteSize,
    /// Consumers of one channel. Default 0: no bound. Set it where clients leak consumers.
    pub consumer_max_per_channel: u32,
    /// Prefetch of consumers whose channel did not set one. Default 0: no bound, as RabbitMQ.
    pub default_consumer_prefetch: u16,
    /// Milliseconds a delivery of a quorum queue may stay unacknowledged before its channel is
    /// closed. Default 1800000, 0 for ever. Raise it for work that takes longer.
    pub consumer_timeout: u64,
    /// The version of RabbitMQ that clients and the HTTP API are told. Default `3.13.7`, with which clients use
    /// everything that there is. Set another where a tool refuses it.
    pub product_version: String,
    /// How clients may log in: `PLAIN`, `AMQPLAIN`, `EXTERNAL`. Default: the first two, and `EXTERNAL` where
    /// `tls.verify` is `verify_peer`. Leave out what is not used on listeners that strangers can reach.
    #[serde(deserialize_with = "values::one_or_many")]
    pub auth_mechanisms: Vec<String>,
}

/// Certificates of the TLS listeners. They are read at the start and again on SIGHUP, for clients that come then.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Tls {
    /// PEM file with the server's certificate and its chain. No default.
    pub certfile: Option<PathBuf>,
    /// PEM file with the server's private key. No default.
    pub keyfile: Option<PathBuf>,
    /// PEM file with the authorities that sign client certificates. Needed for `verify_peer`.
    pub cacertfile: Option<PathBuf>,
    /// `verify_none` (default): clients need no certificate. `verify_peer`: a certificate that a
    /// client sends must be signed by `cacertfile`; its subject is the user name of EXTERNAL.
    pub verify: Verify,
    /// With `verify_peer`, refuse clients that send no certificate. Default false.
    pub fail_if_no_peer_cert: bool,
    /// Which part of a client certificate is the user name of EXTERNAL: `distinguished_name`
    /// (default) or `common_name`.
    pub cert_login_from: CertLoginFrom,
}

/// Whether the certificates of clients are looked at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verify {
    /// Clients need no certificate, and one that they send is ignored.
    #[default]
    VerifyNone,
    /// A certificate that a client sends must be signed by the configured authorities.
    VerifyPeer,
}

/// Which part of a client certificate names the user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CertLoginFrom {
    /// The whole subject, such as `CN=client,O=Example`.
    #[default]
    DistinguishedName,
    /// The common name alone.
    CommonName,
}

/// The management HTTP API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Management {
    /// Where the API is served. Default `["*:15672"]`; an empty list turns it off.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Where the API is served over TLS, by convention port 15671. Default none.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// Bytes of the largest request body. Default 20 MB, which loads definitions of some hundred
    /// thousand queues. A body is held in memory.
    pub max_body_size: ByteSize,
    /// A path before every path of the API, such as `/broker`. Default none. For proxies that serve several
    /// programs under one name.
    pub path_prefix: String,
}

/// The Prometheus endpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Prometheus {
    /// Where `/metrics` is served, without a password. Default `["*:15692"]`; an empty list
    /// turns it off.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Where it is served over TLS, by convention port 15691. Default none.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// The path. Default `/metrics`.
    pub path: String,
}

/// The log. It goes to standard error.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// `error`, `warn`, `info` (default), `debug`, `trace`, or a filter by module such as
    /// `info,leveret_server=debug`. `debug` costs a line for every request and broken client.
    pub level: String,
    /// `plain` (default) for people, `json` for log collectors.
    pub format: LogFormat,
}

/// How a log line looks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// One readable line.
    #[default]
    Plain,
    /// One JSON object a line.
    Json,
}

/// Memory and disk alarms. While one is on, clients that publish are not read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Resources {
    /// Memory beyond which publishers are held back: a share of the machine's or container's
    /// memory (default 0.6) or an amount such as `"4GB"`. 0 holds them back always.
    pub vm_memory_high_watermark: MemoryWatermark,
    /// The memory the share is taken of. Default 0: what the container or the machine has. Set it
    /// where other programs need a part of it.
    pub total_memory_available_override_value: ByteSize,
    /// Free space on the disk of `data_dir` below which publishers are held back. Default `"50MB"`.
    /// In production set it to about the machine's memory. Not counted are 64 MiB in the file `reserve`
    /// of that directory, with which a broker starts on a full disk.
    pub disk_free_limit: ByteSize,
    /// Memory for messages that wait in queues. Default `"128MiB"`. Beyond it the largest queues leave
    /// what is far from their heads on disk and read it again when its turn comes. More saves reading
    /// where backlogs are long; it must stay well below `vm_memory_high_watermark`.
    pub message_memory: ByteSize,
    /// Milliseconds between two looks at memory and disk, at most: a disk that is nearly full is
    /// looked at more often. Default 1000. One look costs some microseconds.
    pub monitor_interval: u64,
}

/// Who may log in when the data directory is new, of which later changes have no effect, and how often logins may fail.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Auth {
    /// The administrator that a new broker has. Default `guest`.
    pub default_user: String,
    /// Its password. Default `guest`. Change it before strangers can reach the broker.
    pub default_pass: Secret,
    /// Its tags, which say what it may do in the management API. Default `["administrator"]`.
    #[serde(deserialize_with = "values::one_or_many")]
    pub default_user_tags: Vec<String>,
    /// What it may do in the default vhost. Default: everything.
    pub default_permissions: Permissions,
    /// The vhost that a new broker has. Default `/`.
    pub default_vhost: String,
    /// Users who may log in from this machine only. Default `["guest"]`; an empty list lets
    /// everybody in from everywhere.
    #[serde(deserialize_with = "values::one_or_many")]
    pub loopback_users: Vec<String>,
    /// Failed logins from one address within a minute, after which all logins from it are refused for the rest of
    /// that minute; this machine is left out. Default 100, 0 for no bound. Lower it on listeners that strangers can reach.
    pub login_failures_max: u32,
    /// How new passwords are hashed: `sha256` (default) and `sha512` are quick, and every RabbitMQ reads them;
    /// `pbkdf2_sha256` makes the password behind a stolen hash hard to guess, costs some 150 ms of CPU when a user
    /// logs in for the first time and for every wrong password, and is read only by a RabbitMQ that has
    /// `rabbit_password_hashing_pbkdf2_sha256`. Hashes that are there already stay as they are.
    pub password_hashing: PasswordHashing,
    /// Logins with bearer tokens.
    pub oauth2: OAuth2,
}

/// Three regular expressions over the names of queues and exchanges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Permissions {
    /// What may be declared and deleted. Default `".*"`.
    pub configure: String,
    /// What may be published to and bound. Default `".*"`.
    pub write: String,
    /// What may be consumed from. Default `".*"`.
    pub read: String,
}

/// Vhosts, users, queues and the like that are taken in at every start, from files that RabbitMQ 3.x, 4.x or leveret
/// exported. What is there already stays as it is. A new broker that has such files has no default user and vhost.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Definitions {
    /// Files, and directories whose `*.json` are taken by name. Default none. A file that cannot be taken in stops
    /// the start.
    #[serde(deserialize_with = "values::one_or_many")]
    pub load: Vec<String>,
    /// Leave files alone that are as they were at the last start. Default false. Makes starts with many
    /// thousand queues faster; what was deleted since is then not made again.
    pub skip_if_unchanged: bool,
}

/// Bounds on what clients may create. 0 is no bound, the default, as RabbitMQ.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Vhosts of the broker.
    pub vhost_max: u64,
    /// Queues of the broker. An idle queue costs about a kilobyte.
    pub cluster_queue_limit: u64,
    /// Exchanges of the broker.
    pub cluster_exchange_limit: u64,
}

/// This broker as a node of a cluster. `leveret cluster init` founds one, `leveret cluster join` makes this node part of one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Cluster {
    /// Where other nodes connect, such as `0.0.0.0:25672`. Default nowhere: this broker is alone. Only nodes
    /// need to reach it.
    pub listen: String,
    /// Where other nodes find this one, as `HOST:PORT`. Default: `cluster.listen`, with the host name where that
    /// takes all addresses. It is settled when the node joins.
    pub advertise: String,
    /// What nodes prove to each other that they know, at least 8 characters, the same on all nodes. No default.
    /// What they send each other is encrypted by `cluster.tls` only.
    pub secret: Secret,
    /// File that has the secret, instead. Default none.
    pub secret_file: String,
    /// Nodes that a new one asks to let it join when it starts, as `HOST:PORT`. Default none: it stays alone until it is
    /// told. Give all nodes the same list: the first of them by name founds the cluster when none has one. A name that has
    /// several addresses, as that of a headless service, stands for all of them.
    #[serde(deserialize_with = "values::one_or_many")]
    pub seeds: Vec<String>,
    /// Addresses that a seed's name must have before a cluster is founded, if it has several. Default 3: a node that sees
    /// fewer waits for the others.
    pub seed_nodes: usize,
    /// Milliseconds that a node may be silent before the cluster fences it: its queues fail over, and the clients of its
    /// non-durable queues are disconnected. Default 4000, which is also the minimum; at most 3600000. Raise it to ride out
    /// longer pauses, at the cost of slower failover. The Raft leader's value applies, so set it on all nodes.
    pub node_timeout: u64,
    /// `data` (default), or `witness`: a node that votes and holds no messages, so that two data nodes
    /// survive the loss of one.
    pub role: ClusterRole,
    /// Highest feature level that this node lets the cluster rise to. Default 255: no limit. Set it to 0 on any one node
    /// during an upgrade to keep a rollback to 0.1.0 possible. It never lowers the level.
    pub feature_level_max: u8,
    /// Encrypts what nodes send each other.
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
            node_timeout: leveret_cluster::replication::FENCE_AFTER_MS,
            role: ClusterRole::default(),
            feature_level_max: u8::MAX,
            tls: ClusterTls::default(),
        }
    }
}

/// Encrypts what nodes send each other, with a certificate on both sides: a node whose certificate no authority has signed is
/// refused. All three files are needed, on all nodes or on none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterTls {
    /// PEM file with this node's certificate, followed by the authorities in between. It has the host or address of
    /// `cluster.advertise` among its names.
    pub certfile: Option<PathBuf>,
    /// PEM file with its private key.
    pub keyfile: Option<PathBuf>,
    /// PEM file with the authorities that sign the certificates of nodes.
    pub cacertfile: Option<PathBuf>,
}

/// Who is told when a node comes or goes and when queues change their leader or lose copies. A line in the log and a message on
/// the exchange `amq.rabbitmq.event` tell of it in any case.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Notices {
    /// A web server that is told.
    pub webhook: Webhook,
}

/// A web server that is told: each thing that happens is posted as a JSON object with `event`, `node`, `vhost`, `queue`,
/// `timestamp` (milliseconds since 1970) and `detail`, again and again until it is taken.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Webhook {
    /// Where it is posted, `http://HOST:PORT/PATH` or `https://...`. Default nowhere. Set it on all nodes: the one that
    /// notices tells.
    pub url: String,
    /// What is sent as `Authorization: Bearer SECRET`. Default nothing.
    pub secret: Secret,
    /// File with the authorities that an `https` server's certificate is checked with. Default
    /// `/etc/ssl/certs/ca-certificates.crt`, which most systems have.
    pub cacertfile: PathBuf,
}

impl Default for Webhook {
    fn default() -> Self {
        let cacertfile = PathBuf::from("/etc/ssl/certs/ca-certificates.crt");
        Self { url: String::new(), secret: Secret::default(), cacertfile }
    }
}

/// What a node of a cluster does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ClusterRole {
    /// It has queues, and votes.
    #[default]
    Data,
    /// It votes.
    Witness,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("./data"),
            node_name: String::new(),
            cluster_name: String::new(),
            worker_threads: 0,
            default_queue_type: DefaultQueueType::default(),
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
            notices: Notices::default(),
            traces: Traces::default(),
            cluster_formation: BTreeMap::new(),
        }
    }
}

impl Config {
    /// Whether any listener speaks TLS.
    #[must_use]
    pub fn wants_tls(&self) -> bool {
        let listeners =
            [&self.amqp.tls_listen, &self.management.tls_listen, &self.prometheus.tls_listen];
        listeners.iter().any(|listen| !listen.is_empty())
    }
}

impl Default for Amqp {
    fn default() -> Self {
        Self {
            listen: vec!["*:5672".to_owned()],
            tls_listen: Vec::new(),
            backlog: 1024,
            handshake_timeout: 10_000,
            heartbeat: 60,
            frame_max: 131_072,
            channel_max: 2047,
            connection_max: 0,
            max_message_size: ByteSize(134_217_728),
            consumer_max_per_channel: 0,
            default_consumer_prefetch: 0,
            consumer_timeout: 1_800_000,
            product_version: leveret_protocol::PRODUCT_VERSION.to_owned(),
            auth_mechanisms: Vec::new(),
        }
    }
}

impl Default for Management {
    fn default() -> Self {
        Self {
            listen: vec!["*:15672".to_owned()],
            tls_listen: Vec::new(),
            max_body_size: ByteSize(20_000_000),
            path_prefix: String::new(),
        }
    }
}

impl Default for Prometheus {
    fn default() -> Self {
        Self {
            listen: vec!["*:15692".to_owned()],
            tls_listen: Vec::new(),
            path: "/metrics".to_owned(),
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
            message_memory: ByteSize(128 * 1024 * 1024),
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
            loopback_users: vec!["guest".to_owned()],
            login_failures_max: 100,
            password_hashing: PasswordHashing::default(),
            oauth2: OAuth2::default(),
        }
    }
}

impl Default for Permissions {
    fn default() -> Self {
        let everything = || ".*".to_owned();
        Self { configure: everything(), write: everything(), read: everything() }
    }
}
