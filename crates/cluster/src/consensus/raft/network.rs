//! The way to other nodes, as openraft sees it. A node that is alone has nobody to reach.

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

/// How long a snapshot may take until it is sent and installed.
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// The ways from this node.
#[derive(Clone)]
pub(super) struct Network(pub(super) Option<Arc<Transport>>);

/// Why another node gives no answer that could be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("this node is alone: it has no way to node {0}")]
    Standalone(u64),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Bytes(#[from] RaftDataError),
    #[error("node {0} cannot do it: {1}")]
    Refused(u64, String),
    #[error("node {0} has forgotten what it had agreed to")]
    LogRolledBack(u64),
}

/// The way to one node.
pub(super) struct PeerClient {
    network: Network,
    to: u64,
    kept: MatchIndex,
    /// Whether a person was told that it has less.
    told: bool,
}

/// How far one node has the log, as it has said. When it has less than it had, openraft takes that for a defect of its own,
/// and ends.
#[derive(Debug, Default)]
pub(super) struct MatchIndex(Option<u64>);

/// Where the entries that a node is sent lie in the log: after which one, and up to which.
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
    /// Notes what a node has answered; says whether it has forgotten what it had.
    pub(super) fn detect_rollback(
        &mut self,
        sent: AppendRange,
        answer: &AppendEntriesResponse<u64>,
    ) -> bool {
        match answer {
            AppendEntriesResponse::Success => self.0 = self.0.max(sent.last),
            AppendEntriesResponse::Conflict => return sent.after.is_some() && sent.after <= self.0,
            AppendEntriesResponse::PartialSuccess(_) | AppendEntriesResponse::HigherVote(_) => {}
        }
        false
    }
}

impl Network {
    /// Asks a node.
    pub(super) async fn request(
        &self,
        to: u64,
        request: &RaftRequest,
        within: Duration,
    ) -> Result<RaftResponse, RequestError> {
        let transport = self.0.as_ref().ok_or(RequestError::Standalone(to))?;
        let frame = transport.call(NodeId(to), messages::frame(request)?, within).await?;
        match messages::read(&frame)? {
            Some(RaftResponse::Refused(reason)) => Err(RequestError::Refused(to, reason)),
            Some(answered) => Ok(answered),
            None => Err(RequestError::Refused(to, "it has answered something else".into())),
        }
    }
}

impl RaftNetworkFactory<Config> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        if let Some(transport) = &self.0 {
            transport.add_peer(NodeId(target), &node.addr);
        }
        PeerClient { network: self.clone(), to: target, kept: MatchIndex::default(), told: false }
    }
}

impl PeerClient {
    async fn request<T>(
        &self,
        request: Result<RaftRequest, RaftDataError>,
        within: Duration,
        read: impl FnOnce(RaftResponse) -> Option<T>,
    ) -> Result<T, Unreachable> {
        let asked = async { self.network.request(self.to, &request?, within).await };
        let answered = asked.await.map_err(|error| Unreachable::new(&error))?;
        let odd = || RequestError::Refused(self.to, "it has answered something else".into());
        read(answered).ok_or_else(|| Unreachable::new(&odd()))
    }
}

impl RaftNetwork<Config> for PeerClient {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Config>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        let (request, sent) = (RaftRequest::append(&rpc), AppendRange::of(&rpc));
        let answer =
            self.request(request, option.hard_ttl(), RaftResponse::into_append_response).await?;
        if self.kept.detect_rollback(sent, &answer) {
            if !std::mem::replace(&mut self.told, true) {
                tracing::error!(
                    node = self.to,
                    "a node has forgotten what it had agreed to, as with an old copy of its data directory: `leveret cluster forget` it, and let it join with an empty one"
                );
            }
            return Err(Unreachable::new(&RequestError::LogRolledBack(self.to)).into());
        }
        Ok(answer)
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
        let asked = self.request(request, SNAPSHOT_TIMEOUT, RaftResponse::into_snapshot_response);
        tokio::select! {
            installed = asked => Ok(installed?),
            closed = cancel => Err(closed.into()),
        }
    }
}
