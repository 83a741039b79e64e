//! `/exchanges`. Declaring and deleting require the same permissions as over AMQP.

use super::{ApiResult, App, Request, exchange_name, lookup, stats};
use crate::aggregate::{PeerResults, RequestHead};
use crate::body::Fields;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::list::{Key, ListQuery, PeerStats, Rows};
use leveret_api::{self as api, DeleteParameters};
use leveret_model::Permission;
use leveret_model::auth::Resource;
use leveret_model::command::{Command, ExchangeDeclare};
use leveret_model::exchange::Exchange;
use leveret_model::names::strip;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// Returns the fields that declare an exchange, as a definitions file has them.
pub(super) fn definition(exchange: &Exchange) -> api::ExchangeDefinition {
    let declare = exchange.declaration();
    api::ExchangeDefinition {
        name: exchange.name.to_string(),
        vhost: Some(exchange.vhost.to_string()),
        kind: declare.kind.to_string(),
        durable: exchange.durable,
        auto_delete: exchange.auto_delete,
        internal: exchange.internal,
        arguments: json::table(&declare.arguments),
    }
}

fn to_api(exchange: &Exchange, message_stats: Option<api::MessageStats>) -> api::Exchange {
    api::Exchange {
        definition: definition(exchange),
        user_who_performed_action: exchange.created_by.to_string(),
        policy: exchange.policy.as_ref().map(|policy| policy.name.to_string()),
        message_stats,
        ..api::Exchange::default()
    }
}

/// Adds the peers' statistics, which may have counters that this release lacks.
fn merged(exchange: &api::Exchange, others: &PeerStats) -> Value {
    let mut value = api::to_json(exchange);
    others.merge_into(&mut value, &MERGED_FIELDS);
    value
}

/// The exchange fields that are merged across all nodes.
const MERGED_FIELDS: [&str; 1] = ["message_stats"];

/// Collects the peers' message statistics and flows of the requested exchanges.
async fn gather(app: &App, caller: &Caller, head: &RequestHead, query: &ListQuery) -> PeerResults {
    let query =
        format!("columns=vhost,name,message_stats,incoming,outgoing&{}", query.unshaped_query());
    app.gather(caller, &head.with_query(query)).await
}

/// Lists the exchanges of `vhost`, or of all vhosts that the caller may see. A peer gets only those
/// with statistics.
async fn reply_list(request: Request, vhost: Option<String>) -> ApiResult {
    let Request { app, caller, head, query, .. } = request;
    let mut peers = gather(&app, &caller, &head, &query).await;
    let parts = std::mem::take(&mut peers.parts);
    let rows = move |query: &ListQuery| {
        let key = |exchange: &Arc<Exchange>| Key::new(&exchange.vhost, exchange.name.clone());
        let totals = app.admin.exchange_totals().into_iter();
        let counted: HashMap<_, _> =
            totals.map(|it| (Key::new(&it.vhost, it.exchange.clone()), it)).collect();
        let mut exchanges: Vec<Arc<Exchange>> = app.read(|topology| {
            let vhosts = topology.vhosts().filter(|one| match &vhost {
                Some(vhost) => **one.name() == **vhost,
                None => caller.can_list_objects(topology, one.name()),
            });
            vhosts.flat_map(|vhost| vhost.exchanges()).cloned().collect()
        });
        exchanges.retain(|exchange| !head.local_only || counted.contains_key(&key(exchange)));
        let query = query.clone();
        let others = PeerStats::new(&parts);
        Rows::lazy(exchanges, key, move |exchange| {
            let own =
                counted.get(&key(exchange)).and_then(|it| stats::of_exchange(&app, it, &query));
            merged(&to_api(exchange, own), &others)
        })
    };
    query.reply_with(peers, rows).await
}

pub(super) async fn list(request: Request) -> ApiResult {
    reply_list(request, None).await
}

pub(super) async fn list_in(request: Request) -> ApiResult {
    let [vhost] = request.path();
    request.app.check_vhost_access(&request.caller, &vhost)?;
    reply_list(request, Some(vhost)).await
}

pub(super) async fn one(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, query, .. } = &request;
    let exchange = lookup::exchange(app, caller, &vhost, &name)?;
    let peers = gather(app, caller, head, query).await;
    let mut totals = app.admin.exchange_totals().into_iter();
    let totals = totals.find(|t| t.vhost == exchange.vhost && t.exchange == exchange.name);
    let mut shown = to_api(&exchange, totals.and_then(|it| stats::of_exchange(app, &it, query)));
    if query.selects("incoming") || query.selects("outgoing") {
        let (incoming, outgoing) =
            super::traffic::flows::of_exchange(app, caller, &exchange, &peers);
        (shown.incoming, shown.outgoing) = (Some(incoming), Some(outgoing));
    }
    let value = merged(&shown, &PeerStats::new(&peers.parts));
    Ok(peers.mark_missing(query.reply_one(&value)?))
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

pub(super) async fn put(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    app.read(|topology| caller.check_target_vhost(topology, &vhost))?;
    let permitted = || check(&app, &caller, &vhost, &strip(exchange_name(&name)));
    caller.authorize(permitted).await?;
    let fields = body.fields().await?;
    fields.reject_null_arguments()?;
    // rabbitmq: the HTTP API uses the defaults of the AMQP method
    let declare = spec(&vhost, exchange_name(&name), &fields, false, caller.name())?;
    let user = caller.user();
    caller.authorize(|| app.read(|it| it.authorise_exchange_declare(user, &declare))).await?;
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

pub(super) async fn delete(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let only: DeleteParameters = request.parse_query()?;
    let Request { app, caller, .. } = &request;
    let exchange = lookup::exchange(app, caller, &vhost, &name)?;
    caller.authorize(|| check(app, caller, &vhost, &exchange.name)).await?;
    app.remove(
        caller,
        Command::DeleteExchange {
            vhost: exchange.vhost.clone(),
            name: exchange.name.clone(),
            if_unused: only.if_unused,
        },
    )
    .await
}
