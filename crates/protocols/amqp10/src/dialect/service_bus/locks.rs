//! Lock tokens, and the locks of a receiving link: those of its messages, or that of its session.

use leveret_amqp10::{EMPTY_GROUP_ID, Map, MapBuf, Value};
use leveret_frontend::contract::Broker;
use leveret_frontend::subscriber::{LockId, SessionEvent, SessionLock};
use leveret_model::session::{SessionError, SessionNotice};
use leveret_model::{ConnectionId, QueueId, Timestamp};

use super::condition::TIMEOUT;
use crate::fault::{Fault, Handled};

/// The key of the source's filter that names a session.
pub(super) const SESSION_FILTER: &str = "com.microsoft:session-filter";

/// The time that a client is told for a lock that has no timeout. The SDKs need one.
const UNTIMED_LOCK_MS: u64 = 60_000;

/// The Unix epoch in .NET's ticks, which count 100 ns from the year 1.
const EPOCH_TICKS: u64 = 621_355_968_000_000_000;

/// Returns the id by which a queue knows a client's session. To a queue, an empty one means none.
pub(crate) fn stored_session_id(id: &str) -> &str {
    if id.is_empty() { EMPTY_GROUP_ID } else { id }
}

/// The inverse of [`stored_session_id`].
pub(crate) fn shown_session_id(id: &str) -> &str {
    if id == EMPTY_GROUP_ID { "" } else { id }
}

/// The bit that the number of a delivery's lock has, and that no sequence number has.
const DELIVERED: u64 = 1 << 63;

/// Names a locked message on any connection. It is no secret, and gives no rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LockToken {
    /// The id of a connection, or the holder of a deferred message.
    holder: u64,
    /// The number of a [`LockId`], or the sequence number of a deferred message.
    number: u64,
}

/// The lock that a token names.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lock {
    /// That of a delivery on a link. The node of its connection has it.
    Delivered(LockId),
    /// That of a deferred message. The queue's leader has it.
    Deferred { number: u64, holder: u64 },
}

/// Returns the holder of deferred messages in a queue without sessions. It names the queue, because
/// a new leader knows no locks, and would settle its own message for the token of another queue.
pub(crate) fn holder_in(queue: QueueId, random: u64) -> u64 {
    random << u32::BITS | u64::from(queue.0 as u32)
}

impl LockToken {
    /// Returns whether [`holder_in`] has made its holder for another queue.
    pub(crate) fn is_of_other_queue(self, queue: QueueId) -> bool {
        matches!(self.lock(), Lock::Deferred { holder, .. } if holder as u32 != queue.0 as u32)
    }

    pub(crate) fn of_deferred(number: u64, holder: u64) -> Self {
        Self { holder, number }
    }

    /// Returns the token of the delivery that has `tag`, if this is the base of its link.
    #[inline]
    pub(crate) fn plus(self, tag: u64) -> Self {
        Self { number: self.number + tag, ..self }
    }

    pub(crate) fn lock(self) -> Lock {
        let Self { holder, number } = self;
        if number & DELIVERED == 0 {
            return Lock::Deferred { number, holder };
        }
        Lock::Delivered(LockId { connection: ConnectionId(holder), number })
    }

    pub(crate) fn from_uuid(uuid: [u8; 16]) -> Self {
        let bits = u128::from_be_bytes(uuid);
        Self { holder: (bits >> 64) as u64, number: bits as u64 }
    }

    pub(crate) fn to_uuid(self) -> [u8; 16] {
        (u128::from(self.holder) << 64 | u128::from(self.number)).to_be_bytes()
    }

    /// Returns the delivery tag, which is a GUID with its first three fields in little-endian.
    pub(super) fn to_tag(self) -> [u8; 16] {
        let mut tag = self.to_uuid();
        for field in [0..4, 4..6, 6..8] {
            tag[field].reverse();
        }
        tag
    }
}

#[derive(Debug)]
pub(crate) struct Locking {
    /// The number of a delivery's lock is this plus its tag.
    pub(crate) base: u64,
    /// The duration of the next message's lock, if its queue has a timeout.
    pub(crate) lock_ms: Option<u64>,
    pub(crate) session: Option<SessionLock>,
    /// The end of the wait for that session.
    wait_until: Option<Timestamp>,
}

impl Locking {
    pub(super) fn of_messages(random: [u8; 16]) -> Self {
        // The second bit is clear, which leaves room for the tags.
        let base = DELIVERED | u128::from_le_bytes(random) as u64 >> 2;
        Self { base, lock_ms: None, session: None, wait_until: None }
    }

    pub(super) fn of_session(session: SessionLock, until: Timestamp, random: [u8; 16]) -> Self {
        Self { session: Some(session), wait_until: Some(until), ..Self::of_messages(random) }
    }

    /// Returns the token to which each delivery of the link adds its tag.
    pub(crate) fn base_token(&self, connection: ConnectionId) -> LockToken {
        LockToken { holder: connection.0, number: self.base }
    }

    pub(crate) fn waits_for_session(&self) -> bool {
        self.wait_until.is_some()
    }

    /// Returns the end of the lock of a message that is delivered now.
    pub(crate) fn locked_until(&self, now: Timestamp) -> Timestamp {
        let of_session = self.session.as_ref().and_then(SessionLock::locked_until);
        of_session.unwrap_or_else(|| now.plus(self.lock_ms.unwrap_or(UNTIMED_LOCK_MS)))
    }

    /// Applies the queue's decision on the session. Fails if it is refused or taken away.
    pub(crate) fn on_notice(
        &mut self,
        notice: SessionNotice,
        queue: QueueId,
        broker: &impl Broker,
        now: Timestamp,
    ) -> Handled {
        let Some(session) = &mut self.session else { unreachable!("no session was requested") };
        match session.on_notice(notice, queue, broker, now) {
            Some(SessionEvent::Accepted) => self.wait_until = None,
            Some(SessionEvent::Refused(error)) => return Err(error.into()),
            None => {}
        }
        Ok(())
    }

    pub(crate) fn has_expired(&self, now: Timestamp) -> bool {
        self.session.as_ref().is_some_and(|session| session.has_expired(now))
    }

    /// Fails if the session's lock or the wait for it has ended; otherwise returns when it will.
    /// The lock counts as `grace_ms` longer.
    pub(crate) fn check(&self, now: Timestamp, grace_ms: u64) -> Handled<Option<Timestamp>> {
        let lock_end = self.session.as_ref().and_then(SessionLock::locked_until);
        let link_end = lock_end.map(|until| until.plus(grace_ms));
        match self.wait_until {
            Some(until) if until <= now => {
                Err(Fault::link(TIMEOUT, "No session has become available in time."))
            }
            Some(until) => Ok(Some(until)),
            None if link_end.is_some_and(|end| end <= now) => Err(SessionError::LockLost.into()),
            None => Ok(link_end),
        }
    }

    /// Returns the filter and the properties of the attach that grants the session, if it has one.
    /// The id has the descriptor that it has in the client's filter: Go needs one, Python none.
    pub(crate) fn grant(&self, asked: Map<'_>) -> Option<(MapBuf, MapBuf)> {
        let session = self.session.as_ref()?;
        let id = session.id()?;
        let until = session.locked_until()?;
        let ticks = until.0.saturating_mul(10_000).saturating_add(EPOCH_TICKS);
        let ticks = Value::Long(i64::try_from(ticks).unwrap_or(i64::MAX));
        let id = shown_session_id(id);
        let filter = MapBuf::new(|map| {
            map.symbol(SESSION_FILTER);
            match asked.get(SESSION_FILTER).and_then(Value::as_described) {
                Some(described) => map.described_by(described.descriptor(), |out| out.string(id)),
                None => map.string(id),
            }
        });
        Some((filter, MapBuf::new(|map| map.entry("com.microsoft:locked-until-utc", ticks))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client may present the token of one node to a node of another release.
    #[test]
    fn token_keeps_its_released_bytes() {
        let released = [0, 0, 0, 0, 0, 0, 1, 2, 0x80, 0, 0, 0, 0, 0, 3, 4];
        let id = LockId { connection: ConnectionId(0x0102), number: 0x8000_0000_0000_0304 };
        assert_eq!(LockToken { holder: id.connection.0, number: id.number }.to_uuid(), released);
        let lock = LockToken::from_uuid(released).lock();
        assert!(matches!(lock, Lock::Delivered(found) if found == id), "{lock:?}");
    }
}
