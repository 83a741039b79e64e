//! Serves the owners of sessions, answers calls about sessions, and refuses messages without one.

use super::{Attempt, Queue};
use crate::error::{BrokerError, ResourceName};
use crate::ids::{ChannelKey, ConsumerId};
use crate::queue::delivery::consumers::{ConsumerSpec, Consumers};
use crate::queue::delivery::work::assign;
use crate::queue::delivery::work::groups::sessions::Sessions;
use crate::queue::delivery::work::groups::sessions::updates::StateUpdates;
use crate::queue::effects::{Effects, PublishBatch};
use crate::queue::features::deduplication::part_of;
use crate::queue::features::session_states::StateChange;
use crate::queue::lookup::{Found, Progress};
use crate::queue::storage::messages::transition::Transition;
use crate::queue::storage::ops::QueueOp;
use crate::session::{
    SessionAnswer, SessionCall, SessionClaim, SessionError, SessionNotice, id_of,
};
use crate::time::Timestamp;
use std::ops::ControlFlow;

#[doc(hidden)]
impl Queue {
    /// Whether the queue delivers only to the owners of sessions.
    #[inline]
    #[must_use]
    pub fn requires_session(&self) -> bool {
        self.groups.sessions().is_some()
    }

    /// Takes the answers to consumers' claims. The caller sends them before it unlocks the queue.
    pub fn take_session_notices(&mut self) -> Vec<(ChannelKey, ConsumerId, SessionNotice)> {
        self.groups.sessions_mut().map(Sessions::take_notices).unwrap_or_default()
    }

    /// Grants no session until all consumers are [known](Self::set_consumer_wait), because those of
    /// an earlier leader may own any session.
    pub fn await_session_owners(&mut self) {
        self.groups.sessions_mut().into_iter().for_each(|sessions| sessions.awaits_owners = true);
    }
}

impl Queue {
    /// Does one step of a [`Lookup::Session`](crate::queue::lookup::Lookup::Session) on a leader
    /// that is serving.
    pub(super) fn step_session_call(
        &mut self,
        call: &SessionCall,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Progress, SessionError> {
        let sessions = self.groups.sessions().ok_or(SessionError::NotRequired)?;
        let (owner, new_state) = match call {
            SessionCall::GetState { owner } => (*owner, None),
            SessionCall::SetState { owner, state } => (*owner, Some(state.as_deref())),
            SessionCall::List { skip, top } => return Ok(self.list_sessions(*skip, *top, fx)),
            SessionCall::ListUpdated { after, skip, top } => {
                let ids = sessions.updates.list(&sessions.states, *after, *skip, *top);
                return Ok(answer(SessionAnswer::Ids(ids)));
            }
        };
        let Some(id) = sessions.of(owner) else {
            // The call may have overtaken the consumer on its way to a new leader.
            let may_resume = sessions.awaits_owners && self.consumer(owner).is_none();
            return if may_resume { Ok(Progress::Waiting) } else { Err(SessionError::LockLost) };
        };
        let Some(state) = new_state else {
            return Ok(match self.log.is_durable(sessions.last_state_op) {
                true => answer(SessionAnswer::State(sessions.states.get(id).map(<[u8]>::to_vec))),
                false => Progress::Waiting,
            });
        };
        let change = StateChange { id: id.clone(), state: state.map(Into::into) };
        sessions.states.admit(&change)?;
        self.groups.expect_sessions().updates.record(&change, now);
        self.emit(QueueOp::SessionState(Box::new(change)), fx);
        let Some(op) = self.log.last() else { return Ok(answer(SessionAnswer::Stored)) };
        self.groups.expect_sessions().last_state_op = op;
        Ok(Progress::Changed(op))
    }

    /// Notes that the states of the sessions come from another leader or from the disk.
    pub(super) fn inherit_session_states(&mut self, now: Timestamp) {
        if let Some(sessions) = self.groups.sessions_mut() {
            sessions.updates = StateUpdates::inherited_at(now);
        }
    }

    fn list_sessions(&mut self, skip: u32, top: u32, fx: &mut Effects) -> Progress {
        let Self { groups, messages, parked, consumers, .. } = self;
        let (sessions, n_loads) = (groups.expect_sessions(), fx.loads.len());
        let Some(unread) = sessions.scan(messages) else {
            return answer(SessionAnswer::Ids(sessions.list(skip, top)));
        };
        sessions.fetch(unread, messages, parked, consumers.as_deref(), fx);
        if fx.loads.len() > n_loads { Progress::Advanced } else { Progress::Waiting }
    }

    /// Records the claim of a new consumer, which must have one if the queue has sessions.
    pub(super) fn claim_session(&mut self, spec: &ConsumerSpec) -> Result<(), BrokerError> {
        let Some(sessions) = self.groups.sessions_mut() else { return Ok(()) };
        let queue = || ResourceName::queue(&self.identity.vhost, self.identity.name.clone());
        let Some(claim) = SessionClaim::of(&spec.arguments) else {
            return Err(crate::session::receiver_required(&queue()));
        };
        sessions.join(spec, claim).map_err(|_| BrokerError::ExclusiveUse(queue()))
    }

    /// Publishes the messages of a batch that have a session id, and refuses the others.
    #[inline(never)]
    pub(super) fn publish_to_sessions(
        &mut self,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let (block, mut first) = (&batch.block, 0);
        let has_id = |at: u32| id_of(block.record(at).properties()).is_some();
        if (0..block.len()).all(has_id) {
            return self.publish_admitted(batch, attempt, now, fx);
        }
        while first < block.len() {
            let is_valid = has_id(first);
            let end = (first..block.len()).find(|at| has_id(*at) != is_valid);
            let records = first..end.unwrap_or_else(|| block.len());
            first = records.end;
            if is_valid {
                let confirms = part_of(&batch.confirms, records.clone());
                let mut part = PublishBatch { confirms, ..PublishBatch::default() };
                part.block.append_from(block, records);
                self.publish_admitted(part, attempt, now, fx);
            } else {
                self.discards.counts_mut().refused += records.len() as u64;
                self.refuse_records(block, records, &batch.confirms, fx);
            }
        }
    }

    /// Does the work of [`Self::assign`] in a queue with sessions: decides claims, and assigns each
    /// session's messages to its owner.
    #[inline(never)]
    pub(super) fn serve_sessions(&mut self, expired_by: Timestamp, fx: &mut Effects) {
        let Some(mut consumers) = self.consumers.take_if(|_| self.replica.is_serving()) else {
            return;
        };
        let sessions = self.groups.expect_sessions();
        let unread = sessions.scan(&self.messages);
        sessions.grant(&mut consumers, &self.messages, &self.log);
        if self.replica.may_deliver() && !self.log.waits_for_hidden() {
            self.serve_owners(&mut consumers, expired_by, fx);
        }
        if let Some(unread) = unread {
            let sessions = self.groups.expect_sessions();
            sessions.fetch(unread, &mut self.messages, &mut self.parked, Some(&consumers), fx);
        }
        self.consumers = Some(consumers);
    }

    /// A consumer leaves the ring when its session has no message, and returns when it is woken.
    fn serve_owners(&mut self, consumers: &mut Consumers, expired_by: Timestamp, fx: &mut Effects) {
        for owner in self.groups.expect_sessions().take_woken() {
            consumers.key(owner).into_iter().for_each(|key| consumers.add_to_ring(key));
        }
        while consumers.any_in_turn() {
            consumers.serve_next(|consumer| {
                let (id, want) = (consumer.spec.id, consumer.room());
                while let Some(head) = self.groups.expect_sessions().next(id, &self.messages) {
                    match self.deliverable_part(head, want, expired_by, fx) {
                        ControlFlow::Continue(()) => {}
                        ControlFlow::Break(None) => {
                            self.groups.expect_sessions().retry(id);
                            break;
                        }
                        ControlFlow::Break(Some((at, range))) => {
                            let assigned = assign::to_one(consumer, &self.messages[at], range, fx);
                            let Some(it) = assigned else { break };
                            self.transition(it.range, Transition::Outstanding(it.taker));
                            return false;
                        }
                    }
                }
                true
            });
        }
    }
}

fn answer(answer: SessionAnswer) -> Progress {
    Progress::Answered(Ok(Found::Session(answer)))
}
