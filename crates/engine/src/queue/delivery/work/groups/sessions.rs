//! Sessions: groups that have an owner, which gets several of their messages at once.
//!
//! A session is free once its owner has left, none of its messages is unsettled, and the owner's
//! settlements are durable. A failover could otherwise bring back a message after the next owner
//! has received its successor.
//!
//! Only the states are stored. The leader builds the index when a consumer or a listing first needs
//! it, and learns the owners from the consumers that resume.

mod index;
pub(in crate::queue) mod updates;

use super::index::{position_of, ranks_of};
use super::{Run, fetch_for_scan, run_of};
use crate::ids::{ChannelKey, ConsumerId, Seq, SeqRange};
use crate::limits::SESSION_PAGE_MAX;
use crate::queue::delivery::consumers::{ConsumerSpec, Consumers};
use crate::queue::delivery::work::claims::Claims;
use crate::queue::effects::Effects;
use crate::queue::features::parked::Parked;
use crate::queue::features::session_states::SessionStates;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::OpIndex;
use crate::seq::RangeSet;
use crate::session::{QUEUE_ARGUMENT, SessionClaim, SessionError, SessionId, SessionNotice};
use crate::view::GroupFlow;
use index::SessionIndex;
pub(super) use index::Standing;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use updates::StateUpdates;

#[derive(Debug, Default)]
pub(in crate::queue) struct Sessions {
    index: SessionIndex,
    pub(in crate::queue) updates: StateUpdates,
    /// The last op that this leader has emitted for a state.
    pub(in crate::queue) last_state_op: OpIndex,
    /// The answer to each consumer whose claim is decided.
    decided: BTreeMap<ConsumerId, SessionNotice>,
    /// The consumers that wait for a particular session, oldest first.
    named: Vec<(ConsumerId, SessionId)>,
    /// The consumers that wait for any session, oldest first.
    unnamed: VecDeque<ConsumerId>,
    /// The answers that the node has yet to take.
    notices: Vec<(ChannelKey, ConsumerId, SessionNotice)>,
    /// Whether consumers of an earlier leader may be missing, which own unknown sessions.
    pub(in crate::queue) awaits_owners: bool,
    /// The ranks of the messages that an operator has fetched or holds. Their sessions wait.
    aside: RangeSet,
    /// The last op that removed messages and must be written.
    last_removal: OpIndex,
    /// The last such op of a former owner. No session is granted until it is durable.
    barrier: OpIndex,
    /// The start of the chunk that was last requested for the scan.
    fetched: Option<Seq>,
    /// Whether the last scan stopped at a paged-out message.
    is_scanning: bool,
    /// Whether messages have left a full index since the last scan.
    pub(super) has_room_again: bool,
}

/// Owners.
impl Sessions {
    /// Records the claim of a consumer that is about to be added.
    ///
    /// # Errors
    /// [`SessionError::LockLost`] if it owned a session that now has another owner.
    pub(in crate::queue) fn join(
        &mut self,
        spec: &ConsumerSpec,
        claim: SessionClaim<'_>,
    ) -> Result<(), SessionError> {
        match claim {
            SessionClaim::Next => self.unnamed.push_back(spec.id),
            SessionClaim::Named(id) => self.named.push((spec.id, id.into())),
            SessionClaim::Owned(id) if self.index.owner(id).is_some() => {
                return Err(SessionError::LockLost);
            }
            SessionClaim::Owned(id) => {
                let id = self.index.set_owner(id, Some(spec.id));
                self.decided.insert(spec.id, SessionNotice::Granted(id));
                self.repeat_notice(spec);
            }
        }
        Ok(())
    }

    /// Ends the claim or the ownership of a consumer.
    pub(in crate::queue) fn leave(&mut self, consumer: ConsumerId) {
        match self.decided.remove(&consumer) {
            Some(SessionNotice::Granted(id)) => {
                self.index.set_owner(&id, None);
                self.index.woken.remove(&consumer);
                self.barrier = self.last_removal;
            }
            Some(SessionNotice::Refused) => {}
            None => {
                self.named.retain(|(waiting, _)| *waiting != consumer);
                self.unnamed.retain(|waiting| *waiting != consumer);
            }
        }
    }

    /// Forgets all consumers, which resume on the next leader.
    pub(in crate::queue) fn detach_all(&mut self) {
        (self.named, self.unnamed) = Default::default();
        while let Some(consumer) = self.decided.keys().next().copied() {
            self.leave(consumer);
        }
    }

    /// Decides the claims that need wait no longer. A suspended consumer keeps its place.
    pub(in crate::queue) fn grant(
        &mut self,
        consumers: &mut Consumers,
        levels: &[Level],
        log: &OpLog,
    ) {
        if self.named.is_empty() && self.unnamed.is_empty() {
            return;
        }
        let may_grant = !self.awaits_owners
            && log.is_durable(self.barrier)
            && self.index.knows_unsettled(levels);
        let is_present =
            |all: &Consumers, id: ConsumerId| all.find(id).is_some_and(|it| !it.is_suspended());
        for (consumer, id) in std::mem::take(&mut self.named) {
            if self.index.owner(&id).is_some() {
                self.decide(consumers, consumer, None);
            } else if may_grant && !self.index.has_unsettled(&id) && is_present(consumers, consumer)
            {
                self.decide(consumers, consumer, Some(&id));
            } else {
                self.named.push((consumer, id));
            }
        }
        while may_grant
            && let Some(id) = self.index.first_free().cloned()
            && let Some(at) = self.unnamed.iter().position(|it| is_present(consumers, *it))
            && let Some(consumer) = self.unnamed.remove(at)
        {
            self.decide(consumers, consumer, Some(&id));
        }
    }

    /// Grants a session to a consumer, or refuses its claim.
    fn decide(&mut self, consumers: &mut Consumers, id: ConsumerId, granted: Option<&str>) {
        let Some(consumer) = consumers.find_mut(id) else {
            unreachable!("a claim ends with its consumer");
        };
        let notice = granted.map_or(SessionNotice::Refused, |session| {
            SessionClaim::Owned(session).write(&mut consumer.spec.arguments);
            SessionNotice::Granted(self.index.set_owner(session, Some(id)))
        });
        self.decided.insert(id, notice);
        self.repeat_notice(&consumer.spec);
    }

    /// Sends a consumer the answer to its claim, if that is decided.
    pub(in crate::queue) fn repeat_notice(&mut self, spec: &ConsumerSpec) {
        let notice = self.decided.get(&spec.id).cloned();
        self.notices.extend(notice.map(|notice| (spec.channel, spec.id, notice)));
    }

    pub(in crate::queue) fn take_notices(
        &mut self,
    ) -> Vec<(ChannelKey, ConsumerId, SessionNotice)> {
        std::mem::take(&mut self.notices)
    }

    /// Returns the session that a consumer owns.
    pub(in crate::queue) fn of(&self, consumer: ConsumerId) -> Option<&SessionId> {
        match self.decided.get(&consumer)? {
            SessionNotice::Granted(id) => Some(id),
            SessionNotice::Refused => None,
        }
    }
}

/// Delivery.
impl Sessions {
    /// Indexes the messages in memory. Returns a paged-out one for [`Self::fetch`], if any.
    pub(in crate::queue) fn scan(&mut self, levels: &[Level]) -> Option<(usize, u64)> {
        self.has_room_again = false;
        let unread = self.index.scan(levels);
        self.is_scanning = unread.is_some();
        unread
    }

    /// Requests the chunk at which the scan has stopped, and evicts the one before.
    pub(in crate::queue) fn fetch(
        &mut self,
        unread: (usize, u64),
        messages: &mut Messages,
        parked: &mut Parked,
        consumers: Option<&Consumers>,
        fx: &mut Effects,
    ) {
        let is_assigned = |range| consumers.is_some_and(|all| all.is_assigned_any(range));
        fetch_for_scan(&mut self.fetched, unread, is_assigned, messages, parked, fx);
    }

    /// Returns the owners that may have got a deliverable message since the last call.
    pub(in crate::queue) fn take_woken(&mut self) -> BTreeSet<ConsumerId> {
        std::mem::take(&mut self.index.woken)
    }

    /// Has the next assignment try an owner again, whose message is not deliverable yet.
    pub(in crate::queue) fn retry(&mut self, owner: ConsumerId) {
        self.index.woken.insert(owner);
    }

    /// Whether a former owner may hold a message of a consumer's session. Its node can claim one
    /// after the next owner has begun.
    pub(in crate::queue) fn awaits_former_owner(&self, owner: ConsumerId, claims: &Claims) -> bool {
        if claims.is_empty() {
            return false;
        }
        let Some(id) = self.of(owner) else { return false };
        self.index.unsettled(id).any(|ranks| {
            let range =
                SeqRange { first: position_of(ranks.start), n: (ranks.end - ranks.start) as u32 };
            claims.is_any_reserved_for_others(range, owner)
        })
    }

    /// Returns the next messages of a consumer's session.
    pub(in crate::queue) fn next(&self, consumer: ConsumerId, levels: &[Level]) -> Option<Run> {
        let id = self.of(consumer)?;
        let ranks = self.index.first_ready(id)?;
        let mut aside = self.aside.iter().flat_map(|ranks| self.index.parts(ranks));
        (!aside.any(|(_, session)| session == id)).then(|| run_of(levels, &ranks))
    }
}

/// Views.
impl Sessions {
    /// Returns the number of ready messages in a consumer's session.
    pub(in crate::queue) fn n_ready(&self, consumer: ConsumerId) -> u64 {
        self.of(consumer).map_or(0, |id| self.index.n_ready(id))
    }

    /// Whether a consumer's session has more messages, or may have some that are not indexed yet.
    pub(in crate::queue) fn may_deliver_to(&self, consumer: ConsumerId, levels: &[Level]) -> bool {
        self.is_scanning && self.of(consumer).is_some() || self.next(consumer, levels).is_some()
    }

    /// Returns a page of the sessions that have indexed messages or a state.
    pub(in crate::queue) fn list(
        &self,
        states: &SessionStates,
        skip: u32,
        top: u32,
    ) -> Vec<SessionId> {
        let mut indexed = self.index.ids().peekable();
        let mut stored = states.ids().peekable();
        let merged = std::iter::from_fn(|| {
            let next = *indexed.peek().into_iter().chain(stored.peek()).min()?;
            indexed.next_if_eq(&next);
            stored.next_if_eq(&next);
            Some(next)
        });
        merged.skip(skip as usize).take(top.min(SESSION_PAGE_MAX) as usize).cloned().collect()
    }

    /// Reports the sessions without an owner as blocked groups. Visits every session.
    pub(super) fn flow(&self) -> GroupFlow {
        GroupFlow {
            header: QUEUE_ARGUMENT.into(),
            n_waiting: self.index.unowned_lengths().sum(),
            n_blocked_groups: self.index.unowned_lengths().filter(|n| *n > 0).count() as u64,
            is_look_ahead_full: self.index.is_full(),
        }
    }

    pub(super) fn memory(&self) -> usize {
        self.index.memory() + self.updates.memory()
    }
}

/// The changes of message state.
impl Sessions {
    /// Makes the sessions of these outstanding messages wait until they are ready again or gone.
    pub(in crate::queue) fn set_aside(&mut self, range: SeqRange) {
        self.aside.insert(ranks_of(range));
    }

    #[inline(never)]
    pub(super) fn follow(&mut self, range: SeqRange, standing: Standing) {
        self.aside.remove(ranks_of(range));
        self.index.set_standing(ranks_of(range), standing);
    }

    /// Removes messages. `op` is the op that does so, if it must be written.
    #[inline(never)]
    pub(super) fn remove(&mut self, range: SeqRange, op: Option<OpIndex>) {
        self.last_removal = op.unwrap_or(self.last_removal);
        self.has_room_again |= self.index.is_full();
        self.aside.remove(ranks_of(range));
        if self.index.remove(ranks_of(range)) {
            self.hold_until_durable();
        }
    }

    /// Grants no session until the removals so far are durable.
    pub(super) fn hold_until_durable(&mut self) {
        self.barrier = self.last_removal;
    }

    /// Discards the index, because all outstanding messages have become ready.
    pub(super) fn forget_messages(&mut self) {
        self.index.forget_messages();
        (self.aside, self.fetched) = (RangeSet::new(), None);
    }

    /// Forgets the ops of the previous log.
    pub(super) fn restart(&mut self) {
        (self.last_removal, self.barrier, self.last_state_op) = Default::default();
    }
}
