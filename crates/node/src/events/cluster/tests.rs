//! Who tells operators, when nodes fail that were to.

use std::collections::BTreeSet;
use std::task::Waker;

use leveret_engine::event::cluster::ClusterEvent;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, Table, Timestamp};
use rand::Rng;

use super::outbox::PendingClusterEvent;
use crate::testing::World;

/// A webhook that all nodes post to.
#[derive(Default)]
struct Hook {
    /// The node that does not reach it.
    unreached_by: Option<usize>,
    /// What it was told, and by which node.
    told: Vec<(usize, ClusterEvent, Timestamp, String)>,
}

impl Hook {
    /// Lets time pass in which nodes post. A node that ends may have posted and not have said so.
    fn run_for(&mut self, world: &mut World, ms: u64) {
        for _ in 0..ms / 50 {
            world.run_for(50);
            for of in 0..world.len() {
                let Some(node) = world.node(of) else { continue };
                let taken = node.take_cluster_events(Waker::noop()).notices;
                for untold in taken.iter().filter(|one| node.is_event_pending(one)) {
                    self.post(of, untold, || node.mark_event_sent(untold));
                }
            }
            world.pump();
        }
    }

    fn post(&mut self, by: usize, untold: &PendingClusterEvent, taken: impl FnOnce()) {
        if self.unreached_by != Some(by) {
            let notice = &untold.notice;
            self.told.push((by, notice.event, untold.at(), notice.detail.clone()));
            taken();
        }
    }

    /// Who told that something has happened.
    fn tellers(&self, event: ClusterEvent) -> Vec<usize> {
        self.told.iter().filter(|(_, told, ..)| *told == event).map(|(by, ..)| *by).collect()
    }
}

/// Nodes, a queue that is mirrored on all of them and led by the first, and a webhook that was told of all that.
fn cluster(n: usize, seed: u64) -> (World, QueueId, Hook) {
    let (mut world, mut hook) = (World::new(n, seed), Hook::default());
    (0..n).for_each(|of| world.node(of).unwrap().expect_event_sender());
    world.set_policy("main", &[("ha-mode", ParameterValue::String("all".into()))]);
    let queue = world.declare(0, "main");
    world.run_until("in sync", |world| world.in_sync(queue).len() == n);
    hook.run_for(&mut world, 2_000);
    hook.told.clear();
    (world, queue, hook)
}

#[test]
fn one_node_tells_and_when_it_dies_the_next_tells_that_and_what_was_left() {
    let (mut world, queue, mut hook) = cluster(5, 1);
    world.crash(4, 0);
    hook.run_for(&mut world, 30_000);
    assert_eq!(hook.tellers(ClusterEvent::NodeDown), [0]);
    // The one that tells ends with another one, right after both have learnt of something.
    world.move_leader(queue, 1);
    world.run_for(30);
    world.crash(0, 0);
    world.crash(1, 0);
    hook.run_for(&mut world, 30_000);
    assert_eq!(hook.tellers(ClusterEvent::QueueMoved), [2]);
    assert_eq!(hook.tellers(ClusterEvent::NodeDown), [0, 2, 2]);
    assert_eq!(hook.tellers(ClusterEvent::QueuePromoted), [2]);
    // Who comes back is told of by those who were there.
    world.start(0);
    hook.run_for(&mut world, 30_000);
    assert_eq!(hook.tellers(ClusterEvent::NodeUp), [2]);
}

#[test]
fn it_is_told_that_a_queue_has_no_majority_any_more() {
    let (mut world, mut hook) = (World::new(2, 3), Hook::default());
    (0..2).for_each(|of| world.node(of).unwrap().expect_event_sender());
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", "quorum");
    let queue = world.declare_as(0, "main", arguments);
    world.run_until("in sync", |world| world.in_sync(queue).len() == 2);
    world.crash(1, 0);
    hook.run_for(&mut world, 10_000);
    let lost = hook.told.iter().find(|(_, event, ..)| *event == ClusterEvent::QueueLostSync);
    assert!(lost.is_some_and(|(.., detail)| detail.contains("majority")), "{:?}", hook.told);
}

#[test]
fn a_node_that_does_not_reach_the_webhook_is_helped_out() {
    let (mut world, queue, mut hook) = cluster(3, 2);
    hook.unreached_by = Some(0);
    world.move_leader(queue, 1);
    hook.run_for(&mut world, 5_000);
    assert_eq!(hook.told, []);
    hook.run_for(&mut world, 10_000);
    assert_eq!(hook.tellers(ClusterEvent::QueueMoved), [1]);
    hook.unreached_by = None;
    hook.run_for(&mut world, 30_000);
    assert_eq!(hook.tellers(ClusterEvent::QueueMoved), [1]);
}

#[test]
fn everything_is_told_that_a_node_knows_which_stays_up() {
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
        let told: BTreeSet<_> =
            hook.told.iter().map(|(_, event, at, detail)| (event.name(), *at, detail)).collect();
        for ((event, before), (_, after)) in before.into_iter().zip(after) {
            let n = told.iter().filter(|(name, ..)| *name == event.name()).count() as u64;
            assert_eq!(n, after - before, "seed {seed}: {event:?}\n{:?}", world.history);
        }
        let again = hook.told.len() - told.len();
        assert!(again <= crashes, "seed {seed}: {again} were told again after {crashes} crashes");
    }
}
