//! The Raft entries and the snapshot of 0.2.0, with a federation exchange, links' owners and ASCII
//! patterns: both lead to the same topology, which level 1 still writes with the released bytes.

mod level_2;

use leveret_model::command::{UserSpec, VhostSpec};

use super::*;
use crate::consensus::encoding::{self, Batch, BatchId, EntryBody, StampedEntry, StoredLogId};
use crate::ids::DataDirId;
use crate::metadata::{ClusterCommand, FeatureLevel, NodeRole};
use crate::released::Golden;
use crate::released::level_1::{USER, VHOST, federation_exchange, links, patterns, queue_declare};

const FILE: &str = "0.2.0-raft-state.hex";
const AT: Timestamp = Timestamp(1_700_000_000_123);
const NODE: NodeId = NodeId(1);
const BATCH_ID: BatchId = BatchId { node: 1, start: 300, number: 1 << 40 };

/// The names of the log's entries, in order.
const ENTRIES: [&str; 3] = ["entry.join", "entry.raise", "entry.definitions"];

fn log() -> [Vec<StoredChange>; 3] {
    let (name, addresses) = ("n".into(), vec!["h:1".into()]);
    let join = [
        ClusterCommand::AddNode { name, addresses, role: NodeRole::Data },
        ClusterCommand::Register { node: NODE, store: DataDirId(1 << 100), durable: 0 },
    ];
    let members = vec![(NODE, Incarnation(1))];
    let raise = ClusterCommand::RaiseFeatureLevel { level: FeatureLevel::V1, members };
    let declare = |name, durable| Command::DeclareQueue(queue_declare(name, durable));
    let objects = vec![
        Command::PutVhost(VhostSpec { name: VHOST.into(), ..VhostSpec::default() }),
        Command::PutUser(UserSpec { name: USER.into(), password: None, tags: Vec::new() }),
        Command::DeclareExchange(federation_exchange(true)),
        declare("cafe", true),
        declare("café", true),
        Command::Mirrored { queue: None, command: Box::new(declare("non-durable", false)) },
    ];
    let definitions = [objects, links(), patterns()].concat();
    [
        join.map(StoredChange::Cluster).into(),
        vec![StoredChange::Cluster(raise)],
        definitions.into_iter().map(at_level_1).collect(),
    ]
}

/// Converts a command to its current form, and proposes that at level 1.
fn at_level_1(command: Command) -> StoredChange {
    let command = LogCommand::Topology(TopologyCommand::from_legacy(command));
    StoredChange::new(command, FeatureLevel::V1).unwrap()
}

fn encode_entry(index: u64, changes: Vec<StoredChange>) -> Vec<u8> {
    let mut stamped = changes.into_iter().map(|change| StampedEntry { at: AT, change });
    let batch = Batch::collect(BATCH_ID, &mut stamped, usize::MAX, usize::MAX).unwrap();
    encoding::entry(StoredLogId { term: 7, node: 1, index }, &EntryBody::Changes(batch)).unwrap()
}

fn encode_snapshot(state: &RaftState) -> Vec<u8> {
    encoding::snapshot(&state.durable_state(), &[BATCH_ID], &vec![(1, 70)]).unwrap()
}

/// Applies encoded entries, all of whose changes must take effect.
fn replay<'a>(entries: impl IntoIterator<Item = &'a [u8]>) -> RaftState {
    let mut state = RaftState::new(TopologyConfig::default());
    for bytes in entries {
        let (_, body) = encoding::read_entry(bytes).unwrap();
        let EntryBody::Changes(batch) = body else { panic!("{body:?}") };
        for StampedEntry { change, .. } in batch.changes() {
            match state.apply_command(&change.read(), NODE) {
                ApplyResult::Topology(it) => assert!(it.outcome.is_ok(), "{change:?}: {it:?}"),
                ApplyResult::Cluster(reply) => assert!(reply.is_ok(), "{change:?}: {reply:?}"),
            }
        }
    }
    state
}

#[test]
fn entries_and_snapshots_of_level_1_keep_their_released_bytes() {
    let entries = (1..).zip(log()).map(|(index, changes)| encode_entry(index, changes));
    let mut encoded: Vec<_> = ENTRIES.map(String::from).into_iter().zip(entries).collect();
    let state = replay(encoded.iter().map(|(_, bytes)| &bytes[..]));
    encoded.push(("snapshot".into(), encode_snapshot(&state)));
    Golden::check(FILE, &encoded);
}

#[test]
fn released_entries_and_snapshot_lead_to_the_same_topology() {
    let golden = Golden::load(FILE);
    let (snapshot, applied, watermarks) =
        encoding::read_snapshot(golden.bytes("snapshot")).unwrap();
    assert_eq!((applied, watermarks), (vec![BATCH_ID], vec![(1, 70)]));
    let loaded = RaftState::from_snapshot(TopologyConfig::default(), &snapshot).unwrap();
    for state in [loaded, replay(ENTRIES.map(|name| golden.bytes(name)))] {
        assert_eq!(state.metadata.feature_level(), FeatureLevel::V1);
        let exchange = state.topology.exchange(VHOST, "federated").unwrap();
        assert_eq!(exchange.type_name(), "x-federation-upstream");
        assert_eq!(exchange.declared_arguments().0.len(), 2, "the marker is no argument");
        let policies = |name| {
            let queue = state.topology.queue(VHOST, name).unwrap();
            (queue.policy.is_some(), queue.operator_policy.is_some())
        };
        // The policy's `\w` is ASCII, and that of the operator policy is Unicode.
        assert_eq!([policies("cafe"), policies("café")], [(true, true), (false, true)]);
        let mirrored = state.topology.queue(VHOST, "non-durable").unwrap();
        assert!(!mirrored.durable && state.metadata.queue(mirrored.id).is_some());
        // This also shows that the links have kept their owners.
        assert_eq!(encode_snapshot(&state), golden.bytes("snapshot"));
    }
}
