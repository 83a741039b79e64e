//! Submits batches to the Raft leader, local or remote, and transfers leadership.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::error::{ClientWriteError, RaftError};
use openraft::{BasicNode, Raft, RaftMetrics};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::messages::{RaftRequest, RaftResponse};
use super::network::Network;
use super::quorum::reaches_majority;
use super::shared::Shared;
use super::types::Config;
use crate::consensus::encoding::Batch;
use crate::consensus::state::ApplyResult;
use crate::ids::NodeId;

/// How long to wait for a batch to commit before resending it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between attempts while no leader accepts the batch.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How often to log that a write is still waiting for a majority.
const WARN_INTERVAL: Duration = Duration::from_secs(5);

/// How often the target of a leadership transfer is asked to campaign, and when to give up.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_millis(300);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6);

/// How long the target may take to respond. A slow link is one reason for a transfer.
const TRANSFER_RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Why a batch is not known to be committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum WriteError {
    /// Raft has stopped on this node.
    #[error("{0}")]
    Fatal(String),
    /// A leader may have received the batch, so it may be applied now or later.
    #[error(
        "metadata change was not acknowledged and may still be applied; check the current state before retrying"
    )]
    Unknown,
    /// No leader received the batch, so it will never be applied.
    #[error(
        "no majority of the cluster's nodes is connected: the change was not applied; see `leveret cluster status`"
    )]
    NoLeader,
}

/// A client of the current Raft leader.
pub(super) struct LeaderClient {
    pub(super) raft: Raft<Config>,
    pub(super) network: Network,
    pub(super) me: u64,
}

impl LeaderClient {
    /// Commits a batch and waits until it is applied locally. The batch may be proposed several
    /// times, but is applied once.
    ///
    /// Once `is_withdrawn`, an empty batch with the same id is proposed instead. Only the first of
    /// the two to be committed is applied, so no results mean that the changes never will be.
    pub(super) async fn write(
        &self,
        shared: &Shared,
        batch: &Batch,
        mut results: oneshot::Receiver<Vec<ApplyResult>>,
        timeout: Option<Duration>,
        is_withdrawn: impl Fn() -> bool,
    ) -> Result<Vec<ApplyResult>, WriteError> {
        let mut submitted = false;
        let deadline = async {
            match timeout {
                Some(timeout) => sleep(timeout).await,
                None => std::future::pending().await,
            }
        };
        let mut deadline = std::pin::pin!(deadline);
        let mut warn_timer = tokio::time::interval(WARN_INTERVAL);
        // Skip the interval's immediate first tick.
        warn_timer.reset();
        loop {
            let empty = is_withdrawn().then(|| batch.emptied()).transpose();
            let empty = empty.map_err(|error| WriteError::Fatal(error.to_string()))?;
            let batch = empty.as_ref().unwrap_or(batch);
            let attempt = async {
                if !self.submit(shared, batch, &mut submitted).await? {
                    sleep(RETRY_DELAY).await;
                    return Ok(());
                }
                // The batch is committed; `results` completes when this node has applied it.
                sleep(COMMIT_TIMEOUT).await;
                Ok(())
            };
            tokio::select! {
                biased;
                applied = &mut results => return applied.map_err(|_| WriteError::Unknown),
                reason = shared.failure() => return Err(WriteError::Fatal(reason)),
                attempt = attempt => attempt.map_err(WriteError::Fatal)?,
                () = &mut deadline => {
                    return Err(if submitted { WriteError::Unknown } else { WriteError::NoLeader });
                }
                _ = warn_timer.tick() => {
                    if self.network.0.is_some() {
                        tracing::warn!("waiting for a majority of the cluster's nodes");
                    }
                }
            }
        }
    }

    /// Submits a batch to the leader, and returns whether the leader committed it. Sets `submitted`
    /// if any leader may have received it.
    async fn submit(
        &self,
        shared: &Shared,
        batch: &Batch,
        submitted: &mut bool,
    ) -> Result<bool, String> {
        let leader = self.raft.metrics().borrow().current_leader;
        match leader {
            None => Ok(false),
            Some(leader) if leader == self.me => {
                if !reaches_majority(&self.raft, &self.network) {
                    return Ok(false);
                }
                let _admitted = shared.level.admit(batch).await;
                *submitted = true;
                match self.raft.client_write(batch.clone()).await {
                    Ok(_) => Ok(true),
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Ok(false),
                    Err(error) => Err(error.to_string()),
                }
            }
            Some(leader) => {
                let before = std::mem::replace(submitted, true);
                let request = RaftRequest::Propose(batch.bytes().into());
                match self.network.request(leader, &request, COMMIT_TIMEOUT).await {
                    Ok(RaftResponse::Committed) => Ok(true),
                    Ok(RaftResponse::NotLeader) => {
                        *submitted = before;
                        Ok(false)
                    }
                    _ => Ok(false),
                }
            }
        }
    }

    /// Transfers leadership to `to`. openraft has no such operation, so the leader stops its
    /// heartbeats until the followers' leader leases expire, while the target campaigns.
    pub(super) async fn transfer_leadership(
        &self,
        shared: &Shared,
        to: u64,
        is_transferring: &AtomicBool,
    ) {
        let leader = self.raft.metrics().borrow().current_leader;
        if leader != Some(self.me) {
            if let Some(leader) = leader {
                // The caller observes the outcome in the Raft status.
                let _ = self
                    .network
                    .request(leader, &RaftRequest::TransferLeader(to), COMMIT_TIMEOUT)
                    .await;
            }
            return;
        }
        // Leases lapse during a transfer, so none begins for a node that does not respond.
        let ping = self.network.request(to, &RaftRequest::PING, TRANSFER_RESPONSE_TIMEOUT);
        if to == self.me || ping.await.is_err() {
            return;
        }
        let suspend = |suspend: bool| {
            is_transferring.store(suspend, Ordering::Release);
            self.raft.runtime_config().heartbeat(!suspend);
        };
        suspend(true);
        let mut metrics = self.raft.metrics();
        let transferred = async {
            // Let the target catch up first. Once it campaigns it accepts no more entries from this
            // node, and without the last entry it cannot win.
            sleep(TRANSFER_RETRY_INTERVAL).await;
            let _ = metrics.wait_for(|now| !is_behind(now, to)).await;
            shared.succession.set_successor(Some(NodeId(to)));
            while metrics.borrow_and_update().current_leader.is_none_or(|leader| leader == self.me)
            {
                let response = self
                    .network
                    .request(to, &RaftRequest::TimeoutNow, TRANSFER_RESPONSE_TIMEOUT)
                    .await;
                if response.is_err() {
                    return;
                }
                sleep(TRANSFER_RETRY_INTERVAL).await;
            }
        };
        // Whichever node leads afterwards, this one may send heartbeats and campaign again.
        let _ = tokio::time::timeout(TRANSFER_TIMEOUT, transferred).await;
        shared.succession.set_successor(None);
        suspend(false);
    }
}

/// Returns whether this node is the leader and `node` lacks some of its entries.
fn is_behind(metrics: &RaftMetrics<u64, BasicNode>, node: u64) -> bool {
    let matched = metrics.replication.as_ref().and_then(|nodes| nodes.get(&node));
    matched.is_some_and(|matched| matched.map(|last| last.index) < metrics.last_log_index)
}
