//! `/permissions` and `/topic-permissions`: all of them, per vhost and per user.

use super::{ApiResult, App, Request, put_reply};
use crate::caller::Caller;
use crate::error::{ApiError, code_points};
use crate::list::Rows;
use leveret_api::{Permission, PermissionRequest, TopicPermission, TopicPermissionRequest};
use leveret_model::BrokerError;
use leveret_model::auth::Permissions;
use leveret_model::command::{Command, PermissionSpec, TopicPermissionSpec};
use serde_json::Value;

pub(super) fn to_api(permissions: &Permissions) -> Permission {
    let [configure, write, read] = [&permissions.configure, &permissions.write, &permissions.read]
        .map(|pattern| pattern.source().to_string());
    Permission {
        user: permissions.user.to_string(),
        vhost: permissions.vhost.to_string(),
        patterns: PermissionRequest { configure, write, read },
    }
}

pub(super) fn topic_to_api(spec: &TopicPermissionSpec) -> TopicPermission {
    let [exchange, write, read] =
        [&spec.exchange, &spec.write, &spec.read].map(|it| it.to_string());
    TopicPermission {
        user: spec.user.to_string(),
        vhost: spec.vhost.to_string(),
        patterns: TopicPermissionRequest { exchange, write, read },
    }
}

fn select(app: &App, keep: impl Fn(&Permissions) -> bool) -> Rows {
    app.read(|topology| topology.permissions().filter(|p| keep(p)).map(|p| to_api(p)).collect())
}

fn select_topics(app: &App, keep: impl Fn(&TopicPermissionSpec) -> bool) -> Rows {
    app.read(|topology| {
        let all = topology.vhosts().flat_map(|vhost| vhost.topic_permissions());
        let all = all.map(|permission| &permission.spec);
        all.filter(|spec| keep(spec)).map(topic_to_api).collect()
    })
}

pub(super) async fn list(request: Request) -> ApiResult {
    request.query.reply(move |_| select(&request.app, |_| true)).await
}

pub(super) async fn of_vhost(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let Request { app, caller, query, .. } = request;
    app.check_vhost_access(&caller, &vhost)?;
    query.reply(move |_| select(&app, |p| *p.vhost == *vhost)).await
}

pub(super) async fn of_user(request: Request) -> ApiResult {
    let [user] = request.path();
    user_exists(&request.app, &user)?;
    request.query.reply(move |_| select(&request.app, |p| *p.user == *user)).await
}

fn both_exist(app: &App, vhost: &str, user: &str) -> Result<(), ApiError> {
    let both =
        app.read(|topology| topology.vhost(vhost).is_some() && topology.user(user).is_some());
    if both { Ok(()) } else { Err(ApiError::bad_request("vhost_or_user_not_found")) }
}

fn user_exists(app: &App, user: &str) -> Result<(), ApiError> {
    let exists = app.read(|topology| topology.user(user).is_some());
    if exists { Ok(()) } else { Err(ApiError::not_found()) }
}

pub(super) async fn one(request: Request) -> ApiResult {
    let [vhost, user] = request.path();
    let Request { app, query, .. } = request;
    let found =
        app.read(|topology| topology.vhost(&vhost)?.permissions_of(&user).map(|p| to_api(p)));
    query.reply_one(&found.ok_or_else(ApiError::not_found)?)
}

pub(super) async fn put(request: Request) -> ApiResult {
    let [vhost, user] = request.path();
    let Request { app, caller, body, .. } = request;
    both_exist(&app, &vhost, &user)?;
    let fields = body.fields().await?;
    fields.require(&["configure", "write", "read"])?;
    let spec = PermissionSpec {
        user: user.into(),
        vhost: vhost.into(),
        configure: fields.required_text("configure")?.into(),
        write: fields.required_text("write")?.into(),
        read: fields.required_text("read")?.into(),
    };
    set(&app, &caller, Command::SetPermission(spec), code_points).await
}

/// Proposes a command that sets permission patterns. `format_pattern` formats an invalid pattern
/// for the error.
async fn set(
    app: &App,
    caller: &Caller,
    command: Command,
    format_pattern: fn(&str) -> Value,
) -> ApiResult {
    match app.propose(caller, command).await {
        Ok(outcome) => super::outcome_reply(&outcome),
        Err(BrokerError::InvalidPattern { pattern, reason, at }) => {
            Err(ApiError::invalid_regexp(format_pattern(&pattern), &reason, at))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn delete(request: Request) -> ApiResult {
    let [vhost, user] = request.path();
    let Request { app, caller, .. } = request;
    app.remove(&caller, Command::ClearPermission { user: user.into(), vhost: vhost.into() }).await
}

pub(super) async fn topics(request: Request) -> ApiResult {
    request.query.reply(move |_| select_topics(&request.app, |_| true)).await
}

pub(super) async fn topics_of_vhost(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let Request { app, caller, query, .. } = request;
    app.check_vhost_access(&caller, &vhost)?;
    query.reply(move |_| select_topics(&app, |spec| *spec.vhost == *vhost)).await
}

pub(super) async fn topics_of_user(request: Request) -> ApiResult {
    let [user] = request.path();
    user_exists(&request.app, &user)?;
    request.query.reply(move |_| select_topics(&request.app, |spec| *spec.user == *user)).await
}

/// Returns all of the user's topic permissions in the vhost. An exchange in the path is ignored.
// rabbitmq: rabbit_mgmt_wm_topic_permission
pub(super) async fn topics_of(request: Request) -> ApiResult {
    let [vhost, user] = request.path();
    if !has_topics(&request.app, &vhost, &user) {
        return Err(ApiError::not_found());
    }
    let keep = move |spec: &TopicPermissionSpec| *spec.user == *user && *spec.vhost == *vhost;
    request.query.reply(move |_| select_topics(&request.app, keep)).await
}

/// Returns whether the user has any topic permission in the vhost.
fn has_topics(app: &App, vhost: &str, user: &str) -> bool {
    app.read(|topology| {
        let Some(vhost) = topology.vhost(vhost) else { return false };
        vhost.topic_permissions().any(|permission| *permission.spec.user == *user)
    })
}

pub(super) async fn put_topic(request: Request) -> ApiResult {
    let [vhost, user] = request.path();
    let Request { app, caller, body, .. } = request;
    both_exist(&app, &vhost, &user)?;
    let fields = body.fields().await?;
    fields.require(&["exchange", "write", "read"])?;
    // rabbitmq: returns 204 if the user already has any topic permission in the vhost
    let had = has_topics(&app, &vhost, &user);
    let spec = TopicPermissionSpec {
        user: user.into(),
        vhost: vhost.into(),
        exchange: fields.required_text("exchange")?.into(),
        write: fields.required_text("write")?.into(),
        read: fields.required_text("read")?.into(),
    };
    set(&app, &caller, Command::SetTopicPermission(spec), |pattern| pattern.into()).await?;
    put_reply(!had)
}

pub(super) async fn delete_topics(request: Request) -> ApiResult {
    let [vhost, user] = request.path();
    clear_topics(&request.app, &request.caller, (vhost, user), None).await
}

pub(super) async fn delete_topic(request: Request) -> ApiResult {
    let [vhost, user, exchange] = request.path();
    clear_topics(&request.app, &request.caller, (vhost, user), Some(exchange)).await
}

async fn clear_topics(
    app: &App,
    caller: &Caller,
    (vhost, user): (String, String),
    exchange: Option<String>,
) -> ApiResult {
    let command = Command::ClearTopicPermission {
        user: user.into(),
        vhost: vhost.into(),
        exchange: exchange.map(Into::into),
    };
    app.remove(caller, command).await
}
