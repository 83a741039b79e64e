//! What nodes ask each other about agreement, and the way from openraft's requests to bytes and back.

use std::sync::Arc;

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{Snapshot, SnapshotMeta};
use serde::{Deserialize, Serialize};

use super::types::{
    Config, RaftDataError, RaftSnapshotMeta, Vote, entry_bytes, log_id, read_entry,
    snapshot_header, snapshot_meta, stored_log_id, stored_vote, vote,
};
use crate::consensus::encoding::{self, StoredLogId, StoredVote};
use crate::ids::NodeId;
use crate::metadata::NodeRole;
use crate::wire::{Frame, OpaqueBytes};
use leveret_store::MetaSnapshot;

/// A question of one node to another.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RaftRequest {
    /// Entries of the log, from who leads.
    Append {
        stored_vote: StoredVote,
        prev: Option<StoredLogId>,
        entries: Vec<OpaqueBytes>,
        commit: Option<StoredLogId>,
    },
    /// A vote is asked for.
    Vote { stored_vote: StoredVote, last: Option<StoredLogId> },
    /// All of the state, from who leads.
    Snapshot { stored_vote: StoredVote, header: OpaqueBytes, data: OpaqueBytes },
    /// A batch that is to be agreed on.
    Propose(OpaqueBytes),
    /// A node that belongs to no cluster wants to join.
    Join(JoinRequest),
    /// The asked node is to lead the agreement as soon as it can.
    TimeoutNow,
    /// Whoever leads is to let another node lead.
    TransferLeader(u64),
    /// Whether the asked node has applied the log up to an entry; it answers when it has.
    AwaitApplied(u64),
}

/// A node that wants to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Its name.
    pub name: Arc<str>,
    /// Where the others reach it.
    pub address: Arc<str>,
    /// What it does.
    pub role: NodeRole,
}

/// What a node that has joined is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinResponse {
    /// Its number.
    pub node: NodeId,
    /// The others, and where they are reached.
    pub others: Vec<(NodeId, Arc<str>)>,
}

/// The answer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RaftResponse {
    Appended,
    AppendedUpto(Option<StoredLogId>),
    Conflict,
    HigherVote(StoredVote),
    Voted {
        stored_vote: StoredVote,
        granted: bool,
        last: Option<StoredLogId>,
    },
    Installed(StoredVote),
    /// The batch is applied where the agreement is led.
    Committed,
    /// The asked node does not lead the agreement.
    NotLeader,
    Joined(JoinResponse),
    /// It cannot be done, and why.
    Refused(String),
    /// It will be done, or it is.
    Done,
    /// A heartbeat was heard by who leads; so much was agreed on then.
    HeartbeatAck {
        number: u64,
        agreed: Option<u64>,
    },
}

impl RaftRequest {
    pub(super) fn append(request: &AppendEntriesRequest<Config>) -> Result<Self, RaftDataError> {
        let run = |entry| Ok::<_, RaftDataError>(OpaqueBytes::from(entry_bytes(entry)?));
        Ok(Self::Append {
            stored_vote: stored_vote(&request.vote),
            prev: request.prev_log_id.as_ref().map(stored_log_id),
            entries: request.entries.iter().map(run).collect::<Result<_, _>>()?,
            commit: request.leader_commit.as_ref().map(stored_log_id),
        })
    }

    pub(super) fn vote(request: &VoteRequest<u64>) -> Self {
        let last = request.last_log_id.as_ref().map(stored_log_id);
        Self::Vote { stored_vote: stored_vote(&request.vote), last }
    }

    pub(super) fn snapshot(
        vote: &Vote,
        snapshot: &Snapshot<Config>,
    ) -> Result<Self, RaftDataError> {
        let SnapshotMeta { last_log_id, last_membership, .. } = &snapshot.meta;
        let header = snapshot_header(*last_log_id, last_membership)?;
        let data = OpaqueBytes::from(snapshot.snapshot.as_slice());
        Ok(Self::Snapshot { stored_vote: stored_vote(vote), header: header.into(), data })
    }
}

/// What openraft is asked to append.
pub(super) fn append_request(
    of: StoredVote,
    prev: Option<StoredLogId>,
    entries: &[OpaqueBytes],
    commit: Option<StoredLogId>,
) -> Result<AppendEntriesRequest<Config>, RaftDataError> {
    Ok(AppendEntriesRequest {
        vote: vote(of),
        prev_log_id: prev.map(log_id),
        entries: entries.iter().map(|entry| read_entry(entry)).collect::<Result<_, _>>()?,
        leader_commit: commit.map(log_id),
    })
}

pub(super) fn vote_request(of: StoredVote, last: Option<StoredLogId>) -> VoteRequest<u64> {
    VoteRequest { vote: vote(of), last_log_id: last.map(log_id) }
}

pub(super) fn snapshot_request(
    header: &[u8],
    data: &[u8],
) -> Result<Snapshot<Config>, RaftDataError> {
    let kept = MetaSnapshot { header: header.to_vec(), data: data.to_vec() };
    let meta: RaftSnapshotMeta = snapshot_meta(&kept)?;
    Ok(Snapshot { meta, snapshot: Box::new(kept.data) })
}

impl From<AppendEntriesResponse<u64>> for RaftResponse {
    fn from(response: AppendEntriesResponse<u64>) -> Self {
        match response {
            AppendEntriesResponse::Success => Self::Appended,
            AppendEntriesResponse::PartialSuccess(upto) => {
                Self::AppendedUpto(upto.as_ref().map(stored_log_id))
            }
            AppendEntriesResponse::Conflict => Self::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Self::HigherVote(stored_vote(&vote)),
        }
    }
}

impl From<VoteResponse<u64>> for RaftResponse {
    fn from(response: VoteResponse<u64>) -> Self {
        let VoteResponse { vote, vote_granted, last_log_id } = response;
        let last = last_log_id.as_ref().map(stored_log_id);
        Self::Voted { stored_vote: stored_vote(&vote), granted: vote_granted, last }
    }
}

impl RaftResponse {
    pub(super) fn into_append_response(self) -> Option<AppendEntriesResponse<u64>> {
        Some(match self {
            Self::Appended => AppendEntriesResponse::Success,
            Self::AppendedUpto(upto) => AppendEntriesResponse::PartialSuccess(upto.map(log_id)),
            Self::Conflict => AppendEntriesResponse::Conflict,
            Self::HigherVote(stored_vote) => AppendEntriesResponse::HigherVote(vote(stored_vote)),
            _ => return None,
        })
    }

    pub(super) fn into_vote_response(self) -> Option<VoteResponse<u64>> {
        let Self::Voted { stored_vote, granted, last } = self else { return None };
        let last_log_id = last.map(log_id);
        Some(VoteResponse { vote: vote(stored_vote), vote_granted: granted, last_log_id })
    }

    pub(super) fn into_snapshot_response(self) -> Option<SnapshotResponse<u64>> {
        let Self::Installed(stored_vote) = self else { return None };
        Some(SnapshotResponse::new(vote(stored_vote)))
    }
}

/// A question or an answer as a frame.
pub(super) fn frame<T: Serialize>(of: &T) -> Result<Frame, RaftDataError> {
    Ok(Frame::Agreement(encoding::value(of)?.into()))
}

pub(super) fn read<T: serde::de::DeserializeOwned>(
    frame: &Frame,
) -> Result<Option<T>, RaftDataError> {
    let Frame::Agreement(run) = frame else { return Ok(None) };
    Ok(Some(encoding::read_value(run)?))
}
