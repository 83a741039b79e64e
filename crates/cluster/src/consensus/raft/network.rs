//! openraft's network layer, on the [`Transport`]. A standalone broker has no transport.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend, Snapshot};

use super::messages::{self, RaftRequest, RaftResponse};
use super::types::{Config, RaftDataError, Vote};
use crate::ids::NodeId;
use crate::transport::{CallError, Transport};

/// The timeout for sending and installing a snapshot.
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends Raft requests to peers.
#[derive(Clone)]
pub(super) struct Network(pub(super) Option<Arc<Transport>>);

/// Why a request got no usable response.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("cannot reach node {0}: this broker is standalone")]
    Standalone(u64),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Bytes(#[from] RaftDataError),
    #[error("node {0} refused the request: {1}")]
    Refused(u64, String),
    #[error("node {0} has lost Raft entries that it had acknowledged")]
    LogRolledBack(u64),
}

/// The Raft client for one peer.
pub(super) struct PeerClient {
    network: Network,
    to: u64,
    matched: MatchIndex,
    /// Whether the peer's log rollback has been logged.
    rollback_logged: bool,
}

/// The highest index that a peer has acknowledged. It detects a log rollback before openraft does,
/// because openraft treats one as its own bug and shuts down.
#[derive(Debug, Default)]
pub(super) struct MatchIndex(Option<u64>);

/// The indexes of an `AppendEntries` request: the previous entry and the last entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendRange {
    after: Option<u64>,
    last: Option<u64>,
}

impl AppendRange {
    pub(super) fn of(request: &AppendEntriesRequest<Config>) -> Self {
        let after = request.prev_log_id.map(|log| log.index);
        let last = request.entries.last().map(|entry| entry.log_id.index);
        Self { after, last: last.or(after) }
    }
}

impl MatchIndex {
    /// Records a response. Returns whether the peer has lost entries that it had acknowledged.
    pub(super) fn detect_rollback(
        &mut self,
        sent: AppendRange,
        response: &AppendEntriesResponse<u64>,
    ) -> bool {
        match response {
            AppendEntriesResponse::Success => self.0 = self.0.max(sent.last),
            AppendEntriesResponse::Conflict => return sent.after.is_some() && sent.after <= self.0,
            AppendEntriesResponse::PartialSuccess(_) | AppendEntriesResponse::HigherVote(_) => {}
        }
        false
    }
}

impl Network {
    /// Sends a request and waits for the response.
    pub(super) async fn request(
        &self,
        to: u64,
        request: &RaftRequest,
        timeout: Duration,
    ) -> Result<RaftResponse, RequestError> {
        let transport = self.0.as_ref().ok_or(RequestError::Standalone(to))?;
        let frame = transport.call(NodeId(to), messages::frame(request)?, timeout).await?;
        match messages::read(&frame)? {
            Some(RaftResponse::Refused(reason)) => Err(RequestError::Refused(to, reason)),
            Some(response) => Ok(response),
            None => Err(RequestError::Refused(to, "unexpected response".into())),
        }
    }
}

impl RaftNetworkFactory<Config> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        if let Some(transport) = &self.0 {
            transport.add_peer(NodeId(target), &node.addr);
        }
        PeerClient {
            network: self.clone(),
            to: target,
            matched: MatchIndex::default(),
            rollback_logged: false,
        }
    }
}

impl PeerClient {
    async fn request<T>(
        &self,
        request: Result<RaftRequest, RaftDataError>,
        timeout: Duration,
        read: impl FnOnce(RaftResponse) -> Option<T>,
    ) -> Result<T, Unreachable> {
        let call = async { self.network.request(self.to, &request?, timeout).await };
        let response = call.await.map_err(|error| Unreachable::new(&error))?;
        let unexpected = || RequestError::Refused(self.to, "unexpected response".into());
        read(response).ok_or_else(|| Unreachable::new(&unexpected()))
    }
}

impl RaftNetwork<Config> for PeerClient {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Config>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        let (request, sent) = (RaftRequest::append(&rpc), AppendRange::of(&rpc));
        let response =
            self.request(request, option.hard_ttl(), RaftResponse::into_append_response).await?;
        if self.matched.detect_rollback(sent, &response) {
            if !std::mem::replace(&mut self.rollback_logged, true) {
                tracing::error!(
                    node = self.to,
                    "peer has lost Raft entries that it had acknowledged, probably because its data directory is an older copy; remove it with `leveret cluster forget` and rejoin it with an empty directory"
                );
            }
            return Err(Unreachable::new(&RequestError::LogRolledBack(self.to)).into());
        }
        Ok(response)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        let request = Ok(RaftRequest::vote(&rpc));
        Ok(self.request(request, option.hard_ttl(), RaftResponse::into_vote_response).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Config>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Config, Fatal<u64>>> {
        let request = RaftRequest::snapshot(&vote, &snapshot);
        let call = self.request(request, SNAPSHOT_TIMEOUT, RaftResponse::into_snapshot_response);
        tokio::select! {
            installed = call => Ok(installed?),
            closed = cancel => Err(closed.into()),
        }
    }
}
