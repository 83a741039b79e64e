//! Reports the state that decides whether messages enter and leave a queue, for diagnosis.

use super::delivery::failover::ConsumerWait;
use super::storage::ops::OpIndex;
use super::{ConsumerView, Queue};
use crate::view::{ConsumerFlow, ConsumerState, QueueFlow};
use std::sync::Arc;

impl Queue {
    /// Returns the state of the queue's limits and consumers. Visits every consumer.
    #[must_use]
    pub fn flow(&self) -> QueueFlow {
        let consumers = self.consumers.iter().flat_map(|consumers| consumers.iter());
        let consumers = consumers.map(|(consumer, active)| {
            let view = consumer.view(active);
            let is_cut_off = active && consumer.is_suspended();
            let state = if is_cut_off { ConsumerState::Suspended } else { state_of(&view) };
            ConsumerFlow { tag: Arc::clone(&view.spec.tag), unacked: view.unacked, state }
        });
        QueueFlow {
            counts: self.counts(),
            is_delivering: self.replica.delivery_enabled
                && self.consumer_wait != ConsumerWait::HoldDeliveries,
            is_full: self.is_full(),
            consumers: consumers.collect(),
            groups: self.group_flow(),
        }
    }

    /// Returns the last op that is durable, or `None` if the queue emits no ops.
    #[must_use]
    pub fn last_durable_op(&self) -> Option<OpIndex> {
        self.log.as_ref().map(|log| log.durable)
    }
}

fn state_of(consumer: &ConsumerView<'_>) -> ConsumerState {
    let (spec, prefetch) = (consumer.spec, u32::from(consumer.spec.prefetch));
    if !consumer.active {
        return ConsumerState::Waiting;
    }
    if !spec.no_ack && prefetch > 0 && consumer.unacked >= prefetch {
        return ConsumerState::PrefetchFull(prefetch);
    }
    match &spec.channel_credit {
        Some(credit) if credit.limit() > 0 && credit.used() >= credit.limit() => {
            ConsumerState::ChannelPrefetchFull(credit.limit())
        }
        _ => ConsumerState::Open,
    }
}
