//! What is not durable, seen from other nodes.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::command::QueueDeclare;
use leveret_engine::{
    BindingSpec, Body, Command, Destination, NewRecord, Outcome, QueueId, Settlement, Table,
};
use leveret_frontend::{Answer, Broker as _, Call};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::support::{Cluster, NOW, bodies, durable};
use crate::metadata::EXPECTED_MS;
use crate::state::Leads;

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

fn knows(cluster: &Cluster, n: u64, queue: QueueId) -> bool {
    cluster.node(n).state().queue_meta(queue).is_some()
}

fn n_bindings(cluster: &Cluster, n: u64) -> usize {
    let topology = cluster.node(n).state().topology().read();
    topology.vhost("/").unwrap().bindings_from("amq.fanout").count()
}

#[test]
fn a_queue_that_is_not_durable_is_used_from_every_node_and_goes_with_its_own() {
    let cluster = Cluster::new(3);
    let queue = declare(&cluster, 1, transient("q"));
    assert_eq!(cluster.node(2).leader_of(queue), Leads::There(NodeId(1)));
    let (mut near, mut far) = (cluster.client(1), cluster.client(2));
    far.publish(queue, &["a"]);
    cluster.flow();
    far.look();
    assert_eq!(far.accepted(), [1]);
    let spec = near.spec(0);
    near.consume(queue, spec);
    assert_eq!(bodies(&near.take()), ["a"]);

    let spec = far.spec(0);
    let id = far.consume(queue, spec);
    cluster.flow();
    assert!(matches!(far.answer(), Answer::Consuming(Ok(()))));
    cluster.lose(1);
    far.look();
    assert_eq!(far.cancelled, [id]);
    assert!(!knows(&cluster, 2, queue) && !knows(&cluster, 3, queue));
}

#[test]
fn a_client_is_told_of_its_queue_once_all_nodes_know_it() {
    let cluster = Cluster::new(3);
    cluster.flow();
    let mut client = cluster.client(1);
    client.call(Call::DeclareQueue(transient("q")));
    assert!(!client.has_answer());
    cluster.flow_from(1);
    cluster.flow_from(2);
    assert!(!client.has_answer());
    cluster.cut(1, 3);
    assert!(!client.has_answer());
    cluster.mend(1, 3);
    cluster.flow();
    let Answer::Declared(Ok(declared)) = client.answer() else { panic!("not declared") };
    assert!((1..=3).all(|n| knows(&cluster, n, declared.queue.id)));
}

#[test]
fn a_node_that_is_not_connected_is_waited_for_until_it_is_fenced() {
    let cluster = Cluster::new(3);
    cluster.cut(1, 3);
    cluster.cut(2, 3);
    let mut client = cluster.client(1);
    client.call(Call::DeclareQueue(transient("q")));
    cluster.flow();
    cluster.lease(1, 10 * EXPECTED_MS);
    assert!(!client.has_answer());
    cluster.lose(3);
    assert!(matches!(client.answer(), Answer::Declared(Ok(_))));
    client.call(Call::DeclareQueue(transient("next")));
    cluster.flow();
    assert!(matches!(client.answer(), Answer::Declared(Ok(_))));
}

#[test]
fn a_node_that_starts_serves_clients_once_it_and_the_others_have_told_what_they_have() {
    let cluster = Cluster::new(3);
    cluster.cut(2, 3);
    let queue = declare(&cluster, 2, transient("q"));
    assert_eq!([1, 2, 3].map(|n| cluster.node(n).state().is_current(NOW)), [true, false, false]);
    cluster.mend(2, 3);
    cluster.flow_from(2);
    assert!(knows(&cluster, 3, queue) && !cluster.node(3).state().is_current(NOW));
    cluster.flow();
    assert!((1..=3).all(|n| cluster.node(n).state().is_current(NOW)));
    // Clients are served on while another node is missing.
    cluster.cut(2, 3);
    cluster.lease(3, 1);
    assert!(cluster.node(3).state().is_current(NOW));
}

#[test]
fn a_node_that_starts_and_lacks_the_state_of_a_serving_one_serves_no_client() {
    let cluster = Cluster::new(3);
    cluster.cut(2, 3);
    cluster.flow();
    cluster.lease(3, EXPECTED_MS);
    assert!(!cluster.node(3).state().is_current(NOW));
}

#[test]
fn a_node_that_was_cut_off_serves_clients_when_it_is_taken_back_and_has_met_the_others() {
    let cluster = Cluster::new(3);
    cluster.flow();
    cluster.lose(3);
    cluster.mend(1, 3);
    cluster.flow();
    let serves_after = |ms| {
        cluster.lease(3, ms);
        cluster.node(3).state().is_current(NOW)
    };
    assert!(!serves_after(10_000));
    cluster.decide(ClusterCommand::Unfence { node: NodeId(3), incarnation: Incarnation(3) });
    cluster.flow();
    assert!(!serves_after(20_000));
    cluster.mend(2, 3);
    cluster.flow();
    assert!(cluster.node(3).state().is_current(NOW));
}

#[test]
fn a_client_is_told_of_a_binding_that_another_node_makes_once_all_nodes_know_it() {
    let cluster = Cluster::new(3);
    cluster.flow();
    declare(&cluster, 1, transient("q"));
    let mut far = cluster.client(2);
    far.call(Call::Command(Command::Bind(bind("q"))));
    [2, 1, 2].into_iter().for_each(|n| cluster.flow_from(n));
    assert!(!far.has_answer());
    cluster.flow();
    assert!(matches!(far.answer(), Answer::Applied(Ok(Outcome::Bound { created: true }))));
    assert_eq!(n_bindings(&cluster, 3), 1);
}

#[test]
fn bindings_come_with_their_queue_and_an_auto_delete_queue_goes_everywhere() {
    let cluster = Cluster::new(2);
    let queue = declare(&cluster, 1, QueueDeclare { auto_delete: true, ..transient("q") });
    let mut far = cluster.client(2);
    far.call(Call::Command(Command::Bind(bind("q"))));
    cluster.flow();
    assert!(matches!(far.answer(), Answer::Applied(Ok(Outcome::Bound { created: true }))));
    assert_eq!((n_bindings(&cluster, 1), n_bindings(&cluster, 2)), (1, 1));
    let spec = far.spec(0);
    let id = far.consume(queue, spec);
    cluster.flow();
    far.answer();
    far.cancel(queue, id);
    cluster.flow();
    assert!(!knows(&cluster, 1, queue) && !knows(&cluster, 2, queue));
    assert_eq!((n_bindings(&cluster, 1), n_bindings(&cluster, 2)), (0, 0));
}

#[test]
fn a_queue_of_another_node_is_deleted_there() {
    let cluster = Cluster::new(3);
    let queue = declare(&cluster, 1, transient("q"));
    let mut far = cluster.client(3);
    far.publish(queue, &["a"]);
    let meta = cluster.node(3).state().queue_meta(queue).unwrap();
    far.call(Call::DeleteQueue { queue: meta, if_unused: false, if_empty: false });
    cluster.flow();
    let answer = far.answer();
    assert!(matches!(answer, Answer::Deleted(Ok(1))), "{answer:?}");
    assert!((1..=3).all(|n| !knows(&cluster, n, queue)));
}

#[test]
fn whoever_publishes_to_a_queue_that_is_gone_is_not_reminded_of_it() {
    let cluster = Cluster::new(2);
    let queue = declare(&cluster, 1, transient("q"));
    let mut far = cluster.client(2);
    far.publish(queue, &["a"]);
    cluster.flow();
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None };
    cluster.propose(1, delete);
    cluster.flow();
    let handle = cluster.node(2).state().connections().get(far.channel.connection).unwrap();
    assert!(handle.take_proxied().is_empty());
}

#[test]
fn an_exclusive_queue_is_its_connections_on_every_node_and_goes_with_it() {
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
    assert!(!knows(&cluster, 2, queue));
}

#[test]
fn a_connection_that_comes_back_brings_what_has_changed() {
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
    cluster.mend(1, 2);
    cluster.flow();
    let known = [old, kept, new].map(|queue| knows(&cluster, 2, queue));
    assert_eq!(known, [false, true, true]);
    assert_eq!(n_bindings(&cluster, 2), 0);
}

#[test]
fn a_node_that_hung_and_is_taken_back_still_has_its_queues_for_the_others() {
    let cluster = Cluster::new(3);
    let queue = declare(&cluster, 1, transient("q"));
    let (node, incarnation) = (NodeId(1), Incarnation(1));
    cluster.decide(ClusterCommand::Fence { node, incarnation, lease_over: true });
    assert!(!knows(&cluster, 2, queue));
    // Its connections have lasted.
    cluster.decide(ClusterCommand::Unfence { node, incarnation });
    cluster.flow();
    assert!((1..=3).all(|n| knows(&cluster, n, queue)));
}

#[test]
fn a_name_that_two_nodes_give_at_once_is_the_first_nodes() {
    let cluster = Cluster::new(3);
    let declared = |n, name| match cluster.propose(n, Command::DeclareQueue(transient(name))) {
        Outcome::QueueDeclared { queue, .. } => queue.id,
        other => panic!("{other:?}"),
    };
    let (second, first) = (declared(2, "q"), declared(1, "q"));
    cluster.flow();
    assert!((1..=3).all(|n| knows(&cluster, n, first) && !knows(&cluster, n, second)));
}

#[test]
fn a_request_on_one_node_is_replied_to_from_another() {
    let cluster = Cluster::new(2);
    let (mut asker, mut server) = (cluster.client(1), cluster.client(2));
    let channel = asker.channel;
    let token = asker.broker(|broker| broker.open_reply(channel));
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
    assert_eq!(asker.replies(), ["answer"]);
    cluster.cut(1, 2);
    assert!(!server.broker(|broker| broker.reply(&token, &record)));
}

#[test]
fn a_dead_letter_leaves_its_queue_when_the_other_node_has_it() {
    let cluster = Cluster::new(2);
    let dead = cluster.declare(2, "dead");
    let mut source = durable("source");
    source.arguments.insert("x-dead-letter-exchange", "");
    source.arguments.insert("x-dead-letter-routing-key", "dead");
    let source = declare(&cluster, 1, source);
    let mut client = cluster.client(1);
    client.publish(source, &["a"]);
    client.call(Call::Get { queue: source, no_ack: false });
    let Answer::Got(Ok(Some((delivery, _)))) = client.answer() else { panic!("nothing was got") };
    client.settle(source, &delivery, Settlement::Reject);
    let held = |cluster: &Cluster| {
        cluster.node(1).state().queues().get(source).unwrap().queue.lock().counts().dead
    };
    assert_eq!(held(&cluster), 1);
    cluster.flow();
    assert_eq!(held(&cluster), 0);
    let mut other = cluster.client(2);
    other.call(Call::Get { queue: dead, no_ack: true });
    let Answer::Got(Ok(Some((delivery, _)))) = other.answer() else { panic!("nothing was got") };
    assert_eq!(bodies(&[delivery]), ["a"]);
}

#[test]
fn of_clients_that_declare_one_exclusive_queue_at_once_one_has_it() {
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
            cluster.mend(1, 2);
            cluster.flow();
        }
        let has_it = clients.map(|mut client| matches!(client.answer(), Answer::Declared(Ok(_))));
        assert_eq!(has_it, [true, false, false]);
    }
}

/// Nodes declare one name and change the queue that is theirs, while each connection takes its own time.
#[test]
fn nodes_agree_on_a_name_in_whatever_order_they_hear_of_each_other() {
    for seed in 0..500 {
        let (cluster, mut random) = (Cluster::new(3), StdRng::seed_from_u64(seed));
        let known =
            |n| cluster.node(n).state().topology().read().queue("/", "q").map(|queue| queue.id);
        let mut under_way: BTreeMap<_, VecDeque<_>> = BTreeMap::new();
        cluster.flow();
        for _ in 0..40 {
            let (n, from) = (random.random_range(1..=3), random.random_range(1..=3));
            let (node, id) = (cluster.node(n), known(n));
            if let Some(frame) = under_way.entry((from, n)).or_default().pop_front() {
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
                under_way.entry((n, to.0)).or_default().push_back(frame);
            }
        }
        for ((from, to), frames) in under_way {
            frames
                .into_iter()
                .for_each(|frame| cluster.node(to).receive_frame(NodeId(from), frame, NOW));
        }
        cluster.flow();
        let seen = [1, 2, 3].map(|n| (known(n), n_bindings(&cluster, n)));
        assert_eq!(seen, [seen[0]; 3], "seed {seed}");
    }
}
