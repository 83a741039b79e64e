//! The Raft entries and the snapshot of 0.3.0, with every topology command, a replica target and a
//! suspect replica: both lead to the same state, which level 2 still writes with those bytes.

use leveret_model::Value;

use super::*;
use crate::released::level_2::{QUEUE, link_progress, shovel_key, topology_commands};

const FILE: &str = "0.3.0-raft-state.hex";

/// The names of the log's entries, in order.
const ENTRIES: [&str; 4] = ["entry.join", "entry.raise", "entry.definitions", "entry.repair"];

fn log() -> [Vec<StoredChange>; 4] {
    let nodes = [1, 2, 3].map(NodeId);
    let register = |node, store| ClusterCommand::Register { node, store, durable: 0 };
    let join = |node: NodeId| {
        let (name, addresses) = (format!("n{}", node.0).into(), vec!["h:1".into()]);
        let add = ClusterCommand::AddNode { name, addresses, role: NodeRole::Data };
        [add, register(node, DataDirId(node.0.into()))]
    };
    let members = nodes.map(|node| (node, Incarnation(node.0)));
    let raise =
        ClusterCommand::RaiseFeatureLevel { level: FeatureLevel::V2, members: members.into() };
    let at_level_2 = |it| StoredChange::new(LogCommand::Topology(it), FeatureLevel::V2).unwrap();
    // A node returns with another store while the queue has no leader.
    let fence = |(node, incarnation)| ClusterCommand::Fence { node, incarnation, lease_over: true };
    let repair = members.map(fence).into_iter().chain([register(nodes[1], DataDirId(1 << 100))]);
    [
        nodes.into_iter().flat_map(join).map(StoredChange::Cluster).collect(),
        vec![StoredChange::Cluster(raise)],
        topology_commands().into_iter().map(at_level_2).collect(),
        repair.map(StoredChange::Cluster).collect(),
    ]
}

#[test]
fn entries_and_snapshots_of_level_2_keep_their_released_bytes() {
    let entries = (1..).zip(log()).map(|(index, changes)| encode_entry(index, changes));
    let mut encoded: Vec<_> = ENTRIES.map(String::from).into_iter().zip(entries).collect();
    let state = replay(encoded.iter().map(|(_, bytes)| &bytes[..]));
    encoded.push(("snapshot".into(), encode_snapshot(&state)));
    Golden::check(FILE, &encoded);
}

#[test]
fn released_entries_and_snapshot_lead_to_the_same_state() {
    let golden = Golden::load(FILE);
    let (snapshot, ..) = encoding::read_snapshot(golden.bytes("snapshot")).unwrap();
    let loaded = RaftState::from_snapshot(TopologyConfig::default(), &snapshot).unwrap();
    for state in [loaded, replay(ENTRIES.map(|name| golden.bytes(name)))] {
        let RaftState { topology, metadata } = &state;
        assert_eq!(metadata.feature_level(), FeatureLevel::V2);
        let queue = |name| topology.queue(VHOST, name).unwrap();
        assert_eq!(topology.pause_of(queue("q")).map(|pause| pause.at), Some(AT));
        assert_eq!(queue("q").arguments.get("x-delivery-limit"), Some(&Value::Int(4)));
        assert_eq!(["cafe", "café"].map(|name| queue(name).policy.is_some()), [true, false]);
        let type_of = |name| topology.exchange(VHOST, name).unwrap().type_name();
        let types = ["x-federation-upstream", "x-service-bus-topic"];
        assert_eq!(["federated", "topic"].map(type_of), types);
        assert_eq!(topology.link_progress(&shovel_key()), Some(&link_progress()));
        // The fields of the replica section are private.
        let shown = format!("{metadata:?}");
        let target = format!("{QUEUE:?}: ReplicaTarget {{ restored: 3, expected: 3 }}");
        assert!(shown.contains(&target) && shown.contains("Suspects({R"), "{shown}");
        assert_eq!(encode_snapshot(&state), golden.bytes("snapshot"));
    }
}
