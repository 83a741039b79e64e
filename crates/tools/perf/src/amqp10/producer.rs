//! Hot path. One AMQP 1.0 producer: a thread with one link per routing key. It writes as much as
//! the credit and `--confirms` allow, and reads only when it must wait.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use leveret_amqp10::{DeliveryState, Head, Header, MapBuf, Properties, Role, put_data};
use leveret_client::amqp10::{Event as Received, LinkOptions};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::{Connection, address};
use crate::error::PerfError;
use crate::latency::Stamp;
use crate::options::{RunPlan, STAMP_BYTES};
use crate::shared::{Event, GRACE_PERIOD, ProducerState, Run};
use crate::template::{Bodies, MESSAGES_MAX};

/// Runs producer `index` until the run stops, `--messages` is reached, or the broker closes it.
pub(crate) fn run(
    run: &Run,
    index: usize,
    events: &SyncSender<Event>,
    buffer: usize,
) -> Result<(), PerfError> {
    let plan = &run.plan;
    let mut connection = Connection::open(plan, &format!("leveret perf producer {index}"), buffer)?;
    let keys = plan.producer_routing_keys(index);
    let addresses: Vec<_> = keys.iter().map(|key| address(&plan.exchange, key)).collect();
    let role = Role::Sender;
    let is_presettled = plan.confirms == 0;
    connection.attach(&addresses, LinkOptions { role, is_presettled, ..LinkOptions::default() })?;
    let mut producer = Producer {
        run,
        state: &run.producers[index],
        index,
        connection,
        messages: encode_messages(plan, index as u64, buffer),
        n_links: addresses.len(),
        batch_bytes: buffer,
        n_begun: 0,
        n_sent: 0,
    };
    let _ = events.send(Event::Ready);
    if run.wait_for_start().is_some() {
        producer.publish()?;
    }
    producer.connection.close(GRACE_PERIOD)
}

struct Producer<'r> {
    run: &'r Run,
    state: &'r ProducerState,
    index: usize,
    connection: Connection,
    /// The encoded messages, which are sent in turn. Each ends with its body.
    messages: Vec<Vec<u8>>,
    n_links: usize,
    batch_bytes: usize,
    /// The number of messages whose first frame is sent, and of those whose last is.
    n_begun: u64,
    n_sent: u64,
}

impl Producer<'_> {
    fn publish(&mut self) -> Result<(), PerfError> {
        let run = self.run;
        let n_wanted = self.run.plan.messages.unwrap_or(u64::MAX);
        while !run.producing_stopped() && self.n_sent < n_wanted {
            let has_written = self.write_batch(n_wanted);
            self.connection.flush(|| !run.producing_stopped())?;
            self.state.sent.store(self.n_sent, Relaxed);
            if !has_written {
                self.read()?;
            }
        }
        let deadline = Instant::now() + GRACE_PERIOD;
        let is_done = |it: &Self| it.n_sent == it.n_begun && it.state.window.lock().is_empty();
        while !is_done(self) && Instant::now() < deadline {
            if !self.write_batch(self.n_begun) {
                self.read()?;
            }
            self.connection.flush(|| false)?;
        }
        self.state.sent.store(self.n_sent, Relaxed);
        Ok(())
    }

    /// Buffers frames of the messages before number `end`, and returns whether there were any. Only
    /// the first new message is timed.
    fn write_batch(&mut self, end: u64) -> bool {
        let plan = &self.run.plan;
        let first = self.n_begun;
        let mut window = self.state.window.lock();
        let end = if plan.confirms > 0 { end.min(first + window.capacity()) } else { end };
        let Connection { session, out, .. } = &mut self.connection;
        let now_ns = self.run.clock.now_ns();
        let start = out.len();
        while self.n_sent < end && out.len() - start < self.batch_bytes {
            let link = self.n_sent as usize % self.n_links;
            if !session.can_send(link) {
                break;
            }
            let at = self.n_sent as usize % self.messages.len();
            let message = &mut self.messages[at];
            if self.n_begun == self.n_sent && plan.is_stamped() {
                let stamp = Stamp {
                    due_ns: if self.n_begun == first { now_ns } else { 0 },
                    run: self.run.id,
                    producer: self.index as u16,
                    sequence: self.n_sent as u32,
                };
                let body_at = message.len() - plan.size;
                message[body_at..body_at + STAMP_BYTES].copy_from_slice(&stamp.to_bytes());
            }
            self.n_begun = self.n_sent + 1;
            self.n_sent += u64::from(session.send_frame(link, &[message], out));
        }
        if plan.confirms > 0 && self.n_begun > first {
            window.sent(self.n_begun - first, now_ns);
        }
        out.len() > start
    }

    /// Reads once, and counts the outcomes.
    fn read(&mut self) -> Result<(), PerfError> {
        let has_read = self.connection.fill()?;
        let state = self.state;
        let now_ns = self.run.clock.now_ns();
        let measure_from_ns = self.run.measure_from_ns.load(Relaxed);
        let (mut window, mut latency) = (state.window.lock(), state.response_latency.lock());
        self.connection.receive(|event| {
            let Received::Outcome { sequences, state: outcome } = event else { return };
            let n = window.confirmed_range(sequences, |due_ns, n| {
                if due_ns >= measure_from_ns {
                    latency.record(due_ns, now_ns, n);
                }
            });
            let is_accepted = outcome == DeliveryState::Accepted;
            if is_accepted { &state.confirmed } else { &state.nacked }.fetch_add(n, Relaxed);
        })?;
        // The window also closes briefly under load.
        state.blocked.store(!has_read && !self.connection.session.has_window(), Relaxed);
        Ok(())
    }
}

/// Encodes as many different messages as fit into `target` bytes, and at least one.
fn encode_messages(plan: &RunPlan, seed: u64, target: usize) -> Vec<Vec<u8>> {
    let mut bodies = Bodies::new(plan.size, seed);
    let mut random = StdRng::seed_from_u64(!seed);
    let mut new_id = || format!("{:016x}{:016x}", random.next_u64(), random.next_u64());
    let encode = |_| {
        let id = new_id();
        let trace_id = new_id();
        let mut message = Vec::new();
        let headers = MapBuf::new(|map| {
            map.string_entry("trace-id", trace_id.as_str());
            map.string_entry("tenant", "example");
            map.string_entry("event", "order.created");
            map.string_entry("attempt", 1_i64);
        });
        // RabbitMQ takes a message without a header as durable, so one field is always set.
        let header = Header { durable: plan.persistent, first_acquirer: true, ..Header::default() };
        let mut head = Head { header, ..Head::default() };
        if plan.properties {
            let message_id = id.as_str().into();
            let content_type = Some("application/octet-stream");
            head.properties = Properties { message_id, content_type, ..Properties::default() };
            head.application_properties = headers.view();
        }
        head.encode(&mut message);
        put_data(&mut message, bodies.next());
        message
    };
    (0..(target / plan.size.max(1)).clamp(1, MESSAGES_MAX)).map(encode).collect()
}
