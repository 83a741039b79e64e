//! A Raft log or snapshot that this build cannot use stops it, and stays as it is.

use openraft::storage::RaftStateMachine as _;

use super::*;
use crate::consensus::bytes::{self, Batch, Body, Origin, Place, Stamped};
use crate::consensus::raft::types::{Stored, log_id, meta, snapshot_header};

const PLACE: Place = Place { term: 1, node: 1, index: 9 };

/// Its last command declares a queue in a vhost that does not exist.
fn snapshot_with_a_refused_command() -> Vec<u8> {
    let mut commands = first();
    commands.push(Command::DeclareQueue(QueueDeclare { vhost: "gone".into(), ..queue("q") }));
    bytes::snapshot(&State { commands, ..State::default() }, &[], &Vec::new()).unwrap()
}

fn start_error(store: &Arc<Bench>) -> String {
    let kept = || (store.snapshot().unwrap(), store.read(0, u64::MAX).unwrap());
    let before = kept();
    let error = try_open(store, first()).err().expect("it has started").to_string();
    assert_eq!(kept(), before);
    error
}

fn store_with_snapshot(data: Vec<u8>) -> Arc<Bench> {
    let store = Arc::new(Bench::default());
    let header = snapshot_header(Some(log_id(PLACE)), &Stored::default()).unwrap();
    store.put_snapshot(&MetaSnapshot { header, data }).unwrap();
    store
}

#[test]
fn a_refused_snapshot_command_stops_the_start() {
    let error = start_error(&store_with_snapshot(snapshot_with_a_refused_command()));
    assert!(error.contains("command 4 of the Raft snapshot is refused"), "{error}");
}

#[tokio::test]
async fn a_refused_snapshot_from_the_leader_is_not_stored_and_stops_the_node() {
    let store = Arc::new(Bench::default());
    let shared = Arc::new(Shared::new(TopologyConfig::default(), 2, 1));
    let mut machine = Machine::open(Arc::clone(&shared), Arc::clone(&store) as _).unwrap();
    let meta = meta(Some(log_id(PLACE)), Stored::default());
    let data = Box::new(snapshot_with_a_refused_command());
    assert!(machine.install_snapshot(&meta, data).await.is_err());
    assert_eq!(store.snapshot().unwrap(), None);
    assert!(shared.failure().await.contains("of the Raft snapshot is refused"));
}

#[test]
fn a_snapshot_of_a_higher_feature_level_stops_the_start() {
    let metadata = Metadata::default().with_feature_level(FeatureLevel(200));
    let data = bytes::snapshot(&State { commands: first(), metadata }, &[], &Vec::new()).unwrap();
    let error = start_error(&store_with_snapshot(data));
    assert!(error.contains("the cluster is at feature level 200"), "{error}");
}

#[test]
fn a_log_that_raises_the_level_too_far_stops_the_start() {
    let raise = ClusterCommand::RaiseFeatureLevel { level: FeatureLevel(200), members: Vec::new() };
    let mut changes = [Stamped { at: NOW, change: Agreed::Cluster(raise) }].into_iter();
    let batch = Batch::gather(Origin::default(), &mut changes, 1, usize::MAX).unwrap();
    let entry = bytes::entry(Place { index: 0, ..PLACE }, &Body::Changes(batch)).unwrap();
    assert_eq!(entry[0], 2, "0.1.0 refuses the entry by its version");
    let store = Arc::new(Bench::default());
    store.append(0, &[&entry]).unwrap();
    let error = start_error(&store);
    assert!(error.contains("the cluster is at feature level 200"), "{error}");
}
