//! The recent history exchange: a fanout exchange that replays its last messages to each new
//! binding.
//!
//! The history is in memory. A durable exchange also stores it in a backing queue, which is read
//! only when the broker restarts. RabbitMQ has kept the history across restarts since 4.3.
// rabbitmq: x-recent-history

use super::retained::{RetainedMessage, republish_block};
use crate::block::Block;
use crate::limits::HISTORY_BYTES_MAX;
use crate::time::Timestamp;
use leveret_codec::{Table, TableView, ValueView};
use std::collections::VecDeque;

pub(super) const LENGTH: &str = "x-recent-history-length";
const NO_STORE: &str = "x-recent-history-no-store";
/// The default number of retained messages.
const LENGTH_DEFAULT: usize = 20;

/// The prefix of a backing queue's name. The exchange name follows it.
pub(crate) const PREFIX: &str = crate::names::HISTORY_QUEUE_PREFIX;

/// Returns the name of a durable exchange's backing queue.
pub(super) fn queue_name(exchange: &str) -> String {
    format!("{PREFIX}{exchange}")
}

/// Returns whether this queue backs a recent history exchange.
pub fn is_queue(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Returns the arguments of the backing queue, which give it the same limits as the exchange's
/// history.
pub(crate) fn queue_arguments(exchange: &Table) -> Table {
    let mut arguments = Table::new();
    arguments.insert("x-max-length", length(exchange) as i64);
    arguments.insert("x-max-length-bytes", HISTORY_BYTES_MAX as i64);
    arguments
}

fn length(arguments: &Table) -> usize {
    let length = arguments.get(LENGTH).and_then(leveret_codec::Value::as_i64);
    length.map_or(LENGTH_DEFAULT, |n| usize::try_from(n).unwrap_or(0))
}

/// The last messages of an exchange.
#[derive(Debug)]
pub struct History {
    length: usize,
    /// Oldest first.
    messages: VecDeque<RetainedMessage>,
    bytes: usize,
}

impl History {
    pub(super) fn new(arguments: &Table) -> Self {
        Self { length: length(arguments), messages: VecDeque::new(), bytes: 0 }
    }

    /// Returns whether a message with these headers should be retained.
    pub(super) fn should_retain(headers: Option<TableView<'_>>) -> bool {
        headers.and_then(|table| table.get(NO_STORE)) != Some(ValueView::Bool(true))
    }

    /// Retains a message, and evicts the oldest ones that exceed the length or memory limit.
    pub(super) fn keep(&mut self, block: Block, now: Timestamp) {
        let Some(retained) = RetainedMessage::new(block, now) else { return };
        self.bytes += retained.memory();
        self.messages.push_back(retained);
        self.shrink_to(HISTORY_BYTES_MAX);
    }

    /// Evicts the oldest messages that exceed the length or `bytes_max`.
    #[doc(hidden)]
    pub fn shrink_to(&mut self, bytes_max: usize) {
        while (self.messages.len() > self.length || self.bytes > bytes_max)
            && let Some(oldest) = self.messages.pop_front()
        {
            self.bytes -= oldest.memory();
        }
    }

    /// Restores the messages of a stored block, as if they were published now.
    pub fn restore(&mut self, stored: &Block, now: Timestamp) {
        for message in (0..stored.len()).map(|at| stored.record(at)) {
            self.keep(republish_block(&message, message.properties(), now), now);
        }
    }

    /// Returns the messages, oldest first.
    pub fn messages(&self) -> impl Iterator<Item = &RetainedMessage> {
        self.messages.iter()
    }

    /// Returns the memory used by the messages, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Body, NewRecord};
    use leveret_codec::Value;

    fn block(body: &[u8]) -> Block {
        let mut block = Block::new();
        block.push(&NewRecord {
            address: b"\x01x\x01k",
            properties: &[0, 0],
            persistent: false,
            priority: 0,
            expires_at: Some(Timestamp(1500)),
            body: Body::Inline(body),
        });
        block
    }

    fn bodies(history: &History) -> Vec<Vec<u8>> {
        history.messages().map(|retained| retained.record().body().bytes().to_vec()).collect()
    }

    #[test]
    fn last_messages_are_retained_in_order() {
        let mut history = History::new(&Table(vec![(LENGTH.into(), Value::Int(3))]));
        for n in 0..10 {
            history.keep(block(&[n]), Timestamp(1000));
        }
        assert_eq!(bodies(&history), [[7], [8], [9]]);
        let bytes: usize = history.messages().map(RetainedMessage::memory).sum();
        assert_eq!(history.bytes(), bytes);
        let mut usual = History::new(&Table::new());
        (0..30).for_each(|n| usual.keep(block(&[n]), Timestamp(1000)));
        assert_eq!(usual.messages().count(), LENGTH_DEFAULT);
    }

    #[test]
    fn history_memory_is_bounded() {
        let mut history = History::new(&Table(vec![(LENGTH.into(), Value::Int(i32::MAX))]));
        let quarter = vec![0; HISTORY_BYTES_MAX / 4];
        for _ in 0..9 {
            history.keep(block(&quarter), Timestamp(1000));
            assert!(history.bytes() <= HISTORY_BYTES_MAX);
        }
        assert_eq!(history.messages().count(), 3);
        history.keep(block(&vec![0; HISTORY_BYTES_MAX]), Timestamp(1000));
        assert_eq!((history.messages().count(), history.bytes()), (0, 0));
    }

    #[test]
    fn ttl_restarts_on_replay() {
        let mut history = History::new(&Table::new());
        history.keep(block(b"a"), Timestamp(1000));
        let retained = history.messages().next().unwrap();
        assert_eq!(retained.to_replay_block(Timestamp(9000)).expires_at(0), Some(Timestamp(9500)));
        assert_eq!(retained.routing_keys().as_slice(), [b"k"]);
    }

    #[test]
    fn no_store_header_skips_the_history() {
        let should_retain = |value| {
            let table = Table(vec![(NO_STORE.into(), value)]).to_bytes();
            History::should_retain(Some(TableView::new(&table)))
        };
        assert!(!should_retain(Value::Bool(true)));
        assert!(
            should_retain(Value::Bool(false))
                && should_retain(Value::Int(1))
                && History::should_retain(None)
        );
    }
}
