//! Hot path. One AMQP 1.0 consumer: a thread with one link per queue. It reads all available data,
//! and sends the resulting outcomes and credit in one write per read.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::SyncSender;

use leveret_amqp10::{DeliveryState, Header, Message, Outline, Role};
use leveret_client::POLL_INTERVAL;
use leveret_client::amqp10::{Event as Received, LinkOptions};

use super::{Connection, address};
use crate::error::PerfError;
use crate::latency::Stamp;
use crate::order::Order;
use crate::shared::{ConsumerState, Event, Run};

/// The credit of a link without `--prefetch`. It is renewed when half is used.
const UNLIMITED_CREDIT: u32 = 1 << 16;

/// Runs consumer `index` until the run stops, `--messages` is reached, or the broker detaches it.
pub(crate) fn run(
    run: &Run,
    index: usize,
    events: &SyncSender<Event>,
    buffer: usize,
) -> Result<(), PerfError> {
    let plan = &run.plan;
    let mut connection = Connection::open(plan, &format!("leveret perf consumer {index}"), buffer)?;
    let addresses: Vec<_> = plan.consumer_queues(index).iter().map(|it| address("", it)).collect();
    let role = Role::Receiver;
    let is_presettled = plan.ack_every == 0;
    connection.attach(&addresses, LinkOptions { role, is_presettled, ..LinkOptions::default() })?;
    let _ = events.send(Event::Ready);
    // With a backlog, the first consumer would get a head start on the others and on the clock.
    if plan.prefill > 0 && run.wait_for_start().is_none() {
        return Ok(());
    }
    let mut consumer = Consumer {
        run,
        state: &run.consumers[index],
        connection,
        n_received: 0,
        acks: Acks { n_unacked_by_link: vec![0; addresses.len()], ..Acks::default() },
        // Ordering is only defined within one queue.
        order: (addresses.len() == 1).then(Order::default),
    };
    let limit = match plan.messages {
        Some(n) if plan.producers == 0 => n,
        _ => u64::MAX,
    };
    while !run.consuming_stopped() && consumer.n_received < limit {
        consumer.send_acks();
        consumer.send_credit();
        consumer.connection.flush(|| !run.consuming_stopped())?;
        consumer.read()?;
    }
    consumer.acks.end_batch();
    consumer.send_acks();
    // The run is over, so errors are ignored.
    let _ = consumer.connection.close(10 * POLL_INTERVAL);
    Ok(())
}

struct Consumer<'r> {
    run: &'r Run,
    state: &'r ConsumerState,
    connection: Connection,
    n_received: u64,
    acks: Acks,
    order: Option<Order>,
}

impl Consumer<'_> {
    /// Reads once and processes the data. On a timeout, accepts the deliveries that do not yet fill
    /// an `--ack-every` batch.
    fn read(&mut self) -> Result<(), PerfError> {
        if !self.connection.fill()? {
            self.acks.end_batch();
            return Ok(());
        }
        let run = self.run;
        let now_ns = self.run.clock.now_ns();
        let measure_from_ns = run.measure_from_ns.load(Relaxed);
        let mut latency = self.state.latency.lock();
        self.connection.receive(|event| {
            let Received::Message { link, tag, is_settled, payload } = event else { return };
            self.n_received += 1;
            if !is_settled {
                self.acks.add(link, tag, run.plan.ack_every);
            }
            let Some((stamp, is_first)) = run.plan.is_stamped().then(|| stamp(payload)).flatten()
            else {
                return;
            };
            if stamp.due_ns >= measure_from_ns {
                latency.record(stamp.due_ns, now_ns, 1);
            }
            if is_first
                && stamp.run == run.id
                && let Some(order) = self.order.as_mut()
            {
                order.record(stamp.producer, stamp.sequence);
            }
        })?;
        self.state.received.store(self.n_received, Relaxed);
        self.state.out_of_order.store(self.order.as_ref().map_or(0, Order::violations), Relaxed);
        Ok(())
    }

    fn send_acks(&mut self) {
        let Connection { session, out, .. } = &mut self.connection;
        self.acks.due.drain(..).for_each(|tags| session.settle(tags, DeliveryState::Accepted, out));
    }

    /// Keeps the sum of each link's credit and unsettled messages at `--prefetch`.
    fn send_credit(&mut self) {
        let Connection { session, out, .. } = &mut self.connection;
        for (link, n_unacked) in self.acks.n_unacked_by_link.iter().enumerate() {
            let n_held = n_unacked + u32::from(session.is_receiving(link));
            let (credit, least) = match u32::from(self.run.plan.prefetch) {
                0 => (UNLIMITED_CREDIT, UNLIMITED_CREDIT / 2),
                prefetch => (prefetch.saturating_sub(n_held), prefetch.saturating_sub(n_held)),
            };
            if session.credit(link) < least {
                session.set_credit(link, credit, out);
            }
        }
    }
}

/// Returns the stamp of a timed message, and whether this is its first delivery.
#[inline]
fn stamp(payload: &[u8]) -> Option<(Stamp, bool)> {
    // As in AMQP 0-9-1, the properties are skipped unread.
    let (header, data) = match Outline::decode(payload) {
        Some(outline) => (outline.header, outline.data),
        None => decode(payload)?,
    };
    Some((Stamp::read(data)?, header.first_acquirer))
}

#[inline(never)]
fn decode(payload: &[u8]) -> Option<(Header, &[u8])> {
    let message = Message::decode(payload).ok()?;
    Some((message.head.header, message.body.only_data()?))
}

/// Groups deliveries into the ranges of `--ack-every`.
#[derive(Default)]
struct Acks {
    /// The tags of the batch that is not full yet.
    batch: Range<u64>,
    n_unacked_by_link: Vec<u32>,
    due: Vec<Range<u64>>,
}

impl Acks {
    #[inline]
    fn add(&mut self, link: usize, tag: u64, ack_every: u32) {
        self.batch = if self.batch.is_empty() { tag } else { self.batch.start }..tag + 1;
        self.n_unacked_by_link[link] += 1;
        if self.batch.end - self.batch.start >= ack_every.into() {
            self.end_batch();
        }
    }

    fn end_batch(&mut self) {
        self.due.push(std::mem::take(&mut self.batch));
        self.n_unacked_by_link.fill(0);
    }
}
