//! Fixed limits of the stream protocol, each with its reason. The configurable ones are in
//! [`crate::Settings`].

/// The default size of a frame before a vhost is open, in bytes; a larger one closes the
/// connection.
pub(crate) const INITIAL_FRAME_BYTES_MAX: u32 = 8192;

/// The bytes that a frame may have besides the largest message, if frames are unlimited.
pub(crate) const FRAME_OVERHEAD_BYTES: u64 = 128 * 1024;

/// The items of a list in a request; more close the connection. It does not apply to the entries of
/// a publish, which are not collected.
pub(crate) const LIST_ITEMS_MAX: usize = 16 * 1024;

/// The entries of a map in a request; more close the connection. Tables are searched linearly.
pub(crate) const MAP_ENTRIES_MAX: usize = 1024;

/// The bytes of a subscription's properties; more are refused.
pub(crate) const PROPERTIES_BYTES_MAX: usize = 64 * 1024;

/// The requests that a connection executes in one turn. A small one can cost much, as when it lists
/// the partitions of a super stream.
pub(crate) const REQUESTS_PER_TURN: u32 = 32;

/// The time in milliseconds after a logged refusal in which a connection logs no other. A frame
/// without a response could otherwise fill the log.
pub(crate) const LOG_PAUSE_MS: u64 = 1000;

/// The queries of a connection that wait for the leaders of their streams. Beyond them it is not
/// read.
pub(crate) const QUERIES_MAX: usize = 1024;

/// The bytes of sub-entry batches that a connection expands in one turn, so that a small frame
/// cannot hold a thread. The last batch may exceed it.
pub(crate) const EXPANDED_BYTES_PER_TURN: usize = 4 * 1024 * 1024;

/// The bytes that a batch counts towards that limit for setting up its decoder.
pub(crate) const DECODER_BYTES: usize = 16 * 1024;

/// What each byte of its input counts. A decoder also works on input that yields no output.
pub(crate) const INPUT_WEIGHT: usize = 4;

/// The bytes that a record takes besides its entry and its stream's name, at most.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;

/// The bytes of entries from which a chunk gets no further one.
pub(crate) const CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// The heartbeat intervals after which a silent client is closed.
pub(crate) const MISSED_HEARTBEATS_MAX: u32 = 3;
