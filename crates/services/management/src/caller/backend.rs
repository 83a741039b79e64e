//! Permissions of callers whom an external backend authorises.
//!
//! Vhost access is fetched before the handler runs, because lists filter by it. Other permissions
//! are fetched by [`Caller::authorize`]; without it they are refused.

use super::Caller;
use crate::state::Management;
use leveret_model::auth::{AccessCheck, Decisions, User};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::sync::Arc;
use tokio::task::JoinSet;

/// The maximum number of concurrent vhost checks of one request.
const CONCURRENT_MAX: usize = 8;

impl Caller {
    /// Runs permission checks, and repeats them once the caller's backend has decided those that
    /// were unknown. `checks` must have no side effects.
    pub(crate) async fn authorize<T, E>(&self, checks: impl Fn() -> Result<T, E>) -> Result<T, E> {
        loop {
            let inquiry = match checks() {
                Ok(value) => return Ok(value),
                Err(error) => self.user.decisions().and_then(Decisions::inquire).ok_or(error)?,
            };
            inquiry.await;
        }
    }
}

/// Asks the caller's backend for the vhost in the path, or else for all vhosts. After an outage the
/// remaining ones stay hidden.
pub(super) async fn prefetch_vhosts(
    caller: &Caller,
    path: &str,
    named: Option<&str>,
    state: &Management,
) {
    let Some(decisions) = caller.user.decisions() else { return };
    let vhosts: Vec<Arc<str>> = match named {
        Some(vhost) => vec![vhost.into()],
        None if caller.is_administrator() || path == "/whoami" => Vec::new(),
        None => {
            state.read(|topology| topology.vhosts().map(|vhost| Arc::clone(vhost.name())).collect())
        }
    };
    for batch in vhosts.chunks(CONCURRENT_MAX) {
        let mut requests = JoinSet::new();
        for vhost in batch {
            let decisions = Arc::clone(decisions);
            let check = AccessCheck::Vhost(Arc::clone(vhost));
            requests.spawn(async move { decisions.prefetch(check).await });
        }
        if requests.join_all().await.iter().any(Result::is_err) {
            return;
        }
    }
}

/// Returns the scopes with which a peer serves a forwarded request, or `None` for an internal user.
///
/// A peer cannot ask an external backend, which may need the password. It gets the tags and the
/// permissions that were granted for this request, so a handler must check before it forwards.
pub(super) fn forwarded_scopes(user: &User) -> Option<String> {
    let Some(decisions) = user.decisions() else {
        return user.grant.as_ref().map(|grant| grant.text().to_owned());
    };
    let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let granted = decisions.granted().into_iter().filter_map(|check| match check {
        // No resource has an empty name, so this scope grants only access to the vhost.
        AccessCheck::Vhost(vhost) => Some(format!("read:{}/", encoded(&vhost))),
        AccessCheck::Resource { vhost, name, permission, .. } => {
            Some(format!("{permission}:{}/{}", encoded(&vhost), encoded(&name)))
        }
        AccessCheck::Topic { .. } => None,
    });
    let tags = forwarded_tags(user).map(|tag| format!("tag:{tag}"));
    Some(tags.chain(granted).collect::<Vec<_>>().join(" "))
}

/// Returns the user's tags that have a meaning in this API.
pub(super) fn forwarded_tags(user: &User) -> impl Iterator<Item = &'static str> {
    super::API_TAGS.into_iter().filter(|tag| user.has_tag(tag))
}
