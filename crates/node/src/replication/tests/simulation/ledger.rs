//! Checks the invariants that clients can observe, without access to the nodes. Messages are
//! numbered in publish order.

use std::collections::BTreeMap;

use leveret_engine::{ChannelKey, ConfirmOutcome, Seq, Settlement};

use super::plan::{Extra, Kind, Plan};

/// The time after which a publish may be nacked for lack of a leader, in milliseconds.
const REFUSED_AFTER_MS: u64 = 60_000;

/// The number of digits of the message number at the start of a body.
const DIGITS: usize = 6;

/// Identifies a client by its channel and connection time.
pub(super) type ClientId = (ChannelKey, u64);

pub(super) struct Ledger {
    pub(super) plan: Plan,
    messages: Vec<Message>,
    /// The last first-time delivery for each pair of consumer and publisher.
    last: BTreeMap<(ClientId, ClientId), usize>,
    /// Whether an out-of-sync replica was promoted, which loses publishes and delivery state.
    is_unclean: bool,
}

struct Message {
    publisher: ClientId,
    is_durable: bool,
    confirm: Option<ConfirmOutcome>,
    /// Whether a process crashed before the confirm. The message may then have been delivered, lost
    /// and resent.
    is_in_doubt: bool,
    /// Whether the message may therefore be delivered from a second queue position.
    may_move: bool,
    first_delivery: bool,
    /// The queue position of its last delivery.
    position: Option<Seq>,
    /// The last settlement by a client; an ack is final.
    settled: Option<Settlement>,
}

impl Ledger {
    pub(super) fn new(plan: Plan) -> Self {
        Self { plan, messages: Vec::new(), last: BTreeMap::new(), is_unclean: false }
    }

    /// Records a publish and returns the message's number.
    pub(super) fn publish(&mut self, publisher: ClientId, is_persistent: bool) -> usize {
        let is_durable = is_persistent || self.plan.keeps_transient();
        let (confirm, is_in_doubt, may_move, first_delivery, position, settled) =
            Default::default();
        let message = Message {
            publisher,
            is_durable,
            confirm,
            is_in_doubt,
            may_move,
            first_delivery,
            position,
            settled,
        };
        self.messages.push(message);
        self.messages.len() - 1
    }

    pub(super) fn body(&self, number: usize) -> String {
        format!("{number:0DIGITS$}").repeat(self.plan.body_bytes / DIGITS + 1)
    }

    fn number(&self, body: &str) -> usize {
        let number = body.get(..DIGITS).and_then(|digits| digits.parse().ok());
        let known = number.filter(|n| *n < self.messages.len() && self.body(*n) == body);
        known.expect("D2: a delivered message was never published")
    }

    /// Records a confirm that arrived `after_ms` after the start of the run.
    pub(super) fn record_confirm(&mut self, number: usize, how: ConfirmOutcome, after_ms: u64) {
        let before = self.messages[number].confirm.replace(how);
        assert!(before.is_none(), "O4: {number} is confirmed twice");
        let is_allowed = how == ConfirmOutcome::Accepted
            || after_ms >= REFUSED_AFTER_MS
            || self.plan.extra == Extra::Refuses
            || self.is_unclean;
        assert!(is_allowed, "L1: {number} is refused");
    }

    pub(super) fn has_confirm(&self, number: usize) -> bool {
        self.messages[number].confirm.is_some()
    }

    /// Records a delivery's queue position, and checks that a resent publish has no second one.
    pub(super) fn record_position(&mut self, body: &str, position: Seq) {
        let number = self.number(body);
        let message = &mut self.messages[number];
        let is_sure = !message.may_move && !self.is_unclean;
        let before = message.position.replace(position).filter(|_| is_sure);
        assert!(before.is_none_or(|it| it == position), "D2: {number} is in its queue twice");
    }

    /// Records a delivery without `redelivered`, and checks its order. `consumer` is `None` for a
    /// `basic.get`.
    pub(super) fn first_delivery(&mut self, body: &str, consumer: Option<ClientId>) {
        let number = self.number(body);
        let message = &mut self.messages[number];
        if message.is_in_doubt || self.is_unclean || self.plan.kind == Kind::Stream {
            return;
        }
        let before = std::mem::replace(&mut message.first_delivery, true);
        assert!(!before, "D4: {number} is redelivered without the flag");
        let last = consumer.and_then(|to| self.last.insert((to, message.publisher), number));
        assert!(
            last < Some(number) || self.plan.extra == Extra::Priorities,
            "O1: {number} is delivered after {last:?}"
        );
    }

    pub(super) fn settled(&mut self, body: &str, how: Settlement) {
        let number = self.number(body);
        let settled = &mut self.messages[number].settled;
        if *settled != Some(Settlement::Ack) {
            *settled = Some(how);
        }
    }

    /// Forgets all settlements, before a stream is read again.
    pub(super) fn forget_settled(&mut self) {
        self.messages.iter_mut().for_each(|message| message.settled = None);
    }

    /// Records a purge: any message published so far may be gone.
    pub(super) fn purged(&mut self) {
        self.messages.iter_mut().for_each(|message| message.is_durable = false);
    }

    pub(super) fn crashed(&mut self) {
        for message in self.messages.iter_mut().filter(|message| !message.is_confirmed()) {
            (message.is_in_doubt, message.may_move) = (true, true);
        }
    }

    /// Records that every publish is confirmed and every delivery from before the last crash has
    /// arrived. A crash excuses a second position only if it lost the first, so from now on each
    /// message has one position.
    pub(super) fn mark_converged(&mut self) {
        for message in self.messages.iter_mut().filter(|message| message.may_move) {
            (message.may_move, message.position) = (false, None);
        }
    }

    pub(super) fn record_unclean_promotion(&mut self) {
        self.is_unclean = true;
    }

    pub(super) fn n_confirmed(&self) -> usize {
        self.messages.iter().filter(|message| message.is_confirmed()).count()
    }

    /// Checks that every confirmed message was acked or quarantined. All queues must be empty.
    pub(super) fn check_nothing_is_lost(&mut self, set_aside: &[Vec<u8>]) {
        assert!(
            self.is_unclean || set_aside.is_empty(),
            "D1: a replica was quarantined needlessly"
        );
        for body in set_aside {
            self.settled(&String::from_utf8_lossy(body), Settlement::Ack);
        }
        for (number, message) in
            self.messages.iter().enumerate().filter(|(_, it)| it.is_confirmed())
        {
            match message.settled {
                Some(Settlement::Ack) => {}
                Some(Settlement::Reject) => {
                    panic!("D8: {number} was rejected and is in neither queue")
                }
                _ => panic!("D1: {number} was confirmed and is lost"),
            }
        }
    }
}

impl Message {
    /// Returns whether the message must survive: it is durable and was acked to its publisher.
    fn is_confirmed(&self) -> bool {
        self.is_durable && self.confirm == Some(ConfirmOutcome::Accepted)
    }
}
