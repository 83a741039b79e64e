//! The reference model of a queue: a list of all messages ever published, scanned from the front
//! for every step and one message at a time.

use crate::dead_letter::DeathReason;
use crate::ids::ConsumerId;
use crate::queue::Settlement;
use crate::queue::delivery::consumers::{ASSIGN_WINDOW_BYTES, ASSIGN_WINDOW_RECORDS};
use crate::queue::storage::ops::ReturnCounts;
use crate::settings::{Overflow, QueueSettings};
use std::cmp::Reverse;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Ready,
    Assigned(u64),
    /// Taken by this consumer, or by `basic.get` (0).
    Taken(u64),
    /// Requeued with a delay that ends at this time.
    Delayed(u64),
    /// Being copied to another queue.
    Held,
    Acked,
    Expired,
    Dropped,
    Rejected,
    OverLimit,
    Purged,
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    /// Unique over the whole test; the first 8 bytes of the body.
    pub(super) id: u64,
    pub(super) level: u8,
    pub(super) bytes: u64,
    pub(super) expires: Option<u64>,
    pub(super) redelivered: bool,
    pub(super) failed: bool,
    pub(super) returns: ReturnCounts,
    /// The reason for its dead letter, from an annotation.
    pub(super) reason: Option<String>,
    /// The due time of its next requeue, from an annotation.
    pub(super) requeue_at: Option<u64>,
    /// The op that published it.
    pub(super) op: u64,
    pub(super) state: State,
    pub(super) group: Option<u8>,
    /// Whether it has left while it blocked its group, and that is not durable yet.
    pub(super) is_settling: bool,
}

impl Message {
    fn is_delayed(&self) -> bool {
        matches!(self.state, State::Delayed(_))
    }

    /// Whether it is ready or delayed.
    pub(super) fn is_waiting(&self) -> bool {
        self.state == State::Ready || self.is_delayed()
    }

    pub(super) fn is_live(&self) -> bool {
        matches!(
            self.state,
            State::Ready | State::Assigned(_) | State::Taken(_) | State::Delayed(_) | State::Held
        )
    }
}

/// The state of a queue with message groups.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ModelGroups {
    /// Whether removals have to become durable.
    pub(super) has_log: bool,
    /// Whether the queue has looked for a message to deliver.
    pub(super) has_started: bool,
    /// Whether it waits for removals from before that.
    pub(super) is_paused: bool,
    /// The number of messages whose removal is durable.
    pub(super) n_durably_gone: usize,
}

#[derive(Clone, Debug)]
pub(super) struct ModelConsumer {
    pub(super) id: u64,
    pub(super) no_ack: bool,
    pub(super) prefetch: u16,
    pub(super) priority: i32,
    pub(super) shares_credit: bool,
    pub(super) gone: bool,
    /// `Some` while it is late: the probes that have timed out.
    pub(super) lost_probes: Option<u32>,
    /// The ids of its assigned messages, in order.
    pub(super) assigned: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) settings: QueueSettings,
    pub(super) messages: Vec<Message>,
    pub(super) consumers: Vec<ModelConsumer>,
    /// Consumers in turn, longest waiting first.
    ring: Vec<u64>,
    active: Option<u64>,
    /// The resting consumers: the end of each rest, and the consumer.
    rests: Vec<(u64, u64)>,
    pub(super) credit_limit: u32,
    pub(super) may_deliver: bool,
    pub(super) visible_op: u64,
    /// Whether the first consumer is waiting for hidden messages to become visible.
    pub(super) waits: bool,
    /// Dead-lettered or dropped messages, in order: id, reason, and whether a delivery failed.
    pub(super) deaths: Vec<(u64, DeathReason, bool)>,
    pub(super) groups: Option<ModelGroups>,
}

impl Model {
    pub(super) fn new(settings: QueueSettings, credit_limit: u32) -> Self {
        Self {
            settings,
            credit_limit,
            may_deliver: true,
            visible_op: u64::MAX,
            waits: false,
            ..Self::default()
        }
    }

    pub(super) fn message(&mut self, id: u64) -> &mut Message {
        self.messages.iter_mut().find(|message| message.id == id).unwrap()
    }

    pub(super) fn sum(&self, state: impl Fn(State) -> bool) -> (u64, u64) {
        let those = self.messages.iter().filter(|message| state(message.state));
        those.fold((0, 0), |(n, bytes), message| (n + 1, bytes + message.bytes))
    }

    fn consumer(&self, id: u64) -> Option<&ModelConsumer> {
        self.consumers.iter().find(|consumer| consumer.id == id && !consumer.gone)
    }

    pub(super) fn is_no_ack(&self, id: u64) -> bool {
        self.consumers.iter().any(|consumer| consumer.id == id && consumer.no_ack)
    }

    fn outstanding(&self, id: u64) -> u64 {
        self.sum(|state| matches!(state, State::Taken(by) | State::Assigned(by) if by == id)).0
    }

    fn credit_used(&self) -> u64 {
        let sharing =
            |id: u64| self.consumers.iter().any(|c| c.id == id && c.shares_credit && !c.no_ack);
        self.sum(|state| matches!(state, State::Taken(by) | State::Assigned(by) if sharing(by))).0
    }

    fn has_room(&self, consumer: &ModelConsumer) -> bool {
        let (n, bytes) = self.sum(|state| state == State::Assigned(consumer.id));
        let window = n < u64::from(ASSIGN_WINDOW_RECORDS) && bytes < ASSIGN_WINDOW_BYTES;
        if consumer.lost_probes.is_some() {
            let has_room = self.outstanding(consumer.id) < consumer.late_window();
            return window && has_room && !self.is_cut_off(consumer);
        }
        let unlimited = consumer.no_ack || consumer.prefetch == 0;
        window && (unlimited || self.outstanding(consumer.id) < u64::from(consumer.prefetch))
    }

    fn prefetch(&self, consumer: &ModelConsumer) -> u32 {
        let shared = if consumer.shares_credit { self.credit_limit } else { 0 };
        if consumer.prefetch > 0 { consumer.prefetch.into() } else { shared }
    }

    fn is_cut_off(&self, consumer: &ModelConsumer) -> bool {
        let n_max = self.prefetch(consumer).max(crate::limits::LATE_PROBES_MIN);
        consumer.lost_probes.is_some_and(|n| n >= n_max)
    }

    fn admit(&mut self, id: u64) {
        let Some(consumer) = self.consumer(id) else { return };
        let active = !self.settings.single_active_consumer || self.active == Some(id);
        if active && !self.is_resting(id) && self.has_room(consumer) && !self.ring.contains(&id) {
            self.ring.push(id);
        }
    }

    /// Returns the index of the head of a level.
    fn head_of(&self, level: u8) -> Option<usize> {
        self.messages.iter().position(|m| m.level == level && m.state == State::Ready)
    }

    fn visible_head(&self) -> Option<usize> {
        (0..=u8::MAX)
            .rev()
            .filter_map(|level| self.head_of(level))
            .find(|at| self.messages[*at].op <= self.visible_op)
    }

    pub(super) fn n_gone(&self) -> usize {
        self.messages.iter().filter(|message| !message.is_live()).count()
    }

    /// Returns the index of the first visible message whose group is free.
    fn head_of_groups(&mut self) -> Option<usize> {
        let n_gone = self.n_gone();
        let groups = self.groups.as_mut()?;
        if !std::mem::replace(&mut groups.has_started, true) {
            groups.is_paused = groups.has_log && n_gone > groups.n_durably_gone;
        }
        let ModelGroups { has_log, is_paused, .. } = *groups;
        let is_out = |m: &Message| {
            if m.is_live() { m.state != State::Ready } else { has_log && m.is_settling }
        };
        let is_free = |group| !self.messages.iter().any(|m| m.group == Some(group) && is_out(m));
        let may_go = |m: &Message| {
            !is_paused
                && m.state == State::Ready
                && m.op <= self.visible_op
                && m.group.is_none_or(is_free)
        };
        let free = self.messages.iter().enumerate().filter(|(_, message)| may_go(message));
        free.min_by_key(|(at, message)| (Reverse(message.level), *at)).map(|(at, _)| at)
    }

    /// Makes all removals so far durable.
    pub(super) fn mark_durable(&mut self, now: u64) {
        let n_gone = self.n_gone();
        let Some(groups) = &mut self.groups else { return };
        (groups.is_paused, groups.n_durably_gone) = (false, n_gone);
        self.messages.iter_mut().for_each(|message| message.is_settling = false);
        if groups.has_started {
            self.assign(now);
        }
    }

    fn live_head(&mut self, expired_by: u64) -> Option<usize> {
        loop {
            let at =
                if self.groups.is_some() { self.head_of_groups()? } else { self.visible_head()? };
            if self.messages[at].expires.is_none_or(|expires| expires > expired_by) {
                return Some(at);
            }
            self.die(at, State::Expired, DeathReason::Expired);
        }
    }

    fn die(&mut self, at: usize, state: State, reason: DeathReason) {
        self.messages[at].state = state;
        self.deaths.push((self.messages[at].id, reason, self.messages[at].failed));
    }

    pub(super) fn assign(&mut self, expired_by: u64) {
        if !self.may_deliver || self.waits || self.head_exists().is_none() {
            return;
        }
        while !self.ring.is_empty() {
            let Some(at) = self.live_head(expired_by) else { return };
            let priority = |id: &u64| self.consumer(*id).unwrap().priority;
            let best = self.ring.iter().map(priority).max().unwrap();
            let turn = self.ring.iter().position(|id| priority(id) == best).unwrap();
            let id = self.ring.remove(turn);
            let consumer = self.consumer(id).unwrap().clone();
            if !self.has_room(&consumer) {
                continue;
            }
            let limited = consumer.shares_credit && self.credit_limit > 0;
            if limited && self.credit_used() >= u64::from(self.credit_limit) {
                continue;
            }
            self.messages[at].state = State::Assigned(id);
            let message = self.messages[at].id;
            self.consumers.iter_mut().find(|c| c.id == id).unwrap().assigned.push(message);
            self.ring.push(id);
        }
    }

    fn head_exists(&self) -> Option<usize> {
        self.messages.iter().position(|m| m.state == State::Ready)
    }

    /// Publishes a batch, and returns for each message whether it was accepted.
    pub(super) fn publish(&mut self, batch: Vec<Message>, now: u64) -> Vec<bool> {
        let rejecting = self.settings.overflow != Overflow::DropHead;
        let waits = |id: &u64| self.has_room(self.consumer(*id).unwrap());
        let one_by_one = self.settings.max_priority.is_some()
            && batch.len() <= 32
            && self.head_exists().is_none()
            && self.ring.iter().any(waits);
        let mut taken = Vec::new();
        let n_before = self.messages.len();
        let mut batch = batch.into_iter().peekable();
        while batch.peek().is_some() {
            let (before, claimed_hidden) = (taken.len(), self.claimed_hidden());
            while let Some(message) =
                batch.next_if(|message| !rejecting || self.fits(message, claimed_hidden))
            {
                self.messages.push(message);
                taken.push(true);
                if one_by_one {
                    break;
                }
            }
            if taken.len() > before {
                self.assign(now - 1);
            } else if let Some(refused) = batch.next() {
                taken.push(false);
                if self.settings.overflow == Overflow::RejectPublishDlx {
                    self.deaths.push((refused.id, DeathReason::MaxLength, false));
                }
            }
        }
        if self.drops_undelivered() {
            for at in n_before..self.messages.len() {
                if self.messages[at].state == State::Ready {
                    self.die(at, State::Expired, DeathReason::Expired);
                }
            }
        }
        self.drop_excess();
        self.expire(now);
        taken
    }

    /// With a TTL of 0 and no dead-lettering, a message is dropped unless it is delivered at once,
    /// even if it is not at the head.
    fn drops_undelivered(&self) -> bool {
        self.settings.message_ttl == Some(0)
            && self.settings.dead_letter.is_none()
            && self.may_deliver
            && self.visible_op == u64::MAX
    }

    /// Returns the count and bytes of hidden messages that consumers will get once they are
    /// visible.
    fn claimed_hidden(&self) -> (u64, u64) {
        let (n, bytes) = self.sum(|state| state == State::Ready);
        let hidden = self.messages.iter().filter(|m| m.op > self.visible_op).count() as u64;
        let rejects_groups = self.groups.is_some() && self.settings.overflow != Overflow::DropHead;
        if n == 0 || !self.may_deliver || rejects_groups {
            return (0, 0);
        }
        let each = bytes.div_ceil(n).max(1);
        let room = |consumer: &ModelConsumer| {
            let (n, bytes) = self.sum(|state| state == State::Assigned(consumer.id));
            let window = (ASSIGN_WINDOW_BYTES - bytes)
                .div_ceil(each)
                .min(u64::from(ASSIGN_WINDOW_RECORDS) - n);
            let unlimited = consumer.no_ack || consumer.prefetch == 0;
            if consumer.lost_probes.is_some() {
                window.min(consumer.late_window() - self.outstanding(consumer.id))
            } else if unlimited {
                window
            } else {
                window.min(u64::from(consumer.prefetch) - self.outstanding(consumer.id))
            }
        };
        let waiting =
            self.ring.iter().filter_map(|id| self.consumer(*id)).filter(|it| self.has_room(it));
        let room: u64 =
            waiting.filter(|it| !it.shares_credit || self.credit_limit == 0).map(room).sum();
        let n = n.min(room).min(hidden);
        (n, bytes.min(n * each))
    }

    fn delayed(&self) -> (u64, u64) {
        self.sum(|state| matches!(state, State::Delayed(_)))
    }

    /// Returns the count and bytes of the ready messages that the length limits apply to.
    fn length(&self, claimed_hidden: (u64, u64)) -> (u64, u64) {
        let (n, bytes) = self.sum(|state| state == State::Ready);
        (n.saturating_sub(claimed_hidden.0), bytes.saturating_sub(claimed_hidden.1))
    }

    fn fits(&self, message: &Message, claimed_hidden: (u64, u64)) -> bool {
        let (n, bytes) = self.length(claimed_hidden);
        let (n, bytes) = (n + self.delayed().0, bytes + self.delayed().1);
        self.settings.max_length.is_none_or(|max| n < max)
            && self.settings.max_length_bytes.is_none_or(|max| bytes + message.bytes <= max)
    }

    pub(super) fn drop_excess(&mut self) {
        if self.settings.overflow != Overflow::DropHead {
            return;
        }
        let claimed_hidden = self.claimed_hidden();
        let (max_n, max_bytes) = (self.settings.max_length, self.settings.max_length_bytes);
        loop {
            let (n, bytes) = self.length(claimed_hidden);
            let over = max_n.is_some_and(|max| n > max) || max_bytes.is_some_and(|max| bytes > max);
            let head = (0..=u8::MAX).rev().find_map(|level| self.head_of(level));
            match head {
                Some(at) if over => self.die(at, State::Dropped, DeathReason::MaxLength),
                _ => return,
            }
        }
    }

    pub(super) fn expire(&mut self, now: u64) {
        if !self.may_deliver {
            return;
        }
        while let Some(at) = self.visible_head()
            && self.messages[at].expires.is_some_and(|expires| expires <= now)
        {
            self.die(at, State::Expired, DeathReason::Expired);
        }
    }

    pub(super) fn consume(&mut self, consumer: ModelConsumer, now: u64) {
        let id = consumer.id;
        self.waits |= self.settings.max_priority.is_some()
            && self.consumers.iter().all(|it| it.gone)
            && self.messages.iter().any(|m| m.op > self.visible_op);
        self.consumers.push(consumer);
        if self.active.is_none() {
            self.active = Some(id);
        }
        self.admit(id);
        self.assign(now);
    }

    pub(super) fn cancel(&mut self, id: u64, now: u64) {
        let Some(consumer) = self.consumers.iter_mut().find(|c| c.id == id && !c.gone) else {
            return;
        };
        consumer.gone = true;
        self.rests.retain(|(_, resting)| *resting != id);
        self.unassign(id);
        if self.settings.single_active_consumer && self.active == Some(id) {
            let mut left: Vec<_> = self.consumers.iter().filter(|c| !c.gone).collect();
            left.sort_by_key(|consumer| -consumer.priority);
            self.active = left.first().map(|consumer| consumer.id);
            if let Some(active) = self.active {
                self.admit(active);
            }
        }
        self.review_rests(now);
        self.assign(now);
        self.drop_excess();
        self.expire(now);
    }

    /// Takes a consumer out of turn, and makes its assigned messages ready.
    fn unassign(&mut self, id: u64) {
        let consumer = self.consumers.iter_mut().find(|c| c.id == id).unwrap();
        let assigned = std::mem::take(&mut consumer.assigned);
        self.ring.retain(|turn| *turn != id);
        for at in (0..self.messages.len()).rev() {
            if !assigned.contains(&self.messages[at].id) {
                continue;
            }
            let level = self.messages[at].level;
            let had = |m: &Message| m.level == level && (m.state != State::Ready || m.redelivered);
            let overtaken = self.messages[at + 1..].iter().any(had);
            self.messages[at].state = State::Ready;
            self.messages[at].redelivered |= overtaken;
        }
    }

    pub(super) fn rest(&mut self, id: u64, ms: u64, now: u64) {
        let Some(consumer) = self.consumer(id) else { return };
        let is_probe = self.sum(|state| state == State::Taken(id)).0 == 2;
        let is_late = ms > 0 && !consumer.no_ack && self.prefetch(consumer) > 0;
        let lost_probes = consumer.lost_probes.map_or(0, |n| n + u32::from(is_probe));
        let consumer = self.consumers.iter_mut().find(|c| c.id == id).unwrap();
        consumer.lost_probes = is_late.then_some(lost_probes);
        if self.consumer(id).is_some_and(|it| !self.has_room(it)) {
            self.ring.retain(|turn| *turn != id);
        }
        let ms = if self.settings.single_active_consumer { 0 } else { ms };
        self.rests.retain(|(_, resting)| *resting != id);
        if ms > 0 && !self.is_any_served_but(id) {
            self.end_rests(u64::MAX);
        }
        if ms > 0 && self.is_any_served_but(id) {
            self.rests.push((now + ms, id));
            self.unassign(id);
        }
        self.admit(id);
        self.assign(now);
    }

    fn is_resting(&self, id: u64) -> bool {
        self.rests.iter().any(|(_, resting)| *resting == id)
    }

    fn is_any_served_but(&self, id: u64) -> bool {
        self.consumers
            .iter()
            .any(|c| !c.gone && c.id != id && !self.is_resting(c.id) && !self.is_cut_off(c))
    }

    fn review_rests(&mut self, now: u64) {
        if !self.rests.is_empty() {
            self.end_rests(if self.is_any_served_but(0) { now } else { u64::MAX });
            self.assign(now);
        }
    }

    fn end_rests(&mut self, until: u64) {
        self.rests.sort_unstable();
        let ended: Vec<_> = self.rests.extract_if(.., |(end, _)| *end <= until).collect();
        ended.into_iter().for_each(|(_, id)| self.admit(id));
    }

    /// Makes the delayed messages ready that are due.
    pub(super) fn release_due(&mut self, now: u64) {
        let may_deliver = self.may_deliver;
        let is_due = |state| may_deliver && matches!(state, State::Delayed(at) if at <= now);
        if self.sum(is_due).0 == 0 {
            return;
        }
        for message in self.messages.iter_mut().filter(|message| is_due(message.state)) {
            message.state = State::Ready;
        }
        self.drop_excess();
        self.expire(now);
        self.assign(now);
    }

    pub(super) fn tick(&mut self, now: u64) {
        self.release_due(now);
        self.review_rests(now);
        self.expire(now);
    }

    pub(super) fn credit_changed(&mut self, id: u64, now: u64) {
        if self.consumer(id).is_some() {
            self.admit(id);
            self.assign(now);
        }
    }

    /// Returns the taken messages with their redelivered flags, and whether more remain.
    pub(super) fn take(
        &mut self,
        id: u64,
        records: u32,
        bytes: u32,
        now: u64,
    ) -> (Vec<(u64, bool)>, bool) {
        let mut out = Vec::new();
        if self.consumer(id).is_none() {
            return (out, false);
        }
        let (mut records, mut bytes) = (u64::from(records), u64::from(bytes));
        loop {
            while records > 0 && bytes > 0 {
                let no_ack = self.is_no_ack(id);
                let consumer = self.consumers.iter_mut().find(|c| c.id == id).unwrap();
                if consumer.assigned.is_empty() {
                    break;
                }
                let message = consumer.assigned.remove(0);
                let message = self.message(message);
                message.state = if no_ack { State::Acked } else { State::Taken(id) };
                message.is_settling = no_ack;
                out.push((message.id, message.redelivered));
                records -= 1;
                bytes = bytes.saturating_sub(message.bytes);
            }
            self.admit(id);
            self.assign(now);
            let more = !self.consumer(id).unwrap().assigned.is_empty();
            if !more || records == 0 || bytes == 0 {
                return (out, more);
            }
        }
    }

    pub(super) fn get(&mut self, now: u64) -> Option<(u64, bool)> {
        if !self.may_deliver {
            return None;
        }
        let got = self.live_head(now);
        if let Some(at) = got {
            self.messages[at].state = State::Taken(0);
        }
        self.expire(now);
        got.map(|at| (self.messages[at].id, self.messages[at].redelivered))
    }

    /// Applies the settlements. Consumers regain credit in this order.
    pub(super) fn settle(&mut self, settles: &[(u64, Vec<u64>, Settlement)], now: u64) {
        let mut given_back = false;
        for (by, ids, how) in settles {
            for id in ids {
                self.settle_one(*id, *how, now);
                let message = self.message(*id);
                message.is_settling = !message.is_live();
            }
            given_back |= matches!(how, Settlement::Requeue | Settlement::RequeueFailed);
            self.admit(*by);
        }
        if given_back {
            self.drop_excess();
            self.expire(now);
        }
        self.assign(now);
    }

    fn settle_one(&mut self, id: u64, how: Settlement, now: u64) {
        let dead_letters = self.settings.dead_letter.is_some();
        let counts = self.settings.counts_deliveries;
        let limit = self.settings.delivery_limit;
        let at = self.messages.iter().position(|message| message.id == id).unwrap();
        let message = &mut self.messages[at];
        let failed = matches!(how, Settlement::RequeueFailed | Settlement::RejectFailed);
        message.failed |= failed && dead_letters;
        match how {
            Settlement::Ack => message.state = State::Acked,
            Settlement::Requeue | Settlement::RequeueFailed => {
                message.returns.all += u32::from(counts);
                message.returns.failed += u32::from(counts && failed);
                if counts && failed && limit.is_some_and(|limit| message.returns.failed > limit) {
                    self.die(at, State::OverLimit, DeathReason::DeliveryLimit);
                } else {
                    let due = message.requeue_at.take().filter(|at| *at > now);
                    let due = due.map(|due| due.min(message.expires.unwrap_or(due)));
                    message.state = due.map_or(State::Ready, State::Delayed);
                    message.redelivered = true;
                }
            }
            Settlement::Reject | Settlement::RejectFailed => {
                self.die(at, State::Rejected, DeathReason::Rejected);
            }
        }
    }

    /// Holds, releases or removes chosen messages.
    pub(super) fn set_chosen(&mut self, ids: &[u64], state: State, now: u64) {
        if ids.is_empty() {
            return;
        }
        for id in ids {
            let message = self.message(*id);
            let is_settling = state == State::Acked || message.is_delayed();
            (message.state, message.is_settling) = (state, is_settling);
        }
        if let Some(groups) = self.groups.as_mut().filter(|_| state == State::Acked) {
            groups.is_paused |= groups.has_started && groups.has_log;
        }
        if state == State::Ready {
            self.drop_excess();
        }
        self.expire(now);
        self.assign(now);
    }

    pub(super) fn purge(&mut self) -> u64 {
        let mut n = 0;
        for message in self.messages.iter_mut().filter(|m| m.is_waiting()) {
            (message.state, message.is_settling) = (State::Purged, message.is_delayed());
            n += 1;
        }
        n
    }

    /// Returns the ids of a consumer's assigned messages.
    pub(super) fn assigned(&self, id: ConsumerId) -> Vec<u64> {
        self.consumer(id.0).map(|consumer| consumer.assigned.clone()).unwrap_or_default()
    }
}

impl ModelConsumer {
    fn late_window(&self) -> u64 {
        if self.prefetch == 1 { 1 } else { 2 }
    }
}
