//! Tests of transient topology changes that reach a node out of order, late, or through another
//! node.

use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::command::VhostSpec;

use super::*;

/// Declares `exchange` (named `shop`) and the durable queue `orders`, and binds them.
fn shop(world: &mut World, exchange: ExchangeDeclare) -> QueueId {
    apply(world, 0, Command::DeclareExchange(exchange));
    let queue = declare(world, 0, durable_queue("orders"));
    apply(world, 0, Command::Bind(binding("shop", "orders", "new")));
    queue
}

/// Stops node 2 from applying the Raft log until its lease expires. It still receives frames.
fn fall_behind(world: &mut World) {
    world.set_raft_partitioned(2, true);
    world.run_for(6_000);
}

fn catch_up(world: &mut World) {
    world.set_raft_partitioned(2, false);
    world.run_for(6_000);
    assert!(all_serve(world));
    assert_converged(world, "after catching up");
}

#[test]
fn a_binding_that_overtakes_the_new_declare_of_its_queue_is_kept() {
    for auto_delete in [false, true] {
        for mut world in both_levels(1) {
            let exchange = ExchangeDeclare { auto_delete, ..transient_exchange("shop") };
            shop(&mut world, exchange.clone());
            fall_behind(&mut world);
            apply(&mut world, 0, delete_queue("orders"));
            let queue = shop(&mut world, exchange);
            catch_up(&mut world);
            assert_eq!(route(&world, 2, "shop", "new"), [queue]);
        }
    }
}

#[test]
fn a_binding_that_overtakes_the_new_declare_of_its_exchange_is_kept() {
    for mut world in both_levels(2) {
        apply(&mut world, 0, Command::DeclareExchange(durable_exchange("news")));
        let queue = declare(&mut world, 0, transient_queue("mine"));
        fall_behind(&mut world);
        apply(&mut world, 0, delete_exchange("news"));
        apply(&mut world, 0, Command::DeclareExchange(durable_exchange("news")));
        apply(&mut world, 0, Command::Bind(binding("news", "mine", "k")));
        catch_up(&mut world);
        assert_eq!(route(&world, 2, "news", "k"), [queue]);
    }
}

#[test]
fn a_binding_that_arrives_after_its_ends_were_replaced_is_not_resurrected() {
    let mut world = ready(World::new(3, 3));
    shop(&mut world, transient_exchange("shop"));
    apply(&mut world, 0, Command::DeclareExchange(durable_exchange("news")));
    declare(&mut world, 0, transient_queue("mine"));
    world.stall(0, 2, 400);
    for spec in [binding("shop", "orders", "late"), binding("news", "mine", "late")] {
        let mut client = client(&world, 0);
        send(&mut world, &mut client, Call::Command(Command::Bind(spec)));
    }
    world.commit_topology(1, delete_queue("orders"));
    world.declare(1, "orders");
    world.commit_topology(1, delete_exchange("news"));
    world.commit_topology(1, Command::DeclareExchange(durable_exchange("news")));
    world.run_for(3_000);
    assert_converged(&world, "late bindings");
    assert_eq!(route(&world, 2, "shop", "late"), []);
    assert_eq!(route(&world, 2, "news", "late"), []);
}

#[test]
fn late_exchange_does_not_outlive_its_vhost() {
    let mut world = ready(World::new(3, 4));
    let vhost = Command::PutVhost(VhostSpec { name: "v".into(), ..VhostSpec::default() });
    world.commit_topology(1, vhost.clone());
    world.stall(0, 2, 400);
    let exchange = ExchangeDeclare { vhost: "v".into(), ..transient_exchange("x") };
    let mut client = client(&world, 0);
    send(&mut world, &mut client, Call::Command(Command::DeclareExchange(exchange)));
    world.commit_topology(1, Command::DeleteVhost { name: "v".into() });
    world.commit_topology(1, vhost);
    world.run_for(3_000);
    assert_converged(&world, "late exchange");
    assert!(world.node(2).unwrap().state().topology().read().exchange("v", "x").is_none());
}

#[test]
fn removals_that_a_node_has_missed_reach_it_and_are_not_undone() {
    let mut world = ready(World::new(3, 5));
    shop(&mut world, transient_exchange("shop"));
    apply(&mut world, 0, Command::DeclareExchange(transient_exchange("old")));
    (0..2).for_each(|other| world.cut(other, 2));
    fall_behind(&mut world);
    apply(&mut world, 1, Command::Unbind(binding("shop", "orders", "new")));
    apply(&mut world, 1, delete_exchange("old"));
    (0..2).for_each(|other| world.heal_between(other, 2));
    catch_up(&mut world);
    assert_eq!(route(&world, 0, "shop", "new"), []);
    assert!(world.node(0).unwrap().state().topology().read().exchange("/", "old").is_none());
}

#[test]
fn a_binding_that_reached_one_peer_before_its_node_died_reaches_all() {
    let mut world = ready(World::new(3, 6));
    let queue = shop(&mut world, transient_exchange("shop"));
    world.stall(0, 2, 400);
    let mut client = client(&world, 0);
    send(&mut world, &mut client, Call::Command(Command::Bind(binding("shop", "orders", "k"))));
    world.run_for(50);
    world.crash(0, 0);
    world.run_for(5_000);
    assert_eq!(route(&world, 2, "shop", "k"), [queue]);
    world.start(0);
    let world = ready(world);
    assert_converged(&world, "after the restart");
}

#[test]
fn changes_of_a_partitioned_peer_are_relayed_by_another() {
    let mut world = ready(World::new(3, 7));
    world.cut(0, 2);
    world.run_for(10_000);
    let orders = shop(&mut world, transient_exchange("shop"));
    assert_eq!(route(&world, 2, "shop", "new"), [orders]);
    let mine = declare(&mut world, 0, transient_queue("mine"));
    apply(&mut world, 0, Command::Bind(binding("shop", "mine", "k")));
    assert_eq!(route(&world, 2, "shop", "k"), [mine]);
    assert!(all_serve(&world));

    // A publish to the queue across the partition waits, and arrives once it heals.
    let mut publisher = client(&world, 2);
    publisher.publish(mine, &["a"]);
    world.run_for(5_000);
    publisher.look();
    assert_eq!(publisher.settled, []);
    world.heal_between(0, 2);
    world.run_for(1_000);
    publisher.look();
    assert_eq!(publisher.accepted(), [1]);
}

#[test]
fn restarted_node_serves_only_once_it_has_the_bindings_of_a_partitioned_peer() {
    let mut world = ready(World::new(3, 8));
    let mine = declare(&mut world, 0, transient_queue("mine"));
    apply(&mut world, 0, Command::Bind(binding("amq.direct", "mine", "k")));
    world.cut(0, 2);
    world.crash(2, 0);
    world.start(2);
    world.run_until("the node serves", |world| serves(world, 2));
    assert_eq!(route(&world, 2, "amq.direct", "k"), [mine]);
}

#[test]
fn a_bind_is_not_answered_while_a_serving_node_cannot_learn_of_it() {
    for mut world in both_levels(9) {
        let queue = shop(&mut world, transient_exchange("shop"));
        (0..2).for_each(|other| world.cut(other, 2));
        let mut client = client(&world, 0);
        send(&mut world, &mut client, Call::Command(Command::Bind(binding("shop", "orders", "k"))));
        world.run_for(20_000);
        assert!(serves(&world, 2) && !client.has_response());
        world.heal_between(0, 2);
        assert!(matches!(answer(&mut world, &mut client), Answer::Applied(Ok(_))));
        assert_eq!(route(&world, 2, "shop", "k"), [queue]);
    }
}

#[test]
fn a_bind_waits_for_the_lease_of_a_node_that_was_fenced_early() {
    let mut world = ready(World::new(3, 10));
    shop(&mut world, transient_exchange("shop"));
    (0..2).for_each(|other| world.cut(other, 2));
    world.set_raft_partitioned(2, true);
    world.run_for(1_000);
    let node = world.id(2);
    let incarnation = world.metadata().node(node).unwrap().incarnation;
    world.command(ClusterCommand::Fence { node, incarnation, lease_over: false });
    apply(&mut world, 0, Command::Bind(binding("shop", "orders", "k")));
    assert!(!serves(&world, 2));
}

#[test]
fn a_binding_outlives_the_concurrent_auto_delete_of_its_exchange() {
    for durable in [false, true] {
        let mut world = ready(World::new(3, 11));
        let exchange = ExchangeDeclare { durable, auto_delete: true, ..durable_exchange("x") };
        apply(&mut world, 0, Command::DeclareExchange(exchange));
        declare(&mut world, 0, transient_queue("first"));
        apply(&mut world, 0, Command::Bind(binding("x", "first", "k")));
        let second = declare(&mut world, 1, transient_queue("second"));
        let mut clients = [0, 1].map(|on| client(&world, on));
        send(&mut world, &mut clients[0], Call::Command(delete_queue("first")));
        send(
            &mut world,
            &mut clients[1],
            Call::Command(Command::Bind(binding("x", "second", "k"))),
        );
        world.run_for(3_000);
        assert_converged(&world, "auto-delete");
        assert_eq!(route(&world, 2, "x", "k"), [second]);
    }
}

#[test]
fn a_repeated_bind_and_one_by_http_wait_for_the_peers_like_the_first() {
    for mut world in both_levels(12) {
        shop(&mut world, transient_exchange("shop"));
        world.stall(0, 2, 1_000);
        let bind = Command::Bind(binding("shop", "orders", "k"));
        let [mut first, mut second] = [(); 2].map(|()| client(&world, 0));
        send(&mut world, &mut first, Call::Command(bind.clone()));
        send(&mut world, &mut second, Call::Command(bind.clone()));
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let done = Box::new(move |outcome| sender.send(outcome).unwrap());
        world.node(0).unwrap().propose_acked(bind, world.time(), done);
        world.run_for(400);
        assert!(!second.has_response() && receiver.try_recv().is_err());
        world.run_for(1_000);
        assert!(second.has_response() && receiver.try_recv().unwrap().is_ok());
    }
}
