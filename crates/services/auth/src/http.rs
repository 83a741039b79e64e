//! The HTTP backend: a web service answers `allow` or `deny` to each login and permission check.
// rabbitmq: rabbit_auth_backend_http

use super::limiter::Limiter;
use super::remote::{Account, RemoteBackend, read_tls};
use super::unusable;
use leveret_client::http::{
    self, HttpClient, HttpError, HttpOptions, HttpUrl, Method, Redirects, StatusCode, header,
};
use leveret_config::{ConfigError, HttpAuth};
use leveret_model::ResourceKind;
use leveret_model::auth::{AccessCheck, Authorizer, LoginClient, Subject, Unavailable};
use leveret_model::view::BoxFuture;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};
use url::form_urlencoded::Serializer;

/// The maximum number of concurrent logins, and separately of permission checks, so that a flood
/// of logins does not delay established connections. Further requests wait.
const CONCURRENT_MAX: usize = 64;

/// The maximum size of a response body in bytes. A larger one cannot grant access.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

/// The validated URLs and method.
pub(super) struct Endpoints {
    method: Method,
    user: HttpUrl,
    vhost: HttpUrl,
    resource: HttpUrl,
    topic: HttpUrl,
}

impl Endpoints {
    pub(super) fn new(config: &HttpAuth) -> Result<Self, ConfigError> {
        if config.request_timeout == 0 || config.connection_timeout == 0 {
            return Err(unusable("auth.http", "the timeouts must be at least 1 millisecond"));
        }
        let url = |key, text: &str| text.parse::<HttpUrl>().map_err(|error| unusable(key, error));
        Ok(Self {
            method: match &*config.http_method {
                "get" => Method::GET,
                "post" => Method::POST,
                _ => return Err(unusable("auth.http.http_method", "expected get or post")),
            },
            user: url("auth.http.user_path", &config.user_path)?,
            vhost: url("auth.http.vhost_path", &config.vhost_path)?,
            resource: url("auth.http.resource_path", &config.resource_path)?,
            topic: url("auth.http.topic_path", &config.topic_path)?,
        })
    }
}

/// The HTTP backend.
pub(super) struct HttpBackend(Arc<Service>);

struct Service {
    endpoints: Endpoints,
    client: HttpClient,
    timeout: Duration,
    logins: Limiter,
    checks: Limiter,
}

/// The kind of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Question {
    Login,
    Permission,
}

/// A valid response.
#[derive(Debug, PartialEq, Eq)]
enum AccessDecision {
    /// `allow`, with the tags.
    Allow(Vec<Arc<str>>),
    /// `deny`, with the reason.
    Deny(String),
}

impl HttpBackend {
    pub(super) fn new(config: &HttpAuth) -> Result<Self, ConfigError> {
        let endpoints = Endpoints::new(config)?;
        let key = "auth.http.ssl_options";
        let (trust, identity) = read_tls(&config.ssl_options, key)?;
        let is_get = endpoints.method == Method::GET;
        let options = HttpOptions {
            trust,
            connect_timeout: Duration::from_millis(config.connection_timeout),
            timeout: None,
            redirects: if is_get { Redirects::Any } else { Redirects::SameRequest },
            ..HttpOptions::default()
        };
        let Endpoints { user, vhost, resource, topic, .. } = &endpoints;
        let url = [vhost, resource, topic].into_iter().find(|url| url.is_https()).unwrap_or(user);
        let client = HttpClient::direct_as(url, options, identity);
        let client = client.map_err(|error| unusable(key, error))?;
        Ok(Self(Arc::new(Service {
            endpoints,
            client,
            timeout: Duration::from_millis(config.request_timeout),
            logins: Limiter::new(CONCURRENT_MAX),
            checks: Limiter::new(CONCURRENT_MAX),
        })))
    }
}

impl RemoteBackend for HttpBackend {
    fn log_in<'a>(
        &'a self,
        name: &'a str,
        password: Option<&'a [u8]>,
        client: Option<&'a LoginClient>,
    ) -> BoxFuture<'a, Result<Option<Account>, Unavailable>> {
        Box::pin(async move {
            let service = &self.0;
            let mut fields = vec![("username", name)];
            match password.map(str::from_utf8) {
                Some(Ok(password)) => fields.push(("password", password)),
                Some(Err(_)) => return Ok(None),
                None => {}
            }
            if let Some(LoginClient { id, vhost }) = client {
                fields.extend([("vhost", &**vhost), ("client_id", &**id)]);
            }
            let tags = service.ask(Question::Login, &service.endpoints.user, name, &fields).await?;
            let client_id = client.map(|it| Arc::clone(&it.id));
            let checker = Checker { service: Arc::clone(service), client_id };
            Ok(tags.map(|tags| Account { tags, authorizer: Arc::new(checker) }))
        })
    }

    fn authorizes_tags(&self) -> bool {
        false
    }
}

/// Asks for the permissions of one login.
struct Checker {
    service: Arc<Service>,
    client_id: Option<Arc<str>>,
}

impl Authorizer for Checker {
    fn allows<'a>(
        &'a self,
        subject: &'a Subject,
        check: &'a AccessCheck,
    ) -> BoxFuture<'a, Result<bool, Unavailable>> {
        Box::pin(async move {
            let user = &*subject.name;
            let tags = subject.tags.join(" ");
            let wanted = permission(check);
            let mut fields: Vec<(&str, &str)> = vec![("username", user)];
            let endpoints = &self.service.endpoints;
            let mut id_field = "client_id";
            let url = match check {
                AccessCheck::Vhost(vhost) => {
                    fields.extend([("vhost", &**vhost), ("ip", &*subject.ip), ("tags", &*tags)]);
                    &endpoints.vhost
                }
                AccessCheck::Resource { vhost, kind, name, .. } => {
                    let kind = if *kind == ResourceKind::Queue { "queue" } else { "exchange" };
                    fields.extend([("vhost", &**vhost), ("resource", kind), ("name", &**name)]);
                    fields.extend([("permission", &*wanted), ("tags", &*tags)]);
                    &endpoints.resource
                }
                AccessCheck::Topic { vhost, exchange, key, .. } => {
                    fields.extend([
                        ("vhost", &**vhost),
                        ("resource", "topic"),
                        ("name", &**exchange),
                    ]);
                    fields.extend([
                        ("permission", &*wanted),
                        ("tags", &*tags),
                        ("routing_key", &**key),
                    ]);
                    fields.extend([
                        ("variable_map.username", user),
                        ("variable_map.vhost", &**vhost),
                    ]);
                    id_field = "variable_map.client_id";
                    &endpoints.topic
                }
            };
            fields.extend(self.client_id.as_deref().map(|id| (id_field, id)));
            Ok(self.service.ask(Question::Permission, url, user, &fields).await?.is_some())
        })
    }
}

fn permission(check: &AccessCheck) -> String {
    match check {
        AccessCheck::Vhost(_) => String::new(),
        AccessCheck::Resource { permission, .. } | AccessCheck::Topic { permission, .. } => {
            permission.to_string()
        }
    }
}

impl Service {
    /// Sends a request, and returns the tags if the service allows it.
    async fn ask(
        &self,
        question: Question,
        url: &HttpUrl,
        user: &str,
        fields: &[(&str, &str)],
    ) -> Result<Option<Vec<Arc<str>>>, Unavailable> {
        let limiter = if question == Question::Login { &self.logins } else { &self.checks };
        let request = async {
            let _slot = limiter.acquire().await?;
            let response = match self.send(url, fields).await {
                // The service may have closed an idle connection just as it was reused.
                Err(HttpError::Other(_)) => self.send(url, fields).await,
                response => response,
            };
            let response = response.map_err(|error| error.to_string())?;
            judge(question, response.status, &response.body)
        };
        let outcome = tokio::time::timeout(self.timeout, request).await;
        match outcome.unwrap_or_else(|_| Err("timed out (auth.http.request_timeout)".to_owned())) {
            Ok(AccessDecision::Allow(tags)) => Ok(Some(tags)),
            Ok(AccessDecision::Deny(reason)) => {
                if !reason.is_empty() {
                    info!(%url, user, reason, "the HTTP authentication backend denied access");
                }
                Ok(None)
            }
            Err(error) => {
                warn!(%url, user, error, "the HTTP authentication backend failed");
                Err(Unavailable)
            }
        }
    }

    async fn send(
        &self,
        url: &HttpUrl,
        fields: &[(&str, &str)],
    ) -> Result<http::HttpResponse, HttpError> {
        let request = if self.endpoints.method == Method::GET {
            self.client.request(Method::GET, &url.clone().with_query(fields.iter().copied()))
        } else {
            let form = Serializer::new(String::new()).extend_pairs(fields).finish();
            let request = self.client.request(Method::POST, url);
            request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)
        };
        http::send_for_prefix(request, RESPONSE_BYTES_MAX + 1).await
    }
}

/// Returns the decision of a response, or the reason why it counts as an outage. An outage leaves
/// earlier grants in place, so every response that turns down a permission must be a denial.
fn judge(question: Question, status: StatusCode, body: &[u8]) -> Result<AccessDecision, String> {
    let is_permission = question == Question::Permission;
    match (status.as_u16(), parse(body)) {
        (200 | 201, Some(AccessDecision::Allow(_)) | None) if body.len() > RESPONSE_BYTES_MAX => {
            Err(HttpError::TooLarge(RESPONSE_BYTES_MAX).to_string())
        }
        (200 | 201, Some(AccessDecision::Allow(words))) if is_permission && !words.is_empty() => {
            Ok(AccessDecision::Deny("only a login's `allow` may be followed by text".to_owned()))
        }
        (200 | 201, Some(decision)) => Ok(decision),
        (200 | 201, None) => Err("the response is neither allow nor deny".to_owned()),
        (400..500, Some(denial @ AccessDecision::Deny(_))) if is_permission => Ok(denial),
        (403, _) if is_permission => Ok(AccessDecision::Deny(format!("status {status}"))),
        _ => Err(format!("status {status}")),
    }
}

/// Parses `allow TAG...` or `deny REASON`, ignoring case and a byte order mark. A reason may be in
/// any encoding.
fn parse(body: &[u8]) -> Option<AccessDecision> {
    let text = String::from_utf8_lossy(body);
    let is_utf8 = matches!(text, Cow::Borrowed(_));
    let body = text.trim_start_matches('\u{feff}').trim();
    let (word, rest) = body.split_once(char::is_whitespace).unwrap_or((body, ""));
    if is_utf8 && word.eq_ignore_ascii_case("allow") {
        return Some(AccessDecision::Allow(
            rest.to_lowercase().split_whitespace().map(Arc::from).collect(),
        ));
    }
    word.eq_ignore_ascii_case("deny").then(|| AccessDecision::Deny(rest.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_allow_and_deny_are_verdicts() {
        let tags = vec!["administrator".into(), "x".into()];
        assert_eq!(parse(b"Allow  Administrator x\r\n"), Some(AccessDecision::Allow(tags)));
        assert_eq!(parse(b"deny Not today"), Some(AccessDecision::Deny("Not today".to_owned())));
        assert!(matches!(parse(b"deny gesperrt f\xfcr Sie"), Some(AccessDecision::Deny(_))));
        for body in [&b""[..], b"allowance", b"<html>allow", b"allow \xff"] {
            assert_eq!(parse(body), None);
        }
    }

    #[test]
    fn permission_needs_a_plain_allow_and_a_refusal_is_not_an_outage() {
        for (status, body, allowed) in [
            (200, "Allow\r\n", Some(true)),
            (200, "Allow list has no such vhost", Some(false)),
            (200, "allow\nfalse", Some(false)),
            (403, "allow", Some(false)),
            (401, "deny", Some(false)),
            (200, "\u{feff}deny", Some(false)),
            (403, &"x".repeat(RESPONSE_BYTES_MAX + 1), Some(false)),
            (200, &format!("deny {:RESPONSE_BYTES_MAX$}", "x"), Some(false)),
            (200, &format!("allow{:RESPONSE_BYTES_MAX$}", ""), None),
            (200, "<html>maintenance", None),
            (404, "", None),
            (503, "deny", None),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            let decision = judge(Question::Permission, status, body.as_bytes()).ok();
            assert_eq!(
                decision.map(|it| matches!(it, AccessDecision::Allow(_))),
                allowed,
                "{body}"
            );
        }
    }
}
