//! The shared prefetch limit of a channel on another node.
//!
//! The queue leader cannot ask the remote channel for credit per message, so it keeps a local limit
//! of the same size for that channel's consumers. If other queues have used up the real limit,
//! deliveries wait on the origin node, and are returned here when another consumer could take them.

use super::credit::ChannelCredit;
use crate::ids::{ChannelKey, ConsumerId, SeqRange};
use crate::queue::{Effects, Queue, positions, seq_range};
use crate::time::Timestamp;
use std::sync::Arc;

impl Queue {
    /// Returns this queue's credit for a remote channel, with its limit set to `limit`; 0 means
    /// unlimited.
    #[must_use]
    pub fn remote_credit(&self, channel: ChannelKey, limit: u32) -> Arc<ChannelCredit> {
        let mut on_it = self.consumers.iter().flat_map(|consumers| consumers.on_channel(channel));
        let known = on_it.find_map(|consumer| consumer.spec.channel_credit.clone());
        let credit = known.unwrap_or_default();
        credit.set_limit(limit);
        credit
    }

    /// Updates the limit of a remote consumer's channel, and serves the consumer if there is room.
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

    /// Whether a consumer on a different channel from `consumer` is waiting for messages.
    #[must_use]
    pub fn is_wanted_by_other_channel(&self, consumer: ConsumerId) -> bool {
        let Some(view) = self.consumer(consumer) else { return false };
        let mut waiting = self.consumers.iter().flat_map(|consumers| consumers.eligible());
        // Stream consumers do not compete for messages.
        !self.is_stream() && waiting.any(|other| other.spec.channel != view.spec.channel)
    }

    /// Makes messages ready again that a consumer took but its client never received, as if they
    /// had only been assigned. The consumer is skipped until [`Self::remote_credit_changed`].
    /// Positions that are not outstanding are ignored.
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
            // Go from last to first, so that no range counts as overtaken by a later one.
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
        for part in self.levels[at].unacked_parts(positions(range)).into_iter().rev() {
            let amount = self.levels[at].amount(part.clone());
            self.levels[at].unassign(part.clone());
            self.release_in_groups(seq_range(range.first.level(), &part));
            self.unacked -= amount;
            self.ready += amount;
        }
    }
}
