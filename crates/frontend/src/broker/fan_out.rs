//! Passes a routed message to all its queues. Hot path.

use leveret_model::exchange::rules::PlannedCopy;
use leveret_model::record::sections::SectionsBuf;
use leveret_model::{ChannelKey, NewRecord, QueueId};

use super::Broker;

/// A routed message and its destinations.
#[derive(Clone, Copy, Debug)]
pub struct FanOut<'a> {
    /// The message. Its sections are those of [`Broker::sections`].
    pub record: &'a NewRecord<'a>,
    /// The queues that get it unchanged.
    pub queues: &'a [QueueId],
    /// The copies that the rules of topics ask for.
    pub copies: &'a [PlannedCopy],
    /// The confirm that each queue and copy answers.
    pub confirm: Option<(ChannelKey, u64)>,
}

impl FanOut<'_> {
    /// Makes all copies now.
    #[inline]
    pub fn publish_at_once(self, broker: &mut impl Broker) {
        for queue in self.queues {
            broker.publish(*queue, self.record, self.confirm);
        }
        if !self.copies.is_empty() {
            publish_copies(broker, self.record, self.copies, self.confirm);
        }
    }

    /// Returns the number of its queues and copies.
    #[inline]
    pub(crate) fn len(self) -> usize {
        self.queues.len() + self.copies.len()
    }
}

/// Makes and publishes the copies of a message that rules ask for. Each answers `confirm`.
#[doc(hidden)]
pub fn publish_copies<B: Broker>(
    broker: &mut B,
    record: &NewRecord<'_>,
    copies: &[PlannedCopy],
    confirm: Option<(ChannelKey, u64)>,
) {
    if copies.is_empty() {
        return;
    }
    let sections = SectionsBuf::from(broker.sections());
    for planned in copies {
        let copy = planned.make(record, sections.view());
        broker.set_sections(copy.sections.view());
        broker.publish(planned.queue, &copy.record(record), confirm);
    }
    broker.set_sections(sections.view());
}
