//! The messages on their way to a client, and their settlement. Hot path.
//!
//! A consumer's prefetch is the client's window. The window covers all consumers and lasts until
//! PUBCOMP, so messages can still have to wait here.

mod copies;

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_frontend::contract::{Broker, Report};
use leveret_frontend::limits::VISIBILITY_GRACE_MS;
use leveret_frontend::reuse;
use leveret_frontend::subscriber::{Input, SubscribeContext, Tags};
use leveret_frontend::{ConnectionSettings, ConsumerInfo, MessageCounters, Output, Subscriber};
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::{Annotation, Delivery, QueueId, Settlement, Timestamp};
use tracing::warn;

use self::copies::{Copies, LastCopy};
use super::backlog::Backlog;
use super::consuming::{Consuming, Source, Sources, TaggedRun};
use super::in_flight::{InFlight, Place};
use super::retained::{NO_TAG, Scans, Window};
use super::subscriptions::{Grant, Subscriptions};
use super::turn::Turn;
use crate::codec::Version;
use crate::fault::{Fault, Reason};
use crate::limits::{BACKED_UP_BYTES, OVERSIZED_RETRY_MS};
use crate::message::digest;
use crate::message::outbound::{Header, Stored};
use crate::store::entry::Released;

pub(super) struct Deliveries {
    config: Arc<ConnectionSettings>,
    /// Absent until the client subscribes, and after its end.
    pub(super) consuming: Option<Box<Consuming>>,
    pub(super) waiting: VecDeque<TaggedRun>,
    pub(super) sources: Sources,
    pub(super) in_flight: InFlight,
    pub(super) backlog: Backlog,
    /// The deliveries that need no answer of the client, and that are not settled yet.
    finished: Vec<Finished>,
    /// The most messages in flight. It is 0 before the CONNACK and after the end.
    window: usize,
    prefetch: u16,
    /// Whether the session outlasts the connection.
    is_durable: bool,
    /// The number of messages that have exceeded `packet_bytes_max`.
    n_oversized: u32,
    packet_bytes_max: usize,
    properties: Vec<u8>,
    /// Present if the client gets one copy of a message for each subscription identifier.
    copies: Option<Box<Copies>>,
}

struct Finished {
    first_tag: u64,
    n: u32,
    fate: Fate,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It is sent with QoS 0, or is not meant for the client.
    Done,
    /// It has QoS 0, and is dropped because the client is too far behind.
    Skipped { queue: QueueId },
    /// It exceeds the client's Maximum Packet Size.
    Oversized { shared_queue: Option<QueueId> },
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

/// The result of sending one message.
enum Sent {
    InFlight,
    Finished(Fate),
    /// It needs room in the window, or its packet id.
    Later,
}

impl Deliveries {
    pub(super) fn new(config: Arc<ConnectionSettings>) -> Self {
        Self {
            config,
            consuming: None,
            waiting: VecDeque::new(),
            sources: Sources::default(),
            in_flight: InFlight::default(),
            backlog: Backlog::default(),
            finished: Vec::new(),
            window: 0,
            prefetch: 0,
            is_durable: false,
            n_oversized: 0,
            packet_bytes_max: 0,
            properties: Vec::new(),
            copies: None,
        }
    }

    pub(super) fn set_limits(&mut self, prefetch: u16, packet_bytes_max: usize) {
        (self.prefetch, self.packet_bytes_max) = (prefetch, packet_bytes_max);
    }

    pub(super) fn start(&mut self, is_durable: bool) {
        (self.window, self.is_durable) = (self.prefetch.into(), is_durable);
    }

    /// Sends nothing more. Only a persistent session does this, and all its consumers acknowledge.
    pub(super) fn pause<B: Broker>(&mut self, cx: &mut Turn<'_, B>) {
        self.window = 0;
        if let Some(consuming) = &mut self.consuming {
            let (subscriber, mut cx) = consuming.split(cx);
            subscriber.stop_consuming(&mut cx);
        }
    }

    /// Returns whether the client has completed every message that it was given.
    pub(super) fn is_drained(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.len() == 0
    }

    pub(super) fn is_window_full(&self) -> bool {
        self.in_flight.len() >= self.window
    }

    pub(super) fn window(&mut self) -> Window<'_> {
        Window {
            in_flight: &mut self.in_flight,
            size: self.window,
            is_contended: !self.waiting.is_empty(),
            packet_bytes_max: self.packet_bytes_max,
        }
    }

    pub(super) fn is_own_no_ack(&self) -> bool {
        self.sources.of_filter(None).is_some_and(|source| source.no_ack)
    }

    /// Returns the consumers, and allocates them for the first.
    pub(super) fn consuming<B>(&mut self, cx: &Turn<'_, B>) -> (&mut Consuming, &mut Sources) {
        let consuming = self.consuming.get_or_insert_with(|| {
            Box::new(Consuming::new(cx.client.key(), self.prefetch, Arc::clone(&self.config)))
        });
        (consuming, &mut self.sources)
    }

    /// Sends messages, or keeps them until the window has room. `false` means an unknown consumer.
    #[inline]
    pub(super) fn deliver(&mut self, delivery: &Delivery, to: &mut Recipient<'_>) -> bool {
        let Some(consuming) = &mut self.consuming else { return false };
        let Some((source, first_tag)) = consuming.accept(delivery, &self.sources, to.now) else {
            return false;
        };
        // Without a prefetch nothing bounds the messages that would wait.
        let is_next = source.no_ack || self.waiting.is_empty() && self.window > 0;
        let n_sent = if is_next { self.send_run(&source, delivery, first_tag, to) } else { 0 };
        reuse::release(&mut self.properties);
        if (to.out.len() >= BACKED_UP_BYTES || self.is_window_full()) && !self.is_durable {
            self.backlog.watch(to.now);
        }
        if n_sent < delivery.n {
            let mut rest = TaggedRun { source, delivery: delivery.clone(), first_tag };
            rest.skip(n_sent);
            self.waiting.push_back(rest);
        }
        true
    }

    /// Sends the waiting messages that fit the window.
    #[inline]
    pub(super) fn send_waiting(&mut self, to: &mut Recipient<'_>) {
        let start = to.out.total();
        while self.window > 0
            && let Some(mut run) = self.waiting.pop_front()
        {
            let n_sent = self.send_run(&run.source, &run.delivery, run.first_tag, to);
            if n_sent < run.delivery.n {
                run.skip(n_sent);
                self.waiting.push_front(run);
                break;
            }
        }
        reuse::release(&mut self.properties);
        to.out.mark_deliveries(start);
        if self.in_flight.has_work() {
            self.reserve_ahead(to);
        }
    }

    /// Reserves the ids of all waiting QoS 2 messages.
    #[cold]
    fn reserve_ahead(&mut self, to: &Recipient<'_>) {
        let mut buffer = [0; _];
        let own = self.waiting.iter().filter(|run| run.source.share.is_none());
        for TaggedRun { delivery, .. } in own {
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
    fn send_run(
        &mut self,
        source: &Source,
        delivery: &Delivery,
        first_tag: u64,
        to: &mut Recipient<'_>,
    ) -> u32 {
        let mut buffer = [0; _];
        for n in 0..delivery.n {
            let record = delivery.block.record(delivery.first + n);
            let message = Stored::new(record, to.exchange, &mut buffer);
            let position = delivery.first_seq.plus(n.into());
            let place = Place { tag: first_tag + u64::from(n), position };
            match self.send(&message, source, place, delivery.redelivered, to) {
                Sent::Later => return n,
                Sent::Finished(fate) if !source.no_ack => {
                    if source.share.is_none() {
                        self.in_flight.unreserve(position);
                    }
                    self.finish(place.tag, fate);
                }
                Sent::Finished(_) | Sent::InFlight => {}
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
            return Sent::Finished(Fate::Done);
        }
        let grant = match &source.share {
            Some(share) => Grant::shared(&share.filter, share.options, message),
            None => to.subscriptions.grant(message, to.client_id),
        };
        let qos = match &grant {
            Some(grant) if !source.no_ack => grant.qos.min(message.qos),
            _ => 0,
        };
        let id = match qos {
            0 => Some(0),
            _ if self.is_window_full() => None,
            1 if is_own => self.in_flight.own_or_spare_id(place.position, |tag| {
                self.consuming.as_ref().is_some_and(|all| !all.subscriber.is_unacked(tag))
            }),
            _ if is_own => self.in_flight.own_id(place.position),
            _ => self.in_flight.shared_id(),
        };
        let Some(id) = id else { return Sent::Later };
        if to.scans.is_some()
            && is_own
            && grant.is_some()
            && !Scans::admit_live(message, source.no_ack, &self.window(), to)
        {
            return Sent::Later;
        }
        let digest = if qos == 2 { digest() } else { 0 };
        let reservation = Released { id, position: place.position.0, digest };
        if qos == 2 && self.is_durable && !self.in_flight.reserve(reservation, is_redelivered) {
            return Sent::Later;
        }
        if is_own && self.backlog.take_excess() && qos == 0 && !message.marks.is_copy {
            return Sent::Finished(Fate::Skipped { queue: source.queue });
        }
        let Some(mut grant) = grant else { return Sent::Finished(Fate::Done) };
        if grant.identified.len() > 1
            && !self.send_copies(message, &mut grant, LastCopy { tag: place.tag, id, qos }, to)
        {
            return Sent::Later;
        }
        let marks = message.marks;
        let header = Header {
            qos,
            id,
            is_dup: is_redelivered && qos > 0,
            retain: marks.is_copy || grant.keeps_retain && marks.version.is_some(),
            properties: (to.version == Version::V5)
                .then(|| message.properties(&grant.ids(), to.now, &mut self.properties)),
        };
        if !message.put(&header, self.packet_bytes_max, to.out) {
            self.log_oversized(message, to);
            return Sent::Finished(Fate::Oversized {
                shared_queue: (!is_own).then_some(source.queue),
            });
        }
        to.counters.deliver_bytes += message.record.body_len() as u64;
        to.counters.redeliver += u64::from(is_redelivered);
        if qos == 0 {
            to.counters.deliver_no_ack += 1;
            return Sent::Finished(Fate::Done);
        }
        to.counters.deliver += 1;
        self.in_flight.insert(id, qos, place, digest);
        Sent::InFlight
    }

    /// Logs the first such message, and then ever fewer.
    #[cold]
    fn log_oversized(&mut self, message: &Stored<'_>, to: &Recipient<'_>) {
        self.n_oversized = self.n_oversized.saturating_add(1);
        if self.n_oversized.is_power_of_two() {
            warn!(
                client_id = to.client_id,
                topic = &*String::from_utf8_lossy(message.topic),
                payload_bytes = message.record.body_len(),
                n_so_far = self.n_oversized,
                "a message exceeds the client's Maximum Packet Size, and is not sent to it"
            );
        }
    }

    /// Notes a delivery for [`Self::flush_settles`]. Adjacent ones are merged.
    #[inline]
    fn finish(&mut self, tag: u64, fate: Fate) {
        match self.finished.last_mut() {
            Some(last) if last.fate == fate && last.first_tag + u64::from(last.n) == tag => {
                last.n += 1;
            }
            _ => self.finished.push(Finished { first_tag: tag, n: 1, fate }),
        }
    }

    pub(super) fn has_settles(&self) -> bool {
        !self.finished.is_empty()
    }

    #[inline]
    pub(super) fn flush_settles<B: Broker>(&mut self, cx: &mut Turn<'_, B>) {
        let (Some(consuming), false) = (&mut self.consuming, self.finished.is_empty()) else {
            return;
        };
        let (subscriber, mut cx) = consuming.split(cx);
        for Finished { first_tag, n, fate } in self.finished.drain(..) {
            let how = match fate {
                Fate::Done => Settlement::Ack,
                Fate::Skipped { queue } => {
                    cx.broker.report(Report::Skipped(queue, n.into()));
                    Settlement::Ack
                }
                Fate::Oversized { shared_queue } => {
                    let (how, annotation) = oversized_outcome(shared_queue, cx.broker);
                    for tag in first_tag..first_tag + u64::from(n) {
                        subscriber.annotate_tag(tag, annotation.clone(), cx.broker);
                    }
                    how
                }
            };
            subscriber.settle_unanswered(first_tag, n, how, &mut cx);
        }
    }

    /// Notes an answer of the client, which shows that it can take messages again.
    #[inline]
    pub(super) fn note_answer(&mut self, broker: &mut impl Broker) {
        if let Some(consuming) = &mut self.consuming {
            consuming.subscriber.resume(broker);
        }
    }

    /// Applies the client's settlement of a delivery.
    #[inline]
    pub(super) fn settle<B: Broker>(&mut self, tag: u64, how: Settlement, cx: &mut Turn<'_, B>) {
        if tag == NO_TAG {
            cx.client.counters.messages.ack += u64::from(how == Settlement::Ack);
            return;
        }
        let Some(consuming) = &mut self.consuming else { unreachable!("there was a delivery") };
        if consuming.subscriber.is_oldest(tag) {
            consuming.progress_at = cx.now;
        }
        let (subscriber, mut cx) = consuming.split(cx);
        let settled = subscriber.settle(Tags::One(tag), how, &mut cx);
        debug_assert!(settled.is_ok(), "a tag in the window is outstanding or late");
    }

    /// Takes the queue's answer to whether it has removed the completed QoS 2 deliveries.
    pub(super) fn on_removal_checked(&mut self, answer: &Result<Found, LookupError>) {
        if let Some(completions) = self.in_flight.completions() {
            completions.on_answer(answer, self.prefetch.into());
        }
    }

    /// Returns the consumers, and the number of messages that their queues count as unacknowledged.
    /// The node asks for this after any activity, so it also frees the memory of an idle client.
    pub(super) fn snapshot(&mut self) -> (Vec<ConsumerInfo>, u64) {
        let is_idle = self.is_drained() && self.finished.is_empty();
        let Some(consuming) = &mut self.consuming else { return (Vec::new(), 0) };
        if is_idle {
            consuming.stats = None;
            self.waiting.shrink_to_fit();
            self.finished.shrink_to_fit();
            self.in_flight.clear();
        }
        let info = consuming.subscriber.info(&consuming.consumers);
        let n_finished: u64 = self.finished.iter().map(|run| u64::from(run.n)).sum();
        (info.consumers, info.unacked - n_finished)
    }

    /// Passes the subscriber to an operator, who examines or releases its deliveries.
    pub(super) fn visit<B: Broker>(
        &mut self,
        cx: &mut Turn<'_, B>,
        visit: impl FnOnce(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.flush_settles(cx);
        let Some(consuming) = &mut self.consuming else { return };
        let (subscriber, mut cx) = consuming.split(cx);
        let n_held = subscriber.n_locks();
        subscriber.describe_window(self.in_flight.slots());
        visit(subscriber, &mut cx);
        self.waiting.retain(|run| run.source.no_ack || subscriber.is_unacked(run.first_tag));
        // Without a message in flight no answer would end the rest of a released consumer.
        if subscriber.n_locks() < n_held && self.in_flight.len() == 0 {
            subscriber.resume(cx.broker);
        }
        consuming.stats = None;
    }

    /// Returns when a delivery may time out, or the backlog is checked.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let timeout = self.consuming.as_ref().and_then(|all| all.consumers.next_deadline());
        timeout.into_iter().chain(self.backlog.deadline()).min()
    }

    /// Requeues the deliveries that have exceeded their visibility timeout, and fails if one has
    /// exceeded its consumer timeout.
    ///
    /// A client before MQTT 5 cannot limit its window, and the end of a connection publishes its
    /// will. So a consumer timeout, too, restarts while the client works through earlier messages,
    /// and waits while the broker does not read.
    pub(super) fn check_timeouts<B: Broker>(
        &mut self,
        input: Input,
        cx: &mut Turn<'_, B>,
    ) -> Result<(), Fault> {
        let Some(consuming) = &mut self.consuming else { return Ok(()) };
        let deadline = consuming.consumers.deadline();
        match deadline.take_if_due(input, cx.now) {
            None => {}
            Some(Input::HeldBack) => deadline.watch(cx.now.plus(VISIBILITY_GRACE_MS)),
            Some(Input::Processed) => return self.time_out(cx),
        }
        Ok(())
    }

    fn time_out<B: Broker>(&mut self, cx: &mut Turn<'_, B>) -> Result<(), Fault> {
        self.flush_settles(cx);
        // A packet id stays in the window until it is answered, even if its message is requeued.
        let is_full = self.is_window_full();
        let Some(consuming) = &mut self.consuming else { unreachable!("it has the deadline") };
        let progress_at = consuming.progress_at;
        let (subscriber, mut cx) = consuming.split(cx);
        let n_held = subscriber.n_locks();
        subscriber.describe_window(self.in_flight.slots());
        let mut unsent = self.waiting.iter().filter(|run| !run.source.no_ack);
        // The client has not seen these, so they have not failed.
        if unsent.any(|run| !subscriber.is_locked(run.first_tag, cx.now)) {
            if is_full {
                subscriber.suspend(&mut cx);
            }
            for run in self.waiting.iter().filter(|run| !run.source.no_ack) {
                let how = Settlement::Requeue;
                subscriber.settle_unanswered(run.first_tag, run.delivery.n, how, &mut cx);
            }
            self.waiting.retain(|run| run.source.no_ack);
        }
        subscriber.restart_consumer_timeouts(progress_at, &mut cx);
        let checked = subscriber.check_timeouts(Input::Processed, &mut cx, |_| ());
        if is_full && subscriber.n_locks() < n_held {
            subscriber.suspend(&mut cx);
        }
        consuming.stats = None;
        checked.map_err(|error| Fault::new(Reason::QUOTA_EXCEEDED, error.text))
    }

    /// Cancels the consumers, and returns their messages to the queues. MQTT clients lose their
    /// connections routinely, so that does not count as a failed delivery.
    pub(super) fn close<B: Broker>(&mut self, cx: &mut Turn<'_, B>) {
        self.flush_settles(cx);
        if let Some(mut consuming) = self.consuming.take() {
            let (subscriber, mut cx) = consuming.split(cx);
            subscriber.close_in_order(&mut cx);
        }
        self.in_flight.clear();
        self.waiting.clear();
        self.sources = Sources::default();
        cx.client.flush_settles(cx.broker);
    }
}

/// Returns the settlement of a message that exceeds a client's Maximum Packet Size. A shared
/// subscription that cannot dead-letter it keeps it for another member.
// spec: 3.1.2.11.4, it is discarded, or sent to a member that can receive it
#[cold]
fn oversized_outcome(
    shared_queue: Option<QueueId>,
    broker: &impl Broker,
) -> (Settlement, Annotation) {
    let topology = broker.topology();
    let shared_queue = shared_queue.and_then(|id| topology.queue_by_id(id));
    let has_no_other_place = shared_queue.is_some_and(|queue| queue.settings.dead_letter.is_none());
    if has_no_other_place && broker.supports_annotations() {
        return (
            Settlement::Requeue,
            Annotation { reason: None, delay_ms: Some(OVERSIZED_RETRY_MS) },
        );
    }
    let description = b"The message exceeds the Maximum Packet Size of its MQTT subscriber.";
    let reason = leveret_model::Reason::new(b"packet-too-large", description);
    (Settlement::Reject, Annotation { reason: Some(reason), delay_ms: None })
}
