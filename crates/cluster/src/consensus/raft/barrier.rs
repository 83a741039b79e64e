//! Delays the result of a topology change until every node that serves clients has applied it. A
//! client that declares a queue can then use it at once through any node.
//!
//! The wait is bounded by one lease period. A node without a lease serves no clients, and a lease
//! is renewed only after the node has applied everything that was committed when it asked.

use std::sync::Arc;
use std::time::Duration;

use leveret_model::Timestamp;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::messages::{RaftRequest, RaftResponse};
use super::network::Network;
use super::proposals::Proposals;
use super::shared::Shared;
use crate::consensus::{ProposalCallback, TopologyOutcome};
use crate::ids::NodeId;
use crate::liveness::{HEARTBEAT_MS, LEASE_AFTER_FENCE_MS, LEASE_OVER_MS};

/// The delay before a failed request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The longest time that results are delayed.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(LEASE_OVER_MS);

/// Delayed proposal results. They are delivered when this value is dropped, including at shutdown.
pub(super) struct ApplyBarrier {
    proposals: Arc<Proposals>,
    shared: Arc<Shared>,
    results: Vec<(TopologyOutcome, Timestamp, ProposalCallback)>,
}

impl ApplyBarrier {
    pub(super) fn new(
        proposals: &Arc<Proposals>,
        shared: &Arc<Shared>,
        results: Vec<(TopologyOutcome, Timestamp, ProposalCallback)>,
    ) -> Self {
        Self { proposals: Arc::clone(proposals), shared: Arc::clone(shared), results }
    }

    /// Delivers the results once all serving nodes have applied the log as far as this node has.
    pub(super) fn release_when_applied(self, network: &Network, me: u64) {
        let mut serving = self.shared.serving_nodes(BARRIER_TIMEOUT);
        serving.remove(&NodeId(me));
        if serving.is_empty() || self.results.is_empty() {
            return;
        }
        let upto = self.shared.applied_upto();
        let mut waits = JoinSet::new();
        for node in serving {
            waits.spawn(wait_until_applied(network.clone(), Arc::clone(&self.shared), node, upto));
        }
        tokio::spawn(async move {
            // A node that has not responded by then has no lease.
            let _ = timeout(BARRIER_TIMEOUT, async { while waits.join_next().await.is_some() {} })
                .await;
            drop(self);
        });
    }
}

impl Drop for ApplyBarrier {
    fn drop(&mut self) {
        let machine = self.shared.machine();
        for (outcome, at, done) in self.results.drain(..) {
            self.proposals.finish(machine.as_ref(), outcome, at, done);
        }
    }
}

/// Waits until the lease from before the fencing of `node` is over. Returns `false` if it is live.
pub(super) async fn await_lease_end(shared: &Shared, node: NodeId) -> bool {
    let is_live = || shared.with_metadata(|it| it.is_live(node)) == Some(true);
    if is_live() {
        // The fence may be committed, but not applied here yet.
        sleep(Duration::from_millis(HEARTBEAT_MS)).await;
    }
    while shared.may_serve(node, Duration::from_millis(LEASE_AFTER_FENCE_MS)) {
        if is_live() {
            return false;
        }
        sleep(RETRY_DELAY).await;
    }
    true
}

/// Waits until `node` has applied the log up to `upto`, or is fenced and its lease has expired.
async fn wait_until_applied(network: Network, shared: Arc<Shared>, node: NodeId, upto: u64) {
    while shared.may_serve(node, BARRIER_TIMEOUT) {
        let response =
            network.request(node.0, &RaftRequest::AwaitApplied(upto), BARRIER_TIMEOUT).await;
        if matches!(response, Ok(RaftResponse::Done)) {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}
