//! Tests that peer connection resets, leader moves and pauses are invisible to consumers.

use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::command::QueueDeclare;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BrokerError, Command, ConsumerId, ConsumerSpec, Delivery, QueueId, Settlement, Table,
};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use crate::testing::{Client, Cluster, NOW, World, bodies, durable, get};

/// Three nodes with one replicated queue, which node 0 leads.
pub(super) struct Fixture {
    pub(super) world: World,
    pub(super) queue: QueueId,
}

fn auto_delete(declare: &mut QueueDeclare) {
    declare.auto_delete = true;
}

fn single_active(declare: &mut QueueDeclare) {
    declare.arguments.insert("x-queue-type", "quorum");
    declare.arguments.insert("x-single-active-consumer", true);
}

impl Fixture {
    pub(super) fn new(seed: u64, with: impl FnOnce(&mut QueueDeclare)) -> Self {
        let mut world = World::new(3, seed);
        world.set_policy("q", &[("ha-mode", ParameterValue::String("all".into()))]);
        let mut declare = durable("q");
        with(&mut declare);
        world.commit_topology(0, Command::DeclareQueue(declare));
        let queue = world.metadata().queues().next().unwrap().0;
        world.run_until("three replicas", |world| world.in_sync(queue).len() == 3);
        world.run_for(1_000);
        Self { world, queue }
    }

    pub(super) fn client(&self, on: usize) -> Client {
        let mut client = Client::new(self.world.node(on).unwrap(), self.world.time());
        client.persistent = true;
        client
    }

    pub(super) fn publish(&mut self, on: usize, bodies: &[&str]) {
        self.client(on).publish(self.queue, bodies);
        self.run(100);
    }

    fn consume_as(
        &mut self,
        on: usize,
        with: impl FnOnce(&mut ConsumerSpec),
    ) -> (Client, ConsumerId) {
        let mut client = self.client(on);
        let mut spec = client.spec(2);
        with(&mut spec);
        let id = client.consume(self.queue, spec);
        self.run(100);
        (client, id)
    }

    pub(super) fn consume(&mut self, on: usize) -> (Client, ConsumerId) {
        self.consume_as(on, |_| {})
    }

    pub(super) fn run(&mut self, ms: u64) {
        self.world.pump();
        self.world.run_for(ms);
    }

    pub(super) fn take(&self, client: &mut Client) -> Vec<Delivery> {
        client.now = self.world.time();
        client.take()
    }

    pub(super) fn settle(&mut self, client: &mut Client, deliveries: &[Delivery], how: Settlement) {
        client.now = self.world.time();
        deliveries.iter().for_each(|delivery| client.settle(self.queue, delivery, how));
    }

    fn cancel(&mut self, client: &mut Client, id: ConsumerId) {
        client.now = self.world.time();
        client.cancel(self.queue, id);
        self.run(100);
        client.look();
        self.run(100);
    }

    fn exists(&self) -> bool {
        self.world.metadata().queue(self.queue).is_some()
    }

    /// The ready and the unacknowledged messages on the leader.
    pub(super) fn counts(&self) -> (u64, u64) {
        let leader = self.world.node(self.world.leader(self.queue).unwrap()).unwrap();
        let counts = leader.state().queues().get(self.queue).unwrap().queue.lock().counts();
        (counts.ready, counts.unacked)
    }

    fn inject(&mut self, fault: Fault, consumer_on: usize) {
        let leader = self.world.leader(self.queue).unwrap();
        let third = (0..3).find(|node| ![leader, consumer_on].contains(node)).unwrap();
        match fault {
            Fault::MoveToThird => self.world.move_leader(self.queue, third),
            Fault::MoveToConsumer => self.world.move_leader(self.queue, consumer_on),
            Fault::ResetToLeader => self.world.flap(consumer_on, leader),
            Fault::ResetFromLeader => self.world.flap(leader, consumer_on),
            Fault::CrashLeader => self.world.crash(leader, 0),
            Fault::PauseLeader => self.pause(leader),
            Fault::PauseConsumer => self.pause(consumer_on),
        }
        self.run(20_000);
    }

    /// Pauses a node for seven seconds, during which its peer connections time out.
    fn pause(&mut self, node: usize) {
        let others = (0..3).filter(|other| *other != node);
        self.world.hang(node, 7_000);
        self.run(4_000);
        others.clone().for_each(|other| self.world.cut(node, other));
        self.run(3_000);
        others.for_each(|other| self.world.heal_between(node, other));
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    MoveToThird,
    MoveToConsumer,
    ResetToLeader,
    ResetFromLeader,
    CrashLeader,
    PauseLeader,
    PauseConsumer,
}

const FAULTS: [Fault; 7] = [
    Fault::MoveToThird,
    Fault::MoveToConsumer,
    Fault::ResetToLeader,
    Fault::ResetFromLeader,
    Fault::CrashLeader,
    Fault::PauseLeader,
    Fault::PauseConsumer,
];

/// Every fault with several seeds, which vary the order in which nodes learn of it.
fn cases() -> impl Iterator<Item = (Fault, u64)> {
    FAULTS.into_iter().flat_map(|fault| (0..6).map(move |seed| (fault, seed)))
}

#[test]
fn an_auto_delete_queue_stays_until_its_client_cancels() {
    for (fault, seed) in cases() {
        let mut fixture = Fixture::new(seed, auto_delete);
        let (mut client, id) = fixture.consume(1);
        fixture.inject(fault, 1);
        client.look();
        assert!(fixture.exists() && client.cancelled.is_empty(), "{fault:?} {seed}");
        fixture.cancel(&mut client, id);
        assert!(!fixture.exists(), "{fault:?} {seed}");
    }
}

#[test]
fn queue_does_not_expire_while_its_consumer_is_partitioned() {
    let mut fixture = Fixture::new(1, |declare| declare.arguments.insert("x-expires", 3_000));
    let (_client, _) = fixture.consume(1);
    fixture.world.cut(0, 1);
    fixture.run(8_000);
    assert!(fixture.exists());
}

#[test]
fn the_expiry_of_an_unmirrored_queue_starts_again_when_its_node_is_back() {
    let mut world = World::new(3, 1);
    let mut arguments = Table::default();
    arguments.insert("x-expires", 3_000);
    let queue = world.declare_as(0, "single", arguments);
    let mut fixture = Fixture { world, queue };
    let (_client, _) = fixture.consume(1);
    fixture.pause(0);
    fixture.world.run_until("node 0 leads again", |world| world.leader(queue) == Some(0));
    fixture.run(2_000);
    assert!(fixture.exists());
    fixture.run(3_000);
    assert!(!fixture.exists());
}

#[test]
fn new_leader_does_not_auto_delete_while_a_consumer_is_unreachable() {
    let mut fixture = Fixture::new(2, auto_delete);
    let ((mut leaves, id), (_stays, _)) = (fixture.consume(1), fixture.consume(2));
    fixture.world.cut(1, 2);
    fixture.world.move_leader(fixture.queue, 1);
    fixture.run(500);
    fixture.cancel(&mut leaves, id);
    fixture.run(3_000);
    fixture.world.heal_between(1, 2);
    fixture.run(20_000);
    assert!(fixture.exists());
}

#[test]
fn a_cancel_during_an_outage_deletes_the_auto_delete_queue_afterwards() {
    let mut fixture = Fixture::new(3, auto_delete);
    let (mut client, id) = fixture.consume(1);
    fixture.world.cut(0, 1);
    fixture.cancel(&mut client, id);
    assert!(fixture.exists());
    fixture.world.heal_between(0, 1);
    fixture.run(1_000);
    assert!(!fixture.exists());
}

#[test]
fn the_consumers_of_a_crashed_node_end_with_it() {
    let mut fixture = Fixture::new(4, auto_delete);
    let (_client, _) = fixture.consume(1);
    fixture.world.crash(1, 0);
    fixture.run(2_500);
    assert!(!fixture.exists());
}

#[test]
fn partitioned_consumer_is_cancelled_before_the_leader_drops_it() {
    let mut fixture = Fixture::new(5, auto_delete);
    let (mut client, id) = fixture.consume(1);
    fixture.world.cut(0, 1);
    fixture.run(65_000);
    client.look();
    assert!(fixture.exists() && client.cancelled == [id]);
    fixture.run(10_000);
    assert!(!fixture.exists());
}

#[test]
fn a_consumer_keeps_its_messages_and_no_delivery_counts_as_failed() {
    for (fault, seed) in cases() {
        let mut fixture = Fixture::new(seed, |declare| {
            declare.arguments.insert("x-queue-type", "quorum");
            declare.arguments.insert("x-delivery-limit", 0);
        });
        let (mut client, _) = fixture.consume(1);
        fixture.publish(2, &["a", "b", "c"]);
        let held = fixture.take(&mut client);
        assert_eq!(bodies(&held), ["a", "b"]);
        fixture.inject(fault, 1);
        assert!(fixture.take(&mut client).is_empty(), "{fault:?} {seed}: beyond its prefetch");
        assert_eq!(fixture.counts(), (1, 2), "{fault:?} {seed}");
        fixture.settle(&mut client, &held, Settlement::Ack);
        fixture.run(100);
        let last = fixture.take(&mut client);
        assert_eq!(bodies(&last), ["c"], "{fault:?} {seed}");
        assert_eq!((last[0].returns.all, fixture.counts()), (0, (0, 1)), "{fault:?} {seed}");
    }
}

#[test]
fn deliveries_and_acks_lost_with_a_connection_are_resent() {
    let mut fixture = Fixture::new(6, |_| {});
    let (mut client, _) = fixture.consume(1);
    fixture.publish(0, &["acked"]);
    let acked = fixture.take(&mut client);
    fixture.world.stall(0, 1, 10_000);
    fixture.world.stall(1, 0, 10_000);
    fixture.publish(0, &["lost"]);
    fixture.settle(&mut client, &acked, Settlement::Ack);
    fixture.run(3_000);
    assert_eq!(fixture.counts(), (0, 2));
    fixture.world.flap(0, 1);
    fixture.world.flap(1, 0);
    fixture.run(9_000);
    let again = fixture.take(&mut client);
    assert_eq!((bodies(&again), again[0].redelivered), (vec!["lost".to_owned()], true));
    assert_eq!(fixture.counts(), (0, 1));
}

#[test]
fn no_ack_get_is_not_undone_by_a_lost_connection() {
    let mut fixture = Fixture::new(6, |_| {});
    fixture.publish(0, &["taken"]);
    let mut client = Client::new(fixture.world.node(1).unwrap(), fixture.world.time());
    client.call(Call::Get { queue: fixture.queue, no_ack: true });
    fixture.world.pump();
    fixture.world.stall(1, 0, 2_000);
    fixture.run(500);
    assert!(matches!(client.answer(), Answer::Got(Ok(Some(_)))));
    assert_eq!(fixture.counts(), (0, 1));
    fixture.world.flap(1, 0);
    fixture.run(9_000);
    assert_eq!(fixture.counts(), (0, 0));
}

#[test]
fn the_single_active_consumer_stays_active() {
    for ((fault, seed), active_on) in cases().flat_map(|case| [(case, 0), (case, 1), (case, 2)]) {
        if active_on == 0 && !matches!(fault, Fault::MoveToThird | Fault::PauseLeader) {
            continue;
        }
        let mut fixture = Fixture::new(seed, single_active);
        let waiting_on = if active_on == 1 { 2 } else { 1 };
        let (mut active, id) = fixture.consume(active_on);
        let (mut waiting, _) = fixture.consume(waiting_on);
        fixture.publish(1, &["a", "b", "c"]);
        let held = fixture.take(&mut active);
        assert_eq!(bodies(&held), ["a", "b"]);
        fixture.inject(fault, active_on);
        let case = format!("{fault:?} {seed} on {active_on}");
        assert!(fixture.take(&mut waiting).is_empty() && active.cancelled.is_empty(), "{case}");
        fixture.cancel(&mut active, id);
        fixture.publish(waiting_on, &["d"]);
        let next = bodies(&fixture.take(&mut waiting));
        assert!(next.iter().any(|body| body == "c" || body == "d"), "{case}");
    }
}

#[test]
fn a_waiting_consumer_does_not_become_active_when_its_node_leads_briefly() {
    for seed in 0..6 {
        let mut fixture = Fixture::new(seed, single_active);
        let ((mut active, _), (mut waiting, _)) = (fixture.consume(2), fixture.consume(1));
        fixture.publish(0, &["a"]);
        let first = fixture.take(&mut active);
        fixture.settle(&mut active, &first, Settlement::Ack);
        fixture.run(100);
        // Node 1 leads without hearing of the active consumer, and node 2 then hears from it last.
        fixture.world.stall(2, 1, 500);
        for leader in [1, 2] {
            fixture.world.move_leader(fixture.queue, leader);
            fixture.run(100);
            assert_eq!(fixture.world.leader(fixture.queue), Some(leader));
        }
        fixture.publish(0, &["b"]);
        fixture.run(5_000);
        assert!(fixture.take(&mut waiting).is_empty(), "{seed}");
        assert_eq!(bodies(&fixture.take(&mut active)), ["b"], "{seed}");
    }
}

#[test]
fn a_new_leader_does_not_purge_the_messages_of_a_consumer_that_is_about_to_resume() {
    for purger_on in [0, 2] {
        let mut fixture = Fixture::new(8, |_| {});
        let (mut client, _) = fixture.consume(1);
        fixture.publish(0, &["a", "b", "c"]);
        assert_eq!(bodies(&fixture.take(&mut client)), ["a", "b"]);
        fixture.world.stall(1, 2, 500);
        fixture.world.move_leader(fixture.queue, 2);
        fixture.run(100);
        let mut purger = fixture.client(purger_on);
        purger.call(Call::Purge { queue: fixture.queue });
        fixture.run(2_000);
        assert!(matches!(purger.answer(), Answer::Purged(Ok(1))));
        assert_eq!(fixture.counts(), (0, 2));
    }
}

#[test]
fn a_new_leader_decides_an_if_unused_delete_once_every_node_has_reported() {
    for (deleter_on, is_used) in [(0, true), (2, true), (0, false), (2, false)] {
        let mut fixture = Fixture::new(9, |_| {});
        let _consumer = is_used.then(|| fixture.consume(1));
        fixture.world.stall(1, 2, 2_000);
        fixture.world.move_leader(fixture.queue, 2);
        fixture.run(100);
        let leader = fixture.world.node(2).unwrap();
        let queue = leader.find_queue("/", "q").unwrap();
        let only = DeleteConditions { if_unused: true, if_empty: false };
        assert!(leader.check_taken_over(&queue, only).is_err());
        let mut deleter = fixture.client(deleter_on);
        deleter.call(Call::DeleteQueue { queue, if_unused: true, if_empty: false });
        fixture.run(4_000);
        match deleter.answer() {
            Answer::Deleted(Err(BrokerError::InUse(_))) => assert!(is_used && fixture.exists()),
            Answer::Deleted(Ok(0)) => assert!(!is_used && !fixture.exists()),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn an_exclusive_consumer_is_not_displaced_while_it_moves() {
    for newcomer_on in [0, 2] {
        let mut fixture = Fixture::new(7, |_| {});
        let (mut owner, _) = fixture.consume_as(1, |spec| spec.exclusive = true);
        fixture.world.stall(1, 2, 500);
        fixture.world.move_leader(fixture.queue, 2);
        fixture.run(100);
        let (mut newcomer, _) = fixture.consume(newcomer_on);
        fixture.run(2_000);
        assert!(matches!(newcomer.answer(), Answer::Consuming(Err(_))));
        owner.look();
        assert!(owner.cancelled.is_empty());
    }
}

#[test]
fn a_purge_that_is_sent_again_does_not_remove_later_messages() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let (mut purger, mut publisher) = (cluster.client(2), cluster.client(1));
    cluster.flow();
    publisher.publish(queue, &["old"]);
    purger.call(Call::Purge { queue });
    cluster.flow_from(2);
    cluster.cut(1, 2);
    publisher.publish(queue, &["new"]);
    cluster.heal_between(1, 2);
    cluster.flow();
    assert!(matches!(purger.answer(), Answer::Purged(Ok(1))));
    let mut getter = Client::new(cluster.node(1), NOW);
    getter.call(Call::Get { queue, no_ack: true });
    assert!(matches!(getter.answer(), Answer::Got(Ok(Some(_)))));
}

/// The leader changes after which a consumer on node 1 keeps its messages.
fn takeovers() -> impl Iterator<Item = (Fault, u64)> {
    use Fault::{CrashLeader, MoveToConsumer, MoveToThird};
    cases().filter(|(fault, _)| matches!(fault, MoveToThird | MoveToConsumer | CrashLeader))
}

#[test]
fn length_limit_does_not_drop_held_messages_at_a_takeover() {
    for (fault, seed) in takeovers() {
        let limit = ["x-max-length", "x-max-length-bytes"][seed as usize % 2];
        let mut fixture = Fixture::new(seed, |declare| declare.arguments.insert(limit, 2));
        let (mut client, _) = fixture.consume(1);
        fixture.publish(2, &["a", "b"]);
        assert_eq!(bodies(&fixture.take(&mut client)), ["a", "b"]);
        fixture.publish(2, &["c", "d"]);
        fixture.inject(fault, 1);
        assert_eq!(fixture.counts(), (2, 2), "{fault:?} {seed}");
        fixture.publish(2, &["e"]);
        assert_eq!(fixture.counts(), (2, 2), "the limit applies again: {fault:?} {seed}");
    }
}

#[test]
fn held_messages_do_not_expire_at_a_takeover_while_their_node_is_late() {
    let mut fixture = Fixture::new(1, |declare| declare.arguments.insert("x-message-ttl", 500));
    let (mut client, _) = fixture.consume(1);
    fixture.publish(2, &["a", "b"]);
    assert_eq!(bodies(&fixture.take(&mut client)), ["a", "b"]);
    // Without a replica on the consumer's node, the new leader may deliver before it hears from it.
    let (queue, node) = (fixture.queue, fixture.world.id(1));
    let names = ["rabbit@0", "rabbit@2"].map(|name| ParameterValue::String(name.into()));
    let nodes = ParameterValue::List(names.into_iter().collect());
    let mode = ParameterValue::String("nodes".into());
    fixture.world.set_policy("q", &[("ha-mode", mode), ("ha-params", nodes)]);
    fixture.run(1_000);
    assert!(fixture.world.metadata().queue(queue).unwrap().replica(node).is_none());
    fixture.world.stall(1, 2, 700);
    fixture.world.crash(0, 0);
    let (node, incarnation) = fixture.world.metadata().incarnations()[0];
    fixture.world.command(ClusterCommand::Fence { node, incarnation, lease_over: true });
    fixture.run(300);
    assert_eq!(get(&mut fixture.world, 2, queue, None), None);
    fixture.run(5_000);
    assert_eq!(fixture.counts(), (0, 2));
}

#[test]
fn held_messages_do_not_make_a_new_leader_refuse_publishes() {
    for (publisher_on, kind) in [(0, "classic"), (2, "classic"), (0, "quorum"), (2, "quorum")] {
        let mut fixture = Fixture::new(1, |declare| {
            declare.arguments.insert("x-queue-type", kind);
            declare.arguments.insert("x-max-length", 1);
            declare.arguments.insert("x-overflow", "reject-publish");
        });
        let (mut client, _) = fixture.consume(1);
        ["a", "b"].into_iter().for_each(|body| fixture.publish(2, &[body]));
        assert_eq!(bodies(&fixture.take(&mut client)), ["a", "b"]);
        fixture.world.stall(1, 2, 700);
        fixture.world.move_leader(fixture.queue, 2);
        fixture.run(200);
        let mut publisher = fixture.client(publisher_on);
        publisher.publish(fixture.queue, &["c"]);
        fixture.run(5_000);
        publisher.look();
        assert_eq!(publisher.accepted().len(), 1, "{kind} from {publisher_on}");
        assert_eq!(fixture.counts(), (1, 2));
    }
}
