//! Translates the keys of the authentication backends: `auth_backends`, `auth_http`, `auth_ldap`
//! and `auth_cache`, and those that require authentication over HTTP.

use crate::auth_backends::BackendKind;
use crate::table::put;
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The supported keys. `$` matches any segment.
pub(super) const KEYS: [&str; 49] = [
    "auth_backends.$",
    "auth_backends.$.authn",
    "auth_backends.$.authz",
    "auth_cache.cache_refusals",
    "auth_cache.cache_ttl",
    "auth_cache.cached_backend",
    "auth_cache.cached_backend.authn",
    "auth_cache.cached_backend.authz",
    "auth_http.connection_timeout",
    "auth_http.http_method",
    "auth_http.request_timeout",
    "auth_http.resource_path",
    "auth_http.ssl_options.cacertfile",
    "auth_http.ssl_options.certfile",
    "auth_http.ssl_options.keyfile",
    "auth_http.ssl_options.verify",
    "auth_http.topic_path",
    "auth_http.user_path",
    "auth_http.vhost_path",
    "auth_ldap.connection_pool_size",
    "auth_ldap.dn_lookup_attribute",
    "auth_ldap.dn_lookup_base",
    "auth_ldap.dn_lookup_bind",
    "auth_ldap.dn_lookup_bind.password",
    "auth_ldap.dn_lookup_bind.user_dn",
    "auth_ldap.group_lookup_base",
    "auth_ldap.idle_timeout",
    "auth_ldap.other_bind",
    "auth_ldap.other_bind.password",
    "auth_ldap.other_bind.user_dn",
    "auth_ldap.port",
    "auth_ldap.queries.resource_access",
    "auth_ldap.queries.tags",
    "auth_ldap.queries.topic_access",
    "auth_ldap.queries.vhost_access",
    "auth_ldap.servers",
    "auth_ldap.servers.$",
    "auth_ldap.ssl_options.cacertfile",
    "auth_ldap.ssl_options.certfile",
    "auth_ldap.ssl_options.keyfile",
    "auth_ldap.ssl_options.sni",
    "auth_ldap.ssl_options.verify",
    "auth_ldap.timeout",
    "auth_ldap.use_ssl",
    "auth_ldap.use_starttls",
    "auth_ldap.user_bind_pattern",
    "auth_ldap.user_dn_pattern",
    "management.disable_basic_auth",
    "prometheus.authentication.enabled",
];

/// Collects the settings that several keys make up.
#[derive(Debug, Default)]
pub(super) struct AuthKeys {
    /// The chain, by position.
    backends: BTreeMap<i64, Entry>,
    cached: Entry,
    /// The LDAP servers, by number and then by name.
    servers: BTreeMap<(Option<u64>, String), String>,
}

/// An entry of the chain. A missing role is taken by the backend of the other.
#[derive(Debug, Default)]
struct Entry {
    authn: Option<String>,
    authz: Option<String>,
}

impl AuthKeys {
    /// Takes a setting of [`KEYS`]. Returns the leveret key and value to set, if it maps to one.
    ///
    /// # Errors
    /// Returns the reason why the value is invalid.
    pub(super) fn add<'v>(
        &mut self,
        words: &[&str],
        value: &'v str,
    ) -> Result<Option<(String, &'v str)>, String> {
        let key = words.join(".");
        let path = key.strip_prefix("auth_").map_or_else(|| key.clone(), |it| format!("auth.{it}"));
        match (words, value) {
            (["auth_backends", position, role @ ..], _) => {
                let position = position.parse().map_err(|_| {
                    format!("auth_backends.{position}: expected a number as the position")
                })?;
                self.backends.entry(position).or_default().set(role, value)?;
            }
            (["auth_cache", "cached_backend", role @ ..], _) => self.cached.set(role, value)?,
            ([_, "servers", name], _) => {
                self.servers.insert((name.parse().ok(), (*name).to_owned()), value.to_owned());
            }
            ([_, "dn_lookup_bind" | "other_bind"], "anon") => {
                return Ok(Some((format!("{path}.anonymous"), "true")));
            }
            // These are the defaults, except that a request always has a timeout.
            ([_, "dn_lookup_bind" | "other_bind"], "as_user")
            | (
                [_, "servers" | "dn_lookup_attribute" | "dn_lookup_base" | "group_lookup_base"],
                "none",
            )
            | ([_, "timeout" | "idle_timeout"], "infinity") => {}
            ([_, "dn_lookup_bind" | "other_bind"], _) => {
                return Err("expected as_user or anon".to_owned());
            }
            ([_, "servers"], _) => return Err("expected none, or auth_ldap.servers.1".to_owned()),
            _ => return Ok(Some((path, value))),
        }
        Ok(None)
    }

    /// Writes the collected settings.
    pub(super) fn finish(self, table: &mut Table) {
        let backends: Vec<String> = self.backends.values().filter_map(Entry::text).collect();
        let servers: Vec<String> = self.servers.into_values().collect();
        // rabbitmq: Erlang's TLS client falls back to the common name
        if !servers.is_empty() {
            put(table, "auth.ldap.ssl_options.accept_common_name", true.into());
        }
        for (path, list) in [("auth.backends", backends), ("auth.ldap.servers", servers)] {
            if !list.is_empty() {
                put(table, path, Value::from(list));
            }
        }
        if let Some(cached) = self.cached.text() {
            put(table, "auth.cache.cached_backend", Value::String(cached));
        }
    }
}

impl Entry {
    fn set(&mut self, role: &[&str], backend: &str) -> Result<(), String> {
        BackendKind::parse(backend)?;
        for (name, slot) in [("authn", &mut self.authn), ("authz", &mut self.authz)] {
            if (role.is_empty() || role == [name]) && slot.replace(backend.to_owned()).is_some() {
                return Err(format!("this entry already has a backend for {name}"));
            }
        }
        Ok(())
    }

    fn text(&self) -> Option<String> {
        match (&self.authn, &self.authz) {
            (Some(authn), Some(authz)) if authn != authz => Some(format!("{authn}:{authz}")),
            (authn, authz) => authn.as_ref().or(authz.as_ref()).cloned(),
        }
    }
}
