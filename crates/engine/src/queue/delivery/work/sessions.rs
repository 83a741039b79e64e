//! Serves the owners of sessions, and answers calls about sessions.

use super::WorkDelivery;
use crate::error::{BrokerError, ResourceName};
use crate::ids::{ChannelKey, ConsumerId};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::work::groups::sessions::Sessions;
use crate::queue::delivery::work::groups::sessions::updates::StateUpdates;
use crate::queue::effects::Effects;
use crate::queue::features::session_states::StateChange;
use crate::queue::log::Log;
use crate::queue::lookup::{Found, Progress};
use crate::queue::storage::ops::QueueOp;
use crate::session::{SessionAnswer, SessionCall, SessionClaim, SessionError, SessionNotice};
use crate::time::Timestamp;

impl WorkDelivery {
    #[inline]
    pub(in crate::queue) fn requires_session(&self) -> bool {
        self.backlog.groups.sessions().is_some()
    }

    pub(in crate::queue) fn take_session_notices(
        &mut self,
    ) -> Vec<(ChannelKey, ConsumerId, SessionNotice)> {
        self.backlog.groups.sessions_mut().map(Sessions::take_notices).unwrap_or_default()
    }

    pub(in crate::queue) fn await_session_owners(&mut self) {
        if let Some(sessions) = self.backlog.groups.sessions_mut() {
            sessions.awaits_owners = true;
        }
    }

    /// Ends the wait for the owners of sessions, and returns whether there was one.
    pub(in crate::queue) fn end_owner_wait(&mut self) -> bool {
        self.backlog.groups.sessions_mut().is_some_and(|it| std::mem::take(&mut it.awaits_owners))
    }

    /// Whether a consumer is known and not cancelled.
    pub(super) fn has_consumer(&self, id: ConsumerId) -> bool {
        self.consumers.as_ref().is_some_and(|all| all.running(id).is_some())
    }

    /// Does one step of a [`Lookup::Session`](crate::queue::lookup::Lookup::Session) on a leader
    /// that is serving.
    pub(super) fn step_session_call(
        &mut self,
        log: &mut Log,
        call: &SessionCall,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Progress, SessionError> {
        let sessions = self.backlog.groups.sessions().ok_or(SessionError::NotRequired)?;
        let states = log.tables.expect_session_states();
        let (owner, new_state) = match call {
            SessionCall::GetState { owner } => (*owner, None),
            SessionCall::SetState { owner, state } => (*owner, Some(state.as_deref())),
            SessionCall::List { skip, top } => return Ok(self.list_sessions(log, *skip, *top, fx)),
            SessionCall::ListUpdated { after, skip, top } => {
                let ids = sessions.updates.list(states, *after, *skip, *top);
                return Ok(answer(SessionAnswer::Ids(ids)));
            }
        };
        let Some(id) = sessions.of(owner) else {
            // The call may have overtaken the consumer on its way to a new leader.
            let may_resume = sessions.awaits_owners && !self.has_consumer(owner);
            return if may_resume { Ok(Progress::Waiting) } else { Err(SessionError::LockLost) };
        };
        let Some(state) = new_state else {
            return Ok(match log.ops.is_durable(sessions.last_state_op) {
                true => answer(SessionAnswer::State(states.get(id).map(<[u8]>::to_vec))),
                false => Progress::Waiting,
            });
        };
        let change = StateChange { id: id.clone(), state: state.map(Into::into) };
        states.admit(&change)?;
        self.backlog.groups.expect_sessions().updates.record(&change, now);
        log.emit(QueueOp::SessionState(Box::new(change)), fx, &mut self.backlog);
        let Some(op) = log.ops.last() else { return Ok(answer(SessionAnswer::Stored)) };
        self.backlog.groups.expect_sessions().last_state_op = op;
        Ok(Progress::Changed(op))
    }

    /// Notes that the states of the sessions come from another leader or from the disk.
    pub(super) fn inherit_session_states(&mut self, now: Timestamp) {
        if let Some(sessions) = self.backlog.groups.sessions_mut() {
            sessions.updates = StateUpdates::inherited_at(now);
        }
    }

    fn list_sessions(&mut self, log: &mut Log, skip: u32, top: u32, fx: &mut Effects) -> Progress {
        let Log { messages, parked, tables, .. } = log;
        let sessions = self.backlog.groups.expect_sessions();
        let n_loads = fx.loads.len();
        let Some(unread) = sessions.scan(messages) else {
            return answer(SessionAnswer::Ids(sessions.list(
                tables.expect_session_states(),
                skip,
                top,
            )));
        };
        sessions.fetch(unread, messages, parked, self.consumers.as_deref(), fx);
        if fx.loads.len() > n_loads { Progress::Advanced } else { Progress::Waiting }
    }

    /// Records the claim of a new consumer, which must have one if the queue has sessions.
    pub(super) fn claim_session(
        &mut self,
        log: &Log,
        spec: &ConsumerSpec,
    ) -> Result<(), BrokerError> {
        let Some(sessions) = self.backlog.groups.sessions_mut() else { return Ok(()) };
        let queue = || ResourceName::queue(&log.identity.vhost, log.identity.name.clone());
        let Some(claim) = SessionClaim::of(&spec.arguments) else {
            return Err(crate::session::receiver_required(&queue()));
        };
        sessions.join(spec, claim).map_err(|_| BrokerError::ExclusiveUse(queue()))
    }

    /// Does the work of [`Self::assign`] in a queue with sessions: decides claims, and assigns each
    /// session's messages to its owner.
    #[inline(never)]
    pub(super) fn serve_sessions(
        &mut self,
        log: &mut Log,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) {
        if !log.replica.is_serving() {
            return;
        }
        let Some(consumers) = self.consumers.as_deref_mut() else { return };
        let sessions = self.backlog.groups.expect_sessions();
        let unread = sessions.scan(&log.messages);
        sessions.grant(consumers, &log.messages, &log.ops);
        if log.replica.may_deliver() && !log.ops.waits_for_hidden() {
            self.backlog.serve_owners(log, consumers, expired_by, fx);
        }
        if let Some(unread) = unread {
            let sessions = self.backlog.groups.expect_sessions();
            sessions.fetch(unread, &mut log.messages, &mut log.parked, Some(consumers), fx);
        }
    }
}

fn answer(answer: SessionAnswer) -> Progress {
    Progress::Answered(Ok(Found::Session(answer)))
}
