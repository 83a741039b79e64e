//! `/federation-links`: lists the links that RabbitMQ's plugin would run, one per upstream that a
//! policy assigns to an exchange or queue. leveret does not run federation, so every link has the
//! status `error`.

use super::shovels::FEDERATION_WARNING;
use super::{ApiResult, App};
use crate::caller::Caller;
use crate::list::ListQuery;
use axum::extract::{Path, State};
use leveret_engine::auth::Pattern;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::policy::Policy;
use leveret_engine::topology::Vhost;
use serde_json::{Value, json};

pub(super) async fn list(State(app): State<App>, caller: Caller, query: ListQuery) -> ApiResult {
    caller.require_monitoring()?;
    reply(&app, &caller, &query, None)
}

pub(super) async fn list_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    caller.require_monitoring()?;
    app.check_vhost_exists(&vhost)?;
    reply(&app, &caller, &query, Some(&vhost))
}

/// Lists the links of `vhost`, or of all vhosts.
// rabbitmq: rabbitmq_federation_management, seen with 4.3
fn reply(app: &App, caller: &Caller, query: &ListQuery, vhost: Option<&str>) -> ApiResult {
    query.reply(app.read(|topology| {
        let visible =
            topology.vhosts().filter(|vhost| caller.can_list_objects(topology, vhost.name()));
        let wanted = visible.filter(|one| vhost.is_none_or(|vhost| **one.name() == *vhost));
        wanted.flat_map(|vhost| links(app, vhost)).collect::<Vec<Value>>()
    }))
}

fn links(app: &App, vhost: &Vhost) -> Vec<Value> {
    let exchanges = vhost.exchanges().map(|one| ("exchange", &*one.name, one.policy.as_deref()));
    let queues = vhost.queues().map(|one| ("queue", &*one.name, one.policy.as_deref()));
    let mut targets: Vec<_> = exchanges.chain(queues).collect();
    targets.sort_by_key(|(kind, name, _)| (*kind, *name));
    let mut links = Vec::new();
    for (kind, name, policy) in targets {
        let Some(policy) = policy else { continue };
        let upstreams = vhost.parameters().filter(|(component, upstream, _)| {
            &***component == "federation-upstream" && selects_upstream(policy, vhost, upstream)
        });
        links.extend(upstreams.map(|(_, upstream, value)| {
            let mut link = link(kind, name, (upstream, value));
            link["node"] = json!(app.node.name());
            link["vhost"] = json!(&**vhost.name());
            link
        }));
    }
    links
}

/// Returns whether a policy selects an upstream by name, by pattern or through a set.
fn selects_upstream(policy: &Policy, vhost: &Vhost, upstream: &str) -> bool {
    let text = |key| policy.get(key).and_then(ParameterValue::as_str);
    if let Some(name) = text("federation-upstream") {
        return name == upstream;
    }
    if let Some(pattern) = text("federation-upstream-pattern") {
        return Pattern::new(pattern).is_ok_and(|pattern| pattern.matches(upstream));
    }
    text("federation-upstream-set").is_some_and(|set| {
        let members = vhost.parameter("federation-upstream-set", set);
        let mut members = members.and_then(ParameterValue::as_list).into_iter().flatten();
        set == "all" || members.any(|member| field(member, "upstream") == Some(upstream))
    })
}

fn link(kind: &str, name: &str, (upstream, value): (&str, &ParameterValue)) -> Value {
    let mut link = json!({
        "type": kind,
        "upstream": upstream,
        "id": format!("{kind}-{name}-{upstream}"),
        "uri": address(value),
        "status": "error",
        "error": FEDERATION_WARNING,
    });
    link[kind] = json!(name);
    link[format!("upstream_{kind}")] = json!(field(value, kind).unwrap_or(name));
    if kind == "queue" {
        link["consumer_tag"] = json!(format!("federation-link-{upstream}"));
    }
    link
}

/// Returns the first URI of an upstream, without credentials.
fn address(upstream: &ParameterValue) -> String {
    let fields = upstream.as_object().unwrap_or_default();
    let uri = fields.iter().find(|(name, _)| &**name == "uri").map(|(_, uri)| uri);
    let first = uri.and_then(|uri| uri.as_list().map_or(Some(uri), <[_]>::first));
    let uri = first.and_then(ParameterValue::as_str).unwrap_or_default();
    match (uri.split_once("://"), uri.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, host))) => format!("{scheme}://{host}"),
        _ => uri.to_owned(),
    }
}

fn field<'a>(object: &'a ParameterValue, key: &str) -> Option<&'a str> {
    object.as_object()?.iter().find(|(name, _)| &**name == key)?.1.as_str()
}
