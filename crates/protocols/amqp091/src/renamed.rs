//! Released paths whose items have moved to `leveret_frontend` or `leveret_model`, and the released
//! [`Connection`].

mod connection;

pub use leveret_frontend::{
    Answer, Broker, Call, ChannelInfo, ConnectionConfig, ConnectionCounters, ConnectionEnd,
    ConnectionInfo, ConnectionState, ConsumerInfo, Counts, Declared, Event, FlowsInfo, Mechanism,
    MessageCounters, Output, PRODUCT_VERSION, Peer, Put, Tap, TapEvent, Watchers,
};
pub use leveret_model::with_returns;

pub use self::connection::Connection;

/// The old paths in [`crate::limits`].
pub(crate) mod limits {
    pub use leveret_frontend::limits::{
        BODY_BYTES_CEILING, EXCHANGES_COUNTED, QUEUES_COUNTED, ROUTE_ADDRESS_MAX, ROUTES_CACHED,
        UNCONFIRMED_MAX,
    };

    /// Moved to `leveret_frontend::limits`.
    pub const CANCELS_PER_STEP: usize = leveret_frontend::limits::CANCELS_PER_STEP;

    /// Moved to `leveret_frontend::limits`.
    pub const CONSUMER_TIMEOUT_TICK_MS: u64 = leveret_frontend::limits::CONSUMER_TIMEOUT_TICK_MS;

    /// Moved to `leveret_frontend::limits`.
    pub const TIMED_OUT_RANGES_MAX: usize = leveret_frontend::limits::TIMED_OUT_RANGES_MAX;

    /// Moved to `leveret_frontend::limits`.
    pub const TRANSACTION_ACKS_MAX: usize = leveret_frontend::limits::TRANSACTION_ACKS_MAX;

    /// Moved to `leveret_frontend::limits`.
    pub const VISIBILITY_GRACE_MS: u64 = leveret_frontend::limits::VISIBILITY_GRACE_MS;

    /// Moved to `leveret_frontend::limits`.
    pub const VISIBILITY_TICK_MS_MAX: u64 = leveret_frontend::limits::VISIBILITY_TICK_MS_MAX;

    /// Moved to `leveret_frontend::limits`.
    pub const VISIBILITY_TICKS: u64 = leveret_frontend::limits::VISIBILITY_TICKS;

    /// The old name of [`crate::limits::BUFFERED_BYTES_MAX`].
    #[deprecated(note = "renamed to `BUFFERED_BYTES_MAX`")]
    pub const HELD_BYTES_MAX: usize = crate::limits::BUFFERED_BYTES_MAX;

    /// The old name of [`leveret_frontend::limits::RESPONSE_BYTES_MAX`].
    #[deprecated(note = "renamed to `leveret_frontend::limits::RESPONSE_BYTES_MAX`")]
    pub const OUTPUT_BYTES_MAX: usize = leveret_frontend::limits::RESPONSE_BYTES_MAX;

    /// The old name of [`crate::limits::PAUSED_HEARTBEAT_MS`].
    #[deprecated(note = "renamed to `PAUSED_HEARTBEAT_MS`")]
    pub const UNREAD_SEND_MS: u64 = crate::limits::PAUSED_HEARTBEAT_MS;

    /// The old name of [`leveret_frontend::limits::ROUTED_PER_TURN_MAX`].
    #[deprecated(note = "renamed to `leveret_frontend::limits::ROUTED_PER_TURN_MAX`")]
    pub const TURN_COPIES_MAX: u64 = leveret_frontend::limits::ROUTED_PER_TURN_MAX;
}

/// The old paths in [`crate::testing`].
#[cfg(feature = "testing")]
pub(crate) mod testing {
    pub use leveret_frontend::testing::{Deliveries, FakeNode};
}
