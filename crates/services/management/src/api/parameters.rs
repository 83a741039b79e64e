//! `/parameters` and `/global-parameters`.

use super::link_owners::{self, ParameterName};
use super::{ApiResult, App};
use crate::body::RequestBody;
use crate::budget::policy_turn;
use crate::caller::{Caller, check_exists};
use crate::error::ApiError;
use crate::json;
use crate::list::{ListQuery, Rows};
use axum::extract::{Path, State};
use leveret_api::{GlobalParameter, Parameter, Policy, to_json};
use leveret_engine::command::Command;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::topology::{Topology, VHOST_BOUNDS, Vhost};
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

pub(super) async fn list(State(app): State<App>, caller: Caller, query: ListQuery) -> ApiResult {
    caller.require_policymaker()?;
    query.reply(move |_| select(&app, &caller, |_| true)).await
}

pub(super) async fn list_of(
    State(app): State<App>,
    Path(component): Path<String>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    caller.require_policymaker()?;
    query.reply(move |_| select(&app, &caller, |parameter| parameter.component == component)).await
}

pub(super) async fn list_in(
    State(app): State<App>,
    Path((component, vhost)): Path<(String, String)>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    allow(&app, &caller, &vhost)?;
    query
        .reply(move |_| {
            select(&app, &caller, |parameter| {
                parameter.component == component && parameter.vhost.as_ref() == Some(&vhost)
            })
        })
        .await
}

/// Checks that the vhost exists and that the caller may change its policies and parameters.
pub(super) fn allow(app: &App, caller: &Caller, vhost: &str) -> Result<(), ApiError> {
    app.read(|topology| {
        check_exists(topology, vhost)?;
        caller.require_policymaker_in(topology, vhost)
    })
}

pub(super) async fn one(
    State(app): State<App>,
    Path((component, vhost, name)): Path<(String, String, String)>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    allow(&app, &caller, &vhost)?;
    let is_wanted = |it: &Parameter| it.component == component && it.name == name;
    let found = app.read(|topology| of_vhost(topology.vhost(&vhost)?).find(is_wanted));
    query.reply_one(&found.ok_or_else(ApiError::not_found)?)
}

pub(super) async fn put(
    State(app): State<App>,
    Path((component, vhost, name)): Path<(String, String, String)>,
    caller: Caller,
    body: RequestBody,
) -> ApiResult {
    allow(&app, &caller, &vhost).map_err(|error| error.or_missing("vhost_not_found"))?;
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
    let warning = app.propose.link_defect(&component, &value).map(|reason| {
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
        && app.cluster.feature_level() < 2
    {
        return Err(ApiError::bad_request(
            "AMQP 1.0 shovels need feature level 2; see `leveret cluster status`",
        ));
    }
    Ok(())
}

pub(super) async fn delete(
    State(app): State<App>,
    Path((component, vhost, name)): Path<(String, String, String)>,
    caller: Caller,
) -> ApiResult {
    allow(&app, &caller, &vhost)?;
    check_component(&caller, &component)?;
    let _turn = if component == "policy" { policy_turn(&vhost).await? } else { None };
    app.remove(
        &caller,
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

pub(super) async fn globals(State(app): State<App>, caller: Caller, query: ListQuery) -> ApiResult {
    caller.require_policymaker()?;
    query.reply(move |_| app.read(|topology| all_globals(topology).collect())).await
}

pub(super) async fn global(
    State(app): State<App>,
    Path(name): Path<String>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    caller.require_policymaker()?;
    let found = app.read(|topology| all_globals(topology).find(|it| it.name == name));
    query.reply_one(&found.ok_or_else(ApiError::not_found)?)
}

fn allow_global_change(caller: &Caller, name: &str) -> Result<(), ApiError> {
    if name == VHOST_BOUNDS { caller.require_administrator() } else { caller.require_policymaker() }
}

pub(super) async fn put_global(
    State(app): State<App>,
    Path(name): Path<String>,
    caller: Caller,
    body: RequestBody,
) -> ApiResult {
    allow_global_change(&caller, &name)?;
    let fields = body.fields().await?;
    fields.require(&["value"])?;
    let value = json::to_parameter(fields.0.get("value").unwrap_or(&Value::Null));
    app.put(&caller, Command::PutGlobalParameter { name: name.into(), value }).await
}

pub(super) async fn delete_global(
    State(app): State<App>,
    Path(name): Path<String>,
    caller: Caller,
) -> ApiResult {
    allow_global_change(&caller, &name)?;
    app.remove(&caller, Command::DeleteGlobalParameter { name: name.into() }).await
}
