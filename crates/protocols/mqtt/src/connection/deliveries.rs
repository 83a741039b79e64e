//! The consumers of a connection, and the messages on their way to its client. Hot path.
//!
//! A consumer's prefetch is the client's window. The window covers all consumers and lasts until
//! PUBCOMP, so messages can still have to wait here.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::limits::VISIBILITY_GRACE_MS;
use leveret_frontend::subscriber::{Input, visibility_timeout_ms};
use leveret_frontend::{ClientState, ConsumerInfo, MessageCounters, Output};
use leveret_model::view::holders::{
    HeldDelivery, HolderId, HolderView, REST_UNTIL_SETTLED, Survey,
};
use leveret_model::{
    ConsumerId, ConsumerSpec, Delivery, HandOver, QueueId, SeqRange, Settle, Settlement,
    StreamRead, Table, Timestamp, Topology,
};
use smallvec::SmallVec;

use super::backlog::Backlog;
use super::holders::Holders;
use super::in_flight::{InFlight, Place};
use super::retained::Scans;
use super::subscriptions::{Grant, Subscriptions};
use super::timeouts::{TimedConsumer, Timeouts};
use crate::codec::Version;
use crate::limits::BACKED_UP_BYTES;
use crate::message::digest;
use crate::message::outbound::{Header, Stored};
use crate::store::entry::{Released, Share};

// rabbitmq: the tag of an MQTT client's consumers
const TAG: &str = "mqtt";

#[derive(Default)]
pub(super) struct Deliveries {
    sources: SmallVec<[Source; 1]>,
    waiting: VecDeque<(Source, Delivery)>,
    pub(super) in_flight: InFlight,
    pub(super) holders: Holders,
    pub(super) backlog: Backlog,
    /// Absent until a consumer has a visibility timeout.
    timeouts: Option<Box<Timeouts>>,
    /// The settlements that the node has not been given yet.
    settles: Vec<(QueueId, Settle)>,
    /// The most messages in flight. It is 0 before the CONNACK and after the end.
    window: usize,
    prefetch: u16,
    /// Whether the session outlasts the connection.
    is_durable: bool,
    packet_bytes_max: usize,
    properties: Vec<u8>,
}

#[derive(Clone)]
struct Source {
    queue: QueueId,
    consumer: ConsumerId,
    /// `None` for the session's queue.
    share: Option<Arc<Share>>,
    /// Whether its messages leave the queue when they are delivered, which limits them to QoS 0.
    no_ack: bool,
}

/// The client as deliveries see it.
pub(super) struct Recipient<'a> {
    pub(super) subscriptions: &'a Subscriptions,
    pub(super) scans: Option<&'a mut Scans>,
    pub(super) client_id: &'a str,
    pub(super) exchange: &'a str,
    pub(super) version: Version,
    pub(super) counters: &'a mut MessageCounters,
    pub(super) out: &'a mut Output,
    pub(super) now: Timestamp,
}

/// The fate of one message.
enum Sent {
    InFlight,
    Done(Settlement),
    /// It needs room in the window, or its packet id.
    Later,
}

impl Deliveries {
    pub(super) fn set_limits(&mut self, prefetch: u16, packet_bytes_max: usize) {
        (self.prefetch, self.packet_bytes_max) = (prefetch, packet_bytes_max);
    }

    pub(super) fn start(&mut self, is_durable: bool) {
        (self.window, self.is_durable) = (self.prefetch.into(), is_durable);
    }

    /// Sends nothing more. Only a persistent session does this, and all its consumers acknowledge.
    pub(super) fn pause(&mut self) {
        self.window = 0;
    }

    /// Returns whether the client has completed every message that it was given.
    pub(super) fn is_drained(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.len() == 0
    }

    pub(super) fn is_window_full(&self) -> bool {
        self.in_flight.len() >= self.window
    }

    pub(super) fn is_own_no_ack(&self) -> bool {
        self.find(None).is_some_and(|at| self.sources[at].no_ack)
    }

    pub(super) fn queue_of(&self, consumer: ConsumerId) -> Option<QueueId> {
        self.sources.iter().find(|it| it.consumer == consumer).map(|it| it.queue)
    }

    /// Adds a consumer, and returns the call that starts it.
    pub(super) fn consume(
        &mut self,
        (queue, queue_name): (QueueId, Arc<str>),
        share: Option<Arc<Share>>,
        no_ack: bool,
        client: &ClientState,
        broker: &mut impl Broker,
    ) -> Call {
        let consumer = broker.next_consumer_id();
        self.sources.push(Source { queue, consumer, share, no_ack });
        self.holders.add(consumer, queue_name);
        self.refresh_settings(&broker.topology());
        let spec = ConsumerSpec {
            id: consumer,
            channel: client.key(),
            tag: TAG.into(),
            no_ack,
            exclusive: false,
            prefetch: if no_ack { 0 } else { self.prefetch },
            priority: 0,
            channel_credit: None,
            read: StreamRead::default(),
            arguments: Table::new(),
            user: client.user_name.clone(),
        };
        Call::Consume { queue, spec }
    }

    /// Returns the call that cancels the consumer of a shared filter, or of the session's queue.
    pub(super) fn cancel(&self, share: Option<&str>) -> Option<Call> {
        let Source { queue, consumer, .. } = self.sources[self.find(share)?];
        Some(Call::Cancel { queue, consumer, hand_over: HandOver::AtOnce })
    }

    /// Removes that consumer. Its `last` deliveries, and any for other consumers, are still sent.
    pub(super) fn on_cancelled(&mut self, share: Option<&str>, last: Vec<Delivery>) {
        for delivery in last {
            let source = self.sources.iter().find(|it| it.consumer == delivery.consumer);
            self.waiting.extend(source.map(|source| (source.clone(), delivery)));
        }
        let Some(at) = self.find(share) else { unreachable!("it was there when it was cancelled") };
        self.holders.remove(self.sources.remove(at).consumer);
    }

    fn find(&self, share: Option<&str>) -> Option<usize> {
        self.sources.iter().position(|it| it.share.as_ref().map(|it| &*it.filter) == share)
    }

    /// Sends messages, or keeps them until the window has room. `false` means an unknown consumer.
    #[inline]
    pub(super) fn deliver(&mut self, delivery: &Delivery, to: &mut Recipient<'_>) -> bool {
        let source = self.sources.iter().find(|it| it.consumer == delivery.consumer);
        let Some(source) = source.cloned() else { return false };
        if let Some(timeouts) = &mut self.timeouts {
            timeouts.on_delivery(source.consumer, to.now);
        }
        // Without a prefetch nothing bounds the messages that would wait.
        let is_next = source.no_ack || self.waiting.is_empty() && self.window > 0;
        let n_sent = if is_next { self.send_run(&source, delivery, to) } else { 0 };
        if (to.out.len() >= BACKED_UP_BYTES || self.is_window_full()) && !self.is_durable {
            self.backlog.watch(to.now);
        }
        if n_sent < delivery.n {
            let mut rest = delivery.clone();
            rest.skip(n_sent);
            self.waiting.push_back((source, rest));
        }
        true
    }

    /// Sends the waiting messages that fit the window.
    #[inline]
    pub(super) fn send_waiting(&mut self, to: &mut Recipient<'_>) {
        let start = to.out.total();
        while self.window > 0
            && let Some((source, mut delivery)) = self.waiting.pop_front()
        {
            let n_sent = self.send_run(&source, &delivery, to);
            if n_sent < delivery.n {
                delivery.skip(n_sent);
                self.waiting.push_front((source, delivery));
                break;
            }
        }
        to.out.mark_deliveries(start);
        if self.in_flight.has_work() {
            self.reserve_ahead(to);
        }
    }

    /// Reserves the ids of all waiting QoS 2 messages.
    #[cold]
    fn reserve_ahead(&mut self, to: &Recipient<'_>) {
        let mut buffer = [0; _];
        for (_, delivery) in self.waiting.iter().filter(|(source, _)| source.share.is_none()) {
            for n in 0..delivery.n {
                let record = delivery.block.record(delivery.first + n);
                let message = Stored::new(record, to.exchange, &mut buffer);
                let grant = to.subscriptions.grant(&message, to.client_id);
                if grant.is_some_and(|it| it.qos.min(message.qos) == 2) {
                    let digest = || digest(message.topic, message.record.body().bytes());
                    self.in_flight.reserve_ahead(delivery.first_seq.plus(n.into()), digest);
                }
            }
        }
    }

    /// Returns the number of messages that were dealt with.
    #[inline]
    fn send_run(&mut self, source: &Source, delivery: &Delivery, to: &mut Recipient<'_>) -> u32 {
        let mut buffer = [0; _];
        for n in 0..delivery.n {
            let record = delivery.block.record(delivery.first + n);
            let message = Stored::new(record, to.exchange, &mut buffer);
            let position = delivery.first_seq.plus(n.into());
            let place =
                Place { queue: source.queue, consumer: source.consumer, position, sent_at: to.now };
            match self.send(&message, source, place, delivery.redelivered, to) {
                Sent::Later => return n,
                Sent::Done(how) if !source.no_ack => {
                    if source.share.is_none() {
                        self.in_flight.unreserve(position);
                    }
                    self.settle(place, how);
                }
                Sent::Done(_) | Sent::InFlight => {}
            }
        }
        delivery.n
    }

    #[inline]
    fn send(
        &mut self,
        message: &Stored<'_>,
        source: &Source,
        place: Place,
        is_redelivered: bool,
        to: &mut Recipient<'_>,
    ) -> Sent {
        let is_own = source.share.is_none();
        let digest = || digest(message.topic, message.record.body().bytes());
        if is_redelivered && is_own && self.in_flight.take_received(place.position, digest) {
            return Sent::Done(Settlement::Ack);
        }
        let grant = match &source.share {
            Some(share) => Grant::shared(&share.filter, share.options, message),
            None => to.subscriptions.grant(message, to.client_id),
        };
        let qos = grant.as_ref().filter(|_| !source.no_ack).map_or(0, |it| it.qos.min(message.qos));
        let id = match qos {
            0 => Some(0),
            _ if self.is_window_full() => None,
            1 if is_own => self.in_flight.own_or_spare_id(place.position),
            _ if is_own => self.in_flight.own_id(place.position),
            _ => self.in_flight.shared_id(),
        };
        let Some(id) = id else { return Sent::Later };
        let digest = if qos == 2 { digest() } else { 0 };
        let reservation = Released { id, position: place.position.0, digest };
        if qos == 2 && self.is_durable && !self.in_flight.reserve(reservation, is_redelivered) {
            return Sent::Later;
        }
        if is_own && self.backlog.take_excess() && qos == 0 && !message.marks.is_copy {
            return Sent::Done(Settlement::Ack);
        }
        let is_current = !is_own || to.scans.as_mut().is_none_or(|scans| scans.admits(message));
        let Some(grant) = grant.filter(|_| is_current) else { return Sent::Done(Settlement::Ack) };
        let marks = message.marks;
        let header = Header {
            qos,
            id,
            is_dup: is_redelivered && qos > 0,
            retain: marks.is_copy || grant.keeps_retain && marks.version.is_some(),
            properties: (to.version == Version::V5)
                .then(|| message.properties(&grant.ids, to.now, &mut self.properties)),
        };
        // spec: 3.1.2.11.4, a message above the client's maximum size is discarded
        if !message.put(&header, self.packet_bytes_max, to.out) {
            return Sent::Done(Settlement::Reject);
        }
        to.counters.deliver_bytes += message.record.body_len() as u64;
        to.counters.redeliver += u64::from(is_redelivered);
        if qos == 0 {
            to.counters.deliver_no_ack += 1;
            return Sent::Done(Settlement::Ack);
        }
        to.counters.deliver += 1;
        self.in_flight.insert(id, qos, place, digest);
        Sent::InFlight
    }

    /// Notes a settlement. Adjacent ones are merged.
    #[inline]
    pub(super) fn settle(&mut self, place: Place, how: Settlement) {
        let consumer = Some(place.consumer);
        if let Some((_, last)) = self.settles.last_mut()
            && (last.consumer, last.how, last.range.end()) == (consumer, how, place.position)
        {
            last.range.n += 1;
            return;
        }
        let range = SeqRange { first: place.position, n: 1 };
        self.settles.push((place.queue, Settle { consumer, range, how }));
    }

    pub(super) fn has_settles(&self) -> bool {
        !self.settles.is_empty()
    }

    #[inline]
    pub(super) fn flush_settles(&mut self, broker: &mut impl Broker) {
        self.holders.flush_rests(broker);
        self.settles.drain(..).for_each(|(queue, settle)| broker.settle(queue, settle));
    }

    /// Returns the number of messages that the queues count as unacknowledged.
    pub(super) fn n_unacked(&self) -> u64 {
        let waiting = self.waiting.iter().filter(|(source, _)| !source.no_ack);
        self.in_flight.unsettled().count() as u64
            + waiting.map(|(_, it)| u64::from(it.n)).sum::<u64>()
    }

    pub(super) fn consumers(&self) -> Vec<ConsumerInfo> {
        let info = |&Source { queue, consumer, no_ack, .. }: &Source| ConsumerInfo {
            id: consumer,
            tag: TAG.into(),
            queue,
            queue_name: self.holders.queue_name(consumer),
            no_ack,
            exclusive: false,
            prefetch: if no_ack { 0 } else { self.prefetch },
            arguments: Table::new(),
        };
        self.sources.iter().map(info).collect()
    }

    /// Returns the consumers, and the cancelled ones that hold messages. A delivery's tag is its
    /// packet id. One that waits for the window has the tag 0, and the time of the last one sent.
    pub(super) fn survey(
        &self,
        survey: Survey,
        client: &ClientState,
        now: Timestamp,
    ) -> Vec<HolderView> {
        let mut all = BTreeMap::new();
        for ConsumerInfo { id, tag, queue, no_ack, prefetch, .. } in self.consumers() {
            all.insert(
                (queue, id),
                HolderView { tag: Some(tag), no_ack, prefetch, ..HolderView::default() },
            );
        }
        let mut held: Vec<_> = self.in_flight.unsettled().collect();
        held.sort_unstable_by_key(|(_, place)| (place.sent_at, place.position));
        let sent_at = held.last().map_or(now, |(_, place)| place.sent_at);
        for (Source { queue, consumer, .. }, delivery) in
            self.waiting.iter().filter(|(it, _)| !it.no_ack)
        {
            let positions = (0..delivery.n).map(|n| delivery.first_seq.plus(n.into()));
            held.extend(positions.map(|position| {
                (0, Place { queue: *queue, consumer: *consumer, position, sent_at })
            }));
        }
        for (id, Place { queue, consumer, position, sent_at: at }) in held {
            let view = all.entry((queue, consumer)).or_default();
            view.n_unacked += 1;
            view.oldest.get_or_insert(at);
            if view.deliveries.len() < survey.n_deliveries {
                view.deliveries.push(HeldDelivery { tag: id.into(), position, at });
            }
        }
        all.retain(|(queue, _), _| survey.queue.is_none_or(|wanted| wanted == *queue));
        let complete = |((queue, consumer), view)| {
            let id = HolderId { connection: client.id, channel: 0, consumer: Some(consumer) };
            let mut view = HolderView { id, queue, user: Arc::clone(&client.user_name), ..view };
            self.holders.add_progress(&mut view, consumer, now);
            view
        };
        all.into_iter().map(complete).collect()
    }

    /// Requeues the messages of a consumer for an operator, and returns their number.
    pub(super) fn release(&mut self, queue: QueueId, consumer: ConsumerId) -> u64 {
        let Some(places) = self.in_flight.requeue(queue, consumer) else { return 0 };
        let n_before = self.n_unacked() + places.len() as u64;
        places.into_iter().for_each(|place| self.settle(place, Settlement::Requeue));
        self.requeue_waiting(|source| (source.queue, source.consumer) == (queue, consumer));
        let n = n_before - self.n_unacked();
        // Without a message in flight no answer would end the rest.
        if n > 0 && self.in_flight.len() > 0 {
            self.holders.rest(queue, consumer, REST_UNTIL_SETTLED);
        }
        n
    }

    /// Reads the visibility timeouts of the consumers' queues.
    pub(super) fn refresh_settings(&mut self, topology: &Topology) {
        for &Source { queue, consumer: id, no_ack, .. } in &self.sources {
            let meta = topology.queue_by_id(queue);
            let timeout_ms = meta.map_or(0, |meta| visibility_timeout_ms(meta, no_ack));
            if timeout_ms > 0 || self.timeouts.is_some() {
                self.timeouts.get_or_insert_default().set(TimedConsumer { queue, id, timeout_ms });
            }
        }
    }

    /// Returns when a delivery may time out, or the backlog is checked.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let timeout = self.timeouts.as_ref().and_then(|timeouts| timeouts.deadline.due());
        timeout.into_iter().chain(self.backlog.deadline()).min()
    }

    /// Notes that the client answers the delivery with this packet id.
    #[inline]
    pub(super) fn note_answer(&mut self, id: u16, now: Timestamp) {
        self.holders.wake();
        if let Some(timeouts) = &mut self.timeouts
            && let Some(sent_at) = self.in_flight.sent_at(id)
        {
            timeouts.on_answer(sent_at, now);
        }
    }

    /// Requeues the deliveries that have exceeded their visibility timeout.
    pub(super) fn check_timeouts(
        &mut self,
        input: Input,
        broker: &mut impl Broker,
        now: Timestamp,
    ) {
        let Some(mut timeouts) = self.timeouts.take() else { return };
        match timeouts.deadline.take_if_due(input, now) {
            None => {}
            Some(Input::HeldBack) => timeouts.deadline.watch(now.plus(VISIBILITY_GRACE_MS)),
            Some(Input::Processed) => {
                for consumer in timeouts.consumers.clone() {
                    self.time_out(consumer, &mut timeouts, broker, now);
                }
                timeouts.consumers.retain(|consumer| {
                    self.queue_of(consumer.id).is_some()
                        || self.has_waiting(consumer.id)
                        || self
                            .in_flight
                            .unsettled()
                            .any(|(_, place)| place.consumer == consumer.id)
                });
            }
        }
        self.timeouts = Some(timeouts);
    }

    fn time_out(
        &mut self,
        TimedConsumer { queue, id, timeout_ms }: TimedConsumer,
        timeouts: &mut Timeouts,
        broker: &mut impl Broker,
        now: Timestamp,
    ) {
        let late = self.in_flight.requeue_if(|place| {
            place.consumer == id && timeouts.is_late(place.sent_at, timeout_ms, now)
        });
        if !late.is_empty() {
            broker.count_visibility_timeouts(late.len() as u64);
        }
        // A packet id stays in the window until it is answered, even if its message is requeued.
        let is_stalled = self.is_window_full()
            && self
                .in_flight
                .last_sent_at()
                .is_some_and(|at| timeouts.is_late(at, timeout_ms, now));
        if is_stalled && (!late.is_empty() || self.has_waiting(id)) {
            self.holders.rest(queue, id, REST_UNTIL_SETTLED);
        } else if !late.is_empty() {
            self.holders.rest(queue, id, timeout_ms);
        }
        late.into_iter().for_each(|place| self.settle(place, Settlement::RequeueFailed));
        if is_stalled {
            self.requeue_waiting(|source| source.consumer == id);
        } else if self.has_waiting(id) {
            timeouts.on_delivery(id, now);
        }
    }

    fn has_waiting(&self, consumer: ConsumerId) -> bool {
        self.waiting.iter().any(|(source, _)| source.consumer == consumer)
    }

    fn requeue_waiting(&mut self, is_chosen: impl Fn(&Source) -> bool) {
        self.waiting.retain(|(source, delivery)| {
            if source.no_ack || !is_chosen(source) {
                return true;
            }
            let range = SeqRange { first: delivery.first_seq, n: delivery.n };
            let (consumer, how) = (Some(source.consumer), Settlement::Requeue);
            self.settles.push((source.queue, Settle { consumer, range, how }));
            false
        });
    }

    /// Cancels the consumers, and returns their messages to the queues. MQTT clients lose their
    /// connections routinely, so that does not count as a failed delivery.
    pub(super) fn close(&mut self, client: &mut ClientState, broker: &mut impl Broker) {
        self.flush_settles(broker);
        for Source { queue, consumer, .. } in std::mem::take(&mut self.sources) {
            let call = Call::Cancel { queue, consumer, hand_over: HandOver::WhenSettled };
            client.call(client.key(), call, broker);
        }
        for place in self.in_flight.take_unsettled() {
            self.settle(place, Settlement::Requeue);
        }
        self.requeue_waiting(|_| true);
        self.waiting.clear();
        self.flush_settles(broker);
    }
}
