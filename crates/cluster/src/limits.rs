//! [`Limits`]: the byte budgets, windows and thresholds of a node and its replication.
//!
//! Reaching one of them makes a sender wait or splits work into steps, and never loses a message.
//! The simulators shrink them, so that a few small messages reach each one. Without the
//! `planted-bugs` feature they are constants.

use leveret_model::limits::DEAD_LETTERS_SENT_BYTES_MIN;

/// The sizes at which a node applies backpressure or splits its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// The most entry bytes in one replication message, unless a single entry is larger.
    pub append_bytes: usize,
    /// The most unacknowledged entries per follower and queue.
    pub follower_window_entries: u64,
    /// The bytes of entries or snapshot parts in flight to one follower at which sending pauses,
    /// since all queues share one connection.
    pub follower_window_bytes: usize,
    /// The most bytes of replication messages in one frame, unless a single message is larger. A
    /// returning follower can lack more than the transport's frame limit.
    pub frame_bytes: usize,
    /// The most replication messages of different queues that are merged into one frame.
    pub frame_messages: usize,
    /// The most ISR changes of one node that are in Raft at a time. Further ones wait for a place.
    pub isr_changes_in_flight: usize,
    /// The most queues that one step of work on all queues visits. A metadata change that touches
    /// more is followed in such steps, and other long work leaves the threads of the clients.
    pub queues_per_step: usize,
    /// The bytes that may wait for one peer before bulk senders have to wait. The last frame may
    /// exceed it, so a message of any size gets through. It also bounds how long an ack waits
    /// behind bulk.
    pub link_bytes: usize,
    /// The approximate maximum of snapshot bytes read between two group commits. Publishers wait
    /// meanwhile.
    pub snapshot_round_bytes: usize,
    /// The unacknowledged snapshot bytes of all queues at which no further part is sent. Parts that
    /// wait for a slow network or follower disk use memory on both nodes.
    pub snapshot_in_flight_bytes: usize,
    /// The most unacked ranges that a deposed leader reports to its successor. With more it reports
    /// nothing, and the successor waits for the old lease to expire.
    pub handover_ranges: usize,
    /// The number of new replicas that a node may be copying, at which the cluster restores no
    /// further replica there. The other queues wait, those with the fewest replicas first.
    #[doc(hidden)]
    pub copies_per_node: usize,
    /// Each rebuild of replicas reads the checkpoints of all queues. The next one waits a
    /// millisecond for this many queues, so that the scans take a bounded share of the writer's
    /// time.
    #[doc(hidden)]
    pub queues_per_rebuild_pause_ms: usize,
    /// The most entries of the transient topology that one step sends, merges or rechecks, and the
    /// most removals in one batch. A queue's bindings are installed and removed with the queue.
    #[doc(hidden)]
    pub transient_entries_per_step: usize,
    /// The size at which a page of the transient topology is full. The last entry may exceed it.
    #[doc(hidden)]
    pub transient_page_bytes: usize,
    /// The number of peers' changes to the transient topology that may wait for a transfer to end.
    /// Later ones are dropped unacknowledged, and arrive with another transfer.
    #[doc(hidden)]
    pub transient_deferred_entries: usize,

    /// The size of one connection's unconfirmed publishes to remote or replicated queues at which
    /// the connection is not read. It is large enough to keep a fast network and disk busy.
    pub unconfirmed_bytes: usize,
    /// The node's own unconfirmed bytes for one queue. Above it, traces and events are dropped. It
    /// is lower on a node with little memory.
    pub own_backlog_bytes: usize,
    /// The size to which a queue's unconfirmed dead letters are limited on a node with little
    /// memory. Further dead letters wait in their queue.
    pub letter_bytes_min: u64,
    /// The flow control window of one proxied consumer. It covers a few socket writes.
    pub consumer_window_bytes: u64,
    /// The most records that one pass takes for a proxied consumer. It bounds how long the queue's
    /// lock is held.
    pub delivery_pass_records: u32,
    /// The approximate maximum of body bytes in one such pass, and so in one frame.
    pub delivery_pass_bytes: u32,
    /// How long a leader may keep a producer whose end it has missed, in milliseconds.
    pub producer_sweep_ms: u64,

    /// The initial size of the commit log window. A message that is consumed within it is written
    /// only once, and recovery reads all of it. It fits the store's write buffers.
    pub commit_window_bytes: u64,
    /// The size at which a group commit is full and the next one starts. Throttling alone is not
    /// enough: a 128 MiB message for 100 queues arrives at once, and one record for it would need
    /// 12 GiB of memory.
    pub group_bytes: usize,
    /// The number of replicas at which a group commit is full. A follower acknowledges an fsync
    /// only once its whole group is written, and a leader takes a long silence for a stalled disk.
    #[doc(hidden)]
    pub group_replicas: usize,
    /// The size from which the open group is written during the previous group's fsync. A smaller
    /// group is better left to grow until that fsync ends. It is also the least write backlog at
    /// which publishers are throttled.
    pub early_group_bytes: usize,
    /// The size from which checkpoints get their own batch. Less adds little to an fsync.
    pub split_checkpoint_bytes: usize,
    /// The size from which any commit record is written on its own. The store holds several copies
    /// of a record that it must write atomically with checkpoints. It is lower on a node with
    /// little memory.
    #[doc(hidden)]
    pub huge_record_bytes: u64,
    /// A queue with fewer bytes of resident blocks is paged out only if short queues fill half of
    /// the memory budget, because the chunk's index entries take much of the memory that it frees.
    pub paged_bytes_min: usize,
    /// The bytes that one turn of a commit adds to queues. It is lower on a node with little
    /// memory.
    #[doc(hidden)]
    pub turn_bytes: usize,
}

#[cfg(any(test, feature = "planted-bugs"))]
thread_local! {
    /// Thread-local, because each simulation runs on one thread.
    static CURRENT: std::cell::Cell<Limits> = const { std::cell::Cell::new(Limits::DEFAULT) };
}

impl Limits {
    /// The limits of a broker.
    pub const DEFAULT: Self = Self {
        append_bytes: 256 << 10,
        follower_window_entries: 1024,
        follower_window_bytes: 4 << 20,
        frame_bytes: 256 << 10,
        frame_messages: 256,
        isr_changes_in_flight: 1024,
        queues_per_step: 256,
        link_bytes: 8 << 20,
        snapshot_round_bytes: 1 << 20,
        snapshot_in_flight_bytes: 64 << 20,
        handover_ranges: 4096,
        copies_per_node: 64,
        queues_per_rebuild_pause_ms: 50,
        transient_entries_per_step: 1024,
        transient_page_bytes: 256 << 10,
        transient_deferred_entries: 256 << 10,

        unconfirmed_bytes: 16 << 20,
        own_backlog_bytes: 64 << 20,
        letter_bytes_min: DEAD_LETTERS_SENT_BYTES_MIN,
        consumer_window_bytes: 1 << 20,
        delivery_pass_records: 4096,
        delivery_pass_bytes: 256 << 10,
        producer_sweep_ms: 600_000,

        commit_window_bytes: 64 << 20,
        group_bytes: 256 << 20,
        group_replicas: 4096,
        early_group_bytes: 256 << 10,
        split_checkpoint_bytes: 1 << 20,
        huge_record_bytes: 16 << 20,
        paged_bytes_min: 4 << 10,
        turn_bytes: 32 << 20,
    };

    /// Returns the limits in force: [`Self::DEFAULT`], unless a test has changed them.
    #[inline]
    #[must_use]
    pub fn get() -> Self {
        #[cfg(any(test, feature = "planted-bugs"))]
        return CURRENT.get();
        #[cfg(not(any(test, feature = "planted-bugs")))]
        Self::DEFAULT
    }

    /// Sets this thread's limits to the defaults as `change` alters them. Call it before creating
    /// the nodes.
    #[cfg(any(test, feature = "planted-bugs"))]
    pub fn set(change: impl FnOnce(&mut Self)) {
        let mut limits = Self::DEFAULT;
        change(&mut limits);
        CURRENT.set(limits);
    }
}
