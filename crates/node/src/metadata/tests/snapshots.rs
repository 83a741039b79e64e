//! Tests of a running node that catches up by Raft snapshot.

use leveret_cluster::StateMachine as _;
use leveret_engine::QueueKind;
use leveret_engine::auth::{HashAlgorithm, PasswordHash};
use leveret_engine::command::{PermissionSpec, UserSpec, VhostSpec};

use super::*;

/// Applies `before` on all nodes and `meanwhile` without node 2, which then gets a snapshot.
fn catch_up(mut world: World, before: &[Command], meanwhile: &[Command]) -> World {
    before.iter().for_each(|command| apply(&mut world, 0, command.clone()));
    world.set_raft_partitioned(2, true);
    world.run_for(6_000);
    meanwhile.iter().for_each(|command| apply(&mut world, 0, command.clone()));
    world.install_snapshot(2);
    world.set_raft_partitioned(2, false);
    world.run_for(6_000);
    assert!(all_serve(&world));
    assert_converged(&world, "after the snapshot");
    world
}

fn vhost(name: &str) -> VhostSpec {
    VhostSpec { name: name.into(), ..VhostSpec::default() }
}

#[test]
fn a_queue_that_was_declared_again_has_its_new_bindings_and_no_old_ones() {
    for world in both_levels(1) {
        let declarations = |old: &str| {
            vec![
                Command::DeclareExchange(transient_exchange("shop")),
                Command::DeclareQueue(durable_queue("orders")),
                Command::Bind(binding("amq.direct", "orders", "k")),
                Command::Bind(binding("shop", "orders", "k")),
                Command::Bind(binding("shop", "orders", old)),
            ]
        };
        let meanwhile = [vec![delete_queue("orders")], declarations("new")].concat();
        let world = catch_up(world, &declarations("old"), &meanwhile);
        let counts = [("amq.direct", "k"), ("shop", "k"), ("shop", "new"), ("shop", "old")]
            .map(|(exchange, key)| route(&world, 2, exchange, key).len());
        assert_eq!(counts, [1, 1, 1, 0]);
    }
}

#[test]
fn an_exchange_that_was_declared_again_has_its_bindings() {
    for kind in ["direct", "topic"] {
        let declarations = |kind: &str| {
            let exchange = ExchangeDeclare { kind: kind.into(), ..durable_exchange("x") };
            vec![Command::DeclareExchange(exchange), Command::Bind(binding("x", "orders", "k"))]
        };
        let queues = [durable_queue("orders"), transient_queue("mine")].map(Command::DeclareQueue);
        let before = [
            queues.to_vec(),
            declarations("direct"),
            vec![Command::Bind(binding("x", "mine", "old"))],
        ];
        let meanwhile = [
            vec![delete_exchange("x")],
            declarations(kind),
            vec![Command::Bind(binding("x", "mine", "k"))],
        ];
        let world = catch_up(ready(World::new(3, 2)), &before.concat(), &meanwhile.concat());
        assert_eq!(["k", "old"].map(|key| route(&world, 2, "x", key).len()), [2, 0]);
    }
}

#[test]
fn snapshot_replaces_vhosts_and_users() {
    let password = |text| Some(PasswordHash::new(HashAlgorithm::default(), text, [0; 4]));
    let user = |text| {
        Command::PutUser(UserSpec { name: "u".into(), password: password(text), tags: Vec::new() })
    };
    let permission = Command::SetPermission(PermissionSpec {
        user: "u".into(),
        vhost: "/".into(),
        configure: ".*".into(),
        write: ".*".into(),
        read: ".*".into(),
    });
    let quorum = VhostSpec { default_queue_type: Some(QueueKind::Quorum), ..vhost("typed") };
    let before = [
        Command::PutVhost(VhostSpec { protected: true, ..vhost("protected") }),
        Command::PutVhost(quorum.clone()),
        user(b"old"),
        permission.clone(),
    ];
    let meanwhile = [
        Command::PutVhost(vhost("protected")),
        Command::DeleteVhost { name: "protected".into() },
        // A classic queue in a vhost whose default is the same before and after.
        Command::PutVhost(vhost("typed")),
        Command::DeclareQueue(QueueDeclare { vhost: "typed".into(), ..durable_queue("q") }),
        Command::PutVhost(quorum),
        Command::DeleteUser { name: "u".into() },
        user(b"new"),
        permission,
    ];
    let world = catch_up(ready(World::new(3, 3)), &before, &meanwhile);
    let topology = world.node(2).unwrap().state().topology().read();
    assert!(topology.vhost("protected").is_none());
    assert_eq!(topology.queue("typed", "q").unwrap().kind, QueueKind::Classic);
}

#[test]
fn a_snapshot_that_cannot_be_reproduced_is_an_error() {
    let world = ready(World::new(3, 4));
    let node = world.node(2).unwrap();
    let mut state = node.snapshot();
    state.commands.push(Command::Bind(binding("amq.direct", "missing", "k")));
    let difference = node.try_restore(&state, world.time()).unwrap_err();
    assert!(difference.contains("missing"), "{difference}");
}

#[test]
fn a_nan_among_the_arguments_is_no_difference() {
    let world = ready(World::new(1, 5));
    let (node, mut queue) = (world.node(0).unwrap(), durable_queue("q"));
    queue.arguments.insert("weight", leveret_engine::Value::Double(f64::NAN));
    let mut state = node.snapshot();
    state.commands.retain(|command| !matches!(command, Command::SetNextQueue(_)));
    queue.id = Some(QueueId(1));
    state.commands.extend([Command::DeclareQueue(queue), Command::SetNextQueue(QueueId(2))]);
    assert_eq!(node.try_restore(&state, world.time()), Ok(()));
}
