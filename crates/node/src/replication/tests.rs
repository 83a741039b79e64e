//! Tests of replicated queues on simulated nodes: confirmed messages survive the failure of any
//! node.

mod annotations;
mod changes;
mod clients;
mod damage;
mod dead_letters;
mod deduplication;
mod deferred_acks;
mod deleting;
mod disk_alarm;
mod early_parts;
mod late_requests;
mod locks;
mod losses;
mod majority;
mod moves;
mod positions;
mod procedures;
mod resent;
mod restored;
mod room;
mod scale;
mod sections;
mod service_bus;
mod sessions;
mod simulation;
mod slow_peer;
mod sparse;
mod stalled;
mod stored;
mod streams;
mod takeover;
mod takeovers;
mod tracking;
mod unconfirmed;
mod unreadable;
mod windows;

use leveret_cluster::ids::{ConfigVersion, Epoch, NodeId, Position, ReplicaId};
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::{ClusterCommand, SyncMode};
use leveret_cluster::replication::stored::LogWrite;
use leveret_cluster::replication::{ReplicaMessage, SnapshotPart};
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{Effects, QueueId, Settlement, Table, Value};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use crate::executor::frames_of;
use crate::node::Node;
use crate::state::ReplicaWrite;
use crate::testing::{Client, Publisher, World, drain, get};

fn text(value: &str) -> ParameterValue {
    ParameterValue::String(value.into())
}

/// Returns three nodes and a queue that is mirrored on all of them.
fn mirrored(seed: u64) -> (World, QueueId) {
    let mut world = World::new(3, seed);
    world.set_policy("main", &[("ha-mode", text("all"))]);
    let queue = world.declare(0, "main");
    wait_in_sync(&mut world, queue);
    (world, queue)
}

/// Waits until a queue has a leader and three in-sync replicas.
fn wait_in_sync(world: &mut World, queue: QueueId) {
    world.run_until("all replicas in sync", |world| {
        world.leader(queue).is_some() && world.in_sync(queue).len() == 3
    });
}

fn wait_for_leader(world: &mut World, queue: QueueId) -> usize {
    world.run_until("a leader", |world| world.leader(queue).is_some());
    // Wait for the new leader's lease, and for the old leader's to expire.
    world.run_for(6_000);
    world.leader(queue).unwrap()
}

/// Publishes on the leader, waits for all confirms, and returns the acked numbers.
fn publish(world: &mut World, queue: QueueId, numbers: std::ops::Range<u32>) -> Vec<u32> {
    let leader = world.leader(queue).unwrap();
    let mut publisher = Publisher::connect(world, leader, queue);
    let mut answers = Vec::new();
    for number in numbers.clone() {
        publisher.publish(world, [number]);
        world.run_for(2);
    }
    world.run_until("all publishes confirmed", |_| {
        answers.extend(publisher.answers());
        answers.len() == numbers.len()
    });
    answers.into_iter().filter(|(_, is_acked)| *is_acked).map(|(number, _)| number).collect()
}

#[test]
fn large_replication_messages_are_split_across_frames() {
    let part = |part, bytes: usize| {
        let state = vec![0; bytes].into();
        ReplicaMessage::Part(SnapshotPart {
            cfg: ConfigVersion(1),
            queue: QueueId(1),
            rid: ReplicaId(1),
            epoch: Epoch(1),
            leader: NodeId(1),
            at: Position::default(),
            part,
            last: false,
            natural: false,
            sessions: Vec::new(),
            state,
        })
    };
    let sends = [(2, 1), (3, 1), (2, Limits::get().frame_bytes), (2, 1), (3, 1), (2, 1)];
    let sends = (0..).zip(sends).map(|(n, (to, bytes))| (NodeId(to), part(n, bytes)));
    let parts = |messages: Vec<ReplicaMessage>| -> Vec<u32> {
        let number = |message: &ReplicaMessage| {
            if let ReplicaMessage::Part(it) = message { it.part } else { 99 }
        };
        messages.iter().map(number).collect()
    };
    let frames = frames_of(sends.collect()).into_iter();
    let frames: Vec<_> = frames.map(|(to, messages)| (to.0, parts(messages))).collect();
    assert_eq!(frames, [(2, vec![0]), (3, vec![1, 4]), (2, vec![2]), (2, vec![3, 5])]);
}

#[test]
fn member_writes_a_huge_record_apart_from_checkpoints_and_new_slots() {
    Limits::set(|limits| limits.huge_record_bytes = 20_000);
    let (mut world, replicated) = mirrored(1);
    world.set_window(1_000);
    world.body_bytes = 20_000;
    let queues = [replicated, world.declare(0, "other")];
    for queue in queues {
        assert_eq!(publish(&mut world, queue, 0..20).len(), 20);
    }
    for machine in 0..3 {
        assert!(world.largest_copied_record(machine) < 20_000);
        world.crash(machine, 0);
    }
    (0..3).for_each(|machine| world.start(machine));
    for queue in queues {
        wait_for_leader(&mut world, queue);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..20));
    }
}

#[test]
fn confirmed_messages_survive_leader_crash() {
    let (mut world, queue) = mirrored(1);
    assert_eq!(publish(&mut world, queue, 0..100).len(), 100);
    let first = world.leader(queue).unwrap();
    world.crash(first, 0);
    let second = wait_for_leader(&mut world, queue);
    assert_ne!(first, second);
    assert_eq!(get(&mut world, second, queue, Some(Settlement::Requeue)), Some((0, true)));
    assert_eq!(publish(&mut world, queue, 100..150).len(), 50);
    world.start(first);
    wait_in_sync(&mut world, queue);
    let second = world.leader(queue).unwrap();
    world.crash(second, 0);
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), (0..150).collect::<Vec<_>>());
}

#[test]
fn confirms_wait_for_a_silent_follower_until_it_leaves_the_isr() {
    let (mut world, queue) = mirrored(2);
    let leader = world.leader(queue).unwrap();
    let other = (leader + 1) % 3;
    world.cut(leader, other);
    let mut publisher = Publisher::connect(&world, leader, queue);
    publisher.publish(&mut world, [1, 2, 3]);
    world.run_for(1_000);
    assert_eq!(publisher.answers(), []);
    assert_eq!(get(&mut world, leader, queue, None), None, "not visible yet");
    world.run_until("out of sync", |world| world.in_sync(queue).len() == 2);
    world.run_for(100);
    assert_eq!(publisher.answers(), [(1, true), (2, true), (3, true)]);
    world.heal_between(leader, other);
    wait_in_sync(&mut world, queue);
    assert_eq!(drain(&mut world, queue), [1, 2, 3]);
}

#[test]
fn idle_queue_proposes_no_isr_change_while_a_follower_is_down() {
    let (mut world, queue) = mirrored(66);
    world.run_for(1_000);
    world.crash(1, 0);
    world.run_for(20_000);
    assert_eq!(world.in_sync(queue), [0, 2]);
    assert!(!world.history.iter().any(|line| line.contains("Alter")), "{:?}", world.history);
    world.start(1);
    wait_in_sync(&mut world, queue);
}

#[test]
fn get_sees_a_preceding_publish_on_every_node() {
    let (mut world, queue) = mirrored(4);
    for on in 0..3 {
        let mut client = Client::new(world.node(on).unwrap(), world.time());
        client.publish(queue, &["a"]);
        client.call(Call::Get { queue, no_ack: true });
        assert!(!client.has_response(), "no mirror has it yet");
        world.pump();
        world.run_for(100);
        let answer = client.answer();
        assert!(matches!(answer, Answer::Got(Ok(Some(_)))), "node {on}: {answer:?}");
        client.call(Call::Get { queue, no_ack: true });
        world.pump();
        world.run_for(100);
        assert!(matches!(client.answer(), Answer::Got(Ok(None))));
    }
}

#[test]
fn first_publish_is_not_delayed_by_followers_that_apply_the_declare_late() {
    for seed in 0..8 {
        let (mut world, queue) = mirrored(seed);
        let leader = world.leader(queue).unwrap();
        let mut publisher = Publisher::connect(&world, leader, queue);
        publisher.publish(&mut world, [1]);
        world.run_for(100);
        assert_eq!(publisher.answers(), [(1, true)], "seed {seed}");
    }
}

#[test]
fn leader_does_not_deliver_under_an_expired_lease() {
    let (mut world, queue) = mirrored(4);
    let leader = world.leader(queue).unwrap();
    publish(&mut world, queue, 0..1);
    world.set_raft_partitioned(leader, true);
    world.change_policy("main", &[("ha-mode", text("all")), ("ha-sync-mode", text("manual"))]);
    // Wait until its lease has expired and a heartbeat has just passed.
    world.run_for(2_600);
    world.run_for(501 - world.now % 500);
    assert_eq!(get(&mut world, leader, queue, None), None);
    world.set_raft_partitioned(leader, false);
    // It applies the change, whose timestamp is within the old lease, but has no new lease yet.
    for _ in 0..150 {
        world.run_for(1);
        assert_eq!(get(&mut world, leader, queue, None), None);
    }
    world.run_for(1_000);
    assert_eq!(get(&mut world, leader, queue, None), Some((0, false)));
}

#[test]
fn running_queue_gains_and_loses_followers() {
    let mut world = World::new(3, 3);
    let queue = world.declare(1, "main");
    assert_eq!(world.leader(queue), Some(1));
    publish(&mut world, queue, 0..200);
    for number in 0..50 {
        assert_eq!(get(&mut world, 1, queue, Some(Settlement::Ack)), Some((number, false)));
    }
    world.set_policy("main", &[("ha-mode", text("all"))]);
    publish(&mut world, queue, 200..250);
    wait_in_sync(&mut world, queue);
    world.crash(1, 0);
    let leader = wait_for_leader(&mut world, queue);
    world.start(1);
    wait_in_sync(&mut world, queue);
    world.set_policy("main", &[("max-length", ParameterValue::Integer(1_000))]);
    world.run_until("one replica", |world| {
        world.metadata().queue(queue).unwrap().replicas.len() == 1
    });
    publish(&mut world, queue, 250..300);
    let cell = world.node(leader).unwrap().state().queues().get(queue).unwrap();
    assert!(cell.replica.is_present(), "the switch to a log is one-way");
    world.crash(leader, 0);
    world.start(leader);
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), (50..300).collect::<Vec<_>>());
}

#[test]
fn log_that_release_0_1_0_has_ended_is_recovered_and_can_begin_again() {
    let mut world = World::at_v0(3, 68);
    world.set_policy("main", &[("ha-mode", text("all"))]);
    let queue = world.declare(0, "main");
    wait_in_sync(&mut world, queue);
    publish(&mut world, queue, 0..10);
    world.change_policy("main", &[("max-length", ParameterValue::Integer(99))]);
    world.run_for(1_000);
    let state = world.node(0).unwrap().state();
    let cell = state.queues().get(queue).unwrap();
    let upto = cell.replica.lock().take().unwrap().written_upto();
    cell.replica.set_present(false);
    state.journal().append_replica(&cell, vec![ReplicaWrite::Log(LogWrite::Ends)], upto);
    cell.queue.lock().set_replicated(false, world.time(), &mut Effects::default());
    publish(&mut world, queue, 10..20);
    world.crash(0, 0);
    world.start(0);
    wait_for_leader(&mut world, queue);
    assert!(!world.node(0).unwrap().state().queues().get(queue).unwrap().replica.is_present());
    world.change_policy("main", &[("ha-mode", text("all"))]);
    wait_in_sync(&mut world, queue);
    world.crash(0, 0);
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..20));
}

#[test]
fn confirm_waits_for_fsync_after_a_queue_loses_and_regains_its_followers() {
    let (mut world, queue) = mirrored(65);
    publish(&mut world, queue, 0..10);
    world.run_for(100);
    world.slow_disk(0, 300);
    world.change_policy("main", &[("max-length", ParameterValue::Integer(99))]);
    world.run_for(50);
    world.change_policy("main", &[("ha-mode", text("all"))]);
    world.run_for(50);
    // An earlier fsync completes before the fsync of this publish.
    world.slow_disk(0, 1_000);
    let mut publisher = Publisher::connect(&world, 0, queue);
    publisher.publish(&mut world, [10]);
    world.run_for(500);
    assert_eq!(publisher.answers(), []);
    world.run_for(2_000);
    assert_eq!(publisher.answers(), [(10, true)]);
}

#[test]
fn fsync_of_a_discarded_replica_does_not_count_for_its_successor() {
    let (mut world, queue) = mirrored(67);
    publish(&mut world, queue, 0..10);
    world.slow_disk(1, 600);
    Publisher::connect(&world, 0, queue).publish(&mut world, [10]);
    world.run_for(50);
    let node = world.id(1);
    world.command(ClusterCommand::DropReplica { queue, node });
    world.run_for(50);
    world.command(ClusterCommand::AddReplica { queue, node });
    world.slow_disk(1, 1_500);
    world.run_for(1_000);
    assert_eq!(world.in_sync(queue).len(), 2, "the new replica has fsynced nothing");
    wait_in_sync(&mut world, queue);
}

#[test]
fn partitioned_leader_confirms_nothing_and_rolls_back_uncommitted_ops() {
    let (mut world, queue) = mirrored(4);
    publish(&mut world, queue, 0..20);
    let old = world.leader(queue).unwrap();
    for other in (0..3).filter(|other| *other != old) {
        world.cut(old, other);
    }
    world.set_raft_partitioned(old, true);
    let mut publisher = Publisher::connect(&world, old, queue);
    publisher.publish(&mut world, 100..110);
    assert_eq!(get(&mut world, old, queue, Some(Settlement::Ack)), Some((0, false)));
    wait_for_leader(&mut world, queue);
    assert_eq!(get(&mut world, old, queue, None), None, "the old leader has no lease");
    assert_eq!(publisher.answers(), []);
    publish(&mut world, queue, 20..30);
    for other in (0..3).filter(|other| *other != old) {
        world.heal_between(old, other);
    }
    world.set_raft_partitioned(old, false);
    wait_in_sync(&mut world, queue);
    world.run_for(100);
    // The old leader's client is still connected; its publishes are resent to the new leader.
    assert_eq!(publisher.answers(), (100..110).map(|number| (number, true)).collect::<Vec<_>>());
    let leader = world.leader(queue).unwrap();
    world.crash(leader, 0);
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), (0..30).chain(100..110).collect::<Vec<_>>());
}

#[test]
fn dead_letter_is_in_source_or_target_after_failover() {
    for seed in 20..30 {
        let mut world = World::new(3, seed);
        let mirrored = [("ha-mode", text("all"))];
        let exchange = ("dead-letter-exchange", text(""));
        let dead_lettered =
            [mirrored[0].clone(), exchange, ("dead-letter-routing-key", text("dead"))];
        world.set_policy("main", &dead_lettered);
        world.set_policy("dead", &mirrored);
        let queues = ["main", "dead"].map(|name| world.declare(0, name));
        queues.iter().for_each(|queue| wait_in_sync(&mut world, *queue));
        publish(&mut world, queues[0], 0..20);
        for number in 0..10 {
            let rejected = get(&mut world, 0, queues[0], Some(Settlement::Reject));
            assert_eq!(rejected, Some((number, false)));
            world.run_for(seed % 5);
        }
        world.crash(0, 0);
        queues.iter().for_each(|queue| _ = wait_for_leader(&mut world, *queue));
        let both: Vec<_> = queues.iter().flat_map(|queue| drain(&mut world, *queue)).collect();
        let missing = (0..20).filter(|number| !both.contains(number)).count() as u64;
        // Dead letters whose target has another leader stay parked; some may be in both queues.
        let leader = world.leader(queues[0]).unwrap();
        let cell = world.node(leader).unwrap().state().queues().get(queues[0]).unwrap();
        let parked = cell.queue.lock().counts().dead;
        assert!(missing <= parked, "seed {seed}: {missing} missing, {parked} parked");
    }
}

#[test]
fn quorum_queue_has_three_replicas_and_stops_without_a_majority() {
    let mut world = World::new(3, 6);
    let arguments = vec![("x-queue-type".into(), Value::LongString("quorum".into()))];
    let queue = world.declare_as(1, "main", Table(arguments));
    wait_in_sync(&mut world, queue);
    publish(&mut world, queue, 0..20);
    world.crash(1, 0);
    let leader = wait_for_leader(&mut world, queue);
    publish(&mut world, queue, 20..30);
    world.crash(2 - leader, 0);
    world.run_for(10_000);
    let mut publisher = Publisher::connect(&world, leader, queue);
    publisher.publish(&mut world, [30]);
    world.run_for(10_000);
    assert_eq!(publisher.answers(), [], "one replica of three is no majority");
    assert_eq!(get(&mut world, leader, queue, None), None, "one replica of three is no majority");
    world.start(1);
    world.start(2 - leader);
    wait_in_sync(&mut world, queue);
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), (0..31).collect::<Vec<_>>());
}

#[test]
fn snapshot_contains_only_messages_that_the_follower_lacks() {
    Limits::set(|limits| limits.snapshot_in_flight_bytes = 4 << 10);
    for seed in 0..6 {
        let (mut world, queue) = mirrored(seed);
        let shrink_window = |world: &World, on| world.node(on).unwrap().set_window(2_048);
        (0..3).for_each(|on| shrink_window(&world, on));
        publish(&mut world, queue, 0..1_000);
        let leader = world.leader(queue).unwrap();
        let take = |world: &mut World, numbers: std::ops::Range<u32>| {
            for number in numbers {
                let got = get(world, leader, queue, Some(Settlement::Ack));
                assert_eq!(got, Some((number, false)));
                world.run_for(1);
            }
        };
        take(&mut world, 0..100);
        let away = (leader + 1) % 3;
        world.crash(away, 0);
        world.run_until("the follower is out of sync", |world| world.in_sync(queue).len() == 2);
        take(&mut world, 100..200);
        publish(&mut world, queue, 1_000..1_150);
        world.copied = 0;
        world.start(away);
        shrink_window(&world, away);
        if seed % 2 == 1 {
            // The parts received before the crash are sent again.
            world.run_until("a snapshot part was sent", |world| world.copied > 2_000);
            world.crash(away, 0);
            world.start(away);
        }
        wait_in_sync(&mut world, queue);
        assert!((1..25_000).contains(&world.copied), "{} bytes of about 45,000", world.copied);
        world.move_leader(queue, away);
        assert_eq!(wait_for_leader(&mut world, queue), away);
        assert_eq!(drain(&mut world, queue), (200..1_150).collect::<Vec<_>>(), "seed {seed}");
    }
}

#[test]
fn sync_batch_size_limits_data_sent_to_a_slow_follower() {
    let sent_to_a_slow_disk = |batch_size| {
        let (mut world, queue) = mirrored(62);
        world.set_window(256);
        publish(&mut world, queue, 0..200);
        let size = ("ha-sync-batch-size", ParameterValue::Integer(batch_size));
        world.change_policy("main", &[("ha-mode", text("all")), size]);
        world.wipe(1);
        while world.copied <= 1 {
            world.run_for(1);
        }
        world.slow_disk(1, 400);
        world.run_for(300);
        let sent = world.copied;
        wait_in_sync(&mut world, queue);
        sent
    };
    let sent = [1, 40, 4096].map(sent_to_a_slow_disk);
    assert!(sent[0] < sent[1] && sent[1] < sent[2], "{sent:?}");
}

#[test]
fn cancelled_sync_leaves_nothing_on_disk_and_can_restart() {
    let mut world = World::new(3, 63);
    // Large enough for several snapshot parts.
    world.body_bytes = 2_048;
    world.set_window(256);
    let queue = world.declare(0, "main");
    publish(&mut world, queue, 0..200);
    let size = ("ha-sync-batch-size", ParameterValue::Integer(1));
    world.set_policy("main", &[("ha-mode", text("all")), ("ha-sync-mode", text("manual")), size]);
    world.run_for(1_000);
    world.command(ClusterCommand::SetSync { queue, mode: SyncMode::Copy });
    world.run_until("a snapshot part was sent", |world| world.n_slots(1) == 2);
    // Otherwise the sync may end before the nodes learn that it is cancelled.
    world.stall(1, 0, 100);
    world.command(ClusterCommand::SetSync { queue, mode: SyncMode::Natural });
    world.run_for(1_000);
    assert_eq!((world.n_slots(1), world.in_sync(queue).contains(&1)), (1, false));
    world.command(ClusterCommand::SetSync { queue, mode: SyncMode::Copy });
    wait_in_sync(&mut world, queue);
    world.move_leader(queue, 1);
    assert_eq!(wait_for_leader(&mut world, queue), 1);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..200));
}

#[test]
fn follower_with_manual_sync_joins_an_empty_queue_that_stays_idle() {
    let (mut world, queue) = mirrored(69);
    world.set_window(256);
    publish(&mut world, queue, 0..50);
    assert_eq!(drain(&mut world, queue).len(), 50);
    world.change_policy("main", &[("max-length", ParameterValue::Integer(99))]);
    world.run_for(1_000);
    world.change_policy("main", &[("ha-mode", text("all")), ("ha-sync-mode", text("manual"))]);
    wait_in_sync(&mut world, queue);
}

#[test]
fn snapshot_parts_for_a_dead_follower_leave_the_in_flight_limit() {
    let (mut world, queue) = mirrored(9);
    world.crash(2, 0);
    world.run_until("the follower is out of sync", |world| world.in_sync(queue).len() == 2);
    publish(&mut world, queue, 0..400);
    world.node(0).unwrap().set_window(2_048);
    publish(&mut world, queue, 400..500);
    world.start(2);
    let in_flight = |world: &World| world.node(0).unwrap().replicas().snapshots().bytes_in_flight();
    let until = world.time().plus(10_000);
    while in_flight(&world) < 1_000 {
        assert!(world.time() < until, "no snapshot is sent");
        world.run_for(1);
    }
    world.crash(2, 0);
    world.run_for(100);
    // The queue's timer fires for another reason before the part's timeout.
    let (node, mut turn) = (world.node(0).unwrap(), crate::state::Turn::new(world.time()));
    node.replicas().tick_queue(queue, &mut turn);
    node.state().finish(&mut turn);
    assert!(in_flight(&world) > 0);
    world.run_for(30_000);
    assert_eq!(in_flight(&world), 0);
}

#[test]
fn snapshots_of_all_queues_share_one_in_flight_limit() {
    Limits::set(|limits| limits.snapshot_in_flight_bytes = 4 << 10);
    let mut world = World::new(3, 9);
    world.set_policy("q", &[("ha-mode", text("all"))]);
    let queues: Vec<_> = (0..6).map(|n| world.declare(0, &format!("q{n}"))).collect();
    world.crash(2, 0);
    for queue in &queues {
        world.run_until("the follower is out of sync", |world| world.in_sync(*queue).len() == 2);
        publish(&mut world, *queue, 0..400);
    }
    (0..2).for_each(|on| world.node(on).unwrap().set_window(2_048));
    queues.iter().for_each(|queue| _ = publish(&mut world, *queue, 400..500));
    world.start(2);
    let mut peak = 0;
    for queue in &queues {
        world.run_until("all replicas in sync", |world| {
            let nodes = (0..2).filter_map(|on| world.node(on));
            let in_flight = |node: &Node| node.replicas().snapshots().bytes_in_flight();
            peak = nodes.map(|node| in_flight(node)).chain([peak]).max().unwrap();
            world.in_sync(*queue).len() == 3
        });
    }
    // Each queue's snapshot is one part, and the limit may be exceeded by one part.
    let part = 20_000;
    assert!(
        (1..Limits::get().snapshot_in_flight_bytes + part).contains(&peak),
        "{peak} bytes at once"
    );
    assert!(world.copied > 4 * part, "{} bytes in all", world.copied);
}

#[test]
fn backlog_is_written_once_on_every_replica() {
    let (mut world, queue) = mirrored(6);
    (0..3).for_each(|on| world.node(on).unwrap().set_window(1_000_000));
    world.body_bytes = 6_000;
    let before: Vec<_> = (0..3).map(|on| world.written_bytes(on)).collect();
    let leader = world.leader(queue).unwrap();
    let mut publisher = Publisher::connect(&world, leader, queue);
    for batch in 0..100 {
        publisher.publish(&mut world, batch * 5..batch * 5 + 5);
        world.run_for(20);
    }
    for (on, before) in before.into_iter().enumerate() {
        let written = world.written_bytes(on) - before;
        assert!((3_000_000..4_000_000).contains(&written), "{written} bytes on {on}");
    }
    let leader = wait_for_leader(&mut world, queue);
    world.crash(leader, 0);
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), (0..500).collect::<Vec<_>>());
}

#[test]
fn replicas_recover_from_checkpoints_after_records_are_retired() {
    let (mut world, queue) = mirrored(5);
    for machine in 0..3 {
        world.node(machine).unwrap().set_window(4_096);
    }
    publish(&mut world, queue, 0..400);
    let leader = world.leader(queue).unwrap();
    for number in 0..150 {
        assert_eq!(get(&mut world, leader, queue, Some(Settlement::Ack)), Some((number, false)));
        world.run_for(1);
    }
    publish(&mut world, queue, 400..600);
    for machine in 0..3 {
        world.crash(machine, 0);
    }
    for machine in 0..3 {
        world.start(machine);
    }
    wait_for_leader(&mut world, queue);
    let left = drain(&mut world, queue);
    // An uncommitted ack may be undone.
    assert!(left.ends_with(&(150..600).collect::<Vec<_>>()), "{left:?}");
}

#[test]
fn fenced_follower_is_not_proposed_again_until_it_is_live() {
    let (mut world, queue) = mirrored(5);
    world.set_raft_partitioned(2, true);
    world.run_until("the follower is fenced", |world| world.in_sync(queue).len() == 2);
    world.run_for(3_000);
    // Each declined proposal raises the version.
    let version = |world: &World| world.metadata().queue(queue).unwrap().cfg;
    let before = version(&world);
    assert_eq!(publish(&mut world, queue, 0..3), [0, 1, 2]);
    world.run_for(10_000);
    assert_eq!(version(&world), before);
    world.set_raft_partitioned(2, false);
    wait_in_sync(&mut world, queue);
}
