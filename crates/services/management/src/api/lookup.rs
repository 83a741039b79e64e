//! Finds the queue or exchange of a request and the queue's leader, and checks the access to it.

use super::{App, exchange_name};
use crate::caller::Caller;
use crate::error::ApiError;
use leveret_model::auth::Resource;
use leveret_model::view::LeaderView;
use leveret_model::{Exchange, Permission, QueueMeta};
use std::sync::Arc;

/// Returns the exchange, or 404 if it does not exist or the caller may not see it.
pub(super) fn exchange(
    app: &App,
    caller: &Caller,
    vhost: &str,
    segment: &str,
) -> Result<Arc<Exchange>, ApiError> {
    let found = app.read_vhost(caller, vhost, |topology| {
        topology.vhost(vhost).and_then(|v| v.exchange(exchange_name(segment)).cloned())
    })?;
    found.ok_or_else(ApiError::not_found)
}

/// Returns the queue, or 404 if it does not exist or the caller may not see it.
pub(super) fn queue(
    app: &App,
    caller: &Caller,
    vhost: &str,
    name: &str,
) -> Result<Arc<QueueMeta>, ApiError> {
    let found = app.read_vhost(caller, vhost, |topology| {
        topology.vhost(vhost).and_then(|v| v.queue(name).cloned())
    })?;
    found.ok_or_else(ApiError::not_found)
}

/// Fails unless the caller may see the vhost and has a permission on the queue.
pub(super) fn check_permission(
    app: &App,
    caller: &Caller,
    vhost: &str,
    name: &str,
    permission: Permission,
) -> Result<(), ApiError> {
    app.read(|topology| {
        caller.check_objects_visible(topology, vhost)?;
        topology
            .check(caller.user(), vhost, permission, Resource::Queue(name))
            .map_err(ApiError::from)
    })
}

/// Fails if the queue is exclusive, because only its owning connection may use it.
pub(super) fn check_not_exclusive(queue: &QueueMeta) -> Result<(), ApiError> {
    if queue.exclusive_owner.is_none() {
        return Ok(());
    }
    Err(leveret_model::BrokerError::ResourceLocked(queue.resource()).into())
}

/// Returns the queue's leader if that is another node.
pub(super) fn remote_leader(app: &App, queue: &QueueMeta) -> Option<Arc<str>> {
    match app.admin.leader(queue.id) {
        LeaderView::There(node) => Some(node),
        LeaderView::Here | LeaderView::Nobody => None,
    }
}

/// Fails with 503 if the queue has no leader.
pub(super) fn check_leader(app: &App, queue: &QueueMeta) -> Result<(), ApiError> {
    if app.admin.leader(queue.id) != LeaderView::Nobody {
        return Ok(());
    }
    let copies = app.admin.replicas(queue.id).unwrap_or_default().copies;
    let node = copies.first().map_or_else(|| "?".into(), |replica| Arc::clone(&replica.node));
    Err(leveret_model::BrokerError::HomeNodeDown { queue: queue.resource(), node }.into())
}
