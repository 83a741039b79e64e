//! A channel's deliveries between their sending and their settlement.
//!
//! This is on the hot path. Every delivery that needs an acknowledgement leaves through
//! [`Outstanding::forget`], which tells the parts that keep state about it.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;

use leveret_codec::{Properties, ValueView};
use leveret_model::annotation::RECEIPT_HEADER;
use leveret_model::limits::LOCK_DEFAULT_MS;
use leveret_model::view::holders::{HeldDelivery, HolderView, Survey};
use leveret_model::{ConsumerId, QueueId, SeqRange, Settle, Settlement, Timestamp};

use super::ack_timeout::{self, TimedOut};
use super::activity::{Activity, Moment, Source, source_of};
use super::consumers::{Consumers, Recipient};
use super::deadline::DeliveryDeadline;
use super::delivery_times::DeliveryTimes;
use super::receipts::{self, Receipts};
use super::released::Released;
use super::visibility::{Visibility, current_timeout_ms};
use super::{Input, SubscribeContext, WindowSlots, precondition_failed};
use crate::broker::Broker;
use crate::error::ErrorReply;
use crate::limits::TRANSACTION_ACKS_MAX;
use crate::lock::DetachedLock;
use crate::publisher::message::Message;
use crate::reuse;
use crate::tag_runs::Run;
use crate::unacked::{Delivered, Unacked};

/// The deliveries that a settlement names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tags {
    /// The one with this tag.
    One(u64),
    /// The one with this tag, and all earlier ones.
    Through(u64),
    /// All that are unacknowledged.
    All,
}

/// Called before deliveries from a queue are settled, which frees their credit.
pub(super) trait FreeCredit: FnMut(QueueId, &Consumers) {}

impl<F: FnMut(QueueId, &Consumers)> FreeCredit for F {}

/// An [`Outstanding`] that is allocated at its first change, so that a channel without deliveries
/// stays small.
#[derive(Debug, Default)]
pub(super) struct LazyOutstanding(Option<Box<Outstanding>>);

impl Deref for LazyOutstanding {
    type Target = Outstanding;

    #[inline]
    fn deref(&self) -> &Outstanding {
        static EMPTY: LazyLock<Outstanding> = LazyLock::new(Outstanding::default);
        self.0.as_deref().unwrap_or_else(|| &EMPTY)
    }
}

impl DerefMut for LazyOutstanding {
    #[inline]
    fn deref_mut(&mut self) -> &mut Outstanding {
        self.0.get_or_insert_with(Outstanding::allocate)
    }
}

#[derive(Debug, Default)]
pub(super) struct Outstanding {
    last_tag: u64,
    unacked: Unacked,
    /// The settlements of the open transaction; `Some` in transactional mode.
    staged: Option<Vec<(Run<Delivered>, Settlement)>>,
    /// `Some` once a delivery has exceeded its consumer timeout.
    timed_out: Option<Box<TimedOut>>,
    /// `Some` once a delivery has had a visibility timeout.
    visibility: Option<Box<Visibility>>,
    /// `Some` once a consumer has asked for receipts.
    receipts: Option<Box<Receipts>>,
    /// `Some` once an operator has released deliveries, or a window is described.
    released: Option<Box<Released>>,
    times: DeliveryTimes,
    activity: Activity,
    scratch_runs: Vec<Run<Delivered>>,
}

impl Outstanding {
    #[cold]
    fn allocate() -> Box<Self> {
        Box::default()
    }

    /// Reserves the tags of the next `n` deliveries, and returns the first.
    #[inline]
    pub(super) fn take_tags(&mut self, n: u32) -> u64 {
        let first = self.last_tag + 1;
        self.last_tag += u64::from(n);
        first
    }

    /// Records that a consumer's run, which has the last tags, waits for an acknowledgement.
    #[inline]
    pub(super) fn record(&mut self, recipient: Recipient<'_, '_>) {
        let Recipient { consumer, delivery, deadline, now } = recipient;
        let timeout_ms = consumer.ack_timeout_ms();
        let value = Delivered {
            queue: consumer.queue,
            consumer: Some(consumer.id),
            seq: delivery.first_seq,
            deadline: ack_timeout::start(timeout_ms, deadline, now),
            timeout_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
        };
        self.push(delivery.n, value, consumer.visibility_ms, deadline, now);
    }

    /// Records that the last `n` tags wait for an acknowledgement. Starts their visibility timeout,
    /// unless `visibility_ms` is 0.
    #[inline]
    pub(super) fn push(
        &mut self,
        n: u32,
        value: Delivered,
        visibility_ms: u64,
        timer: &mut DeliveryDeadline,
        now: Timestamp,
    ) {
        let run = Run { first: self.last_tag + 1 - u64::from(n), n, value };
        if self.times.is_due(now) {
            self.mark_time(run.first, now);
        }
        self.unacked.push(run);
        if visibility_ms > 0 {
            let visibility = self.visibility.get_or_insert_default();
            visibility.start(&run, visibility_ms, timer, now);
        }
    }

    #[cold]
    fn mark_time(&mut self, tag: u64, now: Timestamp) {
        let Self { times, unacked, staged, .. } = self;
        // A rollback makes the staged deliveries unacknowledged again.
        let staged = staged.iter().flatten().map(|(run, _)| run.first).min().unwrap_or(u64::MAX);
        times.mark(tag, now, |tags| staged < tags.end || unacked.contains_any(&tags));
    }

    /// Returns the number of deliveries so far.
    pub(super) fn last_tag(&self) -> u64 {
        self.last_tag
    }

    /// Returns an unacknowledged delivery.
    pub(super) fn get(&self, tag: u64) -> Option<Delivered> {
        self.unacked.get(tag)
    }

    #[inline]
    pub(super) fn oldest_tag(&self) -> Option<u64> {
        self.unacked.lowest()
    }

    pub(super) fn n_unacked(&self) -> u64 {
        self.unacked.len()
    }

    pub(super) fn is_unacked(&self, tag: u64) -> bool {
        self.unacked.contains(tag)
    }

    pub(super) fn n_uncommitted(&self) -> u64 {
        self.staged.iter().flatten().map(|(run, _)| u64::from(run.n)).sum()
    }

    #[inline]
    pub(super) fn settle<B: Broker>(
        &mut self,
        tags: Tags,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
        mut free: impl FreeCredit,
    ) -> Result<(), Box<ErrorReply>> {
        if self.staged.as_ref().is_some_and(|staged| staged.len() >= TRANSACTION_ACKS_MAX) {
            return Err(transaction_too_large());
        }
        if let Some(visibility) = &mut self.visibility {
            visibility.on_client_settle(tags, cx.now, cx.broker);
        }
        match tags {
            Tags::One(tag) => match self.unacked.take(tag) {
                Some(run) => self.settle_run(run, how, cx, &mut free),
                None => self.settle_late(tag, cx.broker)?,
            },
            Tags::Through(tag) if !self.unacked.contains(tag) && !self.is_late(tag) => {
                return Err(unknown_tag(tag));
            }
            Tags::Through(tag) => self.settle_through(tag, how, cx, &mut free),
            Tags::All => self.settle_through(u64::MAX, how, cx, &mut free),
        }
        Ok(())
    }

    /// Ignores the settlement of a delivery that was taken back, and fails for any other tag.
    #[cold]
    fn settle_late(&mut self, tag: u64, broker: &mut impl Broker) -> Result<(), Box<ErrorReply>> {
        if !self.is_late(tag) {
            return Err(unknown_tag(tag));
        }
        if let Some(timed_out) = &mut self.timed_out {
            timed_out.forget(tag..tag.saturating_add(1));
        }
        if let Some(released) = &mut self.released {
            released.on_late_settle(tag..=tag, broker);
        }
        Ok(())
    }

    pub(super) fn check_tag(&self, tag: u64, is_settled: bool) -> Result<(), Box<ErrorReply>> {
        let is_known = !is_settled && self.unacked.contains(tag) || self.is_late(tag);
        if is_known { Ok(()) } else { Err(unknown_tag(tag)) }
    }

    /// Returns whether a tag that is not outstanding may have timed out or been released.
    fn is_late(&self, tag: u64) -> bool {
        self.timed_out.as_ref().is_some_and(|timed_out| timed_out.contains(tag))
            || self.visibility.as_ref().is_some_and(|visibility| visibility.may_be_late(tag))
            || self.released.as_ref().is_some_and(|released| released.may_be_late(tag))
    }

    fn settle_through<B: Broker>(
        &mut self,
        tag: u64,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
        free: &mut impl FreeCredit,
    ) {
        if let Some(timed_out) = &mut self.timed_out {
            timed_out.forget(0..tag.saturating_add(1));
        }
        if let Some(released) = &mut self.released {
            released.on_late_settle(0..=tag, cx.broker);
        }
        let mut runs = std::mem::take(&mut self.scratch_runs);
        self.unacked.take_through(tag, |run| runs.push(run));
        if how == Settlement::Ack {
            runs.sort_by_key(|run| run.value.consumer);
        } else {
            sort_by_queue_and_tag(&mut runs, cx);
        }
        for run in runs.drain(..) {
            self.settle_run(run, how, cx, free);
        }
        reuse::release(&mut runs);
        self.scratch_runs = runs;
    }

    #[inline]
    fn settle_run<B: Broker>(
        &mut self,
        run: Run<Delivered>,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
        free: &mut impl FreeCredit,
    ) {
        if let Some(visibility) = &mut self.visibility {
            visibility.on_timely_settle(&run, cx.broker);
        }
        match &mut self.staged {
            Some(staged) => staged.push((run, how)),
            None => self.apply(&run, how, cx, free),
        }
    }

    /// Counts a settlement, frees its credit and sends it.
    #[inline]
    fn apply<B: Broker>(
        &mut self,
        run: &Run<Delivered>,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
        free: &mut impl FreeCredit,
    ) {
        if how == Settlement::Ack {
            cx.stats.record_acks(cx.client, run.value.queue, run.n.into());
        } else {
            self.activity.note_return(run, how, moment(&self.times, cx));
        }
        free(run.value.queue, cx.consumers);
        self.send(run, how, cx);
    }

    /// Passes a settlement to the node, with the annotations of its deliveries.
    #[inline]
    fn send<B: Broker>(
        &mut self,
        run: &Run<Delivered>,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        self.forget(run, how, cx.broker);
        let Delivered { queue, consumer, .. } = run.value;
        let how = cx.consumers.settlement(how, queue, consumer, cx.broker);
        let settle = Settle { consumer, range: run.range(), how };
        // A merged ack has the holder of the previous one, unless both are of `basic.get`.
        let is_merged = cx.client.merge_settle(queue, settle, cx.broker) && consumer.is_some();
        if !is_merged && how == Settlement::Ack && !self.activity.is_open(run, cx.now) {
            self.activity.note_acks(run, moment(&self.times, cx));
        }
    }

    #[inline]
    fn forget<B: Broker>(&mut self, run: &Run<Delivered>, how: Settlement, broker: &mut B) {
        if let Some(visibility) = &mut self.visibility {
            visibility.on_settle(run);
        }
        if let Some(receipts) = &mut self.receipts {
            receipts.on_settle(run, how, broker);
        }
    }

    /// Forgets a delivery that the client never saw. Returns its position, unless the broker has
    /// taken it back already.
    pub(super) fn take_unseen<B: Broker>(&mut self, tag: u64, broker: &mut B) -> Option<SeqRange> {
        let run = self.unacked.take(tag)?;
        self.forget(&run, Settlement::Requeue, broker);
        Some(run.range())
    }

    #[inline]
    pub(super) fn settle_unanswered<B: Broker>(
        &mut self,
        first_tag: u64,
        n: u32,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        self.unacked.take_range(first_tag, n, |run| {
            if let Some(visibility) = &mut self.visibility {
                visibility.on_settle(&run);
            }
            cx.client.settle(run.value.queue, run.value.consumer, run.range(), how, cx.broker);
        });
    }

    pub(super) fn describe_window(&mut self, slots: WindowSlots) {
        for (&first, _) in slots.iter().filter(|(_, slot)| slot.is_pinned) {
            if let (Some(visibility), Some(value)) = (&mut self.visibility, self.unacked.get(first))
            {
                visibility.on_settle(&Run { first, n: 1, value });
            }
        }
        self.released().window = Some(slots);
    }

    fn window(&self) -> Option<&WindowSlots> {
        self.released.as_ref()?.window.as_ref()
    }

    /// Returns the number by which operators know a delivery.
    fn shown_tag(&self, tag: u64) -> u64 {
        self.window().map_or(tag, |slots| slots.get(&tag).map_or(0, |slot| slot.id.into()))
    }

    pub(super) fn released(&mut self) -> &mut Released {
        self.released.get_or_insert_default()
    }

    pub(super) fn is_suspended(&self, consumer: ConsumerId) -> bool {
        self.released.as_ref().is_some_and(|released| released.is_resting(consumer))
    }

    /// Serves the consumers again that wait for a late settlement.
    #[inline]
    pub(super) fn resume(&mut self, broker: &mut impl Broker) {
        if let Some(released) = self.released.as_mut().filter(|released| released.has_resting()) {
            released.on_late_settle(0..=u64::MAX, broker);
        }
    }

    /// Requeues the deliveries of a holder for an operator, and returns their number. That is no
    /// failed delivery, whatever the queue's limits count.
    ///
    /// Releases nothing if an open transaction has settled one of them: the client may still commit
    /// it, and a queue that keeps the order would wait for it. The same holds if one is pinned.
    pub(super) fn release<B: Broker>(
        &mut self,
        source: Source,
        cx: &mut SubscribeContext<'_, B>,
        mut free: impl FreeCredit,
    ) -> u64 {
        let is_staged = self.staged.iter().flatten().any(|(run, _)| source_of(run) == source);
        let is_pinned = self.window().into_iter().flatten().any(|(tag, slot)| {
            slot.is_pinned && self.get(*tag).is_some_and(|held| held.consumer == source.1)
        });
        if is_staged || is_pinned {
            return 0;
        }
        let runs =
            Vec::from_iter(self.unacked.iter().filter(|it| source_of(it) == source).copied());
        let (Some(first), Some(last)) = (runs.first(), runs.last()) else { return 0 };
        let tags = first.first..=last.first + u64::from(last.n) - 1;
        self.released().record(source, tags, cx.consumers, cx.broker);
        let (queue, consumer) = source;
        free(queue, cx.consumers);
        for run in &runs {
            self.unacked.take_range(run.first, run.n, |_| ());
            self.forget(run, Settlement::Requeue, cx.broker);
            cx.client.settle(queue, consumer, run.range(), Settlement::Requeue, cx.broker);
        }
        runs.iter().map(|run| u64::from(run.n)).sum()
    }

    /// Returns the deliveries and settlements of the `running` consumers, of the other holders of
    /// deliveries, and of recent `basic.get` calls.
    pub(super) fn survey<B>(
        &self,
        survey: Survey,
        running: impl Iterator<Item = Source>,
        cx: &SubscribeContext<'_, B>,
    ) -> BTreeMap<Source, HolderView> {
        let is_wanted = |(queue, _): &Source| survey.queue.is_none_or(|wanted| wanted == *queue);
        let gets = self.activity.sources().filter(|(_, consumer)| consumer.is_none());
        let known = running.chain(gets).filter(is_wanted);
        let mut all: BTreeMap<_, _> = known.map(|it| (it, HolderView::default())).collect();
        let mut oldest_tags = BTreeMap::new();
        // The queue waits for a delivery until its transaction commits.
        let staged = self.staged.iter().flatten().map(|(run, _)| run);
        for run in staged.chain(self.unacked.iter()).filter(|run| is_wanted(&source_of(run))) {
            let view = all.entry(source_of(run)).or_default();
            let oldest_tag = oldest_tags.entry(source_of(run)).or_insert(run.first);
            *oldest_tag = run.first.min(*oldest_tag);
            view.n_unacked += u64::from(run.n);
            let listed = (0..run.n.into()).take(survey.n_deliveries - view.deliveries.len());
            view.deliveries.extend(listed.map(|n: u64| HeldDelivery {
                tag: self.shown_tag(run.first + n),
                position: run.value.seq.plus(n),
                at: self.times.of(run.first + n),
            }));
        }
        all.retain(|source, view| {
            let (progress, acked_tag) =
                self.activity.progress(*source, cx.stats.totals.ack, cx.now);
            let oldest_tag = oldest_tags.get(source);
            view.oldest = oldest_tag.map(|tag| self.times.of(*tag));
            view.is_oldest_overtaken = oldest_tag.is_some_and(|tag| *tag < acked_tag);
            view.is_released = source.1.is_some_and(|id| self.is_suspended(id));
            view.progress = progress;
            let n_recent = progress.n_recently_acked + progress.n_recently_requeued;
            source.1.is_some() || view.n_unacked + n_recent > 0
        });
        all
    }

    /// Requeues all that the client holds, at its request.
    pub(super) fn recover<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        if let Some(visibility) = &mut self.visibility {
            visibility.on_client_settle(Tags::All, cx.now, cx.broker);
        }
        self.resume(cx.broker);
        self.requeue_all(Settlement::Requeue, cx);
    }

    /// Requeues all deliveries of a closing channel. None has failed if the node stops.
    pub(super) fn close<B: Broker>(&mut self, how: Settlement, cx: &mut SubscribeContext<'_, B>) {
        for (run, _) in self.staged.take().into_iter().flatten() {
            self.unacked.restore(run);
        }
        self.requeue_all(if cx.broker.is_shutting_down() { Settlement::Requeue } else { how }, cx);
    }

    /// Requeues the unacknowledged deliveries grouped by consumer, which is observable because a
    /// quorum queue redelivers in requeue order.
    // rabbitmq: seen with 4.3
    fn requeue_all<B: Broker>(&mut self, how: Settlement, cx: &mut SubscribeContext<'_, B>) {
        let mut runs = Vec::new();
        self.unacked.take_all(|run| runs.push(run));
        match how {
            Settlement::Requeue => sort_by_queue_and_tag(&mut runs, cx),
            // The channel is closing, so the consumer tags are no longer known.
            _ => runs.sort_by_key(|run| run.value.consumer),
        }
        for run in runs {
            self.send(&run, how, cx);
        }
    }

    pub(super) fn enable_transactions(&mut self) {
        self.staged.get_or_insert_default();
    }

    pub(super) fn uncommitted_queues(&self) -> impl Iterator<Item = QueueId> {
        self.staged.iter().flatten().map(|(run, _)| source_of(run).0)
    }

    /// Applies the staged settlements. Consecutive ones of the same kind go in delivery order.
    // rabbitmq: seen with 4.3 and 3.10
    pub(super) fn commit<B: Broker>(
        &mut self,
        cx: &mut SubscribeContext<'_, B>,
        mut free: impl FreeCredit,
    ) {
        if let Some(receipts) = &mut self.receipts {
            receipts.commit();
        }
        let mut settles = self.take_staged();
        for group in settles.chunk_by_mut(|(_, one), (_, next)| one == next) {
            group.sort_unstable_by_key(|(run, _)| run.first);
        }
        for (run, how) in settles {
            self.apply(&run, how, cx, &mut free);
        }
    }

    pub(super) fn rollback(&mut self, timer: &mut DeliveryDeadline) {
        for (run, _) in self.take_staged() {
            ack_timeout::watch(run.value.deadline, timer);
            self.unacked.restore(run);
        }
        if let Some(receipts) = &mut self.receipts {
            receipts.rollback();
        }
        if let Some(visibility) = &self.visibility {
            visibility.on_rollback(timer);
        }
    }

    fn take_staged(&mut self) -> Vec<(Run<Delivered>, Settlement)> {
        let Some(staged) = &mut self.staged else { unreachable!("transactions are not enabled") };
        std::mem::take(staged)
    }

    pub(super) fn enable_receipts<B: Broker>(&mut self, broker: &mut B) {
        self.receipts.get_or_insert_with(|| Box::new(Receipts::new(broker.random())));
    }

    #[inline]
    pub(super) fn receipts(&mut self) -> Option<&mut Receipts> {
        self.receipts.as_deref_mut()
    }

    /// Applies an annotation. Returns `false` if it names no unsettled delivery.
    pub(super) fn annotate<B: Broker>(
        &mut self,
        message: &Message<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<bool, ErrorReply> {
        let summary = Properties::new(message.properties).summary();
        let summary =
            summary.map_err(|error| ErrorReply::undecodable(error, message.properties))?;
        let headers = summary.headers.unwrap_or_default();
        let Some(receipts) = &mut self.receipts else { return Ok(false) };
        let receipt = headers.get(RECEIPT_HEADER).and_then(ValueView::as_str);
        let Some(tag) = receipt.and_then(|it| receipts.tag_of(it)) else { return Ok(false) };
        let Some(delivered) = self.unacked.get(tag) else { return Ok(false) };
        let headers = receipts::validate(headers, message, delivered.queue, cx)?;
        headers.update(receipts.annotation(tag, self.staged.is_some()));
        // A keep-alive cannot wait for the commit of the work that it covers.
        if let Some(ms) = headers.extend_ms {
            self.restart_timeout(tag, ms, cx.consumers.deadline(), cx.now);
            let run = Run { first: tag, n: 1, value: delivered };
            self.activity.note_kept_alive(&run, moment(&self.times, cx));
        }
        Ok(true)
    }

    pub(super) fn use_locks(&mut self, base: u64) {
        self.visibility.get_or_insert_default().use_locks(base);
    }

    pub(super) fn lock_base(&self) -> Option<u64> {
        self.visibility.as_ref()?.lock_base()
    }

    /// Forgets the unacknowledged deliveries without settling them, and returns their locks.
    pub(super) fn take_locks<B: Broker>(
        &mut self,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Vec<DetachedLock> {
        let Some(base) = self.lock_base() else { unreachable!("the deliveries are no locks") };
        let mut runs = Vec::new();
        let mut locks = Vec::new();
        self.unacked.take_all(|run| runs.push(run));
        for run in runs {
            let untimed_end = match run.value.deadline {
                0 => cx.now.plus(LOCK_DEFAULT_MS),
                deadline => ack_timeout::time_of(deadline),
            };
            for tag in run.first..run.first + u64::from(run.n) {
                let timeout = self.visibility.as_ref().and_then(|all| all.lock_of(tag));
                locks.push(DetachedLock {
                    number: base + tag,
                    position: run.value.seq.plus(tag - run.first),
                    until: timeout.map_or(untimed_end, |(until, _)| until),
                    outlasts_connection: timeout.is_some(),
                });
            }
            self.forget(&run, Settlement::Requeue, cx.broker);
        }
        locks
    }

    pub(super) fn is_locked(&self, tag: u64, now: Timestamp) -> bool {
        let lock = self.visibility.as_ref().and_then(|it| it.lock_of(tag));
        self.is_unacked(tag) && lock.is_none_or(|(until, _)| until > now)
    }

    /// Restarts the timeout of a delivery that is still locked, and returns its new end.
    pub(super) fn renew_lock<B: Broker>(
        &mut self,
        tag: u64,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Option<Timestamp> {
        let value = self.unacked.get(tag)?;
        if !self.is_locked(tag, cx.now) {
            return None;
        }
        let ms = match self.visibility.as_ref().and_then(|it| it.lock_of(tag)) {
            Some((_, ms)) => current_timeout_ms(&cx.broker.topology(), value.queue).unwrap_or(ms),
            None if value.timeout_ms > 0 => value.timeout_ms.into(),
            None => LOCK_DEFAULT_MS,
        };
        self.restart_timeout(tag, ms, cx.consumers.deadline(), cx.now);
        self.activity.note_kept_alive(&Run { first: tag, n: 1, value }, moment(&self.times, cx));
        Some(cx.now.plus(ms))
    }

    pub(super) fn postpone_visibility_timeout(&mut self, tag: u64, now: Timestamp) {
        if let Some(visibility) = &mut self.visibility {
            visibility.postpone(tag, now);
        }
    }

    /// Lets a delivery time out `ms` from now, if it has a timeout of either kind.
    fn restart_timeout(&mut self, tag: u64, ms: u64, timer: &mut DeliveryDeadline, now: Timestamp) {
        let visibility = self.visibility.as_mut();
        if visibility.is_some_and(|it| it.restart(tag, ms, timer, now)) {
            return;
        }
        if let Some(mut run) = self.unacked.take(tag) {
            ack_timeout::restart(&mut run.value, ms, timer, now);
            self.unacked.restore(run);
        }
    }

    /// Returns the deliveries that have exceeded their consumer timeout, and sets the timer for the
    /// others.
    pub(super) fn overdue(
        &self,
        timer: &mut DeliveryDeadline,
        now: Timestamp,
    ) -> Vec<Run<Delivered>> {
        ack_timeout::overdue(&self.unacked, timer, now)
    }

    /// Lets the consumer timeouts of the result of [`Self::overdue`] count from `since`.
    pub(super) fn restart_overdue(
        &mut self,
        since: Timestamp,
        timer: &mut DeliveryDeadline,
        now: Timestamp,
    ) {
        for mut run in self.overdue(timer, now) {
            let timeout_ms = run.value.timeout_ms.into();
            if since.plus(timeout_ms) > now {
                self.unacked.take_range(run.first, run.n, |_| ());
                ack_timeout::restart(&mut run.value, timeout_ms, timer, since);
                self.unacked.restore(run);
            }
        }
    }

    /// Requeues the result of [`Self::overdue`].
    pub(super) fn time_out<B: Broker>(
        &mut self,
        late: &[Run<Delivered>],
        cx: &mut SubscribeContext<'_, B>,
        mut free: impl FreeCredit,
    ) {
        if late.is_empty() {
            return;
        }
        for run in late {
            self.unacked.take_range(run.first, run.n, |_| ());
            self.apply(run, Settlement::Requeue, cx, &mut free);
        }
        self.timed_out.get_or_insert_default().record(late, &self.unacked);
    }

    /// Serves the consumer of the result of [`Self::overdue`] no further until its client settles
    /// one of those deliveries. Returns `false` for locks, whose loss the client is not told of.
    pub(super) fn suspend<B: Broker>(
        &mut self,
        late: &[Run<Delivered>],
        cx: &mut SubscribeContext<'_, B>,
    ) -> bool {
        let has_locks = self.visibility.as_ref().is_some_and(|visibility| visibility.are_locks());
        let (Some(first), Some(last), false) = (late.first(), late.last(), has_locks) else {
            return false;
        };
        let tags = first.first..=last.first + u64::from(last.n) - 1;
        self.released().record(source_of(first), tags, cx.consumers, cx.broker);
        true
    }

    pub(super) fn timed_out(&self) -> Option<&TimedOut> {
        self.timed_out.as_deref()
    }

    /// Records that a consumer timeout has cancelled a consumer.
    pub(super) fn note_cancelled(&mut self, consumer: ConsumerId) {
        self.timed_out.get_or_insert_default().note_cancelled(consumer);
    }

    /// Requeues the deliveries that have exceeded their visibility timeout.
    pub(super) fn expire<B: Broker>(
        &mut self,
        input: Input,
        cx: &mut SubscribeContext<'_, B>,
        mut free: impl FreeCredit,
    ) {
        let Some(visibility) = &mut self.visibility else { return };
        for run in visibility.take_late(&mut self.unacked, input, cx) {
            self.apply(&run, Settlement::RequeueFailed, cx, &mut free);
        }
    }
}

#[inline]
fn moment<'a, B>(times: &'a DeliveryTimes, cx: &'a SubscribeContext<'_, B>) -> Moment<'a> {
    Moment { times, consumers: cx.consumers, n_acks: cx.stats.totals.ack, now: cx.now }
}

#[cold]
fn unknown_tag(tag: u64) -> Box<ErrorReply> {
    Box::new(ErrorReply::unknown_delivery_tag(tag))
}

#[cold]
fn transaction_too_large() -> Box<ErrorReply> {
    Box::new(precondition_failed("transaction is too large"))
}

/// Sorts deliveries that are rejected or requeued together into RabbitMQ's order: by queue name,
/// then fetched messages first, then by consumer tag.
// rabbitmq: seen with 4.3 and 3.10
fn sort_by_queue_and_tag<B: Broker>(runs: &mut [Run<Delivered>], cx: &SubscribeContext<'_, B>) {
    let Some(first) = runs.first().map(source_of) else { return };
    if runs.iter().all(|run| source_of(run) == first) {
        return;
    }
    let topology = cx.broker.topology();
    runs.sort_by_cached_key(|run| {
        let queue = topology.queue_by_id(run.value.queue).map(|queue| queue.name.clone());
        let consumer = run.value.consumer.and_then(|id| cx.consumers.get(id));
        (queue, consumer.map(|consumer| consumer.tag.clone()), run.value.consumer)
    });
}
