//! The loop of a transfer. Each round reads once from each broker, then publishes, acknowledges and
//! reports for the whole batch.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use leveret_model::view::LinkState;
use tokio::sync::watch;
use tokio::time::{Sleep, sleep};

use super::calls::Responder;
use super::consumer::Consumer;
use super::intake::Intake;
use super::outage::Outage;
use super::publisher::{Publisher, Refusal};
use super::share::Share;
use super::window::{Tally, Window};
use super::{AckMode, Calls, Extras, Limit, Progress, Rewrite, Transfer, Unroutable};
use crate::amqp::{Connection, Event, PRECONDITION_FAILED, Reading, Request};
use crate::error::printable;
use crate::limits::body_bytes_max;
use crate::message::BodyFile;
use crate::{Ending, LinkContext, LinkError};

/// The period of the checks for an idle source and a stalled destination. An idle transfer without
/// a limit has no timer.
const TICK: Duration = Duration::from_millis(250);

/// The number of ticks without a confirm after which the link shows as blocked, and an ending
/// transfer gives up its messages.
const STALL_TICKS: u32 = 40;

/// The number of ticks for which a link still shows as blocked after a refusal. Without it, a slow
/// consumer of a full queue would change the state for every message.
const REFUSAL_TICKS: u32 = 4;

/// The number of ticks without reading the source after which the intake starts shedding.
const SHED_TICKS: u32 = 60;

/// The number of ticks without a confirm, or without reading, after which a link frees its buffers.
const SHRINK_TICKS: u32 = 8;

/// The number of rounds after which the task yields to the runtime.
const ROUNDS_PER_YIELD: u32 = 4;

type Timer = Option<Pin<Box<Sleep>>>;

/// The state of the link, without the texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Starting,
    Running,
    Blocked,
    Refused(Refusal),
    Stalled,
    Starved,
    /// The destination is being reconnected.
    Down,
}

/// The origin of the call that the source has yet to answer.
enum Call {
    Forwarded(Responder),
    /// The check for an empty queue, sent after this many deliveries.
    Probe(u64),
    /// The same, if deliveries may have been discarded since.
    StaleProbe,
}

/// The demand for messages, according to [`Transfer::active`].
enum Demand {
    Active,
    /// None, but the consumer stays until the timer expires.
    Lingering(Timer),
    Paused,
}

pub(super) struct TransferSession<'a> {
    link: &'a LinkContext,
    settings: Transfer,
    source: Connection,
    /// `None` during an outage.
    destination: Option<Connection>,
    outage: Outage<'a>,
    consumer: Consumer,
    gate: Gate,
    /// The stored revision of the progress, if that is stored.
    stored: Option<watch::Receiver<u64>>,
    intake: Intake<'a>,
    share: Share,
    /// Whether the node has neither memory nor disk space for a further message.
    is_starved: bool,
    window: Window,
    publisher: Publisher,
    unroutable: Option<Unroutable>,
    calls: Option<Calls>,
    call: Option<Call>,
    demand: Demand,
    /// Whether all messages of the limit have been received.
    is_exhausted: bool,
    has_source_failed: bool,
    /// The result, once the transfer only drains its window.
    ending: Option<Result<Ending, LinkError>>,
    deadline: Timer,
    tick: Timer,
    n_received_at_tick: u64,
    n_stalled_ticks: u32,
    n_suspended_ticks: u32,
    /// The recent refusal, and the number of ticks for which it is still shown.
    refusal: Option<(Refusal, u32)>,
    condition: Condition,
    /// Whether the source has confirmed the first consumer, or none is wanted.
    has_started: bool,
    n_pending_reported: u64,
}

impl<'a> TransferSession<'a> {
    pub(super) fn new(
        mut settings: Transfer,
        link: &'a LinkContext,
        consumer: Consumer,
        (source, destination): (Connection, Connection),
        hook: &'a mut dyn Rewrite,
        Extras { redial, unroutable }: Extras<'a>,
    ) -> Self {
        let is_active = settings.active.as_ref().is_none_or(|active| *active.borrow());
        let window_bytes = link.host.services().map(crate::host::Services::window_bytes);
        let windows = link.host.services().map(crate::host::Services::windows).unwrap_or_default();
        let mut share = Share::new(windows, window_bytes.unwrap_or(usize::MAX));
        if source.is_local() && !destination.is_local() {
            share.allow_draining(body_bytes_max(&*link.host));
        }
        Self {
            link,
            outage: Outage::new(link, redial),
            consumer,
            gate: Gate::new(settings.prefetch),
            stored: settings.progress.stored_revision(),
            intake: Intake::new(
                &*link.host,
                hook,
                destination.frame_max(),
                body_bytes_max(&*link.host),
                quota(settings.limit),
                settings.progress.may_be_stream(),
            ),
            share,
            is_starved: false,
            window: Window::new(settings.ack_mode).with_bytes_max(window_bytes),
            publisher: Publisher::new(&settings, unroutable.is_some()),
            unroutable,
            calls: settings.calls.take(),
            call: None,
            demand: if is_active { Demand::Active } else { Demand::Paused },
            is_exhausted: false,
            has_source_failed: false,
            ending: None,
            deadline: settings.duration.map(|duration| Box::pin(sleep(duration))),
            tick: None,
            n_received_at_tick: 0,
            n_stalled_ticks: 0,
            n_suspended_ticks: 0,
            refusal: None,
            condition: Condition::Starting,
            has_started: false,
            n_pending_reported: 0,
            settings,
            source,
            destination: Some(destination),
        }
    }

    pub(super) async fn run(mut self) -> Result<Ending, LinkError> {
        let link = self.link;
        let _pending = ClearPending(link);
        let mut active = self.settings.active.take();
        let mut stored = self.stored.clone();
        let mut stop = pin!(link.stop.requested());
        let mut n_rounds = 0_u32;
        let result = loop {
            if let Some(active) = &mut active {
                self.follow(*active.borrow_and_update());
            }
            if let Err(error) = self.publish() {
                // Its buffer may end inside a frame.
                self.destination = None;
                break Err(error);
            }
            self.advance();
            if let Some(result) = self.result() {
                break result;
            }
            n_rounds = n_rounds.wrapping_add(1);
            if n_rounds.is_multiple_of(ROUNDS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
            tokio::select! {
                biased;
                () = &mut stop, if self.ending.is_none() => self.end(Ok(Ending::Stopped)),
                () = changed(&mut active) => {}
                () = changed(&mut stored) => {}
                round = poll_fn(|cx| self.poll_round(cx)) => {
                    if let Err(error) = round {
                        break Err(error);
                    }
                }
            }
        };
        self.close(&result).await;
        result
    }

    /// Performs the IO and fires the timers. Fails if the destination has failed for good.
    fn poll_round(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LinkError>> {
        let has_progressed = self.poll_destination(cx)?
            | self.poll_source(cx)
            | self.poll_calls(cx)
            | self.poll_timers(cx);
        if has_progressed { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn poll_destination(&mut self, cx: &mut Context<'_>) -> Result<bool, LinkError> {
        let publisher = &mut self.publisher;
        let window = &mut self.window;
        let Some(destination) = &mut self.destination else {
            self.destination = self.outage.poll(cx);
            let Some(destination) = &self.destination else { return Ok(false) };
            if !self.intake.fits(destination.frame_max()) {
                return Err(destination.describe(LinkError::new("frame_max has been lowered")));
            }
            self.n_stalled_ticks = 0;
            return Ok(true);
        };
        let step = destination.poll_step(cx, Reading::On, |event| publisher.accept(event, window));
        match step.map(|it| it | destination.poll_memory(publisher.wanted_bytes(), cx)) {
            Ok(has_progressed) if !publisher.poll_retry(cx, window, destination) => {
                return Ok(has_progressed);
            }
            Ok(_) => {}
            Err(error) if self.outage.is_survivable() && self.ending.is_none() => {
                self.begin_outage(&error);
            }
            Err(error) => return Err(error),
        }
        if self.source.is_usable() {
            self.window.ack_overtakers(self.ack_end(), &mut self.source);
        }
        Ok(true)
    }

    /// Gives up the destination's connection, and keeps its unconfirmed messages for the next one.
    fn begin_outage(&mut self, error: &LinkError) {
        if self.publisher.is_inside_message() {
            // A connection cannot send a close in the middle of a message.
            self.destination = None;
        }
        self.outage.begin(error, self.destination.take());
        self.settings.progress.set_rejected(is_rejection(error.reply_code()));
        self.window.forget_destination();
        self.publisher = Publisher::new(&self.settings, self.unroutable.is_some());
        (self.condition, self.refusal) = (Condition::Down, None);
    }

    fn poll_source(&mut self, cx: &mut Context<'_>) -> bool {
        if self.has_source_failed && !self.source.is_usable() {
            return false;
        }
        let host = &*self.link.host;
        let was_starved = self.is_starved;
        self.is_starved =
            self.share.is_overflowing() && BodyFile::create(host, body_bytes_max(host)).is_err();
        let has_room =
            !self.has_source_failed && self.intake.has_room(&self.window) && self.has_memory();
        if has_room {
            self.n_suspended_ticks = 0;
        }
        self.source.pause_deliveries(!has_room);
        let is_stalled = self.n_suspended_ticks > 0 && self.ending.is_none() && !self.is_starved;
        let is_reading = has_room || (is_stalled && self.source.deliver_for_disk());
        let reading = if is_reading { Reading::On } else { Reading::Suspended };
        let intake = &mut self.intake;
        let consumer = &mut self.consumer;
        let window = &mut self.window;
        let step = self.source.poll_step(cx, reading, |event| match event {
            Event::Deliver(envelope) => intake.on_deliver(&envelope),
            Event::Header { body_bytes, properties } => {
                intake.on_header(body_bytes, properties, window, &self.share)
            }
            Event::Body(piece) => intake.on_body(piece, window),
            _ => consumer.accept(event),
        });
        let has_progressed = step.unwrap_or_else(|error| {
            self.has_source_failed = true;
            self.end(Err(error));
            true
        });
        let partial_bytes = self.source.partial_bytes().unwrap_or(0);
        if is_reading && self.share.needs_file(self.window.pending_bytes(), partial_bytes) {
            // After an error, the bytes stay in memory, and count towards the overflow.
            _ = self.source.store_partial_message(host);
        }
        has_progressed || self.is_starved != was_starved
    }

    /// Returns whether the link's share allows another read of the source.
    fn has_memory(&self) -> bool {
        if self.intake.is_shedding() {
            // An AMQP 1.0 message is assembled before it is discarded.
            return !self.is_starved || self.source.partial_bytes().is_none();
        }
        !self.is_starved && self.share.allows(self.window.pending_bytes())
    }

    fn count_share(&mut self) {
        let unsent_bytes = self.destination.as_ref().map_or(0, Connection::unsent_bytes);
        let arriving_bytes =
            self.intake.arriving_bytes() + self.source.partial_bytes().unwrap_or(0);
        self.share.count(self.window.memory_bytes() + unsent_bytes + arriving_bytes);
    }

    /// Returns whether a message has partly arrived.
    fn is_receiving(&self) -> bool {
        self.intake.is_busy() || self.source.partial_bytes().is_some()
    }

    fn poll_calls(&mut self, cx: &mut Context<'_>) -> bool {
        if self.call.is_some() {
            let Some(result) = self.source.take_reply() else { return false };
            match self.call.take() {
                Some(Call::Forwarded(responder)) => {
                    drop(responder.send(result.map(|reply| (reply, self.source.description()))));
                }
                Some(Call::Probe(n_received)) if n_received == self.window.n_received() => {
                    self.is_exhausted |= result.is_ok_and(|reply| reply.n_messages == 0);
                    self.release_acks(n_received);
                }
                _ => {}
            }
            return true;
        }
        if self.ending.is_some() {
            return false;
        }
        let Some(calls) = &mut self.calls else { return false };
        let Some((requests, responder)) = calls.poll_next(cx) else { return false };
        self.source.start_call(&requests);
        self.call = Some(Call::Forwarded(responder));
        true
    }

    /// Frees the withheld acks if the source has messages but delivers none. With message groups it
    /// waits for those acks, and a prefetch count of their number leaves the later ones free.
    fn release_acks(&mut self, n_received: u64) {
        let n_withheld = n_received.saturating_sub(self.credit_end());
        if n_withheld > 0 && !self.is_exhausted && self.ending.is_none() {
            self.consumer.limit_prefetch(n_withheld);
            self.consumer.replace(n_received, &mut self.source);
        }
    }

    fn poll_timers(&mut self, cx: &mut Context<'_>) -> bool {
        if fires(&mut self.deadline, cx) {
            self.end(Ok(Ending::Completed));
        } else if let Demand::Lingering(timer) = &mut self.demand
            && fires(timer, cx)
        {
            self.demand = Demand::Paused;
        } else if fires(&mut self.tick, cx) {
            self.on_tick();
        } else {
            return false;
        }
        true
    }

    fn on_tick(&mut self) {
        self.n_stalled_ticks = self.n_stalled_ticks.saturating_add(1);
        self.n_suspended_ticks = self.n_suspended_ticks.saturating_add(1);
        // Without a prefetch count, shedding would read the whole queue.
        if self.n_suspended_ticks >= SHED_TICKS && self.settings.ack_mode != AckMode::NoAck {
            self.intake.start_shedding();
            if matches!(self.call, Some(Call::Probe(_))) {
                self.call = Some(Call::StaleProbe);
            }
        }
        self.refusal = self.refusal.and_then(|(kind, n)| Some((kind, n.checked_sub(1)?)));
        let is_stalled = self.n_stalled_ticks.max(self.n_suspended_ticks) >= SHRINK_TICKS;
        if is_stalled || self.window.n_pending() == 0 {
            self.source.shrink_buffers();
            if let Some(destination) = &mut self.destination {
                destination.shrink_buffers();
            }
        }
        let n_received = self.window.n_received();
        let is_idle = std::mem::replace(&mut self.n_received_at_tick, n_received) == n_received
            && !self.is_receiving()
            && !self.intake.is_shedding()
            && !self.is_starved
            && self.window.n_pending() == 0;
        if !is_idle || !self.consumer.is_active() || self.ending.is_some() {
            return;
        }
        if matches!(self.settings.limit, Some(Limit::AtMost(_))) && self.call.is_none() {
            self.source.start_call(&[Request::CheckQueue { name: self.consumer.queue().into() }]);
            self.call = Some(Call::Probe(n_received));
        } else if n_received > self.credit_end() {
            self.consumer.replace(n_received, &mut self.source);
        }
    }

    fn follow(&mut self, is_active: bool) {
        if is_active {
            self.demand = Demand::Active;
        } else if matches!(self.demand, Demand::Active) {
            let timer = self.settings.linger.map(|linger| Box::pin(sleep(linger)));
            self.demand = Demand::Lingering(timer);
        }
    }

    /// Starts draining. The first reason is the result.
    fn end(&mut self, result: Result<Ending, LinkError>) {
        self.ending.get_or_insert(result);
    }

    /// Buffers the next messages for the destination. Fails if the file of one is unreadable.
    fn publish(&mut self) -> Result<(), LinkError> {
        if matches!(self.demand, Demand::Active) {
            self.publisher.note_demand(&self.window);
        }
        if let Some(destination) = &mut self.destination {
            self.publisher.publish(&mut self.window, destination)?;
            if !self.share.allows(self.window.pending_bytes()) {
                destination.shrink_buffers();
            }
        }
        Ok(())
    }

    /// Buffers the requests that the last round has made due, and updates the status.
    fn advance(&mut self) {
        let n_received = self.window.n_received();
        self.is_exhausted |= n_received >= quota(self.settings.limit);
        let has_demand = matches!(self.demand, Demand::Active);
        self.count_share();
        if self.source.is_usable() {
            // If this node fails, only the consumer tells its successor that the queue is not
            // empty.
            let keeps_consumer = matches!(self.settings.limit, Some(Limit::AtMost(_)))
                && self.window.n_pending() > 0;
            if (self.is_exhausted && !keeps_consumer)
                || self.ending.is_some()
                || matches!(self.demand, Demand::Paused)
            {
                self.consumer.cancel(&mut self.source);
            } else if has_demand && self.window.n_pending() == 0 {
                // A new consumer has a whole prefetch count, on top of the pending messages.
                self.consumer.start(n_received, &mut self.source);
            }
            let has_room = self.window.n_pending() == 0 && !self.is_starved;
            if self.intake.is_shedding() && has_room && !self.is_receiving() {
                self.intake.stop_shedding(&mut self.source);
                // The source does not count as idle before it has had time to deliver them again.
                self.n_received_at_tick = u64::MAX;
            }
            self.send_acks();
        }
        self.report_counts();
        self.report_condition();
        let needs_tick = self.window.n_pending() > 0
            || self.is_receiving()
            || self.is_starved
            || self.refusal.is_some()
            || self.ending.is_some()
            || n_received > self.credit_end()
            || matches!(self.settings.limit, Some(Limit::AtMost(_)));
        if needs_tick && self.tick.is_none() {
            self.tick = Some(Box::pin(sleep(TICK)));
        }
    }

    fn send_acks(&mut self) {
        let stored = match &self.stored {
            Some(revision) if self.intake.is_stream() => *revision.borrow(),
            _ => return self.window.ack_prefix(self.ack_end(), &mut self.source),
        };
        if let Some(tag) = self.window.take_prefix(self.ack_end()) {
            self.report_counts();
            self.gate.hold(tag, &self.settings.progress);
        }
        if let Some(tag) = self.gate.release(stored) {
            self.source.ack(tag, true);
        }
    }

    /// Returns the position up to which messages may be acknowledged now.
    fn ack_end(&self) -> u64 {
        // A window full of withheld acks would keep the cancel-ok from being read.
        let withholds = !matches!(self.demand, Demand::Active)
            && !self.consumer.is_gone()
            && !self.window.is_full_of_entries();
        if withholds || self.intake.is_shedding() { 0 } else { self.credit_end() }
    }

    /// Returns the position up to which acks keep the source within the limit. A stream is not
    /// changed by a surplus delivery, and its consumer cannot be replaced without a new offset.
    fn credit_end(&self) -> u64 {
        if self.intake.is_stream() { u64::MAX } else { self.consumer.ack_end() }
    }

    fn report_counts(&mut self) {
        if let Some(offset) = self.window.next_stream_offset() {
            self.settings.progress.set_stream_offset(offset, self.intake.landmark());
        }
        let mut tally = std::mem::take(&mut self.window.tally);
        let n_pending = self.window.n_pending();
        let has_settled = tally.n_forwarded + tally.n_refused > 0;
        let is_idle = n_pending == 0 || self.publisher.awaits_demand(&self.window);
        if has_settled || (is_idle && self.ending.is_none()) {
            self.n_stalled_ticks = 0;
        }
        if tally == Tally::default() && n_pending == self.n_pending_reported {
            return;
        }
        self.n_pending_reported = n_pending;
        if let Some(unroutable) = &mut self.unroutable {
            unroutable.report(&mut tally, &self.settings.progress, self.link);
        }
        self.link.status.count(|counts| {
            counts.forwarded += tally.n_forwarded;
            counts.forwarded_bytes += tally.forwarded_bytes;
            counts.refused += tally.n_refused;
            counts.pending = n_pending;
            counts.remaining = counts.remaining.map(|n| n.saturating_sub(tally.n_acked));
        });
        if self.settings.limit.is_some()
            && let Some(n) = self.link.status.counts().remaining
        {
            self.settings.progress.set_remaining(n);
        }
    }

    fn report_condition(&mut self) {
        if let Some(refusal) = self.publisher.refusal() {
            self.refusal = Some((refusal, REFUSAL_TICKS));
        }
        let tag = self.consumer.take_confirmed_tag();
        if let Some(tag) = &tag {
            self.link.status.set_field("consumer_tag", printable(tag.as_str()).as_str().into());
        }
        self.has_started |= tag.is_some() || matches!(self.demand, Demand::Paused);
        let Some(destination) = &self.destination else { return };
        let condition = match self.refusal {
            _ if self.is_starved && self.window.n_pending() == 0 => Condition::Starved,
            _ if !self.has_started => return,
            _ if destination.blocked_reason().is_some() => Condition::Blocked,
            Some((refusal, _)) => Condition::Refused(refusal),
            None if self.n_stalled_ticks >= STALL_TICKS => Condition::Stalled,
            None => Condition::Running,
        };
        if std::mem::replace(&mut self.condition, condition) == condition {
            return;
        }
        let reason = match condition {
            Condition::Starting | Condition::Down | Condition::Running => {
                return self.link.status.set_state(LinkState::Running);
            }
            Condition::Starved => {
                let reason = "other links hold the memory, and no temporary file can be written: \
                              check this node's free disk space and open file limit";
                return self.link.status.set_state(LinkState::Blocked(reason.into()));
            }
            Condition::Blocked => {
                let reason = destination.blocked_reason().unwrap_or_default();
                format!("the broker blocks publishers: {reason}")
            }
            Condition::Refused(Refusal::Nack) => {
                "the broker nacks messages: a queue is full or unavailable".to_owned()
            }
            Condition::Refused(Refusal::Return) => {
                "the broker returns messages: no binding matches, or the queue does not exist"
                    .to_owned()
            }
            Condition::Stalled => format!("no confirm for {:?}", TICK * STALL_TICKS),
        };
        let reason = destination.describe(LinkError::new(reason));
        self.link.status.set_state(LinkState::Blocked(reason.to_string().into()));
    }

    /// Returns the result, once nothing is left to wait for.
    fn result(&self) -> Option<Result<Ending, LinkError>> {
        if self.is_exhausted && self.consumer.is_gone() && self.window.is_empty() {
            return Some(Ok(Ending::Completed));
        }
        let ending = self.ending.as_ref()?;
        let is_source_done = self.has_source_failed || self.consumer.is_gone();
        let is_drained = is_source_done && self.window.n_pending() == 0;
        // The source still has these messages, so waiting could only avoid duplicates.
        let is_pointless = self.settings.ack_mode == AckMode::OnConfirm
            && (!self.source.is_usable()
                || self.destination.as_ref().is_none_or(|it| it.blocked_reason().is_some())
                || self.publisher.awaits_demand(&self.window)
                || (self.publisher.refusal().is_some() && self.window.n_in_flight() == 0));
        (is_drained || is_pointless || self.n_stalled_ticks >= STALL_TICKS).then(|| ending.clone())
    }

    /// Tells the next transfer about the reply code with which a broker has ended this one.
    fn note_ending(&self, reply_code: Option<u16>) {
        let progress = &self.settings.progress;
        progress.set_rejected(!self.has_source_failed && is_rejection(reply_code));
        let has_refused_consumer =
            self.has_source_failed && reply_code == Some(PRECONDITION_FAILED) && !self.has_started;
        if has_refused_consumer && progress.stream_offset().is_some() {
            progress.rule_out_stream();
        }
    }

    /// Acknowledges everything that has been forwarded, and closes both connections.
    async fn close(mut self, result: &Result<Ending, LinkError>) {
        if self.source.is_usable() {
            self.consumer.cancel(&mut self.source);
            self.intake.stop_shedding(&mut self.source);
            // A queue whose messages were once in a stream would deliver these again.
            if let Some(tag) = self.gate.release(u64::MAX) {
                self.source.ack(tag, true);
            }
            self.window.ack_prefix(u64::MAX, &mut self.source);
            self.window.ack_overtakers(u64::MAX, &mut self.source);
            // Every attempt may fail in the same way. RabbitMQ 4.3 counts a closed channel against
            // a quorum queue's delivery limit, but not a nack. Tag 0 covers all deliveries.
            if !self.intake.is_stream() && (result.is_err() || self.window.has_unacked()) {
                self.source.requeue(0, true);
            }
        }
        self.note_ending(result.as_ref().err().and_then(LinkError::reply_code));
        self.report_counts();
        if self.publisher.is_inside_message() {
            self.destination = None;
        }
        let destination = self.destination;
        tokio::join!(self.source.close(), async {
            if let Some(destination) = destination {
                destination.close().await;
            }
        });
    }
}

/// Resets the count of pending messages when a transfer ends or is dropped.
struct ClearPending<'a>(&'a LinkContext);

impl Drop for ClearPending<'_> {
    fn drop(&mut self) {
        self.0.status.count(|counts| counts.pending = 0);
    }
}

fn quota(limit: Option<Limit>) -> u64 {
    limit.map_or(u64::MAX, |(Limit::Exactly(n) | Limit::AtMost(n))| n)
}

/// Returns whether a destination has closed its channel because of a message.
fn is_rejection(reply_code: Option<u16>) -> bool {
    matches!(reply_code, Some(400..500))
}

/// Polls a timer, and removes it when it fires.
fn fires(timer: &mut Timer, cx: &mut Context<'_>) -> bool {
    timer.take_if(|timer| timer.as_mut().poll(cx).is_ready()).is_some()
}

/// Waits for a change. The last value stays in force once the sender is gone.
async fn changed<T>(watched: &mut Option<watch::Receiver<T>>) {
    if let Some(watched) = watched
        && watched.changed().await.is_ok()
    {
        return;
    }
    pending().await
}

/// Withholds the acks of a stream until the position after them is stored. The stream then delivers
/// at most the prefetch count beyond that position, which bounds the duplicates after a crash.
struct Gate {
    /// The withheld delivery tags, each with the revision of the progress that covers it.
    held: VecDeque<(u64, u64)>,
    last_acked: u64,
    /// The number of withheld acks at which the progress is stored without delay.
    n_urgent: u64,
}

impl Gate {
    /// `prefetch` is the consumer's count, of which 0 is the largest.
    fn new(prefetch: u16) -> Self {
        let n_urgent = u64::from(if prefetch == 0 { u16::MAX } else { prefetch }) / 2;
        Self { held: VecDeque::new(), last_acked: 0, n_urgent }
    }

    /// Withholds the ack of all deliveries up to `tag`, which `progress` already reflects.
    fn hold(&mut self, tag: u64, progress: &Progress) {
        self.held.push_back((tag, progress.revision()));
        if tag - self.last_acked >= self.n_urgent {
            progress.hurry();
        }
    }

    /// Returns the tag up to which the stored revision newly covers the deliveries.
    fn release(&mut self, stored: u64) -> Option<u64> {
        let n_covered = self.held.partition_point(|(_, revision)| *revision <= stored);
        (self.last_acked, _) = self.held.drain(..n_covered).next_back()?;
        Some(self.last_acked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_waits_for_the_revision_that_covers_it() {
        let (mut gate, progress) = (Gate::new(100), Progress::default());
        for tag in [10, 20, 30] {
            progress.set_stream_offset(tag, None);
            gate.hold(tag.cast_unsigned(), &progress);
        }
        for (stored, tag) in [(0, None), (2, Some(20)), (2, None), (3, Some(30))] {
            assert_eq!(gate.release(stored), tag);
        }
    }
}
