//! The broker's limits and defaults, with their reasons. [`TopologyLimits`] holds the configurable
//! ones; the rest follow from the protocol or from resource cost.

use serde::{Deserialize, Serialize};

/// The maximum length of names, keys and tags, which are short strings on the wire.
pub const NAME_BYTES_MAX: usize = 255;

/// RabbitMQ's maximum for `x-message-ttl` and `x-expires`: ten years in milliseconds. A longer
/// timer is certainly a mistake.
pub const TTL_MS_MAX: u64 = 315_360_000_000;

/// The size from which a block or its chunk counts as large. A block of small messages stays below
/// it. A large head may be paged out although its queue has consumers, and a large chunk waits in
/// the memory budget's line before it is read.
#[doc(hidden)]
pub const LARGE_BLOCK_BYTES: usize = 320 << 10;

/// The highest message priority, which is one octet on the wire.
pub const PRIORITY_MAX: u64 = 255;

/// RabbitMQ's bound for the segment size of a stream.
pub const STREAM_SEGMENT_BYTES_MAX: u64 = 3_000_000_000;

/// The default segment size of a stream, as in RabbitMQ.
pub const STREAM_SEGMENT_BYTES_DEFAULT: u64 = 500_000_000;

/// The maximum number of full segments that a stream's checkpoint lists. Beyond it, neighbours are
/// stored as one, and retention removes them together after a restart.
pub const STREAM_SEGMENTS_STORED_MAX: usize = 4096;

/// The number of records that a filtering stream consumer scans per turn. It bounds the time for
/// which a selective filter holds the queue's lock to a few tenths of a millisecond.
pub const STREAM_SCAN_RECORDS: u32 = 4096;

/// The maximum number of values in `x-stream-filter`. Each record read is compared with all of
/// them.
pub const STREAM_FILTER_VALUES_MAX: usize = 255;

/// The maximum length of the name of a stream's publisher, stored offset or group, in bytes.
#[doc(hidden)]
pub const STREAM_REFERENCE_BYTES_MAX: usize = 255;

/// The most stored offsets of a stream. Every checkpoint repeats them. A new one is refused.
#[doc(hidden)]
pub const STREAM_OFFSETS_MAX: usize = 10_000;

/// The most publisher references of a stream. Every checkpoint repeats them. A new one is refused.
#[doc(hidden)]
pub const STREAM_PUBLISHERS_MAX: usize = 10_000;

/// The milliseconds in which a client that stores its own offsets must take up or give up its turn
/// in a stream's group. It loses the turn after that. No other member has less time.
#[doc(hidden)]
pub const GROUP_HANDOVER_MS: u64 = 60_000;

/// The bounds RabbitMQ sets for the Bloom filter of a stream chunk.
pub const STREAM_FILTER_BYTES: std::ops::RangeInclusive<u64> = 16..=255;

/// The most letters that one grant covers during a disk alarm. It bounds the size of their headers.
#[doc(hidden)]
pub const LETTER_GRANT_MESSAGES: u64 = 1024;

/// The most body bytes that a grant covers, unless they are those of one letter. A target that
/// nobody consumes thus takes little of the space that the grants of all queues share.
#[doc(hidden)]
pub const LETTER_GRANT_BATCH_BYTES: u64 = 512 * 1024;

/// The default delivery limit of a quorum queue, as in RabbitMQ 4.0 and later.
pub const DELIVERY_LIMIT_DEFAULT: u32 = 20;

/// The deliveries that a late consumer gets at a time. With one, a message that always times out
/// would block all others.
#[doc(hidden)]
pub const LATE_WINDOW: u32 = 2;

/// The full windows that may time out at a consumer that settles nothing, if its prefetch is
/// smaller.
#[doc(hidden)]
pub const LATE_PROBES_MIN: u32 = DELIVERY_LIMIT_DEFAULT;

/// The backtracking budget of a policy or permission pattern on one name. Names have at most 255
/// bytes; a pattern that exceeds the budget counts as not matching.
pub const REGEX_BACKTRACK_MAX: usize = 100_000;

/// The maximum size of a compiled pattern, so that a large repetition count cannot exhaust memory.
pub const REGEX_BYTES_MAX: usize = 1 << 20;

/// The maximum estimated size of all parts of a new pattern, or of all filters of one request.
pub const REGEX_TOTAL_BYTES_MAX: usize = 4 << 20;

/// The maximum number of automata in a new pattern, or in all filters of one request. Each
/// look-around has its own, and one with alternatives or open repetition counts as eight.
pub const REGEX_AUTOMATA_MAX: usize = 256;

/// The maximum estimated work of a new pattern between two backtracks, in characters examined.
pub const REGEX_STEPS_MAX: usize = 1 << 17;

/// The maximum estimated work of a request's filters on one name, in characters examined.
pub const FILTER_STEPS_MAX: usize = 1 << 26;

/// The maximum length of a pattern's source. Longer patterns take noticeable time to compile.
pub const PATTERN_BYTES_MAX: usize = 4096;

/// The maximum memory of one recent history exchange. Larger backlogs belong in queues.
pub const HISTORY_BYTES_MAX: usize = 64 << 20;

/// The maximum number of deduplication headers per exchange, regardless of its arguments. At about
/// 100 bytes each, this is a gigabyte.
pub const SEEN_KEYS_MAX: usize = 10_000_000;

/// The most send ids that a queue remembers, at about 200 bytes each; consecutive moves count as
/// one. Beyond it the oldest is forgotten, and a repeat of its message is queued again.
#[doc(hidden)]
pub const SEND_IDS_MAX: usize = 65_536;

/// The time since its last use after which a queue may forget a send id, in milliseconds.
#[doc(hidden)]
pub const SEND_ID_MS: u64 = 2 * 3_600_000;

/// The same for the id of a move, whose source may be stopped for much longer.
#[doc(hidden)]
pub const MOVE_ID_MS: u64 = 7 * 24 * 3_600_000;

/// The maximum number of messages waiting in one delayed message exchange. Each costs about 100
/// bytes of memory, even if the message itself is on disk.
pub const DELAYED_MESSAGES_MAX: u64 = 10_000_000;

/// The maximum delay of a message: ten years, as for a TTL. A longer `x-delay` is shortened to it.
pub const DELAY_MS_MAX: u64 = TTL_MS_MAX;

/// The default first delay of delayed retry, in milliseconds.
pub const DELAYED_RETRY_MIN_DEFAULT_MS: u64 = 1000;

/// The maximum number of a queue's dead letters that await confirms from their targets. It is large
/// enough to fill a group commit, and small enough that undeliverable dead letters do not crowd out
/// other queues' traffic.
pub const DEAD_LETTERS_SENT_MAX: u64 = 1024;

/// The maximum total body size of those unconfirmed dead letters. Further dead letters wait in
/// their queue. The last one may exceed the limit, so a message of any size gets through.
pub const DEAD_LETTERS_SENT_BYTES_MAX: u64 = 16 << 20;

/// The size to which that limit shrinks on a node with little memory.
pub const DEAD_LETTERS_SENT_BYTES_MIN: u64 = 1 << 20;

/// The bytes of a queue's most recently read chunks that stay in memory although their messages
/// only wait for targets. One chunk may exceed it. Earlier chunks are read again when needed.
pub const LETTERS_READ_BYTES_MAX: usize = 4 << 20;

/// The number of dead letters after which a length limit or expiry pauses for one step. The last
/// block may exceed it. Routing them takes about ten milliseconds.
pub const DEAD_LETTER_STEP_MESSAGES: u64 = 8192;

/// The same limit in body bytes.
pub const DEAD_LETTER_STEP_BYTES: u64 = 4 << 20;

/// The same limit in runs of consecutive messages, which keeps checking the other two cheap.
pub const DEAD_LETTER_STEP_RUNS: usize = 512;

/// The size of a record, without a shared body, above which its dead letter is parked if it fans
/// out. Its copies can then be made in steps.
#[doc(hidden)]
pub const UNPARKED_LETTER_BYTES_MAX: usize = 8192;

/// The delay before dead letters that no target accepted are sent again, in milliseconds.
pub const DEAD_LETTER_RETRY_MS: u64 = 1000;

/// The first pause after a target has refused a dead letter or a delayed message, in milliseconds.
/// It doubles up to [`DEAD_LETTER_RETRY_MS`] while the target accepts nothing.
pub const LETTER_RETRY_MIN_MS: u64 = 50;

/// How long unconfirmed messages for a remote or replicated target may delay those for other
/// targets, in milliseconds.
pub const LETTER_OVERDUE_MS: u64 = 250;

/// The maximum number of a queue's dead letters or due messages that wait for particular targets.
/// Each costs about 100 bytes of memory. At the limit, messages for other targets wait too.
pub const LETTERS_HELD_MAX: u64 = 1_000_000;

/// The maximum bytes of an annotation's `x-reason`. A longer one is cut.
pub const REASON_BYTES_MAX: usize = 255;

/// The maximum bytes of an annotation's `x-description`. A longer one is cut, which keeps the dead
/// letter's headers within the smallest frame size.
pub const DESCRIPTION_BYTES_MAX: usize = 1024;

/// The maximum memory of the reasons of one queue's messages, in bytes. Reasons are never paged
/// out, and every checkpoint repeats them. A reason that does not fit is dropped.
pub const QUEUE_REASON_BYTES_MAX: usize = 32 << 20;

/// The maximum size of the extension sections that a message carries, in bytes: one section of the
/// greatest length, with its head. Larger ones are refused where they are built.
#[doc(hidden)]
pub const SECTIONS_BYTES_MAX: usize = u16::MAX as usize + 4;

/// The maximum size of the headers that consumers have merged into one message, in bytes. They also
/// count towards [`QUEUE_REASON_BYTES_MAX`]. An amendment that exceeds either is refused.
#[doc(hidden)]
pub const AMENDED_HEADER_BYTES_MAX: usize = 8 << 10;

/// A message that arrives this many milliseconds after the first of its block stores its own
/// arrival time, at a cost of 10 bytes.
#[doc(hidden)]
pub const ARRIVAL_PRECISION_MS: u64 = 1000;

/// The maximum bytes of each part of a Service Bus dead-letter reason. A longer one is refused.
#[doc(hidden)]
pub const WHOLE_REASON_BYTES_MAX: usize = 4096;

/// The maximum number of scheduled messages in one queue. Further ones are refused.
#[doc(hidden)]
pub const SCHEDULED_MESSAGES_MAX: u64 = DELAYED_MESSAGES_MAX;

/// The duration of a lock in a queue without a visibility timeout, in milliseconds.
#[doc(hidden)]
pub const LOCK_DEFAULT_MS: u64 = 60_000;

/// The most messages that one lookup returns. A peek returns no more, and a lock is refused.
#[doc(hidden)]
pub const LOOKUP_MESSAGES_MAX: u32 = 256;

/// The most sequence numbers in any other lookup. One with more is refused.
#[doc(hidden)]
pub const LOOKUP_NUMBERS_MAX: usize = 4096;

/// The number of messages that one step of a lookup visits.
#[doc(hidden)]
pub const LOOKUP_STEP_MESSAGES: u32 = 4096;

/// The bytes from which a peek takes no further message.
#[doc(hidden)]
pub const PEEK_BYTES_MAX: usize = 1 << 20;

/// The maximum bytes of several deferred messages that are locked together. More are refused.
#[doc(hidden)]
pub const LOCK_BYTES_MAX: u64 = 4 << 20;

/// The number of delayed retries that become ready in one step.
pub const DELAYED_RETRY_STEP_MESSAGES: u64 = 8192;

/// The look-ahead of a queue with message groups: the number of ready messages that may wait behind
/// others of their groups. At the limit, later messages wait too, whatever their group. Each costs
/// about 50 bytes of memory, even if the message itself is on disk.
pub const GROUP_LOOK_AHEAD_MESSAGES: u64 = 100_000;

/// The same limit in bytes of bodies and properties, which bounds what the look-ahead reads from
/// disk at once. The last message may exceed it.
pub const GROUP_LOOK_AHEAD_BYTES: u64 = 64 << 20;

/// The maximum length of a session id in bytes, which is that of `app_id`.
#[doc(hidden)]
pub const SESSION_ID_BYTES_MAX: usize = 255;

/// The number of runs of consecutive messages of one session that a queue indexes. At the limit,
/// later messages wait until earlier ones leave, whatever their session.
#[doc(hidden)]
pub const SESSION_INDEX_RUNS_MAX: usize = 250_000;

/// The maximum number of ids in a page of sessions.
#[doc(hidden)]
pub const SESSION_PAGE_MAX: u32 = 1000;

/// The maximum size of a session's state in bytes. A larger one is refused.
#[doc(hidden)]
pub const SESSION_STATE_BYTES_MAX: usize = 256 << 10;

/// The maximum size of a queue's session states with their ids. Every checkpoint writes them.
#[doc(hidden)]
pub const QUEUE_SESSION_STATE_BYTES_MAX: usize = 32 << 20;

/// The maximum number of a queue's sessions that have a state.
#[doc(hidden)]
pub const QUEUE_SESSION_STATES_MAX: usize = 100_000;

/// The number of a closed connection's exclusive queues that are deleted in one step. The topology
/// is locked for a step, which takes a few milliseconds.
pub const OWNED_QUEUES_PER_STEP: usize = 1024;

/// The most automaton states of a vhost's policies for which a declare is matched under the
/// topology's lock. About 80 ordinary patterns have that many.
pub(crate) const POLICY_STATES_INLINE_MAX: u64 = 4096;

/// The rehearsed declares that a vhost's policies remember. At the limit, all are forgotten.
pub(crate) const REHEARSED_NAMES_MAX: usize = 4096;

/// The rehearsed changes that a vhost's policies remember. At the limit, the oldest is forgotten.
pub(crate) const REHEARSED_EDITS_MAX: usize = 4;

/// The default bound on the memory of a vhost's policies and parameters. It is half of the largest
/// Raft snapshot that can be sent.
pub(crate) const VHOST_DEFINITION_BYTES: u64 = 64 << 20;

/// The least default bound on the memory of a vhost's queues, exchanges and bindings.
pub(crate) const VHOST_OBJECT_BYTES_MIN: u64 = 64 << 20;

/// The default bound on the time for matching one policy change, in milliseconds. The other nodes
/// of a cluster spend that time between two Raft entries, and a restart spends it again.
pub(crate) const VHOST_MATCHING_MS: u64 = 1000;

/// The ratio of that bound to the one for matching the name of a new queue or exchange.
pub(crate) const DECLARE_MATCHING_DIVISOR: u32 = 5;

/// The most sets of former arguments that a changed queue accepts in a declare. A further change is
/// refused until an operator ends that allowance.
#[doc(hidden)]
pub const FORMER_ARGUMENTS_MAX: usize = 16;

/// The configurable limits of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyLimits {
    /// The maximum number of queues in the broker (`cluster_queue_limit`). Unlimited by default, as
    /// in RabbitMQ.
    pub queues: Option<u64>,
    /// The maximum number of exchanges in the broker (`cluster_exchange_limit`). Unlimited by
    /// default.
    pub exchanges: Option<u64>,
    /// The maximum number of vhosts (`vhost_max`). Unlimited by default.
    pub vhosts: Option<u64>,
    /// The maximum number of bindings per vhost. A binding costs about 150 bytes, so the default
    /// limits a runaway client to a few gigabytes.
    pub bindings_per_vhost: u64,
    /// The maximum number each of users, permissions, policies and parameters. Every queue declare
    /// scans the policies of its vhost.
    pub records: u64,
}

impl Default for TopologyLimits {
    fn default() -> Self {
        Self {
            queues: None,
            exchanges: None,
            vhosts: None,
            bindings_per_vhost: 10_000_000,
            records: 100_000,
        }
    }
}
