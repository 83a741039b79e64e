//! `/leveret/queues/V/Q/publishers` and `/leveret/exchanges/V/X/publishers`: ranks the publishers
//! of all nodes by their recent rate.

use super::{HIDDEN, exchange_target, missing_nodes, queue_target, source_to_api};
use crate::admin::Feature;
use crate::aggregate::RequestHead;
use crate::api::{ApiResult, App, Request, lookup, memory_budget, reply};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::sort;
use leveret_api::{MessageSource, PublisherParameters, TopPublisher, TopPublishers, read};
use leveret_model::view::traffic::{PublisherView, Target};
use std::collections::{BTreeMap, HashSet};

/// The number of publishers in a response, unless the query has `count`.
const COUNT_DEFAULT: usize = 20;

/// The most publishers in a response, and the number that each peer contributes.
const COUNT_MAX: usize = 1000;

/// The most connections, exchanges, hosts and nodes that one publisher lists.
const NAMES_MAX: usize = 10;

pub(in crate::api) async fn of_queue(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let query: PublisherParameters = request.parse_query()?;
    let Request { app, caller, head, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    reply_top(app, caller, head, &queue_target(&queue), &query).await
}

pub(in crate::api) async fn of_exchange(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let query: PublisherParameters = request.parse_query()?;
    let Request { app, caller, head, .. } = &request;
    let exchange = lookup::exchange(app, caller, &vhost, &name)?;
    reply_top(app, caller, head, &exchange_target(&exchange), &query).await
}

async fn reply_top(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
    target: &Target,
    query: &PublisherParameters,
) -> ApiResult {
    let by = query.by.as_deref().unwrap_or("name");
    if !["name", "user"].contains(&by) {
        return Err(ApiError::bad_request(format!("by must be name or user, not '{by}'")));
    }
    let mut peers =
        app.gather(caller, &head.with_query(format!("count={COUNT_MAX}&by={by}"))).await;
    let own = app.admin_for(Feature::Traffic)?.publishers(target, app.admin.now());
    let mut all: Vec<_> = own.into_iter().map(|it| to_api(app, caller, it)).collect();
    let waiting: HashSet<_> =
        memory_budget::waiting_details(app).into_iter().map(|details| details.name).collect();
    for publisher in &mut all {
        publisher.waits_for_memory =
            publisher.connections.iter().any(|name| waiting.contains(name));
    }
    for publisher in all.iter_mut().filter(|it| by == "user" && !it.source.user.is_empty()) {
        (publisher.source.kind, publisher.source.name) = ("user".to_owned(), String::new());
    }
    let mut omitted = 0;
    for part in peers.take_values().map(|it| read::<TopPublishers>(&it)) {
        all.extend(part.publishers);
        omitted += part.omitted;
    }
    let mut publishers = rank(all);
    let count = query.count.unwrap_or(COUNT_DEFAULT).min(COUNT_MAX);
    omitted += publishers.len().saturating_sub(count) as u64;
    publishers.truncate(count);
    let top = TopPublishers { publishers, omitted, missing_nodes: missing_nodes(&peers) };
    Ok(peers.mark_missing(reply(top)?))
}

fn to_api(app: &App, caller: &Caller, view: PublisherView) -> TopPublisher {
    let counted = TopPublisher {
        source: source_to_api(caller, &view.source),
        rate: view.rate,
        messages: view.n_messages,
        last_seen: view.last_seen.0,
        exchanges: view.exchanges.iter().map(ToString::to_string).collect(),
        ..TopPublisher::default()
    };
    if counted.source.kind == HIDDEN {
        return counted;
    }
    TopPublisher {
        channels: view.n_channels,
        open_connections: view.connections.len() as u64,
        connections: view.connections,
        peer_hosts: Vec::from_iter((!view.host.is_empty()).then(|| view.host.to_string())),
        nodes: vec![app.admin.node_name().to_owned()],
        ..counted
    }
}

/// Adds up the rows of each source, and orders them by rate and then by their last message.
fn rank(rows: Vec<TopPublisher>) -> Vec<TopPublisher> {
    let mut by_source = BTreeMap::<MessageSource, TopPublisher>::new();
    for row in rows {
        let sum = by_source.entry(row.source.clone()).or_default();
        sum.source = row.source;
        sum.rate += row.rate;
        sum.messages += row.messages;
        sum.last_seen = sum.last_seen.max(row.last_seen);
        sum.channels += row.channels;
        sum.open_connections += row.open_connections;
        sum.waits_for_memory |= row.waits_for_memory;
        add_names(&mut sum.connections, row.connections);
        add_names(&mut sum.exchanges, row.exchanges);
        add_names(&mut sum.peer_hosts, row.peer_hosts);
        add_names(&mut sum.nodes, row.nodes);
    }
    let mut ranked: Vec<_> = by_source.into_values().collect();
    sort::by(&mut ranked, |a, b| b.rate.total_cmp(&a.rate).then(b.last_seen.cmp(&a.last_seen)));
    ranked
}

fn add_names(names: &mut Vec<String>, more: Vec<String>) {
    names.extend(more);
    sort::by(names, Ord::cmp);
    names.dedup();
    names.truncate(NAMES_MAX);
}
