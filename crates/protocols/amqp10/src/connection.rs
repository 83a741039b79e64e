//! One AMQP 1.0 connection: its input, its timers, and its phases from the protocol header to the
//! close. This is on the hot path.
//!
//! Frames are processed in place. Input that is incomplete or has to wait stays with the caller.

use std::sync::Arc;

use leveret_amqp10::condition::{FRAMING_ERROR, RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS};
use leveret_amqp10::{Close, Frame, FrameKind, descriptor_code, put_heartbeat};
use leveret_frontend::connection::{Expiry, IdleTimeouts, IdleTimer};
use leveret_frontend::contract::{Broker, Call, Event, Protocol, Report};
use leveret_frontend::limits::{BUFFERED_INPUT_WAIT_MS, PAUSED_HEARTBEAT_MS};
use leveret_frontend::memory::IncompleteInput;
use leveret_frontend::objects::properties_bytes;
use leveret_frontend::subscriber::{SubscribeContext, Subscriber};
use leveret_frontend::{
    Answer, ChannelInfo, ClientState, ConnectionCounters, ConnectionEnd, ConnectionInfo,
    ConnectionSettings, ConnectionState, Container, ErrorReply, Output, Peer, Put, Unstored,
    Watchers,
};
use leveret_model::view::sessions::SessionView;
use leveret_model::{Command, Confirm, ConnectionId, Delivery, Timestamp, Topology};

use crate::close_search::CloseSearch;
use crate::discharge;
use crate::fault::{Fault, Handled};
use crate::handshake::{Handshake, Refusal};
use crate::late_login::LateLogin;
use crate::limits::{CLOSE_WAIT_MS, OPEN_REQUESTS_MAX};
use crate::responder::{Responder, Wake};
use crate::sessions::Sessions;
use crate::settings::{Settings, Transport};
use crate::shared::{Context, Shared, channel_of, counted_reply_bytes};

/// The server side of an AMQP 1.0 connection.
#[derive(Debug)]
pub struct Connection {
    shared: Shared,
    control: Control,
}

/// The state that a [`Context`] does not borrow.
#[derive(Debug)]
struct Control {
    phase: Phase,
    sessions: Sessions,
    /// Set from `open` until a login that follows it is complete.
    late_login: Option<Box<LateLogin>>,
    /// Set from the first request in the dialect of Service Bus on.
    responder: Option<Box<Responder>>,
    /// Set while the client's `close` waits for its commits, which it does until this time.
    /// The time does not apply while a turn is awaited.
    close_deadline: Option<Timestamp>,
    name: &'static str,
    delivery_time: Timestamp,
}

#[derive(Debug)]
enum Phase {
    /// The time applies while the handshake waits for the client.
    Handshake(Box<Handshake>, Timestamp),
    Running,
    /// The client has sent `close`. The broker's follows the deletion of the exclusive queues.
    Leaving,
    /// The broker has sent `close`, and waits for the client's until the given time.
    Closing(Timestamp, CloseSearch),
    /// Input is discarded until the given time.
    Refused(Timestamp),
    Closed,
}

impl Connection {
    /// Sets the listener's settings, before any input.
    pub fn configure(&mut self, settings: Settings, transport: Transport) {
        self.shared.settings = settings;
        if transport == Transport::WebSocket {
            self.control.name = "Web AMQP 1-0";
        }
    }

    /// Runs `work`, closes the connection if it fails, and sends all that is due.
    fn turn<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        work: impl FnOnce(&mut Control, &mut Context<'_, B>) -> Handled,
    ) {
        let control = &mut self.control;
        let cx = &mut Context { shared: &mut self.shared, broker, out, now };
        if let Err(fault) = work(control, cx).and_then(|()| control.flush(cx)) {
            control.fail(&fault, cx);
        }
        control.advance_close(cx);
        cx.shared.client.flush_settles(cx.broker);
        cx.shared.reply_charge.shrink_to(counted_reply_bytes(cx.shared.held_reply_bytes));
        cx.shared.inbound.release();
        cx.shared.outbound.release();
        let wants_read = control.wants_read(cx.shared);
        cx.shared.core.track_backpressure(wants_read, cx.out, now);
    }
}

impl Control {
    #[inline]
    fn flush<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        self.flush_sessions(cx)?;
        while cx.shared.transactions.is_due() {
            discharge::advance(&mut self.sessions, cx);
            self.flush_sessions(cx)?;
        }
        Ok(())
    }

    #[inline]
    fn flush_sessions<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        if cx.shared.bus.is_none() || !matches!(self.phase, Phase::Running) {
            return self.sessions.flush(cx);
        }
        self.responder.get_or_insert_default().serve(&mut self.sessions, cx);
        self.advance_login(None, cx)?;
        self.sessions.flush(cx)
    }

    /// Runs a late login as far as possible.
    fn advance_login<B: Broker>(
        &mut self,
        answer: Option<Answer>,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let Some(login) = &mut self.late_login else { return Ok(()) };
        let result = match login.advance(answer, cx) {
            Ok(false) => return Ok(()),
            Ok(true) => {
                self.late_login = None;
                self.sessions.count_early(cx)
            }
            Err(fault) => Err(fault),
        };
        if let Some(responder) = &mut self.responder {
            // An SDK reports the response to its token, and takes a mere close for an outage.
            responder.on_login(&result, &mut self.sessions, cx);
            self.sessions.flush(cx)?;
        }
        result
    }

    /// Lets a late login examine a frame. Returns whether the frame may be processed now.
    #[cold]
    fn screen<B: Broker>(&mut self, frame: &Frame<'_>, cx: &mut Context<'_, B>) -> Handled<bool> {
        let Some(login) = &mut self.late_login else { return Ok(true) };
        login.screen(frame, cx)?;
        self.advance_login(None, cx)?;
        Ok(self.wants_read(cx.shared))
    }

    /// Ends all sessions and requests. `is_lost` says that the client has not asked for that.
    fn close_sessions<B: Broker>(&mut self, is_lost: bool, cx: &mut Context<'_, B>) {
        if let Some(bus) = &mut cx.shared.bus {
            bus.is_lost = is_lost;
        }
        self.late_login = None;
        self.close_deadline = None;
        self.sessions.close(cx);
        cx.shared.transactions.close(&mut cx.shared.client);
        if cx.shared.bus.is_some() {
            self.responder.take().unwrap_or_default().close(cx);
        }
    }

    fn on_confirm<B: Broker>(
        &mut self,
        confirm: &Confirm,
        unstored: Option<Unstored>,
        cx: &mut Context<'_, B>,
    ) {
        let client = &mut cx.shared.client;
        if cx.shared.transactions.on_confirm(confirm, unstored, client, cx.broker) {
            return;
        }
        match self.responder.as_mut().filter(|responder| responder.owns(confirm.channel)) {
            Some(responder) => responder.on_confirm(confirm, unstored, client, cx.broker),
            None => self.sessions.on_confirm(confirm, unstored, client, cx.broker),
        }
    }

    fn wants_read(&self, shared: &Shared) -> bool {
        match &self.phase {
            Phase::Running => {
                shared.undecided.is_none()
                    && shared.paused_batches.is_empty()
                    && self.close_deadline.is_none()
                    && !self.late_login.as_ref().is_some_and(|login| login.is_running())
                    && !self.sessions.is_waiting()
                    && !self.has_too_many_requests(shared)
                    && !shared.core.alarm.is_blocked()
                    && !shared.client.has_too_many_unconfirmed()
            }
            Phase::Handshake(handshake, _) => handshake.wants_input(),
            Phase::Closing(..) | Phase::Refused(_) => true,
            Phase::Leaving | Phase::Closed => false,
        }
    }

    #[inline]
    fn has_too_many_requests(&self, shared: &Shared) -> bool {
        let Some(bus) = &shared.bus else { return false };
        let n_waiting = self.responder.as_ref().map_or(0, |responder| responder.n_waiting());
        bus.inbox.len() + n_waiting >= OPEN_REQUESTS_MAX
    }

    /// Processes input as far as possible, and returns the number of bytes consumed.
    fn receive<B: Broker>(&mut self, input: &[u8], cx: &mut Context<'_, B>) -> usize {
        cx.shared.client.budget.begin_turn();
        let mut rest = input;
        while self.wants_read(cx.shared)
            && cx.shared.client.budget.remaining() > 0
            && !cx.out.has_too_many_responses()
        {
            let n_used = match &mut self.phase {
                Phase::Running => self.receive_frame(rest, cx),
                Phase::Handshake(..) => self.receive_handshake(rest, cx),
                Phase::Closing(_, search) => {
                    let n_used = search.receive(rest, cx.shared.frame_max());
                    if search.is_done() {
                        self.phase = Phase::Closed;
                    }
                    n_used
                }
                _ => rest.len(),
            };
            if n_used == 0 {
                break;
            }
            rest = &rest[n_used..];
        }
        input.len() - rest.len()
    }

    #[inline]
    fn receive_frame<B: Broker>(&mut self, input: &[u8], cx: &mut Context<'_, B>) -> usize {
        let (result, n_used) = match Frame::split(input, cx.shared.frame_max()) {
            Ok(None) => return 0,
            Ok(Some((frame, _)))
                if !cx.shared.core.alarm.is_clear() && self.sessions.must_wait(&frame) =>
            {
                cx.shared.core.alarm.on_publish();
                return 0;
            }
            Ok(Some((frame, len))) if self.late_login.is_some() => match self.screen(&frame, cx) {
                Ok(false) => return 0,
                screened => (screened.and_then(|_| self.on_frame(frame, cx)), len),
            },
            Ok(Some((frame, len))) => {
                let mut rest = &input[len..];
                (self.on_frame_and_run(frame, &mut rest, cx), input.len() - rest.len())
            }
            Err(error) => (Err(error.into()), input.len()),
        };
        if let Err(fault) = result {
            self.fail(&fault, cx);
        }
        n_used
    }

    /// Handles a frame, and takes the run of transfers that may follow it from `rest`.
    #[inline]
    fn on_frame_and_run<B: Broker>(
        &mut self,
        frame: Frame<'_>,
        rest: &mut &[u8],
        cx: &mut Context<'_, B>,
    ) -> Handled {
        cx.shared.run_link = None;
        self.on_frame(frame, cx)?;
        let Some(link) = cx.shared.run_link else { return Ok(()) };
        if rest.is_empty() || !cx.shared.core.alarm.is_clear() || !self.wants_read(cx.shared) {
            return Ok(());
        }
        self.sessions.publish_run(link, rest, cx)
    }

    #[inline]
    fn on_frame<B: Broker>(&mut self, frame: Frame<'_>, cx: &mut Context<'_, B>) -> Handled {
        cx.shared.client.counters.frames_received += 1;
        if frame.kind == FrameKind::Sasl {
            return Err(Fault::connection(FRAMING_ERROR, "a SASL frame follows the login"));
        }
        if frame.body.is_empty() {
            return Ok(());
        }
        if descriptor_code(frame.body)? == Close::CODE {
            return self.on_close(&Close::decode(frame.body)?.0, cx);
        }
        self.sessions.on_frame(frame, cx)?;
        // Input then stops only for requests whose answer is an event, which resumes it.
        // A discharge takes effect before the frames that follow it. So does a request to a topic,
        // whose copies may end the turn.
        if self.has_too_many_requests(cx.shared)
            || cx.shared.transactions.is_due()
            || cx.shared.bus.as_ref().is_some_and(|bus| bus.has_topic_request())
        {
            self.flush(cx)?;
        }
        if cx.shared.undecided.is_some() { self.sessions.poll_undecided(cx) } else { Ok(()) }
    }

    fn on_close<B: Broker>(&mut self, close: &Close<'_>, cx: &mut Context<'_, B>) -> Handled {
        self.sessions.flush(cx)?;
        let text =
            close.error.map_or("close", |error| error.description.unwrap_or(error.condition));
        let text = text[..text.floor_char_boundary(u8::MAX.into())].to_owned();
        cx.shared.core.set_end(ConnectionEnd::ByClient { code: 200, text });
        self.close_deadline = Some(cx.now.plus(BUFFERED_INPUT_WAIT_MS));
        self.advance_close(cx);
        Ok(())
    }

    /// Restarts the wait of the client's `close`, because it, a commit or a batch has had a turn.
    fn extend_close(&mut self, now: Timestamp) {
        if let Some(deadline) = &mut self.close_deadline {
            *deadline = now.plus(BUFFERED_INPUT_WAIT_MS);
        }
    }

    /// Carries out the client's `close`, if it has sent one that need not wait.
    #[inline]
    fn advance_close<B: Broker>(&mut self, cx: &mut Context<'_, B>) {
        let Some(deadline) = self.close_deadline else { return };
        let awaits_room = cx.broker.delays_close(cx.shared.client.key()) || cx.shared.awaits_turn();
        if awaits_room || (cx.now < deadline && cx.shared.has_unfinished_work()) {
            return;
        }
        self.close_sessions(false, cx);
        self.phase = Phase::Leaving;
        let client = &mut cx.shared.client;
        let call = Call::Command(Command::DeleteOwned { connection: client.id });
        if let Some(answer) = client.call(client.key(), call, cx.broker) {
            self.on_own_answer(answer, cx);
        }
    }

    #[inline(never)]
    fn receive_handshake<B: Broker>(&mut self, input: &[u8], cx: &mut Context<'_, B>) -> usize {
        let Phase::Handshake(handshake, _) = &mut self.phase else { unreachable!("it has ended") };
        match handshake.receive(input, cx) {
            Ok(n_used) if handshake.wants_input() => n_used,
            Ok(n_used) => {
                // The login and the opening of the vhost are reported with the facts so far.
                cx.broker.report(Report::Identified {
                    protocol: self.name,
                    info: &self.info(cx.shared),
                });
                self.advance_handshake(None, cx);
                n_used
            }
            Err(refusal) => {
                self.refuse(refusal, cx);
                input.len()
            }
        }
    }

    fn advance_handshake<B: Broker>(&mut self, answer: Option<Answer>, cx: &mut Context<'_, B>) {
        let Phase::Handshake(handshake, _) = &mut self.phase else { unreachable!("it has ended") };
        if let Err(refusal) = handshake.advance(answer, cx) {
            self.refuse(refusal, cx);
        } else if matches!(**handshake, Handshake::Done) {
            // spec: 2.4.5. An empty frame counts as output, so the longest silence is two checks.
            let timeouts = IdleTimeouts {
                heartbeat_s: cx.shared.config.heartbeat,
                receive_ms: u32::from(cx.shared.config.heartbeat) * 1000,
                send_ms: cx.shared.terms.idle_ms / 4,
                paused_send_ms: PAUSED_HEARTBEAT_MS / 2,
            };
            cx.shared.core.idle = IdleTimer::new(timeouts, cx.now);
            self.phase = Phase::Running;
            if cx.shared.terms.is_login_late {
                let deadline = cx.now.plus(cx.shared.config.handshake_timeout_ms);
                self.late_login = Some(Box::new(LateLogin::new(deadline)));
            }
        }
    }

    fn refuse<B: Broker>(&mut self, refusal: Refusal, cx: &mut Context<'_, B>) {
        let (end, phase) = match refusal {
            Refusal::Now(end) => (end, Phase::Closed),
            Refusal::Silently(end) => (end, Phase::Refused(cx.now.plus(CLOSE_WAIT_MS))),
            Refusal::Explained(fault) => return self.put_close(&fault, cx),
        };
        cx.shared.core.set_end(end);
        self.phase = phase;
    }

    fn on_event<B: Broker>(&mut self, event: Event, cx: &mut Context<'_, B>) -> Handled {
        let key = match &event {
            Event::Settled(confirm) => {
                self.on_confirm(confirm, None, cx);
                return Ok(());
            }
            Event::Unstored { confirm, why } => {
                self.on_confirm(confirm, Some(*why), cx);
                return Ok(());
            }
            Event::Delivered => {
                // The deliveries have marked their links, which the end of this turn flushes.
                if cx.out.has_room_for_withheld() {
                    cx.out.withheld_mut().end_wait();
                    self.sessions.mark_starved();
                }
                return Ok(());
            }
            Event::Answer { channel, .. }
            | Event::Cancelled { channel, .. }
            | Event::Reply { channel, .. }
            | Event::Consumer { channel, .. }
            | Event::Session { channel, .. }
            | Event::QueueDeleted { channel, .. }
            | Event::Found { channel, .. }
            | Event::ReplyChecked { channel, .. } => *channel,
            Event::Close { code, text } => return Err(ErrorReply::new(*code, text).into()),
            Event::Alarm(reason) => {
                cx.shared.core.on_alarm(reason.clone());
                if reason.is_none() {
                    cx.shared.alarm_bytes = 0;
                    self.sessions.iter_mut().for_each(|session| session.mark_links());
                }
                self.sessions.mark_all();
                return Ok(());
            }
        };
        if cx.shared.is_paused(key) || channel_of(key).is_none() {
            self.extend_close(cx.now);
        }
        match event {
            Event::Answer { answer, .. } if channel_of(key).is_none() => {
                if self.late_login.is_some() {
                    return self.advance_login(Some(answer), cx);
                }
                self.on_own_answer(answer, cx);
            }
            Event::Answer { answer, .. }
                if let Some(responder) =
                    self.responder.as_mut().filter(|responder| responder.owns(key)) =>
            {
                responder.wake(key, Wake::Answer(answer), &mut self.sessions, cx);
            }
            Event::Found { ticket, result, .. }
                if cx.shared.transactions.on_found(key, ticket, &result, &*cx.broker) =>
            {
                self.extend_close(cx.now);
            }
            Event::Found { result, .. }
                if let Some(responder) =
                    self.responder.as_mut().filter(|responder| responder.owns(key)) =>
            {
                responder.wake(key, Wake::Found(result), &mut self.sessions, cx);
            }
            // The request or the link has ended.
            Event::Found { .. } if !cx.shared.is_paused(key) => {}
            event if matches!(self.phase, Phase::Running) => {
                self.sessions.poll_undecided(cx)?;
                self.sessions.on_event(key, event, cx)?;
            }
            // All links have ended, and the exclusive queues go with the connection.
            _ => {}
        }
        Ok(())
    }

    fn on_own_answer<B: Broker>(&mut self, answer: Answer, cx: &mut Context<'_, B>) {
        match &mut self.phase {
            Phase::Handshake(handshake, until) if !handshake.wants_input() => {
                // The time that a backend takes does not count against the client.
                *until = cx.now.plus(cx.shared.config.handshake_timeout_ms);
                self.advance_handshake(Some(answer), cx);
            }
            // If the deletion has failed, the node repeats it when the socket closes.
            Phase::Leaving if matches!(answer, Answer::Applied(_)) => {
                Close::default().put(cx.out.buf(), 0);
                self.phase = Phase::Closed;
            }
            _ => {}
        }
    }

    fn tick_running<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        let now = cx.now;
        let wants_read = self.wants_read(cx.shared);
        let input = cx.shared.core.track_backpressure(wants_read, cx.out, now);
        let due = match cx.shared.core.tick(&mut cx.shared.client, cx.out, now) {
            Ok(due) => due,
            Err(Expiry::Idle) => {
                let seconds = cx.shared.config.heartbeat;
                let text = format!("no frame received from the client within {seconds} s");
                self.put_close(&Fault::connection(RESOURCE_LIMIT_EXCEEDED, text), cx);
                self.phase = Phase::Closed;
                return Ok(());
            }
            Err(Expiry::Token) => {
                return Err(Fault::connection(UNAUTHORIZED_ACCESS, "credential expired"));
            }
        };
        if due.heartbeat {
            put_heartbeat(cx.out.buf());
        }
        if due.clear_routes {
            self.sessions.iter_mut().for_each(|session| session.clear_routes(cx.shared));
        }
        if let Some(login) = &mut self.late_login
            && login.deadline().is_some_and(|at| now >= at)
        {
            login.time_out(cx)?;
            self.advance_login(None, cx)?;
        }
        let check = cx.shared.consumers.deadline().take_if_due(input, now);
        let is_renewed = match (&mut cx.shared.bus, &cx.shared.settings.service_bus) {
            (Some(bus), Some(keys)) => bus.tokens.renew_claims(keys, &cx.broker.topology(), now),
            _ => false,
        };
        let is_due = is_renewed || check.is_some();
        if cx.shared.bus.as_mut().is_some_and(|bus| bus.tokens.expire(now) || is_due) {
            self.sessions.check_expiries(cx)?;
        }
        if let Some(input) = check {
            self.sessions.check_timeouts(input, cx);
            if cx.shared.bus.is_some() {
                self.sessions.check_expiries(cx)?;
            }
        }
        cx.shared.transactions.expire(now);
        self.sessions.tick(cx)
    }

    /// Closes the connection for a fault, with a frame if the client has the broker's `open`.
    #[cold]
    fn fail<B: Broker>(&mut self, fault: &Fault, cx: &mut Context<'_, B>) {
        match self.phase {
            Phase::Running | Phase::Leaving => self.put_close(fault, cx),
            Phase::Handshake(..) | Phase::Refused(_) => {
                self.refuse(Refusal::Now(fault.to_end()), cx)
            }
            Phase::Closing(..) | Phase::Closed => {}
        }
    }

    fn put_close<B: Broker>(&mut self, fault: &Fault, cx: &mut Context<'_, B>) {
        cx.shared.core.set_end(fault.to_end());
        self.close_sessions(true, cx);
        Close { error: Some(fault.to_error()) }.put(cx.out.buf(), 0);
        self.phase = Phase::Closing(cx.now.plus(CLOSE_WAIT_MS), CloseSearch::default());
    }

    fn state(&self, shared: &Shared) -> ConnectionState {
        match &self.phase {
            Phase::Handshake(handshake, _) => handshake.state(),
            Phase::Running if self.late_login.is_some() => ConnectionState::Opening,
            Phase::Running => shared.core.alarm.connection_state(),
            Phase::Leaving | Phase::Closing(..) | Phase::Refused(_) => ConnectionState::Closing,
            Phase::Closed => ConnectionState::Closed,
        }
    }

    fn info(&self, shared: &Shared) -> ConnectionInfo {
        let properties = shared.terms.client_properties.clone();
        ConnectionInfo {
            channel_max: shared.sessions_max() - 1,
            frame_max: shared.frame_max(),
            heartbeat: shared.config.heartbeat,
            channels: self.sessions.len(),
            ..shared.core.info(&shared.client, self.state(shared), properties)
        }
    }
}

impl Container for Connection {
    fn id(&self) -> Arc<str> {
        self.shared.terms.container_id.as_str().into()
    }

    fn sessions(&self) -> Vec<SessionView> {
        let handle_max = self.shared.settings.section.link_max_per_session - 1;
        self.control.sessions.iter().map(|session| session.info(handle_max)).collect()
    }
}

impl Protocol for Connection {
    const NAME: &'static str = "AMQP 1-0";

    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self {
        let until = now.plus(config.handshake_timeout_ms);
        let control = Control {
            phase: Phase::Handshake(Box::new(Handshake::SaslHeader), until),
            sessions: Sessions::default(),
            late_login: None,
            responder: None,
            close_deadline: None,
            name: Self::NAME,
            delivery_time: now,
        };
        Self { shared: Shared::new(ClientState::new(id, peer), config, now), control }
    }

    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        let mut n_used = 0;
        self.shared.core.note_input(now);
        self.turn(now, broker, out, |control, cx| {
            n_used = control.receive(input, cx);
            Ok(())
        });
        self.shared.client.counters.bytes_received += n_used as u64;
        n_used
    }

    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.turn(now, broker, out, |control, cx| control.on_event(event, cx));
    }

    /// Only links publish, so no channel is open for this.
    fn put<B: Broker>(&mut self, _: u16, _: &Put<'_>, _: Timestamp, _: &mut B, _: &mut Output) {}

    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        if matches!(self.control.phase, Phase::Running) {
            self.turn(now, broker, out, Control::tick_running);
        } else if self.next_deadline().is_some_and(|at| now >= at) {
            self.shared.core.set_end(ConnectionEnd::HandshakeTimeout);
            self.control.phase = Phase::Closed;
        }
    }

    fn batch_end(&mut self, out: &mut Output) {
        let now = self.control.delivery_time;
        let cx = &mut Context { shared: &mut self.shared, broker: &mut (), out, now };
        self.control.sessions.flush_confirmed(cx);
    }

    fn set_delivery_time(&mut self, now: Timestamp) {
        self.control.delivery_time = now;
    }

    fn refresh_settings(&mut self, topology: &Topology) {
        self.shared.consumers.refresh_settings(topology);
        if self.shared.bus.is_some() {
            self.control
                .sessions
                .iter_mut()
                .for_each(|it| it.refresh_locks(&self.shared.consumers));
        }
    }

    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        self.control.sessions.deliver(delivery, &mut self.shared, self.control.delivery_time, out)
    }

    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        self.shared.consumers.tap(&self.shared.client, delivery, watchers, broker);
    }

    fn is_traced(&self, topology: &Topology) -> bool {
        self.shared.client.is_traced(topology)
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.shared.core.note_closed(&self.shared.client);
        self.control.phase = Phase::Closed;
        self.turn(now, broker, &mut Output::new(), |control, cx| {
            control.close_sessions(true, cx);
            Ok(())
        });
    }

    fn wants_read(&self) -> bool {
        self.control.wants_read(&self.shared)
    }

    fn has_deferred_input(&self) -> bool {
        false
    }

    fn has_buffered_input(&self) -> bool {
        self.shared.undecided.is_some() || self.shared.has_unfinished_work()
    }

    fn incomplete_input(&self) -> IncompleteInput {
        let partial = self.shared.partial_bytes;
        IncompleteInput {
            // A paused batch keeps the reservation of its upload.
            buffered: partial + self.shared.paused_batches.values().sum::<usize>(),
            missing: 0,
            largest: self.shared.last_partial_bytes.min(partial),
        }
    }

    fn held_input_bytes(&self) -> usize {
        self.shared.undecided.as_ref().map_or(0, |message| message.payload.len())
    }

    fn handshake_bytes(&self) -> usize {
        let sessions = self.control.sessions.iter().map(|session| session.estimated_bytes());
        properties_bytes(&self.shared.terms.client_properties) + sessions.sum::<usize>()
    }

    fn set_input_paused(&mut self, paused: bool) {
        // The node's answer includes the connection's own pauses, which may end before the next.
        self.shared.core.set_input_paused(paused && self.wants_read());
    }

    fn is_closed(&self) -> bool {
        matches!(self.control.phase, Phase::Closed)
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        let Shared { client, core, consumers, bus, transactions, .. } = &self.shared;
        match &self.control.phase {
            Phase::Running => {
                let login = self.control.late_login.as_ref().and_then(|login| login.deadline());
                let tokens = bus.as_ref().and_then(|bus| bus.tokens.next_expiry());
                let shared = [core.next_deadline(client), consumers.next_deadline()];
                let own = [login, tokens, self.control.sessions.next_deadline()];
                let close = match self.control.close_deadline {
                    Some(_) if self.shared.awaits_turn() => None,
                    deadline => deadline,
                };
                let ends = [transactions.next_deadline(), close];
                shared.into_iter().chain(own).chain(ends).flatten().min()
            }
            // A backend has its own timeout.
            Phase::Handshake(handshake, until) => handshake.wants_input().then_some(*until),
            Phase::Closing(until, _) | Phase::Refused(until) => Some(*until),
            Phase::Leaving | Phase::Closed => None,
        }
    }

    fn state(&self) -> ConnectionState {
        self.control.state(&self.shared)
    }

    fn end(&self) -> ConnectionEnd {
        self.shared.core.end()
    }

    fn counters(&self) -> ConnectionCounters {
        self.shared.client.counters()
    }

    fn info(&self) -> ConnectionInfo {
        self.control.info(&self.shared)
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        let consumers = &self.shared.consumers;
        self.control.sessions.iter_mut().map(|session| session.channel_info(consumers)).collect()
    }

    fn container(&self) -> Option<&dyn Container> {
        Some(self)
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.turn(now, broker, out, |control, cx| {
            control.sessions.iter_mut().for_each(|it| it.visit_subscribers(cx, &mut visit));
            Ok(())
        });
    }
}
