//! A backlog of many queues does not look like a failure, and does not hide one.

use leveret_cluster::liveness::LEASE_MS;
use leveret_cluster::replication::{BACKLOG_WAIT_MAX_MS, ISR_LAG_MS};
use leveret_engine::event::cluster::ClusterEvent;

use super::*;

const N_QUEUES: usize = 100;

/// The time that a starved node takes for one replication message, in milliseconds.
const MESSAGE_MS: u64 = 100;

/// The time in which it gets through one message of every queue, in milliseconds.
const BURST_MS: u64 = N_QUEUES as u64 * MESSAGE_MS;

/// The time from a leader's timeout until its ISR change is committed, in milliseconds.
const COMMIT_MS: u64 = 150;

/// Returns queues that node 0 leads, and whose messages are slow from one machine to another.
fn starved(of: usize, to: usize) -> Many {
    let mut many = Many::mirrored(N_QUEUES);
    Limits::set(|limits| limits.frame_messages = 1);
    many.world.starve(of, to, MESSAGE_MS);
    many
}

/// Publishes one message to each queue, and does not wait.
fn burst(Many { world, queues, client }: &mut Many) {
    client.now = world.time();
    queues.iter().for_each(|queue| client.publish(*queue, &["m"]));
    world.pump();
}

fn count(world: &World, event: ClusterEvent) -> u64 {
    let counts = world.node(1).unwrap().cluster_event_counts();
    counts.into_iter().find(|(of, _)| *of == event).unwrap().1
}

fn n_removals(world: &World) -> u64 {
    count(world, ClusterEvent::QueueLostSync)
}

#[test]
fn follower_that_works_through_a_burst_stays_in_sync_and_gets_few_resends() {
    let mut many = starved(0, 2);
    many.publish_to_all_within(BURST_MS + BURST_MS / 4);
    // Resends would delay the next burst.
    many.publish_to_all_within(BURST_MS + BURST_MS / 4);
    many.world.run_for(SETTLE_MS);
    assert_eq!(n_removals(&many.world), 0);
}

#[test]
fn follower_that_stops_during_a_burst_leaves_every_isr_in_the_usual_time() {
    let mut many = starved(0, 2);
    burst(&mut many);
    many.world.run_for(BURST_MS / 2);
    assert_eq!(n_removals(&many.world), 0);
    many.world.hang(2, 60_000);
    many.world.run_for(ISR_LAG_MS + COMMIT_MS);
    assert!(many.queues[N_QUEUES / 2..].iter().all(|it| many.world.in_sync(*it) == [0, 1]));
}

#[test]
fn follower_whose_disk_stalls_leaves_in_the_usual_time_while_it_receives_a_burst() {
    let mut many = starved(0, 2);
    many.world.slow_disk(2, 60_000);
    burst(&mut many);
    many.world.run_for(MESSAGE_MS + ISR_LAG_MS + COMMIT_MS);
    assert_eq!(many.world.in_sync(many.queues[0]), [0, 1]);
}

#[test]
fn acks_that_wait_at_the_leader_excuse_a_follower_for_a_bounded_time() {
    let mut many = Many::mirrored(1);
    many.world.stall(2, 0, 60_000);
    burst(&mut many);
    let (began_at, follower) = (many.world.now, many.world.id(2));
    many.world.run_until("the follower leaves", |world| {
        world.node(0).unwrap().liveness().note_own_read_lag(
            follower,
            world.now - began_at,
            world.time(),
        );
        n_removals(world) > 0
    });
    let waited_ms = many.world.now - began_at;
    assert!(waited_ms.abs_diff(BACKLOG_WAIT_MAX_MS + ISR_LAG_MS) < COMMIT_MS, "{waited_ms} ms");
}

#[test]
fn follower_that_reports_a_read_lag_stays_in_sync() {
    let mut many = Many::mirrored(1);
    many.world.stall(0, 2, 8_000);
    burst(&mut many);
    let (began_at, follower) = (many.world.now, many.world.id(2));
    while many.world.now < began_at + 8_000 {
        let world = &mut many.world;
        world.run_for(250);
        world.node(0).unwrap().liveness().note_peer_read_lag(
            follower,
            world.now - began_at,
            world.time(),
        );
    }
    many.world.run_for(SETTLE_MS);
    assert_eq!(n_removals(&many.world), 0);
}

#[test]
fn long_turn_of_the_leader_does_not_count_against_its_followers() {
    let (mut world, queue) = mirrored(1);
    world.run_for(SETTLE_MS);
    let mut client = Client::new(world.node(0).unwrap(), world.time());
    client.persistent = true;
    // The publish keeps the time at which its turn began.
    world.run_for(2 * ISR_LAG_MS);
    client.publish(queue, &["m"]);
    world.pump();
    world.run_for(SETTLE_MS);
    assert_eq!(n_removals(&world), 0);
}

#[test]
fn slow_first_fsync_of_a_new_leader_does_not_count_against_its_followers() {
    let (mut world, queue) = mirrored(1);
    world.run_for(SETTLE_MS);
    world.slow_disk(1, 2 * ISR_LAG_MS);
    world.starve(1, 2, MESSAGE_MS);
    world.move_leader(queue, 1);
    world.run_for(SETTLE_MS);
    assert_eq!((world.leader(queue), n_removals(&world)), (Some(1), 0));
}

#[test]
fn probes_of_all_queues_do_not_make_a_new_connection_look_partitioned() {
    let mut many = starved(0, 2);
    many.world.reports_health = true;
    many.world.flap(0, 2);
    many.world.run_for(3 * BURST_MS);
    assert_eq!(count(&many.world, ClusterEvent::NodeDown), 0);
}

#[test]
fn lease_is_extended_after_a_lapse_without_visiting_a_queue() {
    let mut many = Many::mirrored(10);
    many.world.set_raft_partitioned(0, true);
    many.world.run_for(LEASE_MS + 10);
    let (node, now) = (many.world.node(0).unwrap(), many.world.time());
    take_visits();
    node.liveness().extend_lease(now.plus(LEASE_MS), now, now);
    node.liveness().extend_lease(now.plus(LEASE_MS + 1), now, now);
    assert!(node.state().is_current(now));
    assert_eq!(take_visits(), 0);
    node.liveness().run_lease_work(now);
    assert!(node.state().queues().all().iter().all(|it| it.queue.lock().is_delivery_enabled()));
}

#[test]
fn follower_syncs_a_burst_in_groups_of_a_bounded_number_of_replicas() {
    let mut many = Many::mirrored(40);
    Limits::set(|limits| limits.group_replicas = 8);
    many.world.slow_disk(2, 500);
    many.publish_to_all();
    let n_full = many.world.node(2).unwrap().state().journal().most_full_groups();
    assert!(n_full >= 3, "{n_full} full groups");
}

impl Many {
    fn publish_to_all_within(&mut self, limit_ms: u64) {
        let began_at = self.world.now;
        self.publish_to_all();
        let took_ms = self.world.now - began_at;
        assert!(took_ms <= limit_ms, "the confirms took {took_ms} ms");
    }
}
