//! `/parameters` and `/global-parameters`.

use super::link_owners::{self, ParameterName};
use super::{ApiResult, App, Request};
use crate::budget::policy_turn;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::Rows;
use leveret_api::{GlobalParameter, Parameter, Policy, to_json};
use leveret_model::command::Command;
use leveret_model::parameter::ParameterValue;
use leveret_model::topology::{Topology, VHOST_BOUNDS, Vhost};
use serde_json::Value;

const OPERATOR_POLICY: &str = "operator_policy";
const VHOST_LIMITS: &str = "vhost-limits";

/// Returns the parameters that the caller may see and that match `keep`.
pub(super) fn select(app: &App, caller: &Caller, keep: impl Fn(&Parameter) -> bool) -> Rows {
    app.read(|topology| {
        topology
            .vhosts()
            .filter(|vhost| caller.can_list_objects(topology, vhost.name()))
            .flat_map(of_vhost)
            .filter(|parameter| keep(parameter))
            .collect()
    })
}

/// Returns the parameters of a vhost. As in RabbitMQ, they include its limits and operator
/// policies.
pub(super) fn of_vhost(vhost: &Vhost) -> impl Iterator<Item = Parameter> {
    let parameter = move |component: &str, name: &str, value| Parameter {
        vhost: Some(vhost.name().to_string()),
        component: component.to_owned(),
        name: name.to_owned(),
        value,
    };
    let stored = vhost
        .parameters()
        .map(move |(component, name, value)| parameter(component, name, json::parameter(value)));
    let limits = super::limits::of_vhost(vhost);
    let limits = limits.map(|limits| parameter(VHOST_LIMITS, "limits", to_json(&limits)));
    stored.chain(limits).chain(vhost.operator_policies().map(move |policy| {
        let value = Policy { vhost: None, name: None, ..super::policies::to_api(policy) };
        parameter(OPERATOR_POLICY, &policy.name, to_json(&value))
    }))
}

/// Checks that the caller may change a component. Operator policies and limits restrain
/// policymakers, so they need the same tag as on their own routes.
fn check_component(caller: &Caller, component: &str) -> Result<(), ApiError> {
    match component {
        OPERATOR_POLICY | VHOST_LIMITS => caller.require_administrator(),
        _ => Ok(()),
    }
}

pub(super) async fn list(request: Request) -> ApiResult {
    request.query.reply(move |_| select(&request.app, &request.caller, |_| true)).await
}

pub(super) async fn list_of(request: Request) -> ApiResult {
    let [component] = request.path();
    let Request { app, caller, query, .. } = request;
    query.reply(move |_| select(&app, &caller, |parameter| parameter.component == component)).await
}

pub(super) async fn list_in(request: Request) -> ApiResult {
    let [component, vhost] = request.path();
    let Request { app, caller, query, .. } = request;
    app.check_vhost_access(&caller, &vhost)?;
    query
        .reply(move |_| {
            select(&app, &caller, |parameter| {
                parameter.component == component && parameter.vhost.as_ref() == Some(&vhost)
            })
        })
        .await
}

pub(super) async fn one(request: Request) -> ApiResult {
    let [component, vhost, name] = request.path();
    let Request { app, caller, query, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    let is_wanted = |it: &Parameter| it.component == component && it.name == name;
    let found = app.read(|topology| of_vhost(topology.vhost(&vhost)?).find(is_wanted));
    query.reply_one(&found.ok_or_else(ApiError::not_found)?)
}

pub(super) async fn put(request: Request) -> ApiResult {
    let [component, vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    app.check_vhost_access(&caller, &vhost).map_err(|error| error.or_missing("vhost_not_found"))?;
    check_component(&caller, &component)?;
    let fields = body.fields().await?;
    fields.require(&["value"])?;
    if component == "policy" {
        return Err(ApiError::bad_request("policies may not be set using this method"));
    }
    let value = json::to_parameter(fields.0.get("value").unwrap_or(&Value::Null));
    check_feature_level(&app, &component, &value)?;
    let parameter = ParameterName { vhost: &vhost, component: &component, name: &name };
    let (value, ownership) = link_owners::for_put(&app, &caller, parameter, value).await?;
    // RabbitMQ refuses such a value, but programs may rely on 0.1.0, which stores it.
    let warning = app.admin.link_defect(&component, &value).map(|reason| {
        let name = name.escape_debug();
        format!("{component} '{name}' is stored, but cannot run: {reason}")
    });
    let response = app.put(&caller, parameter.put(value, ownership)).await?;
    Ok(match warning {
        Some(warning) => super::policies::with_warning(response, &warning),
        None => response,
    })
}

/// Refuses an AMQP 1.0 shovel while it could be placed on a node that cannot run it.
pub(super) fn check_feature_level(
    app: &App,
    component: &str,
    value: &ParameterValue,
) -> Result<(), ApiError> {
    let is_amqp_1 = |key| value.get(key).and_then(ParameterValue::as_str) == Some("amqp10");
    if component == "shovel"
        && (is_amqp_1("src-protocol") || is_amqp_1("dest-protocol"))
        && app.admin.feature_level() < 2
    {
        return Err(ApiError::bad_request(
            "AMQP 1.0 shovels need feature level 2; see `leveret cluster status`",
        ));
    }
    Ok(())
}

pub(super) async fn delete(request: Request) -> ApiResult {
    let [component, vhost, name] = request.path();
    let Request { app, caller, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    check_component(caller, &component)?;
    let _turn = if component == "policy" { policy_turn(&vhost).await? } else { None };
    app.remove(
        caller,
        Command::DeleteParameter {
            vhost: vhost.into(),
            component: component.into(),
            name: name.into(),
        },
    )
    .await
}

/// A global parameter that always exists. It is an empty list until it is set.
const CLUSTER_TAGS: &str = "cluster_tags";

pub(super) fn all_globals(topology: &Topology) -> impl Iterator<Item = GlobalParameter> {
    let is_unset = topology.global_parameter(CLUSTER_TAGS).is_none();
    let tags = is_unset.then(|| GlobalParameter {
        name: CLUSTER_TAGS.to_owned(),
        value: Value::Array(Vec::new()),
    });
    let given = topology.global_parameters();
    let given = given.map(|(name, value)| GlobalParameter {
        name: name.to_string(),
        value: json::parameter(value),
    });
    tags.into_iter().chain(given)
}

pub(super) async fn globals(request: Request) -> ApiResult {
    request.query.reply(move |_| request.app.read(|topology| all_globals(topology).collect())).await
}

pub(super) async fn global(request: Request) -> ApiResult {
    let [name] = request.path();
    let found = request.app.read(|topology| all_globals(topology).find(|it| it.name == name));
    request.query.reply_one(&found.ok_or_else(ApiError::not_found)?)
}

/// Checks that the caller may change the global parameter in the path. The bounds restrain
/// policymakers.
pub(super) fn check_global(request: &Request) -> Result<(), ApiError> {
    match request.param("name") {
        Some(VHOST_BOUNDS) => request.caller.require_administrator(),
        _ => Ok(()),
    }
}

pub(super) async fn put_global(request: Request) -> ApiResult {
    let [name] = request.path();
    let fields = request.body.fields().await?;
    fields.require(&["value"])?;
    let value = json::to_parameter(fields.0.get("value").unwrap_or(&Value::Null));
    request.app.put(&request.caller, Command::PutGlobalParameter { name: name.into(), value }).await
}

pub(super) async fn delete_global(request: Request) -> ApiResult {
    let [name] = request.path();
    request.app.remove(&request.caller, Command::DeleteGlobalParameter { name: name.into() }).await
}
