//! Fixed limits of AMQP 1.0 connections, each with its reason. The configurable ones are in
//! [`crate::Settings`] and `ConnectionSettings`.

/// The largest frame before the login, unless `initial_frame_max` is set, as in AMQP 0-9-1.
pub(crate) const INITIAL_FRAME_MAX: u32 = 8192;

/// The largest frame if `frame_max` is unlimited. Frames are collected whole, and a message may
/// span any number of them.
pub(crate) const FRAME_MAX_CEILING: u32 = 1024 * 1024;

/// The shortest idle timeout in milliseconds that a client may ask for, as in RabbitMQ.
pub(crate) const IDLE_TIMEOUT_MS_MIN: u32 = 1000;

/// The time in milliseconds for which a link waits to learn why its consumer was cancelled. The
/// queue's leader may report a deletion before this node has applied it.
pub(crate) const CANCEL_CAUSE_WAIT_MS: u64 = 1000;

/// The time in milliseconds for which a connection waits for the client's `close`, and after which
/// it closes the socket of a refused handshake.
pub(crate) const CLOSE_WAIT_MS: u64 = 3000;

/// The transfer frames that a session accepts ahead. The window is restored when half is used.
pub(crate) const INCOMING_WINDOW: u32 = 16 * 1024;

/// The credit of a publishing link. It is restored when half is used and fewer messages than this
/// are unconfirmed. One fsync confirms several thousand small messages.
pub(crate) const PUBLISHER_CREDIT: u32 = 4096;

/// The bytes of transfers that a connection accepts during an alarm, because the client may have
/// sent them before it saw the closed window. Beyond them it is not read until the alarm clears.
pub(crate) const ALARM_GRACE_BYTES: usize = 16 * 1024 * 1024;

/// The bytes of a connection's incomplete incoming messages, or the maximum message size if that is
/// larger. The link that exceeds them is detached.
pub(crate) const PARTIAL_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The messages that a link takes from its queue at a time, and so the most that it holds while the
/// session window is closed. A filter reads this far ahead of its credit.
pub(crate) const HELD_MAX: u64 = 2048;

/// The time in milliseconds after which held messages return to their queue, unless it is a stream.
/// Until then they stay, so that a window which reopens at once costs no second delivery.
pub(crate) const HELD_MS_MAX: u64 = 100;

/// The unsettled deliveries of a session at which its links get no further messages.
pub(crate) const UNSETTLED_MAX: u64 = 1_000_000;

/// The bytes of a connection's unsent direct replies and management responses, which have no queue
/// to wait in. Beyond them a reply is dropped, as one without credit is, and a request detaches its
/// link.
pub(crate) const UNSENT_REPLY_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The time in milliseconds for which a publishing link outlives its queue, in a session with a
/// management link. The official Python client fails a deletion if the detach comes with its
/// response.
pub(crate) const DELETED_DETACH_MS: u64 = 100;

/// The time in milliseconds between the attach of a stream's link and its first message. The
/// official Python client would call its handler before it has returned the consumer.
pub(crate) const STREAM_START_MS: u64 = 25;

/// The requests of a management link that have no response on the wire. It is the link's credit.
pub(crate) const REQUESTS_MAX: u32 = 8;

/// The requests to `$cbs` and `$management` that a connection works on. At this number it is not
/// read until one is answered.
pub(crate) const OPEN_REQUESTS_MAX: usize = 128;

/// The credit of a link for such requests, which the session window keeps from running out. The
/// asynchronous Python SDK sends a request several times if it has waited for credit.
pub(crate) const RESPONDER_CREDIT: u32 = 4 * INCOMING_WINDOW;

/// The size of a batch that a Service Bus sender is told, as in Azure's premium tier. The SDKs fill
/// their batches up to it. A larger one is still accepted.
pub(crate) const BATCH_BYTES_ADVERTISED: u64 = 1024 * 1024;

/// The size of a management request; a larger one detaches the link.
pub(crate) const REQUEST_BYTES_MAX: usize = 128 * 1024;

/// The bytes of an `attach` frame, parts of which its link keeps; a larger one is refused.
pub(crate) const ATTACH_BYTES_MAX: usize = 32 * 1024;

/// The frames, and their bytes, that a connection without a user may send. They allow a few
/// attempts to put a token, and bound its sessions and links. A further one closes it.
pub(crate) const ANONYMOUS_FRAMES_MAX: usize = 128;
pub(crate) const ANONYMOUS_BYTES_MAX: usize = 64 * 1024;

/// The paths for which a Service Bus connection has tokens; a token for a further one is refused.
/// One SDK puts two for each receiver.
pub(crate) const TOKENS_MAX: usize = 4096;

/// The size of such a token; a longer one is refused.
pub(crate) const TOKEN_BYTES_MAX: usize = 2048;

/// How often the tokens of an entity's keys are compared with its rules. A link whose key or right
/// is gone is then detached.
pub(crate) const CLAIMS_RENEWAL_MS: u64 = 10_000;

/// The size of a request to `$management`, which may hold messages to schedule or a session's
/// state; a larger one detaches the link.
pub(crate) const RESPONDER_REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The milliseconds for which a receiver waits for a session if it names no timeout, and the most
/// that it may name. Its attach is then refused.
pub(crate) const SESSION_WAIT_MS_DEFAULT: u64 = 60_000;
pub(crate) const SESSION_WAIT_MS_MAX: u64 = 600_000;

/// The milliseconds for which a receive-and-delete link keeps its session after the lock's end. An
/// application whose last wait for a message is as long as the lock then ends without an error.
pub(crate) const SESSION_GRACE_MS: u64 = 2000;

/// The most rules in one response, as in Azure. The SDK asks for further pages.
pub(crate) const RULES_PAGE_MAX: usize = 100;

/// The deliveries of a session without a lock at which they are forgotten. A settlement of one of
/// them fails either way.
pub(crate) const UNLOCKED_KEPT_MAX: u64 = 1024;

/// The transactions of a connection that are open or being committed; a further declare is
/// rejected.
pub(crate) const TRANSACTIONS_MAX: usize = 4096;

/// The milliseconds from a transaction's first operation until it is rolled back. It equals the
/// default consumer timeout, because a JMS consumer does all its work in a transaction.
pub(crate) const TRANSACTION_MS_MAX: u64 = 30 * 60 * 1000;

/// The estimated memory of an empty transaction, and the step in which its settlements and requests
/// are charged.
pub(crate) const TRANSACTION_OVERHEAD_BYTES: usize = 1024;

/// The estimated memory of a settlement or a request in a transaction, without its content.
pub(crate) const STAGED_ITEM_BYTES: usize = 256;

/// The estimated memory of a session, with up to [`REFUSED_LINKS_MAX`] links that have no charge.
pub(crate) const SESSION_BYTES: usize = 4096;

/// The estimated memory of a link, without the fields of its `attach`.
pub(crate) const LINK_BYTES: usize = 2048;

/// The links of a session that were refused for lack of memory, and that the client has not
/// detached. A further one closes the connection.
pub(crate) const REFUSED_LINKS_MAX: usize = 16;

/// The estimated memory of a token, without its path.
pub(crate) const TOKEN_ENTRY_BYTES: usize = 256;

/// The size up to which a management request needs no charge. Settlements and renewals therefore
/// work whatever else clients have created.
pub(crate) const UNCOUNTED_REQUEST_BYTES: usize = 1024;

/// The bytes of a connection's held direct replies and management responses that need no charge.
pub(crate) const UNCOUNTED_REPLY_BYTES: usize = 1024 * 1024;
