//! What clients have seen: the checker that knows nothing of nodes. Messages are numbered in the order of their publishes.

use std::collections::BTreeMap;

use leveret_engine::{ChannelKey, ConfirmOutcome, Seq, Settlement};

use super::plan::{Extra, Kind, Plan};

/// After how long a publish may be refused since no leader is reached, in milliseconds.
const REFUSED_AFTER_MS: u64 = 60_000;

/// Digits of a message's number at the start of its body.
const DIGITS: usize = 6;

/// A client: its channel, and when it has connected.
pub(super) type Who = (ChannelKey, u64);

pub(super) struct Ledger {
    pub(super) plan: Plan,
    messages: Vec<Message>,
    /// By consumer and publisher, the last message that came for the first time.
    last: BTreeMap<(Who, Who), usize>,
    /// Whether a mirror has led that lacked something: it does not know what was published or delivered.
    is_unclean: bool,
}

struct Message {
    publisher: Who,
    lasts: bool,
    answer: Option<ConfirmOutcome>,
    /// Whether a process ended before it was confirmed. It may have been delivered, lost and published again.
    is_in_doubt: bool,
    /// Whether it may therefore come from a second position.
    may_move: bool,
    came_first: bool,
    /// Where its queue had it when it came.
    position: Option<Seq>,
    /// The last word of a client.
    settled: Option<Settlement>,
}

impl Ledger {
    pub(super) fn new(plan: Plan) -> Self {
        Self { plan, messages: Vec::new(), last: BTreeMap::new(), is_unclean: false }
    }

    /// The number of a new message.
    pub(super) fn publish(&mut self, publisher: Who, is_persistent: bool) -> usize {
        let lasts = is_persistent || self.plan.keeps_transient();
        let (answer, is_in_doubt, may_move, came_first, position, settled) = Default::default();
        let message = Message {
            publisher,
            lasts,
            answer,
            is_in_doubt,
            may_move,
            came_first,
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
        known.expect("D2: a message that nobody has published")
    }

    /// A publish is answered, so long after the run has begun.
    pub(super) fn answered(&mut self, number: usize, how: ConfirmOutcome, after_ms: u64) {
        let before = self.messages[number].answer.replace(how);
        assert!(before.is_none(), "O4: {number} is answered twice");
        let may = how == ConfirmOutcome::Accepted
            || after_ms >= REFUSED_AFTER_MS
            || self.plan.extra == Extra::Refuses
            || self.is_unclean;
        assert!(may, "L1: {number} is refused");
    }

    pub(super) fn is_answered(&self, number: usize) -> bool {
        self.messages[number].answer.is_some()
    }

    /// A message comes from a position of its queue. A publish that was sent again has no second one.
    pub(super) fn came_from(&mut self, body: &str, position: Seq) {
        let number = self.number(body);
        let message = &mut self.messages[number];
        let is_sure = !message.may_move && !self.is_unclean;
        let before = message.position.replace(position).filter(|_| is_sure);
        assert!(before.is_none_or(|it| it == position), "D2: {number} is in its queue twice");
    }

    /// A message comes without `redelivered`; to a consumer, unless it is got.
    pub(super) fn came_first(&mut self, body: &str, consumer: Option<Who>) {
        let number = self.number(body);
        let message = &mut self.messages[number];
        if message.is_in_doubt || self.is_unclean || self.plan.kind == Kind::Stream {
            return;
        }
        let before = std::mem::replace(&mut message.came_first, true);
        assert!(!before, "D4: {number} comes for the first time again");
        let last = consumer.and_then(|to| self.last.insert((to, message.publisher), number));
        assert!(
            last < Some(number) || self.plan.extra == Extra::Priorities,
            "O1: {number} comes after {last:?}"
        );
    }

    pub(super) fn settled(&mut self, body: &str, how: Settlement) {
        let number = self.number(body);
        let settled = &mut self.messages[number].settled;
        if *settled != Some(Settlement::Ack) {
            *settled = Some(how);
        }
    }

    /// Nobody has settled anything: a stream is read once more.
    pub(super) fn forget_settled(&mut self) {
        self.messages.iter_mut().for_each(|message| message.settled = None);
    }

    /// Whatever was published until now may be gone.
    pub(super) fn purged(&mut self) {
        self.messages.iter_mut().for_each(|message| message.lasts = false);
    }

    pub(super) fn crashed(&mut self) {
        for message in self.messages.iter_mut().filter(|message| !message.is_confirmed()) {
            (message.is_in_doubt, message.may_move) = (true, true);
        }
    }

    /// Every publish is answered and every delivery from before the last crash has arrived. A crash excuses a second position
    /// only if it lost the first, so from now on each message has one.
    pub(super) fn came_to_rest(&mut self) {
        for message in self.messages.iter_mut().filter(|message| message.may_move) {
            (message.may_move, message.position) = (false, None);
        }
    }

    pub(super) fn history_was_given_up(&mut self) {
        self.is_unclean = true;
    }

    pub(super) fn n_confirmed(&self) -> usize {
        self.messages.iter().filter(|message| message.is_confirmed()).count()
    }

    /// With all queues empty: whatever was confirmed, somebody has acknowledged, or finds among what was set aside.
    pub(super) fn check_nothing_is_lost(&mut self, set_aside: &[Vec<u8>]) {
        assert!(self.is_unclean || set_aside.is_empty(), "D1: a copy was set aside without need");
        for body in set_aside {
            self.settled(&String::from_utf8_lossy(body), Settlement::Ack);
        }
        for (number, message) in
            self.messages.iter().enumerate().filter(|(_, it)| it.is_confirmed())
        {
            match message.settled {
                Some(Settlement::Ack) => {}
                Some(Settlement::Reject) => panic!("D8: {number} was rejected and is nowhere"),
                _ => panic!("D1: {number} was confirmed and is lost"),
            }
        }
    }
}

impl Message {
    /// Whether it must survive.
    fn is_confirmed(&self) -> bool {
        self.lasts && self.answer == Some(ConfirmOutcome::Accepted)
    }
}
