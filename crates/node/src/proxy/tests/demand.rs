//! Tests that a queue's leader reports its demand, wherever the consumers are connected.

use std::sync::{Arc, Mutex};

use leveret_engine::{Command, ConsumerSpec, Outcome, QueueId, Settlement};

use crate::state::{DemandWatch, Leads};
use crate::testing::{Cluster, durable};

/// A watch and the values that it has received.
struct Watched {
    watch: DemandWatch,
    seen: Arc<Mutex<Vec<bool>>>,
}

impl Watched {
    fn new(cluster: &Cluster, node: u64, queue: QueueId) -> Self {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&seen);
        let observer = Box::new(move |demand| sink.lock().unwrap().push(demand));
        Self { watch: cluster.node(node).watch_demand(queue, observer), seen }
    }

    fn take(&self) -> Vec<bool> {
        std::mem::take(&mut self.seen.lock().unwrap())
    }
}

fn declare_typed(cluster: &Cluster, kind: &str) -> QueueId {
    let mut declare = durable("q");
    declare.arguments.insert("x-queue-type", kind);
    let declared = cluster.propose(1, Command::DeclareQueue(declare));
    let Outcome::QueueDeclared { queue, .. } = declared else { panic!("{declared:?}") };
    cluster.flow();
    queue.id
}

#[test]
fn demand_follows_local_and_remote_consumers_of_every_queue_type() {
    for (kind, is_mirrored) in [("classic", false), ("classic", true), ("quorum", false)] {
        for node in [1, 2] {
            let cluster = Cluster::new(3);
            if is_mirrored {
                cluster.mirror_all();
            }
            let queue = declare_typed(&cluster, kind);
            let watched = Watched::new(&cluster, 1, queue);
            assert_eq!(watched.take(), [false]);
            let mut client = cluster.client(node);
            let spec = client.spec(2);
            let id = client.consume(queue, spec);
            cluster.flow();
            assert_eq!(watched.take(), [true], "{kind} through node {node}");
            for (body, changes) in [("a", &[][..]), ("b", &[false])] {
                client.publish(queue, &[body]);
                cluster.flow();
                assert_eq!(watched.take(), changes, "{kind} through node {node}");
            }
            let taken = client.take();
            client.settle(queue, &taken[0], Settlement::Ack);
            cluster.flow();
            assert_eq!(watched.take(), [true]);
            client.cancel(queue, id);
            cluster.flow();
            assert_eq!(watched.take(), [false]);
        }
    }
}

#[test]
fn stream_has_no_demand() {
    let cluster = Cluster::new(1);
    let queue = declare_typed(&cluster, "stream");
    let mut client = cluster.client(1);
    let spec = client.spec(10);
    client.consume(queue, spec);
    cluster.flow();
    assert_eq!(Watched::new(&cluster, 1, queue).take(), [false]);
}

#[test]
fn demand_moves_to_the_new_leader() {
    let cluster = Cluster::new(3);
    cluster.mirror_all();
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    client.consume(queue, spec);
    cluster.flow();
    let followers = [2, 3].map(|node| (node, Watched::new(&cluster, node, queue)));
    followers.iter().for_each(|(_, watched)| assert_eq!(watched.take(), [false]));
    cluster.lose(1);
    cluster.flow();
    for (node, watched) in followers {
        let leads = cluster.node(node).leader_of(queue) == Leads::Here;
        assert_eq!(watched.take().last() == Some(&true), leads);
    }
}

#[test]
fn demand_returns_when_another_queue_frees_the_shared_prefetch() {
    for node in [1, 2] {
        let cluster = Cluster::new(2);
        let (queue, other) = (cluster.declare(1, "q"), cluster.declare(1, "other"));
        let mut client = cluster.client(node).with_channel_limit(1);
        for queue in [queue, other] {
            let spec = client.spec(0);
            client.consume(queue, spec);
        }
        client.publish(other, &["job"]);
        cluster.flow();
        let job = client.take();
        let watched = Watched::new(&cluster, 1, queue);
        // A leader does not know how much of a remote channel's limit other queues use.
        assert_eq!(watched.take(), [node == 2]);
        client.settle(other, &job[0], Settlement::Ack);
        cluster.flow();
        assert_eq!(watched.take().contains(&true), node == 1);
    }
}

#[test]
fn deletion_ends_demand_and_a_dropped_watch_is_not_called() {
    let cluster = Cluster::new(1);
    let queue = cluster.declare(1, "q");
    let (dropped, kept) = (Watched::new(&cluster, 1, queue), Watched::new(&cluster, 1, queue));
    drop(dropped.watch);
    let mut client = cluster.client(1);
    let spec = ConsumerSpec { priority: 5, ..client.spec(0) };
    client.consume(queue, spec);
    cluster.propose(1, Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    assert_eq!(kept.take(), [false, true, false]);
    assert!(!dropped.seen.lock().unwrap().contains(&true));
}
