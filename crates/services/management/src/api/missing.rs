//! The routes that look for a missing message: recent drops, the search of a vhost, and the route
//! test. None of them changes anything.

pub(super) mod drops;
mod holders;
pub(super) mod route_test;
pub(super) mod search;

use super::App;
use crate::caller::Caller;
use leveret_model::auth::Resource;
use leveret_model::error::Permission;
use std::convert::identity;

/// Returns whether the caller may see the messages of a queue or exchange, as for a peek.
fn may_read(app: &App, caller: &Caller, vhost: &str, resource: Resource<'_>) -> bool {
    let resource = resource.owning_exchange().map_or(resource, Resource::Exchange);
    app.read(|topology| topology.check(caller.user(), vhost, Permission::Read, resource).is_ok())
}

/// Returns the result of a permission check for each item, once the caller's backend has decided.
async fn check_each<T>(caller: &Caller, items: &[T], check: impl Fn(&T) -> bool) -> Vec<bool> {
    let check_all = || {
        let allowed = Vec::from_iter(items.iter().map(&check));
        if allowed.contains(&false) { Err(allowed) } else { Ok(allowed) }
    };
    caller.authorize(check_all).await.unwrap_or_else(identity)
}
