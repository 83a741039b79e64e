//! The history of each message as its owner sees it, and the rules that justify a death or a drop.

use leveret_engine::Timestamp;
use leveret_engine::drops::{DropCause, DropSite, Dropped};
use leveret_engine::view::{Properties, ValueView};

use super::Fates;
use super::matching::first_unmatched;
use super::plan::{Kind, NAMES, Settings, Shape};

/// The time for which a replaced policy, or a deleted queue, can still have effects, in
/// milliseconds.
const LAG_MS: u64 = 300;

/// The age from which a crash cannot undo a settlement, in milliseconds.
const DURABLE_AFTER_MS: u64 = 1_000;

/// The copies that a repeated message counts for in a length limit.
const COPIES_MAX: u64 = 8;

const DEATHS: [DropCause; 4] =
    [DropCause::Expired, DropCause::MaxLength, DropCause::Rejected, DropCause::DeliveryLimit];

/// The exchange to which a message is published.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Entry {
    #[default]
    Direct,
    Delayed,
    Deduplicated,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) entry: Entry,
    pub(super) first_queue: usize,
    pub(super) published_at: u64,
    pub(super) ttl: Option<u64>,
    pub(super) key: u32,
    /// The due time and the id of a scheduled message.
    pub(super) schedule: Option<(u64, u64)>,
    /// Whether a client has cancelled it before it was due.
    pub(super) is_cancelled: bool,
    /// The publisher confirm, if one has arrived.
    pub(super) is_accepted: Option<bool>,
    /// The furthest queue in which it was seen, and the last time at which a scan showed it.
    pub(super) queue: usize,
    pub(super) seen_at: u64,
    /// By queue: the deliveries to clients that are not links, and whether one has rejected it.
    pub(super) n_deliveries: [u64; NAMES.len()],
    pub(super) is_rejected: [bool; NAMES.len()],
    /// The fate that a client has given it, and when.
    pub(super) fate: Option<(&'static str, u64)>,
    /// Whether it has an ack that may have come after its visibility timeout.
    pub(super) has_late_ack: bool,
    /// Whether it may have a second fate, because of a crash.
    pub(super) may_repeat: bool,
}

/// The recorded drop of one message.
#[derive(Debug)]
struct Record {
    /// `None` for a drop outside the queues of the plan.
    queue: Option<usize>,
    cause: DropCause,
    at: u64,
}

/// A purge, or the deletion of one message.
pub(super) struct Purge {
    pub(super) queue: usize,
    pub(super) at: u64,
    pub(super) only: Option<usize>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) shapes: Vec<Shape>,
    /// The policies of each queue, each with the time at which it was set.
    pub(super) policies: [Vec<(u64, Settings)>; NAMES.len()],
    pub(super) messages: Vec<Message>,
    pub(super) purges: Vec<Purge>,
    /// The queues that have lost a consumer other than a link, with the bounds of the time.
    pub(super) departures: Vec<(usize, u64, u64)>,
    records: Vec<Record>,
}

/// Observations.
impl Ledger {
    /// Notes a delivered or scanned message, checks its deaths, and returns its number.
    pub(super) fn observe(&mut self, queue: usize, content: (&[u8], &[u8]), now: u64) -> usize {
        let (properties, body) = content;
        let number = u64::from_be_bytes(body.try_into().unwrap()) as usize;
        let message = &self.messages[number];
        let is_alive = message.fate.is_none() && queue >= message.queue;
        assert!(is_alive || message.may_repeat, "C2: {number} is in q{queue} again: {message:?}");
        let deaths = deaths_in(properties);
        assert_eq!(deaths.len(), queue - message.first_queue, "C3: {number} has {deaths:?}");
        for (died_in, cause) in deaths {
            assert!(
                self.may_pass(message, died_in, cause, now),
                "C3: {number} has died in q{died_in} by {cause:?}: {message:?}"
            );
        }
        self.messages[number].queue = queue;
        number
    }

    /// Like [`Self::observe`], for a message that a client receives.
    pub(super) fn receive(&mut self, queue: usize, content: (&[u8], &[u8]), now: u64) -> usize {
        let number = self.observe(queue, content, now);
        let is_due = self.messages[number].schedule.is_none_or(|(due, _)| due <= now);
        assert!(is_due, "C3: {number} is delivered before it is due");
        number
    }

    /// Notes that a client has taken a message out of the broker.
    pub(super) fn end(&mut self, number: usize, fate: &'static str, now: u64) {
        let message = &mut self.messages[number];
        assert!(message.fate.is_none() || message.may_repeat, "C2: {number} ends twice");
        message.fate = Some((fate, now));
    }

    pub(super) fn note_drop(&mut self, dropped: &Dropped, at: Timestamp) {
        let queue = match &dropped.site {
            DropSite::Queue(name) => NAMES.iter().position(|it| **it == **name),
            DropSite::Exchange(_) => None,
        };
        let record = || Record { queue, cause: dropped.cause, at: at.0 };
        self.records.extend((0..dropped.n).map(|_| record()));
    }

    /// Notes that a queue without consumers owes dead letters, which hold back its auto-delete.
    pub(super) fn note_owed_letters(&mut self, queue: usize, now: u64) {
        for (of, _, to) in &mut self.departures {
            if *of == queue && now < *to + 2 * LAG_MS {
                *to = now.max(*to);
            }
        }
    }

    pub(super) fn note_crash(&mut self, now: u64) {
        for message in &mut self.messages {
            message.may_repeat |= message.fate.is_none_or(|(_, at)| now < at + DURABLE_AFTER_MS);
        }
    }
}

/// Rules.
impl Ledger {
    /// Whether a policy that applied to a queue at some time from `from` to `to` passes `test`.
    pub(super) fn had(
        &self,
        queue: usize,
        (from, to): (u64, u64),
        test: impl Fn(&Settings) -> bool,
    ) -> bool {
        let all = &self.policies[queue];
        all.iter().enumerate().any(|(at, (since, settings))| {
            let has_ended = all.get(at + 1).is_some_and(|(next, _)| next + LAG_MS < from);
            *since <= to && !has_ended && test(settings)
        })
    }

    /// Whether the settings of a queue, or its consumers, may have ended a message by `now`.
    fn may_die(&self, message: &Message, queue: usize, cause: DropCause, now: u64) -> bool {
        let life = (message.published_at, now);
        let is_over = |ttl: Option<u64>| ttl.is_some_and(|ms| message.published_at + ms <= now);
        match cause {
            DropCause::Expired => {
                // A dead letter does not keep its own TTL.
                (queue == message.first_queue && is_over(message.ttl))
                    || self.had(queue, life, |it| is_over(it.ttl))
            }
            DropCause::MaxLength => self.had(queue, life, |it| {
                it.overflow != "reject-publish"
                    && it.max_length.is_some_and(|max| self.n_rivals(message, queue, now) > max)
            }),
            DropCause::Rejected => message.is_rejected[queue],
            DropCause::DeliveryLimit => self.had(queue, life, |it| {
                it.failures_max().is_some_and(|max| message.n_deliveries[queue] > max)
            }),
            _ => false,
        }
    }

    /// Returns an upper bound of the messages that have shared a queue with `message`, itself
    /// included.
    fn n_rivals(&self, message: &Message, queue: usize, now: u64) -> u64 {
        let may_overlap = |it: &&Message| {
            let has_ended = it.fate.is_some_and(|(_, at)| at + LAG_MS < message.published_at);
            it.first_queue <= queue && it.published_at <= now && (!has_ended || it.may_repeat)
        };
        let n_copies = |it: &Message| if it.may_repeat { COPIES_MAX } else { 1 };
        self.messages.iter().filter(may_overlap).map(n_copies).sum()
    }

    /// Whether a queue may have dead-lettered a message for this cause.
    fn may_pass(&self, message: &Message, queue: usize, cause: DropCause, now: u64) -> bool {
        self.had(queue, (message.published_at, now), |it| it.dead_letters)
            && self.may_die(message, queue, cause, now)
    }

    fn may_leave(&self, message: &Message, queue: usize, now: u64) -> bool {
        DEATHS.iter().any(|cause| self.may_pass(message, queue, *cause, now))
    }

    /// Whether auto-delete may have removed a queue shortly before `now`.
    fn is_abandoned(&self, queue: usize, now: u64) -> bool {
        let is_recent = |(of, from, to): &(usize, u64, u64)| {
            *of == queue && (*from..to + 2 * LAG_MS).contains(&now)
        };
        self.shapes.get(queue).is_some_and(|shape| shape.is_auto_delete)
            && self.departures.iter().any(is_recent)
    }

    /// Whether another message with the same key, which passes `test`, was published by `now`.
    fn has_twin(&self, number: usize, now: u64, test: impl Fn(&Message) -> bool) -> bool {
        let key = self.messages[number].key;
        let mut others = self.messages.iter().enumerate().filter(|(other, _)| *other != number);
        others.any(|(_, it)| it.key == key && it.published_at <= now && test(it))
    }

    /// Whether a record may be that of a message, and the message's owner has asked for it.
    fn justifies(&self, number: usize, record: &Record) -> bool {
        let (message, &Record { cause, at, .. }) = (&self.messages[number], record);
        let (from, since) = match message.may_repeat {
            true => (message.first_queue, message.published_at),
            false => (message.queue, message.seen_at.max(message.published_at)),
        };
        if at < since || (message.fate.is_some() && !message.may_repeat) {
            return false;
        }
        let Some(queue) = record.queue else {
            return (message.seen_at == 0 || message.may_repeat)
                && self.justifies_at_exchange(number, record);
        };
        if queue < from || !(from..queue).all(|it| self.may_leave(message, it, at)) {
            return false;
        }
        let keeps_no_letters = || self.had(queue, (at, at), |it| !it.dead_letters);
        match cause {
            _ if DEATHS.contains(&cause) => {
                keeps_no_letters() && self.may_die(message, queue, cause, at)
            }
            DropCause::DeadLetterRefused => {
                self.may_leave(message, queue, at)
                    && self.had(queue, (since, at), |it| !it.is_at_least_once)
                    && (self.had(queue + 1, (since, at), Settings::refuses)
                        || self.is_abandoned(queue + 1, at))
            }
            DropCause::DeadLetterUnroutable => {
                let lacks_target = self.is_abandoned(queue + 1, at)
                    && self.had(queue, (at, at), |it| !it.is_at_least_once);
                self.may_leave(message, queue, at)
                    && (lacks_target || self.had(queue, (since, at), |it| !it.dead_letters))
            }
            DropCause::Refused => {
                // The dead letter of a refused message has no source that could keep it.
                let is_at_most_once =
                    || self.had(queue - 2, (since, at), |it| !it.is_at_least_once);
                let is_refused = message.is_accepted != Some(true)
                    || (message.first_queue + 2 <= queue && is_at_most_once());
                let passes = Settings::dead_letters_refused;
                is_refused && queue > 0 && self.had(queue - 1, (since, at), passes)
            }
            DropCause::Duplicate => {
                let has_arrived = |it: &Message| {
                    it.first_queue < queue
                        || (it.first_queue == queue && it.is_accepted != Some(false))
                };
                self.shapes[queue].deduplicates && self.has_twin(number, at, has_arrived)
            }
            DropCause::Purged if message.is_cancelled && queue == message.first_queue => true,
            DropCause::Purged => self.purges.iter().any(|it| {
                (it.queue, it.at) == (queue, at) && it.only.is_none_or(|only| only == number)
            }),
            DropCause::QueueUnused => self.is_abandoned(queue, at),
            _ => false,
        }
    }

    fn justifies_at_exchange(&self, number: usize, record: &Record) -> bool {
        let message = &self.messages[number];
        match (record.cause, message.entry) {
            (DropCause::Duplicate, Entry::Deduplicated) => self.has_twin(number, record.at, |it| {
                // A refused duplicate is dropped with its twin, and was never confirmed.
                it.entry == Entry::Deduplicated
                    && (it.is_accepted != Some(false) || message.is_accepted != Some(true))
            }),
            (DropCause::Unroutable, _) | (DropCause::DelayedUnroutable, Entry::Delayed) => {
                self.is_abandoned(message.first_queue, record.at)
            }
            _ => false,
        }
    }

    /// Whether a record may be that of a second copy, which is excused.
    fn is_repeat(&self, record: &Record) -> bool {
        let is_own_twin = record.cause == DropCause::Duplicate
            && record.queue.is_none_or(|queue| self.shapes[queue].deduplicates);
        let mut repeating = (0..self.messages.len()).filter(|it| self.messages[*it].may_repeat);
        repeating.any(|number| is_own_twin || self.justifies(number, record))
    }

    /// Checks conservation once the queues are drained, and returns the fates.
    ///
    /// If one matching covers the missing messages and another the records, then one covers both.
    pub(super) fn close(&self) -> Fates {
        let (n_messages, n_records) = (self.messages.len(), self.records.len());
        let fits_of =
            |number| Vec::from_iter(self.records.iter().map(|it| self.justifies(number, it)));
        let fits = Vec::from_iter((0..n_messages).map(fits_of));
        let missing = (0..n_messages).filter(|number| {
            let message = &self.messages[*number];
            message.is_accepted == Some(true) && message.fate.is_none() && !message.has_late_ack
        });
        if let Some(number) = first_unmatched(missing, n_records, |it, record| fits[it][record]) {
            panic!("C1: {number} is lost: {:?}", self.messages[number]);
        }
        let single = (0..n_records).filter(|it| !self.is_repeat(&self.records[*it]));
        if let Some(record) = first_unmatched(single, n_messages, |record, it| fits[it][record]) {
            panic!("C3: no message accounts for {:?}", self.records[record]);
        }
        let given = self.messages.iter().filter_map(|it| Some(it.fate?.0));
        let cancelled = self.messages.iter().filter(|it| it.is_cancelled && it.fate.is_none());
        let given = given.chain(cancelled.map(|_| "cancelled"));
        let mut fates = Fates::new();
        for fate in given.chain(self.records.iter().map(|it| it.cause.as_str())) {
            *fates.entry(fate).or_default() += 1;
        }
        fates
    }

    /// Returns the queues from which clients can take messages.
    pub(super) fn consumable(&self) -> std::ops::Range<usize> {
        0..self.shapes.iter().filter(|shape| shape.kind != Kind::Stream).count()
    }
}

/// Returns the queue and the cause of each entry of `x-death`.
fn deaths_in(properties: &[u8]) -> Vec<(usize, DropCause)> {
    let header = Properties::new(properties).headers().and_then(|it| it.get("x-death"));
    let Some(ValueView::Array(deaths)) = header else { return Vec::new() };
    let read = |death| {
        let Ok(ValueView::Table(death)) = death else { panic!("a death is not a table") };
        let text = |key| death.get(key).and_then(ValueView::as_str).unwrap();
        let queue = NAMES.iter().position(|name| *name == text("queue")).unwrap();
        (queue, DEATHS.into_iter().find(|cause| cause.as_str() == text("reason")).unwrap())
    };
    deaths.iter().map(read).collect()
}
