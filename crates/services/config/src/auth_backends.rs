//! The sections of the authentication backends: `[auth.http]`, `[auth.ldap]` and `[auth.cache]`.

use super::tls_section::Verify;
use leveret_settings::values;
use leveret_settings::values::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The kind of a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendKind {
    Internal,
    /// Internal users, from this machine only.
    InternalLoopback,
    OAuth2,
    Http,
    Ldap,
    Cache,
}

impl BackendKind {
    /// Parses a short name or RabbitMQ's module name.
    pub fn parse(name: &str) -> Result<Self, String> {
        Ok(match name.strip_prefix("rabbit_auth_backend_").unwrap_or(name) {
            "internal" => Self::Internal,
            "internal_loopback" => Self::InternalLoopback,
            "oauth" | "oauth2" => Self::OAuth2,
            "http" => Self::Http,
            "ldap" => Self::Ldap,
            "cache" => Self::Cache,
            _ => {
                return Err(format!(
                    "unknown authentication backend `{name}`; auth_backends may name internal, \
                     internal_loopback, oauth2, http, ldap and cache"
                ));
            }
        })
    }
}

/// The `[auth.http]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HttpAuth {
    /// `get` or `post`. With `get`, passwords are part of the URL and may reach the service's logs.
    pub http_method: String,
    /// URL that authenticates a user and returns the tags.
    pub user_path: String,
    /// URL that decides access to a vhost.
    pub vhost_path: String,
    /// URL that decides permissions on queues and exchanges.
    pub resource_path: String,
    /// URL that decides permissions on the keys of topic exchanges.
    pub topic_path: String,
    /// Time in milliseconds for a request, including its wait for one of 64 slots. The login or
    /// operation is then refused.
    pub request_timeout: u64,
    /// Time in milliseconds for connecting to the service.
    pub connection_timeout: u64,
    /// TLS settings for `https` URLs.
    pub ssl_options: BackendTls,
}

/// The `[auth.ldap]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LdapAuth {
    /// Servers as `HOST` or `HOST:PORT`. The next one is tried when one fails.
    #[serde(deserialize_with = "values::one_or_many")]
    pub servers: Vec<String>,
    /// Port of the servers that name none. LDAPS conventionally uses 636.
    pub port: u16,
    /// Whether to connect over TLS (LDAPS).
    pub use_ssl: bool,
    /// Whether to upgrade connections with StartTLS. A server that refuses it is not used.
    pub use_starttls: bool,
    /// Time in milliseconds for each step of a request: waiting for a free connection, connecting
    /// and binding to one server, and running one search. The login or operation is then refused.
    pub timeout: u64,
    /// Maximum number of connections, and so of concurrent requests.
    pub connection_pool_size: u16,
    /// Time in milliseconds for which an idle connection may be reused. 0 reuses none.
    pub idle_timeout: u64,
    /// Pattern that turns `${username}` into the user's DN, or into the value for the DN lookup.
    pub user_dn_pattern: String,
    /// Pattern of the name to bind with, such as `${username}@example.com`. Defaults to
    /// `user_dn_pattern`.
    pub user_bind_pattern: String,
    /// Attribute by which the user's DN is looked up, such as `uid`. Empty disables the lookup.
    pub dn_lookup_attribute: String,
    /// DN below which users are looked up.
    pub dn_lookup_base: String,
    /// DN below which `in_group_nested` searches. Defaults to `dn_lookup_base`.
    pub group_lookup_base: String,
    /// Identity for the DN lookup. As the user, the lookup follows the user's bind; otherwise the
    /// user binds with the DN that it finds.
    pub dn_lookup_bind: LdapBind,
    /// Identity for the queries. Certificate logins need one other than the user's.
    pub other_bind: LdapBind,
    /// Authorisation queries, as Erlang terms in RabbitMQ's query language.
    pub queries: LdapQueries,
    /// TLS settings for `use_ssl` and `use_starttls`.
    pub ssl_options: LdapTls,
}

/// An identity to bind with. The default is the user who logs in.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LdapBind {
    /// Whether to bind anonymously instead of as the user.
    pub anonymous: bool,
    /// DN of a service account to bind with instead of the user.
    pub user_dn: String,
    /// Password of that account.
    pub password: Secret,
}

/// The `[auth.ldap.queries]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LdapQueries {
    /// Query that grants access to a vhost.
    pub vhost_access: String,
    /// Query that grants a permission on a queue or exchange.
    pub resource_access: String,
    /// Query that grants a permission on a key of a topic exchange.
    pub topic_access: String,
    /// List of `{TAG, QUERY}` that grant tags.
    pub tags: String,
}

/// The `[auth.cache]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AuthCache {
    /// Backend to cache, written as an entry of `auth.backends`. `internal` and `oauth2` are local
    /// and are always asked directly.
    pub cached_backend: String,
    /// Time in milliseconds for which a response is reused.
    pub cache_ttl: u64,
    /// Whether refusals are cached too. Outages never are.
    pub cache_refusals: bool,
}

/// The TLS settings for connections to a backend. The files are read at startup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BackendTls {
    /// `verify_peer` checks the server's certificate and host name. With `verify_none`, an
    /// impostor can read passwords and grant access.
    pub verify: Verify,
    /// PEM file with the CA certificates to trust. Defaults to those of the system.
    pub cacertfile: PathBuf,
    /// PEM file with a client certificate.
    pub certfile: PathBuf,
    /// PEM file with its unencrypted private key. Defaults to `certfile`.
    pub keyfile: PathBuf,
}

/// The `[auth.ldap.ssl_options]` section: the keys of [`BackendTls`], and the server's name.
// `serde(flatten)` would hide the key and the position of an invalid value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LdapTls {
    /// `verify_peer` checks the server's certificate and host name. With `verify_none`, an
    /// impostor can read passwords and grant access.
    pub verify: Verify,
    /// PEM file with the CA certificates to trust. Defaults to those of the system.
    pub cacertfile: PathBuf,
    /// PEM file with a client certificate.
    pub certfile: PathBuf,
    /// PEM file with its unencrypted private key. Defaults to `certfile`.
    pub keyfile: PathBuf,
    /// Name to send to the servers and to verify their certificates against. Defaults to each
    /// server's host. `none` sends no name and verifies the host.
    pub sni: String,
    /// Whether a certificate without alternative host names may have the name as its common name.
    /// Defaults to true if LDAP is configured in RabbitMQ's files.
    pub accept_common_name: bool,
}

/// The `[prometheus.authentication]` section.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsAuthentication {
    /// Whether a scrape needs the password or token of a user with the `monitoring` or
    /// `administrator` tag.
    pub enabled: bool,
}

impl HttpAuth {
    /// Hides the credentials and queries of the URLs.
    pub(super) fn redact(&mut self) {
        let Self { user_path, vhost_path, resource_path, topic_path, .. } = self;
        for url in [user_path, vhost_path, resource_path, topic_path] {
            *url = leveret_text::redact(url);
        }
    }
}

impl LdapTls {
    /// Returns the keys that every backend has.
    pub fn common(&self) -> BackendTls {
        let Self { verify, cacertfile, certfile, keyfile, .. } = self.clone();
        BackendTls { verify, cacertfile, certfile, keyfile }
    }
}

impl Default for HttpAuth {
    fn default() -> Self {
        let url = |path| format!("http://localhost:8000/auth/{path}");
        Self {
            http_method: "get".to_owned(),
            user_path: url("user"),
            vhost_path: url("vhost"),
            resource_path: url("resource"),
            topic_path: url("topic"),
            request_timeout: 15_000,
            connection_timeout: 15_000,
            ssl_options: BackendTls::default(),
        }
    }
}

impl Default for LdapAuth {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            port: 389,
            use_ssl: false,
            use_starttls: false,
            timeout: 5_000,
            connection_pool_size: 64,
            idle_timeout: 300_000,
            user_dn_pattern: "${username}".to_owned(),
            user_bind_pattern: String::new(),
            dn_lookup_attribute: String::new(),
            dn_lookup_base: String::new(),
            group_lookup_base: String::new(),
            dn_lookup_bind: LdapBind::default(),
            other_bind: LdapBind::default(),
            queries: LdapQueries::default(),
            ssl_options: LdapTls::default(),
        }
    }
}

impl Default for LdapQueries {
    fn default() -> Self {
        let always = || "{constant, true}".to_owned();
        Self {
            vhost_access: always(),
            resource_access: always(),
            topic_access: always(),
            tags: "[]".to_owned(),
        }
    }
}

impl Default for AuthCache {
    fn default() -> Self {
        Self { cached_backend: "internal".to_owned(), cache_ttl: 15_000, cache_refusals: false }
    }
}

impl Default for BackendTls {
    fn default() -> Self {
        Self {
            verify: Verify::VerifyPeer,
            cacertfile: PathBuf::default(),
            certfile: PathBuf::default(),
            keyfile: PathBuf::default(),
        }
    }
}

impl Default for LdapTls {
    fn default() -> Self {
        let BackendTls { verify, cacertfile, certfile, keyfile } = BackendTls::default();
        Self {
            verify,
            cacertfile,
            certfile,
            keyfile,
            sni: String::new(),
            accept_common_name: false,
        }
    }
}
