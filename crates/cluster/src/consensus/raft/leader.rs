//! The way to whoever leads the agreement: this node, or another one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::error::{ClientWriteError, RaftError};
use openraft::{BasicNode, Raft, RaftMetrics};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::messages::{RaftRequest, RaftResponse};
use super::network::Network;
use super::shared::Shared;
use super::types::Config;
use crate::consensus::encoding::Batch;
use crate::consensus::state::ApplyResult;

/// How long a leader may take to agree on a batch before it is sent again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait before the next try.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How often a person is told that there is still no majority, when something waits for as long as it takes.
const WARN_INTERVAL: Duration = Duration::from_secs(5);

/// How often a node that is to lead is asked to, and for how long.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_millis(300);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6);

/// Why nothing is known to have come of a batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum WriteError {
    /// Agreement is over on this node.
    #[error("{0}")]
    Fatal(String),
    /// It was given to somebody, and may be done, now or later.
    #[error(
        "the cluster does not answer whether the change is made: look before you make it again"
    )]
    Unknown,
    /// It was given to nobody.
    #[error(
        "no majority of the cluster's nodes is connected: nothing is changed; see `leveret cluster status`"
    )]
    NoLeader,
}

/// The way to who leads.
pub(super) struct LeaderClient {
    pub(super) raft: Raft<Config>,
    pub(super) network: Network,
    pub(super) me: u64,
}

impl LeaderClient {
    /// Has a batch agreed on and waits until it is applied here. It may be proposed several times, and is applied once.
    pub(super) async fn write(
        &self,
        shared: &Shared,
        batch: &Batch,
        mut told: oneshot::Receiver<Vec<ApplyResult>>,
        within: Option<Duration>,
    ) -> Result<Vec<ApplyResult>, WriteError> {
        let mut given = false;
        let deadline = async {
            match within {
                Some(within) => sleep(within).await,
                None => std::future::pending().await,
            }
        };
        let mut deadline = std::pin::pin!(deadline);
        let mut remind = tokio::time::interval(WARN_INTERVAL);
        // The first one comes at once.
        remind.reset();
        loop {
            let turn = async {
                if !self.submit(shared, batch, &mut given).await? {
                    sleep(RETRY_DELAY).await;
                    return Ok(());
                }
                // It is applied here as soon as this node hears of it.
                sleep(COMMIT_TIMEOUT).await;
                Ok(())
            };
            tokio::select! {
                biased;
                answers = &mut told => return answers.map_err(|_| WriteError::Unknown),
                reason = shared.failure() => return Err(WriteError::Fatal(reason)),
                turn = turn => turn.map_err(WriteError::Fatal)?,
                () = &mut deadline => {
                    return Err(if given { WriteError::Unknown } else { WriteError::NoLeader });
                }
                _ = remind.tick() => {
                    if self.network.0.is_some() {
                        tracing::warn!("waiting for a majority of the cluster's nodes");
                    }
                }
            }
        }
    }

    /// Gives a batch to who leads; whether that was somebody who has agreed on it. `given`: somebody may have it.
    async fn submit(
        &self,
        shared: &Shared,
        batch: &Batch,
        given: &mut bool,
    ) -> Result<bool, String> {
        let leader = self.raft.metrics().borrow().current_leader;
        match leader {
            None => Ok(false),
            Some(leader) if leader == self.me => {
                let _admitted = shared.level.admit(batch).await;
                *given = true;
                match self.raft.client_write(batch.clone()).await {
                    Ok(_) => Ok(true),
                    Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Ok(false),
                    Err(error) => Err(error.to_string()),
                }
            }
            Some(leader) => {
                let before = std::mem::replace(given, true);
                let request = RaftRequest::Propose(batch.bytes().into());
                match self.network.request(leader, &request, COMMIT_TIMEOUT).await {
                    Ok(RaftResponse::Committed) => Ok(true),
                    Ok(RaftResponse::NotLeader) => {
                        *given = before;
                        Ok(false)
                    }
                    _ => Ok(false),
                }
            }
        }
    }

    /// Lets another node lead. openraft has no way to say so: whoever leads is silent for as long as the others wait for
    /// it, and the other one asks for their votes meanwhile.
    pub(super) async fn transfer_leadership(&self, to: u64, is_transferring: &AtomicBool) {
        let leader = self.raft.metrics().borrow().current_leader;
        if leader != Some(self.me) {
            if let Some(leader) = leader {
                // It is seen in the status whether it is done.
                let _ = self
                    .network
                    .request(leader, &RaftRequest::TransferLeader(to), COMMIT_TIMEOUT)
                    .await;
            }
            return;
        }
        if to == self.me {
            return;
        }
        let silent = |silent: bool| {
            is_transferring.store(silent, Ordering::Release);
            self.raft.runtime_config().heartbeat(!silent);
            self.raft.runtime_config().elect(!silent);
        };
        silent(true);
        let mut metrics = self.raft.metrics();
        let led = async {
            // Once it asks for votes it takes no more entries from here, and without the last one it gets none.
            sleep(TRANSFER_RETRY_INTERVAL).await;
            let _ = metrics.wait_for(|now| !is_behind(now, to)).await;
            while metrics.borrow_and_update().current_leader.is_none_or(|leader| leader == self.me)
            {
                let asked = self
                    .network
                    .request(to, &RaftRequest::TimeoutNow, TRANSFER_RETRY_INTERVAL)
                    .await;
                if asked.is_err() {
                    return;
                }
                sleep(TRANSFER_RETRY_INTERVAL).await;
            }
        };
        // Whoever leads then, this node takes part again.
        let _ = tokio::time::timeout(TRANSFER_TIMEOUT, led).await;
        silent(false);
    }
}

/// Whether this node leads and has entries that another one has not.
fn is_behind(metrics: &RaftMetrics<u64, BasicNode>, node: u64) -> bool {
    let has = metrics.replication.as_ref().and_then(|nodes| nodes.get(&node));
    has.is_some_and(|has| has.map(|last| last.index) < metrics.last_log_index)
}
