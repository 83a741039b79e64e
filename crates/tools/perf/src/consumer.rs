//! Hot path. One consumer: a connection, a channel and a thread. It reads all available data, and
//! sends the resulting acks in one write per read.

use std::io::Write;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use bytes::BytesMut;
use leveret_codec::amqp::{AMQPClass, basic, connection};
use leveret_codec::{Frame, Method, put_ack, put_method};
use parking_lot::MutexGuard;

use super::error::PerfError;
use super::latency::{Clock, Latency, Stamp};
use super::order::Order;
use super::round_trip::REPLY_TO;
use super::scan::{Deliveries, FrameHandler, Scanner};
use super::shared::{ConsumerState, Event, GRACE_PERIOD, Run};
use super::stream::Stream;
use leveret_client::{
    ClientError, POLL_INTERVAL, RESPONSE_TIMEOUT, ReadBuffer, close_error, connection_close,
    decode_method_frame, is_timeout,
};

const CHANNEL: u16 = 1;

/// Runs consumer `index` until the run stops, `--messages` is reached, or the broker cancels it.
pub(super) fn run(
    run: &Run,
    index: usize,
    events: &SyncSender<Event>,
    buffer: usize,
) -> Result<(), PerfError> {
    let queues = run.plan.consumer_queues(index);
    let name = format!("leveret perf consumer {index}");
    let mut client = run.plan.endpoint.connect(&name, 0, buffer)?;
    client.open_channel(CHANNEL)?;
    if run.plan.prefetch > 0 {
        client.set_prefetch(CHANNEL, run.plan.prefetch)?;
    }
    // With a backlog, the first consumer would get a head start on the others and on the clock.
    let starts_late = run.plan.prefill > 0;
    if starts_late {
        let _ = events.send(Event::Ready);
        if run.wait_for_start().is_none() {
            return Ok(());
        }
    }
    for (i, queue) in queues.iter().enumerate() {
        client.queue_method(CHANNEL, &consume(queue, i, run.plan.ack_every == 0));
    }
    client.flush()?;
    let frame_max = client.frame_max;
    let (stream, input) = client.into_parts();
    let mut consumer = Consumer {
        run,
        state: &run.consumers[index],
        stream,
        input,
        scanner: Scanner::new(frame_max),
        tracker: DeliveryTracker::new(run, &queues),
    };
    let result = consumer.wait_until_ready(queues.len()).and_then(|()| {
        if !starts_late {
            let _ = events.send(Event::Ready);
        }
        consumer.consume()
    });
    match result {
        Err(PerfError::Cancelled { queue: tag }) => {
            let queue = queues.into_iter().enumerate().find(|(i, _)| consumer_tag(*i) == tag);
            Err(PerfError::Cancelled { queue: queue.map_or(tag, |(_, queue)| queue) })
        }
        Err(error) => Err(error),
        Ok(()) => {
            consumer.close();
            Ok(())
        }
    }
}

/// Returns the consumer tag for queue `i`. It is short because every delivery repeats it.
fn consumer_tag(i: usize) -> String {
    format!("c{i}")
}

/// Returns the `basic.consume` for queue `i` of a connection.
pub(super) fn consume(queue: &str, i: usize, no_ack: bool) -> AMQPClass {
    // LavinMQ derives a reply address from the tag, so the broker must choose a unique one.
    let tag = if queue == REPLY_TO { String::new() } else { consumer_tag(i) };
    AMQPClass::Basic(basic::AMQPMethod::Consume(basic::Consume {
        queue: queue.into(),
        consumer_tag: tag.as_str().into(),
        no_local: false,
        no_ack,
        exclusive: false,
        nowait: false,
        arguments: Default::default(),
    }))
}

struct Consumer<'r> {
    run: &'r Run,
    state: &'r ConsumerState,
    stream: Stream,
    input: ReadBuffer,
    scanner: Scanner,
    tracker: DeliveryTracker<'r>,
}

impl Consumer<'_> {
    /// Reads until every `basic.consume-ok` has arrived. Deliveries may be interleaved.
    fn wait_until_ready(&mut self, queues: usize) -> Result<(), PerfError> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        self.scan()?;
        while self.tracker.ready < queues {
            if Instant::now() > deadline {
                return Err(ClientError::Timeout {
                    request: "basic.consume",
                    seconds: RESPONSE_TIMEOUT.as_secs(),
                }
                .into());
            }
            self.read()?;
        }
        Ok(())
    }

    fn consume(&mut self) -> Result<(), PerfError> {
        let limit = match self.run.plan.messages {
            Some(n) if self.run.plan.producers == 0 => n,
            _ => u64::MAX,
        };
        while !self.run.consuming_stopped() && self.tracker.received < limit {
            self.read()?;
        }
        Ok(())
    }

    /// Reads once and processes the data. On a timeout, acknowledges the deliveries that do not yet
    /// fill an `--ack-every` batch.
    fn read(&mut self) -> Result<(), PerfError> {
        match self.input.fill(&mut self.stream) {
            Ok(0) => return Err(ClientError::Eof.into()),
            Ok(_) => self.scan()?,
            Err(error) if is_timeout(&error) => self.tracker.ack_remaining(),
            Err(error) => return Err(error.into()),
        }
        self.flush()
    }

    fn scan(&mut self) -> Result<(), PerfError> {
        self.tracker.begin(self.run, self.state);
        let result = self.scanner.scan(self.input.unread(), &mut self.tracker);
        self.tracker.end(self.state);
        self.input.consume(result?);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), PerfError> {
        if !self.tracker.acks.is_empty() {
            self.stream.write_all(&self.tracker.acks)?;
            self.tracker.acks.clear();
        }
        Ok(())
    }

    /// Sends the last acks and closes the connection. The run is over, so errors are ignored.
    fn close(&mut self) {
        self.tracker.ack_remaining();
        put_method(&mut self.tracker.acks, 0, &connection_close());
        let deadline = Instant::now() + GRACE_PERIOD.min(10 * POLL_INTERVAL);
        let mut result = self.flush();
        while result.is_ok() && !self.tracker.closed && Instant::now() < deadline {
            result = self.read();
        }
    }
}

/// Counts the scanned deliveries and buffers their acks.
struct DeliveryTracker<'r> {
    clock: Clock,
    run_id: u16,
    is_stamped: bool,
    ack_every: u64,
    received: u64,
    /// Deliveries since the last ack.
    unacked: u64,
    last_tag: u64,
    acks: BytesMut,
    /// Number of `basic.consume-ok` received.
    ready: usize,
    /// Whether `connection.close-ok` was received.
    closed: bool,
    order: Option<Order>,
    /// State of the current read: its time, the start of the measurement and the locked histogram.
    now_ns: u64,
    measure_from_ns: u64,
    latency: Option<MutexGuard<'r, Latency>>,
}

impl<'r> DeliveryTracker<'r> {
    fn new(run: &Run, queues: &[String]) -> Self {
        Self {
            clock: run.clock,
            run_id: run.id,
            is_stamped: run.plan.is_stamped(),
            ack_every: run.plan.ack_every.into(),
            received: 0,
            unacked: 0,
            last_tag: 0,
            acks: BytesMut::new(),
            ready: 0,
            closed: false,
            // Ordering is only defined within one queue, and there within one group.
            order: (queues.len() == 1 && run.plan.groups.is_none()).then(Order::default),
            now_ns: 0,
            measure_from_ns: 0,
            latency: None,
        }
    }

    /// Prepares for the frames of one read.
    fn begin(&mut self, run: &Run, state: &'r ConsumerState) {
        if self.is_stamped {
            self.now_ns = self.clock.now_ns();
            self.measure_from_ns = run.measure_from_ns.load(Relaxed);
            self.latency = Some(state.latency.lock());
        }
    }

    /// Publishes the counters after the frames of one read.
    fn end(&mut self, state: &ConsumerState) {
        self.latency = None;
        state.received.store(self.received, Relaxed);
        if let Some(order) = &self.order {
            state.out_of_order.store(order.violations(), Relaxed);
        }
    }

    #[inline]
    fn body(&mut self, redelivered: bool, body: &[u8]) {
        if let Some(stamp) = Stamp::read(body) {
            self.record_stamp(redelivered, stamp);
        }
    }

    fn record_stamp(&mut self, redelivered: bool, stamp: Stamp) {
        if let Some(latency) = &mut self.latency
            && stamp.due_ns >= self.measure_from_ns
        {
            latency.record(stamp.due_ns, self.now_ns, 1);
        }
        if let Some(order) = &mut self.order
            && stamp.run == self.run_id
            && !redelivered
        {
            order.record(stamp.producer, stamp.sequence);
        }
    }

    /// Counts `n` deliveries and acknowledges each full batch of `ack_every`. `tag(i)` is the tag
    /// of delivery `i`.
    #[inline]
    fn ack(&mut self, n: usize, tag: impl Fn(usize) -> u64) {
        if self.ack_every == 0 || n == 0 {
            return;
        }
        let mut done = 0;
        while n as u64 - done >= self.ack_every - self.unacked {
            done += self.ack_every - self.unacked;
            put_ack(&mut self.acks, CHANNEL, tag(done as usize - 1), self.ack_every > 1);
            self.unacked = 0;
        }
        self.unacked += n as u64 - done;
        self.last_tag = tag(n - 1);
    }

    /// Acknowledges all remaining deliveries.
    fn ack_remaining(&mut self) {
        if self.unacked > 0 {
            put_ack(&mut self.acks, CHANNEL, self.last_tag, true);
            self.unacked = 0;
        }
    }
}

impl FrameHandler for DeliveryTracker<'_> {
    fn on_run(&mut self, deliveries: Deliveries<'_>) {
        self.received += deliveries.len() as u64;
        if self.is_stamped {
            for (redelivered, body) in deliveries.bodies() {
                self.body(redelivered, body);
            }
        }
        self.ack(deliveries.len(), |i| deliveries.tag(i));
    }

    fn on_delivery(&mut self, tag: u64, redelivered: bool, head: &[u8]) {
        self.received += 1;
        if self.is_stamped {
            self.body(redelivered, head);
        }
        self.ack(1, |_| tag);
    }

    fn on_method(&mut self, frame: Frame<'_>) -> Result<(), PerfError> {
        let Method::Other(class) = decode_method_frame(&frame)? else { return Ok(()) };
        match class {
            AMQPClass::Basic(basic::AMQPMethod::ConsumeOk(_)) => self.ready += 1,
            AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)) => {
                return Err(PerfError::Cancelled { queue: cancel.consumer_tag.to_string() });
            }
            AMQPClass::Connection(connection::AMQPMethod::CloseOk(_)) => self.closed = true,
            other => return close_error(&other).map_or(Ok(()), |error| Err(error.into())),
        }
        Ok(())
    }
}
