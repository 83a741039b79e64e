//! The released [`State`] with its functions, and the names of release 0.1.0. The product uses
//! none of them.

mod adapter;
#[cfg(test)]
mod tests;

use crate::history::SAMPLE_INTERVAL;
use crate::samples::Round;
use crate::{Management, PasswordHasher, Samples, dry_run_definitions};
use axum::Router;
use leveret_model::Timestamp;
use leveret_model::topology::Topology;
use leveret_model::view::{Cluster, NodeView, Proposer, Registry};
use std::sync::Arc;
use std::time::Duration;

/// The former name of [`PasswordHasher`].
#[deprecated(note = "renamed to `PasswordHasher`")]
pub type Hashing = PasswordHasher;

/// The former name of [`SAMPLE_INTERVAL`].
#[deprecated(note = "renamed to `SAMPLE_INTERVAL`")]
pub const ROUND_EVERY: Duration = SAMPLE_INTERVAL;

/// The former name of [`dry_run_definitions`].
///
/// # Errors
/// See [`dry_run_definitions`].
#[deprecated(note = "renamed to `dry_run_definitions`")]
pub fn rehearse_definitions(topology: Topology, document: &[u8]) -> Result<Topology, String> {
    dry_run_definitions(topology, document)
}

/// The broker interfaces and settings that handlers use.
#[derive(Clone)]
pub struct State {
    /// Read access to the topology, queues and connections.
    pub registry: Arc<dyn Registry>,
    /// Information about this node's process.
    pub node: Arc<dyn NodeView>,
    /// Write access to the broker.
    pub propose: Arc<dyn Proposer>,
    /// Access to cluster membership and peers.
    pub cluster: Arc<dyn Cluster>,
    /// Recent counter samples. The server adds one every [`SAMPLE_INTERVAL`].
    pub samples: Arc<Samples>,
    /// Maximum size of a request body in bytes. Definitions files are the largest bodies.
    pub body_bytes_max: usize,
    /// The hasher for new passwords.
    pub hashing: PasswordHasher,
}

fn adapt(state: State) -> Management {
    let State { registry, node, propose, cluster, samples, body_bytes_max, hashing } = state;
    Management {
        admin: Arc::new(adapter::Adapter { registry, node, propose, cluster }),
        samples,
        body_bytes_max,
        hashing,
    }
}

/// Builds the router for the HTTP API under `/api` and for the web UI.
pub fn router(state: State) -> Router {
    adapt(state).router()
}

/// Builds the router for the Prometheus endpoint at `path`, usually `/metrics`. As in RabbitMQ, it
/// needs no authentication.
pub fn metrics_router(state: State, path: &str) -> Router {
    adapt(state).metrics_router(path)
}

/// Makes a router require a user with the `monitoring` or `administrator` tag.
pub fn for_monitors_only(router: Router, state: State) -> Router {
    adapt(state).for_monitors_only(router)
}

/// Imports a definitions document in RabbitMQ's export format. Existing queues and exchanges are
/// not modified.
///
/// # Errors
/// Returns a human-readable description of the problem.
pub async fn import_definitions(state: &State, document: &[u8]) -> Result<(), String> {
    adapt(state.clone()).import_definitions(document).await
}

impl Samples {
    /// Samples every object once. Locks each queue briefly, so call it on a thread that may block.
    pub fn take(&self, registry: &dyn Registry, node: &dyn NodeView, now: Timestamp) {
        let store = node.store().unwrap_or_default();
        let mut round = Round::new(node.name(), &registry.totals(), &node.resources(), &store);
        registry.with_topology(&mut |topology| round.list_queues(topology));
        round.add_queues(&registry.vhost_totals(), |id| registry.queue_figures(id));
        round.add_connections(&registry.connections());
        round.add_channels(&registry.channels());
        round.add_exchanges(registry.exchange_totals());
        self.add(round, now);
    }
}
