//! One consumer of a queue: its prefetch window, its credit and its assigned messages. Hot path.

use super::pace::Pace;
use super::{ASSIGN_WINDOW_BYTES, ASSIGN_WINDOW_RECORDS, ConsumerSpec};
use crate::ids::{Seq, SeqRange};
use crate::limits::{LATE_PROBES_MIN, LATE_WINDOW};
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::delivery::grant::Grant;
use crate::queue::delivery::reader::Reader;
use crate::queue::effects::Effects;
use crate::view::{ConsumerFlow, ConsumerState};
use std::collections::VecDeque;
use std::sync::Arc;

/// The smallest prefetch that is delivered in two halves; see [`Consumer::burst`].
const BURST_PREFETCH_MIN: u32 = 256;

/// The runs for which a consumer keeps room once it has taken all. Beside other consumers each
/// message is a run, and no budget counts that room.
const RUNS_KEPT: usize = 256;

/// A run of `n` messages starting at `first` that is assigned to a consumer and not yet taken.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Assigned {
    pub(in crate::queue) first: Seq,
    pub(in crate::queue) n: u32,
    /// The turn in which the first message was assigned.
    pub(in crate::queue) turn: u64,
}

#[derive(Debug)]
pub(in crate::queue) struct Consumer {
    pub(in crate::queue) spec: ConsumerSpec,
    pub(in crate::queue) assigned: VecDeque<Assigned>,
    pub(super) assigned_n: u32,
    assigned_bytes: u64,
    /// The most messages that may be assigned: [`ASSIGN_WINDOW_RECORDS`], or its credit if less.
    window: u32,
    /// `Some` in credit mode.
    grant: Option<Box<Grant>>,
    /// The number of the latest turn in which it got a message, or of the last turn before it
    /// joined.
    pub(super) turn: u64,
    /// Messages taken and not yet settled.
    pub(super) unacked: u32,
    /// `Some` while it is [late](super::resting): the probes that have timed out since.
    pub(in crate::queue::delivery) lost_probes: Option<u32>,
    /// Whether it is in the ring for its priority.
    pub(super) in_ring: bool,
    /// The keys of its neighbours in the ring, while it is in one.
    pub(super) previous: u32,
    pub(super) next: u32,
    /// Whether its connection has been notified that there are messages to take.
    pub(super) awake: bool,
    pub(super) pace: Pace,
    /// A cancelled consumer is kept until its messages are settled, to return the channel's credit.
    pub(super) cancelled: bool,
    /// Its node is unreachable, so it is not served.
    pub(super) suspended: bool,
    /// Whether it has taken a message, from this leader or an earlier one.
    pub(in crate::queue::delivery) was_served: bool,
    /// Its rank by subscription time.
    pub(super) order: u64,
    /// Its read position in a stream. Stream consumers are never assigned messages.
    pub(in crate::queue) reader: Reader,
}

impl Consumer {
    pub(super) fn new(spec: ConsumerSpec, order: u64, reader: Reader) -> Self {
        let grant = Grant::of(&spec);
        Self {
            window: grant.as_deref().map_or(ASSIGN_WINDOW_RECORDS, Grant::window),
            grant,
            spec,
            assigned: VecDeque::new(),
            assigned_n: 0,
            assigned_bytes: 0,
            turn: 0,
            unacked: 0,
            lost_probes: None,
            in_ring: false,
            previous: 0,
            next: 0,
            awake: false,
            pace: Pace::Taking,
            cancelled: false,
            suspended: false,
            was_served: false,
            order,
            reader,
        }
    }

    /// Returns the public view. `active` is whether the consumer may receive messages.
    pub(in crate::queue) fn view(&self, active: bool) -> ConsumerView<'_> {
        ConsumerView { spec: &self.spec, active, unacked: self.unacked() }
    }

    /// Returns the state that decides whether it gets messages, for diagnosis.
    pub(in crate::queue) fn flow(&self, active: bool) -> ConsumerFlow {
        let unacked = self.unacked();
        let prefetch = u32::from(self.spec.prefetch);
        let state = match &self.spec.channel_credit {
            _ if !active => ConsumerState::Waiting,
            _ if self.suspended => ConsumerState::Suspended,
            _ if self.grant.is_some() && self.window == 0 => ConsumerState::NO_CREDIT,
            _ if !self.spec.no_ack && prefetch > 0 && unacked >= prefetch => {
                ConsumerState::PrefetchFull(prefetch)
            }
            Some(credit) if credit.limit() > 0 && credit.used() >= credit.limit() => {
                ConsumerState::ChannelPrefetchFull(credit.limit())
            }
            _ => ConsumerState::Open,
        };
        ConsumerFlow { tag: Arc::clone(&self.spec.tag), unacked, state }
    }

    pub(in crate::queue) fn grant(&self) -> Option<&Grant> {
        self.grant.as_deref()
    }

    /// Changes the credit of a consumer in credit mode.
    #[inline]
    pub(in crate::queue) fn change_grant<R>(
        &mut self,
        to: impl FnOnce(&mut Grant) -> R,
    ) -> Option<R> {
        let grant = self.grant.as_deref_mut()?;
        let result = to(grant);
        self.window = grant.window();
        Some(result)
    }

    /// Whether the next deliverable message could be assigned to it.
    pub(in crate::queue) fn is_in_turn(&self) -> bool {
        self.in_ring && self.room() > 0
    }

    pub(in crate::queue) fn is_suspended(&self) -> bool {
        self.suspended
    }

    /// Returns how many more messages may be assigned, ignoring the channel's shared credit.
    pub(in crate::queue) fn room(&self) -> u32 {
        if self.assigned_bytes >= ASSIGN_WINDOW_BYTES || self.is_stalled() {
            return 0;
        }
        let window = self.window.saturating_sub(self.assigned_n);
        let out = self.assigned_n + self.unacked;
        if self.lost_probes.is_some() {
            let probes = if self.is_cut_off() { 0 } else { self.late_window() };
            return window.min(probes.saturating_sub(out));
        }
        if self.spec.no_ack || self.spec.prefetch == 0 {
            return window;
        }
        window.min(u32::from(self.spec.prefetch).saturating_sub(out))
    }

    /// Returns its own prefetch limit, or else that of its channel; 0 means none.
    fn prefetch(&self) -> u32 {
        match self.spec.prefetch {
            0 => self.spec.channel_credit.as_ref().map_or(0, |credit| credit.limit()),
            own => own.into(),
        }
    }

    fn late_window(&self) -> u32 {
        if self.spec.prefetch == 1 { 1 } else { LATE_WINDOW }
    }

    /// Whether it is late and has used up its probes.
    pub(in crate::queue::delivery) fn is_cut_off(&self) -> bool {
        self.lost_probes.is_some_and(|n| n >= self.prefetch().max(LATE_PROBES_MIN))
    }

    /// Records that deliveries have timed out. The queue has yet to take them back.
    pub(in crate::queue::delivery) fn note_timeout(&mut self) {
        if !self.spec.no_ack && self.prefetch() > 0 {
            let is_probe = self.unacked == LATE_WINDOW;
            self.lost_probes =
                Some(self.lost_probes.map_or(0, |n| n.saturating_add(is_probe.into())));
        }
    }

    /// Returns the limit on messages per `take`, if any. A large prefetch is delivered in halves so
    /// that broker and client work concurrently, instead of waiting alternately for deliveries and
    /// acks.
    pub(in crate::queue) fn burst(&self) -> Option<u32> {
        let prefetch = u32::from(self.spec.prefetch);
        (!self.spec.no_ack && prefetch >= BURST_PREFETCH_MIN).then_some(prefetch / 2)
    }

    /// Returns how many more body bytes may be assigned. The last message may exceed this.
    pub(in crate::queue) fn byte_room(&self) -> u64 {
        ASSIGN_WINDOW_BYTES.saturating_sub(self.assigned_bytes)
    }

    /// Takes credit for up to `n` messages from the channel's shared limit, and returns the amount
    /// granted.
    pub(in crate::queue) fn take_credit(&self, n: u32) -> u32 {
        match &self.spec.channel_credit {
            Some(credit) if !self.spec.no_ack => credit.try_take(self.spec.id, n),
            Some(credit) if !credit.admits_no_ack() => 0,
            _ => n,
        }
    }

    /// Subjects the consumer to the channel's shared limit, unless it already is.
    pub(in crate::queue) fn share(&mut self, credit: Arc<ChannelCredit>) {
        if self.spec.channel_credit.is_none() {
            if !self.spec.no_ack {
                credit.force_take(self.unacked());
            }
            self.spec.channel_credit = Some(credit);
        }
    }

    pub(in crate::queue::delivery) fn give_credit_back(&self, n: u32) {
        if let Some(credit) = &self.spec.channel_credit
            && !self.spec.no_ack
        {
            credit.give_back(n);
        }
    }

    /// Records an assignment and wakes the consumer.
    pub(in crate::queue) fn assign(&mut self, first: Seq, n: u32, bytes: u64, fx: &mut Effects) {
        self.assigned_n += n;
        self.assigned_bytes += bytes;
        match self.assigned.back_mut() {
            Some(last) if last.first.plus(u64::from(last.n)) == first => last.n += n,
            _ => self.assigned.push_back(Assigned { first, n, turn: self.turn }),
        }
        self.wake(fx);
    }

    /// Notifies the consumer's connection that there are messages to take, unless it is awake.
    pub(in crate::queue) fn wake(&mut self, fx: &mut Effects) {
        if !self.awake {
            self.awake = true;
            fx.wake.push((self.spec.channel.connection, self.spec.id));
        }
    }

    pub(in crate::queue) fn set_awake(&mut self, awake: bool) {
        self.awake = awake;
    }

    pub(in crate::queue) fn is_cancelled(&self) -> bool {
        self.cancelled
    }

    /// Whether this stream consumer has room and is not awake.
    pub(in crate::queue) fn is_idle_reader(&self) -> bool {
        !self.awake && self.may_read() && self.room() > 0
    }

    /// Whether this stream consumer is served while it has room.
    pub(in crate::queue) fn may_read(&self) -> bool {
        !self.cancelled && !self.suspended && !self.reader.is_held
    }

    /// Records that the consumer read `n` messages of a stream.
    pub(in crate::queue) fn note_read(&mut self, n: u32) {
        self.unacked += if self.spec.no_ack { 0 } else { n };
        self.change_grant(|grant| grant.spend(n));
    }

    /// Records that the first `n` messages of the first assigned range were taken.
    pub(in crate::queue) fn note_taken(&mut self, n: u32, bytes: u64) {
        self.assigned_n -= n;
        self.assigned_bytes -= bytes;
        self.was_served = true;
        self.change_grant(|grant| grant.spend(n));
        if !self.spec.no_ack {
            self.unacked += n;
        }
        if let Some(front) = self.assigned.front_mut() {
            front.first = front.first.plus(u64::from(n));
            front.n -= n;
            if front.n == 0 {
                self.assigned.pop_front();
                if self.assigned.capacity() > RUNS_KEPT && self.assigned.is_empty() {
                    self.assigned = VecDeque::new();
                }
            }
        }
    }

    /// Records that `n` taken messages were settled. After a leader change a client may hold a
    /// message twice, and so settle more than it took from this leader.
    pub(in crate::queue) fn note_settled(&mut self, n: u32) {
        let n = n.min(self.unacked);
        self.unacked -= n;
        self.give_credit_back(n);
    }

    /// Returns the number of assigned messages not yet taken.
    pub(in crate::queue) fn assigned(&self) -> u32 {
        self.assigned_n
    }

    pub(in crate::queue) fn has_assigned(&self) -> bool {
        !self.assigned.is_empty()
    }

    /// Removes all assigned ranges and returns their credit to the channel.
    pub(in crate::queue) fn drain_assigned(&mut self) -> VecDeque<Assigned> {
        self.give_credit_back(self.assigned_n);
        self.assigned_n = 0;
        self.assigned_bytes = 0;
        std::mem::take(&mut self.assigned)
    }

    /// Returns the number of messages that the consumer must acknowledge, taken or only assigned.
    pub(in crate::queue) fn unacked(&self) -> u32 {
        self.unacked + if self.spec.no_ack { 0 } else { self.assigned_n }
    }
}

impl From<Assigned> for SeqRange {
    fn from(assigned: Assigned) -> Self {
        Self { first: assigned.first, n: assigned.n }
    }
}

/// A read-only view of a consumer, for management.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerView<'a> {
    /// The parameters of its `basic.consume`.
    pub spec: &'a ConsumerSpec,
    /// Whether it may receive messages, that is, it is not waiting behind a single active consumer.
    pub active: bool,
    /// The number of its unacknowledged messages.
    pub unacked: u32,
}
