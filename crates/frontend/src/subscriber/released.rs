//! A channel's record of the deliveries that an operator has taken back.
//!
//! The channel requeues them itself, as after a visibility timeout, so the client's late settlement
//! ends here and never reaches a queue that has delivered the message again. Their consumer gets no
//! further messages until such a settlement shows that it is alive.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use leveret_model::view::holders::REST_UNTIL_SETTLED;
use leveret_model::{ConsumerId, QueueId};

use super::{Consumers, WindowSlots};
use crate::broker::Broker;

#[derive(Debug, Default)]
pub(super) struct Released {
    /// The highest tag that was released. Only this one is kept, since a client need never settle
    /// them.
    last_tag: u64,
    /// The consumers that get no messages, each with its queue and the span of its released tags.
    resting: BTreeMap<ConsumerId, (QueueId, RangeInclusive<u64>)>,
    /// The last description of the protocol's window, if it has one.
    pub(super) window: Option<WindowSlots>,
}

impl Released {
    /// Records the release of deliveries within `tags`, and stops those to their consumer. Call it
    /// before they are requeued.
    pub(super) fn record(
        &mut self,
        (queue, consumer): (QueueId, Option<ConsumerId>),
        tags: RangeInclusive<u64>,
        consumers: &Consumers,
        broker: &mut impl Broker,
    ) {
        self.last_tag = self.last_tag.max(*tags.end());
        self.resting.retain(|id, _| consumers.get(*id).is_some());
        if let Some(id) = consumer.filter(|id| consumers.get(*id).is_some()) {
            let (first, last) = tags.into_inner();
            let first = self.resting.get(&id).map_or(first, |(_, span)| *span.start());
            self.resting.insert(id, (queue, first..=last));
            broker.rest(queue, id, REST_UNTIL_SETTLED);
        }
    }

    /// Whether the settlement of a tag that is not outstanding counts as late instead of unknown.
    pub(super) fn may_be_late(&self, tag: u64) -> bool {
        (1..=self.last_tag).contains(&tag)
    }

    /// Serves the consumers again whose released deliveries the client settles with `tags`.
    #[cold]
    pub(super) fn on_late_settle(&mut self, tags: RangeInclusive<u64>, broker: &mut impl Broker) {
        let overlaps =
            |span: &RangeInclusive<u64>| span.start() <= tags.end() && tags.start() <= span.end();
        for (id, (queue, _)) in self.resting.extract_if(.., |_, (_, span)| overlaps(span)) {
            broker.rest(queue, id, 0);
        }
    }

    #[inline]
    pub(super) fn has_resting(&self) -> bool {
        !self.resting.is_empty()
    }

    pub(super) fn is_resting(&self, consumer: ConsumerId) -> bool {
        self.resting.contains_key(&consumer)
    }
}
