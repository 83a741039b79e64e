//! Workers with one limit for all their queues, as Celery's have, whose queues other nodes lead.

use leveret_engine::{Delivery, QueueId, Settlement};

use super::support::{Client, Cluster, NOW, bodies};

/// One on a node that takes one message at a time from some queues.
fn worker(cluster: &Cluster, node: u64, queues: &[QueueId]) -> Client {
    let mut client = cluster.client(node).with_channel_limit(1);
    for queue in queues {
        let spec = client.spec(0);
        client.consume(*queue, spec);
    }
    cluster.flow();
    client
}

/// Says what it is to be handed next.
#[track_caller]
fn gets(cluster: &Cluster, worker: &mut Client, expected: &[&str]) -> Vec<Delivery> {
    cluster.flow();
    let taken = worker.take();
    assert_eq!(bodies(&taken), expected);
    taken
}

#[test]
fn a_busy_worker_is_sent_nothing_that_others_could_do() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut busy = worker(&cluster, 2, &[queue]);
    busy.publish(queue, &["a", "b", "c"]);
    let first = gets(&cluster, &mut busy, &["a"]);
    gets(&cluster, &mut worker(&cluster, 1, &[queue]), &["b"]);
    busy.settle(queue, &first[0], Settlement::Ack);
    gets(&cluster, &mut busy, &["c"]);
}

#[test]
fn what_waits_behind_a_job_of_another_queue_goes_to_a_worker_that_is_idle() {
    for comes_late in [false, true] {
        let cluster = Cluster::new(3);
        let (q, r) = (cluster.declare(1, "q"), cluster.declare(2, "r"));
        let mut busy = worker(&cluster, 3, &[q, r]);
        let idle = (!comes_late).then(|| worker(&cluster, 1, &[r]));
        busy.publish(q, &["long"]);
        let long = gets(&cluster, &mut busy, &["long"]);
        busy.publish(r, &["a"]);
        gets(&cluster, &mut busy, &[]);
        cluster.flow();
        let mut idle = idle.unwrap_or_else(|| {
            let late = worker(&cluster, 1, &[r]);
            cluster.node(3).set_lease(NOW.plus(60_000), NOW);
            late
        });
        assert!(!gets(&cluster, &mut idle, &["a"])[0].redelivered);
        busy.publish(r, &["b"]);
        busy.settle(q, &long[0], Settlement::Ack);
        gets(&cluster, &mut busy, &["b"]);
    }
}

#[test]
fn a_long_queue_does_not_keep_a_worker_from_another_one() {
    let cluster = Cluster::new(2);
    let (q, r) = (cluster.declare(1, "q"), cluster.declare(1, "r"));
    let mut worker = worker(&cluster, 2, &[q, r]);
    worker.publish(q, &["q1", "q2"]);
    worker.publish(r, &["r1", "r2"]);
    for (queue, body) in [(q, "q1"), (r, "r1"), (q, "q2"), (r, "r2")] {
        let job = gets(&cluster, &mut worker, &[body]);
        worker.settle(queue, &job[0], Settlement::Ack);
    }
}
