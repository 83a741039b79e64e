//! `/policies` and `/operator-policies`, which differ in the user tag that they require.

use super::{ApiResult, App, Request};
use crate::body::Fields;
use crate::budget::policy_turn;
use crate::caller::Caller;
use crate::error::{ApiError, bad_pattern};
use crate::filter::{FILTERING, Filter};
use crate::json;
use crate::list::Rows;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use leveret_api as api;
use leveret_model::BrokerError;
use leveret_model::auth::Pattern;
use leveret_model::command::{ApplyTo, Command, PolicySpec};
use leveret_model::parameter::ParameterValue;
use leveret_model::policy::{Policy, PolicyOwner};
use leveret_model::topology::Vhost;
use serde_json::Value;
use std::sync::Arc;

/// The response header that warns when an accepted policy or parameter will not take full effect.
/// These responses have no body in RabbitMQ, so the warning needs a header.
pub const WARNING: HeaderName = HeaderName::from_static(api::WARNING_HEADER);

fn all(owner: PolicyOwner, vhost: &Vhost) -> Vec<Arc<Policy>> {
    match owner {
        PolicyOwner::Operator => vhost.operator_policies().cloned().collect(),
        PolicyOwner::User => vhost.policies().cloned().collect(),
    }
}

pub(super) fn to_api(policy: &Policy) -> api::Policy {
    api::Policy {
        vhost: Some(policy.vhost.to_string()),
        name: Some(policy.name.to_string()),
        pattern: policy.pattern.source().to_string(),
        apply_to: policy.apply_to.name().to_owned(),
        definition: json::definition(&policy.definition),
        priority: policy.priority,
    }
}

fn in_all_vhosts(app: &App, caller: &Caller, owner: PolicyOwner) -> Rows {
    app.read(|topology| {
        topology
            .vhosts()
            .filter(|vhost| caller.can_list_objects(topology, vhost.name()))
            .flat_map(|vhost| all(owner, vhost))
            .map(|policy| to_api(&policy))
            .collect()
    })
}

fn in_vhost(
    app: &App,
    caller: &Caller,
    vhost: &str,
    owner: PolicyOwner,
) -> Result<Vec<Arc<Policy>>, ApiError> {
    app.read_vhost(caller, vhost, |topology| {
        topology.vhost(vhost).map(|vhost| all(owner, vhost)).unwrap_or_default()
    })
}

fn find(request: &Request, owner: PolicyOwner) -> Result<api::Policy, ApiError> {
    let [vhost, name] = request.path();
    let found = in_vhost(&request.app, &request.caller, &vhost, owner)?;
    let found = found.iter().find(|policy| *policy.name == *name);
    found.map(|policy| to_api(policy)).ok_or_else(ApiError::not_found)
}

/// Parses a policy from a request body, and reports all validation errors together.
// rabbitmq: rabbit_policy, in this order
pub(super) fn spec(
    owner: PolicyOwner,
    (vhost, name): (&str, &str),
    fields: &Fields,
) -> Result<PolicySpec, ApiError> {
    fields.require(&["pattern", "definition"])?;
    let definition = definition(fields)?;
    let mut errors = Vec::new();
    if let Err(BrokerError::Validation(reason)) = owner.check(&definition) {
        errors.push(reason.to_string());
    }
    let apply_to = or_collect_error(apply_to(fields), &mut errors);
    let pattern = or_collect_error(pattern(fields), &mut errors);
    let priority = or_collect_error(priority(fields), &mut errors);
    if !errors.is_empty() {
        return Err(ApiError::validation(&errors.join("\n")));
    }
    Ok(PolicySpec {
        vhost: vhost.into(),
        name: name.into(),
        pattern: pattern.into(),
        apply_to,
        priority,
        definition,
    })
}

fn or_collect_error<T: Default>(read: Result<T, String>, errors: &mut Vec<String>) -> T {
    read.unwrap_or_else(|reason| {
        errors.push(reason);
        T::default()
    })
}

fn definition(fields: &Fields) -> Result<Vec<(Arc<str>, ParameterValue)>, ApiError> {
    let no_object = || ApiError::bad_request("definition is not an object");
    match fields.get("definition") {
        Some(Value::Object(definition)) => Ok(json::to_definition(definition)),
        // Some tools send the definition as a JSON string.
        Some(Value::String(text)) if text.trim_start().starts_with('{') => {
            let definition = Fields::parse(text.as_bytes()).map_err(|_| no_object())?;
            Ok(json::to_definition(&definition.0))
        }
        _ => Err(no_object()),
    }
}

fn apply_to(fields: &Fields) -> Result<ApplyTo, String> {
    let Some(given) = fields.get("apply-to") else { return Ok(ApplyTo::default()) };
    given.as_str().and_then(ApplyTo::parse).ok_or_else(|| {
        let word = given.as_str().map_or_else(|| given.to_string(), str::to_owned);
        format!(
            "apply-to '{word}' unrecognised; should be one of: 'queues', 'classic_queues',  \
             'quorum_queues', 'streams', 'exchanges', or 'all'"
        )
    })
}

fn pattern(fields: &Fields) -> Result<&str, String> {
    let pattern = match fields.get("pattern") {
        Some(Value::String(pattern)) => pattern,
        other => {
            let shown = other.unwrap_or(&Value::Null);
            return Err(format!("pattern should be a binary but was {shown}"));
        }
    };
    match Pattern::new(pattern) {
        Err(BrokerError::InvalidPattern { reason, at, .. }) => Err(bad_pattern(&reason, at)),
        _ => Ok(pattern),
    }
}

fn priority(fields: &Fields) -> Result<i64, String> {
    match fields.get("priority") {
        None => Ok(0),
        // rabbitmq: accepts any number; leveret truncates the fraction
        Some(Value::Number(number)) => {
            let whole = || number.as_f64().unwrap_or_default().trunc() as i64;
            Ok(number.as_i64().unwrap_or_else(whole))
        }
        Some(given) => given.as_str().and_then(|text| text.parse().ok()).ok_or_else(|| {
            format!("priority should be a number, actually was {}", json::term(given))
        }),
    }
}

pub(super) async fn list(request: Request) -> ApiResult {
    let Request { app, caller, query, .. } = request;
    query.reply(move |_| in_all_vhosts(&app, &caller, PolicyOwner::User)).await
}

pub(super) async fn operator_list(request: Request) -> ApiResult {
    let Request { app, caller, query, .. } = request;
    query.reply(move |_| in_all_vhosts(&app, &caller, PolicyOwner::Operator)).await
}

pub(super) async fn list_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let policies = in_vhost(&request.app, &request.caller, &vhost, PolicyOwner::User)?;
    request.query.reply(move |_| policies.iter().map(|policy| to_api(policy)).collect()).await
}

pub(super) async fn operator_list_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let policies = in_vhost(&request.app, &request.caller, &vhost, PolicyOwner::Operator)?;
    request.query.reply(move |_| policies.iter().map(|policy| to_api(policy)).collect()).await
}

pub(super) async fn one(request: Request) -> ApiResult {
    request.query.reply_one(&find(&request, PolicyOwner::User)?)
}

pub(super) async fn operator_one(request: Request) -> ApiResult {
    request.query.reply_one(&find(&request, PolicyOwner::Operator)?)
}

/// Sets a policy, with a warning if it names nodes outside the cluster.
async fn set(
    app: &App,
    caller: &Caller,
    spec: PolicySpec,
    command: fn(PolicySpec) -> Command,
) -> ApiResult {
    let _turn = policy_turn(&spec.vhost).await?;
    check_matching_cost(app, &spec).await?;
    let unknown = unknown_nodes(app, &spec);
    let name = Arc::clone(&spec.name);
    let vhost = Arc::clone(&spec.vhost);
    let response = app.put(caller, command(spec)).await?;
    if unknown.is_empty() {
        return Ok(response);
    }
    let unknown = unknown.join(", ");
    Ok(with_warning(
        response,
        &format!(
            "policy '{name}' in vhost '{vhost}' names nodes that are not in the cluster and get no replicas: {unknown}"
        ),
    ))
}

/// Fails if the pattern is too slow on the vhost's present names, including those that policies
/// of a higher priority cover at present.
async fn check_matching_cost(app: &App, spec: &PolicySpec) -> Result<(), ApiError> {
    let app = Arc::clone(app);
    let vhost = Arc::clone(&spec.vhost);
    let pattern = spec.pattern.to_string();
    let rehearse = move || {
        let filter = Filter::new(&[pattern])?;
        let names: Vec<Arc<str>> = app.read(|topology| {
            let Some(vhost) = topology.vhost(&vhost) else { return Vec::new() };
            let exchanges = vhost.exchanges().map(|exchange| &exchange.name);
            vhost.queues().map(|queue| &queue.name).chain(exchanges).cloned().collect()
        });
        for name in &names {
            filter.matches(name);
        }
        filter.check_budget()
    };
    FILTERING.run(rehearse).await
}

/// Adds a warning header to the response and logs the warning.
pub(super) fn with_warning(mut response: Response, warning: &str) -> Response {
    tracing::warn!("{warning}");
    if let Ok(warning) = HeaderValue::from_bytes(warning.as_bytes()) {
        response.headers_mut().insert(WARNING, warning);
    }
    response
}

/// Returns the nodes in the policy's `ha-params` that are not cluster members.
fn unknown_nodes(app: &App, spec: &PolicySpec) -> Vec<String> {
    let value = |key| {
        let mut own = spec.definition.iter().filter(|(name, _)| &**name == key);
        own.next().map(|(_, value)| value)
    };
    if value("ha-mode").and_then(ParameterValue::as_str) != Some("nodes") {
        return Vec::new();
    }
    let members = app.admin.members();
    let is_known = |name: &str| {
        name == app.admin.node_name() || members.iter().any(|member| *member.name == *name)
    };
    let wanted = value("ha-params").and_then(ParameterValue::as_list).unwrap_or_default();
    let wanted = wanted.iter().filter_map(ParameterValue::as_str);
    wanted.filter(|name| !is_known(name)).map(str::to_owned).collect()
}

pub(super) async fn put(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    app.read(|topology| caller.check_target_vhost(topology, &vhost))?;
    let fields = body.fields().await?;
    set(&app, &caller, spec(PolicyOwner::User, (&vhost, &name), &fields)?, Command::PutPolicy).await
}

pub(super) async fn operator_put(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    app.read(|topology| caller.check_target_vhost(topology, &vhost))?;
    let fields = body.fields().await?;
    set(
        &app,
        &caller,
        spec(PolicyOwner::Operator, (&vhost, &name), &fields)?,
        Command::PutOperatorPolicy,
    )
    .await
}

pub(super) async fn delete(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    let _turn = policy_turn(&vhost).await?;
    app.remove(caller, Command::DeletePolicy { vhost: vhost.into(), name: name.into() }).await
}

pub(super) async fn operator_delete(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, .. } = &request;
    app.check_vhost_access(caller, &vhost)?;
    let _turn = policy_turn(&vhost).await?;
    app.remove(caller, Command::DeleteOperatorPolicy { vhost: vhost.into(), name: name.into() })
        .await
}
