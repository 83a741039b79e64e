//! The Raft requests and responses of 0.1.0, as whole frames. Entries and snapshots are opaque here; the tests of
//! `consensus::bytes` have their golden files.

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::consensus::bytes::{Ballot, Place};
use crate::consensus::raft::messages::{Answered, Join, Joined, Question, frame, read};
use crate::released::{PROTOCOL, check};
use crate::replication::wire::{Frame, PAYLOAD_BYTES_MAX, Run};
use crate::replication::{NodeId, NodeRole};

const BALLOT: Ballot = Ballot { term: 300, node: 2, committed: true };
const LAST: Option<Place> = Some(Place { term: 7, node: 3, index: 100_000 });

fn check_messages<T: Debug + Serialize + DeserializeOwned>(file: &str, samples: &[T]) {
    let encode = |sample: &T| {
        let mut bytes = Vec::new();
        frame(sample).unwrap().encode_as(PROTOCOL, 9, &mut bytes).unwrap();
        bytes
    };
    let decode = |bytes: &[u8]| {
        let (frame, ..) = Frame::decode_as(PROTOCOL, bytes, PAYLOAD_BYTES_MAX).unwrap().unwrap();
        read(&frame).unwrap().unwrap()
    };
    check(file, samples, encode, decode);
}

#[test]
fn raft_requests_keep_their_released_bytes() {
    let (short, long) = (Run::from(vec![1, 255]), Run::from(vec![2, 3, 4]));
    let commit = Some(Place { term: 6, node: 1, index: 99_999 });
    let entries = vec![short.clone(), long.clone()];
    let all = [
        Question::Append { ballot: BALLOT, prev: LAST, entries, commit },
        Question::Vote { ballot: BALLOT, last: LAST },
        Question::Snapshot { ballot: BALLOT, header: short.clone(), data: long },
        Question::Propose(short),
        Question::Join(Join { name: "n".into(), address: "h:1".into(), role: NodeRole::Witness }),
        Question::Lead,
        Question::Transfer(3),
        Question::Applied(300),
    ];
    check_messages("raft-requests", &all);
}

#[test]
fn raft_responses_keep_their_released_bytes() {
    let all = [
        Answered::Appended,
        Answered::AppendedUpto(LAST),
        Answered::Conflict,
        Answered::HigherVote(BALLOT),
        Answered::Voted { ballot: BALLOT, granted: false, last: LAST },
        Answered::Installed(BALLOT),
        Answered::Agreed,
        Answered::NotLeading,
        Answered::Joined(Joined { node: NodeId(2), others: vec![(NodeId(1), "h:1".into())] }),
        Answered::Refused("reason".into()),
        Answered::Noted,
        Answered::Heard { number: 300, agreed: Some(5) },
    ];
    check_messages("raft-responses", &all);
}
