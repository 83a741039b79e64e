//! The web UI's OAuth 2 client: it discovers a provider's endpoints and requests tokens.
//!
//! Anonymous users cause these requests, so discovery is cached and token requests are limited.

use crate::Clock;
use leveret_api::sign_on::{Params, Pending, Provider, ProviderError};
use leveret_client::http::address::Address;
use leveret_client::http::{HttpClient, HttpUrl, Method, Redirects, Trust, header, send};
use leveret_config::Secret;
use leveret_model::Timestamp;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Mutex, Semaphore};
use tracing::{info, warn};
use url::{Position, Url, form_urlencoded};

/// The time for which a discovery is reused, in milliseconds.
const DISCOVERY_REUSE_MS: u64 = 300_000;

/// That time after a failed discovery.
const FAILURE_REUSE_MS: u64 = 2_000;

/// The maximum number of concurrent token requests of one client. Further ones wait.
pub(super) const TOKEN_REQUESTS_MAX: usize = 16;

/// The size limit of a provider's response in bytes. A larger one fails the login.
pub(super) const RESPONSE_BYTES_MAX: usize = 256 * 1024;

/// The settings of a client that is registered at a provider.
pub(super) struct Registration {
    pub(super) client_id: String,
    pub(super) secret: Option<Secret>,
    pub(super) scopes: String,
    pub(super) login_params: BTreeMap<String, String>,
    pub(super) token_params: BTreeMap<String, String>,
    /// The first URL that the broker requests: `discovery`, or else the token endpoint.
    pub(super) server: HttpUrl,
    pub(super) discovery: Option<HttpUrl>,
    /// The discovery document below the tokens' issuer, in case only browsers reach `discovery`.
    pub(super) internal_discovery: Option<HttpUrl>,
    pub(super) overrides: Urls,
    pub(super) trust: Trust,
}

/// Some of a provider's endpoints.
pub(super) struct Urls {
    pub(super) authorization: Option<HttpUrl>,
    pub(super) token: Option<HttpUrl>,
    pub(super) end_session: Option<HttpUrl>,
}

impl Urls {
    /// Returns the authorisation and token endpoints, which are enough for a login.
    pub(super) fn complete(&self) -> Option<(&HttpUrl, &HttpUrl)> {
        self.authorization.as_ref().zip(self.token.as_ref())
    }
}

/// A provider's endpoints, and the means to reach them.
struct Discovered {
    authorization: HttpUrl,
    token: HttpUrl,
    end_session: Option<HttpUrl>,
    issuer: Option<String>,
    /// Whether the secret goes into the `Authorization` header instead of the form.
    needs_basic_auth: bool,
    http: HttpClient,
}

impl Discovered {
    /// Returns whether an `iss` names this provider. Without a discovered issuer, it must have the
    /// origin of one of the endpoints.
    fn is_issuer(&self, named: &str) -> bool {
        let is_exact = self.issuer.as_deref() == Some(named);
        let Ok(named) = Url::parse(named) else { return is_exact };
        let public = self.authorization.as_url().origin();
        let Some(own) = &self.issuer else {
            return [public, self.token.as_url().origin()].contains(&named.origin());
        };
        // A provider such as Keycloak calls itself by the name under which the browser reaches it.
        let is_alias = |own: Url| {
            own.origin() != public && named.origin() == public && named.path().ends_with(own.path())
        };
        is_exact || Url::parse(own).is_ok_and(is_alias)
    }
}

/// The outcome of the last discovery.
struct Cached {
    found: Result<Arc<Discovered>, String>,
    until: Timestamp,
}

pub(super) struct Client {
    registration: Registration,
    clock: Arc<dyn Clock>,
    /// Locked during a discovery, so that concurrent logins share it.
    cached: Mutex<Option<Cached>>,
    /// Whether the broker has ever had the document at [`Registration::discovery`].
    reaches_public_name: AtomicBool,
    pub(super) token_requests: Semaphore,
}

impl Provider for Client {
    fn authorization_url<'a>(&'a self, params: Params<'a>) -> Pending<'a, String> {
        Box::pin(async move {
            let Registration { client_id, scopes, login_params, .. } = &self.registration;
            let mut query = vec![("client_id", &**client_id)];
            if !scopes.is_empty() && !login_params.contains_key("scope") {
                query.push(("scope", scopes));
            }
            query.extend(params.iter().copied().chain(pairs(login_params)));
            Ok(self
                .discovered()
                .await?
                .authorization
                .clone()
                .with_query(query)
                .as_url()
                .to_string())
        })
    }

    fn request_tokens<'a>(
        &'a self,
        grant: Params<'a>,
        issuer: Option<&'a str>,
    ) -> Pending<'a, Value> {
        self.request_tokens_for(grant, issuer, None)
    }

    fn request_tokens_for<'a>(
        &'a self,
        grant: Params<'a>,
        issuer: Option<&'a str>,
        origin: Option<&'a str>,
    ) -> Pending<'a, Value> {
        Box::pin(async move {
            let provider = self.discovered().await?;
            // spec: RFC 9207; another provider's code must not be sent to this one
            if issuer.is_some_and(|named| !provider.is_issuer(named)) {
                let reason = "The response comes from another identity provider.";
                return Err(ProviderError::Refused(reason.to_owned()));
            }
            // The semaphore is never closed.
            let _permit = self.token_requests.acquire().await;
            // Entra ID serves a single-page application only with an origin, and a client with a
            // secret only without one. Other registrations may refuse the origin, as Keycloak's
            // do without web origins, so a refused grant is sent again without it.
            let origin = if self.registration.secret.is_none() { origin } else { None };
            match self.post_grant(&provider, grant, origin).await {
                Err(refusal @ ProviderError::Refused(_)) if origin.is_some() => {
                    self.post_grant(&provider, grant, None).await.map_err(|_| refusal)
                }
                result => result,
            }
        })
    }

    fn logout_url<'a>(&'a self, params: Params<'a>) -> Pending<'a, Option<String>> {
        Box::pin(async move {
            let query =
                params.iter().copied().chain([("client_id", &*self.registration.client_id)]);
            let url = self.discovered().await?.end_session.clone();
            Ok(url.map(|url| url.with_query(query).as_url().to_string()))
        })
    }
}

impl Client {
    pub(super) fn new(registration: Registration, clock: Arc<dyn Clock>) -> Self {
        let token_requests = Semaphore::new(TOKEN_REQUESTS_MAX);
        let reaches_public_name = AtomicBool::new(false);
        Self { registration, clock, cached: Mutex::default(), reaches_public_name, token_requests }
    }

    /// Returns the provider's endpoints. Known ones outlast a failed discovery.
    async fn discovered(&self) -> Result<Arc<Discovered>, ProviderError> {
        let mut cached = self.cached.lock().await;
        if let Some(Cached { found, until }) = &*cached
            && self.clock.now() < *until
        {
            return found.clone().map_err(ProviderError::Unavailable);
        }
        let known = cached.as_ref().and_then(|cached| cached.found.clone().ok());
        let (found, reuse_ms) = match self.discover().await {
            Ok(found) => (Ok(found), DISCOVERY_REUSE_MS),
            Err(reason) => {
                let url = &self.registration.server;
                warn!(%url, reason, "cannot discover the identity provider for single sign-on");
                let text = format!("The broker cannot use the identity provider {url}: {reason}.");
                (known.or_else(|| self.configured().ok()).ok_or(text), FAILURE_REUSE_MS)
            }
        };
        *cached = Some(Cached { found: found.clone(), until: self.clock.now().plus(reuse_ms) });
        found.map_err(ProviderError::Unavailable)
    }

    async fn discover(&self) -> Result<Arc<Discovered>, String> {
        let Registration { discovery, internal_discovery, .. } = &self.registration;
        let Some(public) = discovery else { return self.configured() };
        let reason = match self.fetch(public).await {
            Ok(document) => {
                self.reaches_public_name.store(true, Ordering::Relaxed);
                return self.read(&document, public);
            }
            Err(reason) => reason,
        };
        // A passing failure must not move the token requests to another address.
        if self.reaches_public_name.load(Ordering::Relaxed) {
            return Err(reason);
        }
        let Some(internal) = internal_discovery else { return Err(reason) };
        let document = self.fetch(internal).await;
        let mut document = document.map_err(|second| format!("{reason}; {internal}: {second}"))?;
        Aliases::of(public.as_url(), internal.as_url()).apply(&mut document);
        // Browsers use HTTPS if the public name does, and the broker if the internal one does.
        let found = self.read(&document, if public.is_https() { internal } else { public })?;
        let is_configured = self.registration.overrides.token.is_some();
        if internal.is_https() && !found.token.is_https() && !is_configured {
            return Err("the token_endpoint of an https issuer must be https".to_owned());
        }
        info!(%public, reason, token_endpoint = %found.token, "single sign-on uses the issuer");
        Ok(found)
    }

    async fn fetch(&self, url: &HttpUrl) -> Result<Value, String> {
        let request = self.http(url, Redirects::Any)?.request(Method::GET, url);
        let request = request.header(header::ACCEPT, "application/json");
        let response = send(request, RESPONSE_BYTES_MAX).await.map_err(|it| it.to_string())?;
        if !response.status.is_success() {
            return Err(format!("HTTP status {}", response.status));
        }
        let document = serde_json::from_slice(&response.body);
        document.map_err(|_| "the discovery document is not JSON".to_owned())
    }

    /// Returns the endpoints that are known without a discovery document.
    fn configured(&self) -> Result<Arc<Discovered>, String> {
        self.read(&Value::Null, &self.registration.server)
    }

    /// Reads a discovery document. Its endpoints must use HTTPS if `server` does.
    fn read(&self, document: &Value, server: &HttpUrl) -> Result<Arc<Discovered>, String> {
        let overrides = &self.registration.overrides;
        let optional = |name: &str, own: &Option<HttpUrl>| -> Result<Option<HttpUrl>, String> {
            let Some(text) = document[name].as_str().filter(|it| own.is_none() && !it.is_empty())
            else {
                return Ok(own.clone());
            };
            let url: HttpUrl = text.parse().map_err(|error| format!("{name}: {error}"))?;
            if server.is_https() && !url.is_https() {
                return Err(format!("the {name} of an https provider must be https, not {url}"));
            }
            Ok(Some(url))
        };
        let required = |name: &str, own: &Option<HttpUrl>| {
            optional(name, own)?.ok_or_else(|| format!("the discovery document has no {name}"))
        };
        let methods = document["token_endpoint_auth_methods_supported"].as_array();
        let supports = |name: &str| methods.into_iter().flatten().any(|method| method == name);
        let authorization = required("authorization_endpoint", &overrides.authorization)?;
        let token = required("token_endpoint", &overrides.token)?;
        Ok(Arc::new(Discovered {
            authorization,
            end_session: optional("end_session_endpoint", &overrides.end_session)?,
            issuer: document["issuer"].as_str().map(str::to_owned),
            // rabbitmq: the secret is a form field
            needs_basic_auth: supports("client_secret_basic") && !supports("client_secret_post"),
            http: self.http(&token, Redirects::SameRequest)?,
            token,
        }))
    }

    /// Builds an HTTP client for a URL, which reads the CA certificates anew.
    fn http(&self, url: &HttpUrl, redirects: Redirects) -> Result<HttpClient, String> {
        let address = Address::new(url.clone(), self.registration.trust.clone(), redirects);
        address.map(|address| address.client).map_err(|error| error.to_string())
    }

    async fn post_grant(
        &self,
        provider: &Discovered,
        grant: Params<'_>,
        origin: Option<&str>,
    ) -> Result<Value, ProviderError> {
        let Registration { client_id, secret, token_params, .. } = &self.registration;
        let url = &provider.token;
        let mut request = provider.http.request(Method::POST, url);
        if let Some(origin) = origin {
            request = request.header(header::ORIGIN, origin);
        }
        let mut fields = Vec::from_iter(grant.iter().copied().chain(pairs(token_params)));
        fields.push(("client_id", client_id));
        match secret {
            // spec: RFC 6749 section 2.3.1
            Some(Secret(secret)) if provider.needs_basic_auth => {
                request = request.basic_auth(encode(client_id), Some(encode(secret)));
            }
            Some(Secret(secret)) => fields.push(("client_secret", secret)),
            None => {}
        }
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = request
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let unavailable = |reason: String| {
            warn!(%url, reason, "cannot request a token for single sign-on");
            ProviderError::Unavailable(format!("The token request to {url} failed: {reason}."))
        };
        let response = send(request.body(form), RESPONSE_BYTES_MAX).await;
        let response = response.map_err(|error| unavailable(error.to_string()))?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        match (response.status.as_u16(), body["error"].as_str()) {
            (200, None) => Ok(body),
            (200 | 400..=403, Some(error)) => {
                Err(self.refusal(error, body["error_description"].as_str()))
            }
            _ => Err(unavailable(format!("HTTP status {}", response.status))),
        }
    }

    /// Describes a provider's error, without the secret, which some providers quote.
    fn refusal(&self, error: &str, description: Option<&str>) -> ProviderError {
        let mut text = description.map_or_else(|| error.to_owned(), |it| format!("{it} ({error})"));
        if let Some(Secret(secret)) = &self.registration.secret {
            text = text.replace(secret, "***").replace(&encode(secret), "***");
        }
        ProviderError::Refused(format!("The identity provider refused the login: {text}"))
    }
}

fn pairs(params: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    params.iter().map(|(name, value)| (&**name, &**value))
}

fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// Translates between the names under which browsers and the broker know one identity provider.
/// It holds the beginnings of the provider's URLs, without a final slash.
struct Aliases {
    public: String,
    internal: String,
}

impl Aliases {
    /// Derives them from two URLs of the same document.
    fn of(public: &Url, internal: &Url) -> Self {
        let mut public_path = public.path();
        let mut internal_path = internal.path();
        while let (Some((public_rest, last)), Some((internal_rest, internal_last))) =
            (public_path.rsplit_once('/'), internal_path.rsplit_once('/'))
            && last == internal_last
        {
            public_path = public_rest;
            internal_path = internal_rest;
        }
        let base = |url: &Url, path| {
            format!("{}://{}{path}", url.scheme(), &url[Position::BeforeHost..Position::AfterPort])
        };
        Self { public: base(public, public_path), internal: base(internal, internal_path) }
    }

    /// Gives each endpoint of a discovery document the name that its caller can reach.
    fn apply(&self, document: &mut Value) {
        for (name, from, to) in [
            ("authorization_endpoint", &self.internal, &self.public),
            ("end_session_endpoint", &self.internal, &self.public),
            ("token_endpoint", &self.public, &self.internal),
        ] {
            let rest = document[name].as_str().and_then(|url| url.strip_prefix(from));
            if let Some(rest) = rest.filter(|rest| rest.starts_with('/')) {
                document[name] = format!("{to}{rest}").into();
            }
        }
    }
}
