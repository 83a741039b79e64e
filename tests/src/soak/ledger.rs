//! The ledger of one stream of messages. It checks each delivery against the publishes.
//!
//! It stores only outstanding messages: a number that was issued and is no longer stored has been
//! settled. Its memory therefore follows the backlog and not the length of the run. That sets it
//! apart from [`crate::ledger`], which keeps every event and checks them at the end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use crate::ledger::Id;

/// The number of outstanding messages at which [`Ledger::issue`] fails.
const MAX_OUTSTANDING: usize = 1_000_000;

/// The allowance for the broker's clock, which it rounds and reads once per batch.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// The delivery guarantee that a ledger checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guarantee {
    /// Once each, in order of publishing.
    Ordered,
    /// Once each, in any order.
    Unordered,
    /// First deliveries are in order, and any message may be repeated with `redelivered` set.
    AtLeastOnce,
}

/// The order in which a queue delivers requeued messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequeueOrder {
    /// They keep their positions, as in a classic queue.
    Position,
    /// They go first, in an order that the client does not know, as in a quorum queue.
    Return,
}

/// The record of the outstanding messages. Times are durations since a common start.
#[derive(Debug)]
pub(super) struct Ledger {
    id: u64,
    guarantee: Guarantee,
    requeue_order: RequeueOrder,
    n_issued: u64,
    ready: BTreeMap<u64, Entry>,
    unacked: BTreeMap<u64, Entry>,
    /// A total over all ledgers, to which this one adds its outstanding bytes.
    live_bytes: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Entry {
    size: usize,
    due: Duration,
    /// The required `redelivered` flag; `None` if both values are right.
    redelivered: Option<bool>,
}

impl Ledger {
    pub(super) fn new(id: u64, guarantee: Guarantee, live_bytes: Arc<AtomicU64>) -> Self {
        let (ready, unacked) = (BTreeMap::new(), BTreeMap::new());
        let requeue_order = RequeueOrder::Position;
        Self { id, guarantee, requeue_order, n_issued: 0, ready, unacked, live_bytes }
    }

    /// Records a new message and returns its body.
    pub(super) fn issue(&mut self, size: usize) -> Result<Vec<u8>> {
        self.issue_delayed(size, Duration::ZERO)
    }

    /// Like [`Ledger::issue`], for a message that must not arrive before `due`.
    pub(super) fn issue_delayed(&mut self, size: usize, due: Duration) -> Result<Vec<u8>> {
        let n_outstanding = self.ready.len() + self.unacked.len();
        ensure!(n_outstanding < MAX_OUTSTANDING, "{n_outstanding} messages are outstanding");
        let body = Id::new(self.id, self.n_issued).body(size);
        self.ready.insert(self.n_issued, Entry { size: body.len(), due, redelivered: Some(false) });
        self.n_issued += 1;
        self.live_bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
        Ok(body)
    }

    /// Checks a delivery and returns the message's number, or `None` for a permitted duplicate.
    pub(super) fn deliver(
        &mut self,
        body: &[u8],
        redelivered: bool,
        now: Duration,
    ) -> Result<Option<u64>> {
        let size = body.len();
        let Id { publisher: ledger, number } =
            Id::of(body).with_context(|| format!("D2: a body of {size} bytes is damaged"))?;
        ensure!(
            ledger == self.id && number < self.n_issued,
            "D2: message {number} of ledger {ledger:x} does not belong in this queue"
        );
        let may_repeat = self.guarantee == Guarantee::AtLeastOnce;
        let Some(entry) = self.ready.remove(&number) else {
            ensure!(redelivered, "D2: message {number} is a duplicate without `redelivered`");
            ensure!(may_repeat, "D3: message {number} is back, but was not requeued");
            return Ok(None);
        };
        let Entry { size: published, due, redelivered: expected } = entry;
        self.unacked.insert(number, entry);
        ensure!(size == published, "D2: message {number} has {size} of {published} bytes");
        ensure!(
            expected.is_none_or(|flag| flag == redelivered) || (may_repeat && redelivered),
            "D4: message {number} has `redelivered` = {redelivered}"
        );
        ensure!(now + CLOCK_TOLERANCE >= due, "D9: message {number} is {:?} early", due - now);
        let may_overtake = self.guarantee == Guarantee::Unordered
            || (redelivered && self.requeue_order == RequeueOrder::Return);
        match self.ready.first_key_value() {
            Some((first, _)) if *first < number && !may_overtake => {
                bail!("D1 or O1: message {number} arrived before message {first}")
            }
            _ => Ok(Some(number)),
        }
    }

    /// Records the ack of a delivered message.
    pub(super) fn ack(&mut self, number: u64) -> Result<()> {
        let entry = self.take_unacked(number)?;
        self.release(&entry);
        Ok(())
    }

    /// Records that a delivered message will arrive again through another queue, not before `due`.
    /// As in RabbitMQ, the dead letter of a rejected message may have `redelivered` set.
    pub(super) fn retry(&mut self, number: u64, due: Duration) -> Result<()> {
        let entry = self.take_unacked(number)?;
        self.ready.insert(number, Entry { due, redelivered: None, ..entry });
        Ok(())
    }

    /// Records the end of the consumer, which requeues its deliveries, read or not.
    pub(super) fn requeue(&mut self, order: RequeueOrder) {
        self.requeue_order = order;
        for entry in self.ready.values_mut().filter(|entry| entry.redelivered == Some(false)) {
            entry.redelivered = None;
        }
        for entry in self.unacked.values_mut() {
            entry.redelivered = Some(true);
        }
        self.ready.append(&mut self.unacked);
    }

    /// Accounts for the `count` oldest ready messages, which a purge or a length limit removed.
    pub(super) fn discard(&mut self, count: usize) -> Result<()> {
        let n_ready = self.ready.len();
        for _ in 0..count {
            let oldest = self.ready.pop_first();
            let (_, entry) = oldest.with_context(|| format!("D2: {count} of {n_ready} removed"))?;
            self.release(&entry);
        }
        Ok(())
    }

    /// Checks that no ready message has been due for longer than `limit`.
    pub(super) fn check_overdue(&self, now: Duration, limit: Duration) -> Result<()> {
        match self.ready.iter().find(|(_, entry)| entry.due + limit < now) {
            Some((number, entry)) => bail!("D1: message {number} is {:?} overdue", now - entry.due),
            None => Ok(()),
        }
    }

    /// Returns the number of messages that have yet to be delivered.
    pub(super) fn n_ready(&self) -> usize {
        self.ready.len()
    }

    /// Returns the number that the next message will get.
    pub(super) fn n_issued(&self) -> u64 {
        self.n_issued
    }

    fn take_unacked(&mut self, number: u64) -> Result<Entry> {
        self.unacked.remove(&number).with_context(|| format!("message {number} is not unacked"))
    }

    fn release(&self, entry: &Entry) {
        self.live_bytes.fetch_sub(entry.size as u64, Ordering::Relaxed);
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.ready.values().chain(self.unacked.values()).for_each(|entry| self.release(entry));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(10);

    fn ledger(guarantee: Guarantee) -> (Ledger, [Vec<u8>; 3]) {
        let mut ledger = Ledger::new(1, guarantee, Arc::default());
        let bodies = [(); 3].map(|()| ledger.issue(100).unwrap());
        (ledger, bodies)
    }

    #[track_caller]
    fn assert_violates<T: std::fmt::Debug>(result: Result<T>, expected: &str) {
        let text = result.unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn settled_messages_leave_nothing_behind() {
        let (mut ledger, bodies) = ledger(Guarantee::Ordered);
        let live_bytes = Arc::clone(&ledger.live_bytes);
        assert_eq!(ledger.deliver(&bodies[0], false, NOW).unwrap(), Some(0));
        assert_eq!(live_bytes.load(Ordering::Relaxed), 300);
        ledger.ack(0).unwrap();
        ledger.discard(1).unwrap();
        assert_eq!((ledger.ready.len(), ledger.unacked.len()), (1, 0));
        assert_eq!(live_bytes.load(Ordering::Relaxed), 100);
        drop(ledger);
        assert_eq!(live_bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn damaged_truncated_and_foreign_bodies_are_violations() {
        let (mut ledger, mut bodies) = ledger(Guarantee::Unordered);
        bodies[0][50] ^= 1;
        assert_violates(ledger.deliver(&bodies[0], false, NOW), "damaged");
        assert_violates(ledger.deliver(&bodies[1][..99], false, NOW), "99 of 100 bytes");
        for id in [Id::new(2, 0), Id::new(1, 3)] {
            assert_violates(ledger.deliver(&id.body(100), false, NOW), "does not belong");
        }
    }

    #[test]
    fn a_gap_is_a_violation_unless_unordered_or_discarded() {
        for guarantee in [Guarantee::Ordered, Guarantee::AtLeastOnce] {
            let (mut ledger, bodies) = ledger(guarantee);
            assert_violates(ledger.deliver(&bodies[1], false, NOW), "before message 0");
        }
        let (mut unordered, bodies) = ledger(Guarantee::Unordered);
        unordered.deliver(&bodies[1], false, NOW).unwrap();
        let (mut limited, bodies) = ledger(Guarantee::Ordered);
        limited.discard(2).unwrap();
        limited.deliver(&bodies[2], false, NOW).unwrap();
        assert_violates(limited.deliver(&bodies[0], true, NOW), "D3");
        assert_violates(limited.discard(1), "1 of 0 removed");
    }

    #[test]
    fn a_duplicate_must_be_permitted_and_flagged() {
        for guarantee in [Guarantee::Ordered, Guarantee::AtLeastOnce] {
            let (mut ledger, bodies) = ledger(guarantee);
            ledger.deliver(&bodies[0], false, NOW).unwrap();
            ledger.ack(0).unwrap();
            assert_violates(ledger.deliver(&bodies[0], false, NOW), "duplicate");
            let permitted = (guarantee == Guarantee::AtLeastOnce).then_some(None);
            assert_eq!(ledger.deliver(&bodies[0], true, NOW).ok(), permitted);
        }
    }

    #[test]
    fn redelivered_is_required_after_a_requeue_and_refused_before() {
        let (mut ledger, bodies) = ledger(Guarantee::Ordered);
        assert_violates(ledger.deliver(&bodies[0], true, NOW), "D4");
        ledger.requeue(RequeueOrder::Position);
        ledger.requeue(RequeueOrder::Position);
        assert_violates(ledger.deliver(&bodies[0], false, NOW), "D4");
        ledger.deliver(&bodies[1], true, NOW).unwrap();
        ledger.deliver(&bodies[2], false, NOW).unwrap();
    }

    #[test]
    fn only_a_quorum_queue_may_reorder_requeued_messages() {
        for order in [RequeueOrder::Position, RequeueOrder::Return] {
            let (mut ledger, bodies) = ledger(Guarantee::Ordered);
            ledger.deliver(&bodies[0], false, NOW).unwrap();
            ledger.requeue(order);
            let is_allowed = ledger.deliver(&bodies[1], true, NOW).is_ok();
            assert_eq!(is_allowed, order == RequeueOrder::Return);
            assert_violates(ledger.deliver(&bodies[2], false, NOW), "before message 0");
        }
    }

    #[test]
    fn a_delayed_message_may_be_neither_early_nor_overdue() {
        let mut ledger = Ledger::new(1, Guarantee::Unordered, Arc::default());
        let body = ledger.issue_delayed(100, NOW).unwrap();
        ledger.deliver(&body, false, NOW).unwrap();
        ledger.retry(0, 2 * NOW).unwrap();
        ledger.check_overdue(3 * NOW, NOW).unwrap();
        assert_violates(ledger.check_overdue(4 * NOW, NOW), "20s overdue");
        assert_violates(ledger.deliver(&body, false, NOW), "10s early");
    }

    #[test]
    fn outstanding_messages_are_limited() {
        let mut ledger = Ledger::new(1, Guarantee::Ordered, Arc::default());
        let entry = || Entry { size: 0, due: NOW, redelivered: None };
        ledger.unacked = (1..MAX_OUTSTANDING as u64).map(|number| (number, entry())).collect();
        ledger.issue(100).unwrap();
        assert_violates(ledger.issue(100), "outstanding");
    }
}
