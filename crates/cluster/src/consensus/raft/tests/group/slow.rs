//! Raft over slow and distant connections, and snapshots that finish out of order.

use openraft::RaftSnapshotBuilder as _;
use openraft::storage::RaftStateMachine as _;
use openraft::{Entry, EntryPayload};
use tokio::time::{sleep, timeout};

use super::*;

/// Returns a group that has committed its first commands, and its leader.
async fn started() -> (Group, u64) {
    let group = Group::new(1).await;
    while !group.propose(&first()).await {
        sleep(Duration::from_millis(50)).await;
    }
    let leader = group.raft(1).current_leader().await.unwrap();
    (group, leader)
}

fn applied(group: &Group, node: u64) -> u64 {
    group.raft(node).metrics().borrow().last_applied.map_or(0, |log| log.index)
}

/// Waits until a follower receives a request from its leader.
async fn next_request(raft: &Raft<Config>) {
    let heard_at = async || raft.with_raft_state(|it| it.vote_last_modified()).await.unwrap();
    let before = heard_at().await;
    while heard_at().await == before {
        sleep(Duration::from_millis(10)).await;
    }
}

#[test]
fn lagging_node_gets_each_entry_once_over_a_slow_connection_and_registers_only_then() {
    // 8 Mbit/s nearby, and 400 kbit/s with a delay above the heartbeat interval.
    for (bytes_per_ms, latency_ms) in [(1000, 0), (50, 300)] {
        in_virtual_time(async {
            let (mut group, leader) = started().await;
            let lagging = leader % NODES + 1;
            group.raft(lagging).shutdown().await.unwrap();
            for round in 0..6 {
                let name = |n| format!("{round}-{n:0200}");
                let commands: Vec<_> = (0..500).map(|n| declare(&name(n))).collect();
                assert!(group.propose(&commands).await);
            }
            let stored = group.stores[&leader].read(0, u64::MAX).unwrap();
            let log_bytes: usize = stored.iter().map(|(_, entry)| entry.len()).sum();
            let term = group.raft(leader).metrics().borrow().current_term;
            let path = SlowPath { latency_ms, bytes_per_ms, carried: 0 };
            group.router.slow.lock().insert(lagging, path);
            group.start(lagging).await;
            let (raft, shared) = (group.raft(lagging), &group.shared[&lagging]);
            // An election before the leader's first request would be unrelated to the transfer.
            raft.runtime_config().elect(false);
            timeout(RECOVERY_TIMEOUT, next_request(&raft)).await.unwrap();
            raft.runtime_config().elect(true);

            shared.leader_commit.store(applied(&group, leader), Ordering::Relaxed);
            timeout(RECOVERY_TIMEOUT, catch_up(&raft, shared)).await.unwrap().unwrap();
            assert_eq!(applied(&group, lagging), applied(&group, leader));
            assert_eq!(raft.metrics().borrow().current_term, term, "there was an election");
            let carried = group.router.slow.lock()[&lagging].carried;
            assert!(carried <= log_bytes, "{carried} bytes were sent for a log of {log_bytes}");
        });
    }
}

#[test]
fn leadership_is_confirmed_by_a_distant_majority_and_not_by_a_minority() {
    in_virtual_time(async {
        let (group, leader) = started().await;
        let confirm = async |me| {
            let send =
                |target, rpc| SimPath { router: Arc::clone(&group.router), me, target }.append(rpc);
            confirm_leadership(&group.raft(me), send).await
        };
        let (near, far) = (leader % NODES + 1, (leader + 1) % NODES + 1);
        assert_eq!(confirm(near).await, None, "a follower");
        let path = SlowPath { latency_ms: 600, bytes_per_ms: 1000, carried: 0 };
        group.router.slow.lock().insert(far, path);
        group.router.cut.lock().extend([(leader, near), (near, leader)]);
        assert_eq!(confirm(leader).await, Some(applied(&group, leader)));
        group.router.cut.lock().extend([(leader, far), (far, leader)]);
        assert_eq!(confirm(leader).await, None);
    });
}

#[test]
fn snapshot_that_is_built_during_an_installation_does_not_replace_the_newer_one() {
    in_virtual_time(async {
        let open = |store: &Arc<MemoryMeta>| {
            let shared = Arc::new(Shared::new(TopologyConfig::default(), 1, 1));
            RaftMachine::open(shared, Arc::clone(store) as _).unwrap()
        };
        let blank = |index| Entry::<Config> {
            log_id: log_id(StoredLogId { term: 1, node: 1, index }),
            payload: EntryPayload::Blank,
        };
        let store = Arc::default();
        let (mut follower, mut leader) = (open(&store), open(&Arc::default()));
        follower.apply([blank(1)]).await.unwrap();
        leader.apply([blank(1), blank(2)]).await.unwrap();
        let newer = leader.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let mut older = follower.get_snapshot_builder().await;
        follower.install_snapshot(&newer.meta, newer.snapshot).await.unwrap();
        older.build_snapshot().await.unwrap();
        assert_eq!(open(&store).applied_state().await.unwrap().0, newer.meta.last_log_id);
    });
}
