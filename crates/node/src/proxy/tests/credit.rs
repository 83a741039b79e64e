//! Tests a shared prefetch limit across remote queues, as Celery workers use it.

use leveret_engine::{Delivery, QueueId, Settlement};

use crate::testing::{Client, Cluster, NOW, bodies};

/// Returns a client on `node` that consumes from `queues` with a shared prefetch of 1.
fn worker(cluster: &Cluster, node: u64, queues: &[QueueId]) -> Client {
    let mut client = cluster.client(node).with_channel_limit(1);
    for queue in queues {
        let spec = client.spec(0);
        client.consume(*queue, spec);
    }
    cluster.flow();
    client
}

/// Asserts the worker's next deliveries, and returns them.
#[track_caller]
fn expect_deliveries(cluster: &Cluster, worker: &mut Client, expected: &[&str]) -> Vec<Delivery> {
    cluster.flow();
    let taken = worker.take();
    assert_eq!(bodies(&taken), expected);
    taken
}

#[test]
fn busy_worker_leaves_messages_for_other_workers() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut busy = worker(&cluster, 2, &[queue]);
    busy.publish(queue, &["a", "b", "c"]);
    let first = expect_deliveries(&cluster, &mut busy, &["a"]);
    expect_deliveries(&cluster, &mut worker(&cluster, 1, &[queue]), &["b"]);
    busy.settle(queue, &first[0], Settlement::Ack);
    expect_deliveries(&cluster, &mut busy, &["c"]);
}

#[test]
fn held_up_delivery_is_recalled_for_an_idle_worker() {
    for comes_late in [false, true] {
        let cluster = Cluster::new(3);
        let (q, r) = (cluster.declare(1, "q"), cluster.declare(2, "r"));
        let mut busy = worker(&cluster, 3, &[q, r]);
        let idle = (!comes_late).then(|| worker(&cluster, 1, &[r]));
        busy.publish(q, &["long"]);
        let long = expect_deliveries(&cluster, &mut busy, &["long"]);
        busy.publish(r, &["a"]);
        expect_deliveries(&cluster, &mut busy, &[]);
        cluster.flow();
        let mut idle = idle.unwrap_or_else(|| {
            let late = worker(&cluster, 1, &[r]);
            cluster.node(3).set_lease(NOW.plus(60_000), NOW);
            late
        });
        assert!(!expect_deliveries(&cluster, &mut idle, &["a"])[0].redelivered);
        busy.publish(r, &["b"]);
        busy.settle(q, &long[0], Settlement::Ack);
        expect_deliveries(&cluster, &mut busy, &["b"]);
    }
}

#[test]
fn long_queue_does_not_starve_another_queue() {
    let cluster = Cluster::new(2);
    let (q, r) = (cluster.declare(1, "q"), cluster.declare(1, "r"));
    let mut worker = worker(&cluster, 2, &[q, r]);
    worker.publish(q, &["q1", "q2"]);
    worker.publish(r, &["r1", "r2"]);
    for (queue, body) in [(q, "q1"), (r, "r1"), (q, "q2"), (r, "r2")] {
        let job = expect_deliveries(&cluster, &mut worker, &[body]);
        worker.settle(queue, &job[0], Settlement::Ack);
    }
}

#[test]
fn no_ack_consumer_waits_while_the_shared_limit_is_used_up() {
    let cluster = Cluster::new(2);
    let (q, r) = (cluster.declare(1, "q"), cluster.declare(1, "r"));
    let mut worker = worker(&cluster, 2, &[q]);
    let spec = leveret_engine::ConsumerSpec { no_ack: true, ..worker.spec(0) };
    worker.consume(r, spec);
    worker.publish(q, &["job"]);
    let job = expect_deliveries(&cluster, &mut worker, &["job"]);
    worker.publish(r, &["a", "b"]);
    expect_deliveries(&cluster, &mut worker, &[]);
    worker.settle(q, &job[0], Settlement::Ack);
    expect_deliveries(&cluster, &mut worker, &["a", "b"]);
}
