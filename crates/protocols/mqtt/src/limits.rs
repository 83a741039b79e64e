//! The fixed limits and intervals, each with its reason. The configurable limits are in
//! [`Settings`](crate::Settings).

/// The separators in a topic or filter, as in Mosquitto. Each level is a node of the routing trie.
pub(crate) const TOPIC_SEPARATORS_MAX: usize = 200;

/// The subscriptions of one session. They are a sorted list, which each new one shifts.
pub(crate) const SESSION_SUBSCRIPTIONS_MAX: usize = if cfg!(test) { 8 } else { 16_384 };

/// The shared subscriptions of one session. Each has a queue, and all are in the session's entry.
pub(crate) const SESSION_SHARES_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The bytes of a filter, which its connection and its bindings keep.
pub(crate) const FILTER_BYTES_MAX: usize = 1024;

/// The QoS 2 messages awaiting PUBREL from which a session needs room in `max_session_bytes`.
pub(crate) const QOS2_UNCHECKED_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// The completed QoS 2 deliveries that a session remembers although their queue still has messages
/// at their positions, as after a restore. The oldest are then no longer stored.
pub(crate) const COMPLETED_KEPT_MAX: usize = 4 * COMPLETED_MAX;

/// The runs in the labels of a session's packet ids, beyond which the labels are replaced. A new
/// message then waits for the answers to earlier ones, and for a write to the store.
pub(crate) const LABEL_RUNS_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The same limit for a resent message, which may then arrive twice.
pub(crate) const LABEL_RUNS_MAX_IN_RESENDS: usize = if cfg!(test) { 8 } else { 4096 };

/// The completed QoS 2 deliveries whose acknowledgements a queue may not have stored, before
/// further ones wait. All are part of every write of the session's QoS 2 state.
pub(crate) const COMPLETED_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// The number of those from which the queue is asked.
pub(crate) const COMPLETED_BATCH: usize = if cfg!(test) { 2 } else { 16 };

/// The delay of a will whose session ends with its connection, in seconds. The specification allows
/// none, but Mosquitto's clients expect it.
pub(crate) const SESSIONLESS_WILL_DELAY_S_MAX: u32 = 60;

/// The first pause before a refused will is published again, in milliseconds. It then doubles.
pub(crate) const WILL_RETRY_MS: u64 = 5_000;

/// The longest such pause, in milliseconds.
pub(crate) const WILL_RETRY_MS_MAX: u64 = 3_600_000;

/// The memory of a vhost's deleted retained messages at which no new topic is retained.
pub(crate) const TOMBSTONE_BYTES_MAX: u64 = if cfg!(test) { 8192 } else { 64 * 1024 * 1024 };

/// The interval at which the old ones are forgotten, in milliseconds.
pub(crate) const SWEEP_MS: u64 = 10_000;

/// The unanswered publishes at which a connection is no longer read. A client has no more ids.
pub(crate) const UNANSWERED_MAX: usize = 65_535;

/// An incomplete packet above this size is collected by the connection. The transport would copy it
/// again with every read.
pub(crate) const COLLECTED_BYTES_MIN: usize = 64 * 1024;

/// The time from a CONNECT to its CONNACK, in milliseconds. It outlasts a failover.
pub(crate) const OPEN_TIMEOUT_MS: u64 = 30_000;

/// How long a new connection waits for the previous one with its client id, in milliseconds.
pub(crate) const TAKEOVER_WAIT_MS: u64 = 5_000;

/// How long a closing connection waits for the confirms of its QoS 2 publishes and for the copies
/// of a fan-out, in milliseconds.
pub(crate) const DRAIN_MS: u64 = 3_000;

/// The unwritten output from which a clean session watches the length of its queue.
pub(crate) const BACKED_UP_BYTES: usize = 64 * 1024;

/// The delay after which a shared subscription offers a message again that was too large for one of
/// its members, in milliseconds. It bounds the work for a message that is too large for all.
pub(crate) const OVERSIZED_RETRY_MS: u64 = 5_000;

/// The bytes of the retained messages that one step takes for a subscriber, as the store counts
/// them. The last message may exceed it.
pub(crate) const RETAINED_BYTES_PER_STEP: u64 = 256 * 1024;

/// The same while the output of all connections takes more than a quarter of the memory budget. A
/// step then also waits while as much is unwritten.
pub(crate) const SHORT_RETAINED_BYTES_PER_STEP: u64 = 4 * 1024;

/// The steps without a match that a vhost's subscribers may take at once. Further ones take turns,
/// one per millisecond, so that thousands of searches do not hold up the other connections.
pub(crate) const FRUITLESS_STEPS_MAX: u64 = 128;

/// The topics that such a step compares with filters, which bounds how long it locks the store.
pub(crate) const TOPICS_PER_STEP: usize = 512;

/// The longest pause before a further step while the socket is full, in milliseconds.
pub(crate) const RETAINED_PAUSE_MS_MAX: u64 = 128;

/// The time after a subscription at which a connection looks again for retained messages, in
/// milliseconds. A publisher may have routed one before the binding, and stored it afterwards.
pub(crate) const LATE_RETAINED_MS: u64 = 250;

/// The topics whose live messages a connection remembers while it sends retained ones. Beyond it,
/// messages that are retained later are sent only live.
pub(crate) const LIVE_TOPICS_MAX: usize = if cfg!(test) { 16 } else { 65_536 };

/// The bytes of those topics.
pub(crate) const LIVE_TOPIC_BYTES_MAX: usize = if cfg!(test) { 1024 } else { 2 * 1024 * 1024 };

/// The entries that an operator's search copies under the store's lock at a time.
pub(crate) const INSPECTED_PER_STEP: usize = 512;

/// The entries of one write to a store's stream.
pub(crate) const BATCH_ENTRIES_MAX: usize = 4096;

/// The same limit in bytes. The last entry may exceed it.
pub(crate) const BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The size below which a store's stream is not compacted.
pub(crate) const COMPACTION_BYTES_MIN: u64 = if cfg!(test) { 4096 } else { 16 * 1024 * 1024 };

/// How long a deletion survives compactions, in milliseconds. It must outlast the difference of
/// the nodes' clocks.
pub(crate) const TOMBSTONE_MS: u64 = 60_000;

/// The interval at which a worker looks for new stores and lost nodes and repeats failed requests,
/// in milliseconds.
pub(crate) const POLL_MS: u64 = 1_000;

/// How long an ended session stays, in milliseconds, so that a last-moment reconnect on another
/// node is known before its queue is deleted.
pub(crate) const EXPIRY_GRACE_MS: u64 = 2_000;

/// The topology changes that a connection or the worker has under way. They share a commit.
pub(crate) const CHANGES_IN_FLIGHT_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// The pause before a worker tries again to change a session's queue, in milliseconds.
pub(crate) const CHANGE_RETRY_MS: u64 = 5_000;

/// The wills and expiries that a worker handles per vhost and turn.
pub(crate) const DUTIES_PER_TURN: usize = 256;

/// The estimated memory of a subscription with its binding, without the filter.
pub(crate) const SUBSCRIPTION_BYTES: usize = 256;

/// The memory of a connection's subscriptions that needs no room among what clients create. It
/// keeps a typical idle client free of a charge.
pub(crate) const UNCOUNTED_SUBSCRIPTION_BYTES: usize = 1024;

/// The default of `qos0-backlog-bytes`: the bodies that may wait for a slow clean session.
pub(crate) const QOS0_BACKLOG_BYTES: u64 = 100 << 20;

/// The memory of a vhost's retained messages beyond which further payloads are kept on disk.
pub(crate) const RETAINED_IN_MEMORY_BYTES: u64 = 4 * 1024 * 1024;

/// The size below which a payload takes no more memory than its address on disk would.
pub(crate) const DISK_PAYLOAD_BYTES_MIN: usize = 96;
