//! Tests of the routing tables of simulated nodes, and their shared helpers.

mod backing_queues;
mod claims;
mod convergence;
mod deletions;
mod expiry;
mod federation;
mod fencing;
mod mirroring;
mod names;
mod ordering;
mod policies;
mod repeats;
mod scale;
mod snapshots;

use std::collections::BTreeSet;

use leveret_engine::{
    BindingSpec, Command, ConsumerId, Destination, ExchangeDeclare, QueueDeclare, QueueId,
    Routable, RouteDecision, Routed, Table,
};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use crate::testing::{Client, World};

/// The maximum delay until the other simulated nodes have applied a Raft entry. Real Raft responds
/// only after they have.
const APPLIED_WITHIN_MS: u64 = 20;

/// Returns a world at feature level 1 and one at level 0, each with three serving nodes.
fn both_levels(seed: u64) -> [World; 2] {
    [World::new(3, seed), World::at_v0(3, seed)].map(ready)
}

fn ready(mut world: World) -> World {
    world.run_until("all nodes serve", |world| all_serve(world));
    world
}

fn serves(world: &World, of: usize) -> bool {
    world.running(of).is_some_and(|node| node.state().is_current(world.time()))
}

fn all_serve(world: &World) -> bool {
    (0..world.len()).all(|of| serves(world, of))
}

fn client(world: &World, on: usize) -> Client {
    Client::new(world.node(on).unwrap(), world.time())
}

/// Sends a call without waiting for the response.
fn send(world: &mut World, client: &mut Client, call: Call) {
    client.now = world.time();
    client.call(call);
    world.pump();
}

fn answer(world: &mut World, client: &mut Client) -> Answer {
    for _ in 0..60_000 {
        client.now = world.time();
        let is_answered = client.has_response();
        world.pump();
        if is_answered {
            return client.answer();
        }
        world.run_for(1);
    }
    panic!("no answer\n{}", world.history.join("\n"));
}

fn request(world: &mut World, client: &mut Client, call: Call) -> Answer {
    send(world, client, call);
    answer(world, client)
}

/// Applies a command through a new client of node `on`, and asserts that it succeeds.
fn apply(world: &mut World, on: usize, command: Command) {
    let mut client = client(world, on);
    let is_durable = world.node(on).unwrap().state().topology().read().is_durable_change(&command);
    let answer = request(world, &mut client, Call::Command(command));
    assert!(matches!(answer, Answer::Applied(Ok(_))), "{answer:?}");
    world.run_for(if is_durable { APPLIED_WITHIN_MS } else { 0 });
}

fn declare(world: &mut World, on: usize, declare: QueueDeclare) -> QueueId {
    let mut client = client(world, on);
    let answer = request(world, &mut client, Call::DeclareQueue(declare));
    let Answer::Declared(Ok(declared)) = answer else { panic!("{answer:?}") };
    world.run_for(if declared.queue.durable { APPLIED_WITHIN_MS } else { 0 });
    declared.queue.id
}

fn subscribe(world: &mut World, client: &mut Client, queue: QueueId) -> ConsumerId {
    let spec = client.spec(0);
    let id = spec.id;
    let answer = request(world, client, Call::Consume { queue, spec });
    assert!(matches!(answer, Answer::Consuming(Ok(()))), "{answer:?}");
    id
}

fn durable_queue(name: &str) -> QueueDeclare {
    QueueDeclare {
        vhost: "/".into(),
        name: name.into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::default(),
        user: "guest".into(),
        id: None,
    }
}

fn transient_queue(name: &str) -> QueueDeclare {
    QueueDeclare { durable: false, ..durable_queue(name) }
}

fn durable_exchange(name: &str) -> ExchangeDeclare {
    ExchangeDeclare {
        vhost: "/".into(),
        name: name.into(),
        kind: "direct".into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Table::default(),
        user: "guest".into(),
    }
}

fn transient_exchange(name: &str) -> ExchangeDeclare {
    ExchangeDeclare { durable: false, ..durable_exchange(name) }
}

fn binding(source: &str, queue: &str, key: &str) -> BindingSpec {
    BindingSpec {
        vhost: "/".into(),
        source: source.into(),
        destination: Destination::Queue(queue.into()),
        key: key.as_bytes().into(),
        arguments: Table::default(),
    }
}

fn delete_queue(name: &str) -> Command {
    Command::DeleteQueue { vhost: "/".into(), name: name.into(), id: None }
}

fn delete_exchange(name: &str) -> Command {
    Command::DeleteExchange { vhost: "/".into(), name: name.into(), if_unused: false }
}

/// Returns the queues that a node routes a publish to.
fn route(world: &World, on: usize, exchange: &str, key: &str) -> Vec<QueueId> {
    let topology = world.node(on).unwrap().state().topology().read();
    let (keys, mut routed) = ([key.as_bytes()], Routed::new(0));
    let vhost = topology.vhost("/").unwrap();
    vhost.route(exchange, &Routable::from_keys(&keys), |_| RouteDecision::Route, &mut routed);
    routed.queues().to_vec()
}

/// Returns the queues, exchanges and bindings of a node, one per line.
fn table(world: &World, of: usize) -> BTreeSet<String> {
    let topology = world.node(of).unwrap().state().topology().read();
    let mut lines = BTreeSet::new();
    for vhost in topology.vhosts() {
        let name = vhost.name();
        lines.extend(vhost.queues().map(|it| format!("{name} queue {} {}", it.name, it.id)));
        lines.extend(vhost.exchanges().map(|it| format!("{:?}", it.declaration())));
        lines.extend(vhost.bindings().map(|it| format!("{name} {it:?}")));
    }
    lines
}

/// Checks that all nodes have the same table, and that its durable part is the committed one.
fn assert_converged(world: &World, context: &str) {
    let committed = world.committed_topology().snapshot_commands();
    for of in 0..world.len() {
        let (first, own) = (table(world, 0), table(world, of));
        let differences: Vec<_> = first.symmetric_difference(&own).collect();
        assert!(differences.is_empty(), "{context}: nodes 0 and {of} differ in {differences:#?}");
        let durable = world.node(of).unwrap().state().topology().read().snapshot_commands();
        assert_eq!(durable, committed, "{context}: node {of}");
    }
}
