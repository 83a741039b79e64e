//! The audiences (resource servers) that this broker answers to, each with its inherited settings
//! resolved.
// rabbitmq: rabbit_oauth2_resource_server

use super::KeysError;
use super::scopes::strings;
use leveret_config::{OAuth2, ResourceServer};
use leveret_model::auth::TokenError;
use serde_json::Value;
use std::collections::BTreeMap;

/// An audience, and the way in which its tokens are read.
pub(super) struct Audience {
    pub(super) id: String,
    /// The name of its provider; empty for the root provider.
    pub(super) provider: String,
    /// The `type` of the `authorization_details` that apply; empty for none.
    pub(super) details_type: String,
    pub(super) scope_prefix: String,
    pub(super) scope_aliases: BTreeMap<String, String>,
    pub(super) scope_claims: Vec<String>,
    name_claims: Vec<String>,
    verify_aud: bool,
}

impl Audience {
    /// Returns the configured audiences.
    pub(super) fn all(config: &OAuth2) -> Result<Vec<Self>, KeysError> {
        let mut all: Vec<Self> = Vec::new();
        for (name, own) in &config.resource_servers {
            let audience = Self::new(config, name, own.clone());
            if audience.id.is_empty() || all.iter().any(|other| other.id == audience.id) {
                let reason = format!("resource_servers.{name}: the id is empty or not unique");
                return Err(KeysError::Setting(reason));
            }
            all.push(audience);
        }
        let root = &config.resource_server_id;
        if !root.is_empty() && all.iter().all(|other| other.id != *root) {
            all.push(Self::new(config, root, ResourceServer::default()));
        }
        Ok(all)
    }

    pub(super) fn new(root: &OAuth2, name: &str, own: ResourceServer) -> Self {
        fn inherit<T: Clone>(own: Option<T>, root: &T) -> T {
            own.unwrap_or_else(|| root.clone())
        }
        let id = own.id.unwrap_or_else(|| name.to_owned());
        let root_prefix = match &*root.scope_prefix {
            _ if root.unprefixed_scopes => String::new(),
            "" => format!("{id}."),
            prefix => prefix.to_owned(),
        };
        Self {
            id,
            provider: inherit(own.oauth_provider_id, &root.default_oauth_provider),
            details_type: inherit(own.resource_server_type, &root.resource_server_type),
            scope_prefix: own.scope_prefix.unwrap_or(root_prefix),
            scope_aliases: inherit(own.scope_aliases, &root.scope_aliases),
            scope_claims: inherit(own.additional_scopes_key, &root.additional_scopes_key),
            name_claims: inherit(own.preferred_username_claims, &root.preferred_username_claims),
            verify_aud: own.verify_aud.unwrap_or(root.verify_aud),
        }
    }

    /// Returns the only audience that `aud` names. If it names none, returns the only one that
    /// does not verify `aud`.
    pub(super) fn select<'a>(all: &'a [Self], claims: &Value) -> Result<&'a Self, TokenError> {
        let is_named = |audience: &&Self| strings(&claims["aud"]).any(|id| id == audience.id);
        let mut found: Vec<&Self> = all.iter().filter(is_named).collect();
        if found.is_empty() {
            found.extend(all.iter().filter(|audience| !audience.verify_aud));
        }
        match found[..] {
            [only] => Ok(only),
            _ => Err(TokenError::Audience),
        }
    }

    /// Returns the first of the name claims that is a non-empty string.
    pub(super) fn user_name<'a>(&self, claims: &'a Value) -> Option<&'a str> {
        let mut all = self.name_claims.iter().map(String::as_str).chain(["sub", "client_id"]);
        all.find_map(|claim| claims.get(claim)?.as_str().filter(|name| !name.is_empty()))
    }
}
