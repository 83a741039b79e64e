//! The Prometheus endpoint, with RabbitMQ's metric names.
//!
//! Each node reports only its own values, so the sum over all nodes is the cluster total.
//!
//! `node`, `queues`, `objects`, `flows`, `global`, `cluster`, `replication`, `links` and `leveret`
//! define the metrics and add them to a [`Scrape`]. It wraps each family in a `collector` and
//! encodes it with the `prometheus` crate.

mod backlog;
mod cluster;
mod collector;
mod columns;
mod compat;
mod definition;
mod encoding;
mod flows;
mod global;
mod leveret;
mod links;
mod memory_budget;
mod mqtt;
mod node;
mod objects;
mod queues;
mod replication;
mod response;
mod scrape;
mod streams;

use crate::budget::Workers;
use crate::error::ApiError;
use crate::filter::Filter;
use crate::memory::Memory;
use crate::state::Management;
use axum::body::Body;
use axum::extract::{self, Query};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use collector::Labels;
use encoding::Encoding;
use leveret_model::{BrokerError, Timestamp};
use prometheus::TEXT_FORMAT;
use prometheus::process_collector::ProcessCollector;
use response::ResponseWriter;
use scrape::Scrape;
use std::collections::HashSet;
use std::sync::Arc;

pub(crate) fn router(state: Arc<Management>, path: &str) -> Router {
    let path = path.trim_end_matches('/');
    let whole = if path.is_empty() { "/" } else { path };
    Router::new()
        .route(whole, get(aggregated))
        .route(&format!("{path}/per-object"), get(per_object))
        .route(&format!("{path}/detailed"), get(detailed))
        .route(&format!("{path}/memory-breakdown"), get(memory_breakdown))
        .route(&format!("{path}/{{registry}}"), get(unknown))
        .with_state(state)
}

type App = extract::State<Arc<Management>>;

/// The threads for aggregated scrapes. Each kind of scrape has its own, so that expensive requests
/// do not delay routine monitoring.
static AGGREGATING: Workers = Workers::new(2);

/// The threads for per-object scrapes without patterns.
static DETAILING: Workers = Workers::new(2);

/// The thread for scrapes with patterns.
static MATCHING: Workers = Workers::new(1);

/// A request extension that makes the main path report each object.
#[derive(Clone, Copy)]
pub(crate) struct PerObject;

async fn aggregated(app: App, each: Option<Extension<PerObject>>, encoding: Encoding) -> Response {
    if each.is_some() {
        return per_object(app, encoding).await;
    }
    let text =
        move || Ok(whole(encoding, |sink| render(&app, &Selection::all("aggregated"), sink)));
    respond(AGGREGATING.run(text).await, encoding)
}

/// Reports all metrics, with one series per queue, channel, exchange and connection.
async fn per_object(extract::State(state): App, encoding: Encoding) -> Response {
    let body = response::stream(&DETAILING, encoding, move |writer| {
        render_to(&state, &Selection::all("per-object"), writer)
    });
    respond(body.await, encoding)
}

/// Reports per-object metrics of the groups named by `family` parameters, and no others.
async fn detailed(
    extract::State(state): App,
    Query(pairs): Query<Vec<(String, String)>>,
    encoding: Encoding,
) -> Response {
    let values = |key: &'static str| {
        pairs.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.clone())
    };
    let groups = Some(values("family").collect());
    let vhosts = values("vhost").collect();
    let patterns: Vec<String> = values("queue").collect();
    drop(pairs);
    let workers = if patterns.is_empty() { &DETAILING } else { &MATCHING };
    let body = response::stream(workers, encoding, move |writer| {
        let queues =
            Filter::new(&patterns).map_err(|error| ApiError::bad_request(pattern_error(&error)))?;
        let selection = Selection { endpoint: "detailed", groups, vhosts, queues };
        render_to(&state, &selection, writer)
    });
    respond(body.await, encoding)
}

/// Returns a body that is small enough to be written before it is sent.
fn whole(encoding: Encoding, render: impl FnOnce(&mut dyn FnMut(&str))) -> Body {
    let mut encoder = encoding.encoder();
    render(&mut |text| _ = encoder.write(text));
    encoder.finish().into()
}

fn render_to(
    state: &Management,
    selection: &Selection,
    writer: &mut ResponseWriter,
) -> Result<(), ApiError> {
    let mut result = Ok(());
    render(state, selection, &mut |text| {
        if result.is_ok() {
            result = selection.queues.check_budget().and_then(|()| writer.write(text));
        }
    });
    result.and_then(|()| selection.queues.check_budget())
}

/// Returns the metrics, or an error as plain text.
fn respond(text: Result<Body, ApiError>, encoding: Encoding) -> Response {
    match text {
        Ok(text) => ([(CONTENT_TYPE, TEXT_FORMAT)], encoding.headers(), text).into_response(),
        Err(error) => (error.status(), error.reason()).into_response(),
    }
}

// rabbitmq: the error text for an invalid `queue` pattern
fn pattern_error(error: &BrokerError) -> String {
    match error {
        BrokerError::InvalidPattern { reason, at, .. } => {
            format!("Invalid 'queue' regex at position {at}: {reason}")
        }
        other => other.to_string(),
    }
}

/// Reports memory use by category.
async fn memory_breakdown(extract::State(state): App, encoding: Encoding) -> Response {
    let body = whole(encoding, |sink| {
        let mut scrape = Scrape::new("rabbitmq_", sink);
        node::identity(&state, "memory-breakdown", &mut scrape);
        for (name, help, bytes) in Memory::of(&state).gauges() {
            scrape.gauge(name, help, bytes);
        }
    });
    respond(Ok(body), encoding)
}

// rabbitmq: the response for an unknown registry
async fn unknown() -> impl IntoResponse {
    (StatusCode::NOT_FOUND, "Unknown Registry")
}

fn render(state: &Management, selection: &Selection, sink: &mut dyn FnMut(&str)) {
    let totals = state.admin.totals();
    let mut scrape = Scrape::new(selection.prefix(), sink);
    node::identity(state, selection.endpoint, &mut scrape);
    node::collect(state, selection, &totals, &mut scrape);
    queues::collect(state, selection, &totals, &mut scrape);
    objects::collect(state, selection, &totals, &mut scrape);
    flows::collect(state, selection, &totals, &mut scrape);
    replication::collect(state, selection, &mut scrape);
    links::collect(state, selection, &mut scrape);
    streams::collect(state, selection, &mut scrape);
    cluster::topology(state, selection, &mut scrape);
    if selection.groups.is_none() {
        scrape.add(&ProcessCollector::for_self());
        node::process(state, &totals, &mut scrape);
        global::collect(state, &totals, &mut scrape);
        leveret::collect(state, &totals, &mut scrape);
        memory_budget::collect(state, &mut scrape);
        cluster::collect(state, &mut scrape);
        mqtt::collect(state, &mut scrape);
    }
}

/// The endpoint being scraped, and the filters in its query.
struct Selection {
    endpoint: &'static str,
    /// The requested metric groups, by RabbitMQ's names. `None` selects all but the cluster-wide
    /// ones.
    groups: Option<HashSet<String>>,
    /// The vhosts to include; empty means all.
    vhosts: HashSet<String>,
    /// The queue names to include.
    queues: Filter,
}

impl Selection {
    fn all(endpoint: &'static str) -> Self {
        Self { endpoint, groups: None, vhosts: HashSet::new(), queues: Filter::default() }
    }

    /// Returns the prefix of RabbitMQ's metric names on this endpoint.
    fn prefix(&self) -> &'static str {
        if self.endpoint == "detailed" { "rabbitmq_detailed_" } else { "rabbitmq_" }
    }

    fn has(&self, group: &str) -> bool {
        self.groups.as_ref().is_none_or(|all| all.contains(group))
    }

    /// Returns whether a cluster-wide group is selected. These must be requested by name.
    fn has_cluster_group(&self, group: &str) -> bool {
        self.groups.is_some() && self.has(group)
    }

    fn includes_vhost(&self, vhost: &str) -> bool {
        self.vhosts.is_empty() || self.vhosts.contains(vhost)
    }

    fn includes_queue(&self, name: &str) -> bool {
        self.queues.matches(name)
    }

    /// Returns whether objects are reported individually rather than summed.
    fn is_per_object(&self) -> bool {
        self.endpoint != "aggregated"
    }

    /// Returns the labels of each object, or `None` on the aggregated endpoint.
    fn labels<T>(&self, objects: &[T], label: impl Fn(&T) -> Labels) -> Option<Vec<Labels>> {
        self.is_per_object().then(|| objects.iter().map(label).collect())
    }

    /// Returns the counters of each object. The aggregated endpoint gets the node-wide `all`
    /// instead of their sum, which would decrease when an object is deleted.
    fn counted<T, C>(&self, all: C, objects: &[T], count: impl Fn(&T) -> C) -> Vec<C> {
        if self.is_per_object() { objects.iter().map(count).collect() } else { vec![all] }
    }
}

/// The age of the oldest ready message. RabbitMQ has no such metric.
const OLDEST_MESSAGE_AGE: &str = "leveret_queue_oldest_message_age_seconds";

/// Returns the whole seconds elapsed since `since`, or 0 for `None`.
fn age_seconds(since: Option<Timestamp>, now: Timestamp) -> u64 {
    since.map_or(0, |since| now.since(since) / 1000)
}
