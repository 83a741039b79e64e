//! Live tails: bounded copies of the messages that enter the cluster through this node, for a queue
//! or exchange that an operator watches.
//!
//! Without a tail, the cost is one atomic load per batch for a queue, and one per message that is
//! routed without the route cache. A tail never makes a publisher wait for its watcher: it counts
//! the messages for which it has no room.

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use leveret_engine::topology::Vhost;
use leveret_engine::view::AdminMessage;
use leveret_engine::view::traffic::{
    Object, Source, TailPage, TailPosition, TailedMessage, Target, TooManyTails,
};
use leveret_engine::{Block, QueueId, Record, Routed, Timestamp};
use parking_lot::Mutex;

/// The most tails of one vhost. The watchers of one object share a tail.
const VHOST_TAILS_MAX: usize = 8;

/// The most tails of the node.
const NODE_TAILS_MAX: usize = 32;

/// The messages that a tail holds, and the most that it copies in a second.
const MESSAGES_MAX: usize = 256;

/// The bytes that are kept of a body. Larger properties are left out.
const PART_BYTES_MAX: usize = 4096;

/// How long a tail outlives its last poll, in milliseconds.
const IDLE_MAX_MS: u64 = 15_000;

/// The tails of a node.
#[derive(Default)]
pub(crate) struct Tails {
    /// Has the [`bit`] of each queue with a tail. Written under the lock.
    queue_bits: AtomicU64,
    /// Whether an exchange has a tail. Written under the lock.
    has_exchanges: AtomicBool,
    all: Mutex<Vec<Tail>>,
}

/// Narrows the tail of an exchange to some of its messages, before the limits apply.
pub struct TailSelector {
    /// The watchers with the same name share a tail.
    pub name: Arc<str>,
    /// Returns the routing key to show for a message, or `None` to leave it out.
    pub select: Box<dyn Fn(Record<'_>) -> Option<String> + Send>,
}

struct Tail {
    id: u64,
    target: Target,
    selector: Option<TailSelector>,
    polled_at: Timestamp,
    n_seen: u64,
    /// The latest copies, each with the number of messages that were seen before it.
    kept: VecDeque<(u64, Arc<TailedMessage>)>,
}

impl Tails {
    /// Returns whether [`Self::offer_queued`] is worth calling.
    #[inline]
    pub(crate) fn may_watch_queue(&self, queue: QueueId) -> bool {
        self.queue_bits.load(Ordering::Relaxed) & bit(queue) != 0
    }

    /// Shows messages that are sent to a queue to its tail, if it has one.
    #[cold]
    pub(crate) fn offer_queued(
        &self,
        queue: QueueId,
        block: &Block,
        source: impl Fn() -> Source,
        now: Timestamp,
    ) {
        let mut all = self.all.lock();
        if let Some(tail) = all.iter_mut().find(|it| it.target.object == Object::Queue(queue)) {
            tail.offer(block.len(), |at| copy(&block.record(at), source(), now), now);
        }
    }

    /// Returns whether [`Self::offer_routed`] is worth calling.
    #[inline]
    pub(crate) fn watches_exchanges(&self) -> bool {
        self.has_exchanges.load(Ordering::Relaxed)
    }

    /// Shows a message to the tails of the exchanges that it has passed, and returns whether there
    /// are any. `message` returns a block with the message, and its publisher.
    #[cold]
    pub(crate) fn offer_routed(
        &self,
        vhost: &Vhost,
        routed: &Routed,
        message: impl Fn() -> (Block, Source),
        now: Timestamp,
    ) -> bool {
        let mut is_watched = false;
        let message = LazyCell::new(message);
        for tail in self.all.lock().iter_mut().filter(|it| it.target.vhost == *vhost.name()) {
            if let Object::Exchange(name) = &tail.target.object
                && vhost.passed(routed).any(|exchange| exchange.name == *name)
            {
                is_watched = true;
                tail.offer_one(&message, now);
            }
        }
        is_watched
    }

    /// Returns the messages from `from` on, and whether this poll has started the tail. A new tail
    /// gets the id `new_id`.
    pub(crate) fn poll(
        &self,
        target: &Target,
        selector: Option<TailSelector>,
        from: Option<TailPosition>,
        new_id: u64,
        now: Timestamp,
    ) -> Result<(TailPage, bool), TooManyTails> {
        let mut all = self.all.lock();
        let name = selector.as_ref().map(|selector| &selector.name);
        let is_same = |tail: &Tail| {
            tail.target == *target && tail.selector.as_ref().map(|own| &own.name) == name
        };
        if let Some(tail) = all.iter_mut().find(|tail| is_same(tail)) {
            tail.polled_at = now;
            return Ok((tail.page(from), false));
        }
        if all.iter().filter(|it| it.target.vhost == target.vhost).count() >= VHOST_TAILS_MAX {
            return Err(TooManyTails { scope: "vhost", max: VHOST_TAILS_MAX });
        }
        if all.len() >= NODE_TAILS_MAX {
            return Err(TooManyTails { scope: "node", max: NODE_TAILS_MAX });
        }
        let tail = Tail {
            id: new_id,
            target: target.clone(),
            selector,
            polled_at: now,
            n_seen: 0,
            kept: VecDeque::new(),
        };
        let page = tail.page(from);
        all.push(tail);
        self.set_switches(&all);
        Ok((page, true))
    }

    /// Ends the tails that are no longer polled.
    pub(crate) fn sweep(&self, now: Timestamp) {
        self.retain(|tail| now.since(tail.polled_at) < IDLE_MAX_MS);
    }

    /// Ends the tails of a deleted vhost.
    pub(crate) fn forget_vhost(&self, vhost: &str) {
        self.retain(|tail| *tail.target.vhost != *vhost);
    }

    fn retain(&self, keep: impl Fn(&Tail) -> bool) {
        let mut all = self.all.lock();
        all.retain(keep);
        self.set_switches(&all);
    }

    fn set_switches(&self, all: &[Tail]) {
        let mut queue_bits = 0;
        let mut has_exchanges = false;
        for tail in all {
            match tail.target.object {
                Object::Queue(queue) => queue_bits |= bit(queue),
                Object::Exchange(_) => has_exchanges = true,
            }
        }
        self.queue_bits.store(queue_bits, Ordering::Relaxed);
        self.has_exchanges.store(has_exchanges, Ordering::Relaxed);
    }
}

impl Tail {
    /// Offers the only message of a block, unless the selector leaves it out.
    fn offer_one(
        &mut self,
        message: &LazyCell<(Block, Source), impl FnOnce() -> (Block, Source)>,
        now: Timestamp,
    ) {
        let shown_key = match &self.selector {
            Some(selector) => match (selector.select)(message.0.record(0)) {
                None => return,
                key => key,
            },
            None => None,
        };
        let copy_one = |_| {
            let (block, source) = &**message;
            let mut tailed = copy(&block.record(0), source.clone(), now);
            if let Some(key) = &shown_key {
                tailed.message.routing_key = key[..key.floor_char_boundary(PART_BYTES_MAX)].into();
            }
            tailed
        };
        self.offer(1, copy_one, now);
    }

    /// Counts `n` messages, and copies as many as fit. A copy stays for at least a second.
    fn offer(&mut self, n: u32, copy: impl Fn(u32) -> TailedMessage, now: Timestamp) {
        for at in 0..n {
            if self.kept.len() == MESSAGES_MAX {
                if now.since(self.kept[0].1.at) < 1000 {
                    break;
                }
                self.kept.pop_front();
            }
            self.kept.push_back((self.n_seen + u64::from(at), Arc::new(copy(at))));
        }
        self.n_seen += u64::from(n);
    }

    /// Without a position in this tail, the page is empty and the watcher starts at the end.
    fn page(&self, from: Option<TailPosition>) -> TailPage {
        let own = from.filter(|it| it.tail == self.id && it.n_seen <= self.n_seen);
        let start = own.map_or(self.n_seen, |it| it.n_seen);
        let messages = self.kept.iter().filter(|(n_before, _)| *n_before >= start);
        let messages: Vec<_> = messages.map(|(_, message)| Arc::clone(message)).collect();
        TailPage {
            next: TailPosition { tail: self.id, n_seen: self.n_seen },
            n_skipped: self.n_seen - start - messages.len() as u64,
            is_interrupted: from.is_some() && own.is_none(),
            messages,
        }
    }
}

#[inline]
fn bit(queue: QueueId) -> u64 {
    1 << (queue.0 % 64)
}

/// Copies a message. A record's `BCC` keys are in neither its routing key nor its properties.
fn copy(record: &Record<'_>, source: Source, at: Timestamp) -> TailedMessage {
    let body = record.body().bytes();
    let properties = record.properties();
    let lacks_properties = properties.len() > PART_BYTES_MAX;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let message = AdminMessage {
        exchange: text(record.exchange()),
        routing_key: text(record.routing_key()),
        properties: if lacks_properties { vec![0, 0] } else { properties.to_vec() },
        body: body.get(..PART_BYTES_MAX).unwrap_or(body).to_vec(),
        body_bytes: body.len() as u64,
        ..AdminMessage::default()
    };
    TailedMessage { at, source, message, lacks_properties }
}

#[cfg(test)]
mod tests {
    use leveret_engine::view::traffic::SourceKind;
    use leveret_engine::{Body, NewRecord};

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);

    fn queue(vhost: &str, id: u64) -> Target {
        Target { vhost: vhost.into(), object: Object::Queue(QueueId(id)) }
    }

    fn poll(tails: &Tails, from: Option<TailPosition>, now: Timestamp) -> TailPage {
        tails.poll(&queue("/", 1), None, from, now.0, now).unwrap().0
    }

    /// Offers `n` messages whose body and properties both are `bytes`.
    fn offer(tails: &Tails, n: usize, bytes: &[u8], now: Timestamp) {
        let mut block = Block::new();
        for _ in 0..n {
            block.push(&NewRecord {
                address: b"\x01x\x01k",
                properties: bytes,
                persistent: false,
                priority: 0,
                expires_at: None,
                body: Body::Inline(bytes),
            });
        }
        let source = || Source::internal(SourceKind::Broker, "").into_owned();
        tails.offer_queued(QueueId(1), &block, source, now);
    }

    #[test]
    fn flood_and_slow_watcher_lose_messages_and_learn_how_many() {
        let tails = Tails::default();
        let start = poll(&tails, None, NOW).next;
        offer(&tails, 1000, &[0, 0], NOW);
        let page = poll(&tails, Some(start), NOW);
        assert_eq!((page.messages.len(), page.n_skipped), (MESSAGES_MAX, 744));
        offer(&tails, 10, &[0, 0], NOW.plus(999));
        offer(&tails, 3, &[0, 0], NOW.plus(1000));
        let page = poll(&tails, Some(page.next), NOW.plus(1000));
        assert_eq!((page.messages.len(), page.n_skipped), (3, 10));
        let slow = poll(&tails, Some(start), NOW.plus(1000));
        assert_eq!((slow.messages.len(), slow.n_skipped), (MESSAGES_MAX, 757));
        assert!(poll(&tails, None, NOW.plus(1000)).messages.is_empty(), "a new watcher");
    }

    #[test]
    fn large_message_is_truncated() {
        let tails = Tails::default();
        let start = poll(&tails, None, NOW).next;
        offer(&tails, 1, &[0; PART_BYTES_MAX + 1], NOW);
        let kept = &poll(&tails, Some(start), NOW).messages[0];
        assert_eq!((kept.message.body.len(), kept.message.body_bytes), (PART_BYTES_MAX, 4097));
        assert!(kept.lacks_properties && kept.message.properties == [0, 0]);
    }

    #[test]
    fn tail_ends_without_polls_and_its_watcher_is_told() {
        let tails = Tails::default();
        let start = poll(&tails, None, NOW).next;
        tails.sweep(NOW.plus(IDLE_MAX_MS - 1));
        assert!(tails.may_watch_queue(QueueId(1)));
        tails.sweep(NOW.plus(IDLE_MAX_MS));
        assert!(!tails.may_watch_queue(QueueId(1)));
        assert!(poll(&tails, Some(start), NOW.plus(IDLE_MAX_MS)).is_interrupted);
    }

    #[test]
    fn tails_are_limited_per_vhost_and_node() {
        let tails = Tails::default();
        let refusal = |vhost: usize, id: usize| {
            let polled = tails.poll(&queue(&vhost.to_string(), id as u64), None, None, 0, NOW);
            polled.err().map(|it| it.scope)
        };
        assert!((0..NODE_TAILS_MAX).all(|n| refusal(n / VHOST_TAILS_MAX, n).is_none()));
        assert_eq!(
            [refusal(0, 0), refusal(0, 99), refusal(9, 99)],
            [None, Some("vhost"), Some("node")]
        );
        tails.forget_vhost("0");
        assert_eq!(refusal(9, 99), None);
    }
}
