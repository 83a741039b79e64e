//! The `[management.oauth]` section.

use leveret_settings::values::Secret;
use leveret_text::redact;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Settings for single sign-on in the web UI.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WebOAuth {
    /// Whether the login page offers single sign-on.
    pub enabled: bool,
    /// The web UI's client id at the identity provider.
    pub client_id: String,
    /// The client's secret, if the provider requires one. The broker sends it only to the token
    /// endpoint, and never to a browser.
    pub client_secret: Secret,
    /// Scopes to request, separated by spaces. Many providers issue a refresh token only for
    /// `offline_access`.
    pub scopes: String,
    /// URL of the identity provider, or of the portal for `idp_initiated`. Defaults to
    /// `auth.oauth2.issuer`.
    pub provider_url: String,
    /// URL of the provider's discovery document. Defaults to `auth.oauth2.discovery_endpoint_path`
    /// below `provider_url`.
    pub metadata_url: String,
    /// URL at which users log in. Overrides the discovery document.
    pub authorization_endpoint: String,
    /// URL at which the broker requests tokens. Overrides the discovery document.
    pub token_endpoint: String,
    /// URL at which users log out. Overrides the discovery document.
    pub end_session_endpoint: String,
    /// Further parameters of the authorisation request, as a table such as `{ audience =
    /// "rabbitmq" }`.
    pub authorization_endpoint_params: BTreeMap<String, String>,
    /// Further parameters of token requests, as a table.
    pub token_endpoint_params: BTreeMap<String, String>,
    /// `sp_initiated` for the authorisation code flow, or `idp_initiated` if users arrive with a
    /// token from a portal or a proxy.
    pub initiated_logon_type: LogonType,
    /// Whether the login page hides the password form while it offers single sign-on. The API
    /// accepts passwords unless `management.disable_basic_auth` is set.
    pub disable_basic_auth: bool,
    /// Whether the provider returns users to `js/oidc-oauth/logout-callback.html` after a logout,
    /// instead of the web UI's root. Set it if the provider has only that URI registered.
    pub use_logout_callback: bool,
    /// Settings for single audiences of `[auth.oauth2]`, as a table by name. An entry may set `id`,
    /// `label`, `disabled`, `client_id`, `client_secret`, `scopes`, `provider_url`, `metadata_url`,
    /// `initiated_logon_type` and the `*_endpoint_params`, and inherits the others.
    pub resource_servers: BTreeMap<String, WebResource>,
    /// The three `*_endpoint` keys for entries of `auth.oauth2.oauth_providers`, as a table by
    /// name. Those of this section apply only to the provider of `[auth.oauth2]` itself.
    pub oauth_providers: BTreeMap<String, Endpoints>,
}

impl Default for WebOAuth {
    fn default() -> Self {
        Self {
            enabled: false,
            client_id: String::new(),
            client_secret: Secret::default(),
            scopes: "openid profile".to_owned(),
            provider_url: String::new(),
            metadata_url: String::new(),
            authorization_endpoint: String::new(),
            token_endpoint: String::new(),
            end_session_endpoint: String::new(),
            authorization_endpoint_params: BTreeMap::new(),
            token_endpoint_params: BTreeMap::new(),
            initiated_logon_type: LogonType::SpInitiated,
            disable_basic_auth: true,
            use_logout_callback: false,
            resource_servers: BTreeMap::new(),
            oauth_providers: BTreeMap::new(),
        }
    }
}

impl WebOAuth {
    /// Returns the configured endpoints of a provider. The root provider's name is empty.
    pub fn endpoints_of(&self, provider: &str) -> Endpoints {
        if !provider.is_empty() {
            return self.oauth_providers.get(provider).cloned().unwrap_or_default();
        }
        Endpoints {
            authorization_endpoint: self.authorization_endpoint.clone(),
            token_endpoint: self.token_endpoint.clone(),
            end_session_endpoint: self.end_session_endpoint.clone(),
        }
    }

    /// Masks the secrets, the parameters of token requests, and the credentials in URLs.
    pub(super) fn redact(&mut self) {
        let mut secrets = vec![&mut self.client_secret.0];
        secrets.extend(self.token_endpoint_params.values_mut());
        let mut urls = vec![
            &mut self.provider_url,
            &mut self.metadata_url,
            &mut self.authorization_endpoint,
            &mut self.token_endpoint,
            &mut self.end_session_endpoint,
        ];
        for own in self.resource_servers.values_mut() {
            secrets.extend(own.client_secret.as_mut().map(|secret| &mut secret.0));
            secrets.extend(own.token_endpoint_params.iter_mut().flat_map(BTreeMap::values_mut));
            urls.extend(own.provider_url.iter_mut().chain(&mut own.metadata_url));
        }
        for own in self.oauth_providers.values_mut() {
            urls.push(&mut own.authorization_endpoint);
            urls.extend([&mut own.token_endpoint, &mut own.end_session_endpoint]);
        }
        for secret in secrets.into_iter().filter(|secret| !secret.is_empty()) {
            "***".clone_into(secret);
        }
        for url in urls {
            *url = redact(url);
        }
    }
}

/// The side that starts a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogonType {
    /// The web UI sends the user to the provider.
    SpInitiated,
    /// The user arrives with a token.
    IdpInitiated,
}

/// The settings for one audience. An absent key is inherited from `[management.oauth]`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WebResource {
    /// The audience. Defaults to the entry's name.
    pub id: Option<String>,
    /// The name on the login page. Defaults to `id`.
    pub label: Option<String>,
    /// Whether the login page omits this audience.
    pub disabled: bool,
    /// The client id. An entry that sets another one does not inherit the secret.
    pub client_id: Option<String>,
    /// The client's secret.
    pub client_secret: Option<Secret>,
    /// Scopes to request, separated by spaces.
    pub scopes: Option<String>,
    /// URL of the identity provider or portal.
    pub provider_url: Option<String>,
    /// URL of the discovery document.
    pub metadata_url: Option<String>,
    /// The side that starts a login.
    pub initiated_logon_type: Option<LogonType>,
    /// Further parameters of the authorisation request.
    pub authorization_endpoint_params: Option<BTreeMap<String, String>>,
    /// Further parameters of token requests.
    pub token_endpoint_params: Option<BTreeMap<String, String>>,
}

/// The URLs that override a provider's discovery document. An empty one overrides nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Endpoints {
    /// URL at which users log in.
    pub authorization_endpoint: String,
    /// URL at which the broker requests tokens.
    pub token_endpoint: String,
    /// URL at which users log out.
    pub end_session_endpoint: String,
}
