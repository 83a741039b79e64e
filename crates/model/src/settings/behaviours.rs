//! The optional behaviours of a queue, as a part of its settings.

/// Something that a queue does only on request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// Clients name messages by sequence numbers, to peek at, defer and lock them. The queue has no
    /// priorities, and delivers only durable messages, so that a crash never reuses a number.
    NumbersMessages,
    /// A record gets its arrival time, and one with a schedule waits for its due time, at which its
    /// TTL starts. Requires [`Self::NumbersMessages`].
    SchedulesMessages,
    /// A visibility timeout is a lock, whose expiry is routine and does not rest the consumer.
    LocksDeliveries,
    /// Expired messages are dropped although the queue has a dead-letter exchange.
    DropsExpired,
    /// Every message that becomes ready is passed on to another queue or a topic.
    Forwards,
    /// A record of this stream may declare all records before an offset obsolete.
    Compacts,
    /// A requeued message returns to its position, also in a quorum queue, and a new single active
    /// consumer waits until its predecessor's messages are settled or back.
    KeepsOrder,
}

/// A set of behaviours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Behaviours(u8);

impl Behaviours {
    /// Returns this set and `behaviour`.
    #[must_use]
    pub const fn with(self, behaviour: Behaviour) -> Self {
        Self(self.0 | 1 << behaviour as u8)
    }

    /// Returns whether the set contains `behaviour`.
    #[inline]
    #[must_use]
    pub const fn has(self, behaviour: Behaviour) -> bool {
        self.0 & 1 << behaviour as u8 != 0
    }
}

impl From<Behaviour> for Behaviours {
    fn from(behaviour: Behaviour) -> Self {
        Self::default().with(behaviour)
    }
}
