//! The configuration: one TOML file, with every key also available as an environment variable and
//! the common ones as flags. RabbitMQ's file and variables are read too; [`load`] merges the
//! layers.
//!
//! The model and the loader are in `leveret-config`. This module re-exports them, and adds the
//! checks that need other crates.

pub mod load;
pub(crate) mod shovels;

#[doc(hidden)]
#[expect(deprecated, reason = "re-exports a released name")]
pub use leveret_config::renamed::Notices;
// The product uses `leveret_config::Config`, which has every key, instead of these.
pub use leveret_config::renamed::{Amqp, Auth, Config, Definitions, LdapAuth, Management, OAuth2};
pub use leveret_config::{
    AuthCache, BackendTls, ByteSize, CertLoginFrom, Cluster, ClusterRole, ClusterTls, ConfigError,
    CrlCheck, DefaultQueueType, Events, Flags, HttpAuth, LdapBind, LdapQueries, Limits,
    ListenerTls, Log, LogFormat, MemoryWatermark, MetricsAuthentication, Network, NewLimits,
    NewPolicy, NewUser, NewVhosts, OAuthProvider, PasswordHashing, Permissions, Prometheus,
    ResourceServer, Resources, SanLogin, SanType, Secret, ShovelSettings, Tls, Traces, Verify,
    Webhook, values,
};
pub(crate) use leveret_config::{
    aliases, amqp10, changes, data_files, data_location, definitions, files, formation, mqtt,
    reference, tls, topology, vhost_defaults, websocket,
};

// `leveret-config` does not depend on the cluster, so it repeats these limits.
const _: () = {
    assert!(formation::NODES_MAX == leveret_cluster::metadata::NODES_MAX);
    assert!(formation::NODE_TIMEOUT_MS_MIN == leveret_cluster::liveness::FENCE_AFTER_MS);
};
