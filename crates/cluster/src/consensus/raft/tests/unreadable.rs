//! A Raft log or snapshot that this build cannot use stops the node and is left unchanged.

use openraft::storage::RaftStateMachine as _;

use super::*;
use crate::consensus::encoding::{self, Batch, BatchId, EntryBody, StampedEntry, StoredLogId};
use crate::consensus::raft::types::{RaftMembership, log_id, meta, snapshot_header};

const LOG_ID: StoredLogId = StoredLogId { term: 1, node: 1, index: 9 };

/// Returns a snapshot whose last command declares a queue in a vhost that does not exist.
fn snapshot_with_a_refused_command() -> Vec<u8> {
    let mut commands = first();
    commands.push(Command::DeclareQueue(QueueDeclare { vhost: "gone".into(), ..queue("q") }));
    let state = StateSnapshot { commands, ..StateSnapshot::default() };
    encoding::snapshot(&DurableState::from_legacy(state), &[], &Vec::new()).unwrap()
}

fn start_error(store: &Arc<TestStore>) -> String {
    let stored = || (store.snapshot().unwrap(), store.read(0, u64::MAX).unwrap());
    let before = stored();
    let error = try_open(store, first()).err().expect("the start must fail").to_string();
    assert_eq!(stored(), before);
    error
}

fn store_with_snapshot(data: Vec<u8>) -> Arc<TestStore> {
    let store = Arc::new(TestStore::default());
    let header = snapshot_header(Some(log_id(LOG_ID)), &RaftMembership::default()).unwrap();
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
    let store = Arc::new(TestStore::default());
    let shared = Arc::new(Shared::new(TopologyConfig::default(), 2, 1));
    let mut machine = RaftMachine::open(Arc::clone(&shared), Arc::clone(&store) as _).unwrap();
    let meta = meta(Some(log_id(LOG_ID)), RaftMembership::default());
    let data = Box::new(snapshot_with_a_refused_command());
    assert!(machine.install_snapshot(&meta, data).await.is_err());
    assert_eq!(store.snapshot().unwrap(), None);
    assert!(shared.failure().await.contains("of the Raft snapshot is refused"));
}

#[test]
fn a_snapshot_of_a_higher_feature_level_stops_the_start() {
    let metadata = Metadata::default().with_feature_level(FeatureLevel(200));
    let state = DurableState::from_legacy(StateSnapshot { commands: first(), metadata });
    let data = encoding::snapshot(&state, &[], &Vec::new()).unwrap();
    let error = start_error(&store_with_snapshot(data));
    assert!(error.contains("the cluster is at feature level 200"), "{error}");
}

#[test]
fn a_log_that_raises_the_level_too_far_stops_the_start() {
    let raise = ClusterCommand::RaiseFeatureLevel { level: FeatureLevel(200), members: Vec::new() };
    let mut changes = [StampedEntry { at: NOW, change: StoredChange::Cluster(raise) }].into_iter();
    let batch = Batch::collect(BatchId::default(), &mut changes, 1, usize::MAX).unwrap();
    let entry =
        encoding::entry(StoredLogId { index: 0, ..LOG_ID }, &EntryBody::Changes(batch)).unwrap();
    assert_eq!(entry[0], 2, "0.1.0 refuses the entry by its version");
    let store = Arc::new(TestStore::default());
    store.append(0, &[&entry]).unwrap();
    let error = start_error(&store);
    assert!(error.contains("the cluster is at feature level 200"), "{error}");
}
