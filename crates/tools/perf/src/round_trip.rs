//! Hot path. Clients that wait for the broker after every message: RPC callers, clients that poll
//! with `basic.get`, and clients that connect for each message.
//!
//! A round trip costs one write and one read. Its duration is reported as the run's latency.

mod link;
pub(super) mod server;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use bytes::BytesMut;
use leveret_client::ClientError;
use leveret_codec::amqp::{AMQPClass, basic, queue};
use leveret_codec::{put_ack, put_method};

use self::link::{CHANNEL, Link, Part};
use super::error::PerfError;
use super::shared::{Event, GRACE_PERIOD, ProducerState, Run};
use super::template::{Batch, Publish};
use super::topology::queue_declare;

/// The pseudo-queue of direct reply-to.
pub(super) const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// Size of the read buffer of a connection that receives no messages.
const HANDSHAKE_BUFFER: usize = 2 * 1024;

/// Runs RPC caller `index`, which publishes a request and waits for its reply.
// rabbitmq: direct-reply-to
pub(super) fn call(
    run: &Run,
    index: usize,
    events: &SyncSender<Event>,
    buffer: usize,
) -> Result<(), PerfError> {
    let mut link = Link::open(&run.plan, &format!("leveret perf caller {index}"), buffer)?;
    link.consume(&[REPLY_TO.to_owned()], 0, true)?;
    let mut client = Client::new(run, index, link.frame_max, Some(REPLY_TO), buffer)?;
    client.repeat(events, |client| {
        link.output.extend_from_slice(client.next_message());
        client.exchange(&mut link, "an RPC request").map(drop)
    })?;
    link.close()
}

/// Runs client `index`, which publishes a message and fetches one with `basic.get`.
pub(super) fn get(
    run: &Run,
    index: usize,
    events: &SyncSender<Event>,
    buffer: usize,
) -> Result<(), PerfError> {
    let mut link = Link::open(&run.plan, &format!("leveret perf getter {index}"), buffer)?;
    let no_ack = run.plan.ack_every == 0;
    let encode = |queue: &String| {
        let mut frame = BytesMut::new();
        let get = basic::Get { queue: queue.as_str().into(), no_ack };
        put_method(&mut frame, CHANNEL, &AMQPClass::Basic(basic::AMQPMethod::Get(get)));
        frame
    };
    // In the order of the routing keys, so that each get follows a publish to its queue.
    let gets: Vec<_> = run.plan.producer_queues(index).iter().map(encode).collect();
    let mut client = Client::new(run, index, link.frame_max, None, buffer)?;
    client.repeat(events, |client| {
        let get = &gets[client.sent as usize % gets.len()];
        link.output.extend_from_slice(client.next_message());
        loop {
            link.output.extend_from_slice(get);
            // The queue is empty if the get has overtaken the publish.
            if let Some(tag) = client.exchange(&mut link, "basic.get")? {
                if !no_ack {
                    put_ack(&mut link.output, CHANNEL, tag, false);
                }
                return Ok(());
            }
        }
    })?;
    link.close()
}

/// Runs client `index`, which connects, declares its queue, publishes one message and closes.
pub(super) fn churn(
    run: &Run,
    index: usize,
    events: &SyncSender<Event>,
    buffer: usize,
) -> Result<(), PerfError> {
    let plan = &run.plan;
    let name = format!("leveret perf client {index}");
    let queues = plan.producer_queues(index);
    let declares: Vec<_> = queues.iter().map(|queue| queue_declare(plan, queue, false)).collect();
    let probe = plan.endpoint.connect(&name, 0, HANDSHAKE_BUFFER)?;
    let mut client = Client::new(run, index, probe.frame_max, None, buffer)?;
    probe.close()?;
    client.repeat(events, |client| {
        let mut connection = plan.endpoint.connect(&name, 0, HANDSHAKE_BUFFER)?;
        connection.open_channel(CHANNEL)?;
        let declare = &declares[client.sent as usize % declares.len()];
        connection.call(CHANNEL, declare, "queue.declare", |method| {
            matches!(method, AMQPClass::Queue(queue::AMQPMethod::DeclareOk(_))).then_some(())
        })?;
        connection.queue_frames(|out, _| out.extend_from_slice(client.next_message()));
        Ok(connection.close()?)
    })
}

/// The messages and counters of one client.
struct Client<'r> {
    run: &'r Run,
    state: &'r ProducerState,
    batch: Batch,
    sent: u64,
    /// The time after which the last round trip of a stopped run is abandoned.
    deadline: Option<Instant>,
}

impl<'r> Client<'r> {
    fn new(
        run: &'r Run,
        index: usize,
        frame_max: u32,
        reply_to: Option<&str>,
        buffer: usize,
    ) -> Result<Self, PerfError> {
        let keys = run.plan.producer_routing_keys(index);
        let publish = Publish { reply_to, ..Publish::new(&run.plan, index, &keys, frame_max) };
        let batch = Batch::new(&publish, buffer)?;
        Ok(Self { run, state: &run.producers[index], batch, sent: 0, deadline: None })
    }

    /// Waits for the start, then times `round_trip` until the run stops or `--messages` is reached.
    fn repeat(
        &mut self,
        events: &SyncSender<Event>,
        mut round_trip: impl FnMut(&mut Self) -> Result<(), PerfError>,
    ) -> Result<(), PerfError> {
        let run = self.run;
        let state = self.state;
        let _ = events.send(Event::Ready);
        if run.wait_for_start().is_none() {
            return Ok(());
        }
        let mut began_ns = run.clock.now_ns();
        while !run.producing_stopped() && run.plan.messages.is_none_or(|n| self.sent < n) {
            round_trip(self)?;
            state.completed.store(self.sent, Relaxed);
            let now_ns = run.clock.now_ns();
            if began_ns >= run.measure_from_ns.load(Relaxed) {
                state.response_latency.lock().record(began_ns, now_ns, 1);
            }
            began_ns = now_ns;
        }
        Ok(())
    }

    /// Returns the frames of the next message, and counts it as sent.
    fn next_message(&mut self) -> &[u8] {
        let range = self.batch.range(self.sent as usize % self.batch.len(), 1);
        self.sent += 1;
        self.state.sent.store(self.sent, Relaxed);
        &self.batch.bytes()[range]
    }

    /// Writes the buffered frames and waits for a message or `basic.get-empty`. Returns the
    /// message's delivery tag.
    fn exchange(
        &mut self,
        link: &mut Link,
        request: &'static str,
    ) -> Result<Option<u64>, PerfError> {
        link.flush()?;
        let mut response = None;
        loop {
            if self.run.producing_stopped() {
                let now = Instant::now();
                if now > *self.deadline.get_or_insert(now + GRACE_PERIOD) {
                    let seconds = GRACE_PERIOD.as_secs();
                    return Err(ClientError::Timeout { request, seconds }.into());
                }
            }
            link.receive(|part, _| {
                match part {
                    Part::End { tag } => response = Some(Some(tag)),
                    Part::Empty => response = Some(None),
                    Part::Blocked(blocked) => self.state.blocked.store(blocked, Relaxed),
                    Part::Header(_) | Part::Body(_) => {}
                }
                Ok(())
            })?;
            if let Some(tag) = response {
                return Ok(tag);
            }
        }
    }
}
