//! The source side of a migration: consumes one queue of the old broker and acknowledges messages
//! on request.
//!
//! It holds at most one prefetch window of unacknowledged messages, and stops only when the queue
//! has no ready messages, so a successful migration causes no redelivery. After a signal it yields
//! the rest of that window and ends.

use super::connection::{CHANNEL, Connection, Endpoint, Event, Message};
use super::interrupt::Interrupt;
use super::requeue::delivery_limit;
use crate::output::print_line;
use anyhow::bail;
use leveret_api::Queue;
use leveret_client::POLL_INTERVAL;
use leveret_codec::amqp::{AMQPClass, basic, queue};
use leveret_codec::{put_ack, put_method, put_nack, short_string};
use std::time::Duration;

const CONSUMER_TAG: &str = "leveret-migrate";

/// The largest prefetch. It bounds the duplicates after an interruption.
const PREFETCH_MAX: u16 = 500;

/// The largest prefetch if a kill of the command would count against a delivery limit. Each window
/// costs a request to the target and a sync of its disk.
const PREFETCH_COUNTED: u16 = 50;

/// The prefetch when the old broker does not report the size of its messages.
const PREFETCH_UNKNOWN_SIZE: u16 = 100;

/// Byte budget for a prefetch window of average messages; the old broker holds them in memory.
const PREFETCH_BYTES: u64 = 16 * 1024 * 1024;

/// How long a queue may report ready messages without delivering one before its migration fails.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// After a signal, how long a prefetch window that is not full must stay idle before the consumer
/// is cancelled.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// The result of [`Source::next`].
pub(super) enum Next {
    Message(Message),
    /// The messages received so far must be acknowledged before more can arrive.
    Flush,
    /// No more messages will arrive.
    End,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    /// Consuming; the count is how many more messages are expected.
    Consuming(u32),
    /// Consuming, and waiting for the queue's count of ready messages.
    Counting,
    /// Waiting for `basic.cancel-ok`.
    Cancelling,
    /// Polling with `basic.get`; the count is the number of outstanding responses.
    Getting(u16),
    /// Waiting for the outstanding `basic.get` responses, without sending more requests.
    LastGets(u16),
    Ended,
}

/// A queue on the old broker.
pub(super) struct Source {
    connection: Connection,
    queue: String,
    state: State,
    prefetch: u16,
    n_unacked: usize,
    /// Delivery tags whose acknowledgement waits for the cancel. They count in `n_unacked`.
    deferred_acks: Vec<u64>,
    interrupt: Interrupt,
    /// Idle time since the last message.
    stalled: Duration,
    /// Ready messages and consumers when the queue was opened.
    n_ready: u32,
    n_consumers: u32,
}

impl Source {
    /// Connects and counts the queue's messages without consuming any.
    pub(super) fn open(
        endpoint: &Endpoint<'_>,
        queue: &str,
        interrupt: Interrupt,
    ) -> anyhow::Result<Self> {
        let mut connection = Connection::open(endpoint)?;
        connection.send(&passive_declare(queue))?;
        let counts = loop {
            if let Event::Method(AMQPClass::Queue(queue::AMQPMethod::DeclareOk(counts))) =
                connection.next_event()?
            {
                break counts;
            }
        };
        Ok(Self {
            connection,
            queue: queue.to_owned(),
            state: State::Ended,
            prefetch: 1,
            n_unacked: 0,
            deferred_acks: Vec::new(),
            interrupt,
            stalled: Duration::ZERO,
            n_ready: counts.message_count,
            n_consumers: counts.consumer_count,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.n_ready == 0
    }

    pub(super) fn n_consumers(&self) -> u32 {
        self.n_consumers
    }

    /// Returns the delivery limit against which the old broker counts a return of the messages.
    pub(super) fn counted_limit(&self, queue_info: &Queue) -> Option<u64> {
        // Only a quorum queue has a limit, and it is consumed, which leveret does not count.
        if self.connection.knows_links() { None } else { delivery_limit(queue_info) }
    }

    /// Starts consuming. `queue_info` is the queue's entry in the old broker's HTTP API.
    pub(super) fn start(&mut self, queue_info: &Queue) -> anyhow::Result<()> {
        self.prefetch = prefetch(queue_info);
        let is_quorum = queue_info.kind == "quorum";
        let is_used = self.n_consumers > 0;
        let has_one_active =
            queue_info.arguments.get("x-single-active-consumer") == Some(&true.into());
        if is_quorum && is_used && has_one_active {
            bail!("its single active consumer is still connected to the old broker; stop it");
        }
        if is_quorum && let Some(limit) = self.counted_limit(queue_info) {
            self.prefetch = self.prefetch.min(PREFETCH_COUNTED);
            print_line(&format!(
                "Warning: killing this command would count as a failed delivery of up to {} messages of {}, and the old broker drops those at a delivery limit ({limit}). Stop it with one Ctrl-C instead.",
                self.prefetch, self.queue
            ));
        }
        // Cancelling the last consumer would delete an auto-delete queue with its remaining
        // messages. On a classic queue, an exclusive or single active consumer blocks other
        // consumers, but not `basic.get`.
        if queue_info.auto_delete || (is_used && !is_quorum) {
            self.state = State::Getting(0);
            return Ok(());
        }
        let qos = basic::Qos { prefetch_count: self.prefetch, global: false };
        self.send(basic::AMQPMethod::Qos(qos))?;
        self.state = State::Consuming(self.n_ready);
        self.send(basic::AMQPMethod::Consume(basic::Consume {
            queue: short_string(&self.queue),
            consumer_tag: CONSUMER_TAG.into(),
            ..basic::Consume::default()
        }))
    }

    /// Waits for the next message.
    pub(super) fn next(&mut self) -> anyhow::Result<Next> {
        loop {
            let is_full = self.n_unacked >= usize::from(self.prefetch);
            let is_quiet = is_full || self.stalled >= QUIET_PERIOD;
            let is_interrupted = self.interrupt.is_requested();
            match self.state {
                State::Ended | State::LastGets(0) => return Ok(Next::End),
                State::Getting(_) if is_interrupted => {
                    self.stop()?;
                    continue;
                }
                // A quorum queue may requeue deliveries that race with the cancel, so wait until
                // none is in transit.
                State::Consuming(_) if is_interrupted && is_quiet => self.stop()?,
                State::Consuming(_) if is_interrupted => {}
                State::Consuming(_) if is_full => return Ok(Next::Flush),
                State::Consuming(0) | State::Getting(0) if self.n_unacked > 0 => {
                    return Ok(Next::Flush);
                }
                State::Consuming(0) => {
                    self.connection.send(&passive_declare(&self.queue))?;
                    self.state = State::Counting;
                }
                State::Getting(0) => self.send_gets()?,
                _ => {}
            }
            let event = self.connection.next_event()?;
            if let Some(message) = self.handle(event)? {
                return Ok(Next::Message(message));
            }
        }
    }

    fn handle(&mut self, event: Event) -> anyhow::Result<Option<Message>> {
        use basic::AMQPMethod::{Cancel, CancelOk, GetEmpty};
        match (event, self.state) {
            (Event::Message(message), _) => {
                match &mut self.state {
                    State::Consuming(n) => *n = n.saturating_sub(1),
                    State::Getting(n) | State::LastGets(n) => *n = n.saturating_sub(1),
                    State::Counting | State::Cancelling | State::Ended => {}
                }
                self.n_unacked += 1;
                self.stalled = Duration::ZERO;
                return Ok(Some(message));
            }
            // The expected messages may have expired or gone to another consumer.
            (Event::Idle, State::Consuming(_)) => {
                self.stalled += POLL_INTERVAL;
                self.state = State::Consuming(0);
            }
            (
                Event::Method(AMQPClass::Queue(queue::AMQPMethod::DeclareOk(counts))),
                State::Counting,
            ) => match counts.message_count {
                0 => self.stop()?,
                n if self.stalled >= STALL_TIMEOUT => bail!(
                    "the old broker has {n} ready messages and delivers none; another consumer may be the active one"
                ),
                n => self.state = State::Consuming(n),
            },
            (
                Event::Method(AMQPClass::Basic(GetEmpty(_))),
                State::Getting(n) | State::LastGets(n),
            ) => self.state = State::LastGets(n.saturating_sub(1)),
            (Event::Method(AMQPClass::Basic(CancelOk(_))), _) => self.state = State::Ended,
            (Event::Method(AMQPClass::Basic(Cancel(_))), _) => {
                self.state = State::Ended;
                bail!("the old broker cancelled the consumer; the queue was deleted or is down");
            }
            _ => {}
        }
        Ok(None)
    }

    fn send_gets(&mut self) -> anyhow::Result<()> {
        let get = basic::Get { queue: short_string(&self.queue), no_ack: false };
        let get = AMQPClass::Basic(basic::AMQPMethod::Get(get));
        let n = self.prefetch;
        self.connection
            .send_frames(|out, _| (0..n).for_each(|_| put_method(out, CHANNEL, &get)))?;
        self.state = State::Getting(n);
        Ok(())
    }

    /// Stops requesting messages. [`Source::next`] then yields those in transit, and ends.
    pub(super) fn stop(&mut self) -> anyhow::Result<()> {
        match self.state {
            State::Consuming(_) | State::Counting => {
                self.state = State::Cancelling;
                let cancel = basic::Cancel { consumer_tag: CONSUMER_TAG.into(), nowait: false };
                self.send(basic::AMQPMethod::Cancel(cancel))?;
            }
            State::Getting(n) => self.state = State::LastGets(n),
            State::Cancelling | State::LastGets(_) | State::Ended => {}
        }
        self.send_acks()
    }

    /// Acknowledges messages, which removes them from the old broker.
    pub(super) fn acknowledge(&mut self, messages: &[Message]) -> anyhow::Result<()> {
        self.deferred_acks.extend(messages.iter().map(|message| message.tag));
        // An acknowledgement opens the prefetch window, which must fill up before the cancel.
        let is_consuming = matches!(self.state, State::Consuming(_) | State::Counting);
        if is_consuming && self.interrupt.is_requested() {
            return Ok(());
        }
        self.send_acks()
    }

    fn send_acks(&mut self) -> anyhow::Result<()> {
        let tags = std::mem::take(&mut self.deferred_acks);
        assert!(tags.len() <= self.n_unacked, "a message is acknowledged once");
        self.n_unacked -= tags.len();
        Ok(self.connection.send_frames(|out, _| {
            tags.iter().for_each(|tag| put_ack(out, CHANNEL, *tag, false));
        })?)
    }

    /// Returns the unacknowledged messages to the queue, and closes the connection.
    pub(super) fn close(mut self) -> anyhow::Result<()> {
        if self.n_unacked > 0 {
            // rabbitmq: from 4.3 on a nack does not count against the delivery limit, while a
            // closed connection does
            self.connection.send_frames(|out, _| put_nack(out, CHANNEL, 0, true, true))?;
        }
        Ok(self.connection.close()?)
    }

    fn send(&mut self, method: basic::AMQPMethod) -> anyhow::Result<()> {
        Ok(self.connection.send(&AMQPClass::Basic(method))?)
    }
}

pub(super) fn passive_declare(queue: &str) -> AMQPClass {
    let declare =
        queue::Declare { queue: short_string(queue), passive: true, ..queue::Declare::default() };
    AMQPClass::Queue(queue::AMQPMethod::Declare(declare))
}

pub(super) fn prefetch(queue_info: &Queue) -> u16 {
    let totals = queue_info.message_bytes.zip(queue_info.messages);
    let Some(average) = totals.and_then(|(bytes, n_messages)| bytes.checked_div(n_messages)) else {
        return PREFETCH_UNKNOWN_SIZE;
    };
    (PREFETCH_BYTES / average.max(1)).clamp(1, PREFETCH_MAX.into()) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_api::read;
    use serde_json::json;

    #[test]
    fn the_prefetch_shrinks_as_messages_grow() {
        let of =
            |bytes: u64, n: u64| prefetch(&read(&json!({"message_bytes": bytes, "messages": n})));
        assert_eq!([of(0, 9), of(10 << 20, 10), of(100 << 20, 1)], [PREFETCH_MAX, 16, 1]);
        assert_eq!([of(0, 0), prefetch(&read(&json!({})))], [PREFETCH_UNKNOWN_SIZE; 2]);
    }
}
