//! `/federation-links`: lists the links that RabbitMQ's plugin would run, one per upstream that a
//! policy assigns to an exchange or queue. leveret does not run federation, so every link has the
//! status `error`.

use super::shovels::FEDERATION_WARNING;
use super::{ApiResult, App};
use crate::caller::Caller;
use crate::filter::Filter;
use crate::list::{ListQuery, Rows};
use axum::extract::{Path, State};
use leveret_engine::parameter::ParameterValue;
use leveret_engine::policy::Policy;
use leveret_engine::topology::Vhost;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;

pub(super) async fn list(State(app): State<App>, caller: Caller, query: ListQuery) -> ApiResult {
    caller.require_monitoring()?;
    reply(app, caller, query, None).await
}

pub(super) async fn list_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    caller.require_monitoring()?;
    app.check_vhost_exists(&vhost)?;
    reply(app, caller, query, Some(vhost)).await
}

/// Lists the links of `vhost`, or of all vhosts.
// rabbitmq: rabbitmq_federation_management, seen with 4.3
async fn reply(app: App, caller: Caller, query: ListQuery, vhost: Option<String>) -> ApiResult {
    let rows = move |_: &ListQuery| {
        let found: Vec<Federated> = app.read(|topology| {
            let visible =
                topology.vhosts().filter(|vhost| caller.can_list_objects(topology, vhost.name()));
            let wanted = visible.filter(|one| vhost.as_ref().is_none_or(|it| **one.name() == **it));
            wanted.map(Federated::of).collect()
        });
        let mut rows = Rows::default();
        found.iter().for_each(|vhost| rows.append(vhost.links(app.node.name())));
        rows
    };
    query.reply(rows).await
}

/// The parts of a vhost that define its links. They are copied, so that patterns are matched
/// without the topology lock.
struct Federated {
    vhost: Arc<str>,
    /// The kind, the name and the policy of each queue and exchange that has a policy.
    targets: Vec<(&'static str, Arc<str>, Arc<Policy>)>,
    upstreams: Vec<(Arc<str>, ParameterValue)>,
    sets: HashMap<Arc<str>, ParameterValue>,
}

impl Federated {
    fn of(vhost: &Vhost) -> Self {
        let parameters = |wanted: &'static str| {
            let those = vhost.parameters().filter(move |(component, ..)| &***component == wanted);
            those.map(|(_, name, value)| (Arc::clone(name), value.clone()))
        };
        let exchanges = vhost.exchanges().map(|one| ("exchange", &one.name, &one.policy));
        let queues = vhost.queues().map(|one| ("queue", &one.name, &one.policy));
        let mut targets: Vec<_> = exchanges
            .chain(queues)
            .filter_map(|(kind, name, policy)| Some((kind, Arc::clone(name), policy.clone()?)))
            .collect();
        targets.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        Self {
            vhost: Arc::clone(vhost.name()),
            targets,
            upstreams: parameters("federation-upstream").collect(),
            sets: parameters("federation-upstream-set").collect(),
        }
    }

    fn links(&self, node: &str) -> Rows {
        let mut selected = HashMap::new();
        let mut rows = Rows::default();
        for (kind, name, policy) in &self.targets {
            let upstreams = selected.entry(&policy.name).or_insert_with(|| self.selected(policy));
            let links = upstreams.iter().map(|(upstream, value)| {
                let mut link = link(kind, name, (upstream, value));
                link["node"] = json!(node);
                link["vhost"] = json!(&*self.vhost);
                link
            });
            rows.append(links.collect());
        }
        rows
    }

    /// Returns the upstreams that a policy selects by name, by pattern or through a set.
    fn selected(&self, policy: &Policy) -> Vec<&(Arc<str>, ParameterValue)> {
        let text = |key| policy.get(key).and_then(ParameterValue::as_str);
        let select = |keep: &dyn Fn(&str) -> bool| {
            self.upstreams.iter().filter(|(name, _)| keep(name)).collect()
        };
        if let Some(name) = text("federation-upstream") {
            return select(&|upstream| upstream == name);
        }
        if let Some(pattern) = text("federation-upstream-pattern") {
            let filter = Filter::new(&[pattern.to_owned()]);
            return select(&|upstream| filter.as_ref().is_ok_and(|it| it.matches(upstream)));
        }
        let Some(set) = text("federation-upstream-set") else { return Vec::new() };
        let members = self.sets.get(set).and_then(ParameterValue::as_list).unwrap_or_default();
        select(&|upstream| {
            set == "all" || members.iter().any(|member| field(member, "upstream") == Some(upstream))
        })
    }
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
