//! Follows each message into each queue, and checks what clients receive against what they were
//! promised. Messages are numbered in publish order, and queues as in the plan.
//!
//! A fault excuses only the messages that it can affect; the methods under "Excuses" say which.

mod causes;
mod commits;
mod drops;
mod matching;
mod message;
mod tests;

use std::collections::BTreeMap;

use leveret_engine::drops::DropCause;
use leveret_engine::limits::LATE_PROBES_MIN;

use self::causes::{Causes, Period};
use self::drops::{Drops, Report};
use self::message::{Arrival, Fate, Message};
pub(super) use self::message::{Hold, Publication};
use super::plan::{
    Bounds, DEAD, DELIVERY_LIMIT, ExchangeKind, Feature, Kind, LARGE_BODY_BYTES, N_GROUPS,
    NUMBER_DIGITS, Plan, VISIBILITY_MS,
};
use crate::testing::World;

/// The time after a leader change in which a delivery may still come from the old leader, in
/// milliseconds.
const MOVED_AFTER_MS: u64 = 3_000;

/// The least time in which a stuck consumer loses all its probes, in milliseconds.
const CUT_OFF_AFTER_MS: u64 = LATE_PROBES_MIN as u64 * VISIBILITY_MS / 2;

/// The delay of an annotated requeue, in milliseconds.
pub(super) const DELAY_MS: u64 = 400;

/// The least size of a bystander's message, in bytes. It needs more than one packet.
const BYSTANDER_BODY_BYTES: usize = 2_000;

/// Identifies one publishing channel or one consumer within a run.
pub(super) type Actor = u32;

/// The address of a publish.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Target {
    /// The default exchange, with a queue's name.
    Queue(usize),
    Exchange(usize),
}

/// The state of a publish, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    Open,
    Confirmed,
    Refused,
    RolledBack,
    CommitFailed,
}

/// Why a message was dead-lettered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Death {
    Rejected,
    Expired,
    Overflowed,
    DeliveryLimit,
}

impl Death {
    pub(super) const ALL: [Self; 4] =
        [Self::Rejected, Self::Expired, Self::Overflowed, Self::DeliveryLimit];
}

/// How a client has ended a delivery.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Settled {
    Ack,
    Reject,
    /// A requeue that counts as a failed delivery.
    Fail,
    /// A requeue that does not.
    Return,
    /// The message stays, and is received only by its sequence number.
    Defer,
}

pub(super) struct Ledger {
    plan: Plan,
    pub(super) now: u64,
    /// The time until which a fault may have separated a client from a queue. While the cluster is
    /// calm, peer connection resets and leader moves must be invisible to clients.
    pub(super) disturbed_until: u64,
    /// The time until which a delivery on a stalled connection may arrive after its own redelivery.
    pub(super) stalled_until: u64,
    /// The time of the last peer connection reset.
    pub(super) reset_at: u64,
    /// The time of the last leader change of a queue that moves messages to another.
    mover_changed_at: u64,
    /// The first message that was published with all nodes at feature level 4.
    first_at_level_4: usize,
    messages: Vec<Message>,
    queues: Vec<QueueState>,
    drops: Drops,
    /// The last first-time delivery for each consumer and publisher.
    last: BTreeMap<(Actor, Actor), usize>,
    n_actors: Actor,
}

#[derive(Clone, Default)]
struct QueueState {
    /// The times of the leader changes.
    moves: Vec<u64>,
    /// Whether a replica has crashed.
    has_crashed: bool,
    /// The time of the first request for a delivery.
    first_read_at: Option<u64>,
    /// Whether an out-of-sync replica was promoted, which loses publishes and delivery state.
    is_unclean: bool,
    n_open_purges: u32,
    periods: Vec<Period>,
    /// The single active consumer, and the time of its first delivery.
    active: Option<(Actor, u64)>,
    /// The latest message that was delivered, for each group and publisher.
    latest_in_group: BTreeMap<(usize, Actor), usize>,
}

/// Publishes.
impl Ledger {
    pub(super) fn new(plan: &Plan) -> Self {
        let states = plan.queues.iter().map(|queue| QueueState {
            periods: vec![Period { bounds: queue.bounds, since: 0, replaced_at: None }],
            ..QueueState::default()
        });
        Self {
            plan: plan.clone(),
            now: World::BEGINS,
            disturbed_until: 0,
            stalled_until: 0,
            reset_at: 0,
            mover_changed_at: 0,
            first_at_level_4: if plan.operator.raises_level_at.is_some() { usize::MAX } else { 0 },
            messages: Vec::new(),
            queues: states.collect(),
            drops: Drops::default(),
            last: BTreeMap::new(),
            n_actors: 0,
        }
    }

    pub(super) fn new_actor(&mut self) -> Actor {
        self.n_actors += 1;
        self.n_actors
    }

    pub(super) fn is_calm_since(&self, since: u64) -> bool {
        self.disturbed_until < since
    }

    /// Records a publish and returns the message's number. `is_routed` says whether a target
    /// certainly routes to a queue.
    pub(super) fn publish(
        &mut self,
        sent: Publication,
        is_routed: impl Fn(Target, usize) -> bool,
    ) -> usize {
        let mut fates: Vec<Fate> = Vec::new();
        for queue in 0..self.queues.len() {
            let previous =
                self.plan.previous(queue).filter(|it| fates[*it].arrival != Arrival::Never);
            let arrival = match sent.target {
                _ if previous.is_some() => Arrival::DeadLettered,
                Target::Queue(named) if named != queue => Arrival::Never,
                target if self.is_delayed(target) => Arrival::Delayed,
                _ => Arrival::Published,
            };
            let mut fate =
                Fate { arrival, is_promised: is_routed(sent.target, queue), ..Fate::default() };
            fate.may_lack_queue = !is_routed(Target::Queue(queue), queue);
            // The old leader and the new one may both dead-letter the message, without an id.
            fate.may_leave_twice =
                !self.is_at_level_4() && self.queues[queue].may_have_old_leader(self.now);
            fates.push(fate);
        }
        self.messages.push(Message {
            sent,
            sent_at: self.now,
            outcome: Outcome::Open,
            n_unanswered: 1,
            is_repeated: false,
            is_resent: false,
            may_time_out: false,
            may_fail_after_check: false,
            may_be_recounted: false,
            fates,
        });
        let number = self.messages.len() - 1;
        if self.now <= self.disturbed_until.max(self.mover_changed_at + MOVED_AFTER_MS) {
            self.interrupt_moves(number);
        }
        number
    }

    pub(super) fn is_delayed(&self, target: Target) -> bool {
        let Target::Exchange(x) = target else { return false };
        matches!(self.plan.exchanges[x].kind, ExchangeKind::Delayed | ExchangeKind::Forwarded)
    }

    /// Returns the messages that a client may publish again: refused ones to a deduplication
    /// exchange, which must then arrive, and confirmed ones to a deduplicating queue, which must
    /// not, unless an operator has moved them out of it.
    pub(super) fn repeatable(&self) -> Vec<usize> {
        let is_repeatable = |message: &Message| match (message.sent.target, message.outcome) {
            (Target::Exchange(x), Outcome::Refused) => {
                self.plan.exchanges[x].kind == ExchangeKind::Deduplication
            }
            (Target::Queue(queue), Outcome::Confirmed) => {
                self.plan.queues[queue].has(Feature::Deduplicates)
                    && message.fates[queue].is_promised
            }
            _ => false,
        };
        let numbered = self.messages.iter().enumerate();
        let plain = numbered.filter(|(_, it)| it.sent.is_persistent && !it.sent.is_retry);
        plain.filter(|(_, it)| is_repeatable(it)).map(|(n, _)| n).collect()
    }

    /// Records that a message is published again.
    pub(super) fn repeat(&mut self, number: usize) {
        let message = &mut self.messages[number];
        message.n_unanswered += 1;
        if message.outcome == Outcome::Refused {
            // The queues that accepted it get it again.
            message.outcome = Outcome::Open;
            message.fates.iter_mut().for_each(|fate| fate.may_repeat = true);
        } else {
            message.is_repeated = true;
        }
    }

    /// Records that a publisher with a reference sends a message of its predecessor again.
    pub(super) fn resend(&mut self, number: usize) {
        self.messages[number].is_resent = true;
        self.messages[number].n_unanswered += 1;
    }

    pub(super) fn target(&self, number: usize) -> Target {
        self.messages[number].sent.target
    }

    pub(super) fn publication(&self, number: usize) -> Publication {
        self.messages[number].sent
    }

    pub(super) fn body(&self, number: usize) -> String {
        let clients = &self.plan.clients;
        let bytes = if self.target(number) == Target::Queue(self.plan.bystander_queue()) {
            clients.body_bytes.max(BYSTANDER_BODY_BYTES)
        } else if clients.has_large_messages && number % 8 == 7 {
            LARGE_BODY_BYTES
        } else {
            clients.body_bytes
        };
        format!("{number:0NUMBER_DIGITS$}").repeat(bytes / NUMBER_DIGITS + 1)
    }

    /// Returns the number of a delivered message.
    pub(super) fn number(&self, body: &[u8]) -> usize {
        let digits = body.get(..NUMBER_DIGITS).and_then(|digits| std::str::from_utf8(digits).ok());
        let number = digits.and_then(|digits| digits.parse().ok());
        let known = number.filter(|n| *n < self.messages.len() && self.body(*n).as_bytes() == body);
        known.expect("D2: a delivered message was never published")
    }

    pub(super) fn answered(&mut self, number: usize, outcome: Outcome) {
        let message = &mut self.messages[number];
        message.n_unanswered -= 1;
        if outcome == Outcome::Refused {
            let may_refuse = |queue: usize| {
                message.may_reach(queue)
                    && (self.plan.queues[queue].has(Feature::Refuses)
                        || self.queues[queue].is_unclean)
            };
            let is_late = message.may_time_out;
            assert!(is_late || (0..self.queues.len()).any(may_refuse), "L1: {number} is refused");
        }
        if message.outcome == Outcome::Open {
            message.outcome = outcome;
        }
        message.check_is_not_withdrawn(number);
    }

    /// Returns the number of messages so far, which is the number of the next one.
    pub(super) fn n_messages(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn is_confirmed(&self, number: usize) -> bool {
        self.messages[number].outcome == Outcome::Confirmed
    }

    pub(super) fn n_confirmed(&self) -> usize {
        self.messages.iter().filter(|message| message.outcome == Outcome::Confirmed).count()
    }
}

/// Deliveries.
impl Ledger {
    /// Records that a client has asked for a consumer or a single message.
    pub(super) fn read_requested(&mut self, queue: usize) {
        self.queues[queue].first_read_at.get_or_insert(self.now);
    }

    /// Records and checks a delivery.
    pub(super) fn delivered(
        &mut self,
        (queue, number): (usize, usize),
        hold: Hold,
        is_redelivered: bool,
    ) {
        self.check_delay((queue, number));
        self.check_ack((queue, number));
        self.time_out(queue);
        let may_arrive = self.causes().may_arrive((queue, number));
        let (plan, state, message) =
            (&self.plan.queues[queue], &self.queues[queue], &mut self.messages[number]);
        let name = &plan.name;
        assert!(may_arrive, "D2: {number} was not published to {name}");
        let is_early = message.sent.due_at > Some(self.now);
        assert!(!is_early, "D12: {name} delivers {number} before it is due");
        let is_ordered = message.is_ordered(queue);
        let was_delivered = message.fates[queue].delivered_at.is_some();
        message.fates[queue].delivered_at.get_or_insert(self.now);
        message.check_is_not_withdrawn(number);
        let fate = &mut message.fates[queue];
        fate.staged = None;
        fate.has_failed_commit = false;
        let may_be_late = !fate.is_delivered_as_new && self.now <= self.stalled_until;
        fate.is_delivered_as_new |= !is_redelivered;
        fate.n_deliveries += 1;
        let earlier = fate.hold.replace(hold);
        fate.may_be_purged &= self.now <= self.disturbed_until;
        if fate.may_repeat || state.is_unclean {
            return;
        }
        // A fault or a leader move can lose a requeue, or take its message from the client first.
        let is_calm = state.keeps_settlement(message.sent_at, self.disturbed_until)
            && message.sent_at > self.reset_at + MOVED_AFTER_MS;
        assert!(
            !plan.has(Feature::RequeueLimit) || !is_calm || fate.n_requeues <= DELIVERY_LIMIT,
            "D13: {name} delivers {number} beyond its requeue limit"
        );
        // Each consumer of a stream reads all of it.
        if plan.kind != Kind::Stream {
            assert!(
                is_redelivered || !was_delivered || may_be_late,
                "D4: {name} delivers {number} again without the flag"
            );
            assert!(
                earlier.is_none_or(|earlier| !earlier.is_kept(self.disturbed_until)),
                "O5: {name} delivers {number} while a connected client holds it"
            );
        }
        if !is_redelivered
            && is_ordered
            && let Some(consumer) = hold.consumer
        {
            let last = self.last.insert((consumer, message.sent.publisher), number);
            assert!(
                last < Some(number)
                    || plan.has(Feature::Priorities)
                    || plan.has(Feature::MessageGroups),
                "O1: {name} delivers {number} after {last:?}"
            );
        }
    }

    /// Checks that a delivered message was not acked before, unless the queue may have taken that
    /// delivery back first.
    fn check_ack(&mut self, (queue, number): (usize, usize)) {
        let (plan, state) = (&self.plan.queues[queue], &self.queues[queue]);
        let fate = &mut self.messages[number].fates[queue];
        let Some(hold) = fate.acked.take() else { return };
        let may_be_late = plan.has(Feature::TimesOut) && self.now >= hold.since + VISIBILITY_MS;
        let is_excused = plan.kind == Kind::Stream || fate.may_repeat || state.is_unclean;
        assert!(
            is_excused || may_be_late || !state.keeps_settlement(hold.since, self.disturbed_until),
            "D3: {} delivers {number} after its ack",
            plan.name
        );
    }

    /// Checks that a delivery neither goes back in its group, nor joins another one of that group.
    /// A no-ack get frees its group before it arrives, so later messages may have overtaken it.
    pub(super) fn check_group(&mut self, (queue, number): (usize, usize), is_no_ack_get: bool) {
        self.time_out(queue);
        let (plan, state) = (&self.plan.queues[queue], &mut self.queues[queue]);
        let (name, message, group) = (&plan.name, &self.messages[number], number % N_GROUPS);
        let fate = &message.fates[queue];
        if !plan.has(Feature::MessageGroups) || state.is_unclean || self.now <= self.stalled_until {
            return;
        }
        let end = if is_no_ack_get { number } else { self.messages.len() };
        for other in (group..end).step_by(N_GROUPS).filter(|it| *it != number) {
            let held = &self.messages[other].fates[queue];
            assert!(
                !held.is_promised
                    || held.may_repeat
                    || held.hold.is_none_or(|hold| !hold.is_kept(self.disturbed_until)),
                "O6: {name} delivers {number} while a client holds {other} of its group"
            );
        }
        if fate.may_repeat || !message.is_ordered(queue) || plan.has(Feature::Priorities) {
            return;
        }
        // A group does not wait for the removal of a ready message, so a fault can undo that.
        let may_be_dropped = plan.has(Feature::DropsHead)
            || plan.has(Feature::Expiry)
            || message.sent.ttl_ms.is_some()
            || fate.may_be_purged
            || state.n_open_purges > 0;
        let latest = state.latest_in_group.entry((group, message.sent.publisher)).or_default();
        assert!(
            number >= *latest || may_be_dropped || is_no_ack_get,
            "O6: {name} delivers {number} after {latest} of its group"
        );
        *latest = number.max(*latest);
    }

    /// Checks that a delivery to a running consumer does not depose the single active one.
    pub(super) fn served(&mut self, queue: usize, consumer: Actor) {
        if !self.plan.queues[queue].has(Feature::SingleActive) {
            return;
        }
        let active = &mut self.queues[queue].active;
        if let Some((_, since)) = active.take_if(|(active, _)| *active != consumer) {
            let plan = &self.plan.queues[queue];
            let may_be_cut_off =
                plan.has(Feature::TimesOut) && since + CUT_OFF_AFTER_MS <= self.now;
            assert!(
                since <= self.disturbed_until || may_be_cut_off,
                "O3: {} switches its active consumer",
                plan.name
            );
        }
        active.get_or_insert((consumer, self.now));
    }

    pub(super) fn consumer_ended(&mut self, queue: usize, consumer: Actor) {
        self.queues[queue].active.take_if(|(active, _)| *active == consumer);
        for hold in self.fates(queue).filter_map(|fate| fate.hold.as_mut()) {
            hold.consumer.take_if(|holder| *holder == consumer);
        }
    }

    /// Records the settlement of the delivery at the time `since`. `may_be_link` is true for a
    /// client of AMQP 0-9-1. A link's returns count for no limit.
    pub(super) fn settled(
        &mut self,
        (queue, number): (usize, usize),
        since: u64,
        how: Settled,
        may_be_link: bool,
    ) {
        let counts = !(may_be_link && self.plan.clients.are_links);
        let fate = &mut self.messages[number].fates[queue];
        // The ack of a delivery that has timed out says nothing about a later one.
        fate.acked = fate.hold.take().filter(|hold| how == Settled::Ack && hold.since == since);
        // A staged ack was then that of an earlier delivery, which had timed out.
        fate.staged = None;
        match how {
            Settled::Ack => fate.is_acked = true,
            Settled::Reject => fate.is_rejected = true,
            Settled::Fail | Settled::Return => fate.n_requeues += u32::from(counts),
            Settled::Defer => fate.n_returns += 1,
        }
    }

    /// Records that a delivery has ended without a settlement, as with its connection.
    pub(super) fn returned(&mut self, (queue, number): (usize, usize), may_be_link: bool) {
        let counts = !(may_be_link && self.plan.clients.are_links);
        let fate = &mut self.messages[number].fates[queue];
        fate.hold = None;
        // An ack may have been that of an earlier delivery, which had timed out.
        fate.acked = None;
        fate.staged = None;
        fate.n_returns += u32::from(counts);
    }

    /// Records an ack in a transaction whose commit is sent. The message returns if that fails.
    pub(super) fn ack_staged(&mut self, (queue, number): (usize, usize)) {
        let fate = &mut self.messages[number].fates[queue];
        fate.staged = fate.hold.take();
        fate.n_open_commits += 1;
        fate.n_returns += 1;
    }

    /// Records the answer to that commit, for the delivery at the time `since`.
    pub(super) fn staged_ack_ended(
        &mut self,
        (queue, number): (usize, usize),
        since: u64,
        outcome: Outcome,
    ) {
        let fate = &mut self.messages[number].fates[queue];
        fate.n_open_commits -= 1;
        if outcome == Outcome::Confirmed {
            fate.is_acked = true;
            fate.acked = fate.staged.take_if(|hold| hold.since == since);
        } else {
            fate.has_failed_commit = true;
        }
    }

    /// Takes back an ack that the node had yet to read when its channel or connection ended.
    pub(super) fn ack_never_arrived(&mut self, (queue, number): (usize, usize)) {
        let fate = &mut self.messages[number].fates[queue];
        fate.acked = None;
        fate.n_returns += 1;
    }

    /// Checks an entry of a delivered message's `x-death`.
    pub(super) fn check_death(&self, (queue, number): (usize, usize), death: Death) {
        let plan = &self.plan.queues[queue];
        let (name, causes) = (&plan.name, self.causes());
        assert!(causes.may_arrive((queue, number)), "D2: {number} was not published to {name}");
        let has_reason =
            plan.dead_letter_route().is_some() && causes.may_die((queue, number), death);
        assert!(has_reason, "D9: {name} dead-letters {number} wrongly as {death:?}");
    }

    /// Returns the queue of which a message is a dead letter, if it is one in this queue.
    pub(super) fn source(&self, (queue, number): (usize, usize)) -> Option<usize> {
        (self.messages[number].fates[queue].arrival == Arrival::DeadLettered).then(|| queue - 1)
    }

    /// Records a delivery from the dead-letter queue.
    pub(super) fn died(&mut self, (queue, number): (usize, usize), is_redelivered: bool) {
        let message = &mut self.messages[number];
        let fate = &mut message.fates[queue];
        if !is_redelivered {
            let is_excused = fate.may_repeat
                || fate.may_leave_twice
                || self.queues[queue].is_unclean
                || self.queues[DEAD].is_unclean;
            let name = &self.plan.queues[queue].name;
            let is_first = fate.dead_as_new_at.is_none();
            assert!(is_first || is_excused, "D8: {name} dead-letters {number} twice");
            fate.dead_as_new_at.get_or_insert(self.now);
        }
        message.fates[queue].is_dead = true;
        message.check_is_not_withdrawn(number);
    }

    /// Records a drop that a node has counted for a queue.
    pub(super) fn dropped(&mut self, queue: usize, cause: DropCause, n: u64) {
        let is_checked_elsewhere = match cause {
            // The excuses cover the losses of unknown size, and a purge has its client's count.
            DropCause::NodeLost | DropCause::StalePromotion | DropCause::Purged => true,
            // D14 checks these.
            DropCause::Corrupt => true,
            // S1 checks these.
            DropCause::Duplicate => self.plan.queues[queue].kind == Kind::Stream,
            _ => false,
        };
        if !is_checked_elsewhere {
            self.drops.add(Report { queue, cause, at: self.now }, n);
        }
    }

    /// Records a drop at an exchange of the plan, or with `None` at the default exchange.
    pub(super) fn dropped_at_exchange(
        &mut self,
        exchange: Option<usize>,
        cause: DropCause,
        n: u64,
    ) {
        self.drops.add_at_exchange(exchange, cause, n);
    }

    /// Forgets the acks of a stream, before it is read again.
    pub(super) fn forget_acks(&mut self, queue: usize) {
        self.fates(queue).for_each(|fate| fate.is_acked = false);
    }

    /// Returns whether every message that a queue must have has been acked.
    pub(super) fn is_all_acked(&self, queue: usize) -> bool {
        self.promised(queue).all(|number| self.messages[number].fates[queue].has_ended())
    }

    pub(super) fn is_acked(&self, (queue, number): (usize, usize)) -> bool {
        self.messages[number].fates[queue].is_acked
    }

    /// Returns the messages that a confirm has promised to a queue.
    pub(super) fn promised(&self, queue: usize) -> impl Iterator<Item = usize> {
        let is_promised =
            move |n: &usize| self.is_confirmed(*n) && self.messages[*n].fates[queue].is_promised;
        (0..self.messages.len()).filter(is_promised)
    }

    /// Checks that every promised message was acked, dead-lettered, purged, quarantined or dropped
    /// for a reason. All queues must be empty.
    pub(super) fn check_nothing_is_lost(&self, set_aside: &[Vec<u8>]) -> Result<(), String> {
        let is_any_unclean = self.queues.iter().any(|queue| queue.is_unclean);
        assert!(is_any_unclean || set_aside.is_empty(), "D1: a replica was quarantined needlessly");
        let set_aside = Vec::from_iter(set_aside.iter().map(|body| self.number(body)));
        self.drops.check_reports(self.causes())?;
        self.drops.check_exchanges(self.causes())?;
        self.drops.check_messages(self.causes(), &set_aside)?;
        let has_failed =
            |it: &Message| it.outcome == Outcome::CommitFailed && !it.may_fail_after_check;
        match self.messages.iter().position(|it| has_failed(it) && it.was_seen()) {
            Some(number) => Err(format!("H2: a failed commit has published {number}")),
            None => Ok(()),
        }
    }

    fn causes(&self) -> Causes<'_> {
        let Self { plan, queues, messages, disturbed_until, now, .. } = self;
        Causes { plan, queues, messages, disturbed_until: *disturbed_until, now: *now }
    }

    fn fates(&mut self, queue: usize) -> impl Iterator<Item = &mut Fate> {
        self.messages.iter_mut().map(move |message| &mut message.fates[queue])
    }
}

/// Annotations and visibility timeouts.
impl Ledger {
    /// Records whether the settlement that follows has an annotation.
    pub(super) fn annotated(&mut self, (queue, number): (usize, usize), how: Settled, has: bool) {
        let fate = &mut self.messages[number].fates[queue];
        fate.is_annotated |= has;
        fate.is_rejected_bare |= how == Settled::Reject && !has;
        if how != Settled::Reject && has && fate.n_deliveries == 1 {
            fate.delayed = fate.hold.map(|hold| (hold, self.now + DELAY_MS));
        }
    }

    /// Checks that a dead letter has the reason of its rejection, and none that was not given.
    pub(super) fn check_reason(&mut self, (queue, n): (usize, usize), death: Death, has: bool) {
        let (fates, name) = (&self.messages[n].fates, &self.plan.queues[queue].name);
        let fate = &fates[queue];
        // A chain passes the reason of an earlier death on.
        let mut way = std::iter::successors(Some(queue), |it| self.source((*it, n)));
        assert!(
            !has || way.any(|it| fates[it].is_annotated),
            "D11: {name} invents a reason for {n}"
        );
        let needs_one = death == Death::Rejected && !fate.is_rejected_bare;
        assert!(has || !needs_one, "D11: {name} dead-letters {n} without its reason");
    }

    /// Checks that a message is not delivered before its delay ends, unless its requeue may have
    /// been late or lost in flight.
    fn check_delay(&mut self, (queue, number): (usize, usize)) {
        let (plan, state) = (&self.plan.queues[queue], &self.queues[queue]);
        let fate = &mut self.messages[number].fates[queue];
        let Some((hold, due)) = fate.delayed.take() else { return };
        let may_be_late = plan.has(Feature::TimesOut) && self.now >= hold.since + VISIBILITY_MS;
        let may_be_lost = hold.since <= self.reset_at + MOVED_AFTER_MS
            || !state.keeps_settlement(hold.since, self.disturbed_until);
        assert!(
            self.now >= due || may_be_late || may_be_lost || fate.may_repeat || state.is_unclean,
            "D12: {} delivers {number} before its delay ends",
            plan.name
        );
    }

    /// Forgets the deliveries whose visibility timeout may have requeued them.
    fn time_out(&mut self, queue: usize) {
        let now = self.now;
        if self.plan.queues[queue].has(Feature::TimesOut) {
            for fate in self.fates(queue) {
                fate.hold.take_if(|hold| now >= hold.since + VISIBILITY_MS);
            }
        }
    }
}

/// Excuses.
impl Ledger {
    /// A deleted queue takes its messages and its deduplication keys along.
    pub(super) fn queue_deleted(&mut self, queue: usize) {
        self.queues[queue].active = None;
        self.bounds_requested(queue, self.plan.queues[queue].bounds);
        self.may_have_gone(queue, |_| true);
        for message in &mut self.messages {
            let fate = &mut message.fates[queue];
            fate.was_promised |= std::mem::take(&mut fate.is_promised);
            // The next queue of this name does not know the moves that this one has had.
            fate.may_repeat |= message.is_repeated || fate.is_moved();
        }
        (0..self.messages.len()).for_each(|number| self.pass_on_repeats(number));
    }

    /// A queue whose declare was in doubt was promised nothing, but takes its dead letters along,
    /// and the ids of the moved messages that it has delivered. The next queue of its name takes a
    /// repeat as new.
    pub(super) fn uncertain_queue_deleted(&mut self, queue: usize) {
        self.may_have_gone(queue, |it| it.fates[queue].arrival == Arrival::DeadLettered);
        for fate in self.fates(queue) {
            fate.may_repeat |= fate.is_moved() && fate.delivered_at.is_some();
        }
        (0..self.messages.len()).for_each(|number| self.pass_on_repeats(number));
    }

    /// Notes the time in those of the chosen messages that may have reached a queue.
    fn may_have_gone(&mut self, queue: usize, is_chosen: impl Fn(&Message) -> bool) {
        for number in 0..self.messages.len() {
            let message = &self.messages[number];
            let fate = &message.fates[queue];
            let was_in_earlier_queue = fate.was_promised && fate.arrival == Arrival::Published;
            if is_chosen(message)
                && !was_in_earlier_queue
                && self.causes().may_arrive((queue, number))
            {
                self.messages[number].fates[queue].gone_at = Some(self.now);
            }
        }
    }

    /// A route that is in doubt affects the messages that may not be routed yet. `target` is `None`
    /// for all routes to the queue.
    pub(super) fn route_in_doubt(&mut self, queue: usize, target: Option<Target>) {
        if target.is_none() {
            self.may_have_gone(queue, |it| it.fates[queue].arrival == Arrival::DeadLettered);
        }
        for message in &mut self.messages {
            let fate = &mut message.fates[queue];
            let is_routed = match fate.arrival {
                Arrival::Delayed => fate.delivered_at.is_some() && !fate.may_be_released_again,
                _ => message.outcome == Outcome::Confirmed,
            };
            fate.may_lack_queue |= target.is_none();
            if target.is_none_or(|target| target == message.sent.target) {
                fate.is_promised &= is_routed;
                fate.has_lost_route |= is_routed;
            }
        }
    }

    /// A node may nack the open publishes to a queue that it could not use for a minute. `queue` is
    /// `None` for the backing queue of an exchange. From feature level 4 on, no commit of that node
    /// has passed its check after `served_until`.
    pub(super) fn unavailable_for_long(&mut self, queue: Option<usize>, served_until: u64) {
        for (number, message) in self.messages.iter_mut().enumerate() {
            let is_to_exchange = matches!(message.sent.target, Target::Exchange(_));
            let may_reach = queue.map_or(is_to_exchange, |queue| message.may_reach(queue));
            if message.n_unanswered > 0 && may_reach {
                message.may_time_out = true;
                message.may_fail_after_check |=
                    message.sent_at <= served_until || number < self.first_at_level_4;
            }
        }
    }

    pub(super) fn is_at_level_4(&self) -> bool {
        self.first_at_level_4 <= self.messages.len()
    }

    /// All nodes know of feature level 4, so the lower levels excuse no later message.
    pub(super) fn level_4_reached(&mut self) {
        self.first_at_level_4 = self.first_at_level_4.min(self.messages.len());
    }

    /// A delayed message or dead letter is sent again after a fault, or after a leader change of a
    /// queue that moves it.
    pub(super) fn moves_interrupted(&mut self) {
        self.mover_changed_at = self.now;
        (0..self.messages.len()).for_each(|number| self.interrupt_moves(number));
    }

    /// From feature level 4 on a target recognises the repeat, unless it has refused the message.
    fn interrupt_moves(&mut self, number: usize) {
        self.messages[number].may_be_recounted = true;
        let has_ids = number >= self.first_at_level_4;
        let is_confirmed = self.is_confirmed(number);
        for (fate, plan) in self.messages[number].fates.iter_mut().zip(&self.plan.queues) {
            fate.may_repeat |= fate.is_moved() && !has_ids;
            let is_accepted =
                if fate.is_moved() { fate.delivered_at.is_some() } else { is_confirmed };
            fate.may_leave_twice |=
                !has_ids || (plan.has(Feature::DeadLettersRefused) && !is_accepted);
        }
        self.pass_on_repeats(number);
    }

    /// A message that may be in a queue twice may be dead-lettered twice.
    fn pass_on_repeats(&mut self, number: usize) {
        let fates = &mut self.messages[number].fates;
        for queue in 0..fates.len() {
            let Some(previous) = self.plan.previous(queue) else { continue };
            let Fate { may_repeat, may_leave_twice, .. } = fates[previous];
            fates[queue].may_repeat |= fates[queue].arrival == Arrival::DeadLettered
                && (may_repeat || may_leave_twice || self.queues[previous].is_unclean);
        }
    }

    /// Ends the excuses for a crash. It can undo the unconfirmed publish to an exchange that has
    /// passed the message on already.
    pub(super) fn crash_recorded(&mut self) {
        for number in 0..self.messages.len() {
            let Message { outcome, fates, .. } = &mut self.messages[number];
            for fate in fates {
                fate.may_repeat |=
                    fate.arrival == Arrival::Delayed && *outcome != Outcome::Confirmed;
            }
            self.pass_on_repeats(number);
        }
    }

    /// An operator has given a queue a feature.
    pub(super) fn add_feature(&mut self, queue: usize, feature: Feature) {
        self.plan.queues[queue].features.push(feature);
    }

    /// An operator has asked for other bounds.
    pub(super) fn bounds_requested(&mut self, queue: usize, bounds: Bounds) {
        self.queues[queue].periods.push(Period { bounds, since: self.now, replaced_at: None });
    }

    /// The bounds that were requested at `asked_at` are committed, so earlier ones excuse no more.
    pub(super) fn bounds_committed(&mut self, queue: usize, asked_at: u64) {
        for period in self.queues[queue].periods.iter_mut().filter(|it| it.since < asked_at) {
            period.replaced_at.get_or_insert(self.now);
        }
    }

    /// A client's cancellation of a scheduled message has succeeded.
    pub(super) fn cancelled(&mut self, (queue, number): (usize, usize), asked_at: u64) {
        let message = &mut self.messages[number];
        if message.sent.due_at > Some(self.now) {
            message.fates[queue].acked = Some(Hold { since: asked_at, consumer: None });
        }
    }

    /// An operator has removed a message.
    pub(super) fn removed(&mut self, (queue, number): (usize, usize)) {
        self.messages[number].fates[queue].is_acked = true;
    }

    /// Later messages overtake a message that an operator holds.
    pub(super) fn held(&mut self, (queue, number): (usize, usize)) {
        self.messages[number].fates[queue].may_repeat = true;
    }

    /// A no-ack get whose answer is lost removes one message, like a small purge.
    pub(super) fn no_ack_get_lost(&mut self, queue: usize) {
        self.purge_started(queue);
        self.purge_ended(queue, self.now, Some(1));
    }

    pub(super) fn purge_started(&mut self, queue: usize) {
        self.queues[queue].n_open_purges += 1;
    }

    /// A purge affects the messages that were published before its response, except those that a
    /// client held all the while. `count` is its response, if one leader served it.
    pub(super) fn purge_ended(&mut self, queue: usize, started_at: u64, count: Option<u64>) {
        self.time_out(queue);
        let (state, disturbed_until) = (&mut self.queues[queue], self.disturbed_until);
        state.n_open_purges -= 1;
        self.drops
            .add(Report { queue, cause: DropCause::Purged, at: self.now }, count.unwrap_or(0));

        for fate in self.messages.iter_mut().map(|message| &mut message.fates[queue]) {
            let is_held = |hold: Hold| hold.since < started_at && hold.is_kept(disturbed_until);
            if !fate.hold.is_some_and(is_held) {
                fate.may_be_purged = true;
                fate.may_be_uncounted |= count.is_none();
            }
        }
    }

    /// A replica that crashes with unsynced writes can undo unconfirmed publishes, which are then
    /// resent. Without other replicas, that shows only if the message was delivered already.
    pub(super) fn writes_lost(&mut self, queue: usize, is_replicated: bool) {
        for message in self.messages.iter_mut().filter(|it| it.outcome != Outcome::Confirmed) {
            let fate = &mut message.fates[queue];
            fate.may_repeat |= is_replicated || fate.delivered_at.is_some();
            fate.may_leave_twice = true;
        }
    }

    /// A queue other than a stream delivers or passes on a moved message before it has fsynced it.
    /// If a crash undoes the writes since `synced_at`, the message is moved again, and a delayed
    /// one needs its route.
    pub(super) fn releases_lost(&mut self, queue: usize, synced_at: u64) {
        if queue == DEAD {
            for fate in self.messages.iter_mut().flat_map(|message| &mut message.fates) {
                fate.may_leave_twice |= fate.dead_as_new_at >= Some(synced_at);
            }
        }
        for fate in self.fates(queue) {
            fate.may_repeat |= fate.is_moved() && fate.delivered_at >= Some(synced_at);
            fate.may_leave_twice |= fate.is_moved() && !fate.was_seen_before(synced_at);
            if fate.arrival == Arrival::Delayed && fate.delivered_at >= Some(synced_at) {
                fate.may_be_released_again = true;
                fate.is_promised &= !fate.has_lost_route;
            }
        }
    }

    /// A change to a quorum queue makes its messages persistent, but not its earlier dead letters.
    pub(super) fn note_quorum(&mut self, queue: usize) {
        for number in 0..self.messages.len() {
            let is_kept = !self.causes().may_leave((queue, number));
            self.messages[number].fates[queue].is_converted |= is_kept;
        }
    }

    pub(super) fn note_classic(&mut self, queue: usize) {
        self.fates(queue).for_each(|fate| fate.is_converted = false);
    }

    /// A crash loses the transient messages that reached a queue while it had one replica, which
    /// was last the case at `single_until`. Unconfirmed ones are then resent.
    pub(super) fn memory_lost(&mut self, queue: usize, single_until: u64) {
        let is_lost = |it: &Message| {
            !it.sent.is_persistent && it.sent_at <= single_until && !it.fates[queue].is_converted
        };
        self.may_have_gone(queue, is_lost);
        for message in self.messages.iter_mut().filter(|message| is_lost(message)) {
            let fate = &mut message.fates[queue];
            fate.is_promised = false;
            fate.may_repeat |= message.outcome != Outcome::Confirmed || fate.is_moved();
            if queue == DEAD {
                message.fates.iter_mut().for_each(|fate| fate.may_leave_twice = true);
            }
        }
    }

    /// A leader change can undo a settlement that is not committed yet.
    pub(super) fn leader_moved(&mut self, queue: usize) {
        self.queues[queue].moves.push(self.now);
        // Below feature level 4, no target recognises a dead letter that the new leader resends.
        for message in self.messages.iter_mut().take(self.first_at_level_4) {
            message.fates[queue].may_leave_twice = true;
        }
        if self.plan.next(queue).is_some() || self.plan.previous(queue).is_some() {
            self.moves_interrupted();
        }
    }

    /// A crash can undo a drop, which is then counted again.
    pub(super) fn replica_crashed(&mut self, queue: usize) {
        self.queues[queue].has_crashed = true;
    }

    pub(super) fn promoted_unclean(&mut self, queue: usize) {
        self.queues[queue].is_unclean = true;
        (0..self.messages.len()).for_each(|number| self.pass_on_repeats(number));
    }
}

impl QueueState {
    /// Returns whether the settlement of a delivery at `since` must take effect.
    fn keeps_settlement(&self, since: u64, disturbed_until: u64) -> bool {
        disturbed_until < since && !self.may_have_old_leader(since)
    }

    /// Returns whether a leader that has been replaced by now may have served at `time`.
    fn may_have_old_leader(&self, time: u64) -> bool {
        self.moves.iter().any(|at| time <= at + MOVED_AFTER_MS)
    }
}
