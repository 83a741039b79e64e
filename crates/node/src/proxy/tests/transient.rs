//! Tests transient queues and bindings as other nodes see them.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::command::QueueDeclare;
use leveret_engine::{
    BindingSpec, Body, Command, Destination, NewRecord, Outcome, QueueId, Settlement, Table,
};
use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker as _, Call};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::state::Leads;
use crate::testing::{Cluster, NOW, bodies, durable};

fn transient(name: &str) -> QueueDeclare {
    QueueDeclare { durable: false, ..durable(name) }
}

fn declare(cluster: &Cluster, n: u64, declare: QueueDeclare) -> QueueId {
    let outcome = cluster.propose(n, Command::DeclareQueue(declare));
    let Outcome::QueueDeclared { queue, .. } = outcome else { panic!("{outcome:?}") };
    cluster.flow();
    queue.id
}

fn bind(name: &str) -> BindingSpec {
    BindingSpec {
        vhost: "/".into(),
        source: "amq.fanout".into(),
        destination: Destination::Queue(name.into()),
        key: b"".as_slice().into(),
        arguments: Table::default(),
    }
}

fn has_queue(cluster: &Cluster, n: u64, queue: QueueId) -> bool {
    cluster.node(n).state().queue_meta(queue).is_some()
}

fn n_bindings(cluster: &Cluster, n: u64) -> usize {
    let topology = cluster.node(n).state().topology().read();
    topology.vhost("/").unwrap().bindings_from("amq.fanout").count()
}

#[test]
fn transient_queue_is_usable_everywhere_and_is_lost_with_its_node() {
    let cluster = Cluster::new(3);
    let queue = declare(&cluster, 1, transient("q"));
    assert_eq!(cluster.node(2).leader_of(queue), Leads::There(NodeId(1)));
    let (mut local, mut remote) = (cluster.client(1), cluster.client(2));
    remote.publish(queue, &["a"]);
    cluster.flow();
    remote.look();
    assert_eq!(remote.accepted(), [1]);
    let spec = local.spec(0);
    local.consume(queue, spec);
    assert_eq!(bodies(&local.take()), ["a"]);

    let spec = remote.spec(0);
    let id = remote.consume(queue, spec);
    cluster.flow();
    assert!(matches!(remote.answer(), Answer::Consuming(Ok(()))));
    cluster.lose(1);
    remote.look();
    assert_eq!(remote.cancelled, [id]);
    assert!(!has_queue(&cluster, 2, queue) && !has_queue(&cluster, 3, queue));
}

#[test]
fn declare_ok_waits_for_all_nodes() {
    let cluster = Cluster::new(3);
    cluster.flow();
    let mut client = cluster.client(1);
    client.call(Call::DeclareQueue(transient("q")));
    assert!(!client.has_response());
    cluster.flow_from(1);
    cluster.flow_from(2);
    assert!(!client.has_response());
    cluster.cut(1, 3);
    assert!(!client.has_response());
    cluster.heal_between(1, 3);
    cluster.flow();
    let Answer::Declared(Ok(declared)) = client.answer() else { panic!("not declared") };
    assert!((1..=3).all(|n| has_queue(&cluster, n, declared.queue.id)));
}

#[test]
fn declare_waits_for_a_disconnected_node_until_it_is_fenced() {
    let cluster = Cluster::new(3);
    cluster.cut(1, 3);
    cluster.cut(2, 3);
    let mut client = cluster.client(1);
    client.call(Call::DeclareQueue(transient("q")));
    cluster.flow();
    cluster.lease(1, 30_000);
    assert!(!client.has_response());
    cluster.lose(3);
    assert!(matches!(client.answer(), Answer::Declared(Ok(_))));
    client.call(Call::DeclareQueue(transient("next")));
    cluster.flow();
    assert!(matches!(client.answer(), Answer::Declared(Ok(_))));
}

#[test]
fn starting_node_serves_clients_after_syncing_with_peers() {
    let cluster = Cluster::new(3);
    cluster.cut(2, 3);
    let queue = declare(&cluster, 2, transient("q"));
    assert_eq!([1, 2, 3].map(|n| cluster.node(n).state().is_current(NOW)), [true, false, false]);
    cluster.heal_between(2, 3);
    cluster.flow_from(2);
    assert!(has_queue(&cluster, 3, queue) && !cluster.node(3).state().is_current(NOW));
    cluster.flow();
    assert!((1..=3).all(|n| cluster.node(n).state().is_current(NOW)));
    // A synchronized node keeps serving clients while a peer is unreachable.
    cluster.cut(2, 3);
    cluster.lease(3, 1);
    assert!(cluster.node(3).state().is_current(NOW));
}

#[test]
fn starting_node_serves_no_clients_without_a_live_peers_state() {
    let cluster = Cluster::new(3);
    cluster.cut(2, 3);
    cluster.flow();
    cluster.lease(3, 30_000);
    assert!(!cluster.node(3).state().is_current(NOW));
}

#[test]
fn fenced_node_serves_clients_after_unfence_and_sync() {
    let cluster = Cluster::new(3);
    cluster.flow();
    cluster.lose(3);
    cluster.heal_between(1, 3);
    cluster.flow();
    let serves_after = |ms| {
        cluster.lease(3, ms);
        cluster.node(3).state().is_current(NOW)
    };
    assert!(!serves_after(10_000));
    cluster.decide(ClusterCommand::Unfence { node: NodeId(3), incarnation: Incarnation(3) });
    cluster.flow();
    assert!(!serves_after(20_000));
    cluster.heal_between(2, 3);
    cluster.flow();
    assert!(cluster.node(3).state().is_current(NOW));
}

#[test]
fn proxied_bind_ok_waits_for_all_nodes() {
    let cluster = Cluster::new(3);
    cluster.flow();
    declare(&cluster, 1, transient("q"));
    let mut remote = cluster.client(2);
    remote.call(Call::Command(Command::Bind(bind("q"))));
    [2, 1, 2].into_iter().for_each(|n| cluster.flow_from(n));
    assert!(!remote.has_response());
    cluster.flow();
    assert!(matches!(remote.answer(), Answer::Applied(Ok(Outcome::Bound { created: true }))));
    assert_eq!(n_bindings(&cluster, 3), 1);
}

#[test]
fn auto_delete_removes_queue_and_bindings_on_all_nodes() {
    let cluster = Cluster::new(2);
    let queue = declare(&cluster, 1, QueueDeclare { auto_delete: true, ..transient("q") });
    let mut remote = cluster.client(2);
    remote.call(Call::Command(Command::Bind(bind("q"))));
    cluster.flow();
    assert!(matches!(remote.answer(), Answer::Applied(Ok(Outcome::Bound { created: true }))));
    assert_eq!((n_bindings(&cluster, 1), n_bindings(&cluster, 2)), (1, 1));
    let spec = remote.spec(0);
    let id = remote.consume(queue, spec);
    cluster.flow();
    remote.answer();
    remote.cancel(queue, id);
    cluster.flow();
    assert!(!has_queue(&cluster, 1, queue) && !has_queue(&cluster, 2, queue));
    assert_eq!((n_bindings(&cluster, 1), n_bindings(&cluster, 2)), (0, 0));
}

#[test]
fn delete_of_remote_queue_runs_on_its_node() {
    let cluster = Cluster::new(3);
    let queue = declare(&cluster, 1, transient("q"));
    let mut remote = cluster.client(3);
    remote.publish(queue, &["a"]);
    let meta = cluster.node(3).state().queue_meta(queue).unwrap();
    remote.call(Call::DeleteQueue { queue: meta, if_unused: false, if_empty: false });
    cluster.flow();
    let answer = remote.answer();
    assert!(matches!(answer, Answer::Deleted(Ok(1))), "{answer:?}");
    assert!((1..=3).all(|n| !has_queue(&cluster, n, queue)));
}

#[test]
fn deleted_queue_is_removed_from_its_publishers() {
    let cluster = Cluster::new(2);
    let queue = declare(&cluster, 1, transient("q"));
    let mut remote = cluster.client(2);
    remote.publish(queue, &["a"]);
    cluster.flow();
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None };
    cluster.propose(1, delete);
    cluster.flow();
    let handle = cluster.node(2).state().connections().get(remote.channel.connection).unwrap();
    assert!(handle.proxied().is_empty());
}

#[test]
fn exclusive_queue_is_locked_on_all_nodes_and_deleted_with_its_owner() {
    let cluster = Cluster::new(2);
    let owner = cluster.client(1);
    let exclusive_owner = Some(owner.channel.connection);
    let queue = declare(&cluster, 1, QueueDeclare { exclusive_owner, ..transient("q") });
    let meta = cluster.node(2).state().queue_meta(queue).unwrap();
    let stranger = cluster.client(2);
    assert!(meta.check_owner(stranger.channel.connection).is_err());
    let command = Command::DeclareQueue(QueueDeclare {
        exclusive_owner: Some(stranger.channel.connection),
        ..transient("q")
    });
    let refused = cluster.node(2).propose(command, NOW, Box::new(|_| {}));
    assert!(refused.unwrap().is_err());
    owner.leave();
    cluster.flow();
    assert!(!has_queue(&cluster, 2, queue));
}

#[test]
fn reconnect_syncs_missed_changes() {
    let cluster = Cluster::new(2);
    let (old, kept) =
        (declare(&cluster, 1, transient("old")), declare(&cluster, 1, transient("kept")));
    cluster.propose(1, Command::Bind(bind("kept")));
    cluster.flow();
    cluster.cut(1, 2);
    let delete =
        |name: &str| Command::DeleteQueue { vhost: "/".into(), name: name.into(), id: None };
    cluster.propose(1, delete("old"));
    cluster.propose(1, Command::Unbind(bind("kept")));
    let new = declare(&cluster, 1, transient("new"));
    cluster.heal_between(1, 2);
    cluster.flow();
    let known = [old, kept, new].map(|queue| has_queue(&cluster, 2, queue));
    assert_eq!(known, [false, true, true]);
    assert_eq!(n_bindings(&cluster, 2), 0);
}

#[test]
fn queues_of_an_unfenced_node_reappear() {
    let cluster = Cluster::new(3);
    let queue = declare(&cluster, 1, transient("q"));
    let (node, incarnation) = (NodeId(1), Incarnation(1));
    cluster.decide(ClusterCommand::Fence { node, incarnation, lease_over: true });
    assert!(!has_queue(&cluster, 2, queue));
    // Its peer connections stayed up.
    cluster.decide(ClusterCommand::Unfence { node, incarnation });
    cluster.flow();
    assert!((1..=3).all(|n| has_queue(&cluster, n, queue)));
}

#[test]
fn lowest_node_wins_concurrent_declares() {
    let cluster = Cluster::new(3);
    let declared = |n, name| match cluster.propose(n, Command::DeclareQueue(transient(name))) {
        Outcome::QueueDeclared { queue, .. } => queue.id,
        other => panic!("{other:?}"),
    };
    let (second, first) = (declared(2, "q"), declared(1, "q"));
    cluster.flow();
    assert!((1..=3).all(|n| has_queue(&cluster, n, first) && !has_queue(&cluster, n, second)));
}

#[test]
fn direct_reply_stays_in_its_vhost() {
    let cluster = Cluster::new(1);
    let (mut requester, mut stranger) = (cluster.client(1), cluster.client(1));
    let connections = cluster.node(1).state().connections();
    connections
        .get(stranger.channel.connection)
        .unwrap()
        .note_opened(&"other".into(), &"guest".into());
    let channel = requester.channel;
    let token = requester.broker(|broker| broker.open_reply(channel));
    let record = NewRecord {
        address: b"\x00\x01q",
        properties: &[0, 0],
        persistent: false,
        priority: 0,
        expires_at: None,
        body: Body::Inline(b"forged"),
    };
    assert!(requester.broker(|broker| broker.reply_alive(&token)));
    assert!(!stranger.broker(|broker| broker.reply_alive(&token) || broker.reply(&token, &record)));
    cluster.flow();
    assert!(requester.replies().is_empty());
}

#[test]
fn direct_reply_crosses_nodes() {
    let cluster = Cluster::new(2);
    let (mut requester, mut server) = (cluster.client(1), cluster.client(2));
    let channel = requester.channel;
    let token = requester.broker(|broker| broker.open_reply(channel));
    assert!(server.broker(|broker| broker.reply_alive(&token)));
    let record = NewRecord {
        address: b"\x00\x01q",
        properties: &[0, 0],
        persistent: false,
        priority: 0,
        expires_at: None,
        body: Body::Inline(b"answer"),
    };
    assert!(server.broker(|broker| broker.reply(&token, &record)));
    cluster.flow();
    assert_eq!(requester.replies(), ["answer"]);
    cluster.cut(1, 2);
    assert!(!server.broker(|broker| broker.reply(&token, &record)));
}

#[test]
fn dead_letter_is_retained_until_remote_target_confirms() {
    let cluster = Cluster::new(2);
    let dead = cluster.declare(2, "dead");
    let mut source = durable("source");
    source.arguments.insert("x-dead-letter-exchange", "");
    source.arguments.insert("x-dead-letter-routing-key", "dead");
    let source = declare(&cluster, 1, source);
    let mut client = cluster.client(1);
    client.publish(source, &["a"]);
    client.call(Call::Get { queue: source, no_ack: false });
    let Answer::Got(Ok(Some((delivery, _)))) = client.answer() else {
        panic!("expected a message")
    };
    client.settle(source, &delivery, Settlement::Reject);
    let held = |cluster: &Cluster| {
        cluster.node(1).state().queues().get(source).unwrap().queue.lock().counts().dead
    };
    assert_eq!(held(&cluster), 1);
    cluster.flow();
    assert_eq!(held(&cluster), 0);
    let mut other = cluster.client(2);
    other.call(Call::Get { queue: dead, no_ack: true });
    let Answer::Got(Ok(Some((delivery, _)))) = other.answer() else { panic!("expected a message") };
    assert_eq!(bodies(&[delivery]), ["a"]);
}

#[test]
fn one_concurrent_exclusive_declare_wins() {
    for is_connected in [true, false] {
        let cluster = Cluster::new(3);
        cluster.flow();
        if !is_connected {
            cluster.cut(1, 2);
        }
        let mut clients = [1, 2, 3].map(|n| cluster.client(n));
        for client in &mut clients {
            let exclusive_owner = Some(client.channel.connection);
            client.call(Call::DeclareQueue(QueueDeclare { exclusive_owner, ..transient("q") }));
        }
        cluster.flow();
        if !is_connected {
            cluster.heal_between(1, 2);
            cluster.flow();
        }
        let has_it = clients.map(|mut client| matches!(client.answer(), Answer::Declared(Ok(_))));
        assert_eq!(has_it, [true, false, false]);
    }
}

/// Nodes declare the same name and change their own queue, while each peer connection has random
/// delays.
#[test]
fn name_conflicts_converge_in_any_frame_order() {
    for seed in 0..500 {
        let (cluster, mut random) = (Cluster::new(3), StdRng::seed_from_u64(seed));
        let known =
            |n| cluster.node(n).state().topology().read().queue("/", "q").map(|queue| queue.id);
        let mut in_flight: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
        cluster.flow();
        for _ in 0..40 {
            let (n, from) = (random.random_range(1..=3), random.random_range(1..=3));
            let (node, id) = (cluster.node(n), known(n));
            if let Some(frame) = in_flight.entry((from, n)).or_default().pop_front() {
                node.receive_frame(NodeId(from), frame, NOW);
            } else if id.is_none_or(|id| node.state().peers().leads(id)) {
                cluster.propose(
                    n,
                    match (id, random.random_range(0..3)) {
                        (None, _) => Command::DeclareQueue(transient("q")),
                        (_, 0) => Command::Bind(bind("q")),
                        (_, 1) => Command::Unbind(bind("q")),
                        _ => Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id },
                    },
                );
            }
            for (to, frame) in node.take_frames(Waker::noop()) {
                in_flight.entry((n, to.0)).or_default().push_back(frame);
            }
        }
        for ((from, to), frames) in in_flight {
            frames
                .into_iter()
                .for_each(|frame| cluster.node(to).receive_frame(NodeId(from), frame, NOW));
        }
        cluster.flow();
        let seen = [1, 2, 3].map(|n| (known(n), n_bindings(&cluster, n)));
        assert_eq!(seen, [seen[0]; 3], "seed {seed}");
    }
}
