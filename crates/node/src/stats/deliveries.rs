//! Divides the delivery counters of this node's queues among the protocols.
//!
//! The connections of other protocols count their part here, once per batch and no later than the
//! queue does. The rest belongs to AMQP 0-9-1, which therefore pays nothing. That includes the
//! clients of other nodes, whose protocol a leader does not know.

use std::collections::BTreeMap;

use leveret_engine::view::{AMQP_0_9_1, MessageStats};
use leveret_engine::{Queue, QueueKind, QueueStats, Settle, Settlement};
use parking_lot::Mutex;

use crate::state::DeliveredByKind;

#[derive(Default)]
pub(crate) struct DeliveriesByProtocol {
    others: Mutex<BTreeMap<&'static str, DeliveredByKind>>,
    /// The rest that was last reported. It must not fall while the others are ahead of the queues.
    rest: Mutex<DeliveredByKind>,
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
        self.add(protocol, queue.settings().kind(), &taken);
    }

    /// Counts the acks among settlements that a queue is about to apply.
    pub(crate) fn add_acks(&self, protocol: &'static str, kind: QueueKind, settles: &[Settle]) {
        let acks = settles.iter().filter(|settle| settle.how == Settlement::Ack);
        let ack = acks.map(|settle| u64::from(settle.range.n)).sum();
        self.add(protocol, kind, &MessageStats { ack, ..MessageStats::default() });
    }

    /// Divides `totals`, which the caller has just read from the queues.
    pub(crate) fn divide(
        &self,
        totals: &DeliveredByKind,
    ) -> BTreeMap<&'static str, DeliveredByKind> {
        let (mut all, mut rest) = (self.others.lock().clone(), self.rest.lock());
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

    fn add(&self, protocol: &'static str, kind: QueueKind, stats: &MessageStats) {
        self.others.lock().entry(protocol).or_default()[kind as usize].add(stats);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        counts.add("MQTT 5-0", QueueKind::Quorum, &delivered(3));
        assert_eq!(divide(10), [7, 3]);
        counts.add("MQTT 5-0", QueueKind::Quorum, &delivered(2));
        assert_eq!([divide(10), divide(13)], [[7, 5], [8, 5]]);
    }
}
