//! `/vhost-limits` and `/user-limits`. A negative value means unlimited; 0 allows nothing.

use super::{ApiResult, App, Request, no_content};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::Rows;
use leveret_api::{Limits, UserLimits, VhostLimits};
use leveret_model::auth::User;
use leveret_model::command::{Command, UserLimit, VhostLimit};
use leveret_model::topology::Vhost;
use serde_json::Value;

/// Returns the limits of a vhost, if it has any.
pub(super) fn of_vhost(vhost: &Vhost) -> Option<Limits> {
    let set = vhost.limits();
    let limits =
        Limits { max_connections: set.connections, max_queues: set.queues, max_channels: None };
    (limits != Limits::default()).then_some(limits)
}

/// Returns the limits of a user, if there are any.
pub(super) fn of_user(user: &User) -> Option<Limits> {
    let limits = Limits {
        max_connections: user.max_connections,
        max_queues: None,
        max_channels: user.max_channels,
    };
    (limits != Limits::default()).then_some(limits)
}

/// Parses the name of a vhost limit.
pub(super) fn vhost_limit(name: &str) -> Option<VhostLimit> {
    match name {
        "max-connections" => Some(VhostLimit::Connections),
        "max-queues" => Some(VhostLimit::Queues),
        _ => None,
    }
}

/// Parses the name of a user limit.
pub(super) fn user_limit(name: &str) -> Option<UserLimit> {
    match name {
        "max-connections" => Some(UserLimit::Connections),
        "max-channels" => Some(UserLimit::Channels),
        _ => None,
    }
}

/// Returns RabbitMQ's error text for an unknown limit.
pub(super) fn unknown(name: &str, value: &Value, of: &str) -> String {
    format!("Unrecognised terms [{{{},{}}}] in {of}", json::term(&name.into()), json::term(value))
}

/// Parses a limit value. A negative number clears the limit. The error is RabbitMQ's text.
pub(super) fn value(name: &str, value: &Value) -> Result<Option<u64>, String> {
    let number = value
        .as_i64()
        .ok_or_else(|| format!("{name} should be a number, actually was {}", json::term(value)))?;
    Ok(u64::try_from(number).ok())
}

fn to_api(vhost: &Vhost) -> Option<VhostLimits> {
    Some(VhostLimits { vhost: vhost.name().to_string(), value: of_vhost(vhost)? })
}

pub(super) async fn vhosts(request: Request) -> ApiResult {
    let Request { app, caller, query, .. } = request;
    query
        .reply(move |_| {
            app.read(|topology| {
                let visible =
                    topology.vhosts().filter(|vhost| caller.can_list_vhost(topology, vhost.name()));
                visible.filter_map(to_api).collect()
            })
        })
        .await
}

pub(super) async fn vhost(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let Request { app, caller, query, .. } = request;
    let shown = app.read(|topology| {
        caller
            .check_vhost_visible(topology, &vhost)
            .map(|()| topology.vhost(&vhost).and_then(to_api))
    })?;
    query.reply(move |_| shown.into_iter().collect()).await
}

pub(super) async fn put_vhost(request: Request) -> ApiResult {
    let [vhost, limit] = request.path();
    let Request { app, caller, body, .. } = request;
    let exists = app.read(|topology| topology.vhost(&vhost).is_some());
    if !exists {
        return Err(ApiError::missing("vhost_not_found"));
    }
    let fields = body.fields().await?;
    fields.require(&["value"])?;
    let given = fields.0.get("value").unwrap_or(&Value::Null);
    if vhost_limit(&limit).is_none() {
        return Err(ApiError::validation(&unknown(&limit, given, "limits")));
    }
    let value = value(&limit, given).map_err(|reason| ApiError::validation(&reason))?;
    set_vhost(&app, &caller, vhost, &limit, value).await
}

pub(super) async fn clear_vhost(request: Request) -> ApiResult {
    let [vhost, limit] = request.path();
    set_vhost(&request.app, &request.caller, vhost, &limit, None).await
}

async fn set_vhost(
    app: &App,
    caller: &Caller,
    vhost: String,
    limit: &str,
    value: Option<u64>,
) -> ApiResult {
    app.check_vhost_access(caller, &vhost)?;
    // rabbitmq: clearing an unknown limit succeeds
    let Some(limit) = vhost_limit(limit) else { return no_content() };
    app.propose(caller, Command::SetVhostLimit { vhost: vhost.into(), limit, value }).await?;
    no_content()
}

pub(super) async fn users(request: Request) -> ApiResult {
    request.query.reply(move |_| user_limits(&request.app, |_| true)).await
}

pub(super) async fn user(request: Request) -> ApiResult {
    let [user] = request.path();
    if request.app.read(|topology| topology.user(&user).is_none()) {
        return Err(ApiError::not_found());
    }
    request.query.reply(move |_| user_limits(&request.app, |name| *name == *user)).await
}

fn user_limits(app: &App, keep: impl Fn(&str) -> bool) -> Rows {
    app.read(|topology| {
        topology
            .users()
            .filter(|user| keep(&user.name))
            .filter_map(|user| {
                Some(UserLimits { user: user.name.to_string(), value: of_user(user)? })
            })
            .collect()
    })
}

pub(super) async fn put_user(request: Request) -> ApiResult {
    let [user, limit] = request.path();
    let Request { app, caller, body, .. } = request;
    let fields = body.fields().await?;
    fields.require(&["value"])?;
    let given = fields.0.get("value").unwrap_or(&Value::Null);
    if user_limit(&limit).is_none() {
        return Err(ApiError::bad_request(unknown(&limit, given, "user-limits")));
    }
    let value = value(&limit, given).map_err(ApiError::bad_request)?;
    if app.read(|topology| topology.user(&user).is_none()) {
        return Err(ApiError::bad_value("no_such_user", &user));
    }
    set_user(&app, &caller, user, &limit, value).await
}

pub(super) async fn clear_user(request: Request) -> ApiResult {
    let [user, limit] = request.path();
    set_user(&request.app, &request.caller, user, &limit, None).await
}

async fn set_user(
    app: &App,
    caller: &Caller,
    user: String,
    limit: &str,
    value: Option<u64>,
) -> ApiResult {
    if app.read(|topology| topology.user(&user).is_none()) {
        return Err(ApiError::not_found());
    }
    let Some(limit) = user_limit(limit) else { return no_content() };
    app.propose(caller, Command::SetUserLimit { user: user.into(), limit, value }).await?;
    no_content()
}
