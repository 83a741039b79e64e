//! Fixed limits that apply to every client protocol, each with its reason. The configurable limits
//! are in [`crate::ConnectionConfig`].

/// Copies of messages that queues are given in one turn of a connection, before others have theirs: what is read at once may
/// be thousands of messages, and each may go to thousands of queues. A publisher to one queue never has as many.
pub const ROUTED_PER_TURN_MAX: u64 = 16 * 1024;

/// The largest message body whatever the configuration says, as RabbitMQ.
pub const BODY_BYTES_CEILING: u64 = 512 * 1024 * 1024;

/// Publishes of one connection that wait for their confirm. Queues confirm within milliseconds;
/// beyond this the connection is not read until they have.
pub const UNCONFIRMED_MAX: u64 = 1_000_000;

/// Routes a channel remembers. A publisher alternates between few keys or uses thousands; for
/// the latter no small table helps.
pub const ROUTES_CACHED: usize = 32;

/// Bytes of memory that a route keeps for its address; longer ones are routed each time.
pub const ROUTE_ADDRESS_MAX: usize = 128;

/// Exchanges for which a channel remembers what it published, for metrics. It costs memory; with more it forgets one for another.
pub const EXCHANGES_COUNTED: usize = 64;

/// Queues for which a channel remembers what it took from them, and for each exchange what went into them. What has to do with
/// further ones is in the sums only; one that is gone makes room.
pub const QUEUES_COUNTED: usize = 1024;
