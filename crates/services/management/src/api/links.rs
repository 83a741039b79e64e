//! The status of shovels and federation links, merged across the cluster.
//!
//! Each node reports the links that are placed on it. While a link moves, two nodes may report it
//! or none; `merge` gives it one row either way.

pub(super) mod federation;
mod merge;
pub(super) mod shovels;

use super::{ApiResult, App, Request, no_content};
use crate::aggregate::RequestHead;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::links::Phase;
use crate::list::ListQuery;
use crate::timestamp::date_and_time;
use leveret_api::LinkStatus;
use leveret_model::topology::Topology;
use leveret_model::view::{LinkCounts, LinkId, LinkKind, LinkState, LinkView};
use merge::Merged;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::collections::HashSet;
use std::sync::PoisonError;

/// One of the two lists of links.
struct Listing {
    /// The path of the list for all vhosts.
    path: &'static str,
    kinds: [LinkKind; 2],
    /// Returns the links that are defined, on whichever node they are placed.
    defined: fn(&App) -> Vec<LinkId>,
    /// Returns a link's row, given the fields that both lists have.
    to_json: fn(&App, &LinkView, LinkStatus) -> Value,
}

/// The part of a list that a request selects.
#[derive(Default)]
struct Scope {
    vhost: Option<String>,
    only_down: bool,
}

impl Listing {
    /// Returns the links in `scope` that the caller may see.
    async fn reply(&'static self, request: Request, scope: Scope) -> ApiResult {
        let Request { app, caller, head, query, .. } = request;
        let mut path = self.path.to_owned();
        if let Some(vhost) = &scope.vhost {
            app.check_vhost_exists(vhost)?;
            path = format!("{path}/{}", utf8_percent_encode(vhost, NON_ALPHANUMERIC));
        }
        // Peers send their whole lists, because a query applies only after duplicates are removed.
        let mut peers = app.gather(&caller, &head.for_path(&path)).await;
        let parts = std::mem::take(&mut peers.parts);
        let rows = move |_: &ListQuery| {
            let vhosts = app.read(|topology| visible_vhosts(topology, &caller, &scope));
            let is_wanted =
                |id: &LinkId| self.kinds.contains(&id.kind) && vhosts.contains(&*id.vhost);
            let mut merged = Merged::default();
            for link in app.admin.links().iter().filter(|link| is_wanted(&link.id)) {
                merged.add(&self.row(&app, link, status(link, app.admin.node_name())).to_string());
            }
            parts.iter().for_each(|part| merged.add_list(part));
            if !head.local_only {
                self.add_unreported(&app, &mut merged, is_wanted);
            }
            merged.into_rows(|phase| !scope.only_down || phase.is_down())
        };
        query.reply_with(peers, rows).await
    }

    fn row(&self, app: &App, link: &LinkView, status: LinkStatus) -> Value {
        let mut row = (self.to_json)(app, link, status);
        // A link names the fields that describe its ends.
        for (name, value) in &link.fields {
            row[*name] = json::parameter(value);
        }
        row
    }

    /// Adds a row for each wanted link that has none.
    fn add_unreported(&self, app: &App, merged: &mut Merged, is_wanted: impl Fn(&LinkId) -> bool) {
        let node = if app.admin.members().is_empty() { app.admin.node_name() } else { "" };
        let obstacle = link_obstacle(app);
        let now = app.admin.now();
        let defined = (self.defined)(app);
        let mut seen = app.samples.unreported_links.lock().unwrap_or_else(PoisonError::into_inner);
        let is_defined: HashSet<_> = defined.iter().collect();
        seen.retain(|id, _| !self.kinds.contains(&id.kind) || is_defined.contains(id));
        for id in defined.iter().filter(|id| is_wanted(id)) {
            let state = unreported_state(app, id, obstacle.as_deref());
            let earlier = seen.remove(id).filter(|(old, _)| *old == state);
            let since = earlier.map_or(now, |(_, since)| since);
            let link = LinkView {
                id: id.clone(),
                state,
                since,
                counts: LinkCounts::default(),
                fields: Vec::new(),
            };
            let mut status = status(&link, node);
            if link.state == LinkState::Starting {
                status.reason = Some(MOVING.to_owned());
            }
            if merged.add_fallback(&self.row(app, &link, status).to_string()) {
                seen.insert(link.id, (link.state, since));
            }
        }
    }
}

fn status(link: &LinkView, node: &str) -> LinkStatus {
    let (blocked_status, reason) = match &link.state {
        LinkState::Running => (Some("running"), None),
        LinkState::Blocked(reason) => (Some("blocked"), Some(reason.to_string())),
        LinkState::Starting | LinkState::Failed(_) | LinkState::Stopped(_) => (None, None),
    };
    let LinkCounts { forwarded, forwarded_bytes, pending, refused, failures, .. } = link.counts;
    LinkStatus {
        node: node.to_owned(),
        timestamp: date_and_time(link.since),
        blocked_status: blocked_status.map(str::to_owned),
        reason,
        warning: None,
        unroutable: None,
        forwarded,
        forwarded_bytes,
        pending,
        refused,
        failures,
        leveret_state: Phase::of(&link.state).name().to_owned(),
        leveret_since: link.since.0,
    }
}

/// Returns the vhosts in `scope` whose links the caller may see. The empty name stands for static
/// shovels, which only administrators see.
// rabbitmq: rabbitmq_shovel_management
fn visible_vhosts(topology: &Topology, caller: &Caller, scope: &Scope) -> HashSet<String> {
    let names = topology.vhosts().map(|vhost| &**vhost.name());
    names
        .filter(|name| caller.can_list_objects(topology, name))
        .chain(caller.is_administrator().then_some(""))
        .filter(|name| scope.vhost.as_deref().is_none_or(|wanted| wanted == *name))
        .map(str::to_owned)
        .collect()
}

/// Restarts the link that `is_wanted` selects, on each node that runs it.
async fn restart(
    app: &App,
    head: &RequestHead,
    caller: &Caller,
    listing: &Listing,
    is_wanted: impl Fn(&LinkId) -> bool,
) -> ApiResult {
    if let Some(link) = app.admin.links().into_iter().find(|link| is_wanted(&link.id)) {
        let of_peers = if link.id.kind == LinkKind::StaticShovel {
            app.instruct_peers(caller, head).await
        } else {
            Ok(None)
        };
        if let LinkState::Stopped(reason) = &link.state {
            return Err(stopped(reason));
        }
        if app.admin.restart_link(&link.id) {
            return of_peers?.map_or_else(no_content, Ok);
        }
    }
    let defined = if head.local_only { Vec::new() } else { (listing.defined)(app) };
    let Some(id) = defined.into_iter().find(is_wanted) else {
        // It may be a static shovel of several peers.
        return app.instruct_peers(caller, head).await?.ok_or_else(ApiError::not_found);
    };
    if let Some(response) = app.broadcast_find(caller, head).await {
        return Ok(response);
    }
    Err(match unreported_state(app, &id, link_obstacle(app).as_deref()) {
        LinkState::Stopped(reason) => stopped(&reason),
        _ => ApiError::unavailable(format!("{MOVING}; try again")),
    })
}

fn stopped(reason: &str) -> ApiError {
    ApiError::bad_request(format!("the link is stopped: {reason}"))
}

/// The reason of an unreported link that nothing keeps from running.
const MOVING: &str = "no node reports this link; it is starting or moving to another node";

/// Returns the reason why no link can run, as far as this node can tell.
fn link_obstacle(app: &App) -> Option<String> {
    let is_level_0 = app.admin.feature_level() == 0 && !app.admin.members().is_empty();
    is_level_0.then(|| LinkState::NEEDS_LEVEL_1.to_owned()).or_else(|| app.admin.isolation())
}

/// Returns the state of an unreported link, given the result of [`link_obstacle`].
fn unreported_state(app: &App, id: &LinkId, obstacle: Option<&str>) -> LinkState {
    let (component, name) = match id.kind {
        LinkKind::DynamicShovel | LinkKind::StaticShovel => ("shovel", &id.name),
        _ => ("federation-upstream", &id.upstream),
    };
    let lacks_owner = app.read(|topology| {
        topology.vhost(&id.vhost).is_some_and(|vhost| {
            vhost.parameter(component, name).is_some() && vhost.ownership(component, name).is_none()
        })
    });
    match (obstacle, lacks_owner.then(|| id.not_started())) {
        (None, None) => LinkState::Starting,
        (Some(obstacle), None) => LinkState::Stopped(obstacle.into()),
        (None, Some(remedy)) => LinkState::Stopped(remedy.into()),
        (Some(obstacle), Some(remedy)) => {
            LinkState::Stopped(format!("{obstacle}; also, {remedy}").into())
        }
    }
}
