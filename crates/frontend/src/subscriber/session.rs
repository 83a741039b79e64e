//! [`SessionLock`]: a consumer's ownership of a session, which ends unless the client renews it.
//!
//! The queue knows only the owner. The connection keeps the time, and ends the lock by closing the
//! consumer. The deliveries of an owner have no timeouts of their own.

use leveret_model::session::{
    self, SessionClaim, SessionError, SessionId, SessionNotice, is_valid_id,
};
use leveret_model::{BrokerError, QueueId, QueueMeta, Table, Timestamp};

use super::visibility;
use crate::broker::Broker;
use crate::limits::SESSION_LOCK_DEFAULT_MS;

/// The claim of one [`CreditSubscriber`](super::CreditSubscriber) on a session.
#[derive(Debug)]
pub struct SessionLock(State);

#[derive(Debug)]
enum State {
    Waiting,
    Held { id: SessionId, until: Timestamp },
    Ended,
}

/// The answer to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// The consumer owns the session.
    Accepted,
    /// It has not got the session, or has lost it. The protocol must detach it.
    Refused(SessionError),
}

impl SessionLock {
    /// Adds a claim to the arguments of a subscription. `None` asks for the next free session that
    /// has messages.
    ///
    /// # Errors
    /// [`SessionError::InvalidId`].
    pub fn request(arguments: &mut Table, wanted: Option<&str>) -> Result<Self, SessionError> {
        if wanted.is_some_and(|id| !is_valid_id(id)) {
            return Err(SessionError::InvalidId);
        }
        wanted.map_or(SessionClaim::Next, SessionClaim::Named).write(arguments);
        Ok(Self(State::Waiting))
    }

    /// Applies an `Event::Session`. Returns `None` for a repeat.
    pub fn on_notice<B: Broker>(
        &mut self,
        notice: SessionNotice,
        queue: QueueId,
        broker: &B,
        now: Timestamp,
    ) -> Option<SessionEvent> {
        let error = match (&self.0, notice) {
            (State::Waiting, SessionNotice::Granted(id)) => {
                self.0 = State::Held { id, until: now.plus(duration_ms(queue, broker)) };
                return Some(SessionEvent::Accepted);
            }
            (State::Waiting, SessionNotice::Refused) => SessionError::Locked,
            (State::Held { id, .. }, SessionNotice::Granted(again)) if *id == again => return None,
            (State::Held { .. }, _) => SessionError::LockLost,
            (State::Ended, _) => return None,
        };
        self.0 = State::Ended;
        Some(SessionEvent::Refused(error))
    }

    /// Returns the session, once it is accepted.
    #[must_use]
    pub fn id(&self) -> Option<&SessionId> {
        if let State::Held { id, .. } = &self.0 { Some(id) } else { None }
    }

    /// Returns the end of the lock, once the session is accepted.
    #[must_use]
    pub fn locked_until(&self) -> Option<Timestamp> {
        if let State::Held { until, .. } = self.0 { Some(until) } else { None }
    }

    /// Starts the lock's duration again, and returns its new end.
    ///
    /// # Errors
    /// [`SessionError::LockLost`] if it is not held or has expired.
    pub fn renew<B: Broker>(
        &mut self,
        queue: QueueId,
        broker: &B,
        now: Timestamp,
    ) -> Result<Timestamp, SessionError> {
        match &mut self.0 {
            State::Held { until, .. } if now < *until => {
                *until = now.plus(duration_ms(queue, broker));
                Ok(*until)
            }
            _ => Err(SessionError::LockLost),
        }
    }

    /// Returns whether the lock has run out. The protocol must then
    /// [close](super::Subscriber::close) the consumer, which fails its unsettled deliveries.
    #[must_use]
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.locked_until().is_some_and(|until| until <= now)
    }
}

/// Returns the duration of a queue's session locks in milliseconds.
fn duration_ms<B: Broker>(queue: QueueId, broker: &B) -> u64 {
    visibility::current_timeout_ms(&broker.topology(), queue).unwrap_or(SESSION_LOCK_DEFAULT_MS)
}

/// Checks that a new consumer claims a session if and only if its queue has sessions. Only a
/// consumer in credit mode can, and its arguments never make it an owner.
pub(super) fn check_claim(
    queue: &QueueMeta,
    arguments: &Table,
    has_credit: bool,
) -> Result<(), BrokerError> {
    let claim = if has_credit { SessionClaim::of(arguments) } else { None };
    match (queue.requires_session(), claim) {
        (true, Some(SessionClaim::Next | SessionClaim::Named(_))) | (false, None) => Ok(()),
        (true, _) => Err(session::receiver_required(&queue.resource())),
        (false, Some(_)) => {
            Err(BrokerError::Validation(format!("{} has no sessions", queue.resource()).into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use leveret_model::{Command, Outcome, QueueDeclare};

    use super::*;
    use crate::testing::FakeNode;

    fn declare(node: &mut FakeNode, name: &str, has_sessions: bool) -> std::sync::Arc<QueueMeta> {
        let mut arguments = Table::new();
        arguments.insert("x-queue-type", "quorum");
        arguments.insert("x-visibility-timeout", 500);
        arguments.insert(session::QUEUE_ARGUMENT, has_sessions);
        let declare = QueueDeclare {
            vhost: "/".into(),
            name: name.into(),
            server_named: false,
            durable: true,
            exclusive_owner: None,
            auto_delete: false,
            arguments,
            user: "guest".into(),
            id: None,
        };
        let outcome = node.apply(&Command::DeclareQueue(declare));
        let Ok(Outcome::QueueDeclared { queue, .. }) = outcome else { panic!("{outcome:?}") };
        queue
    }

    #[test]
    fn lock_lasts_for_the_visibility_timeout_from_its_last_renewal() {
        let mut node = FakeNode::new(Timestamp(0));
        let queue = declare(&mut node, "q", true).id;
        let mut lock = SessionLock::request(&mut Table::new(), None).unwrap();
        assert_eq!(lock.renew(queue, &node, Timestamp(0)), Err(SessionError::LockLost));
        let grant = |lock: &mut SessionLock, id: &str, at| {
            lock.on_notice(SessionNotice::Granted(id.into()), queue, &node, Timestamp(at))
        };
        assert_eq!(grant(&mut lock, "x", 100), Some(SessionEvent::Accepted));
        assert_eq!((grant(&mut lock, "x", 200), lock.locked_until()), (None, Some(Timestamp(600))));
        assert_eq!(lock.renew(queue, &node, Timestamp(599)), Ok(Timestamp(1099)));
        assert!(!lock.has_expired(Timestamp(1098)) && lock.has_expired(Timestamp(1099)));
        assert_eq!(lock.renew(queue, &node, Timestamp(1099)), Err(SessionError::LockLost));
        assert_eq!(grant(&mut lock, "y", 0), Some(SessionEvent::Refused(SessionError::LockLost)));
    }

    #[test]
    fn only_a_credit_consumer_with_a_valid_claim_consumes_a_queue_with_sessions() {
        let mut node = FakeNode::new(Timestamp(0));
        let (with, without) =
            (declare(&mut node, "with", true), declare(&mut node, "without", false));
        let (plain, mut claim) = (Table::new(), Table::new());
        for id in [String::new(), "x".repeat(256)] {
            assert_eq!(
                SessionLock::request(&mut claim, Some(&id)).err(),
                Some(SessionError::InvalidId)
            );
        }
        SessionLock::request(&mut claim, Some(&"x".repeat(255))).unwrap();
        let mut forged = claim.clone();
        SessionClaim::Owned("x").write(&mut forged);
        for (queue, arguments, has_credit, is_accepted) in [
            (&with, &claim, true, true),
            (&with, &claim, false, false),
            (&with, &plain, true, false),
            (&with, &forged, true, false),
            (&without, &claim, true, false),
            (&without, &plain, true, true),
        ] {
            assert_eq!(check_claim(queue, arguments, has_credit).is_ok(), is_accepted);
        }
    }
}
