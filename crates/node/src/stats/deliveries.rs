//! Divides the delivery counters of this node's queues among the protocols.
//!
//! The connections of other protocols count their part here, once per batch and no later than the
//! queue does. The rest belongs to AMQP 0-9-1, which therefore pays nothing. A consumer on another
//! node names its protocol in an argument, from feature level 3 on.

use std::collections::BTreeMap;

use leveret_engine::view::{AMQP_0_9_1, MessageStats};
use leveret_engine::{
    ConsumerId, ConsumerSpec, Queue, QueueId, QueueKind, QueueStats, Settle, Settlement,
};
use parking_lot::Mutex;

use crate::state::{DeliveredByKind, PROTOCOL_ARGUMENT, Shards};

/// The most protocol names that are learned from peers. Further ones count as AMQP 0-9-1.
const REMOTE_NAMES_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct DeliveriesByProtocol {
    /// By queue id.
    others: Shards<Mutex<BTreeMap<&'static str, DeliveredByKind>>>,
    /// The rest that was last reported. It must not fall while the others are ahead of the queues.
    rest: Mutex<DeliveredByKind>,
    /// The names that peers have sent. They are never freed, because the counters outlive them.
    remote_names: Mutex<Vec<&'static str>>,
}

impl DeliveriesByProtocol {
    /// Counts the deliveries of a locked queue since it had the counters `before`.
    pub(crate) fn add_taken(&self, protocol: &'static str, queue: &Queue, before: &QueueStats) {
        let after = queue.stats();
        let taken = MessageStats {
            deliver: after.delivered - before.delivered,
            deliver_no_ack: after.delivered_no_ack - before.delivered_no_ack,
            redeliver: after.redelivered - before.redelivered,
            ..MessageStats::default()
        };
        self.add(protocol, queue.id(), queue.settings().kind(), &taken);
    }

    /// Counts the acks among settlements that a queue is about to apply.
    pub(crate) fn add_acks(&self, protocol: &'static str, queue: &Queue, settles: &[Settle]) {
        let acks = settles.iter().filter(|settle| settle.how == Settlement::Ack);
        let ack = acks.map(|settle| u64::from(settle.range.n)).sum();
        self.add(
            protocol,
            queue.id(),
            queue.settings().kind(),
            &MessageStats { ack, ..MessageStats::default() },
        );
    }

    /// Returns the protocol of a consumer on another node, unless it is AMQP 0-9-1.
    pub(crate) fn remote_protocol(&self, spec: &ConsumerSpec) -> Option<&'static str> {
        self.intern(spec.arguments.get(PROTOCOL_ARGUMENT)?.as_str()?)
    }

    /// Runs `take`, and counts its deliveries under the protocol of a consumer on another node.
    pub(crate) fn count_remote_take<R>(
        &self,
        queue: &mut Queue,
        consumer: ConsumerId,
        take: impl FnOnce(&mut Queue) -> R,
    ) -> R {
        let protocol = queue.consumer(consumer).and_then(|view| self.remote_protocol(view.spec));
        let Some(protocol) = protocol else { return take(queue) };
        let before = *queue.stats();
        let result = take(queue);
        self.add_taken(protocol, queue, &before);
        result
    }

    /// Like [`Self::add_acks`], for consumers on other nodes.
    pub(crate) fn add_remote_acks(&self, queue: &Queue, settles: &[Settle]) {
        for run in settles.chunk_by(|left, right| left.consumer == right.consumer) {
            let consumer = run[0].consumer.and_then(|id| queue.consumer(id));
            if let Some(protocol) = consumer.and_then(|view| self.remote_protocol(view.spec)) {
                self.add_acks(protocol, queue, run);
            }
        }
    }

    /// Divides `totals`, which the caller has just read from the queues.
    pub(crate) fn divide(
        &self,
        totals: &DeliveredByKind,
    ) -> BTreeMap<&'static str, DeliveredByKind> {
        let mut all: BTreeMap<&'static str, DeliveredByKind> = BTreeMap::new();
        for shard in self.others.iter() {
            for (protocol, counted) in shard.lock().iter() {
                let sums = all.entry(protocol).or_default();
                sums.iter_mut().zip(counted).for_each(|(sum, stats)| sum.add(stats));
            }
        }
        let mut rest = self.rest.lock();
        for (kind, (rest, total)) in rest.iter_mut().zip(totals).enumerate() {
            let mut others = MessageStats::default();
            all.values().for_each(|it| others.add(&it[kind]));
            let part =
                |of: fn(&MessageStats) -> u64| of(total).saturating_sub(of(&others)).max(of(rest));
            *rest = MessageStats {
                deliver: part(|it| it.deliver),
                deliver_no_ack: part(|it| it.deliver_no_ack),
                redeliver: part(|it| it.redeliver),
                ack: part(|it| it.ack),
                ..*total
            };
        }
        all.insert(AMQP_0_9_1, *rest);
        all
    }

    fn intern(&self, name: &str) -> Option<&'static str> {
        let mut names = self.remote_names.lock();
        if names.iter().all(|known| *known != name) && names.len() < REMOTE_NAMES_MAX {
            names.push(name.to_owned().leak());
        }
        names.iter().copied().find(|known| *known == name)
    }

    fn add(&self, protocol: &'static str, queue: QueueId, kind: QueueKind, stats: &MessageStats) {
        let mut counters = self.others.of(queue.0).lock();
        counters.entry(protocol).or_default()[kind as usize].add(stats);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leveret_engine::view::Registry as _;

    use super::*;
    use crate::testing::{Client, World};

    #[test]
    fn protocol_argument_keeps_its_released_name() {
        assert_eq!(PROTOCOL_ARGUMENT, "x-leveret-protocol");
    }

    #[test]
    fn consumer_on_another_node_counts_under_its_own_protocol() {
        let mut world = World::new(2, 1);
        let queue = world.declare(0, "q");
        let leader = Arc::clone(world.node(0).unwrap());
        let mut consumers = Vec::new();
        for protocol in [AMQP_0_9_1, "Web MQTT 5-0"] {
            let mut client = Client::speaking(protocol, world.node(1).unwrap(), world.time());
            let mut spec = client.spec(1);
            spec.arguments.insert(PROTOCOL_ARGUMENT, "forged");
            client.consume(queue, spec);
            consumers.push(client);
        }
        world.pump();
        world.run_for(500);
        Client::new(&leader, world.time()).publish(queue, &["a", "b"]);
        world.pump();
        world.run_for(500);
        for client in &mut consumers {
            let delivery = client.take().remove(0);
            client.settle(queue, &delivery, Settlement::Ack);
        }
        world.pump();
        world.run_for(500);
        let counts = leader.protocol_totals().into_iter().map(|totals| {
            let classic = totals.delivered[QueueKind::Classic as usize];
            (totals.name, [totals.consumers, classic.deliver, classic.ack])
        });
        assert_eq!(Vec::from_iter(counts), [(AMQP_0_9_1, [1; 3]), ("MQTT 5-0", [1; 3])]);
        assert!(leader.consumers().iter().all(|consumer| consumer.arguments.is_empty()));
    }

    #[test]
    fn names_from_peers_are_bounded() {
        let counts = DeliveriesByProtocol::default();
        for n in 0..=REMOTE_NAMES_MAX {
            assert_eq!(counts.intern(&n.to_string()).is_some(), n < REMOTE_NAMES_MAX);
        }
        assert_eq!(counts.intern("0"), Some("0"));
    }

    #[test]
    fn rest_completes_the_total_and_never_falls() {
        let counts = DeliveriesByProtocol::default();
        let delivered = |deliver| MessageStats { deliver, ..MessageStats::default() };
        let divide = |total| {
            let mut totals = DeliveredByKind::default();
            totals[QueueKind::Quorum as usize] = delivered(total);
            Vec::from_iter(
                counts.divide(&totals).values().map(|it| it[QueueKind::Quorum as usize].deliver),
            )
        };
        counts.add("MQTT 5-0", QueueId(1), QueueKind::Quorum, &delivered(3));
        assert_eq!(divide(10), [7, 3]);
        counts.add("MQTT 5-0", QueueId(2), QueueKind::Quorum, &delivered(2));
        assert_eq!([divide(10), divide(13)], [[7, 5], [8, 5]]);
    }
}
