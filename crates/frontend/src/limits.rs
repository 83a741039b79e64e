//! Fixed limits that apply to every client protocol, each with its reason. The configurable limits
//! are in `ConnectionSettings`.

/// How long a connection that its client has closed waits for its commits, and for pending calls
/// with input buffered behind them, in milliseconds. They are then abandoned, unless they wait for
/// a turn.
pub const BUFFERED_INPUT_WAIT_MS: u64 = 5_000;

/// The messages that a connection may route in one turn, counted once per target queue. One read
/// may contain thousands of messages, each bound for thousands of queues, and would otherwise
/// starve other connections. A publisher to a single queue never reaches the limit.
pub const ROUTED_PER_TURN_MAX: u64 = 16 * 1024;

/// The most bytes that the fan-outs of a turn's input copy, however much room the node has.
#[doc(hidden)]
pub const COPIED_BYTES_MAX: usize = 8 << 20;

/// The upper bound of the configurable maximum body size, as in RabbitMQ.
pub const BODY_BYTES_CEILING: u64 = 512 * 1024 * 1024;

/// The unconfirmed publishes per connection at which it is no longer read. Queues normally confirm
/// within milliseconds.
pub const UNCONFIRMED_MAX: u64 = 1_000_000;

/// The bytes of unwritten responses (method replies, confirms and fetched messages) beyond which a
/// connection is not read, so a client that sends requests without reading the responses waits.
/// Deliveries, direct replies and returns do not count: a client may have to finish a write before
/// it reads them.
pub const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// The capacity of a channel's route cache. A publisher uses either a few routing keys or
/// thousands, and no small cache helps with thousands.
pub const ROUTES_CACHED: usize = 32;

/// The maximum length in bytes of a cached address. Messages with a longer one are routed every
/// time.
pub const ROUTE_ADDRESS_MAX: usize = 128;

/// The exchanges for which a channel keeps its own counters. This bounds memory; a further exchange
/// replaces one of them.
pub const EXCHANGES_COUNTED: usize = 64;

/// The queues for which a channel keeps delivery counters, and per exchange routing counters.
/// Further queues appear only in the totals, until a deleted queue makes room.
pub const QUEUES_COUNTED: usize = 1024;

/// The time in milliseconds for which a connection reuses the permissions that an external backend
/// granted. It bounds how long a revoked permission stays usable.
pub const DECISIONS_CACHED_MS: u64 = 60_000;

/// The interval in milliseconds of the heartbeats to a client that asked for none, while its socket
/// is not read. They detect a dead client, and release its resources, within a minute.
#[doc(hidden)]
pub const PAUSED_HEARTBEAT_MS: u32 = 15_000;

/// The maximum bytes of the uncommitted publishes of a transaction. Beyond it the commit fails.
#[doc(hidden)]
pub const TRANSACTION_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The maximum number of uncommitted settlements per channel, counted in runs of consecutive tags.
#[doc(hidden)]
pub const TRANSACTION_ACKS_MAX: usize = 1_000_000;

/// The number of consumers that a closing channel cancels in one step, which takes a few
/// milliseconds. Other clients are served between and during the steps.
#[doc(hidden)]
pub const CANCELS_PER_STEP: usize = 1024;

/// The resolution of delivery acknowledgement timeouts, in milliseconds. A timeout fires at most
/// this much late.
#[doc(hidden)]
pub const CONSUMER_TIMEOUT_TICK_MS: u64 = 1000;

/// The resolution of a visibility timeout, as the number of ticks in it. A timeout fires at most
/// one tick late.
#[doc(hidden)]
pub const VISIBILITY_TICKS: u64 = 100;

/// The longest such tick, in milliseconds.
#[doc(hidden)]
pub const VISIBILITY_TICK_MS_MAX: u64 = 1000;

/// The time in milliseconds by which visibility timeouts are postponed, repeatedly, while the
/// broker holds back the client's input. It lets the settlements that have waited be read first.
#[doc(hidden)]
pub const VISIBILITY_GRACE_MS: u64 = 250;

/// The maximum number of ranges of timed-out delivery tags for which a channel ignores a late
/// settlement. Beyond it the oldest are forgotten, and settling one is an unknown delivery tag.
#[doc(hidden)]
pub const TIMED_OUT_RANGES_MAX: usize = 1024;

/// The duration in milliseconds of a session lock in a queue without a visibility timeout.
#[doc(hidden)]
pub const SESSION_LOCK_DEFAULT_MS: u64 = 60_000;

/// The silence in milliseconds after which a connection closes that has sent a refusal. Closing
/// with unread input would reset the connection, and the client might not see the frame.
#[doc(hidden)]
pub const DRAIN_SILENCE_MS: u64 = 100;

/// The longest time in milliseconds for which input is discarded in that way.
#[doc(hidden)]
pub const DRAIN_MS_MAX: u64 = 3_000;
