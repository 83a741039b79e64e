//! That a change is known wherever clients are served: its proposer is answered only then. A client that has declared a
//! queue may so use it at once by way of any node.
//!
//! A node without a lease serves nobody, and a lease is given only to a node that has applied what was agreed on when it
//! asked for it. So nobody is waited for any longer than a lease lasts.

use std::sync::Arc;
use std::time::Duration;

use leveret_engine::Timestamp;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::messages::{RaftRequest, RaftResponse};
use super::network::Network;
use super::proposals::Proposals;
use super::shared::Shared;
use crate::consensus::{ProposalCallback, TopologyOutcome};
use crate::ids::NodeId;
use crate::liveness::{LEASE_MS, LEASE_OVER_MS};

/// How long one question waits for its answer.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(LEASE_MS / 4);

/// How long to wait before a node that was not reached is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long an answer is held back at most.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(LEASE_OVER_MS);

/// Answers that are held back. They are given when this is dropped, also because the node ends.
pub(super) struct ApplyBarrier {
    proposals: Arc<Proposals>,
    shared: Arc<Shared>,
    answers: Vec<(TopologyOutcome, Timestamp, ProposalCallback)>,
}

impl ApplyBarrier {
    pub(super) fn new(
        proposals: &Arc<Proposals>,
        shared: &Arc<Shared>,
        answers: Vec<(TopologyOutcome, Timestamp, ProposalCallback)>,
    ) -> Self {
        Self { proposals: Arc::clone(proposals), shared: Arc::clone(shared), answers }
    }

    /// Gives the answers once all nodes have applied what is applied here.
    pub(super) fn release_when_applied(self, network: &Network, me: u64) {
        let others = self.shared.with_metadata(|metadata| {
            metadata.nodes().map(|(id, _)| id).filter(|id| id.0 != me).collect::<Vec<_>>()
        });
        let mut serving = others.unwrap_or_default();
        serving.retain(|node| self.shared.may_serve(*node, BARRIER_TIMEOUT));
        if serving.is_empty() || self.answers.is_empty() {
            return;
        }
        let (upto, mut known) = (self.shared.applied_upto(), JoinSet::new());
        for node in serving {
            known.spawn(wait_until_applied(network.clone(), Arc::clone(&self.shared), node, upto));
        }
        tokio::spawn(async move {
            // Whoever has not said so by then serves nobody.
            let _ = timeout(BARRIER_TIMEOUT, async { while known.join_next().await.is_some() {} })
                .await;
            drop(self);
        });
    }
}

impl Drop for ApplyBarrier {
    fn drop(&mut self) {
        let machine = self.shared.machine();
        for (settled, at, done) in self.answers.drain(..) {
            self.proposals.finish(machine.as_ref(), settled, at, done);
        }
    }
}

/// Returns when a node has applied the log up to an entry, or is fenced and has no lease any more.
async fn wait_until_applied(network: Network, shared: Arc<Shared>, node: NodeId, upto: u64) {
    while shared.may_serve(node, BARRIER_TIMEOUT) {
        let asked =
            network.request(node.0, &RaftRequest::AwaitApplied(upto), REQUEST_TIMEOUT).await;
        if matches!(asked, Ok(RaftResponse::Done)) {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}
