//! A quorum queue whose followers are behind connections of limited bandwidth, in virtual time.

use super::super::pace::{KEEP_UP_MS, PeerPace};
use super::super::{Effects, OpBytes, RecoveredReplica, Replica, ReplicaMessage, WriteTicket};
use crate::ids::NodeId;
use crate::metadata::tests::support::{Queues, TestMetadata};
use crate::metadata::{ClusterCommand, QueueAssignment};
use leveret_model::{QueueId, Table, Timestamp};
use std::collections::VecDeque;
use std::sync::Arc;

/// Connection speeds in bytes per millisecond: 10 and 200 Mbit/s.
const SLOW: u64 = 1_250;
const FAST: u64 = 25_000;

const FSYNC_MS: u64 = 2;

/// A publisher that keeps `window` entries of `bytes` unconfirmed.
#[derive(Clone, Copy, Debug)]
struct Load {
    bytes: usize,
    window: u64,
}

const ONE_AT_A_TIME: Load = Load { bytes: 64_000, window: 1 };
const SMALL_WINDOW: Load = Load { bytes: 4_000, window: 50 };
const LARGE_WINDOW: Load = Load { bytes: 100_000, window: 160 };
const IDLE: Load = Load { bytes: 0, window: 0 };

/// One replica, with its disk and the connection from the leader.
struct Member {
    replica: Replica,
    bytes_per_ms: u64,
    /// The messages on the connection, each with its arrival time in microseconds.
    path: VecDeque<(u64, ReplicaMessage)>,
    carried_bytes: u64,
    unsynced: Option<WriteTicket>,
    syncing: Option<(u64, WriteTicket)>,
    is_up: bool,
    pace: PeerPace,
}

/// The first member leads.
struct Cluster {
    meta: TestMetadata,
    queue: QueueId,
    members: Vec<Member>,
    now: u64,
    n_isr_changes: u32,
}

impl Cluster {
    fn quorum(paths: &[u64]) -> Self {
        let mut arguments = Table::new();
        arguments.insert("x-queue-type", "quorum");
        arguments.insert("x-quorum-initial-group-size", 5);
        Self::new(paths, arguments)
    }

    fn new(paths: &[u64], arguments: Table) -> Self {
        let mut meta = TestMetadata::at_v1(paths.len() as u64 + 1);
        let queue = Queues::new(&[("ha-mode", "all".into())]).declare("q", arguments);
        meta.add(&queue, 1);
        let members = (1..).map(NodeId).zip([FAST].iter().chain(paths)).map(|(node, speed)| {
            let incarnation = meta.metadata.node(node).unwrap().incarnation;
            Member {
                replica: Replica::new(queue.id, node, incarnation, RecoveredReplica::default()),
                bytes_per_ms: *speed,
                path: VecDeque::new(),
                carried_bytes: 0,
                unsynced: None,
                syncing: None,
                is_up: true,
                pace: PeerPace::default(),
            }
        });
        let members = members.collect();
        let mut cluster = Self { meta, queue: queue.id, members, now: 0, n_isr_changes: 0 };
        cluster.run_for(100, IDLE);
        cluster
    }

    fn assignment(&self) -> &Arc<QueueAssignment> {
        self.meta.metadata.queue(self.queue).unwrap()
    }

    fn in_sync(&self) -> Vec<u64> {
        self.assignment().in_sync().map(|node| node.0).collect()
    }

    fn with(&mut self, at: usize, work: impl FnOnce(&mut Replica, Timestamp, &mut Effects)) {
        let (mut fx, member) = (Effects::default(), &mut self.members[at]);
        work(&mut member.replica, Timestamp(self.now), &mut fx);
        member.unsynced = fx.writes.last().map(|write| write.ticket).or(member.unsynced);
        for (to, message) in fx.sends {
            let to = &mut self.members[usize::try_from(to.0 - 1).unwrap()];
            let free_at = to.path.back().map_or(0, |(at, _)| *at).max(self.now * 1_000);
            let bytes = message.byte_len() as u64;
            to.carried_bytes += bytes;
            to.path.push_back((free_at + bytes * 1_000 / to.bytes_per_ms, message));
        }
        for change in fx.alterations {
            self.n_isr_changes +=
                u32::from(self.meta.execute(ClusterCommand::Alter(change)).is_ok());
        }
    }

    fn step(&mut self, at: usize) {
        let (now, assignment) = (self.now, Arc::clone(self.assignment()));
        if self.members[at].replica.assignment() != Some(&assignment) {
            let incarnation = self.members[at].replica.incarnation;
            self.with(at, |it, now, fx| it.apply_assignment(&assignment, incarnation, now, fx));
        }
        while let Some((_, message)) = self.members[at].path.pop_front_if(|it| it.0 <= now * 1_000)
        {
            self.with(at, |replica, now, fx| replica.receive(message, now, fx));
            for (peer, node) in (0..self.members.len()).zip(1..) {
                let mut pace = self.members[peer].pace;
                self.with(at, |it, now, fx| it.report_pace(NodeId(node), &mut pace, now, fx));
                self.members[peer].pace = pace;
            }
        }
        if let Some((_, ticket)) = self.members[at].syncing.take_if(|(done, _)| *done <= now) {
            self.with(at, |replica, now, fx| replica.on_durable(ticket, now, fx));
        }
        let member = &mut self.members[at];
        if member.syncing.is_none() {
            member.syncing = member.unsynced.take().map(|ticket| (now + FSYNC_MS, ticket));
        }
        if member.replica.next_deadline().is_some_and(|due| due.0 <= now) {
            self.with(at, Replica::tick);
        }
    }

    /// Returns the committed bytes per millisecond.
    fn run_for(&mut self, ms: u64, load: Load) -> u64 {
        let (before, bytes) = (self.members[0].replica.commit(), Arc::from(vec![0; load.bytes]));
        for _ in 0..ms {
            self.now += 1;
            for at in 0..self.members.len() {
                if self.members[at].is_up {
                    self.step(at);
                }
            }
            let leader = &self.members[0].replica;
            for _ in leader.log().end().index.0 - leader.commit().0..load.window {
                let op = OpBytes { origin: None, bytes: Arc::clone(&bytes) };
                self.with(0, |replica, now, fx| _ = replica.append(op, now, fx).unwrap());
            }
        }
        (self.members[0].replica.commit().0 - before.0) * load.bytes as u64 / ms
    }

    /// Runs a load until the ISR changes, and returns how long that took.
    fn run_until_change(&mut self, load: Load) -> u64 {
        let (start, before) = (self.now, self.n_isr_changes);
        while self.n_isr_changes == before {
            assert!(self.now < start + 60_000, "the ISR stays {:?}", self.in_sync());
            self.run_for(10, load);
        }
        self.now - start
    }
}

#[test]
fn slow_follower_leaves_the_isr_and_stays_out_under_load() {
    for load in [ONE_AT_A_TIME, SMALL_WINDOW, LARGE_WINDOW] {
        let mut cluster = Cluster::quorum(&[FAST, SLOW]);
        let took = cluster.run_until_change(load);
        assert!((2_500..6_000).contains(&took), "{load:?}: {took} ms");
        assert!(cluster.in_sync() == [1, 2] && cluster.members[0].replica.is_slow(NodeId(3)));
        let rate = cluster.run_for(2 * KEEP_UP_MS, ONE_AT_A_TIME);
        assert!(rate > 4 * SLOW && cluster.n_isr_changes == 1, "{load:?}: {rate} bytes/ms");
    }
}

#[test]
fn equally_slow_followers_stay_in_the_isr_and_get_each_entry_once() {
    for load in [ONE_AT_A_TIME, SMALL_WINDOW, LARGE_WINDOW] {
        let mut cluster = Cluster::quorum(&[SLOW, SLOW]);
        cluster.run_for(1_000, load);
        // One of them falls behind, and cannot catch up on its saturated connection.
        cluster.members[2].path.iter_mut().for_each(|(at, _)| *at += 300_000);
        let rate = cluster.run_for(10_000, load);
        assert!(rate > SLOW * 3 / 4 && cluster.n_isr_changes == 0, "{load:?}: {rate} bytes/ms");
        let logged = cluster.members[0].replica.log().byte_len() as u64;
        assert!(cluster.members[2].carried_bytes <= logged + 1_000, "{load:?}");
    }
}

#[test]
fn short_bursts_leave_a_slow_follower_in_the_isr() {
    let mut cluster = Cluster::quorum(&[FAST, SLOW]);
    for _ in 0..4 {
        cluster.run_for(1, Load { bytes: 100_000, window: 20 });
        cluster.run_for(4_000, IDLE);
    }
    assert_eq!(cluster.n_isr_changes, 0);
}

#[test]
fn mirrored_classic_queue_waits_for_a_slow_mirror() {
    let mut cluster = Cluster::new(&[FAST, SLOW], Table::new());
    cluster.run_for(6_000, ONE_AT_A_TIME);
    assert_eq!(cluster.n_isr_changes, 0);
}

#[test]
fn only_a_minority_is_removed_for_being_slow() {
    let mut cluster = Cluster::quorum(&[FAST, 5 * SLOW, SLOW, SLOW / 2]);
    cluster.run_for(12_000, ONE_AT_A_TIME);
    assert_eq!((cluster.in_sync(), cluster.n_isr_changes), (vec![1, 2, 3], 2));
}

#[test]
fn slow_follower_rejoins_after_a_delay_that_doubles() {
    let mut cluster = Cluster::quorum(&[FAST, SLOW]);
    for delay in [KEEP_UP_MS, 2 * KEEP_UP_MS] {
        cluster.run_until_change(ONE_AT_A_TIME);
        let took = cluster.run_until_change(IDLE);
        assert!((delay - 100..delay + 2_000).contains(&took), "{took} ms");
        cluster.run_for(10, IDLE);
        assert!(cluster.in_sync() == [1, 2, 3] && !cluster.members[0].replica.is_slow(NodeId(3)));
    }
}

#[test]
fn slow_follower_rejoins_at_once_when_the_majority_needs_it() {
    let mut cluster = Cluster::quorum(&[FAST, SLOW]);
    cluster.run_until_change(ONE_AT_A_TIME);
    cluster.run_for(100, ONE_AT_A_TIME);
    cluster.members[1].is_up = false;
    cluster.meta.fence(2);
    assert!(cluster.run_until_change(ONE_AT_A_TIME) < KEEP_UP_MS / 2);
    assert!(cluster.run_for(6_000, ONE_AT_A_TIME) > SLOW / 2);
    assert_eq!(cluster.in_sync(), [1, 3]);
}
