//! [`Deliverer`]: either kind of delivery, with the steps that both have.

use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::delivery::consumers::Consumers;
use crate::queue::delivery::stream::StreamDelivery;
use crate::queue::delivery::work::WorkDelivery;
use crate::queue::delivery::work::groups::Groups;
use crate::queue::delivery::work::limits::LengthLimits;
use crate::queue::effects::{Effects, PublishBatch};
use crate::queue::log::append::Attempt;
use crate::queue::log::{Log, Observer};
use crate::queue::storage::messages::transition::Transition;
use crate::queue::storage::ops::DiskFootprint;
use crate::queue::storage::paging::Pager;
use crate::settings::EffectiveSettings;
use crate::time::Timestamp;
use std::collections::BTreeSet;

/// The delivery of a queue. Its kind never changes.
#[derive(Debug)]
pub(in crate::queue) enum Deliverer {
    Work(WorkDelivery),
    Stream(Box<StreamDelivery>),
}

impl Observer for Deliverer {
    fn on_append(&mut self, first: Seq, now: Timestamp) {
        match self {
            Self::Work(work) => work.backlog.on_append(first, now),
            Self::Stream(stream) => stream.on_append(first, now),
        }
    }

    #[inline(always)]
    fn on_transition(
        &mut self,
        log: &Log,
        range: SeqRange,
        to: Transition,
        on_disk: DiskFootprint,
    ) {
        match self {
            Self::Work(work) => work.backlog.on_transition(log, range, to, on_disk),
            Self::Stream(stream) => stream.on_transition(log, range, to, on_disk),
        }
    }
}

impl Deliverer {
    pub(in crate::queue) fn new(settings: &EffectiveSettings, now: Timestamp) -> Self {
        match settings.stream {
            Some(_) => Self::Stream(Box::new(StreamDelivery::new(settings, now))),
            None => Self::Work(WorkDelivery::new(settings, now)),
        }
    }

    /// Returns the rules of a work queue, if they apply. Those of a stream lack its consumers.
    #[inline]
    pub(in crate::queue) fn work(&self) -> Option<&WorkDelivery> {
        match self {
            Self::Work(work) => Some(work),
            Self::Stream(stream) => stream.work.as_deref(),
        }
    }

    /// Runs a rule of a work queue, if such rules apply.
    #[inline]
    pub(in crate::queue) fn with_work(&mut self, rule: impl FnOnce(&mut WorkDelivery)) {
        match self {
            Self::Work(work) => rule(work),
            Self::Stream(stream) => {
                stream.with_work(rule);
            }
        }
    }

    /// Follows a log that has been cleared, and has thereby taken the kind of its settings.
    pub(in crate::queue) fn reset(&mut self, log: &Log, now: Timestamp) {
        if matches!(self, Self::Stream(_)) != log.settings.stream.is_some() {
            let consumers = self.consumer_slot().take();
            *self = Self::new(&log.settings.clone().into(), now);
            *self.consumer_slot() = consumers;
        }
        self.with_work(|work| work.reset(now));
    }

    fn consumer_slot(&mut self) -> &mut Option<Box<Consumers>> {
        match self {
            Self::Work(work) => &mut work.consumers,
            Self::Stream(stream) => &mut stream.consumers,
        }
    }

    #[inline]
    pub(in crate::queue) fn consumers(&self) -> Option<&Consumers> {
        match self {
            Self::Work(work) => work.consumers.as_deref(),
            Self::Stream(stream) => stream.consumers.as_deref(),
        }
    }

    #[inline]
    pub(in crate::queue) fn consumers_mut(&mut self) -> Option<&mut Consumers> {
        match self {
            Self::Work(work) => work.consumers.as_deref_mut(),
            Self::Stream(stream) => stream.consumers.as_deref_mut(),
        }
    }

    /// Returns the message groups of a work queue.
    #[inline]
    pub(in crate::queue) fn groups(&self) -> Option<&Groups> {
        match self {
            Self::Work(work) => Some(&work.backlog.groups),
            Self::Stream(_) => None,
        }
    }

    /// Whether a consumer is no member of a stream's group, or one that holds its turn.
    pub(in crate::queue) fn holds_turn(&self, id: ConsumerId) -> bool {
        match self {
            Self::Work(_) => true,
            Self::Stream(stream) => stream.holds_turn(id),
        }
    }

    pub(in crate::queue) fn length_limits<'a>(&'a self, log: &'a Log) -> LengthLimits<'a> {
        match self.work() {
            Some(work) => work.length_limits_for(self.consumers(), log),
            None => LengthLimits::of(log),
        }
    }

    pub(in crate::queue) fn is_loading(&self, log: &Log) -> bool {
        match self {
            Self::Work(work) => work.backlog.is_loading(log),
            Self::Stream(_) => log.is_head_paged_out(),
        }
    }

    /// Returns a pager that keeps what the consumers need.
    pub(in crate::queue) fn pager<'a>(&self, log: &'a mut Log) -> Pager<'a> {
        let needs = match self {
            Self::Work(work) => work.needs(log),
            Self::Stream(stream) => stream.needs(log),
        };
        log.pager(needs)
    }

    #[inline(always)]
    pub(in crate::queue) fn publish(
        &mut self,
        log: &mut Log,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        match self {
            Self::Work(work) => work.publish(log, batch, attempt, now, fx),
            Self::Stream(stream) => stream.publish(log, batch, attempt, now, fx),
        }
    }

    /// Offers the ready messages to the consumers.
    pub(in crate::queue) fn serve(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        match self {
            Self::Work(work) => work.assign(log, now, fx),
            Self::Stream(stream) => stream.wake_all(log, fx),
        }
    }

    /// Forgets the unacknowledged messages, which all become ready. Otherwise a redelivered message
    /// would count twice against its consumer's prefetch, but be settled only once. The members of
    /// a stream's groups keep theirs, and with them their turns.
    pub(in crate::queue) fn end_term(&mut self) {
        self.with_work(WorkDelivery::end_term);
        let members = match self {
            Self::Work(_) => Vec::new(),
            Self::Stream(stream) => stream.held_by_members(),
        };
        let members = BTreeSet::from_iter(members.into_iter().map(|(id, _)| id));
        let consumers = self.consumer_slot();
        if let Some(consumers) = consumers {
            consumers.clear_unacked(&members);
        }
        consumers.take_if(|consumers| consumers.is_vacant());
    }

    /// Removes all consumers without notifying them, and gives their credit back.
    pub(in crate::queue) fn forget_consumers(&mut self, log: &Log) {
        if let Some(consumers) = self.consumers() {
            consumers.give_all_credit_back();
        }
        match self {
            Self::Work(work) => work.forget_consumers(),
            Self::Stream(stream) => stream.forget_consumers(log),
        }
    }
}
