//! Hot path. One producer: a connection, a channel and a thread that writes messages in batches.
//!
//! It is paced by TCP backpressure, by a window of unconfirmed messages, or by a fixed rate.

mod reader;

use std::io::Write;
use std::net::Shutdown;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::Instant;

use bytes::BytesMut;
use leveret_codec::put_method;

use self::reader::Reader;
use super::error::PerfError;
use super::latency::Stamp;
use super::shared::{Event, GRACE_PERIOD, ProducerState, Run};
use super::stream::Stream;
use super::template::{Batch, Publish};
use leveret_client::{ClientError, POLL_INTERVAL, connection_close, is_timeout};

const CHANNEL: u16 = 1;
/// Stack size of the reader thread.
const STACK_BYTES: usize = 128 * 1024;

/// Messages within one tick share a due time, which bounds the system calls at high rates.
const TICK_NS: f64 = 100_000.0;

/// Runs producer `index` until the run stops, `--messages` is reached, or the broker closes it.
pub(super) fn run(
    run: &Run,
    index: usize,
    events: &SyncSender<Event>,
    buffer: usize,
) -> Result<(), PerfError> {
    let plan = &run.plan;
    let name = format!("leveret perf producer {index}");
    let mut client = plan.endpoint.connect(&name, 0, buffer.min(64 * 1024))?;
    client.open_channel(CHANNEL)?;
    if plan.confirms > 0 {
        client.enable_confirms(CHANNEL)?;
    }
    let frame_max = client.frame_max;
    let keys = plan.producer_routing_keys(index);
    let batch = Batch::new(&Publish::new(plan, index, &keys, frame_max), buffer)?;
    let (mut stream, input) = client.into_parts();
    stream.socket.set_write_timeout(Some(POLL_INTERVAL))?;
    let state = &run.producers[index];
    let mut reader = Reader::new(stream.split_reader()?, input, frame_max, run, state);
    let mut producer = Producer { run, state, index, stream, batch, next: 0, sent: 0 };
    let _ = events.send(Event::Ready);
    let Some(started_ns) = run.wait_for_start() else { return producer.close(&mut reader) };
    if plan.confirms > 0 && plan.rate.is_none() {
        return producer.publish_with_confirms(&mut reader);
    }
    thread::scope(|scope| {
        let reader_thread = thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, || reader.read_until_closed())
            .map_err(|source| {
                PerfError::Client(ClientError::Resources {
                    what: "cannot start a thread".into(),
                    source,
                })
            })?;
        let write_result = match plan.rate {
            Some(rate) => producer
                .publish_at_rate(&Schedule::new(rate, index, run.producers.len()), started_ns),
            None => producer.publish_unthrottled(),
        };
        let write_result = write_result.and_then(|()| producer.send_close());
        if write_result.is_err() {
            // Wakes the reader. The socket may already be closed.
            let _ = producer.stream.socket.shutdown(Shutdown::Both);
        }
        let read = reader_thread.join().map_err(|_| PerfError::Thread)?;
        root_cause(write_result, read)
    })
}

/// Picks the error to report from a socket's writer and reader. A close sent by the broker takes
/// precedence over the broken pipe that it causes.
fn root_cause(
    write_result: Result<(), PerfError>,
    read: Result<(), PerfError>,
) -> Result<(), PerfError> {
    match (write_result, read) {
        (Ok(()), read) => read,
        (
            Err(_),
            Err(
                close @ (PerfError::Client(ClientError::ConnectionClosed { .. })
                | PerfError::Client(ClientError::ChannelClosed { .. })),
            ),
        ) => Err(close),
        (Err(write_result), _) => Err(write_result),
    }
}

struct Producer<'r> {
    run: &'r Run,
    state: &'r ProducerState,
    index: usize,
    stream: Stream,
    batch: Batch,
    /// Index in `batch` of the next message to write.
    next: usize,
    sent: u64,
}

impl Producer<'_> {
    /// Publishes as fast as the broker reads. One message per write is timed.
    fn publish_unthrottled(&mut self) -> Result<(), PerfError> {
        while !self.run.producing_stopped() {
            let n = self.clamp_to_batch(self.remaining());
            if n == 0 {
                break;
            }
            self.write_sampled(n)?;
        }
        Ok(())
    }

    /// Keeps `--confirms` messages in flight. One thread alternates between writing and reading,
    /// since a full window allows no write until a confirm is read.
    fn publish_with_confirms(&mut self, reader: &mut Reader<'_>) -> Result<(), PerfError> {
        let result = self.alternate_writes_and_reads(reader);
        let write_result = result.and_then(|()| self.send_close());
        let read = reader.read_until_closed();
        root_cause(write_result, read)
    }

    fn alternate_writes_and_reads(&mut self, reader: &mut Reader<'_>) -> Result<(), PerfError> {
        while !self.run.producing_stopped() {
            let capacity = self.state.window.lock().capacity();
            let n = self.clamp_to_batch(self.remaining().min(capacity));
            if n == 0 && self.remaining() == 0 {
                break;
            }
            if n == 0 {
                reader.read()?;
                continue;
            }
            let now_ns = self.run.clock.now_ns();
            self.state.window.lock().sent(n as u64, now_ns);
            self.write_sampled(n)?;
        }
        let deadline = Instant::now() + GRACE_PERIOD;
        while !self.state.window.lock().is_empty() && Instant::now() < deadline {
            reader.read()?;
        }
        Ok(())
    }

    /// Publishes at a fixed rate. Every message is stamped with its due time, however late it is
    /// sent.
    fn publish_at_rate(&mut self, schedule: &Schedule, started_ns: u64) -> Result<(), PerfError> {
        while !self.run.producing_stopped() && self.remaining() > 0 {
            self.run.sleep_until(started_ns + schedule.due_at_ns(self.sent));
            let now_ns = self.run.clock.now_ns();
            let due = schedule.due(now_ns - started_ns).saturating_sub(self.sent);
            let n = self.clamp_to_batch(due.min(self.remaining()).min(self.wait_for_capacity()));
            if n == 0 {
                continue;
            }
            self.stamp_each(n, |sequence| started_ns + schedule.due_at_ns(sequence));
            self.write(n)?;
        }
        self.wait_for_confirms();
        Ok(())
    }

    /// Returns the free slots in the confirm window, waiting up to [`POLL_INTERVAL`] if there are
    /// none. Unlimited without confirms.
    fn wait_for_capacity(&self) -> u64 {
        if self.run.plan.confirms == 0 {
            return u64::MAX;
        }
        let mut window = self.state.window.lock();
        if window.capacity() == 0 {
            self.state.capacity_freed.wait_for(&mut window, POLL_INTERVAL);
        }
        window.capacity()
    }

    /// Stamps the next `n` messages, adds them to the window and records their send lag.
    fn stamp_each(&mut self, n: usize, due_ns: impl Fn(u64) -> u64) {
        let now_ns = self.run.clock.now_ns();
        let confirms = self.run.plan.confirms > 0;
        let measured = self.run.measure_from_ns.load(Relaxed);
        let mut lag = self.state.send_lag.lock();
        let mut window = self.state.window.lock();
        for i in 0..n {
            let sequence = self.sent + i as u64;
            let due_ns = due_ns(sequence);
            self.batch.stamp(self.next + i, self.stamp(due_ns, sequence));
            if due_ns >= measured {
                lag.record(due_ns, now_ns, 1);
            }
            if confirms {
                window.sent(1, due_ns);
            }
        }
    }

    fn stamp(&self, due_ns: u64, sequence: u64) -> Stamp {
        Stamp { due_ns, run: self.run.id, producer: self.index as u16, sequence: sequence as u32 }
    }

    /// Returns the number of messages still to be sent.
    fn remaining(&self) -> u64 {
        self.run.plan.messages.map_or(u64::MAX, |n| n - self.sent)
    }

    /// Limits `wanted` to the messages left before the batch wraps around.
    fn clamp_to_batch(&self, wanted: u64) -> usize {
        (self.batch.len() - self.next).min(usize::try_from(wanted).unwrap_or(usize::MAX))
    }

    /// Writes `n` messages, stamping only the first with the current time.
    fn write_sampled(&mut self, n: usize) -> Result<(), PerfError> {
        let first = self.next;
        let now_ns = self.run.clock.now_ns();
        self.batch.stamp(first, self.stamp(now_ns, self.sent));
        let result = self.write(n);
        self.batch.clear_stamp(first);
        result
    }

    /// Writes the next `n` messages. If the run stops meanwhile, stops at a message boundary.
    fn write(&mut self, n: usize) -> Result<(), PerfError> {
        let range = self.batch.range(self.next, n);
        let mut at = range.start;
        let mut end = range.end;
        let mut deadline = None;
        while at < end {
            match self.stream.write(&self.batch.bytes()[at..end]) {
                Ok(written) => at += written,
                Err(error) if is_timeout(&error) => {
                    if self.run.producing_stopped() {
                        end = self.batch.boundary_at(at).1;
                        let deadline =
                            *deadline.get_or_insert_with(|| Instant::now() + GRACE_PERIOD);
                        if Instant::now() > deadline {
                            break;
                        }
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        let complete = self.batch.boundary_at(at).0 - self.next;
        self.sent += complete as u64;
        self.state.sent.store(self.sent, Relaxed);
        self.next = (self.next + complete) % self.batch.len();
        if at < end {
            return Err(ClientError::Timeout {
                request: "a write",
                seconds: GRACE_PERIOD.as_secs(),
            }
            .into());
        }
        self.flush(|run| !run.producing_stopped())
    }

    /// Sends the bytes that TLS has accepted, for as long as `patient` holds.
    fn flush(&mut self, patient: impl Fn(&Run) -> bool) -> Result<(), PerfError> {
        loop {
            match self.stream.flush() {
                Err(error) if !is_timeout(&error) => return Err(error.into()),
                Err(_) if patient(self.run) => {}
                _ => return Ok(()),
            }
        }
    }

    fn wait_for_confirms(&self) {
        let deadline = Instant::now() + GRACE_PERIOD;
        let mut window = self.state.window.lock();
        while !window.is_empty() && !self.state.closed.load(Relaxed) && Instant::now() < deadline {
            self.state.capacity_freed.wait_for(&mut window, POLL_INTERVAL);
        }
    }

    /// Sends `connection.close`. The response proves that the broker has read all earlier messages.
    fn send_close(&mut self) -> Result<(), PerfError> {
        let mut bytes = BytesMut::new();
        put_method(&mut bytes, 0, &connection_close());
        let deadline = Instant::now() + GRACE_PERIOD;
        while !bytes.is_empty() {
            match self.stream.write(&bytes) {
                Ok(n) => drop(bytes.split_to(n)),
                Err(error) if is_timeout(&error) && Instant::now() < deadline => {}
                Err(error) if is_timeout(&error) => {
                    return Err(ClientError::Timeout {
                        request: "a write",
                        seconds: GRACE_PERIOD.as_secs(),
                    }
                    .into());
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.flush(|_| Instant::now() < deadline)?;
        self.state.close_sent.store(true, Relaxed);
        Ok(())
    }

    fn close(&mut self, reader: &mut Reader<'_>) -> Result<(), PerfError> {
        self.send_close()?;
        reader.read_until_closed()
    }
}

/// Computes when each message of a fixed-rate producer is due. Times are nanoseconds since the
/// start of the run.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    offset_ns: f64,
    tick_ns: f64,
    /// Messages per tick, at least one; may be fractional.
    per_tick: f64,
}

impl Schedule {
    /// Creates a schedule of `rate` messages per second. Producer `index` of `producers` is offset,
    /// so that the producers interleave.
    fn new(rate: f64, index: usize, producers: usize) -> Self {
        let interval_ns = 1e9 / rate;
        let tick_ns = interval_ns.max(TICK_NS);
        let offset_ns = tick_ns * index as f64 / producers as f64;
        Self { offset_ns, tick_ns, per_tick: (tick_ns / interval_ns).max(1.0) }
    }

    /// Returns the total number of messages due by `elapsed_ns`.
    fn due(&self, elapsed_ns: u64) -> u64 {
        let since = elapsed_ns as f64 - self.offset_ns;
        if since < 0.0 {
            return 0;
        }
        let ticks = (since / self.tick_ns).floor() + 1.0;
        (ticks * self.per_tick).floor() as u64
    }

    /// Returns the due time of message `index`, counted from 0.
    fn due_at_ns(&self, index: u64) -> u64 {
        let tick = ((index + 1) as f64 / self.per_tick).ceil() - 1.0;
        (self.offset_ns + tick * self.tick_ns).ceil() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_rate_gives_every_message_its_own_time() {
        let schedule = Schedule::new(5_000.0, 0, 1);
        assert_eq!(schedule.due(0), 1);
        assert_eq!(schedule.due(199_999), 1);
        assert_eq!(schedule.due(200_000), 2);
        assert_eq!(schedule.due_at_ns(0), 0);
        assert_eq!(schedule.due_at_ns(3), 600_000);
        assert_eq!(schedule.due(1_000_000_000 - 1), 5_000);
    }

    #[test]
    fn high_rate_is_batched_into_ticks() {
        let schedule = Schedule::new(1_000_000.0, 0, 1);
        assert_eq!(schedule.due(0), 100);
        assert_eq!(schedule.due(99_999), 100);
        assert_eq!(schedule.due_at_ns(99), 0);
        assert_eq!(schedule.due_at_ns(100), 100_000);
    }

    #[test]
    fn every_message_is_due_at_its_time_and_not_before() {
        for rate in [0.3, 7.0, 999.9, 33_333.0, 123_456.7, 3e6] {
            let schedule = Schedule::new(rate, 1, 3);
            for index in (0..2_000).chain(1_000_000..1_001_000) {
                let at = schedule.due_at_ns(index);
                assert!(schedule.due(at + 1) > index, "{rate} {index}");
                let before = at.saturating_sub(2);
                assert!(before == 0 || schedule.due(before) <= index, "{rate} {index}");
            }
        }
    }

    #[test]
    fn the_rate_holds_over_a_long_time() {
        for rate in [0.5, 5_000.0, 33_333.0, 2_500_000.0] {
            let hour = Schedule::new(rate, 0, 1).due(3_600_000_000_000) as f64;
            assert!((hour - rate * 3600.0).abs() <= rate * 0.001 + 1.0, "{rate}: {hour}");
        }
    }

    #[test]
    fn producers_are_staggered() {
        assert_eq!(Schedule::new(1_000.0, 1, 4).due_at_ns(0), 250_000);
        assert_eq!(Schedule::new(1_000.0, 1, 4).due(249_999), 0);
    }
}
