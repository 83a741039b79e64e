//! Released names of items that have been renamed, and released forms of the sections that have
//! grown. `leveret_server::config` re-exports them; the product does not use them.

use crate::load::Validated;
use crate::{
    AuthCache, BackendTls, ByteSize, Cluster, DefaultQueueType, Events, HttpAuth, LdapBind,
    LdapQueries, LdapTls, Limits, ListenerTls, Log, Network, NewVhosts, OAuthProvider,
    PasswordHashing, Permissions, Prometheus, ResourceServer, Resources, SanLogin, Secret,
    ShovelSettings, Tls, Traces,
};
use leveret_model::QueueKind;
use leveret_settings::{network, values};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Defines the released form of the product's struct `$whole`, and converts between the two. The
/// keys that the released form lacks get their defaults.
macro_rules! released_section {
    (
        $(#[$doc:meta])*
        $name:ident from $whole:ty { $($(#[$attribute:meta])* $field:ident: $type:ty,)* }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields, default)]
        #[schemars(transform = copy_descriptions::<$whole>)]
        pub struct $name {
            $(
                /// See the configuration reference.
                $(#[$attribute])*
                pub $field: $type,
            )*
        }

        impl Default for $name {
            fn default() -> Self {
                <$whole>::default().into()
            }
        }

        impl From<$whole> for $name {
            fn from(whole: $whole) -> Self {
                Self { $($field: whole.$field.into(),)* }
            }
        }

        impl From<$name> for $whole {
            fn from(released: $name) -> Self {
                let mut whole = Self::default();
                $(whole.$field = released.$field.into();)*
                whole
            }
        }
    };
}

released_section! {
    /// The configuration, with the keys that were released as fields.
    Config from crate::Config {
        data_dir: PathBuf,
        node_name: String,
        cluster_name: String,
        worker_threads: usize,
        default_queue_type: DefaultQueueType,
        #[serde(deserialize_with = "values::one_or_many")]
        ignore_unsupported: Vec<String>,
        amqp: Amqp,
        tls: Tls,
        management: Management,
        prometheus: Prometheus,
        log: Log,
        resources: Resources,
        auth: Auth,
        definitions: Definitions,
        new_vhosts: NewVhosts,
        shovels: BTreeMap<String, ShovelSettings>,
        limits: Limits,
        cluster: Cluster,
        #[serde(rename = "events", alias = "notices")]
        notices: Events,
        traces: Traces,
        cluster_formation: BTreeMap<String, String>,
    }
}

released_section! {
    /// The `[amqp]` section.
    Amqp from crate::Amqp {
        #[serde(deserialize_with = "values::one_or_many")]
        listen: Vec<String>,
        #[serde(deserialize_with = "values::one_or_many")]
        tls_listen: Vec<String>,
        proxy_protocol: bool,
        #[serde(deserialize_with = "network::list")]
        #[schemars(with = "Vec<String>")]
        trusted_proxies: Vec<Network>,
        backlog: u32,
        handshake_timeout: u64,
        send_timeout: u64,
        heartbeat: u16,
        frame_max: u32,
        initial_frame_max: u32,
        channel_max: u16,
        connection_max: u64,
        max_message_size: ByteSize,
        consumer_max_per_channel: u32,
        default_consumer_prefetch: u16,
        consumer_timeout: u64,
        product_version: String,
        #[serde(deserialize_with = "values::one_or_many")]
        auth_mechanisms: Vec<String>,
        tls: ListenerTls,
        cert_login_san: SanLogin,
    }
}

released_section! {
    /// The `[management]` section.
    Management from crate::Management {
        #[serde(deserialize_with = "values::one_or_many")]
        listen: Vec<String>,
        #[serde(deserialize_with = "values::one_or_many")]
        tls_listen: Vec<String>,
        tls: ListenerTls,
        proxy_protocol: bool,
        #[serde(deserialize_with = "network::list")]
        #[schemars(with = "Vec<String>")]
        trusted_proxies: Vec<Network>,
        max_body_size: ByteSize,
        path_prefix: String,
        disable_basic_auth: bool,
    }
}

released_section! {
    /// The `[definitions]` section: definitions files to import at every start.
    Definitions from crate::Definitions {
        #[serde(deserialize_with = "values::one_or_many")]
        load: Vec<String>,
        skip_if_unchanged: bool,
        create_default_user: bool,
    }
}

released_section! {
    /// The `[auth]` section.
    Auth from crate::Auth {
        default_user: String,
        default_pass: Secret,
        #[serde(deserialize_with = "values::one_or_many")]
        default_user_tags: Vec<String>,
        default_permissions: Permissions,
        default_vhost: String,
        #[serde(deserialize_with = "values::one_or_many")]
        additional_vhosts: Vec<String>,
        #[serde(deserialize_with = "values::one_or_many")]
        loopback_users: Vec<String>,
        login_failures_max: u32,
        password_hashing: PasswordHashing,
        #[serde(deserialize_with = "values::one_or_many")]
        backends: Vec<String>,
        http: HttpAuth,
        ldap: LdapAuth,
        cache: AuthCache,
        oauth2: OAuth2,
    }
}

released_section! {
    /// The `[auth.ldap]` section.
    LdapAuth from crate::LdapAuth {
        #[serde(deserialize_with = "values::one_or_many")]
        servers: Vec<String>,
        port: u16,
        use_ssl: bool,
        use_starttls: bool,
        timeout: u64,
        connection_pool_size: u16,
        idle_timeout: u64,
        user_dn_pattern: String,
        user_bind_pattern: String,
        dn_lookup_attribute: String,
        dn_lookup_base: String,
        group_lookup_base: String,
        dn_lookup_bind: LdapBind,
        other_bind: LdapBind,
        queries: LdapQueries,
        ssl_options: BackendTls,
    }
}

released_section! {
    /// The `[auth.oauth2]` section.
    OAuth2 from crate::OAuth2 {
        resource_server_id: String,
        resource_server_type: String,
        scope_prefix: String,
        unprefixed_scopes: bool,
        scope_aliases: BTreeMap<String, String>,
        jwks_file: PathBuf,
        signing_keys: BTreeMap<String, PathBuf>,
        inline_keys: BTreeMap<String, Secret>,
        default_key: String,
        #[serde(deserialize_with = "values::one_or_many")]
        algorithms: Vec<String>,
        jwks_url: String,
        cacertfile: PathBuf,
        verify_peer: bool,
        issuer: String,
        verify_issuer: bool,
        discovery_endpoint_path: String,
        discovery_endpoint_params: BTreeMap<String, String>,
        verify_aud: bool,
        leeway: u32,
        #[serde(deserialize_with = "values::one_or_many")]
        preferred_username_claims: Vec<String>,
        #[serde(deserialize_with = "values::one_or_many")]
        additional_scopes_key: Vec<String>,
        resource_servers: BTreeMap<String, ResourceServer>,
        oauth_providers: BTreeMap<String, OAuthProvider>,
        default_oauth_provider: String,
    }
}

/// Gives the keys of a released section the descriptions that they have in `Whole`.
fn copy_descriptions<Whole: JsonSchema>(schema: &mut Schema) {
    let whole = schemars::schema_for!(Whole).to_value();
    let properties = schema.get_mut("properties").and_then(serde_json::Value::as_object_mut);
    for (key, property) in properties.into_iter().flatten() {
        property["description"] = whole["properties"][key]["description"].clone();
    }
}

impl Config {
    /// Returns a copy for display, with `***` for each non-empty secret, for the credentials and
    /// query of each URL, and for the path of the webhook and of the trace collector.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        crate::Config::from(self.clone()).without_secrets().into()
    }

    /// Returns whether any listener uses TLS.
    #[must_use]
    pub fn wants_tls(&self) -> bool {
        let listeners =
            [&self.amqp.tls_listen, &self.management.tls_listen, &self.prometheus.tls_listen];
        listeners.iter().any(|listen| !listen.is_empty())
    }
}

impl From<LdapTls> for BackendTls {
    fn from(whole: LdapTls) -> Self {
        whole.common()
    }
}

impl From<BackendTls> for LdapTls {
    fn from(BackendTls { verify, cacertfile, certfile, keyfile }: BackendTls) -> Self {
        Self { verify, cacertfile, certfile, keyfile, ..Self::default() }
    }
}

/// The configuration and the warnings from loading it.
#[derive(Debug)]
pub struct Loaded {
    /// The effective configuration.
    pub config: Config,
    /// A message for each ignored or suspicious setting.
    pub warnings: Vec<String>,
}

impl From<Validated> for Loaded {
    fn from(validated: Validated) -> Self {
        Self { config: validated.config.into(), warnings: validated.warnings }
    }
}

/// Renamed to `Events`.
#[deprecated(note = "renamed to `Events`")]
pub type Notices = Events;

impl DefaultQueueType {
    /// Renamed to [`Self::vhost_default`].
    #[deprecated(note = "renamed to `vhost_default`")]
    #[doc(hidden)]
    pub fn of_vhosts(self) -> Option<QueueKind> {
        self.vhost_default()
    }
}

#[cfg(test)]
mod tests;
