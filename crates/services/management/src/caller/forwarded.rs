//! The headers in which a node names the user that it acts for. The peer trusts them because the
//! connection between nodes is authenticated.

use super::backend::{forwarded_scopes, forwarded_tags};
use crate::error::ApiError;
use crate::state::Management;
use axum::http::HeaderMap;
use leveret_model::auth::{Grant, User};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::sync::Arc;

/// The header with the percent-encoded name of the user that a node acts for.
const USER: &str = "leveret-user";

/// The header with the user's percent-encoded token scopes, if the user logged in with a token.
const SCOPES: &str = "leveret-scopes";

/// The header with the user's tags, if the user is an internal one.
const TAGS: &str = "leveret-tags";

/// Returns the headers of a request to a peer on behalf of `user`.
pub(crate) fn headers(user: &User) -> Vec<(&'static str, String)> {
    let mut headers = Vec::new();
    if !user.operator {
        headers.push((USER, encoded(&user.name)));
    }
    if let Some(scopes) = forwarded_scopes(user) {
        headers.push((SCOPES, encoded(&scopes)));
    } else if !user.operator {
        let tags: Vec<_> = forwarded_tags(user).collect();
        headers.push((TAGS, encoded(&tags.join(" "))));
    }
    headers
}

/// Returns the user that a peer has already authenticated and names in the request headers.
pub(super) fn user(state: &Management, headers: &HeaderMap) -> Result<Arc<User>, ApiError> {
    let Some(name) = decoded(headers, USER) else { return Ok(Arc::new(User::operator())) };
    if let Some(scopes) = decoded(headers, SCOPES) {
        // A token user is unrelated to an internal user of the same name.
        let (grant, tags) = Grant::from_scopes(scopes.split_whitespace(), None);
        return Ok(Arc::new(User::from_token(name.into(), tags, grant)));
    }
    let user = state.read(|topology| topology.user(&name).cloned());
    let mut user = user.ok_or_else(|| ApiError::login_failed("Not_Authorized"))?;
    // The backend that authenticated the user may have added tags.
    if let Some(tags) = decoded(headers, TAGS) {
        Arc::make_mut(&mut user).tags = tags.split_whitespace().map(Arc::from).collect();
    }
    Ok(user)
}

fn decoded(headers: &HeaderMap, name: &str) -> Option<String> {
    let value = headers.get(name)?.to_str().ok()?;
    percent_decode_str(value).decode_utf8().ok().map(Into::into)
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
