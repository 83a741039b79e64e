//! The audit log: one line per mutating request, with the user, client address, method, path and
//! status.
//!
//! Bodies are never logged, because they can contain passwords. Read-only requests are logged only
//! if their login fails.

use crate::budget::REQUESTER;
use crate::caller::credentials;
use crate::client::{AuthenticatedUser, Client};
use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use leveret_model::auth::User;
use leveret_service_bus::SasKeys;
use std::borrow::Cow;

/// The log target of audit lines, for use in `log.level` filters.
const TARGET: &str = "audit";

pub(crate) async fn log(mut request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let path = redact_path(request.uri().path()).into_owned();
    let client = request.extensions().get::<Client>().map(Client::to_string).unwrap_or_default();
    let claimed_name = claimed_name(request.headers());
    let authenticated = AuthenticatedUser::default();
    request.extensions_mut().insert(authenticated.clone());
    let response = REQUESTER.scope(authenticated.clone(), next.run(request)).await;
    let status = response.status().as_u16();
    let user = authenticated.user().map(name);
    // An unauthenticated request may still have claimed a user name.
    let claimed =
        claimed_name.as_deref().filter(|claimed_name| user.is_none() && !claimed_name.is_empty());
    let login_refused = response.status() == StatusCode::UNAUTHORIZED && claimed.is_some();
    let is_read_only = matches!(method, Method::GET | Method::HEAD | Method::OPTIONS);
    if is_read_only && !login_refused {
        return response;
    }
    if response.status().is_success() {
        tracing::info!(target: TARGET, user, claimed, client, %method, path, status, "changed by HTTP");
    } else {
        tracing::warn!(target: TARGET, user, claimed, client, %method, path, status, "refused by HTTP");
    }
    response
}

/// Returns the user, or the key of a shared access signature, that a request names.
fn claimed_name(headers: &HeaderMap) -> Option<String> {
    let key = || SasKeys::claimed_key(headers.get(AUTHORIZATION)?.to_str().ok()?).map(String::from);
    credentials(headers).map(|(name, _)| name).ok().or_else(key)
}

/// Returns a request's path for a log line. It masks the password of
/// `/api/auth/hash_password/{password}`, the only secret that is part of a path.
#[must_use]
pub fn redact_path(path: &str) -> Cow<'_, str> {
    match path.split_once("/auth/hash_password/") {
        Some((prefix, _)) => format!("{prefix}/auth/hash_password/***").into(),
        None => path.into(),
    }
}

fn name(user: &User) -> &str {
    if user.operator { "the broker's own account" } else { &user.name }
}
