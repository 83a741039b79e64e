//! `/parameters` and `/global-parameters`.

use super::policies::with_warning;
use super::{ApiResult, App, shovels};
use crate::body::Fields;
use crate::caller::{Caller, check_exists};
use crate::error::ApiError;
use crate::json;
use crate::list::ListQuery;
use axum::extract::{Path, State};
use leveret_engine::command::Command;
use leveret_engine::topology::Topology;
use serde_json::{Value, json};

/// Returns the parameters that the caller may see and that match `keep`.
pub(super) fn select(app: &App, caller: &Caller, keep: impl Fn(&Value) -> bool) -> Vec<Value> {
    app.read(|topology| {
        topology
            .vhosts()
            .filter(|vhost| caller.can_list_objects(topology, vhost.name()))
            .flat_map(|vhost| of_vhost(topology, vhost.name()))
            .filter(|parameter| keep(parameter))
            .collect()
    })
}

/// Returns the parameters of a vhost. As in RabbitMQ, they include its limits and operator
/// policies.
pub(super) fn of_vhost(topology: &Topology, name: &str) -> Vec<Value> {
    let Some(vhost) = topology.vhost(name) else { return Vec::new() };
    let to_json = |component: &str, key: &str, value: Value| json!({"vhost": name, "component": component, "name": key, "value": value});
    let mut all: Vec<Value> = vhost
        .parameters()
        .map(|(component, key, value)| to_json(component, key, json::parameter(value)))
        .collect();
    let limits = super::limits::of_vhost(vhost);
    if !limits.is_empty() {
        all.push(to_json("vhost-limits", "limits", Value::Object(limits)));
    }
    all.extend(vhost.operator_policies().map(|policy| {
        let mut value = super::policies::to_json(policy);
        if let Some(fields) = value.as_object_mut() {
            fields.shift_remove("vhost");
            fields.shift_remove("name");
        }
        to_json("operator_policy", &policy.name, value)
    }));
    all
}

pub(super) async fn list(State(app): State<App>, caller: Caller, query: ListQuery) -> ApiResult {
    caller.require_policymaker()?;
    query.reply(select(&app, &caller, |_| true))
}

pub(super) async fn list_of(
    State(app): State<App>,
    Path(component): Path<String>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    caller.require_policymaker()?;
    query.reply(select(&app, &caller, |parameter| parameter["component"] == *component))
}

pub(super) async fn list_in(
    State(app): State<App>,
    Path((component, vhost)): Path<(String, String)>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    allow(&app, &caller, &vhost)?;
    query.reply(select(&app, &caller, |parameter| {
        parameter["component"] == *component && parameter["vhost"] == *vhost
    }))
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
    let mut found = select(&app, &caller, |parameter| {
        parameter["component"] == *component
            && parameter["vhost"] == *vhost
            && parameter["name"] == *name
    });
    query.reply_one(&found.pop().ok_or_else(ApiError::not_found)?)
}

pub(super) async fn put(
    State(app): State<App>,
    Path((component, vhost, name)): Path<(String, String, String)>,
    caller: Caller,
    fields: Fields,
) -> ApiResult {
    allow(&app, &caller, &vhost).map_err(|error| error.or_missing("vhost_not_found"))?;
    fields.require(&["value"])?;
    if component == "policy" {
        return Err(ApiError::bad_request("policies may not be set using this method"));
    }
    let command = Command::PutParameter {
        vhost: vhost.into(),
        component: component.into(),
        name: name.into(),
        value: json::to_parameter(fields.0.get("value").unwrap_or(&Value::Null)),
    };
    let warning = shovels::no_effect_warning(&command);
    let response = app.put(&caller, command).await?;
    Ok(match warning {
        Some(warning) => with_warning(response, warning),
        None => response,
    })
}

pub(super) async fn delete(
    State(app): State<App>,
    Path((component, vhost, name)): Path<(String, String, String)>,
    caller: Caller,
) -> ApiResult {
    allow(&app, &caller, &vhost)?;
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

pub(super) fn all_globals(topology: &Topology) -> Vec<Value> {
    let given = topology.global_parameters();
    let mut all: Vec<Value> =
        given.map(|(name, value)| json!({"name": name, "value": json::parameter(value)})).collect();
    if topology.global_parameter(CLUSTER_TAGS).is_none() {
        all.insert(0, json!({"name": CLUSTER_TAGS, "value": []}));
    }
    all
}

pub(super) async fn globals(State(app): State<App>, caller: Caller, query: ListQuery) -> ApiResult {
    caller.require_policymaker()?;
    query.reply(app.read(all_globals))
}

pub(super) async fn global(
    State(app): State<App>,
    Path(name): Path<String>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    caller.require_policymaker()?;
    let all = app.read(all_globals);
    let found = all.into_iter().find(|parameter| parameter["name"] == *name);
    query.reply_one(&found.ok_or_else(ApiError::not_found)?)
}

pub(super) async fn put_global(
    State(app): State<App>,
    Path(name): Path<String>,
    caller: Caller,
    fields: Fields,
) -> ApiResult {
    caller.require_policymaker()?;
    fields.require(&["value"])?;
    let value = json::to_parameter(fields.0.get("value").unwrap_or(&Value::Null));
    app.put(&caller, Command::PutGlobalParameter { name: name.into(), value }).await
}

pub(super) async fn delete_global(
    State(app): State<App>,
    Path(name): Path<String>,
    caller: Caller,
) -> ApiResult {
    caller.require_policymaker()?;
    app.remove(&caller, Command::DeleteGlobalParameter { name: name.into() }).await
}
