//! The nodes that the apply barrier waits for.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leveret_model::TopologyConfig;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{NOW, Node};
use crate::consensus::DurableState;
use crate::consensus::encoding::{self, Batch, StampedEntry};
use crate::consensus::raft::barrier::await_lease_end;
use crate::consensus::raft::shared::Shared;
use crate::ids::NodeId;
use crate::legacy::raft::StoredChange;
use crate::liveness::LEASE_AFTER_FENCE_MS;
use crate::metadata::tests::support::TestMetadata;
use crate::metadata::{ClusterCommand, NodeRole};

const LEASE: Duration = Duration::from_secs(2);

fn snapshot(meta: &TestMetadata) -> Vec<u8> {
    let state = DurableState { commands: Vec::new(), metadata: meta.metadata.clone() };
    encoding::snapshot(&state, &[], &Vec::new()).unwrap()
}

fn begin_start(meta: &TestMetadata) -> Shared {
    let shared = Shared::new(TopologyConfig::default(), 1, 1);
    shared.restore(&snapshot(meta)).unwrap();
    shared
}

fn finish_start(shared: &Shared) -> Arc<Node> {
    let state = Mutex::new(shared.take_state().unwrap());
    let machine = Arc::new(Node { state, panics: AtomicBool::new(false) });
    shared.attach(Arc::downgrade(&machine) as _);
    machine
}

fn fence_and_forget(shared: &Shared, node: NodeId) {
    let incarnation = shared.with_metadata(|it| it.node(node).unwrap().incarnation).unwrap();
    let commands = [
        ClusterCommand::Fence { node, incarnation, lease_over: false },
        ClusterCommand::Forget { node },
    ];
    let changes = commands.into_iter().map(StoredChange::Cluster);
    let mut stamps = changes.map(|change| StampedEntry { at: NOW, change });
    let batch_id = shared.unnumbered_batch_id();
    let batch = Batch::collect(batch_id, &mut stamps, usize::MAX, usize::MAX).unwrap();
    shared.apply(1, &batch).unwrap();
    assert_eq!(shared.with_metadata(|it| it.is_forgotten(node)), Some(true));
}

fn serving(shared: &Shared) -> Vec<u64> {
    shared.serving_nodes(LEASE).into_iter().map(|node| node.0).collect()
}

#[tokio::test(start_paused = true)]
async fn forgotten_node_is_awaited_until_its_lease_expires() {
    let shared = begin_start(&TestMetadata::of(3));
    let _machine = finish_start(&shared);
    fence_and_forget(&shared, NodeId(3));
    assert_eq!(serving(&shared), [1, 2, 3]);
    sleep(LEASE).await;
    assert_eq!(serving(&shared), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn nodes_fenced_within_a_snapshot_are_awaited_until_their_leases_expire() {
    let mut meta = TestMetadata::of(4);
    meta.fence(3);
    meta.fence(4);
    meta.execute(ClusterCommand::Forget { node: NodeId(4) }).unwrap();
    let shared = begin_start(&meta);
    let _machine = finish_start(&shared);

    meta.unfence(3);
    meta.join(5, NodeRole::Data);
    for node in [2, 3, 5] {
        meta.fence_early(node);
    }
    meta.execute(ClusterCommand::Forget { node: NodeId(5) }).unwrap();
    shared.install(&snapshot(&meta), || Ok(())).unwrap();
    assert_eq!(serving(&shared), [1, 2, 3, 5]);
    sleep(LEASE).await;
    assert_eq!(serving(&shared), [1]);
}

#[tokio::test(start_paused = true)]
async fn start_awaits_the_members_that_are_down_in_a_snapshot() {
    let mut meta = TestMetadata::of(4);
    meta.fence_early(2);
    let shared = begin_start(&meta);
    meta.fence_early(3);
    shared.install(&snapshot(&meta), || Ok(())).unwrap();
    fence_and_forget(&shared, NodeId(4));
    let _machine = finish_start(&shared);
    assert_eq!(serving(&shared), [1, 2, 3]);
    sleep(LEASE).await;
    assert_eq!(serving(&shared), [1]);
}

#[tokio::test(start_paused = true)]
async fn start_awaits_no_node_that_is_replaced_or_forgotten() {
    let mut meta = TestMetadata::of(3);
    meta.fence_early(2);
    meta.fence_early(3);
    meta.execute(ClusterCommand::Replace { node: NodeId(2) }).unwrap();
    meta.execute(ClusterCommand::Forget { node: NodeId(3) }).unwrap();
    let shared = begin_start(&meta);
    let _machine = finish_start(&shared);
    assert_eq!(serving(&shared), [1]);
}

#[tokio::test(start_paused = true)]
async fn removal_awaits_the_lease_of_a_fenced_node() {
    let mut meta = TestMetadata::of(3);
    meta.fence_early(3);
    let shared = begin_start(&meta);
    let _machine = finish_start(&shared);
    let almost = Duration::from_millis(LEASE_AFTER_FENCE_MS - 100);
    assert!(timeout(almost, await_lease_end(&shared, NodeId(3))).await.is_err());
    assert!(await_lease_end(&shared, NodeId(3)).await);
    assert!(!await_lease_end(&shared, NodeId(2)).await);
}
