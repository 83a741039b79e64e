//! Reads a stream of the old broker over AMQP 0-9-1, which has no method that returns its end.

use crate::migrate::connection::{CHANNEL, Connection, Endpoint, Event, Message};
use crate::migrate::interrupt::Interrupt;
use crate::migrate::source::{STALL_TIMEOUT, passive_declare, prefetch};
use anyhow::{Context as _, bail, ensure};
use leveret_api::Queue;
use leveret_client::POLL_INTERVAL;
use leveret_codec::amqp::{AMQPClass, basic, queue};
use leveret_codec::amqp_types::{AMQPValue, FieldTable};
use leveret_codec::{Properties, put_ack, short_string};
use std::time::Duration;

/// The consumer argument and the header with an offset.
pub(super) const OFFSET: &str = "x-stream-offset";

/// The last batch of a stream is complete if no message follows for this long, nor before the
/// response to a request that is sent afterwards.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// The prefetch for the last batch.
const PREFETCH_LAST: u16 = 100;

/// Returns an offset above those of all present messages, or `None` if the stream is empty.
///
/// The count in `queue.declare-ok` is a statistic that lags, so two consumers find the end: one
/// reads the last batch, and the first new message ends the search if publishers are active.
pub(super) fn find_end(
    endpoint: &Endpoint<'_>,
    name: &str,
    interrupt: &Interrupt,
) -> anyhow::Result<Option<u64>> {
    let mut connection = connect(endpoint, PREFETCH_LAST)?;
    for start in ["last", "next"] {
        consume(&mut connection, name, start, AMQPValue::LongString(start.into()))?;
    }
    // `quiet` counts from the last message, or else from the start of the consumers.
    let mut end = None;
    let mut quiet = Duration::ZERO;
    let mut is_waiting = true;
    connection.send(&passive_declare(name))?;
    loop {
        interrupt.check()?;
        match next_event(&mut connection)? {
            Event::Message(message) if message.consumer_tag == "next" => {
                end = Some(offset_of(&message)?).filter(|offset| *offset > 0);
                break;
            }
            Event::Message(message) => {
                (end, quiet) = (Some(offset_of(&message)? + 1), Duration::ZERO);
            }
            Event::Idle if !is_waiting => {
                quiet += POLL_INTERVAL;
                is_waiting = quiet >= QUIET_PERIOD;
                if is_waiting {
                    connection.send(&passive_declare(name))?;
                }
            }
            Event::Method(AMQPClass::Queue(queue::AMQPMethod::DeclareOk(counts))) => {
                is_waiting = false;
                let n = counts.message_count;
                if quiet >= QUIET_PERIOD && (end.is_some() || n == 0) {
                    break;
                }
                ensure!(quiet < STALL_TIMEOUT, "the old broker has {n} messages and delivers none");
            }
            _ => {}
        }
    }
    connection.close()?;
    Ok(end)
}

/// A consumer of the messages below an offset.
pub(super) struct Reader<'a> {
    endpoint: &'a Endpoint<'a>,
    queue: &'a Queue,
    connection: Connection,
    interrupt: &'a Interrupt,
    gaps: Gaps,
    /// The lowest offset that the next message may have.
    next: u64,
    end: u64,
}

impl<'a> Reader<'a> {
    /// Starts at the offset `from`, or else at the oldest message.
    pub(super) fn open(
        endpoint: &'a Endpoint<'a>,
        queue: &'a Queue,
        from: Option<u64>,
        end: u64,
        interrupt: &'a Interrupt,
    ) -> anyhow::Result<Self> {
        let mut connection = connect(endpoint, prefetch(queue))?;
        let start = match from {
            Some(offset) => AMQPValue::LongLongInt(offset.try_into()?),
            None => AMQPValue::LongString("first".into()),
        };
        consume(&mut connection, &queue.name, "leveret-migrate", start)?;
        let gaps = Gaps::default();
        Ok(Self { endpoint, queue, connection, interrupt, gaps, next: from.unwrap_or(0), end })
    }

    /// Waits for the next message and returns it with its offset. Offsets may have gaps, because
    /// RabbitMQ's records of the readers' positions take offsets too.
    pub(super) fn next(&mut self) -> anyhow::Result<Option<(u64, Message)>> {
        let mut stalled = Duration::ZERO;
        while self.next < self.end {
            match next_event(&mut self.connection)? {
                Event::Message(message) => {
                    let offset = offset_of(&message)?;
                    ensure!(offset >= self.next, "the old broker repeated the offset {offset}");
                    self.next = offset + 1;
                    self.gaps.note(offset);
                    return Ok((offset < self.end).then_some((offset, message)));
                }
                Event::Idle => {
                    self.interrupt.check()?;
                    stalled += POLL_INTERVAL;
                    let next = self.next;
                    let end = self.end;
                    ensure!(
                        stalled < STALL_TIMEOUT,
                        "the old broker does not deliver the offsets from {next} to {end}"
                    );
                }
                _ => {}
            }
        }
        Ok(None)
    }

    /// Fails if retention may have caused a gap among the offsets read since the previous call.
    pub(super) fn check_gaps(&mut self) -> anyhow::Result<()> {
        let endpoint = self.endpoint;
        let queue = self.queue;
        let interrupt = self.interrupt;
        self.gaps.check(|| {
            let mut probe = Reader::open(endpoint, queue, None, u64::MAX, interrupt)?;
            let (oldest, _) = probe.next()?.context("the old stream has no oldest message")?;
            probe.connection.close()?;
            Ok(oldest)
        })
    }

    pub(super) fn close(mut self) -> anyhow::Result<()> {
        self.check_gaps()?;
        Ok(self.connection.close()?)
    }
}

/// The gaps between the offsets that a reader has seen.
#[derive(Default)]
struct Gaps {
    previous: Option<u64>,
    /// The start of the earliest gap that has not been checked.
    unchecked: Option<u64>,
}

impl Gaps {
    fn note(&mut self, offset: u64) {
        let expected = self.previous.replace(offset).map(|previous| previous + 1);
        self.unchecked = self.unchecked.or_else(|| expected.filter(|expected| *expected < offset));
    }

    /// A gap is harmless if the stream still begins before it. `oldest` reads its first offset.
    fn check(&mut self, oldest: impl FnOnce() -> anyhow::Result<u64>) -> anyhow::Result<()> {
        let Some(start) = self.unchecked.take() else { return Ok(()) };
        ensure!(
            oldest()? <= start,
            "retention at the old broker has overtaken the copy at the offset {start}; raise the \
             limits there or stop the publishers, and run this again"
        );
        Ok(())
    }
}

fn connect(endpoint: &Endpoint<'_>, prefetch_count: u16) -> anyhow::Result<Connection> {
    let mut connection = Connection::open(endpoint)?;
    let qos = basic::Qos { prefetch_count, global: false };
    connection.send(&AMQPClass::Basic(basic::AMQPMethod::Qos(qos)))?;
    Ok(connection)
}

fn consume(
    connection: &mut Connection,
    name: &str,
    tag: &str,
    start: AMQPValue,
) -> anyhow::Result<()> {
    let mut arguments = FieldTable::default();
    arguments.insert(OFFSET.into(), start);
    let queue = short_string(name);
    let consumer_tag = short_string(tag);
    let consume = basic::Consume { queue, consumer_tag, arguments, ..basic::Consume::default() };
    Ok(connection.send(&AMQPClass::Basic(basic::AMQPMethod::Consume(consume)))?)
}

/// Waits for an event. A message is acknowledged at once, which in a stream only grants credit.
fn next_event(connection: &mut Connection) -> anyhow::Result<Event> {
    let event = connection.next_event()?;
    match &event {
        Event::Message(message) => {
            connection.send_frames(|out, _| put_ack(out, CHANNEL, message.tag, false))?;
        }
        Event::Method(AMQPClass::Basic(basic::AMQPMethod::Cancel(_))) => {
            bail!("the old broker cancelled the consumer; the stream was deleted or is down")
        }
        _ => {}
    }
    Ok(event)
}

fn offset_of(message: &Message) -> anyhow::Result<u64> {
    number_header(&message.properties, OFFSET).context("the old broker sent no stream offset")
}

pub(super) fn number_header(properties: &[u8], name: &str) -> Option<u64> {
    Properties::new(properties).headers()?.get(name)?.as_i64()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(offsets: &[u64]) -> Gaps {
        let mut gaps = Gaps::default();
        offsets.iter().for_each(|offset| gaps.note(*offset));
        gaps
    }

    #[test]
    fn gap_is_a_loss_only_if_the_stream_now_begins_after_it() {
        assert!(after(&[7, 8, 9]).check(|| bail!("no gap needs a probe")).is_ok());
        assert!(after(&[7, 9, 20]).check(|| Ok(7)).is_ok());
        let error = after(&[7, 20, 22]).check(|| Ok(20)).unwrap_err().to_string();
        assert!(error.contains("overtaken the copy at the offset 8"), "{error}");
    }
}
