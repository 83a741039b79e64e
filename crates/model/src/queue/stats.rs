//! The gauges and counters of a queue that the views show.

/// A queue's current message and consumer counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Body bytes of the ready messages.
    pub ready_bytes: u64,
    /// Messages assigned or delivered to consumers that must acknowledge them.
    pub unacked: u64,
    /// Body bytes of the unacknowledged messages.
    pub unacked_bytes: u64,
    /// Messages assigned to no-ack consumers and not yet sent. Neither ready nor unacknowledged.
    pub in_flight: u64,
    /// Parked dead letters that their targets have not confirmed. Neither ready nor unacknowledged.
    pub dead: u64,
    /// Body bytes of the parked dead letters.
    pub dead_bytes: u64,
    /// Messages that wait for a retry or for their delay to end. Neither ready nor unacknowledged.
    pub delayed: u64,
    /// Body bytes of the delayed messages.
    pub delayed_bytes: u64,
    /// Consumers, waiting ones included.
    pub consumers: u32,
}

/// A queue's memory and disk usage, in messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueResidence {
    /// Messages in memory.
    pub resident: u64,
    /// Body bytes of the messages in memory.
    pub resident_bytes: u64,
    /// Ready messages in memory.
    pub ready_resident: u64,
    /// Messages published as persistent.
    pub persistent: u64,
    /// Body bytes of the persistent messages.
    pub persistent_bytes: u64,
    /// The `timestamp` property of the first ready message, in seconds. `None` if it has none or is
    /// not in memory.
    pub head_timestamp: Option<u64>,
    /// The number of segments, if the queue is a stream.
    pub segments: u64,
    /// Chunks read from disk since the queue was opened on this node.
    pub disk_reads: u64,
    /// Batches with persistent messages written to disk.
    pub disk_writes: u64,
}

/// A queue's cumulative counters, which never decrease.
///
/// `published` counts accepted messages. Each leaves the queue as `finished` (acknowledged, or
/// delivered without an ack) or as discarded. These counters follow from the ops alone; the
/// others are local to this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueStats {
    /// Messages accepted.
    pub published: u64,
    /// Messages acknowledged, or delivered without the need for an ack.
    pub finished: u64,
    /// Messages delivered to consumers that acknowledge.
    pub delivered: u64,
    /// Messages delivered to no-ack consumers.
    pub delivered_no_ack: u64,
    /// Messages fetched by `basic.get`, to be acknowledged.
    pub got: u64,
    /// Messages fetched by `basic.get` without acknowledgement.
    pub got_no_ack: u64,
    /// `basic.get` calls that found the queue empty.
    pub got_empty: u64,
    /// Deliveries and fetches of messages that had been delivered before.
    pub redelivered: u64,
    /// Messages acknowledged.
    pub acked: u64,
    /// Messages requeued.
    pub requeued: u64,
}

impl QueueStats {
    /// Returns the total number of deliveries and fetches, including redeliveries.
    #[doc(hidden)]
    #[inline]
    pub fn n_delivered(&self) -> u64 {
        self.delivered + self.delivered_no_ack + self.got + self.got_no_ack
    }

    /// Counts `n` messages that a consumer has taken.
    #[doc(hidden)]
    #[inline]
    pub fn count_delivery(&mut self, n: u64, no_ack: bool, redelivered: bool) {
        let delivered = if no_ack { &mut self.delivered_no_ack } else { &mut self.delivered };
        *delivered += n;
        if redelivered {
            self.redelivered += n;
        }
    }
}

/// A measured stage of a message's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From publish to delivery.
    Queue,
    /// From delivery to acknowledgement.
    Consumer,
}
