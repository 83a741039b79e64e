//! Copies of one queue talking to each other: what is visible, committed and confirmed, and when.

use super::super::leader::REJOIN_DELAY_MS;
use super::super::{
    APPEND_BYTES_MAX, Effects, ISR_LAG_MS, NextPart, NotLeader, OpBytes, Payload, PublishRange,
    RESEND_AFTER_MS, RecoveredReplica, Replica, ReplicaEvent, ReplicaMessage, WriteTicket,
};
use crate::ids::{Epoch, Incarnation, NodeId, ProducerId};
use crate::liveness::LEASE_MS;
use crate::metadata::tests::support::{Queues, TestMetadata, store_of};
use crate::metadata::{ClusterCommand, SyncMode};
use leveret_engine::{OpIndex, ParameterValue, QueueMeta, Table, Timestamp};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const PRODUCER: ProducerId = ProducerId { incarnation: Incarnation(1), channel: 7 };

/// A cluster whose network and disks work when they are told to.
struct Cluster {
    meta: TestMetadata,
    queue: Arc<QueueMeta>,
    replicas: BTreeMap<u64, Replica>,
    net: VecDeque<(NodeId, ReplicaMessage)>,
    /// What each node's disk has not done yet.
    writing: BTreeMap<u64, WriteTicket>,
    happened: BTreeMap<u64, Vec<ReplicaEvent>>,
    /// Nodes that nobody reaches.
    cut: Vec<u64>,
    /// Disks that do nothing.
    stuck: Vec<u64>,
    n_parts: u32,
    now: Timestamp,
}

impl Cluster {
    /// Nodes 1 to `n` with a copy each; node 1 leads.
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
            stuck: Vec::new(),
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

    /// Two copies, of which the mirror is synchronised by hand.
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
        for supply in fx.supplies {
            let last = supply.part + 1 == self.n_parts;
            let state = [u8::try_from(supply.part).unwrap()].into();
            let mut made = Effects::default();
            let replica = self.replicas.get_mut(&node).unwrap();
            let follows = if last { NextPart::Nothing } else { NextPart::AtOnce };
            replica.send_snapshot_part(&supply, state, follows, self.now, &mut made);
            self.net.extend(made.sends);
        }
        for isr_change in fx.alterations {
            // What does not fit any more changes nothing.
            let _ = self.meta.execute(ClusterCommand::Alter(isr_change));
        }
        out
    }

    fn reachable(&self) -> Vec<u64> {
        self.replicas.keys().copied().filter(|node| !self.cut.contains(node)).collect()
    }

    fn learn_all(&mut self) {
        let record = Arc::clone(self.meta.metadata.queue(self.queue.id).unwrap());
        for node in self.reachable() {
            let registered = self.meta.metadata.node(NodeId(node)).unwrap().incarnation;
            self.run(node, |replica, now, fx| {
                replica.apply_assignment(&record, registered, now, fx)
            });
        }
    }

    /// What is on its way to a node arrives.
    fn deliver(&mut self, node: u64) {
        let (its, others): (VecDeque<_>, _) = self.net.drain(..).partition(|(to, _)| to.0 == node);
        self.net = others;
        for (_, message) in its {
            self.run(node, |replica, now, fx| replica.receive(message, now, fx));
        }
    }

    /// Everything happens until nothing does.
    fn settle(&mut self) {
        for _ in 0..100 {
            self.learn_all();
            let writing: Vec<_> =
                self.writing.extract_if(.., |node, _| !self.stuck.contains(node)).collect();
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
                && self.writing.keys().all(|node| self.stuck.contains(node))
            {
                return;
            }
        }
        panic!("it never settles");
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

    /// Publishes number `first` to `first + n - 1`, unless they are there.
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

    /// The last publish that a leader has confirmed.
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
        let record = self.meta.metadata.queue(self.queue.id).unwrap();
        let mut nodes: Vec<_> = record.in_sync().map(|node| node.0).collect();
        nodes.sort_unstable();
        nodes
    }

    fn leader(&self) -> Option<(u64, Epoch)> {
        let led =
            |(node, replica): (&u64, &Replica)| replica.leader_epoch().map(|epoch| (*node, epoch));
        self.replicas.iter().filter_map(led).max_by_key(|(_, epoch)| *epoch)
    }

    /// The ops of a copy: the publishes it has.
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
fn a_persistent_publish_is_confirmed_when_it_is_on_all_disks_in_sync() {
    let mut cluster = Cluster::mirrored(3);
    cluster.stuck = vec![3];
    cluster.publish(1, 1, 2).unwrap();
    cluster.settle();
    assert_eq!((cluster.visible(1), cluster.confirmed(1)), (2, 0));
    cluster.stuck.clear();
    cluster.settle();
    assert_eq!(cluster.confirmed(1), 2);
}

#[test]
fn a_mirror_that_gets_no_further_is_taken_out_and_comes_back_with_what_it_lacks() {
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
    cluster.wait(1_000);
    assert_eq!((cluster.publishes(3), cluster.in_sync()), ((1..=6).collect(), vec![1, 2, 3]));
}

#[test]
fn a_mirror_that_only_its_leader_reaches_is_asked_for_again_after_a_pause() {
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
    assert!(cfg(&cluster) <= before + 1, "asked for {} times", cfg(&cluster) - before);
    cluster.meta.unfence(2);
    cluster.wait(REJOIN_DELAY_MS + 200);
    assert_eq!((cluster.in_sync(), cluster.replicas[&1].next_deadline()), (vec![1, 2], None));
}

#[test]
fn an_idle_queue_asks_for_nothing() {
    let mut cluster = Cluster::mirrored(3);
    cluster.publish(1, 1, 1).unwrap();
    cluster.wait(2_000);
    assert_eq!(cluster.replicas[&1].next_deadline(), None);
    cluster.wait(10 * ISR_LAG_MS);
    assert_eq!(cluster.in_sync(), [1, 2, 3]);
}

#[test]
fn a_mirror_that_missed_what_is_committed_is_told_again() {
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
fn a_large_message_is_sent_again_only_if_it_was_lost() {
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
fn a_leader_says_nothing_before_the_start_of_its_epoch_is_on_its_disk() {
    let mut cluster = Cluster::new(2, &[("ha-mode", "all".into())]);
    cluster.stuck = vec![1];
    cluster.settle();
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    assert!(cluster.replicas[&2].log().end().index == OpIndex(0));
    cluster.stuck.clear();
    cluster.settle();
    assert_eq!((cluster.publishes(2), cluster.confirmed(1)), (vec![1], 1));
}

#[test]
fn after_a_failover_a_resent_publish_is_known_and_confirmed_once_it_is_safe() {
    let mut cluster = Cluster::mirrored(3);
    cluster.publish(1, 1, 2).unwrap();
    cluster.wait(1_000);
    // Number 3 reaches everybody, but the leader does not hear of it.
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
fn what_a_deposed_leader_has_alone_is_cut_off_when_it_comes_back() {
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
fn a_deposed_leader_that_knows_nothing_of_it_hears_it_from_its_mirrors() {
    let mut cluster = Cluster::mirrored(3);
    cluster.meta.fence(1);
    cluster.cut = vec![1];
    cluster.settle();
    cluster.cut.clear();
    // It has not learnt the new record yet.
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
fn a_mirror_whose_part_of_the_log_is_gone_is_copied_to_part_by_part() {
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
    // It knows the publishes that are in the copy.
    cluster.cut = vec![1, 2];
    cluster.meta.fence(1);
    cluster.meta.fence(2);
    cluster.settle();
    assert_eq!(cluster.publish(3, 3, 4), Ok(3));
    assert_eq!(cluster.publishes(3), [5, 6]);
}

#[test]
fn while_a_copy_is_under_way_the_log_behind_it_stays() {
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
    // Unless it has become too long: then the copy is followed by another one.
    let commit = cluster.replicas[&1].commit();
    assert_eq!(cluster.run(1, |replica, _, _| replica.compact(all, 0)), commit);
    cluster.cut.clear();
    cluster.wait(2_000);
    cluster.publish(1, 3, 1).unwrap();
    cluster.settle();
    assert_eq!(cluster.in_sync(), [1, 2]);
    assert!(cluster.replicas[&2].log().base().index >= commit);
}

/// A mirror that is synchronised by hand and back after it was away, while its leader has retired what it lacks: the
/// entries up to the one returned.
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
fn a_mirror_that_gets_only_what_is_new_is_in_sync_when_what_is_older_is_consumed() {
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
fn a_mirror_whose_acks_are_late_keeps_what_they_speak_of() {
    let mut cluster = Cluster::with_manual_sync();
    cluster.run(1, |replica, now, fx| replica.evict(NodeId(2), now, fx));
    cluster.publish(1, 1, 3).unwrap();
    cluster.deliver(2);
    for (node, ticket) in std::mem::take(&mut cluster.writing) {
        cluster.run(node, |replica, now, fx| replica.on_durable(ticket, now, fx));
    }
    cluster.learn_all();
    // The leader has heard nothing, and lets it begin again with what is new.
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
fn such_a_mirror_does_not_believe_an_older_record_that_has_it_in_sync() {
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
fn such_a_mirror_is_copied_to_when_an_operator_asks_for_it() {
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
fn a_copy_that_is_under_way_ends_when_an_operator_asks_for_that() {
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
fn a_process_that_is_not_the_registered_one_acts_on_nothing() {
    let mut cluster = Cluster::mirrored(2);
    cluster.publish(1, 1, 1).unwrap();
    cluster.settle();
    let old = cluster.replicas[&2].clone();
    cluster.meta.register(2, store_of(2)).unwrap();
    cluster.replicas.insert(2, old);
    cluster.open(2, RecoveredReplica::default());
    // The process before this one is still there somewhere; it knows of no record.
    let record = Arc::clone(cluster.meta.metadata.queue(cluster.queue.id).unwrap());
    let mut stale =
        Replica::new(cluster.queue.id, NodeId(2), Incarnation(1), RecoveredReplica::default());
    let mut fx = Effects::default();
    let registered = cluster.meta.metadata.node(NodeId(2)).unwrap().incarnation;
    stale.apply_assignment(&record, registered, cluster.now, &mut fx);
    assert!(stale.assignment().is_none());
    cluster.run(1, |replica, now, fx| replica.on_reconnect(NodeId(2), now, fx));
    for (_, message) in &cluster.net {
        stale.receive(message.clone(), cluster.now, &mut fx);
    }
    assert!(fx.sends.is_empty() && fx.writes.is_empty() && stale.log().end().index == OpIndex(0));
}

#[test]
fn after_an_unclean_promotion_the_old_copies_are_set_aside() {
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
fn a_copy_that_started_again_goes_on_with_what_its_disk_has() {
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
fn a_leader_waits_for_the_leases_of_all_before_it() {
    let mut cluster = Cluster::mirrored(3);
    let lease = LEASE_MS + LEASE_MS / 10;
    cluster.cut = vec![1];
    cluster.meta.fence_early(1);
    cluster.settle();
    let first_is_over = cluster.now.plus(lease);
    assert_eq!(cluster.replicas[&2].deliver_from(), first_is_over);
    // The second leader has not been heard of for long when it is chosen.
    cluster.wait(100);
    cluster.cut = vec![1, 2];
    cluster.meta.fence(2);
    cluster.settle();
    assert_eq!(cluster.replicas[&3].leader_epoch(), Some(Epoch(3)));
    assert_eq!(cluster.replicas[&3].deliver_from(), first_is_over);
    // It has not followed what was agreed on, so it cannot know.
    cluster.open(2, RecoveredReplica::default());
    cluster.cut = vec![1];
    cluster.settle();
    assert_eq!(cluster.replicas[&2].deliver_from(), cluster.now.plus(lease));
}
