//! The storage steps of the property test: batches, checkpoints, paging and crashes.

use super::{Harness, Mode, Step};
use crate::ids::{ConsumerId, Seq};
use crate::queue::Queue;
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::storage::ops::{OpIndex, Persistence, ReturnCounts};
use crate::queue::tests::disk::{Disk, contents, load_all};
use crate::queue::tests::model::{Message, Model, State};
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The message numbers that are live or done according to the written state.
#[derive(Debug, Default)]
pub(super) struct Written {
    live: BTreeSet<u64>,
    done: BTreeSet<u64>,
}

impl Harness {
    /// Whether a message survives a restart.
    pub(super) fn is_durable(&self, id: u64) -> bool {
        self.keep == Persistence::All || id.is_multiple_of(2)
    }

    fn durable_messages(&self) -> impl Iterator<Item = &Message> {
        let live = self.model.messages.iter().filter(|message| message.is_live());
        live.filter(|message| self.is_durable(message.id))
    }

    pub(super) fn answer_loads(&mut self) {
        if self.mode == Mode::Durable {
            // Loaded messages may have expired, so run expiry on both the queue and the model.
            let now = Timestamp(self.now);
            self.disk.answer_loads(&mut self.queue, now, &mut self.fx);
            self.queue.tick(now, &mut self.fx);
            self.disk.answer_loads(&mut self.queue, now, &mut self.fx);
            self.model.tick(self.now);
        }
    }

    /// Takes as if nothing were paged out, by serving loads and taking again.
    pub(super) fn take_with_loads(&mut self, id: u64, budget: Budget) -> (Vec<Delivery>, bool) {
        let (mut all, mut left) = (Vec::new(), budget);
        loop {
            let mut out = Vec::new();
            let now = Timestamp(self.now);
            let more = self.queue.take(ConsumerId(id), left, now, &mut out, &mut self.fx);
            for delivery in &out {
                let records = delivery.first..delivery.first + delivery.n;
                left.records -= delivery.n;
                let bytes = delivery.block.body_bytes(records);
                left.bytes = left.bytes.saturating_sub(bytes as u32);
            }
            all.append(&mut out);
            self.disk.answer_loads(&mut self.queue, now, &mut self.fx);
            let woken = self.fx.wake.iter().position(|(_, consumer)| consumer.0 == id);
            if let Some(at) = woken.filter(|_| !more) {
                self.fx.wake.remove(at);
                if left.records > 0 && left.bytes > 0 {
                    continue;
                }
                return (all, true);
            }
            return (all, more);
        }
    }

    pub(super) fn disk_step(&mut self, step: &Step) {
        match step {
            Step::Seal => self.seal(),
            Step::Checkpoint(ago) => {
                let last = self.queue.last_op().unwrap_or_default();
                self.disk.emitted(self.queue.log_mut().take_ops());
                let checkpoint = self.queue.checkpoint(OpIndex(last.0.saturating_sub(*ago)));
                self.disk.checkpoint(checkpoint);
            }
            Step::PageOut(bytes) => {
                self.queue.evict_delivered(*bytes);
                if let Some(checkpoint) = self.queue.page_out(*bytes).checkpoint {
                    self.disk.checkpoint(checkpoint);
                }
            }
            Step::Rewrite(surveys, bytes) => {
                (0..*surveys).for_each(|_| _ = self.queue.survey_disk());
                self.queue.load_sparse_chunks(&mut { *bytes }, &mut self.fx.loads);
                self.answer_loads();
                self.disk.emitted(self.queue.log_mut().take_ops());
                if let Some(checkpoint) = self.queue.rewrite_sparse_chunks(&mut { *bytes }) {
                    self.disk.checkpoint(checkpoint);
                }
            }
            Step::Crash { written } => self.crash(*written),
            _ => {}
        }
    }

    fn seal(&mut self) {
        self.disk.seal_for(&mut self.queue);
        self.on_disk.live = self.durable_messages().map(|message| message.id).collect();
        let done = self.model.messages.iter().filter(|message| !message.is_live());
        self.on_disk.done.extend(done.map(|message| message.id));
    }

    /// Checks that recovery would yield exactly the messages that must survive.
    pub(super) fn check_disk(&mut self) {
        let (_, ids) = self.recover_from(&self.disk);
        let now: BTreeSet<u64> = self.durable_messages().map(|message| message.id).collect();
        let back: BTreeSet<u64> = ids.iter().copied().collect();
        assert!(back.is_superset(&(&self.on_disk.live & &now)), "a written message was lost");
        assert!(back.is_disjoint(&self.on_disk.done), "a finished message was recovered");
        assert!(back.iter().all(|id| self.is_durable(*id)));
        let mut disk = self.disk.clone();
        disk.seal();
        let (queue, ids) = self.recover_from(&disk);
        let mut expected: Vec<_> = self.durable_messages().collect();
        expected.sort_by_key(|message| std::cmp::Reverse(message.level));
        assert_eq!(ids, expected.iter().map(|message| message.id).collect::<Vec<_>>());
        let positions: BTreeSet<_> = contents(&queue).iter().map(|(seq, ..)| *seq).collect();
        let counts = self.queue.delivery_counts().filter(|(seq, _)| positions.contains(seq));
        assert_eq!(queue.delivery_counts().collect::<Vec<_>>(), counts.collect::<Vec<_>>());
        assert!(queue.reasons().eq(self.queue.reasons().filter(|(at, _)| positions.contains(at))));
    }

    /// Recovers and fully loads a queue from `disk`, and returns it with its message numbers.
    fn recover_from(&self, disk: &Disk) -> (Queue, Vec<u64>) {
        let (mut fx, now) = (Effects::default(), Timestamp(0));
        let mut queue = disk.recover(QueueSettings::default(), self.keep, now, &mut fx);
        let before = queue.counts();
        load_all(&mut queue, disk, now, &mut fx);
        let found = contents(&queue);
        assert!(queue.log().emitted_ops().is_empty());
        assert!(before.ready + before.delayed == found.len() as u64);
        for (_, id, expires) in &found {
            let message = self.model.messages.iter().find(|message| message.id == *id);
            if let Some(message) = message.filter(|message| message.is_live()) {
                assert_eq!(expires.map(|at| at.0), message.expires);
            }
        }
        let live = |id: &u64| self.model.messages.iter().find(|message| message.id == *id);
        let ids: Vec<u64> = found.iter().map(|(_, id, _)| *id).collect();
        let bytes: u64 = ids.iter().filter_map(live).map(|message| message.bytes).sum();
        assert_eq!(queue.counts().ready_bytes + queue.counts().delayed_bytes, bytes);
        (queue, ids)
    }

    fn crash(&mut self, written: bool) {
        self.disk.emitted(self.queue.log_mut().take_ops());
        if written {
            self.seal();
        } else {
            self.disk.crash();
        }
        let (follower, ids) = self.recover_from(&self.disk);
        self.follower = follower;
        let has_groups = self.model.groups.is_some();
        self.reset_model_to(&ids);
        self.fx.clear();
        let settings = self.model.settings.clone();
        self.queue = self.disk.recover(settings, self.keep, Timestamp(self.now), &mut self.fx);
        self.model.drop_excess();
        self.model.expire(self.now);
        self.answer_loads();
        if has_groups {
            self.start_groups();
        }
    }

    /// Resets the model to a restart that recovered these messages.
    fn reset_model_to(&mut self, ids: &[u64]) {
        let before = std::mem::take(&mut self.model);
        let limit = before.credit_limit;
        self.model = Model::new(before.settings, limit);
        let back = before.messages.into_iter().filter(|message| ids.contains(&message.id));
        self.model.messages = back
            .map(|message| {
                let returns = self.follower_returns(message.id);
                let position = self.follower_position(message.id);
                let due = self.follower.delayed().find(|(at, ..)| Some(*at) == position);
                let reason = self.follower.reasons().find(|(at, _)| Some(*at) == position);
                let reason = reason.filter(|(_, reason)| !reason.is_empty());
                Message {
                    redelivered: true,
                    failed: returns.failed > 0,
                    returns,
                    op: 0,
                    is_settling: false,
                    reason: reason.map(|(_, reason)| reason.summary().to_owned()),
                    requeue_at: None,
                    state: due.map_or(State::Ready, |(_, due, _)| State::Delayed(due.0)),
                    ..message
                }
            })
            .collect();
        self.n_recovered = ids.len() as u64;
        self.credit = Arc::new(ChannelCredit::new(limit));
        self.awake.clear();
        self.taken.clear();
        self.held.clear();
        (self.unconfirmed, self.n_deaths, self.n_refused) = (0, 0, 0);
        self.on_disk.live = ids.iter().copied().collect();
        assert_eq!(self.mode, Mode::Durable);
    }

    fn follower_position(&self, id: u64) -> Option<Seq> {
        contents(&self.follower).into_iter().find(|(_, number, _)| *number == id).map(|it| it.0)
    }

    fn follower_returns(&self, id: u64) -> ReturnCounts {
        let position = self.follower_position(id);
        let mut own = self.follower.delivery_counts().filter(|(at, _)| Some(*at) == position);
        own.next().map(|(_, returns)| returns).unwrap_or_default()
    }
}
