//! Aliases for openraft's types, and their conversion to and from the stored formats.

use std::collections::{BTreeMap, BTreeSet};

use leveret_store::{MetaError, MetaSnapshot};
use openraft::{
    AnyError, BasicNode, CommittedLeaderId, Entry, EntryPayload, LogId, Membership, RaftTypeConfig,
    SnapshotMeta, StoredMembership,
};

use crate::consensus::encoding::{
    self, Batch, EntryBody, FormatError, StoredLogId, StoredMembers, StoredVote,
};
use crate::consensus::state::SnapshotRefused;

openraft::declare_raft_types!(
    /// An entry is a batch of changes. Results are delivered where the batch is applied, not
    /// through openraft.
    pub(super) Config:
        D = Batch,
        R = (),
        NodeId = u64,
        Node = BasicNode,
        Entry = Entry<Config>,
        SnapshotData = Vec<u8>,
        Responder = openraft::impls::OneshotResponder<Config>,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(super) type Vote = openraft::Vote<u64>;
pub(super) type RaftLogId = LogId<u64>;
pub(super) type StorageError = openraft::StorageError<u64>;
pub(super) type StorageIOError = openraft::StorageIOError<u64>;
pub(super) type RaftSnapshotMeta = SnapshotMeta<u64, BasicNode>;
pub(super) type RaftMembership = StoredMembership<u64, BasicNode>;
pub(super) type RaftEntry = <Config as RaftTypeConfig>::Entry;

/// Why the Raft log or snapshot cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RaftDataError {
    #[error(transparent)]
    Store(#[from] MetaError),
    #[error("the topology differs from the Raft snapshot after installing it: {0}")]
    Diverged(String),
    #[error("cannot decode Raft data: {0}")]
    Bytes(#[from] FormatError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotRefused),
}

impl From<RaftDataError> for AnyError {
    fn from(error: RaftDataError) -> Self {
        Self::new(&error)
    }
}

pub(super) fn stored_log_id(log: &RaftLogId) -> StoredLogId {
    StoredLogId { term: log.leader_id.term, node: log.leader_id.node_id, index: log.index }
}

pub(super) fn log_id(stored_log_id: StoredLogId) -> RaftLogId {
    LogId::new(CommittedLeaderId::new(stored_log_id.term, stored_log_id.node), stored_log_id.index)
}

pub(super) fn stored_vote(vote: &Vote) -> StoredVote {
    let leader = vote.leader_id();
    StoredVote { term: leader.term, node: leader.node_id, committed: vote.is_committed() }
}

pub(super) fn vote(stored_vote: StoredVote) -> Vote {
    let StoredVote { term, node, committed } = stored_vote;
    if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) }
}

fn members(membership: &Membership<u64, BasicNode>) -> StoredMembers {
    let voters = membership.get_joint_config().iter();
    StoredMembers {
        voters: voters.map(|group| group.iter().copied().collect()).collect(),
        nodes: membership.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
    }
}

fn membership(members: StoredMembers) -> Membership<u64, BasicNode> {
    let groups = members.voters.into_iter().map(BTreeSet::from_iter).collect();
    let node = |(id, addr)| (id, BasicNode { addr });
    let nodes: BTreeMap<_, _> = members.nodes.into_iter().map(node).collect();
    Membership::new(groups, nodes)
}

pub(super) fn entry_bytes(entry: &RaftEntry) -> Result<Vec<u8>, RaftDataError> {
    let body = match &entry.payload {
        EntryPayload::Blank => EntryBody::Blank,
        EntryPayload::Normal(batch) => EntryBody::Changes(batch.clone()),
        EntryPayload::Membership(membership) => EntryBody::Members(members(membership)),
    };
    Ok(encoding::entry(stored_log_id(&entry.log_id), &body)?)
}

pub(super) fn read_entry(bytes: &[u8]) -> Result<RaftEntry, RaftDataError> {
    let (stored_log_id, body) = encoding::read_entry(bytes)?;
    let payload = match body {
        EntryBody::Blank => EntryPayload::Blank,
        EntryBody::Changes(batch) => EntryPayload::Normal(batch),
        EntryBody::Members(members) => EntryPayload::Membership(membership(members)),
    };
    Ok(Entry { log_id: log_id(stored_log_id), payload })
}

pub(super) fn snapshot_header(
    last: Option<RaftLogId>,
    stored: &RaftMembership,
) -> Result<Vec<u8>, RaftDataError> {
    Ok(encoding::value(&encoding::SnapshotHeader {
        last: last.as_ref().map(stored_log_id),
        members_at: stored.log_id().as_ref().map(stored_log_id),
        members: members(stored.membership()),
    })?)
}

pub(super) fn snapshot_meta(snapshot: &MetaSnapshot) -> Result<RaftSnapshotMeta, RaftDataError> {
    let header: encoding::SnapshotHeader = encoding::read_value(&snapshot.header)?;
    let last_log_id = header.last.map(log_id);
    let stored = RaftMembership::new(header.members_at.map(log_id), membership(header.members));
    Ok(meta(last_log_id, stored))
}

/// Builds the snapshot metadata. The log id serves as the snapshot id, because the state is
/// deterministic.
pub(super) fn meta(
    last_log_id: Option<RaftLogId>,
    last_membership: RaftMembership,
) -> RaftSnapshotMeta {
    let snapshot_id = last_log_id.map_or_else(|| "empty".to_owned(), |last| last.to_string());
    SnapshotMeta { last_log_id, last_membership, snapshot_id }
}
