//! The Raft entries and snapshots of 0.3.0 and 0.4.0, with every topology command, a replica target
//! and a suspect replica, and at level 3 a lost mirror and a replica without disk space. Entries
//! and snapshot lead to the same state, which their level still writes with those bytes.

use leveret_model::Value;
use leveret_model::command::PolicySpec;

use super::*;
use crate::ids::ReplicaId;
use crate::metadata::RoomReport;
use crate::released::V0_4;
use crate::released::level_1::policy;
use crate::released::level_2::{
    QUEUE, link_progress, queue_history, shovel_key, topology_commands,
};

const FILES: [(&str, FeatureLevel); 2] =
    [("0.3.0-raft-state.hex", FeatureLevel::V2), ("0.4.0-raft-state.hex", FeatureLevel::V3)];

/// Returns the entries of a level's log, with their names.
fn log(level: FeatureLevel) -> Vec<(&'static str, Vec<StoredChange>)> {
    let nodes = [1, 2, 3].map(NodeId);
    let register = |node, store| ClusterCommand::Register { node, store, durable: 0 };
    let join = |node: NodeId| {
        let (name, addresses) = (format!("n{}", node.0).into(), vec!["h:1".into()]);
        let add = ClusterCommand::AddNode { name, addresses, role: NodeRole::Data };
        [add, register(node, DataDirId(node.0.into()))]
    };
    let members = nodes.map(|node| (node, Incarnation(node.0)));
    let raise = ClusterCommand::RaiseFeatureLevel { level, members: members.into() };
    let store = |command| StoredChange::new(command, level).unwrap();
    let definitions = topology_commands(level).into_iter().map(LogCommand::Topology);
    // A node returns with another store while the queue has no leader.
    let fence = |(node, incarnation)| ClusterCommand::Fence { node, incarnation, lease_over: true };
    let repair = members.map(fence).into_iter().chain([register(nodes[1], DataDirId(1 << 100))]);
    let mut log = vec![
        ("entry.join", nodes.into_iter().flat_map(join).map(StoredChange::Cluster).collect()),
        ("entry.raise", vec![StoredChange::Cluster(raise)]),
        ("entry.definitions", definitions.map(store).collect()),
        ("entry.repair", repair.map(StoredChange::Cluster).collect()),
    ];
    if level >= FeatureLevel::V3 {
        log.push(("entry.restoration", restoration().map(store).into()));
    }
    log
}

/// A fourth node is forgotten before a queue is mirrored to all, and a replica lacks disk space.
fn restoration() -> [LogCommand; 5] {
    let (name, addresses) = ("n4".into(), vec!["h:4".into()]);
    let definition = vec![("ha-mode".into(), "all".into())];
    let mirroring = PolicySpec { definition, ..policy("ha", "^mirrored$", "") };
    let (node, rid, needed_bytes) = (NodeId(2), ReplicaId(2), Some(1 << 40));
    [
        LogCommand::Cluster(ClusterCommand::AddNode { name, addresses, role: NodeRole::Data }),
        LogCommand::Cluster(ClusterCommand::Forget { node: NodeId(4) }),
        LogCommand::Topology(Command::PutPolicy(mirroring).into()),
        LogCommand::Topology(Command::DeclareQueue(queue_declare("mirrored", true)).into()),
        LogCommand::Room(RoomReport { queue: QUEUE, node, rid, needed_bytes, is_partial: false }),
    ]
}

#[test]
fn entries_and_snapshots_keep_their_released_bytes_and_lead_to_the_same_state() {
    for (file, level) in FILES {
        let encode = |(index, (name, changes))| (String::from(name), encode_entry(index, changes));
        let mut encoded: Vec<_> = (1..).zip(log(level)).map(encode).collect();
        let replayed = replay(encoded.iter().map(|(_, bytes)| &bytes[..]));
        encoded.push(("snapshot".into(), encode_snapshot(&replayed)));
        let golden = Golden::check(file, &encoded);
        let (snapshot, ..) = encoding::read_snapshot(golden.bytes("snapshot")).unwrap();
        let loaded = RaftState::from_snapshot(TopologyConfig::default(), &snapshot).unwrap();
        for state in [loaded, replayed] {
            assert_eq!(state.metadata.feature_level(), level);
            assert_state_of_level_2(&state);
            if level >= FeatureLevel::V3 {
                assert_state_of_level_3(&state);
            }
            assert_eq!(encode_snapshot(&state), golden.bytes("snapshot"));
        }
    }
}

fn assert_state_of_level_2(RaftState { topology, metadata }: &RaftState) {
    let queue = |name| topology.queue(VHOST, name).unwrap();
    assert_eq!(topology.pause_of(queue("q")).map(|pause| pause.at), Some(AT));
    assert_eq!(queue("q").arguments.get("x-delivery-limit"), Some(&Value::Int(4)));
    assert_eq!(["cafe", "café"].map(|name| queue(name).policy.is_some()), [true, false]);
    let type_of = |name| topology.exchange(VHOST, name).unwrap().type_name();
    let types = ["x-federation-upstream", "x-service-bus-topic"];
    assert_eq!(["federated", "topic"].map(type_of), types);
    assert_eq!(topology.link_progress(&shovel_key()), Some(&link_progress()));
    // The fields of the snapshot's sections are private.
    let shown = format!("{metadata:?}");
    let target = format!("{QUEUE:?}: ReplicaTarget {{ restored: 3, expected: 3 }}");
    assert!(shown.contains(&target) && shown.contains("Suspects({R"), "{shown}");
}

fn assert_state_of_level_3(RaftState { topology, metadata }: &RaftState) {
    let queue = |name| topology.queue(VHOST, name).unwrap();
    assert_eq!(topology.history_of(queue("cafe")), Some(&queue_history()));
    assert!(metadata.queue(queue("cafe").id).unwrap().placement.quorum);
    assert_eq!(topology.vhost(VHOST).unwrap().partitions("super").unwrap().len(), 1);
    let replica = metadata.queue(QUEUE).unwrap().replica(NodeId(2)).unwrap();
    assert_eq!(metadata.needed_room(replica), Some(1 << 40));
    let shown = format!("{metadata:?}");
    let lost = format!("wanted: {{{:?}: 4}}, n_vacancies: 1", queue("mirrored").id);
    assert!(shown.contains(&lost), "{shown}");
    // Nodes of different releases may propose these declares at the same time.
    V0_4.check_embedded("schedule-queues", &topology.missing_schedule_queues());
}
