//! Authenticates HTTP requests and authorises them by user tag and vhost permissions.

mod backend;
pub(crate) mod forwarded;

use crate::client::{AuthenticatedUser, Client};
use crate::error::ApiError;
use crate::state::Management;
use axum::extract::{self, Request};
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap};
use axum::middleware::Next;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_api::openapi::Access;
use leveret_model::AuthError;
use leveret_model::auth::{Credentials, Grant, LoginError, LoginProtocol, LoginRequest, User};
use leveret_model::topology::Topology;
use std::sync::Arc;

const ADMINISTRATOR: &str = "administrator";
const MONITORING: &str = "monitoring";
const POLICYMAKER: &str = "policymaker";
const MANAGEMENT: &str = "management";

/// The tags that grant access to the API.
const API_TAGS: [&str; 4] = [ADMINISTRATOR, MONITORING, POLICYMAKER, MANAGEMENT];

/// The request extension of a listener that accepts only bearer tokens.
#[derive(Clone, Copy)]
pub(crate) struct TokensOnly;

/// The user of a request.
pub(crate) struct Caller {
    user: Arc<User>,
}

/// Middleware that admits only users with the `monitoring` or `administrator` tag.
pub(crate) async fn admit_monitors(
    extract::State(state): extract::State<Arc<Management>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (parts, body) = request.into_parts();
    Caller::authenticate(&parts, &state).await?.require_monitoring()?;
    Ok(next.run(Request::from_parts(parts, body)).await)
}

impl Caller {
    /// Returns the caller of a request without a login, who has no tags and no permissions.
    pub(crate) fn anonymous() -> Self {
        Self { user: Arc::new(User::from_token("".into(), Vec::new(), Grant::default())) }
    }

    /// Authenticates a request to the API, and requires a tag that grants access to it. `vhost` is
    /// the one in the path.
    pub(crate) async fn of_request(
        state: &Management,
        parts: &Parts,
        vhost: Option<&str>,
    ) -> Result<Self, ApiError> {
        let caller = Self::authenticate(parts, state).await?;
        backend::prefetch_vhosts(&caller, parts.uri.path(), vhost, state).await;
        Ok(caller)
    }

    async fn authenticate(parts: &Parts, state: &Management) -> Result<Self, ApiError> {
        let user = match parts.extensions.get() {
            Some(Client::Trusted) => Arc::new(User::operator()),
            Some(Client::Node(_)) => forwarded::user(state, &parts.headers)?,
            _ => {
                let (name, password) = credentials(&parts.headers)?;
                let header = parts.headers.get(AUTHORIZATION).map(|value| value.as_bytes());
                let scheme = header.and_then(|value| value.first_chunk::<6>());
                if scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"bearer")) {
                    return Self::verify(state, &parts.extensions, &name, &password).await;
                }
                return Self::log_in(state, &parts.extensions, &name, &password).await;
            }
        };
        Self::admit(user, &parts.extensions)
    }

    /// Authenticates with a user name and password. `extensions` holds the client's address.
    pub(crate) async fn log_in(
        state: &Management,
        extensions: &Extensions,
        name: &str,
        password: &str,
    ) -> Result<Self, ApiError> {
        if extensions.get::<TokensOnly>().is_some() {
            // rabbitmq: management.disable_basic_auth
            return Err(ApiError::not_allowed("HTTP access denied: basic auth disabled"));
        }
        Self::verify(state, extensions, name, password).await
    }

    async fn verify(
        state: &Management,
        extensions: &Extensions,
        name: &str,
        password: &str,
    ) -> Result<Self, ApiError> {
        let client = extensions.get::<Client>();
        let address = client.map(Client::address).unwrap_or_default();
        let login = LoginRequest {
            protocol: LoginProtocol::Http,
            user: name,
            proof: Credentials::Password(password.as_bytes()),
            address: &address,
            loopback: client.is_some_and(Client::is_loopback),
        };
        let user = state.admin.authenticate(&login).await.map_err(|error| match error {
            LoginError::Refused(AuthError::TooManyFailures) => ApiError::too_many_failures(),
            LoginError::Refused(AuthError::LoopbackOnly) => {
                ApiError::not_allowed("User can only log in via localhost")
            }
            LoginError::Refused(AuthError::InvalidCredentials | AuthError::Token(_))
            | LoginError::Unavailable(_) => ApiError::login_failed("Not_Authorized"),
        })?;
        Self::admit(user, extensions)
    }

    /// Makes an authenticated user a caller whatever its tags, and records it for the audit log.
    pub(crate) fn of(user: Arc<User>, extensions: &Extensions) -> Self {
        if let Some(slot) = extensions.get::<AuthenticatedUser>() {
            slot.set(&user);
        }
        Self { user }
    }

    /// Like [`Self::of`], and checks for a management tag.
    fn admit(user: Arc<User>, extensions: &Extensions) -> Result<Self, ApiError> {
        let caller = Self::of(user, extensions);
        caller.require(Access::Management)?;
        Ok(caller)
    }
}

/// Returns the user name and password from the `Authorization` header. A bearer token is returned
/// as the password, with an empty name.
pub(crate) fn credentials(headers: &HeaderMap) -> Result<(String, String), ApiError> {
    let failed = || ApiError::login_failed("Not_Authorized");
    let header = headers.get(AUTHORIZATION).ok_or_else(failed)?;
    let (scheme, encoded) =
        header.to_str().ok().and_then(|text| text.split_once(' ')).ok_or_else(failed)?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok((String::new(), encoded.trim().to_owned()));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return Err(failed());
    }
    let decoded = STANDARD.decode(encoded.trim()).map_err(|_| failed())?;
    let text = String::from_utf8(decoded).map_err(|_| failed())?;
    let (name, password) = text.split_once(':').ok_or_else(failed)?;
    Ok((name.to_owned(), password.to_owned()))
}

impl Caller {
    /// Returns whether the connections, jobs and records of the user `name` are the caller's own.
    pub(crate) fn owns(&self, name: &str) -> bool {
        self.user.owns(name)
    }

    /// Returns the authenticated user.
    pub(crate) fn user(&self) -> &Arc<User> {
        &self.user
    }

    /// Returns the user name, to which changes are attributed.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.user.name
    }

    fn has_any(&self, tags: &[&str]) -> bool {
        tags.iter().any(|tag| self.user.has_tag(tag))
    }

    fn require_any_tag(&self, tags: &[&str], reason: &str) -> Result<(), ApiError> {
        if self.has_any(tags) { Ok(()) } else { Err(ApiError::not_allowed(reason)) }
    }

    /// Returns whether the caller may see other users' connections, channels and consumers.
    pub(crate) fn is_monitor(&self) -> bool {
        self.has_any(&[ADMINISTRATOR, MONITORING])
    }

    pub(crate) fn is_administrator(&self) -> bool {
        self.user.has_tag(ADMINISTRATOR)
    }

    /// Requires a tag that a route with this access accepts.
    pub(crate) fn require(&self, access: Access) -> Result<(), ApiError> {
        match access {
            Access::Anonymous => Ok(()),
            Access::Management => self.require_any_tag(&API_TAGS, "Not management user"),
            Access::Policymaker => {
                self.require_any_tag(&[ADMINISTRATOR, POLICYMAKER], NOT_AUTHORISED)
            }
            Access::Monitoring => self.require_monitoring(),
            Access::Administrator => self.require_administrator(),
        }
    }

    /// Requires the `administrator` tag.
    pub(crate) fn require_administrator(&self) -> Result<(), ApiError> {
        self.require_any_tag(&[ADMINISTRATOR], NOT_ADMINISTRATOR)
    }

    /// Requires the `monitoring` or `administrator` tag.
    pub(crate) fn require_monitoring(&self) -> Result<(), ApiError> {
        self.require_any_tag(&[ADMINISTRATOR, MONITORING], "Not monitor user")
    }

    /// Requires permissions in the vhost. Administrators need none to read.
    // rabbitmq: seen with 3.10 and 4.3
    pub(crate) fn require_vhost_access(
        &self,
        topology: &Topology,
        vhost: &str,
    ) -> Result<(), ApiError> {
        if self.can_list_objects(topology, vhost) { Ok(()) } else { Err(hidden_vhost()) }
    }

    /// Returns whether the caller has permissions in the vhost.
    pub(crate) fn has_permissions_in(&self, topology: &Topology, vhost: &str) -> bool {
        topology.check_vhost(&self.user, vhost).is_ok()
    }

    /// Returns whether the caller may list the objects in the vhost.
    // rabbitmq: seen with 3.10 and 4.3
    pub(crate) fn can_list_objects(&self, topology: &Topology, vhost: &str) -> bool {
        self.is_administrator() || self.has_permissions_in(topology, vhost)
    }

    /// Returns whether the caller may list the vhost itself. The `monitoring` tag reveals every
    /// vhost, but not its contents.
    // rabbitmq: seen with 3.10 and 4.3
    pub(crate) fn can_list_vhost(&self, topology: &Topology, vhost: &str) -> bool {
        self.is_monitor() || self.has_permissions_in(topology, vhost)
    }

    /// Fails if the vhost does not exist or the caller may not list its objects.
    pub(crate) fn check_objects_visible(
        &self,
        topology: &Topology,
        vhost: &str,
    ) -> Result<(), ApiError> {
        check_exists(topology, vhost)?;
        self.require_vhost_access(topology, vhost)
    }

    /// Fails if the vhost does not exist or the caller may not list it.
    // rabbitmq: seen with 4.3, for consumers and limits
    pub(crate) fn check_vhost_visible(
        &self,
        topology: &Topology,
        vhost: &str,
    ) -> Result<(), ApiError> {
        check_exists(topology, vhost)?;
        if self.can_list_vhost(topology, vhost) { Ok(()) } else { Err(hidden_vhost()) }
    }

    /// Fails unless the caller could open an AMQP connection to the vhost. No tag overrides this.
    // rabbitmq: seen with 3.10 and 4.3
    pub(crate) fn check_can_connect(
        &self,
        topology: &Topology,
        vhost: &str,
    ) -> Result<(), ApiError> {
        if self.has_permissions_in(topology, vhost) {
            Ok(())
        } else {
            Err(ApiError::not_allowed("Access refused."))
        }
    }

    /// Like [`Self::check_objects_visible`], but reports a missing vhost as `vhost_not_found`, as
    /// requests that create objects do.
    pub(crate) fn check_target_vhost(
        &self,
        topology: &Topology,
        vhost: &str,
    ) -> Result<(), ApiError> {
        check_exists(topology, vhost).map_err(|error| error.or_missing("vhost_not_found"))?;
        self.check_objects_visible(topology, vhost)
    }
}

/// RabbitMQ's error text for a user who lacks the tag for an object.
pub(crate) const NOT_AUTHORISED: &str = "User not authorised to access object";

/// RabbitMQ's error text for a user who lacks the `administrator` tag.
pub(crate) const NOT_ADMINISTRATOR: &str = "Not administrator user";

/// Fails with 404 if the vhost does not exist.
pub(crate) fn check_exists(topology: &Topology, vhost: &str) -> Result<(), ApiError> {
    topology.vhost(vhost).map(|_| ()).ok_or_else(ApiError::not_found)
}

fn hidden_vhost() -> ApiError {
    // rabbitmq: an inaccessible vhost is reported as not found
    ApiError::hidden()
}
