//! `/exchanges`. Declaring and deleting require the same permissions as over AMQP.

use super::{ApiResult, App, exchange_name, stats};
use crate::body::Fields;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::ListQuery;
use axum::extract::{Path, Query, State};
use leveret_engine::Permission;
use leveret_engine::auth::Resource;
use leveret_engine::command::{Command, ExchangeDeclare};
use leveret_engine::exchange::Exchange;
use leveret_engine::names::strip;
use leveret_engine::topology::Topology;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;

pub(super) fn to_json(exchange: &Exchange) -> Value {
    let mut value = json!({
        "name": &*exchange.name,
        "vhost": &*exchange.vhost,
        "type": exchange.kind.name(),
        "durable": exchange.durable,
        "auto_delete": exchange.auto_delete,
        "internal": exchange.internal,
        "arguments": json::table(&exchange.arguments),
        "user_who_performed_action": &*exchange.created_by,
    });
    if let Some(policy) = &exchange.policy {
        value["policy"] = json!(&*policy.name);
    }
    value
}

/// Returns the exchanges, with message statistics, of the vhosts that match `keep`.
fn select(app: &App, query: &ListQuery, keep: impl Fn(&Topology, &str) -> bool) -> Vec<Value> {
    let totals = app.registry.exchange_totals();
    let of = |exchange: &Exchange| (exchange.vhost.clone(), exchange.name.clone());
    let counted: HashMap<_, _> =
        totals.iter().map(|t| ((t.vhost.clone(), t.exchange.clone()), t)).collect();
    app.read(|topology| {
        let vhosts = topology.vhosts().filter(|vhost| keep(topology, vhost.name()));
        let exchanges = vhosts.flat_map(|vhost| vhost.exchanges());
        let shown = exchanges.map(|exchange| {
            let mut value = to_json(exchange);
            if let Some(totals) = counted.get(&of(exchange)) {
                stats::insert(&mut value, stats::of_exchange(app, totals, query));
            }
            value
        });
        shown.collect()
    })
}

pub(super) async fn list(State(app): State<App>, caller: Caller, query: ListQuery) -> ApiResult {
    query.reply(select(&app, &query, |topology, name| caller.can_list_objects(topology, name)))
}

pub(super) async fn list_in(
    State(app): State<App>,
    Path(vhost): Path<String>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    app.read_vhost(&caller, &vhost, |_| ())?;
    query.reply(select(&app, &query, |_, name| *name == *vhost))
}

/// Returns the exchange, or 404 if it does not exist or the caller may not see it.
pub(super) fn find(
    app: &App,
    caller: &Caller,
    vhost: &str,
    segment: &str,
) -> Result<Arc<Exchange>, ApiError> {
    let found = app.read_vhost(caller, vhost, |topology| {
        topology.vhost(vhost).and_then(|v| v.exchange(exchange_name(segment)).cloned())
    })?;
    found.ok_or_else(ApiError::not_found)
}

pub(super) async fn one(
    State(app): State<App>,
    Path((vhost, name)): Path<(String, String)>,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    let exchange = find(&app, &caller, &vhost, &name)?;
    let mut value = to_json(&exchange);
    let mut totals = app.registry.exchange_totals().into_iter();
    let totals = totals.find(|t| t.vhost == exchange.vhost && t.exchange == exchange.name);
    if let Some(totals) = totals {
        stats::insert(&mut value, stats::of_exchange(&app, &totals, &query));
    }
    for key in ["incoming", "outgoing"] {
        value[key] = json!([]);
    }
    query.reply_one(&value)
}

/// Parses an exchange declaration from a request body. `durable` is the default for that field.
pub(super) fn spec(
    vhost: &str,
    name: &str,
    fields: &Fields,
    durable: bool,
    user: &Arc<str>,
) -> Result<ExchangeDeclare, ApiError> {
    let flag = |key: &str, default| match fields.get(key) {
        None => Ok(default),
        Some(_) => fields.flag(key),
    };
    Ok(ExchangeDeclare {
        vhost: vhost.into(),
        name: strip(name).into(),
        kind: fields.text("type")?.unwrap_or("direct").into(),
        durable: flag("durable", durable)?,
        auto_delete: flag("auto_delete", false)?,
        internal: flag("internal", false)?,
        arguments: fields.arguments()?,
        user: user.clone(),
    })
}

pub(super) async fn put(
    State(app): State<App>,
    Path((vhost, name)): Path<(String, String)>,
    caller: Caller,
    fields: Fields,
) -> ApiResult {
    app.read(|topology| caller.check_target_vhost(topology, &vhost))?;
    fields.reject_null_arguments()?;
    // rabbitmq: the HTTP API uses the defaults of the AMQP method
    let declare = spec(&vhost, exchange_name(&name), &fields, false, caller.name())?;
    app.read(|topology| {
        topology
            .authorise_exchange_declare(caller.user(), &declare)
            .map(drop)
            .map_err(ApiError::from)
    })?;
    check_node(&app, &fields)?;
    app.put(&caller, Command::DeclareExchange(declare)).await
}

/// Fails if the body's `node` field names a node outside the cluster.
// rabbitmq: seen with 3.10 and 4.3
pub(super) fn check_node(app: &App, fields: &Fields) -> Result<(), ApiError> {
    match fields.text("node")? {
        Some(name) if !app.has_node(name) => {
            Err(ApiError::bad_request(format!("Node {name} is not a cluster member")))
        }
        _ => Ok(()),
    }
}

fn check(app: &App, caller: &Caller, vhost: &str, name: &str) -> Result<(), ApiError> {
    app.read(|topology| {
        caller.check_objects_visible(topology, vhost)?;
        let resource = Resource::Exchange(name);
        topology
            .check(caller.user(), vhost, Permission::Configure, resource)
            .map_err(ApiError::from)
    })
}

/// The query parameters of a conditional delete.
#[derive(Deserialize)]
pub(super) struct Conditions {
    #[serde(default, rename = "if-unused", deserialize_with = "is_true")]
    pub(super) if_unused: bool,
    #[serde(default, rename = "if-empty", deserialize_with = "is_true")]
    pub(super) if_empty: bool,
}

/// Treats every value other than `true` as false.
// rabbitmq: seen with 3.10 and 4.3
fn is_true<'de, D: Deserializer<'de>>(word: D) -> Result<bool, D::Error> {
    String::deserialize(word).map(|word| word == "true")
}

pub(super) async fn delete(
    State(app): State<App>,
    Path((vhost, name)): Path<(String, String)>,
    Query(only): Query<Conditions>,
    caller: Caller,
) -> ApiResult {
    let exchange = find(&app, &caller, &vhost, &name)?;
    check(&app, &caller, &vhost, &exchange.name)?;
    app.remove(
        &caller,
        Command::DeleteExchange {
            vhost: exchange.vhost.clone(),
            name: exchange.name.clone(),
            if_unused: only.if_unused,
        },
    )
    .await
}
