//! The `[auth.oauth2]` section.

use super::values;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Settings for logins with OAuth 2 bearer tokens (JWT).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OAuth2 {
    /// This broker's name in tokens, used as the audience and the default scope prefix. Empty
    /// disables OAuth 2.
    pub resource_server_id: String,
    /// Prefix of the scopes that apply to this broker. Defaults to `resource_server_id` followed by
    /// a dot.
    pub scope_prefix: String,
    /// File with the signing keys as a JSON Web Key Set (JWKS). It is read at startup and on
    /// SIGHUP; a removed key stays trusted until then.
    pub jwks_file: PathBuf,
    /// URL of the JWKS, `https://HOST/PATH`. It is fetched at startup and every five minutes.
    pub jwks_url: String,
    /// PEM file with the CA certificates that the JWKS server is verified against.
    pub cacertfile: PathBuf,
    /// Required `iss` claim. Empty accepts any issuer whose key is in the JWKS. If neither
    /// `jwks_file` nor `jwks_url` is set, the keys are discovered through
    /// `ISSUER/.well-known/openid-configuration`.
    pub issuer: String,
    /// Whether the audience must include `resource_server_id`. If disabled, every token from the
    /// same issuer is accepted.
    pub verify_aud: bool,
    /// Claims that name the user. The first one present is used, with `sub` and `client_id` as
    /// fallbacks.
    #[serde(deserialize_with = "values::one_or_many")]
    pub preferred_username_claims: Vec<String>,
    /// Claims that contain scopes in addition to `scope`.
    #[serde(deserialize_with = "values::one_or_many")]
    pub additional_scopes_key: Vec<String>,
}

impl Default for OAuth2 {
    fn default() -> Self {
        Self {
            resource_server_id: String::new(),
            scope_prefix: String::new(),
            jwks_file: PathBuf::new(),
            jwks_url: String::new(),
            cacertfile: PathBuf::from("/etc/ssl/certs/ca-certificates.crt"),
            issuer: String::new(),
            verify_aud: true,
            preferred_username_claims: Vec::new(),
            additional_scopes_key: Vec::new(),
        }
    }
}
