//! The `[auth.oauth2]` section.

use leveret_settings::values;
use leveret_settings::values::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Settings for logins with OAuth 2 bearer tokens (JWT).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OAuth2 {
    /// This broker's name in tokens, used as the audience and the default scope prefix. OAuth 2 is
    /// disabled if this and `resource_servers` are empty.
    pub resource_server_id: String,
    /// The `type` of the `authorization_details` (rich authorization requests) that apply to this
    /// broker. Empty ignores that claim.
    pub resource_server_type: String,
    /// Prefix of the scopes that apply to this broker. Defaults to `resource_server_id` followed by
    /// a dot.
    pub scope_prefix: String,
    /// Whether scopes have no prefix, as in `read:*/*`. Overrides `scope_prefix`.
    pub unprefixed_scopes: bool,
    /// Scopes or roles that stand for other scopes, as a table such as `{ admin =
    /// "rabbitmq.tag:administrator rabbitmq.read:*/*" }`.
    pub scope_aliases: BTreeMap<String, String>,
    /// File with the signing keys as a JSON Web Key Set (JWKS). It is read again when it changes.
    pub jwks_file: PathBuf,
    /// PEM files with a public key or a certificate, as a table by key id. They are read again when
    /// they change.
    pub signing_keys: BTreeMap<String, PathBuf>,
    /// Signing keys given in place, as a table by key id. Each is a PEM text or a JSON Web Key.
    pub inline_keys: BTreeMap<String, Secret>,
    /// Key id for tokens without `kid`. Empty tries every key.
    pub default_key: String,
    /// Accepted signature algorithms, such as `RS256`. Empty accepts every algorithm that fits the
    /// key.
    #[serde(deserialize_with = "values::one_or_many")]
    pub algorithms: Vec<String>,
    /// URL of the JWKS, `https://HOST/PATH`. It is fetched at startup, every five minutes, and when
    /// a token names an unknown key.
    pub jwks_url: String,
    /// PEM file with the CA certificates that the JWKS server is verified against. Empty uses the
    /// system's.
    pub cacertfile: PathBuf,
    /// Whether the JWKS server's certificate is verified. If disabled, an attacker on the network
    /// path can supply signing keys.
    pub verify_peer: bool,
    /// URL of the identity provider. If neither `jwks_file` nor `jwks_url` is set, the keys are
    /// discovered through it.
    pub issuer: String,
    /// Whether the `iss` claim must equal `issuer`, if that is set. An issuer in `rabbitmq.conf`
    /// disables this, because RabbitMQ does not check the claim.
    pub verify_issuer: bool,
    /// Path of the discovery document below `issuer`. Defaults to
    /// `.well-known/openid-configuration`.
    pub discovery_endpoint_path: String,
    /// Query parameters of the discovery request, as a table.
    pub discovery_endpoint_params: BTreeMap<String, String>,
    /// Whether the audience must include `resource_server_id`. If disabled, every token from the
    /// same issuer is accepted.
    pub verify_aud: bool,
    /// Seconds by which a token's `nbf` may lie in the future, at most 3600. It allows for a
    /// provider whose clock is ahead. `exp` has no leeway.
    pub leeway: u32,
    /// Claims that name the user. The first one present is used, with `sub` and `client_id` as
    /// fallbacks.
    #[serde(deserialize_with = "values::one_or_many")]
    pub preferred_username_claims: Vec<String>,
    /// Claims that contain scopes in addition to `scope`. Dots select nested claims, as in
    /// `realm_access.roles`.
    #[serde(deserialize_with = "values::one_or_many")]
    pub additional_scopes_key: Vec<String>,
    /// Further audiences, as a table by name. An entry may set `id`, `oauth_provider_id`,
    /// `resource_server_type`, `scope_prefix`, `scope_aliases`, `verify_aud`,
    /// `preferred_username_claims` and `additional_scopes_key`, and inherits the others.
    pub resource_servers: BTreeMap<String, ResourceServer>,
    /// Further identity providers, as a table by name. An entry may set `issuer`, `jwks_url`,
    /// `jwks_file`, `signing_keys`, `inline_keys`, `default_key`, `algorithms`, `cacertfile`,
    /// `verify_peer` and the `discovery_endpoint_*` keys, and inherits nothing.
    pub oauth_providers: BTreeMap<String, OAuthProvider>,
    /// The entry of `oauth_providers` for audiences that name none. Empty uses the keys of this
    /// section.
    pub default_oauth_provider: String,
    /// Treatment of a token without a user claim: `admit` logs it in as `unknown`, a name that owns
    /// no connections or jobs, and `refuse` rejects it.
    pub nameless_tokens: NamelessTokens,
}

/// The treatment of a token without a user claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NamelessTokens {
    #[default]
    Admit,
    Refuse,
}

impl Default for OAuth2 {
    fn default() -> Self {
        Self {
            resource_server_id: String::new(),
            resource_server_type: String::new(),
            scope_prefix: String::new(),
            unprefixed_scopes: false,
            scope_aliases: BTreeMap::new(),
            jwks_file: PathBuf::new(),
            signing_keys: BTreeMap::new(),
            inline_keys: BTreeMap::new(),
            default_key: String::new(),
            algorithms: Vec::new(),
            jwks_url: String::new(),
            cacertfile: PathBuf::new(),
            verify_peer: true,
            issuer: String::new(),
            verify_issuer: true,
            discovery_endpoint_path: String::new(),
            discovery_endpoint_params: BTreeMap::new(),
            verify_aud: true,
            leeway: 60,
            preferred_username_claims: Vec::new(),
            additional_scopes_key: Vec::new(),
            resource_servers: BTreeMap::new(),
            oauth_providers: BTreeMap::new(),
            default_oauth_provider: String::new(),
            nameless_tokens: NamelessTokens::default(),
        }
    }
}

impl OAuth2 {
    /// Returns whether token logins are configured.
    pub fn is_enabled(&self) -> bool {
        !self.resource_server_id.is_empty() || !self.resource_servers.is_empty()
    }

    /// Returns the provider that this section's own keys describe.
    pub fn root_provider(&self) -> OAuthProvider {
        OAuthProvider {
            issuer: self.issuer.clone(),
            discovery_endpoint_path: self.discovery_endpoint_path.clone(),
            discovery_endpoint_params: self.discovery_endpoint_params.clone(),
            jwks_url: self.jwks_url.clone(),
            jwks_file: self.jwks_file.clone(),
            signing_keys: self.signing_keys.clone(),
            inline_keys: self.inline_keys.clone(),
            default_key: self.default_key.clone(),
            algorithms: self.algorithms.clone(),
            cacertfile: self.cacertfile.clone(),
            verify_peer: self.verify_peer,
        }
    }

    /// Returns the keys that are given in place, which may be shared secrets.
    pub(super) fn inline_keys_mut(&mut self) -> impl Iterator<Item = &mut Secret> {
        let named = self.oauth_providers.values_mut();
        let named = named.flat_map(|provider| provider.inline_keys.values_mut());
        self.inline_keys.values_mut().chain(named)
    }

    /// Hides the credentials and queries of the URLs, and the parameters that become a query.
    pub(super) fn redact_urls(&mut self) {
        let named = self.oauth_providers.values_mut();
        let named = named.map(|it| {
            let urls = [&mut it.issuer, &mut it.jwks_url, &mut it.discovery_endpoint_path];
            (urls, &mut it.discovery_endpoint_params)
        });
        let own = [&mut self.issuer, &mut self.jwks_url, &mut self.discovery_endpoint_path];
        for (urls, parameters) in named.chain([(own, &mut self.discovery_endpoint_params)]) {
            for url in urls {
                *url = leveret_text::redact(url);
            }
            parameters.values_mut().for_each(|value| "***".clone_into(value));
        }
    }
}

/// An audience of tokens. An absent key is inherited from `[auth.oauth2]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ResourceServer {
    /// The audience. Defaults to the entry's name.
    pub id: Option<String>,
    /// The entry of `oauth_providers` that signs this audience's tokens.
    pub oauth_provider_id: Option<String>,
    /// The `type` of the `authorization_details` that apply.
    pub resource_server_type: Option<String>,
    /// Prefix of the scopes that apply. Empty means no prefix.
    pub scope_prefix: Option<String>,
    /// Scopes or roles that stand for other scopes.
    pub scope_aliases: Option<BTreeMap<String, String>>,
    /// Whether the audience must include `id`.
    pub verify_aud: Option<bool>,
    /// Claims that name the user.
    pub preferred_username_claims: Option<Vec<String>>,
    /// Claims that contain scopes in addition to `scope`.
    pub additional_scopes_key: Option<Vec<String>>,
}

/// An identity provider. Each key means the same as in `[auth.oauth2]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OAuthProvider {
    /// URL of the identity provider.
    pub issuer: String,
    /// Path of the discovery document below `issuer`.
    pub discovery_endpoint_path: String,
    /// Query parameters of the discovery request.
    pub discovery_endpoint_params: BTreeMap<String, String>,
    /// URL of the JWKS.
    pub jwks_url: String,
    /// File with a JWKS.
    pub jwks_file: PathBuf,
    /// PEM files with a public key or a certificate, by key id.
    pub signing_keys: BTreeMap<String, PathBuf>,
    /// Signing keys as PEM texts or JSON Web Keys, by key id.
    pub inline_keys: BTreeMap<String, Secret>,
    /// Key id for tokens without `kid`.
    pub default_key: String,
    /// Accepted signature algorithms.
    #[serde(deserialize_with = "values::one_or_many")]
    pub algorithms: Vec<String>,
    /// PEM file with the CA certificates of the JWKS server.
    pub cacertfile: PathBuf,
    /// Whether the JWKS server's certificate is verified.
    pub verify_peer: bool,
}

impl Default for OAuthProvider {
    fn default() -> Self {
        OAuth2::default().root_provider()
    }
}
