//! Tests of clients that use a queue or exchange after the decision to delete it, but before the
//! deletion is committed.

use leveret_engine::{BrokerError, HandOver};
use leveret_frontend::contract::Broker as _;

use super::*;

fn auto_delete(name: &str) -> QueueDeclare {
    QueueDeclare { auto_delete: true, ..durable_queue(name) }
}

/// Returns worlds, each with the node for clients: a single node, and two clusters whose clients
/// are not on the queue's leader, node 0.
fn worlds() -> [(World, usize); 3] {
    let [v1, v0] = both_levels(1);
    [(ready(World::new(1, 1)), 0), (v1, 1), (v0, 1)]
}

/// Consumes from a queue of node 0 and cancels. Node 0 is cut off from Raft until the test
/// reconnects it.
fn last_consumer_leaves(world: &mut World, on: usize, queue: QueueId) -> Client {
    let mut client = client(world, on);
    let consumer = subscribe(world, &mut client, queue);
    world.set_raft_partitioned(0, true);
    request(world, &mut client, Call::Cancel { queue, consumer, hand_over: HandOver::AtOnce });
    client
}

/// Declares a queue that node 0 has decided to delete, and checks that the client gets a new queue
/// that survives the deletion.
fn assert_redeclared(world: &mut World, client: &mut Client, declare: QueueDeclare, old: QueueId) {
    let name = declare.name.clone();
    send(world, client, Call::DeclareQueue(declare));
    world.run_for(100);
    world.set_raft_partitioned(0, false);
    let Answer::Declared(Ok(declared)) = answer(world, client) else { panic!("not declared") };
    assert_ne!(declared.queue.id, old);
    world.run_for(300);
    assert_eq!(route(world, 0, "", &name), [declared.queue.id]);
}

#[test]
fn a_declare_after_the_last_cancel_creates_a_new_queue() {
    for (mut world, on) in worlds() {
        let old = declare(&mut world, 0, auto_delete("q"));
        let mut client = last_consumer_leaves(&mut world, on, old);
        assert_redeclared(&mut world, &mut client, auto_delete("q"), old);
    }
}

#[test]
fn a_declare_after_expiry_creates_a_new_queue() {
    for (mut world, on) in worlds() {
        let mut queue = durable_queue("q");
        queue.arguments.insert("x-expires", 1_000);
        let old = declare(&mut world, 0, queue.clone());
        world.run_for(900);
        world.set_raft_partitioned(0, true);
        world.run_for(200);
        let mut client = client(&world, on);
        assert_redeclared(&mut world, &mut client, queue, old);
    }
}

#[test]
fn a_declare_after_a_conditional_delete_creates_a_new_queue() {
    let mut world = ready(World::new(1, 2));
    let old = declare(&mut world, 0, durable_queue("q"));
    let queue = world.node(0).unwrap().state().queue_meta(old).unwrap();
    let [mut deleter, mut other] = [(); 2].map(|()| client(&world, 0));
    send(&mut world, &mut deleter, Call::DeleteQueue { queue, if_unused: false, if_empty: true });
    assert_eq!(route(&world, 0, "", "q"), []);
    assert_redeclared(&mut world, &mut other, durable_queue("q"), old);
}

#[test]
fn a_conditional_delete_through_another_node_is_decided_by_the_leader() {
    let [mut world, _] = both_levels(2);
    let id = declare(&mut world, 0, durable_queue("q"));
    let queue = world.node(1).unwrap().state().queue_meta(id).unwrap();
    let mut deleter = client(&world, 1);
    // Keep the deletion from being committed.
    (0..2).for_each(|node| world.set_raft_partitioned(node, true));
    send(&mut world, &mut deleter, Call::DeleteQueue { queue, if_unused: false, if_empty: true });
    world.run_for(100);
    assert!((0..2).all(|on| route(&world, on, "", "q").is_empty()));
    (0..2).for_each(|node| world.set_raft_partitioned(node, false));
    assert!(matches!(answer(&mut world, &mut deleter), Answer::Deleted(Ok(0))));
}

#[test]
fn a_declare_in_the_same_turn_as_the_last_cancel_creates_a_new_non_durable_queue() {
    let mut world = ready(World::new(1, 3));
    let transient = QueueDeclare { durable: false, ..auto_delete("q") };
    let queue = declare(&mut world, 0, transient.clone());
    let mut client = client(&world, 0);
    let (consumer, channel) = (subscribe(&mut world, &mut client, queue), client.channel);
    client.broker(|broker| {
        broker.call(channel, Call::Cancel { queue, consumer, hand_over: HandOver::AtOnce });
        broker.call(channel, Call::DeclareQueue(transient))
    });
    world.run_for(100);
    assert!(matches!(route(&world, 0, "", "q")[..], [new] if new != queue));
}

#[test]
fn queue_refuses_routes_binds_and_consumers_after_its_last_cancel() {
    for (mut world, on) in worlds().into_iter().take(2) {
        let queue = declare(&mut world, 0, auto_delete("q"));
        let mut client = last_consumer_leaves(&mut world, on, queue);
        assert_eq!(route(&world, on, "", "q"), []);
        let bind = Call::Command(Command::Bind(binding("amq.direct", "q", "k")));
        let bound = request(&mut world, &mut client, bind);
        assert!(matches!(bound, Answer::Applied(Err(BrokerError::NotFound(_)))), "{bound:?}");
        let spec = client.spec(0);
        let consumed = request(&mut world, &mut client, Call::Consume { queue, spec });
        assert!(
            matches!(consumed, Answer::Consuming(Err(BrokerError::NotFound(_)))),
            "{consumed:?}"
        );
        send(&mut world, &mut client, Call::Counts { queue });
        world.set_raft_partitioned(0, false);
        assert!(matches!(answer(&mut world, &mut client), Answer::Counts(Ok(None))));
    }
}

#[test]
fn auto_delete_exchange_redeclared_during_deletion_of_its_last_queue_survives() {
    for durable in [false, true] {
        let mut world = ready(World::new(1, 4));
        let exchange = ExchangeDeclare { durable, auto_delete: true, ..durable_exchange("x") };
        apply(&mut world, 0, Command::DeclareExchange(exchange.clone()));
        let queue = declare(&mut world, 0, auto_delete("q"));
        apply(&mut world, 0, Command::Bind(binding("x", "q", "k")));
        let mut client = last_consumer_leaves(&mut world, 0, queue);
        send(&mut world, &mut client, Call::Command(Command::DeclareExchange(exchange)));
        world.set_raft_partitioned(0, false);
        assert!(matches!(answer(&mut world, &mut client), Answer::Applied(Ok(_))));
        world.run_for(500);
        assert!(world.node(0).unwrap().state().topology().read().exchange("/", "x").is_some());
    }
}

#[test]
fn auto_delete_exchange_redeclared_after_deletion_of_its_exclusive_queue_survives() {
    let mut world = ready(World::new(1, 5));
    let exchange = ExchangeDeclare { auto_delete: true, ..durable_exchange("x") };
    apply(&mut world, 0, Command::DeclareExchange(exchange.clone()));
    let owner = client(&world, 0);
    let exclusive_owner = Some(owner.channel.connection);
    declare(&mut world, 0, QueueDeclare { exclusive_owner, ..transient_queue("q") });
    apply(&mut world, 0, Command::Bind(binding("x", "q", "k")));
    owner.leave();
    apply(&mut world, 0, Command::DeclareExchange(exchange));
    world.run_for(500);
    assert!(world.node(0).unwrap().state().topology().read().exchange("/", "x").is_some());
}

#[test]
fn auto_delete_exchanges_are_deleted_with_more_exclusive_queues_than_one_step() {
    let mut world = ready(World::new(1, 9));
    let owner = client(&world, 0);
    let exclusive_owner = Some(owner.channel.connection);
    for n in 0..=leveret_engine::limits::OWNED_QUEUES_PER_STEP {
        let name = format!("q{n}");
        declare(&mut world, 0, QueueDeclare { exclusive_owner, ..transient_queue(&name) });
    }
    // At most one of the two queues is left for the last step.
    for (name, queue) in [("x", "q0"), ("y", "q1")] {
        let exchange = ExchangeDeclare { auto_delete: true, ..durable_exchange(name) };
        apply(&mut world, 0, Command::DeclareExchange(exchange));
        apply(&mut world, 0, Command::Bind(binding(name, queue, "k")));
    }
    owner.leave();
    world.run_for(500);
    let topology = world.node(0).unwrap().state().topology().read();
    assert!(topology.exchange("/", "x").is_none() && topology.exchange("/", "y").is_none());
}

#[test]
fn a_bind_to_a_non_durable_queue_that_its_node_has_deleted_is_refused() {
    for mut world in both_levels(6) {
        declare(&mut world, 0, transient_queue("q"));
        let [mut local, mut remote] = [0, 1].map(|on| client(&world, on));
        send(&mut world, &mut local, Call::Command(delete_queue("q")));
        let bind = Call::Command(Command::Bind(binding("amq.direct", "q", "k")));
        let bound = request(&mut world, &mut remote, bind);
        assert!(matches!(bound, Answer::Applied(Err(BrokerError::NotFound(_)))), "{bound:?}");
    }
}

#[test]
fn deletion_by_a_partitioned_leader_is_ignored_after_failover() {
    let mut world = ready(World::new(3, 7));
    world.set_policy("q", &[("ha-mode", "all".into())]);
    let queue = declare(&mut world, 0, auto_delete("q"));
    world.run_until("in sync", |world| world.in_sync(queue).len() == 3);
    (1..3).for_each(|other| world.cut(0, other));
    last_consumer_leaves(&mut world, 0, queue);
    world.run_until("a new leader", |world| world.leader(queue).is_some_and(|at| at != 0));
    world.run_for(100);
    let mut client = client(&world, 1);
    subscribe(&mut world, &mut client, queue);
    (1..3).for_each(|other| world.heal_between(0, other));
    world.set_raft_partitioned(0, false);
    world.run_for(6_000);
    assert_eq!([0, 1, 2].map(|on| route(&world, on, "", "q")), [[queue]; 3]);
}

#[test]
fn a_chain_of_auto_delete_exchanges_is_followed_for_eight_links() {
    let mut world = ready(World::new(1, 8));
    let exchange = |n: usize| {
        let plain = transient_exchange(&format!("x{n}"));
        Command::DeclareExchange(ExchangeDeclare { auto_delete: true, ..plain })
    };
    let queue = declare(&mut world, 0, auto_delete("q"));
    for n in 0..10 {
        apply(&mut world, 0, exchange(n));
        let mut spec = binding(&format!("x{n}"), "q", "k");
        if n > 0 {
            spec.destination = Destination::Exchange(format!("x{}", n - 1).into());
        }
        apply(&mut world, 0, Command::Bind(spec));
    }
    last_consumer_leaves(&mut world, 0, queue);
    let topology = world.node(0).unwrap().state().topology().read();
    assert_eq!([8, 9].map(|n| topology.pending_deletion(&exchange(n)).is_some()), [true, false]);
}
