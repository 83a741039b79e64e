//! Fixed limits of AMQP connections and channels, each with its reason.
//!
//! The limits of all protocols are in [`leveret_frontend::limits`], and the configurable ones in
//! `ConnectionSettings`. Unacknowledged deliveries have no limit beyond the prefetch:
//! tracking them costs less than the messages that their queues retain.

pub use crate::renamed::limits::*;

/// The bytes of frames that a connection buffers for channels with a pending call. Beyond it the
/// connection is not read, so a pipelining client waits instead of exhausting memory. It fits four
/// frames of the default maximum size.
pub const BUFFERED_BYTES_MAX: usize = 512 * 1024;

/// The bytes of unwritten direct replies beyond which a further one closes the connection. Replies
/// have no queue to wait in and come from other clients, so backpressure on this client would not
/// help. It equals the default maximum message size.
pub const UNREAD_REPLIES_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The bytes of unwritten returns beyond which a further one closes the connection. Backpressure
/// would hang a publisher that sets `mandatory` and never reads.
pub(crate) const UNREAD_RETURNS_BYTES_MAX: usize = UNREAD_REPLIES_BYTES_MAX;

/// The interval in milliseconds of the heartbeats sent to a client that disabled heartbeats, while
/// its socket is not read. They detect a dead client, and release its resources, within a minute.
pub const PAUSED_HEARTBEAT_MS: u64 = leveret_frontend::limits::PAUSED_HEARTBEAT_MS as u64;

/// The heartbeat intervals after which a silent client is closed. RabbitMQ takes two to three.
pub(crate) const MISSED_HEARTBEATS_MAX: u32 = 3;

/// The default maximum frame size before tuning, as in RabbitMQ 4.1 and later. It fits passwords
/// and client properties, and bounds the memory that an unauthenticated peer can use.
pub const INITIAL_FRAME_MAX: u32 = 8192;

/// The smallest frame size that may be negotiated, as in the specification. RabbitMQ 4.1 raised it
/// to 8192, which locks out working clients.
pub const FRAME_MIN: u32 = 4096;

/// The maximum bytes of uncommitted publishes per channel. Beyond it the commit closes the channel
/// with 406. RabbitMQ has no such limit.
pub const TRANSACTION_BYTES_MAX: usize = leveret_frontend::limits::TRANSACTION_BYTES_MAX;

/// The delay in milliseconds between a handshake error and closing the socket. It slows down
/// password guessing. The value is RabbitMQ's.
pub const SILENT_CLOSE_MS: u64 = 3_000;

/// The maximum time in milliseconds that the server waits for close-ok.
pub const CLOSE_WAIT_MS_MAX: u64 = 30_000;
