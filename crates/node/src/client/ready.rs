//! The consumers of one connection that have deliveries, and the order of their turns. Hot path.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use leveret_engine::{Budget, ConsumerId, Delivery, QueueId, SeqRange, Settle, Settlement};
use leveret_frontend::contract::Protocol;
use leveret_frontend::{Output, reuse};

use super::ClientServices;
use super::leased::LeasedDeliveries;
use super::memory::{OUTPUT_HIGH, output_high};
use crate::state::{NodeState, ProxyConsumer, Ready, Source, Taking, Turn};

/// The bytes that one consumer may add to the output before the next ready one is served.
const SHARE_BYTES: usize = 128 * 1024;

/// The most records per take, which bounds how long a queue's lock is held.
const SHARE_RECORDS: u32 = 8192;

#[derive(Default)]
pub(super) struct ReadyConsumers {
    entries: VecDeque<Ready>,
    /// The consumers whose window stays used until the client has read its output.
    withheld: BTreeMap<ConsumerId, Arc<ProxyConsumer>>,
    /// Their no-ack deliveries that the socket has not reached, in the order of the output.
    unwritten: VecDeque<Unwritten>,
    taken: Vec<Delivery>,
    pub(super) is_paused: bool,
}

/// A delivery for which [`ProxyConsumer::defers_ack`].
struct Unwritten {
    /// Its position in the output.
    start: u64,
    queue: QueueId,
    consumer: ConsumerId,
    range: SeqRange,
}

/// The parts of a connection that deliveries go to.
pub(super) struct Recipient<'a, P> {
    pub(super) connection: &'a mut P,
    /// Its protocol, unless that is AMQP 0-9-1.
    pub(super) protocol: Option<&'static str>,
    pub(super) out: &'a mut Output,
    pub(super) leased: &'a mut LeasedDeliveries,
    /// Collects the deliveries if the firehose or a trace watches them.
    pub(super) tapped: Option<&'a mut Vec<Delivery>>,
}

impl ReadyConsumers {
    /// Appends `new`. Most turns have none, and draining an empty list is not free.
    #[inline]
    pub(super) fn append(&mut self, new: &mut Vec<Ready>) {
        if !new.is_empty() {
            self.entries.extend(new.drain(..));
        }
    }

    /// Puts a notification before all others.
    pub(super) fn push_front(&mut self, entry: Ready) {
        self.entries.push_front(entry);
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.withheld.is_empty()
    }

    /// Returns whether [`Self::serve`] has work for a client that reads.
    #[inline]
    pub(super) fn has_work(&self, state: &NodeState, out: &Output) -> bool {
        !self.is_empty() && !self.is_paused && out.len() < output_high(state.memory())
    }

    /// Returns whether deliveries from other nodes wait for the client.
    pub(super) fn has_proxied(&self) -> bool {
        self.entries.iter().any(|entry| matches!(entry.source, Source::Proxy(_)))
    }

    /// Serves each consumer once, so that the client can process this output while more is encoded.
    #[inline]
    pub(super) fn serve<P: Protocol>(
        &mut self,
        taking: Taking,
        services: &ClientServices,
        mut to: Recipient<'_, P>,
        turn: &mut Turn<'_>,
    ) {
        let high = match taking {
            Taking::ForClient if self.is_paused => 0,
            Taking::ForClient => output_high(services.state.memory()),
            Taking::ForDisk => to.out.released_len() + OUTPUT_HIGH,
        };
        if !self.withheld.is_empty() && taking == Taking::ForClient {
            self.release_withheld(to.out, high, services, turn);
        }
        let share = if self.entries.len() == 1 { high } else { SHARE_BYTES };
        // The local consumers at the front that are passed over. They keep their order.
        let mut n_passed = 0;
        for _ in 0..self.entries.len() {
            let room = high.saturating_sub(to.out.len());
            if room == 0 {
                break;
            }
            let Some(entry) = self.entries.pop_front() else { break };
            match &entry.source {
                Source::Proxy(_) if to.leased.must_park(&services.state, turn.now) => {
                    to.leased.park(entry);
                    continue;
                }
                Source::Queue(_) if taking == Taking::ForDisk => {
                    self.entries.push_back(entry);
                    n_passed += 1;
                    continue;
                }
                _ => {}
            }
            let budget = Budget { records: SHARE_RECORDS, bytes: room.min(share) as u32 };
            let more = self.take(&entry, budget, taking, to.protocol, services, turn);
            self.encode(&entry.source, taking, &mut to, services, turn);
            match entry.source {
                _ if !more => {}
                Source::Queue(_) => self.entries.push_back(entry),
                // Stay at the front: the next delivery may be for another consumer on the same
                // channel.
                Source::Proxy(_) => self.entries.push_front(entry),
            }
        }
        if n_passed > 0 {
            self.entries.rotate_right(n_passed);
        }
    }

    /// Sends the acks and the window that have waited for the client to read its output.
    #[cold]
    fn release_withheld(
        &mut self,
        out: &Output,
        high: usize,
        services: &ClientServices,
        turn: &mut Turn<'_>,
    ) {
        if out.len() >= high {
            return self.settle_before(written(out), Settlement::Ack, services, turn);
        }
        self.settle_before(u64::MAX, Settlement::Ack, services, turn);
        for consumer in std::mem::take(&mut self.withheld).values() {
            services.origin.consumers().return_window(consumer);
        }
    }

    /// Requeues the no-ack deliveries on disk, because no more of `out` will be written.
    pub(super) fn requeue_unwritten(
        &mut self,
        out: &Output,
        services: &ClientServices,
        turn: &mut Turn<'_>,
    ) {
        self.settle_before(written(out), Settlement::Ack, services, turn);
        self.settle_before(u64::MAX, Settlement::Requeue, services, turn);
    }

    /// Settles the deliveries in `unwritten` that start before the position `end`.
    fn settle_before(
        &mut self,
        end: u64,
        how: Settlement,
        services: &ClientServices,
        turn: &mut Turn<'_>,
    ) {
        let n = self.unwritten.partition_point(|it| it.start < end);
        let mut by_queue = BTreeMap::<QueueId, Vec<Settle>>::new();
        for Unwritten { queue, consumer, range, .. } in self.unwritten.drain(..n) {
            let settles = by_queue.entry(queue).or_default();
            let consumer = Some(consumer);
            match settles.last_mut() {
                Some(last) if last.consumer == consumer && last.range.end() == range.first => {
                    last.range.n += range.n;
                }
                _ => settles.push(Settle { consumer, range, how }),
            }
        }
        for (queue, settles) in by_queue {
            services.origin.settles().settle_at_leader(queue, &settles, turn);
        }
    }

    /// Takes a consumer's deliveries, and returns whether it has more.
    #[inline]
    fn take(
        &mut self,
        entry: &Ready,
        budget: Budget,
        taking: Taking,
        protocol: Option<&'static str>,
        services: &ClientServices,
        turn: &mut Turn<'_>,
    ) -> bool {
        let now = turn.now;
        let taken = &mut self.taken;
        match &entry.source {
            Source::Queue(cell) => services.executor.with_queue(cell, turn, |queue, fx| {
                let counted = protocol.map(|name| (name, *queue.stats()));
                let more = queue.take_in_order(entry.consumer, budget, now, taken, fx);
                if let Some((name, before)) = counted {
                    services.stats.deliveries().add_taken(name, queue, &before);
                }
                more
            }),
            Source::Proxy(consumer) => {
                if taking == Taking::ForDisk {
                    self.withheld.insert(entry.consumer, Arc::clone(consumer));
                }
                services.origin.consumers().take_deliveries(consumer, budget, taking, taken)
            }
        }
    }

    /// Passes the taken deliveries to the protocol.
    #[inline]
    fn encode<P: Protocol>(
        &mut self,
        source: &Source,
        taking: Taking,
        to: &mut Recipient<'_, P>,
        services: &ClientServices,
        turn: &mut Turn<'_>,
    ) {
        let is_leased = !self.taken.is_empty()
            && !matches!(source, Source::Queue(cell) if !cell.replica.is_present());
        for delivery in self.taken.drain(..) {
            let start = to.out.total();
            if !to.connection.deliver(&delivery, to.out) {
                services.origin.settles().requeue_undelivered(source, &delivery, turn);
                continue;
            }
            if let Source::Proxy(proxied) = source
                && proxied.defers_ack(&delivery, taking)
            {
                self.unwritten.push_back(Unwritten {
                    start,
                    queue: proxied.queue,
                    consumer: delivery.consumer,
                    range: SeqRange { first: delivery.first_seq, n: delivery.n },
                });
            }
            if let Some(tapped) = &mut to.tapped {
                tapped.push(delivery);
            }
        }
        reuse::release(&mut self.taken);
        if is_leased {
            to.leased.mark(to.out);
        }
    }
}

/// Returns the position up to which the socket has taken the output.
fn written(out: &Output) -> u64 {
    out.total() - out.len() as u64
}
