//! Fixed limits of STOMP connections, each with its reason. The configurable ones are in
//! [`crate::Settings`].

/// The bytes of a frame's command and headers; more close the connection. The headers then fit an
/// AMQP consumer's frame of the default size.
pub(crate) const HEAD_BYTES_MAX: usize = 64 * 1024;

/// The headers of a frame; more close the connection. It bounds the work per frame.
pub(crate) const HEADERS_MAX: usize = 256;

/// The bytes of all open transactions of a connection, as for an AMQP channel; more close it.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The bytes of receipts and errors that wait for confirms. Beyond them the connection is not read.
pub(crate) const WAITING_RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// The bytes that each item counts towards the two limits above, besides its content.
pub(crate) const ITEM_BYTES: usize = 128;

/// The time in milliseconds that a closing connection waits for confirms. It then sends an ERROR in
/// place of the receipts.
pub(crate) const CLOSE_WAIT_MS: u64 = 30_000;

/// The heart-beat intervals after which a silent client is closed.
pub(crate) const MISSED_HEARTBEATS_MAX: u32 = 3;
