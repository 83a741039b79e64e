//! Works out the choices on the web UI's login page from `[management.oauth]` and `[auth.oauth2]`.
//!
//! As in RabbitMQ, an audience with incomplete settings is left out with a warning, and the page
//! falls back to passwords if none remains. AMQP clients do not depend on the page.

mod client;

use super::audience::Audience;
use super::fetch::{discovery_url, trust};
use crate::Clock;
use client::{Client, Registration, Urls};
use leveret_api::sign_on::{Flow, Resource, SignOn};
use leveret_client::http::HttpUrl;
use leveret_config::sign_on::{LogonType, WebOAuth, WebResource};
use leveret_config::{Config, OAuth2, OAuthProvider};
use std::sync::Arc;

/// The parameters that the flow itself sets.
const RESERVED_PARAMS: [&str; 12] = [
    "client_id",
    "client_secret",
    "code",
    "code_challenge",
    "code_challenge_method",
    "code_verifier",
    "grant_type",
    "redirect_uri",
    "refresh_token",
    "response_mode",
    "response_type",
    "state",
];

/// The audiences that the login page offers, and the reasons why others are missing.
#[derive(Default)]
pub struct Plan {
    choices: Vec<Choice>,
    pub warnings: Vec<String>,
    offers_password: bool,
    uses_logout_callback: bool,
}

struct Choice {
    id: String,
    label: String,
    way: Way,
}

enum Way {
    Code(Box<Registration>),
    Portal { url: String, logout_url: Option<String> },
}

impl Plan {
    /// Reads no file and contacts no server.
    pub fn new(config: &Config) -> Self {
        let web = &config.management.oauth;
        let mut plan = Self::default();
        if web.enabled {
            plan.add_audiences(config, web);
        }
        let is_hidden = web.disable_basic_auth && !plan.choices.is_empty();
        plan.offers_password = !is_hidden && !config.management.disable_basic_auth;
        plan.uses_logout_callback = web.use_logout_callback;
        plan
    }

    /// Returns the ids of the audiences that the login page offers.
    pub fn audiences(&self) -> impl Iterator<Item = &str> {
        self.choices.iter().map(|choice| &*choice.id)
    }

    /// Returns the settings of the management routes.
    pub fn start(self, clock: Arc<dyn Clock>) -> SignOn {
        let Self { choices, offers_password, uses_logout_callback, .. } = self;
        let resources = choices.into_iter().map(|Choice { id, label, way }| {
            let flow = match way {
                Way::Code(own) => Flow::Code(Box::new(Client::new(*own, Arc::clone(&clock)))),
                Way::Portal { url, logout_url } => Flow::Portal { url, logout_url },
            };
            Resource { id, label, flow }
        });
        SignOn { resources: resources.collect(), offers_password, uses_logout_callback }
    }

    fn add_audiences(&mut self, config: &Config, web: &WebOAuth) {
        let tokens = &config.auth.oauth2;
        let backends = &config.auth.backends;
        let may_verify = |name: &String| name.contains("oauth2") || name.contains("cache");
        if !tokens.is_enabled() {
            return self.warn("needs auth.oauth2.resource_server_id, so it is off");
        }
        if !backends.is_empty() && !backends.iter().any(may_verify) {
            return self.warn("needs oauth2 in auth.backends, so it is off");
        }
        // `Keys::new` stops the start if the audiences are invalid.
        let audiences = Audience::all(tokens).unwrap_or_default();
        let entries = web.resource_servers.iter();
        let entries = entries.map(|(name, own)| (own.id.as_ref().unwrap_or(name), own));
        for (id, own) in entries.clone() {
            if !own.disabled && audiences.iter().all(|audience| audience.id != *id) {
                self.warn(&format!("omits `{id}`: it is no resource server of auth.oauth2"));
            }
        }
        let unset = WebResource::default();
        let has_one_provider = audiences.windows(2).all(|two| two[0].provider == two[1].provider);
        for Audience { id, provider, .. } in audiences {
            let own = entries.clone().find(|entry| *entry.0 == id).map_or(&unset, |entry| entry.1);
            if own.disabled {
                continue;
            }
            let label = own.label.as_ref().unwrap_or(&id).clone();
            let is_main_provider = has_one_provider || provider == tokens.default_oauth_provider;
            match (Settings { tokens, web, own, provider: &provider, is_main_provider }).way() {
                Ok(way) => self.choices.push(Choice { id, label, way }),
                Err(reason) => self.warn(&format!("omits `{id}`: {reason}")),
            }
        }
    }

    fn warn(&mut self, text: &str) {
        self.warnings.push(format!("management.oauth: the web UI's single sign-on {text}"));
    }
}

/// The sources of one audience's settings.
struct Settings<'a> {
    tokens: &'a OAuth2,
    web: &'a WebOAuth,
    own: &'a WebResource,
    /// The name of the audience's provider; empty for the root provider.
    provider: &'a str,
    /// Whether that is the provider for which `web` was written.
    is_main_provider: bool,
}

impl Settings<'_> {
    fn way(&self) -> Result<Way, String> {
        let Self { tokens, web, own, .. } = *self;
        let named = tokens.oauth_providers.get(self.provider).cloned();
        let provider = named.unwrap_or_else(|| tokens.root_provider());
        let endpoints = web.endpoints_of(self.provider);
        let overrides = Urls {
            authorization: parse("authorization_endpoint", &endpoints.authorization_endpoint)?,
            token: parse("token_endpoint", &endpoints.token_endpoint)?,
            end_session: parse("end_session_endpoint", &endpoints.end_session_endpoint)?,
        };
        if own.initiated_logon_type.unwrap_or(web.initiated_logon_type) == LogonType::SpInitiated {
            return Ok(Way::Code(Box::new(self.registration(&provider, overrides)?)));
        }
        let url = own.provider_url.as_ref().unwrap_or(&web.provider_url);
        let url = parse("provider_url", if url.is_empty() { &provider.issuer } else { url })?;
        let url = url.ok_or("provider_url is not set")?.as_url().to_string();
        let logout_url = overrides.end_session.map(|url| url.as_url().to_string());
        Ok(Way::Portal { url, logout_url })
    }

    fn registration(
        &self,
        provider: &OAuthProvider,
        overrides: Urls,
    ) -> Result<Registration, String> {
        let Self { web, own, .. } = *self;
        let client_id = own.client_id.as_ref().unwrap_or(&web.client_id).clone();
        if client_id.is_empty() {
            return Err("client_id is not set".to_owned());
        }
        // Another provider must not see the secret, nor token parameters, which may be secret too.
        let is_same_provider = self.is_main_provider
            && own.provider_url.as_ref().is_none_or(|url| *url == web.provider_url)
            && own.metadata_url.as_ref().is_none_or(|url| *url == web.metadata_url);
        let is_same_client = web.client_id.is_empty() || client_id == web.client_id;
        let inherited = (is_same_provider && is_same_client).then_some(&web.client_secret);
        let secret = own.client_secret.as_ref().or(inherited).filter(|it| !it.0.is_empty());
        let discovery = self.discovery(provider)?;
        let known = discovery.as_ref().or_else(|| overrides.complete().map(|(_, token)| token));
        let server = known.ok_or("neither provider_url nor an issuer is set")?.clone();
        let issuer = provider.issuer.parse().ok().map(|issuer| discovery_url(issuer, provider));
        let internal_discovery = issuer.filter(|url| url.as_url() != server.as_url());
        let login = own.authorization_endpoint_params.as_ref();
        let login_params = login.unwrap_or(&web.authorization_endpoint_params).clone();
        let inherited = is_same_provider.then_some(&web.token_endpoint_params);
        let token_params =
            own.token_endpoint_params.as_ref().or(inherited).cloned().unwrap_or_default();
        let mut names = login_params.keys().chain(token_params.keys());
        if let Some(name) = names.find(|name| RESERVED_PARAMS.contains(&name.as_str())) {
            return Err(format!("the endpoint parameter `{name}` is set by the flow itself"));
        }
        Ok(Registration {
            client_id,
            secret: secret.cloned(),
            scopes: own.scopes.as_ref().unwrap_or(&web.scopes).clone(),
            login_params,
            token_params,
            server,
            discovery,
            internal_discovery,
            overrides,
            trust: trust(provider),
        })
    }

    /// Returns the URL of the discovery document, from the most specific setting.
    fn discovery(&self, provider: &OAuthProvider) -> Result<Option<HttpUrl>, String> {
        let Self { tokens, web, own, .. } = *self;
        let below = |key, base: &str| {
            parse(key, base).map(|base| base.map(|base| discovery_url(base, provider)))
        };
        let has_own_provider = self.provider != tokens.default_oauth_provider;
        let candidates = [
            parse("metadata_url", own.metadata_url.as_deref().unwrap_or_default()),
            below("provider_url", own.provider_url.as_deref().unwrap_or_default()),
            below("issuer", if has_own_provider { &provider.issuer } else { "" }),
            parse("metadata_url", &web.metadata_url),
            below("provider_url", &web.provider_url),
            below("issuer", &provider.issuer),
        ];
        candidates.into_iter().find_map(Result::transpose).transpose()
    }
}

/// Parses a URL that may be unset.
fn parse(key: &str, text: &str) -> Result<Option<HttpUrl>, String> {
    let url = (!text.is_empty()).then(|| text.parse::<HttpUrl>());
    url.transpose().map_err(|error| format!("{key}: {error}"))
}

#[cfg(test)]
mod tests;
