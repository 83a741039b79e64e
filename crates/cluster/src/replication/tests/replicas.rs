//! Scenarios for the replicas of one queue: when entries become visible, committed and confirmed.

use super::super::leader::REJOIN_DELAY_MS;
use super::super::{
    APPEND_BYTES_MAX, Effects, ISR_LAG_MS, NextPart, NotLeader, OpBytes, Payload, PublishRange,
    RESEND_AFTER_MS, RecoveredReplica, Replica, ReplicaEvent, ReplicaMessage, SnapshotPart,
    WriteTicket,
};
use crate::ids::{Epoch, Incarnation, NodeId, Position, ProducerId};
use crate::liveness::LEASE_MS;
use crate::metadata::tests::support::{Queues, TestMetadata, store_of};
use crate::metadata::{ClusterCommand, SyncMode};
use leveret_model::{OpIndex, ParameterValue, QueueMeta, Table, Timestamp};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const PRODUCER: ProducerId = ProducerId { incarnation: Incarnation(1), channel: 7 };

/// A cluster whose network and disks are driven by the test.
struct Cluster {
    meta: TestMetadata,
    queue: Arc<QueueMeta>,
    replicas: BTreeMap<u64, Replica>,
    net: VecDeque<(NodeId, ReplicaMessage)>,
    /// The last unsynced write of each node.
    writing: BTreeMap<u64, WriteTicket>,
    happened: BTreeMap<u64, Vec<ReplicaEvent>>,
    /// The unreachable nodes.
    cut: Vec<u64>,
    /// The nodes whose disks are stalled.
    stalled: Vec<u64>,
    n_parts: u32,
    now: Timestamp,
}

impl Cluster {
    /// Creates nodes 1 to `n` with one replica each. Node 1 leads.
    fn new(n: u64, definition: &[(&str, ParameterValue)]) -> Self {
        Self::of(n, Queues::new(definition).declare("q", Table::new()))
    }

    fn of(n: u64, queue: Arc<QueueMeta>) -> Self {
        let mut meta = TestMetadata::of(n);
        meta.add(&queue, 1);
        let mut cluster = Self {
            meta,
            queue,
            replicas: BTreeMap::new(),
            net: VecDeque::new(),
            writing: BTreeMap::new(),
            happened: BTreeMap::new(),
            cut: Vec::new(),
            stalled: Vec::new(),
            n_parts: 1,
            now: Timestamp(1_000),
        };
        for node in 1..=n {
            cluster.open(node, RecoveredReplica::default());
        }
        cluster
    }

    fn mirrored(n: u64) -> Self {
        let mut cluster = Self::new(n, &[("ha-mode", "all".into())]);
        cluster.settle();
        cluster
    }

    /// Creates two replicas with `ha-sync-mode: manual`.
    fn with_manual_sync() -> Self {
        let manual = [("ha-mode", "all".into()), ("ha-sync-mode", "manual".into())];
        let mut cluster = Self::new(2, &manual);
        cluster.settle();
        cluster
    }

    fn open(&mut self, node: u64, recovered: RecoveredReplica) {
        let incarnation = self.meta.metadata.node(NodeId(node)).unwrap().incarnation;
        let replica = Replica::new(self.queue.id, NodeId(node), incarnation, recovered);
        self.replicas.insert(node, replica);
    }

    fn run<R>(
        &mut self,
        node: u64,
        work: impl FnOnce(&mut Replica, Timestamp, &mut Effects) -> R,
    ) -> R {
        let mut fx = Effects::default();
        let out = work(self.replicas.get_mut(&node).unwrap(), self.now, &mut fx);
        assert_eq!(fx.fatal, None);
        if let Some(last) = fx.writes.last() {
            self.writing.insert(node, last.ticket);
        }
        self.net.extend(fx.sends);
        self.happened.entry(node).or_default().extend(fx.happened);
        for read in fx.supplies {
            let last = read.part + 1 == self.n_parts;
            let state = [u8::try_from(read.part).unwrap()].into();
            let mut part_effects = Effects::default();
            let replica = self.replicas.get_mut(&node).unwrap();
            let next_part = if last { NextPart::Nothing } else { NextPart::AtOnce };
            replica.send_snapshot_part(&read, state, next_part, self.now, &mut part_effects);
            self.net.extend(part_effects.sends);
        }
        for isr_change in fx.alterations {
            // An outdated ISR change is rejected without effect.
            let _ = self.meta.execute(ClusterCommand::Alter(isr_change));
        }
        out
    }

    fn reachable(&self) -> Vec<u64> {
        self.replicas.keys().copied().filter(|node| !self.cut.contains(node)).collect()
    }

    fn learn_all(&mut self) {
        let assignment = Arc::clone(self.meta.metadata.queue(self.queue.id).unwrap());
        for node in self.reachable() {
            let registered = self.meta.metadata.node(NodeId(node)).unwrap().incarnation;
            self.run(node, |replica, now, fx| {
                replica.apply_assignment(&assignment, registered, now, fx)
            });
        }
    }

    /// Delivers the messages in flight to a node.
    fn deliver(&mut self, node: u64) {
        let (its, others): (VecDeque<_>, _) = self.net.drain(..).partition(|(to, _)| to.0 == node);
        self.net = others;
        for (_, message) in its {
            self.run(node, |replica, now, fx| replica.receive(message, now, fx));
        }
    }

    /// Runs until nothing is left to do.
    fn settle(&mut self) {
        for _ in 0..100 {
            self.learn_all();
            let writing: Vec<_> =
                self.writing.extract_if(.., |node, _| !self.stalled.contains(node)).collect();
            for (node, ticket) in &writing {
                self.run(*node, |replica, now, fx| replica.on_durable(*ticket, now, fx));
            }
            let net = std::mem::take(&mut self.net);
            let quiet = net.is_empty() && writing.is_empty();
            for (to, message) in net {
                if !self.cut.contains(&to.0) && self.replicas.contains_key(&to.0) {
                    self.run(to.0, |replica, now, fx| replica.receive(message, now, fx));
                }
            }
            if quiet
                && self.net.is_empty()
                && self.writing.keys().all(|node| self.stalled.contains(node))
            {
                return;
            }
        }
        panic!("the cluster does not become idle");
    }

    fn wait(&mut self, ms: u64) {
        let end = self.now.plus(ms);
        while self.now < end {
            self.now = self.now.plus(100);
            for node in self.reachable() {
                self.run(node, Replica::tick);
            }
            self.settle();
        }
    }

    /// Publishes the numbers `first..first + n`, skipping duplicates. Returns how many duplicates
    /// are already committed.
    fn publish(&mut self, node: u64, first: u64, n: u32) -> Result<u32, NotLeader> {
        let origin = PublishRange { session: PRODUCER, first, n };
        let admitted = self.replicas[&node].admit(origin).unwrap();
        let n = n - admitted.skip;
        if n > 0 {
            let first = first + u64::from(admitted.skip);
            let origin = Some(PublishRange { session: PRODUCER, first, n });
            let op = OpBytes { origin, bytes: [1].into() };
            self.run(node, |replica, now, fx| replica.append(op, now, fx))?;
        }
        Ok(admitted.confirmed)
    }

    /// Returns the last publish that a leader has confirmed.
    fn confirmed(&self, node: u64) -> u64 {
        let of = |happened: &ReplicaEvent| match happened {
            ReplicaEvent::Confirmed { first, n, .. } => Some(first + u64::from(*n) - 1),
            _ => None,
        };
        self.happened[&node].iter().filter_map(of).max().unwrap_or(0)
    }

    fn visible(&self, node: u64) -> u64 {
        let of = |happened: &ReplicaEvent| match happened {
            ReplicaEvent::Visible(upto) => Some(upto.0),
            _ => None,
        };
        self.happened[&node].iter().filter_map(of).max().unwrap_or(0)
    }

    fn in_sync(&self) -> Vec<u64> {
        let assignment = self.meta.metadata.queue(self.queue.id).unwrap();
        let mut nodes: Vec<_> = assignment.in_sync().map(|node| node.0).collect();
        nodes.sort_unstable();
        nodes
    }

    fn leader(&self) -> Option<(u64, Epoch)> {
        let led =
            |(node, replica): (&u64, &Replica)| replica.leader_epoch().map(|epoch| (*node, epoch));
        self.replicas.iter().filter_map(led).max_by_key(|(_, epoch)| *epoch)
    }

    /// Returns the publishes in a replica's log.
    fn publishes(&self, node: u64) -> Vec<u64> {
        let of = |payload: &Payload| match payload {
            Payload::Op(op) => op.origin.map(|origin| origin.first..=origin.last()),
            _ => None,
        };
        let entries = self.replicas[&node].log().entries();
        entries.filter_map(|(_, entry)| of(&entry.payload)).flatten().collect()
    }
}

#[test]
fn publish_is_confirmed_once_the_whole_isr_has_fsynced_it() {
    let mut cluster = Cluster::mirrored(3);
    cluster.stalled = vec![3];
    cluster.publish(1, 1, 2).unwrap();
    cluster.settle();
    assert_eq!((cluster.visible(1), cluster.confirmed(1)), (2, 0));
    cluster.stalled.clear();
    cluster.settle();
    assert_eq!(cluster.confirmed(1), 2);
}

#[test]
fn lagging_follower_leaves_the_isr_and_rejoins_after_catching_up() {
    let mut cluster = Cluster::mirrored(3);
    cluster.cut = vec![3];
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    assert_eq!((cluster.confirmed(1), cluster.in_sync()), (0, vec![1, 2, 3]));
    cluster.wait(ISR_LAG_MS - 200);
    assert_eq!(cluster.in_sync(), [1, 2, 3]);
    cluster.wait(400);
    assert_eq!((cluster.confirmed(1), cluster.in_sync()), (1, vec![1, 2]));
    cluster.publish(1, 2, 5).unwrap();
    cluster.settle();
    cluster.cut.clear();
    // The resend timeout has doubled twice.
    cluster.wait(4 * RESEND_AFTER_MS + 200);
    assert_eq!((cluster.publishes(3), cluster.in_sync()), ((1..=6).collect(), vec![1, 2, 3]));
}

#[test]
fn declined_follower_is_proposed_again_after_a_delay() {
    let mut cluster = Cluster::mirrored(2);
    cluster.meta.fence(2);
    cluster.settle();
    assert_eq!(cluster.in_sync(), [1]);
    let cfg = |cluster: &Cluster| cluster.replicas[&1].config_version().unwrap().0;
    let before = cfg(&cluster);
    for n in 1..50 {
        cluster.publish(1, n, 1).unwrap();
        cluster.settle();
    }
    assert!(cfg(&cluster) <= before + 1, "proposed {} times", cfg(&cluster) - before);
    cluster.meta.unfence(2);
    cluster.wait(REJOIN_DELAY_MS + 200);
    assert_eq!((cluster.in_sync(), cluster.replicas[&1].next_deadline()), (vec![1, 2], None));
}

/// Returns a cluster whose node 3 is due to rejoin the ISR, but is cut off and lacks an entry that
/// is visible and not committed.
fn rejoining_without_a_visible_entry() -> Cluster {
    let mut cluster = Cluster::mirrored(3);
    cluster.meta.fence(3);
    cluster.settle();
    cluster.meta.unfence(3);
    cluster.wait(REJOIN_DELAY_MS - 100);
    (cluster.stalled, cluster.cut) = (vec![1], vec![3]);
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    cluster.wait(200);
    assert_eq!((cluster.visible(1), cluster.confirmed(1)), (2, 0));
    cluster
}

#[test]
fn follower_joins_only_with_all_visible_entries_which_wait_for_it() {
    let mut cluster = rejoining_without_a_visible_entry();
    cluster.publish(1, 2, 1).unwrap();
    cluster.settle();
    assert_eq!((cluster.visible(1), cluster.in_sync()), (2, vec![1, 2]));
    cluster.cut.clear();
    cluster.wait(2 * RESEND_AFTER_MS);
    assert_eq!((cluster.visible(1), cluster.in_sync()), (3, vec![1, 2, 3]));
}

#[test]
fn held_addition_of_a_stalled_follower_is_withdrawn() {
    let mut cluster = rejoining_without_a_visible_entry();
    let before = cluster.replicas[&1].config_version();
    cluster.stalled.clear();
    cluster.wait(ISR_LAG_MS + RESEND_AFTER_MS);
    assert_eq!((cluster.confirmed(1), cluster.replicas[&1].config_version()), (1, before));
}

#[test]
fn idle_queue_has_no_deadline() {
    let mut cluster = Cluster::mirrored(3);
    cluster.publish(1, 1, 1).unwrap();
    cluster.wait(2_000);
    assert_eq!(cluster.replicas[&1].next_deadline(), None);
    cluster.wait(10 * ISR_LAG_MS);
    assert_eq!(cluster.in_sync(), [1, 2, 3]);
}

#[test]
fn lost_commit_index_is_resent() {
    let mut cluster = Cluster::mirrored(2);
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    cluster.now = cluster.now.plus(RESEND_AFTER_MS);
    cluster.run(1, Replica::tick);
    assert!(!cluster.net.is_empty());
    cluster.net.clear();
    cluster.wait(2 * RESEND_AFTER_MS);
    assert_eq!(cluster.replicas[&2].commit(), cluster.replicas[&1].commit());
    assert_eq!(cluster.replicas[&1].next_deadline(), None);
}

#[test]
fn large_entry_is_resent_only_if_it_was_lost() {
    for lost in [false, true] {
        let mut cluster = Cluster::mirrored(2);
        let op = OpBytes { origin: None, bytes: vec![1; APPEND_BYTES_MAX].into() };
        cluster.run(1, |replica, now, fx| replica.append(op, now, fx)).unwrap();
        for _ in 0..3 {
            cluster.now = cluster.now.plus(RESEND_AFTER_MS);
            cluster.run(1, Replica::tick);
        }
        let entries = |(_, message): &(NodeId, ReplicaMessage)| match message {
            ReplicaMessage::Append(append) => append.entries.len(),
            _ => 0,
        };
        assert_eq!(cluster.net.iter().map(entries).sum::<usize>(), 1);
        if lost {
            cluster.net.pop_front();
        }
        cluster.settle();
        assert_eq!(cluster.replicas[&2].log().end(), cluster.replicas[&1].log().end());
    }
}

#[test]
fn leader_sends_nothing_until_its_epoch_start_is_durable() {
    let mut cluster = Cluster::new(2, &[("ha-mode", "all".into())]);
    cluster.stalled = vec![1];
    cluster.settle();
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    assert!(cluster.replicas[&2].log().end().index == OpIndex(0));
    cluster.stalled.clear();
    cluster.settle();
    assert_eq!((cluster.publishes(2), cluster.confirmed(1)), (vec![1], 1));
}

#[test]
fn resent_publish_is_deduplicated_and_confirmed_after_failover() {
    let mut cluster = Cluster::mirrored(3);
    cluster.publish(1, 1, 2).unwrap();
    cluster.wait(1_000);
    // Publish 3 reaches every follower, but the leader gets no acks.
    cluster.publish(1, 3, 1).unwrap();
    cluster.cut = vec![1];
    cluster.settle();
    cluster.meta.fence(1);
    cluster.settle();
    assert_eq!(cluster.leader(), Some((2, Epoch(2))));
    let confirmed = cluster.publish(2, 1, 4).unwrap();
    assert_eq!(confirmed, 3, "1 and 2 before the failover, 3 with the new epoch");
    cluster.settle();
    assert_eq!(cluster.confirmed(2), 4);
    assert_eq!(cluster.publishes(2), [1, 2, 3, 4]);
    assert_eq!(cluster.publishes(3), [1, 2, 3, 4]);
}

#[test]
fn deposed_leader_truncates_its_unreplicated_entries() {
    let mut cluster = Cluster::mirrored(3);
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    cluster.cut = vec![1];
    cluster.net.clear();
    cluster.publish(1, 2, 9).unwrap();
    cluster.net.clear();
    cluster.meta.fence(1);
    cluster.settle();
    cluster.publish(2, 2, 1).unwrap();
    cluster.settle();
    assert_eq!(cluster.confirmed(1), 1);
    cluster.cut.clear();
    cluster.meta.unfence(1);
    cluster.wait(1_000);
    assert_eq!(cluster.publishes(1), [1, 2]);
    assert_eq!(cluster.in_sync(), [1, 2, 3]);
    assert!(cluster.happened[&1].contains(&ReplicaEvent::Deposed));
    assert_eq!(cluster.publish(1, 3, 1), Err(NotLeader));
}

#[test]
fn followers_depose_a_leader_with_a_stale_epoch() {
    let mut cluster = Cluster::mirrored(3);
    cluster.meta.fence(1);
    cluster.cut = vec![1];
    cluster.settle();
    cluster.cut.clear();
    // The old leader has not seen the new assignment yet.
    cluster.publish(1, 1, 1).unwrap();
    let net = std::mem::take(&mut cluster.net);
    for (to, message) in net {
        cluster.run(to.0, |replica, now, fx| replica.receive(message, now, fx));
    }
    let net = std::mem::take(&mut cluster.net);
    assert!(net.iter().any(|(_, message)| matches!(message, ReplicaMessage::Stale(_))), "{net:?}");
    for (to, message) in net {
        cluster.run(to.0, |replica, now, fx| replica.receive(message, now, fx));
    }
    assert_eq!(cluster.replicas[&1].leader_epoch(), None);
}

#[test]
fn follower_behind_the_compacted_log_gets_a_snapshot() {
    let mut cluster = Cluster::mirrored(3);
    cluster.n_parts = 3;
    cluster.cut = vec![3];
    cluster.publish(1, 1, 4).unwrap();
    cluster.wait(3_000);
    assert_eq!(cluster.in_sync(), [1, 2]);
    let commit = cluster.replicas[&1].commit();
    cluster.run(1, |replica, _, _| assert_eq!(replica.compact(commit, usize::MAX), commit));
    cluster.cut.clear();
    cluster.wait(2_000);
    cluster.publish(1, 5, 1).unwrap();
    cluster.settle();
    assert_eq!(cluster.in_sync(), [1, 2, 3]);
    let parts = cluster.happened[&3].iter().filter_map(|happened| match happened {
        ReplicaEvent::Received(part) => Some(part.state.to_vec()),
        _ => None,
    });
    assert_eq!(parts.collect::<Vec<_>>(), [[0], [1], [2]]);
    assert_eq!(cluster.publishes(3), [5]);
    assert_eq!(cluster.replicas[&3].log().base().index, commit);
    // The snapshot has restored the producer state.
    cluster.cut = vec![1, 2];
    cluster.meta.fence(1);
    cluster.meta.fence(2);
    cluster.settle();
    assert_eq!(cluster.publish(3, 3, 4), Ok(3));
    assert_eq!(cluster.publishes(3), [5, 6]);
}

#[test]
fn log_after_a_snapshot_in_transfer_is_retained() {
    let mut cluster = Cluster::mirrored(2);
    cluster.n_parts = 2;
    cluster.cut = vec![2];
    cluster.publish(1, 1, 1).unwrap();
    cluster.wait(3_000);
    let copied = cluster.replicas[&1].commit();
    cluster.run(1, |replica, _, _| replica.compact(copied, usize::MAX));
    cluster.run(1, |replica, now, fx| replica.on_reconnect(NodeId(2), now, fx));
    cluster.publish(1, 2, 1).unwrap();
    cluster.settle();
    assert!(cluster.replicas[&1].commit() > copied);
    let all = OpIndex(u64::MAX);
    assert_eq!(cluster.run(1, |replica, _, _| replica.compact(all, usize::MAX)), copied);
    // A log that grows too long is compacted anyway, and a second snapshot follows.
    let commit = cluster.replicas[&1].commit();
    assert_eq!(cluster.run(1, |replica, _, _| replica.compact(all, 0)), commit);
    cluster.cut.clear();
    cluster.wait(2_000);
    cluster.publish(1, 3, 1).unwrap();
    cluster.settle();
    assert_eq!(cluster.in_sync(), [1, 2]);
    assert!(cluster.replicas[&2].log().base().index >= commit);
}

/// Gives node 2 a part of a snapshot beyond its log, and returns the part that it expects next.
fn receive_part(cluster: &mut Cluster, epoch: Epoch, part: u32) -> u32 {
    let follower = &cluster.replicas[&2];
    let part = SnapshotPart {
        queue: cluster.queue.id,
        rid: follower.replica_id(),
        epoch,
        leader: NodeId(1),
        cfg: follower.assignment().unwrap().cfg,
        at: Position { epoch: Epoch(1), index: OpIndex(50) },
        part,
        last: false,
        natural: false,
        sessions: Vec::new(),
        state: [].into(),
    };
    cluster.run(2, |replica, now, fx| replica.receive(ReplicaMessage::Part(part), now, fx));
    let Some((_, ReplicaMessage::PartAck(ack))) = cluster.net.pop_back() else { panic!("no ack") };
    ack.next
}

/// Returns a cluster whose follower has two parts of a snapshot, and the epoch.
fn receiving_snapshot() -> (Cluster, Epoch) {
    let mut cluster = Cluster::mirrored(2);
    let (_, epoch) = cluster.leader().unwrap();
    assert_eq!([0, 1].map(|part| receive_part(&mut cluster, epoch, part)), [1, 2]);
    (cluster, epoch)
}

#[test]
fn snapshot_does_not_continue_after_an_append() {
    let (mut cluster, epoch) = receiving_snapshot();
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    assert!(!cluster.replicas[&2].is_receiving_snapshot());
    assert_eq!(receive_part(&mut cluster, epoch, 2), 0);
}

#[test]
fn snapshot_does_not_continue_in_a_later_epoch() {
    let (mut cluster, epoch) = receiving_snapshot();
    assert_eq!(receive_part(&mut cluster, epoch.next(), 2), 0);
}

/// Returns a cluster whose manual-sync follower has rejoined after the leader compacted the entries
/// that it lacks, and the last compacted index.
fn rejoined_with_manual_sync() -> (Cluster, OpIndex) {
    let mut cluster = Cluster::with_manual_sync();
    cluster.cut = vec![2];
    cluster.publish(1, 1, 3).unwrap();
    cluster.wait(3_000);
    let commit = cluster.replicas[&1].commit();
    cluster.run(1, |replica, _, _| replica.compact(commit, usize::MAX));
    cluster.run(1, |replica, now, fx| replica.set_oldest_live(OpIndex(2), now, fx));
    cluster.cut.clear();
    cluster.wait(2_000);
    (cluster, commit)
}

#[test]
fn manual_sync_follower_joins_once_older_messages_are_consumed() {
    let (mut cluster, commit) = rejoined_with_manual_sync();
    cluster.publish(1, 4, 1).unwrap();
    cluster.wait(1_000);
    assert_eq!((cluster.publishes(2), cluster.in_sync()), (vec![4], vec![1]));
    assert_eq!(cluster.replicas[&2].lacks_upto(), commit);
    let after = OpIndex(commit.0 + 1);
    cluster.run(1, |replica, now, fx| replica.set_oldest_live(after, now, fx));
    cluster.settle();
    assert_eq!(cluster.in_sync(), [1, 2]);
    assert_eq!(cluster.replicas[&2].lacks_upto(), OpIndex(0));
}

#[test]
fn follower_keeps_the_log_that_its_delayed_acks_cover() {
    let mut cluster = Cluster::with_manual_sync();
    cluster.run(1, |replica, now, fx| replica.evict(NodeId(2), now, fx));
    cluster.publish(1, 1, 3).unwrap();
    cluster.deliver(2);
    for (node, ticket) in std::mem::take(&mut cluster.writing) {
        cluster.run(node, |replica, now, fx| replica.on_durable(ticket, now, fx));
    }
    cluster.learn_all();
    // The leader has received no ack, so it restarts the follower at the commit index.
    cluster.run(1, |replica, _, _| replica.compact(OpIndex(u64::MAX), usize::MAX));
    cluster.run(1, |replica, now, fx| replica.on_reconnect(NodeId(2), now, fx));
    assert!(
        cluster.net.iter().any(|(_, it)| matches!(it, ReplicaMessage::Part(part) if part.natural))
    );
    cluster.deliver(2);
    cluster.wait(3_000);
    assert_eq!((cluster.in_sync(), cluster.publishes(2)), (vec![1, 2], vec![1, 2, 3]));
}

#[test]
fn manual_sync_follower_ignores_an_older_assignment_that_has_it_in_sync() {
    let mut cluster = Cluster::with_manual_sync();
    let older = Arc::clone(cluster.replicas[&2].assignment().unwrap());
    cluster.cut = vec![2];
    cluster.publish(1, 1, 3).unwrap();
    cluster.wait(3_000);
    let commit = cluster.run(1, |replica, _, _| replica.compact(OpIndex(u64::MAX), usize::MAX));
    cluster.run(1, |replica, now, fx| replica.on_reconnect(NodeId(2), now, fx));
    cluster.deliver(2);
    let registered = cluster.meta.metadata.node(NodeId(2)).unwrap().incarnation;
    cluster.run(2, |replica, now, fx| replica.apply_assignment(&older, registered, now, fx));
    assert_eq!(cluster.replicas[&2].lacks_upto(), commit);
}

#[test]
fn manual_sync_follower_gets_a_snapshot_on_request() {
    let (mut cluster, _) = rejoined_with_manual_sync();
    assert_eq!(cluster.in_sync(), [1]);
    let (queue, mode) = (cluster.queue.id, SyncMode::Copy);
    cluster.meta.execute(ClusterCommand::SetSync { queue, mode }).unwrap();
    cluster.publish(1, 4, 1).unwrap();
    cluster.wait(2_000);
    assert_eq!(cluster.in_sync(), [1, 2]);
    assert!(
        cluster.happened[&2]
            .iter()
            .any(|it| matches!(it, ReplicaEvent::Received(part) if !part.natural))
    );
}

#[test]
fn operator_can_cancel_a_snapshot_transfer() {
    let (mut cluster, commit) = rejoined_with_manual_sync();
    cluster.n_parts = 50;
    let queue = cluster.queue.id;
    cluster.meta.execute(ClusterCommand::SetSync { queue, mode: SyncMode::Copy }).unwrap();
    for _ in 0..9 {
        cluster.learn_all();
        for (to, message) in std::mem::take(&mut cluster.net) {
            cluster.run(to.0, |replica, now, fx| replica.receive(message, now, fx));
        }
    }
    let parts = |cluster: &Cluster| {
        let part = |it: &&ReplicaEvent| matches!(it, ReplicaEvent::Received(part) if !part.natural);
        cluster.happened[&2].iter().filter(part).count()
    };
    assert!((1..9).contains(&parts(&cluster)), "{}", parts(&cluster));
    cluster.meta.execute(ClusterCommand::SetSync { queue, mode: SyncMode::Natural }).unwrap();
    cluster.wait(2_000);
    assert!(parts(&cluster) < 9 && cluster.in_sync() == [1]);
    cluster.publish(1, 4, 1).unwrap();
    cluster.run(1, |replica, now, fx| replica.set_oldest_live(OpIndex(commit.0 + 1), now, fx));
    cluster.settle();
    assert_eq!((cluster.in_sync(), cluster.publishes(2)), (vec![1, 2], vec![4]));
}

#[test]
fn a_quorum_queue_confirms_nothing_without_a_majority() {
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", "quorum");
    let queue = Queues::new(&[("max-length", 9.into())]).declare("q", arguments);
    let mut cluster = Cluster::of(3, queue);
    cluster.settle();
    cluster.cut = vec![2];
    cluster.publish(1, 1, 1).unwrap();
    cluster.wait(3_000);
    assert_eq!((cluster.in_sync(), cluster.confirmed(1)), (vec![1, 3], 1));
    cluster.cut = vec![2, 3];
    cluster.publish(1, 2, 1).unwrap();
    cluster.wait(3_000);
    assert_eq!((cluster.in_sync(), cluster.confirmed(1)), (vec![1], 1));
    assert_eq!(cluster.visible(1), 2);
    cluster.cut = vec![2];
    cluster.wait(2_000);
    assert_eq!((cluster.in_sync(), cluster.confirmed(1)), (vec![1, 3], 2));
}

#[test]
fn unregistered_process_does_nothing() {
    let mut cluster = Cluster::mirrored(2);
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    let old = cluster.replicas[&2].clone();
    cluster.meta.register(2, store_of(2)).unwrap();
    cluster.replicas.insert(2, old);
    cluster.open(2, RecoveredReplica::default());
    // The previous process is still running, and has no assignment.
    let assignment = Arc::clone(cluster.meta.metadata.queue(cluster.queue.id).unwrap());
    let mut stale =
        Replica::new(cluster.queue.id, NodeId(2), Incarnation(1), RecoveredReplica::default());
    let mut fx = Effects::default();
    let registered = cluster.meta.metadata.node(NodeId(2)).unwrap().incarnation;
    stale.apply_assignment(&assignment, registered, cluster.now, &mut fx);
    assert!(stale.assignment().is_none());
    cluster.run(1, |replica, now, fx| replica.on_reconnect(NodeId(2), now, fx));
    for (_, message) in &cluster.net {
        stale.receive(message.clone(), cluster.now, &mut fx);
    }
    assert!(fx.sends.is_empty() && fx.writes.is_empty() && stale.log().end().index == OpIndex(0));
}

#[test]
fn unclean_promotion_quarantines_the_old_replicas() {
    let always = [("ha-mode", "all".into()), ("ha-promote-on-failure", "always".into())];
    let mut cluster = Cluster::new(2, &always);
    cluster.settle();
    cluster.publish(1, 1, 1).unwrap();
    cluster.wait(1_000);
    cluster.cut = vec![2];
    cluster.publish(1, 2, 1).unwrap();
    cluster.wait(3_000);
    assert_eq!((cluster.in_sync(), cluster.confirmed(1)), (vec![1], 2));
    let rid = cluster.replicas[&1].replica_id();
    cluster.meta.fence(1);
    cluster.cut = vec![1];
    cluster.settle();
    assert_eq!(cluster.leader().map(|(node, _)| node), Some(2));
    cluster.publish(2, 2, 4).unwrap();
    cluster.settle();
    cluster.cut.clear();
    cluster.meta.unfence(1);
    cluster.wait(2_000);
    assert!(cluster.happened[&1].contains(&ReplicaEvent::Quarantined { rid }));
    assert_eq!((cluster.publishes(1), cluster.in_sync()), ((1..=5).collect(), vec![1, 2]));
}

#[test]
fn restarted_follower_resumes_from_its_disk() {
    let mut cluster = Cluster::mirrored(2);
    cluster.publish(1, 1, 2).unwrap();
    cluster.settle();
    let replica = &cluster.replicas[&2];
    let entries = replica.log().entries().map(|(_, entry)| entry.clone()).collect();
    let recovered =
        RecoveredReplica { rid: replica.replica_id(), entries, ..RecoveredReplica::default() };
    cluster.meta.register(2, store_of(2)).unwrap();
    cluster.open(2, recovered);
    cluster.publish(1, 3, 1).unwrap();
    cluster.settle();
    cluster.wait(1_000);
    assert_eq!((cluster.publishes(2), cluster.in_sync()), (vec![1, 2, 3], vec![1, 2]));
    assert_eq!(cluster.confirmed(1), 3);
}

#[test]
fn new_leader_waits_for_the_leases_of_all_earlier_leaders() {
    let mut cluster = Cluster::mirrored(3);
    let lease = LEASE_MS + LEASE_MS / 10;
    cluster.cut = vec![1];
    cluster.meta.fence_early(1);
    cluster.settle();
    let first_is_over = cluster.now.plus(lease);
    assert_eq!(cluster.replicas[&2].deliver_from(), first_is_over);
    // The second leader has been silent for a full node timeout when the third is elected.
    cluster.wait(100);
    cluster.cut = vec![1, 2];
    cluster.meta.fence(2);
    cluster.settle();
    assert_eq!(cluster.replicas[&3].leader_epoch(), Some(Epoch(3)));
    assert_eq!(cluster.replicas[&3].deliver_from(), first_is_over);
    // A replica that missed the earlier epochs must wait for a full lease.
    cluster.open(2, RecoveredReplica::default());
    cluster.cut = vec![1];
    cluster.settle();
    assert_eq!(cluster.replicas[&2].deliver_from(), cluster.now.plus(lease));
}
