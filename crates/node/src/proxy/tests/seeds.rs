//! Randomized test with clients on three nodes and peer connection resets: no confirmed message is
//! lost, and every repeated delivery is marked as redelivered.

use std::collections::BTreeMap;

use leveret_engine::{Delivery, QueueId, Settlement};
use leveret_frontend::Answer;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::testing::{Client, Cluster, bodies};

const SEEDS: u64 = 60;
const STEPS: usize = 150;

struct World {
    cluster: Cluster,
    queue: QueueId,
    random: StdRng,
    publishers: Vec<(Client, u32)>,
    consumers: Vec<Client>,
    /// The unacked deliveries, with the index of their consumer.
    unacked: Vec<(usize, Delivery)>,
    /// For each message: its deliveries, and those without the redelivered flag.
    seen: BTreeMap<String, (u32, u32)>,
    acked: BTreeMap<String, u32>,
}

impl World {
    fn new(seed: u64) -> Self {
        let cluster = Cluster::new(3);
        let queue = cluster.declare(1, "q");
        let publishers = [1, 2, 3].map(|n| (cluster.client(n), 0)).into();
        let mut consumers: Vec<_> = [1, 2, 3].map(|n| cluster.client(n)).into();
        for consumer in &mut consumers {
            let spec = consumer.spec(3);
            consumer.consume(queue, spec);
            cluster.flow();
            assert!(matches!(consumer.answer(), Answer::Consuming(Ok(()))));
        }
        Self {
            cluster,
            queue,
            random: StdRng::seed_from_u64(seed),
            publishers,
            consumers,
            unacked: Vec::new(),
            seen: BTreeMap::new(),
            acked: BTreeMap::new(),
        }
    }

    fn step(&mut self) {
        match self.random.random_range(0..10) {
            0..4 => self.publish(),
            4..6 => self.cluster.flow_from(self.random.random_range(1..=3)),
            6 => self.take(),
            7..9 => self.settle(),
            _ => self.flap(),
        }
    }

    fn publish(&mut self) {
        let at = self.random.random_range(0..self.publishers.len());
        let n = self.random.random_range(1..4);
        let (client, sent) = &mut self.publishers[at];
        let bodies: Vec<_> = (0..n).map(|i| format!("{at}-{:05}", *sent + i)).collect();
        *sent += n;
        let bodies: Vec<_> = bodies.iter().map(String::as_str).collect();
        client.publish(self.queue, &bodies);
    }

    fn take(&mut self) {
        for (at, consumer) in self.consumers.iter_mut().enumerate() {
            for delivery in consumer.take() {
                for body in bodies(std::slice::from_ref(&delivery)) {
                    let (times, firsts) = self.seen.entry(body).or_default();
                    *times += 1;
                    *firsts += u32::from(!delivery.redelivered);
                }
                self.unacked.push((at, delivery));
            }
        }
    }

    fn settle(&mut self) {
        if self.unacked.is_empty() {
            return;
        }
        let (at, delivery) =
            self.unacked.swap_remove(self.random.random_range(0..self.unacked.len()));
        let requeue = self.random.random_bool(0.2);
        let how = if requeue { Settlement::Requeue } else { Settlement::Ack };
        self.consumers[at].settle(self.queue, &delivery, how);
        if !requeue {
            for body in bodies(&[delivery]) {
                *self.acked.entry(body).or_default() += 1;
            }
        }
    }

    fn flap(&mut self) {
        let other = self.random.random_range(2..=3);
        self.cluster.cut(1, other);
        if self.random.random_bool(0.5) {
            self.publish();
            self.settle();
        }
        self.cluster.heal_between(1, other);
    }

    fn end(&mut self) {
        for _ in 0..10_000 {
            self.cluster.flow();
            self.take();
            if self.unacked.is_empty() {
                break;
            }
            self.settle();
        }
        let mut published = 0;
        for (client, sent) in &mut self.publishers {
            client.look();
            let mut tags = client.accepted();
            tags.sort_unstable();
            assert_eq!(
                tags,
                (1..=u64::from(*sent)).collect::<Vec<_>>(),
                "each publish is confirmed once"
            );
            published += *sent as usize;
        }
        assert_eq!(self.seen.len(), published, "everything was delivered");
        assert_eq!(self.acked.len(), published, "everything was acknowledged");
        for (body, (times, firsts)) in &self.seen {
            // A message that was lost in transit arrives with the flag set, so zero is valid.
            assert!(*firsts <= 1, "{body} was delivered {times} times");
        }
        let cell = self.cluster.node(1).state().queues().get(self.queue).unwrap();
        let counts = cell.queue.lock().counts();
        assert_eq!((counts.ready, counts.unacked), (0, 0), "the queue is empty");
    }
}

#[test]
fn connection_resets_cause_no_loss_or_unflagged_duplicates() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
        }
        world.end();
    }
}
