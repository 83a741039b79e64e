//! The Raft requests and responses of every release, as whole frames. Entries and snapshots are
//! opaque here; [`super::released_state`] and the tests of `consensus::encoding` have their golden
//! files.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::consensus::encoding::{StoredLogId, StoredVote};
use crate::consensus::raft::messages::{
    JoinRequest, JoinResponse, RaftRequest, RaftResponse, frame, read,
};
use crate::ids::{Incarnation, NodeId};
use crate::liveness::{HealthReport, Partitions};
use crate::metadata::NodeRole;
use crate::released::{Release, V0_1, V0_2, V0_3, V0_4};
use crate::wire::{Frame, OpaqueBytes, PAYLOAD_BYTES_MAX};

const VOTE: StoredVote = StoredVote { term: 300, node: 2, committed: true };
const LAST: Option<StoredLogId> = Some(StoredLogId { term: 7, node: 3, index: 100_000 });

fn check_messages<T: Debug + Serialize + DeserializeOwned>(
    release: Release,
    file: &str,
    samples: &[T],
) {
    let encode = |sample: &T| {
        let mut bytes = Vec::new();
        frame(sample).unwrap().encode_as(release.protocol, 9, &mut bytes).unwrap();
        bytes
    };
    let decode = |bytes: &[u8]| {
        let (frame, ..) =
            Frame::decode_as(release.protocol, bytes, PAYLOAD_BYTES_MAX).unwrap().unwrap();
        read(&frame).unwrap().unwrap()
    };
    release.check(file, samples, encode, decode);
}

#[test]
fn raft_requests_keep_their_released_bytes() {
    let (short, long) = (OpaqueBytes::from(vec![1, 255]), OpaqueBytes::from(vec![2, 3, 4]));
    let commit = Some(StoredLogId { term: 6, node: 1, index: 99_999 });
    let entries = vec![short.clone(), long.clone()];
    let all = [
        RaftRequest::Append { stored_vote: VOTE, prev: LAST, entries, commit },
        RaftRequest::Vote { stored_vote: VOTE, last: LAST },
        RaftRequest::Snapshot { stored_vote: VOTE, header: short.clone(), data: long },
        RaftRequest::Propose(short),
        RaftRequest::Join(JoinRequest {
            name: "n".into(),
            address: "h:1".into(),
            role: NodeRole::Witness,
        }),
        RaftRequest::TimeoutNow,
        RaftRequest::TransferLeader(3),
        RaftRequest::AwaitApplied(300),
    ];
    for release in [V0_1, V0_2, V0_3, V0_4] {
        check_messages(release, "raft-requests", &all);
    }
}

#[test]
fn raft_responses_keep_their_released_bytes() {
    let all = [
        RaftResponse::Appended,
        RaftResponse::AppendedUpto(LAST),
        RaftResponse::Conflict,
        RaftResponse::HigherVote(VOTE),
        RaftResponse::Voted { stored_vote: VOTE, granted: false, last: LAST },
        RaftResponse::Installed(VOTE),
        RaftResponse::Committed,
        RaftResponse::NotLeader,
        RaftResponse::Joined(JoinResponse {
            node: NodeId(2),
            others: vec![(NodeId(1), "h:1".into())],
        }),
        RaftResponse::Refused("reason".into()),
        RaftResponse::Done,
        RaftResponse::HeartbeatAck { number: 300, commit_index: Some(5) },
    ];
    for release in [V0_1, V0_2, V0_3, V0_4] {
        check_messages(release, "raft-responses", &all);
    }
}

#[test]
fn health_reports_keep_their_released_bytes() {
    let report = HealthReport { linked: vec![NodeId(1), NodeId(300)], is_disk_stalled: true };
    let request = RaftRequest::Health { incarnation: Incarnation(4), report };
    let requests = [request];
    let partitions =
        || Partitions { pairs: vec![(NodeId(1), NodeId(3)), (NodeId(2), NodeId(300))] };
    let responses = [
        RaftResponse::Partitions(Some(partitions())),
        RaftResponse::Partitions(None),
        RaftResponse::RelayedPartitions(partitions()),
    ];
    for release in [V0_2, V0_3, V0_4] {
        check_messages(release, "added-raft-requests", &requests);
        check_messages(release, "added-raft-responses", &responses);
    }
}
