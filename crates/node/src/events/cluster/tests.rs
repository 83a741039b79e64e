//! Tests of which node sends a cluster event when nodes fail.

use std::collections::BTreeSet;
use std::task::Waker;

use leveret_cluster::metadata::{MetadataEvent, TimedEvent};
use leveret_engine::event::cluster::{ClusterEvent, ClusterEventInfo};
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, Table, Timestamp};
use rand::RngExt;

use super::outbox::{Outbox, PendingClusterEvent, WAITING_MAX};
use crate::testing::World;

/// A webhook that all nodes post to.
#[derive(Default)]
struct Webhook {
    /// The node that cannot reach the webhook.
    unreachable_from: Option<usize>,
    /// The received events, each with the node that posted it.
    received: Vec<(usize, ClusterEvent, Timestamp, String)>,
}

impl Webhook {
    /// Advances time while nodes post their events. A node may crash between posting an event and
    /// notifying its peers.
    fn run_for(&mut self, world: &mut World, ms: u64) {
        for _ in 0..ms / 50 {
            world.run_for(50);
            for of in 0..world.len() {
                let Some(node) = world.node(of) else { continue };
                let taken = node.take_cluster_events(Waker::noop()).notices;
                for pending in taken.iter().filter(|one| node.is_event_pending(one)) {
                    self.post(of, pending, || node.mark_event_sent(pending));
                }
            }
            world.pump();
        }
    }

    fn post(&mut self, by: usize, pending: &PendingClusterEvent, taken: impl FnOnce()) {
        if self.unreachable_from != Some(by) {
            let notice = &pending.notice;
            self.received.push((by, notice.event, pending.at(), notice.detail.clone()));
            taken();
        }
    }

    /// Returns the nodes that posted events of this kind, in order.
    fn senders(&self, event: ClusterEvent) -> Vec<usize> {
        self.received.iter().filter(|(_, kind, ..)| *kind == event).map(|(by, ..)| *by).collect()
    }
}

/// Returns `n` nodes, a queue that is mirrored on all of them and led by node 0, and a webhook with
/// the setup events cleared.
fn cluster(n: usize, seed: u64) -> (World, QueueId, Webhook) {
    let (mut world, mut hook) = (World::new(n, seed), Webhook::default());
    (0..n).for_each(|of| world.node(of).unwrap().expect_event_sender());
    world.set_policy("main", &[("ha-mode", ParameterValue::String("all".into()))]);
    let queue = world.declare(0, "main");
    world.run_until("in sync", |world| world.in_sync(queue).len() == n);
    hook.run_for(&mut world, 2_000);
    hook.received.clear();
    (world, queue, hook)
}

#[test]
fn oldest_node_sends_events_and_the_next_takes_over_when_it_crashes() {
    let (mut world, queue, mut hook) = cluster(5, 1);
    world.crash(4, 0);
    hook.run_for(&mut world, 30_000);
    assert_eq!(hook.senders(ClusterEvent::NodeDown), [0]);
    // The sending node and the next oldest crash right after they learn of an event.
    world.move_leader(queue, 1);
    world.run_for(30);
    world.crash(0, 0);
    world.crash(1, 0);
    hook.run_for(&mut world, 30_000);
    assert_eq!(hook.senders(ClusterEvent::QueueMoved), [2]);
    assert_eq!(hook.senders(ClusterEvent::NodeDown), [0, 2, 2]);
    assert_eq!(hook.senders(ClusterEvent::QueuePromoted), [2]);
    // A node's return is reported by the oldest node that stayed up.
    world.start(0);
    hook.run_for(&mut world, 30_000);
    assert_eq!(hook.senders(ClusterEvent::NodeUp), [2]);
}

#[test]
fn events_of_a_queue_give_their_reason() {
    let (mut world, queue, mut hook) = cluster(3, 4);
    world.move_leader(queue, 1);
    hook.run_for(&mut world, 5_000);
    world.crash(1, 0);
    hook.run_for(&mut world, 10_000);
    world.start(1);
    hook.run_for(&mut world, 10_000);
    for (event, reason) in [
        (ClusterEvent::QueueMoved, "because a transfer was requested"),
        (ClusterEvent::QueuePromoted, "is down"),
        (ClusterEvent::QueueLostSync, "is down"),
        (ClusterEvent::QueueInSync, "because the follower has caught up"),
    ] {
        let mut of_kind = hook.received.iter().filter(|(_, kind, ..)| *kind == event);
        let is_found =
            of_kind.any(|(.., it)| it.starts_with("queue 'main'") && it.ends_with(reason));
        assert!(is_found, "{event:?}: {:?}", hook.received);
    }
}

#[test]
fn full_outbox_drops_events_of_queues_before_those_of_nodes() {
    let pending = |n: u64, queue: Option<&str>| {
        let timed = TimedEvent { at: Timestamp(n), notice: MetadataEvent::QueueLost(QueueId(n)) };
        let (event, queue) = (ClusterEvent::QueueLost, queue.map(|it| ("/".into(), it.into())));
        let notice = ClusterEventInfo { event, node: "n".into(), queue, detail: String::new() };
        vec![PendingClusterEvent { timed, notice }]
    };
    let mut outbox = Outbox::default();
    outbox.push(pending(0, None));
    (1..=WAITING_MAX as u64).for_each(|n| outbox.push(pending(n, Some("q"))));
    let kept = outbox.advance(0, Timestamp(0));
    assert_eq!((kept.len(), outbox.dropped), (WAITING_MAX, 1));
    assert_eq!([kept[0].at(), kept[1].at()], [Timestamp(0), Timestamp(2)]);
}

#[test]
fn event_reports_that_a_queue_lost_its_majority() {
    let (mut world, mut hook) = (World::new(2, 3), Webhook::default());
    (0..2).for_each(|of| world.node(of).unwrap().expect_event_sender());
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", "quorum");
    let queue = world.declare_as(0, "main", arguments);
    world.run_until("in sync", |world| world.in_sync(queue).len() == 2);
    world.crash(1, 0);
    hook.run_for(&mut world, 10_000);
    let lost = hook.received.iter().find(|(_, event, ..)| *event == ClusterEvent::QueueLostSync);
    assert!(lost.is_some_and(|(.., detail)| detail.contains("majority")), "{:?}", hook.received);
}

#[test]
fn next_node_sends_event_if_the_oldest_cannot_reach_the_webhook() {
    let (mut world, queue, mut hook) = cluster(3, 2);
    hook.unreachable_from = Some(0);
    world.move_leader(queue, 1);
    hook.run_for(&mut world, 5_000);
    assert_eq!(hook.received, []);
    hook.run_for(&mut world, 10_000);
    assert_eq!(hook.senders(ClusterEvent::QueueMoved), [1]);
    hook.unreachable_from = None;
    hook.run_for(&mut world, 30_000);
    assert_eq!(hook.senders(ClusterEvent::QueueMoved), [1]);
}

#[test]
fn every_event_known_to_a_surviving_node_is_sent() {
    for seed in 100..130 {
        let (mut world, queue, mut hook) = cluster(5, seed);
        let before = world.node(4).unwrap().cluster_event_counts();
        let mut crashes = 0;
        for _ in 0..8 {
            let of = world.random.random_range(0..4);
            match world.random.random_range(0..4) {
                0 if world.n_up() > 3 => {
                    world.crash(of, 0);
                    crashes += 1;
                }
                1 => {
                    world.start(of);
                    world.node(of).unwrap().expect_event_sender();
                }
                2 => world.flap(of, (of + 1) % 4),
                _ => world.move_leader(queue, of),
            }
            let ms = [50, 600, 7_000][world.random.random_range(0..3)];
            hook.run_for(&mut world, ms);
        }
        hook.run_for(&mut world, 60_000);
        let after = world.node(4).unwrap().cluster_event_counts();
        let received: BTreeSet<_> = hook
            .received
            .iter()
            .map(|(_, event, at, detail)| (event.name(), *at, detail))
            .collect();
        for ((event, before), (_, after)) in before.into_iter().zip(after) {
            let n = received.iter().filter(|(name, ..)| *name == event.name()).count() as u64;
            assert_eq!(n, after - before, "seed {seed}: {event:?}\n{:?}", world.history);
        }
        let again = hook.received.len() - received.len();
        assert!(
            again <= crashes,
            "seed {seed}: {again} events were resent after {crashes} crashes"
        );
    }
}
