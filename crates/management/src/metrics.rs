//! The Prometheus endpoint, with RabbitMQ's metric names.
//!
//! Each node reports only its own values, so the sum over all nodes is the cluster total.
//!
//! `node`, `objects`, `flows`, `global`, `cluster` and `leveret` define the metrics and add them to
//! a [`Scrape`]. It wraps each family in a `collector` and encodes it with the `prometheus` crate.

mod cluster;
mod collector;
mod compat;
mod definition;
mod flows;
mod global;
mod leveret;
mod node;
mod objects;
mod scrape;

use crate::State;
use crate::memory::Memory;
use axum::Router;
use axum::extract::{self, Query};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use collector::Labels;
use leveret_engine::auth::Pattern;
use leveret_engine::{BrokerError, Timestamp};
use prometheus::TEXT_FORMAT;
use prometheus::process_collector::ProcessCollector;
use scrape::Scrape;
use std::sync::Arc;

pub(crate) fn router(state: Arc<State>, path: &str) -> Router {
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

type App = extract::State<Arc<State>>;

async fn aggregated(extract::State(state): App) -> impl IntoResponse {
    render(&state, &Selection::all("aggregated"))
}

/// Reports all metrics, with one series per queue, channel, exchange and connection.
async fn per_object(extract::State(state): App) -> impl IntoResponse {
    render(&state, &Selection::all("per-object"))
}

/// Reports per-object metrics of the groups named by `family` parameters, and no others.
async fn detailed(
    extract::State(state): App,
    Query(pairs): Query<Vec<(String, String)>>,
) -> Response {
    let all = |key: &str| {
        let those = pairs.iter().filter(|(name, _)| name == key);
        those.map(|(_, value)| value.clone()).collect::<Vec<_>>()
    };
    let queues: Result<Vec<_>, _> = all("queue").iter().map(|name| Pattern::new(name)).collect();
    match queues {
        Ok(queues) => {
            let (groups, vhosts) = (Some(all("family")), all("vhost"));
            render(&state, &Selection { endpoint: "detailed", groups, vhosts, queues })
                .into_response()
        }
        Err(error) => (StatusCode::BAD_REQUEST, pattern_error(&error)).into_response(),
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
async fn memory_breakdown(extract::State(state): App) -> impl IntoResponse {
    let mut scrape = Scrape::new("rabbitmq_");
    node::identity(&state, "memory-breakdown", &mut scrape);
    for (name, help, bytes) in Memory::of(&state).gauges() {
        scrape.gauge(name, help, bytes);
    }
    ([(CONTENT_TYPE, TEXT_FORMAT)], scrape.finish())
}

// rabbitmq: the response for an unknown registry
async fn unknown() -> impl IntoResponse {
    (StatusCode::NOT_FOUND, "Unknown Registry")
}

fn render(state: &State, selection: &Selection) -> impl IntoResponse + use<> {
    let totals = state.registry.totals();
    let mut scrape = Scrape::new(selection.prefix());
    node::identity(state, selection.endpoint, &mut scrape);
    node::collect(state, selection, &totals, &mut scrape);
    objects::collect(state, selection, &totals, &mut scrape);
    flows::collect(state, selection, &totals, &mut scrape);
    cluster::topology(state, selection, &mut scrape);
    if selection.groups.is_none() {
        scrape.add(&ProcessCollector::for_self());
        node::process(state, &totals, &mut scrape);
        global::collect(state, &totals, &mut scrape);
        leveret::collect(state, &totals, &mut scrape);
        cluster::collect(state, &mut scrape);
    }
    ([(CONTENT_TYPE, TEXT_FORMAT)], scrape.finish())
}

/// The endpoint being scraped, and the filters in its query.
struct Selection {
    endpoint: &'static str,
    /// The requested metric groups, by RabbitMQ's names. `None` selects all but the cluster-wide
    /// ones.
    groups: Option<Vec<String>>,
    /// The vhosts to include; empty means all.
    vhosts: Vec<String>,
    /// Patterns for the queue names to include; empty means all.
    queues: Vec<Pattern>,
}

impl Selection {
    fn all(endpoint: &'static str) -> Self {
        Self { endpoint, groups: None, vhosts: Vec::new(), queues: Vec::new() }
    }

    /// Returns the prefix of RabbitMQ's metric names on this endpoint.
    fn prefix(&self) -> &'static str {
        if self.endpoint == "detailed" { "rabbitmq_detailed_" } else { "rabbitmq_" }
    }

    fn has(&self, group: &str) -> bool {
        self.groups.as_ref().is_none_or(|all| all.iter().any(|one| one == group))
    }

    /// Returns whether a cluster-wide group is selected. These must be requested by name.
    fn has_cluster_group(&self, group: &str) -> bool {
        self.groups.is_some() && self.has(group)
    }

    fn includes_vhost(&self, vhost: &str) -> bool {
        self.vhosts.is_empty() || self.vhosts.iter().any(|one| one == vhost)
    }

    fn includes_queue(&self, name: &str) -> bool {
        self.queues.is_empty() || self.queues.iter().any(|pattern| pattern.matches(name))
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
