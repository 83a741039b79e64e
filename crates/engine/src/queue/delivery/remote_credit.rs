//! The limit of a channel that is on another node. The queue cannot ask the channel for each message, so it keeps a limit
//! of the same size for those of the channel's consumers that are its own. If other queues have used the real one up, what
//! was sent waits on that node, and comes back when somebody else would take it.

use super::credit::ChannelCredit;
use crate::ids::{ChannelKey, ConsumerId, SeqRange};
use crate::queue::{Effects, Queue, positions};
use crate::time::Timestamp;
use std::sync::Arc;

impl Queue {
    /// The credit that this queue keeps for a channel of another node, set to `limit` messages; 0 is no limit.
    #[must_use]
    pub fn remote_credit(&self, channel: ChannelKey, limit: u32) -> Arc<ChannelCredit> {
        let mut on_it = self.consumers.iter().flat_map(|consumers| consumers.on_channel(channel));
        let known = on_it.find_map(|consumer| consumer.spec.channel_credit.clone());
        let credit = known.unwrap_or_default();
        credit.set_limit(limit);
        credit
    }

    /// The channel of a consumer of another node has this limit, and may have room.
    pub fn remote_credit_changed(
        &mut self,
        consumer: ConsumerId,
        limit: u32,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(view) = self.consumer(consumer) else { return };
        self.share_credit(consumer, self.remote_credit(view.spec.channel, limit));
        self.credit_changed(consumer, now, fx);
    }

    /// Whether a consumer on another channel than this one's waits for messages.
    #[must_use]
    pub fn is_wanted_by_other_channel(&self, consumer: ConsumerId) -> bool {
        let Some(view) = self.consumer(consumer) else { return false };
        let mut waiting = self.consumers.iter().flat_map(|consumers| consumers.eligible());
        // Who reads a stream takes nothing away from others.
        !self.is_stream() && waiting.any(|other| other.spec.channel != view.spec.channel)
    }

    /// Messages that a consumer took never reached its client: they are ready again, as what was assigned and not taken. It is
    /// left out until [`Self::remote_credit_changed`]. Parts of the ranges that are not out are ignored.
    pub fn return_undelivered(
        &mut self,
        consumer: ConsumerId,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let may = self.replica.is_leader && !self.is_stream();
        let Some(mut consumers) = self.consumers.take_if(|_| may) else { return };
        if let Some(key) = consumers.key(consumer) {
            self.unassign(&mut consumers, &[key]);
            // The last one first: none of them is in the way of those before.
            for range in ranges.iter().rev() {
                self.return_undelivered_range(*range);
                consumers.note_settled(key, range.n);
            }
            consumers.remove_from_ring(key);
        }
        self.restore_consumers(consumers);
        self.assign(now, fx);
        self.drop_excess(fx);
        self.expire(now, fx);
    }

    fn return_undelivered_range(&mut self, range: SeqRange) {
        let Some(at) = self.level_index(range.first.level()) else { return };
        self.latency.on_left(range);
        let level = &mut self.levels[at];
        for part in level.unacked_parts(positions(range)).into_iter().rev() {
            let amount = level.amount(part.clone());
            level.unassign(part);
            self.unacked -= amount;
            self.ready += amount;
        }
    }
}
