//! `/shovels`: lists, restarts and deletes shovels.
// rabbitmq: rabbitmq_shovel_management, seen with 4.3

use super::{Listing, Scope};
use crate::api::{ApiResult, App, Request, no_content};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::links::Phase;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use leveret_api::{LinkStatus, NumberOrWord, Parameter, Shovel};
use leveret_model::command::Command;
use leveret_model::parameter::ParameterValue;
use leveret_model::parameter::uris::without_secrets;
use leveret_model::view::{LinkId, LinkKind, LinkState, LinkView};
use serde_json::Value;
use std::sync::Arc;

/// The parameter component of dynamic shovels.
const COMPONENT: &str = "shovel";

static SHOVELS: Listing = Listing {
    path: "/api/shovels",
    kinds: [LinkKind::DynamicShovel, LinkKind::StaticShovel],
    defined,
    to_json,
};

pub(in crate::api) async fn list(request: Request) -> ApiResult {
    let scope = Scope { vhost: request.param("vhost").map(str::to_owned), ..Scope::default() };
    SHOVELS.reply(request, scope).await
}

/// Returns a shovel's parameter, without the credentials in its URIs.
pub(in crate::api) async fn one(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, query, .. } = request;
    let found = app.read_vhost(&caller, &vhost, |topology| {
        topology.vhost(&vhost)?.parameter(COMPONENT, &name).map(without_secrets)
    })?;
    let value = json::parameter(&found.ok_or_else(ApiError::not_found)?);
    query.reply_one(&Parameter { vhost: Some(vhost), component: COMPONENT.to_owned(), name, value })
}

/// Deletes a shovel. Succeeds if it does not exist, and fails if it is static.
pub(in crate::api) async fn delete(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    let may_be_static = may_be_static(app, caller, &vhost, &name);
    if may_be_static && app.admin.links().iter().any(|link| is_static(&link.id, &name)) {
        return Err(ApiError::bad_request(format!(
            "shovel '{name}' is static; remove it from the configuration of {} and send SIGHUP",
            app.admin.node_name()
        )));
    }
    // A peer asks only whether the shovel is static here.
    if head.local_only {
        return Err(ApiError::not_found());
    }
    if may_be_static && let Some(refusal) = app.broadcast_find(caller, head).await {
        return Ok(refusal);
    }
    let is_protected = app.read(|topology| {
        let value = topology.vhost(&vhost).and_then(|vhost| vhost.parameter(COMPONENT, &name));
        value.and_then(|value| value.get("internal")) == Some(&ParameterValue::Bool(true))
    });
    if is_protected {
        return Ok((StatusCode::METHOD_NOT_ALLOWED, "Protected").into_response());
    }
    let component = COMPONENT.into();
    app.propose(
        caller,
        Command::DeleteParameter { vhost: vhost.into(), component, name: name.into() },
    )
    .await?;
    no_content()
}

pub(in crate::api) async fn restart(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    let may_be_static = may_be_static(app, caller, &vhost, &name);
    let dynamic = dynamic_id(vhost.into(), name.as_str().into());
    let is_wanted = |id: &LinkId| *id == dynamic || (may_be_static && is_static(id, &name));
    super::restart(app, head, caller, &SHOVELS, is_wanted).await
}

/// Returns whether a name can mean a static shovel. Those have no vhost, so a dynamic shovel of the
/// same name takes precedence, and only administrators see them.
fn may_be_static(app: &App, caller: &Caller, vhost: &str, name: &str) -> bool {
    caller.is_administrator()
        && app.read(|topology| {
            topology.vhost(vhost).is_some_and(|vhost| vhost.parameter(COMPONENT, name).is_none())
        })
}

fn is_static(id: &LinkId, name: &str) -> bool {
    id.kind == LinkKind::StaticShovel && *id.name == *name
}

/// Returns the dynamic shovels. They come from the parameters, so a shovel is listed as soon as it
/// is defined: scripts take its absence to mean that it has moved its messages.
fn defined(app: &App) -> Vec<LinkId> {
    app.read(|topology| {
        let of_vhosts = topology.vhosts().flat_map(|vhost| {
            let shovels = vhost.parameters().filter(|(component, ..)| &***component == COMPONENT);
            shovels.map(move |(_, name, _)| dynamic_id(Arc::clone(vhost.name()), Arc::clone(name)))
        });
        of_vhosts.collect()
    })
}

fn dynamic_id(vhost: Arc<str>, name: Arc<str>) -> LinkId {
    LinkId {
        kind: LinkKind::DynamicShovel,
        vhost,
        name,
        upstream: Arc::default(),
        upstream_resource: Arc::default(),
    }
}

fn to_json(_: &App, link: &LinkView, mut status: LinkStatus) -> Value {
    if let LinkState::Failed(reason) | LinkState::Stopped(reason) = &link.state {
        status.reason = Some(reason.to_string());
    }
    let is_dynamic = link.id.kind == LinkKind::DynamicShovel;
    leveret_api::to_json(&Shovel {
        name: link.id.name.to_string(),
        kind: if is_dynamic { "dynamic" } else { "static" }.to_owned(),
        vhost: is_dynamic.then(|| link.id.vhost.to_string()),
        state: Phase::of(&link.state).shovel_state().to_owned(),
        remaining_unacked: NumberOrWord::limit(link.counts.remaining),
        remaining: NumberOrWord::limit(link.counts.remaining),
        status,
        ..Shovel::default()
    })
}
