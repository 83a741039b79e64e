//! One client connection: its protocol state machine, pending batches and ready consumers. Hot
//! path.
//!
//! The task that owns the socket passes input to [`ClientSession::receive`], calls
//! [`ClientSession::run`] when it is woken, and writes [`ClientSession::output`]. No method waits
//! for IO.

use std::sync::Arc;
use std::task::Waker;

use leveret_engine::record::sections::Sections;
use leveret_engine::{ChannelKey, Timestamp};
use leveret_frontend::contract::{Broker as _, Event, Protocol};
use leveret_frontend::{Answer, ConnectionEnd, ConnectionInfo, ConnectionState, Output, Put};

use super::batch::Batches;
use super::broker::NodeBroker;
use super::broker_close::{BrokerClose, is_close};
use super::catch_up::{CatchUp, Idle};
use super::delivery_settings::DeliverySettings;
use super::flush::count_put;
use super::gate::{NextTurn, PublishGate};
use super::leased::{LeasedDeliveries, OutputState};
use super::memory::{Budgets, ConnectionMemory, MemoryError, Reader};
use super::pause::Pause;
use super::ready::{ReadyConsumers, Recipient};
use super::{ClientServices, errands, handshake};
use crate::state::{
    AwaitedTurn, ConnectionHandle, LocalMail, Mail, Originator, Retry, Taking, Turn,
};

/// How often a close that waits for publishes checks them, in milliseconds.
const CLOSE_POLL_MS: u64 = 20;

/// A client connection, without its socket.
pub struct ClientSession<P> {
    pub(super) services: Arc<ClientServices>,
    connection: P,
    handle: Arc<ConnectionHandle>,
    batches: Batches,
    local: LocalMail,
    ready: ReadyConsumers,
    leased: LeasedDeliveries,
    mail: Mail,
    delivery_settings: DeliverySettings,
    /// The time of the session's last activity.
    now: Timestamp,
    pause: Pause,
    close: BrokerClose,
    catch_up: CatchUp,
    gate: PublishGate,
    /// Whether the socket is lost, so that the remaining input must not wait.
    is_finishing: bool,
    out: Output,
    memory: ConnectionMemory,
    /// When the connection's details in the management API must be captured again.
    refresh_due: Option<Timestamp>,
    /// Whether the client has ever opened its vhost.
    was_open: bool,
}

impl<P: Protocol> ClientSession<P> {
    pub(crate) fn new(
        services: Arc<ClientServices>,
        connection: P,
        handle: Arc<ConnectionHandle>,
    ) -> Self {
        Self {
            services,
            connection,
            handle,
            batches: Batches::default(),
            local: LocalMail::default(),
            ready: ReadyConsumers::default(),
            leased: LeasedDeliveries::default(),
            mail: Mail::default(),
            delivery_settings: DeliverySettings::default(),
            now: Timestamp(0),
            pause: Pause::default(),
            close: BrokerClose::default(),
            catch_up: CatchUp::default(),
            gate: PublishGate::default(),
            is_finishing: false,
            out: Output::default(),
            memory: ConnectionMemory::default(),
            refresh_due: None,
            was_open: false,
        }
    }

    /// Processes input from the socket, and returns the number of bytes consumed. Pass the rest
    /// again once more has arrived.
    pub fn receive(&mut self, input: &[u8], now: Timestamp) -> usize {
        self.leased.begin(&self.services.state, &self.out);
        self.close.note_activity(now);
        if self.awaits_turn() || self.pauses_at_gate(input.len(), now) {
            self.note_input(input.len());
            return 0;
        }
        let published = self.published();
        let is_login_only =
            handshake::is_pending(&self.connection) && !self.services.state.is_current(now);
        let used = self.turn(now, |connection, broker, out| match is_login_only {
            true => handshake::receive(connection, input, now, broker, out),
            false => connection.receive(input, now, broker, out),
        });
        let n_published = self.published() - published;
        self.pause.after_read(used < input.len() || n_published > 1, now);
        if n_published > 0 {
            self.memory.note_completed();
        } else if used > 0 && self.connection.incomplete_input().largest == 0 {
            self.gate.note_other_input();
        }
        self.catch_up.note_input(used, &self.handle, &self.services.state, now);
        self.note_input(input.len() - used);
        self.deliver(Taking::ForClient, now);
        used
    }

    /// Handles the mailbox and due timeouts, then encodes deliveries for the ready consumers.
    /// `waker` is woken when more mail arrives.
    pub fn run(&mut self, now: Timestamp, waker: &Waker) {
        self.handle_mail(now, waker);
        if self.can_send_withheld() {
            self.report_delivered(now);
        }
        self.deliver(Taking::ForClient, now);
        if self.memory.needs_reservation() {
            self.reserve_memory(now, waker);
        }
        self.note_output(now);
    }

    /// Stops or resumes deliveries, for a client within the process.
    #[doc(hidden)]
    pub fn pause_deliveries(&mut self, is_paused: bool) {
        self.ready.is_paused = is_paused;
    }

    /// Returns whether deliveries from other nodes wait for room in the output.
    #[doc(hidden)]
    pub fn has_proxied_deliveries(&self) -> bool {
        self.ready.has_proxied()
    }

    /// While memory is short, adds some of those deliveries to the output, for the caller to move
    /// to disk. They count as unread for their leaders. Returns whether the output has grown.
    #[doc(hidden)]
    #[cold]
    pub fn deliver_for_disk(&mut self, now: Timestamp) -> bool {
        let before = self.out.total();
        if self.has_proxied_deliveries() && self.services.state.memory().is_short() {
            self.leased.begin(&self.services.state, &self.out);
            self.deliver(Taking::ForDisk, now);
        }
        self.out.total() > before
    }

    /// Counts the memory of the output. Call it after a write, and after [`Output::release`].
    #[doc(hidden)]
    #[inline]
    pub fn note_output(&mut self, now: Timestamp) {
        let counted = self.memory.note_output(self.services.state.memory(), &mut self.out, now);
        counted.unwrap_or_else(|error| self.close_for_memory(error, now));
    }

    /// Like [`Self::note_output`], for output of any size that could not be written.
    #[doc(hidden)]
    pub fn note_unwritten(&mut self, now: Timestamp) {
        if !self.out.holds_memory() {
            return self.note_output(now);
        }
        let counted = self.memory.count_output(self.services.state.memory(), &mut self.out, now);
        counted.unwrap_or_else(|error| self.close_for_memory(error, now));
    }

    #[inline]
    fn note_input(&mut self, unparsed: usize) {
        // The listener bounds the input of a handshake.
        if self.was_open {
            let input = self.connection.incomplete_input();
            let budget = self.services.state.memory();
            self.memory.note_input(budget, self.handle.id, input, unparsed, self.now);
        }
    }

    #[inline(never)]
    fn reserve_memory(&mut self, now: Timestamp, waker: &Waker) {
        self.note_input(self.memory.unparsed());
        let reader = Reader {
            // A closing connection discards its input.
            wants_read: self.is_open() && self.wants_read(now),
            has_alarm: self.has_alarm(),
            vhost: self.handle.opened_vhost(),
            waker,
            now,
        };
        let reserved = self.memory.reserve(Budgets::of(&self.services.state), reader);
        reserved.unwrap_or_else(|error| self.close_for_memory(error, now));
    }

    #[cold]
    fn close_for_memory(&mut self, error: MemoryError, now: Timestamp) {
        if self.is_open() {
            self.services.state.memory().closes().add(error.reason());
            self.handle_events(vec![Event::resource_close(error.to_string())], now);
        }
    }

    /// Returns the most bytes that the next read from the socket may bring. It is 0 while the
    /// connection waits for memory, and [`Self::run`]'s waker is woken when that may have ended.
    #[doc(hidden)]
    #[inline]
    pub fn read_limit(&self) -> usize {
        let state = &self.services.state;
        self.memory.read_limit(state.memory(), state.journal().is_congested() || self.has_alarm())
    }

    /// Returns whether the next publish blocks the connection.
    #[inline]
    fn has_alarm(&self) -> bool {
        self.connection.state() == ConnectionState::Blocking
    }

    /// Records that the connection's task is about to sleep. `is_drained` tells that it has found
    /// no further input.
    #[doc(hidden)]
    #[inline]
    pub fn note_idle(&mut self, is_drained: bool, now: Timestamp) {
        let n_interruptions = self.services.state.n_interruptions();
        let served = if is_drained { Idle::Drained } else { Idle::Behind };
        let idle = if self.is_served(now) { served } else { Idle::Held };
        self.catch_up.note_idle(idle, &self.connection, &self.handle, n_interruptions, now);
    }

    #[inline]
    fn is_served(&self, now: Timestamp) -> bool {
        self.services.state.is_current(now) && self.connection.state() != ConnectionState::Blocked
    }

    /// Records that the client has closed its socket, which may still have unread input. Its
    /// publishes are kept, unless they follow a request that is refused for having waited.
    #[doc(hidden)]
    #[cold]
    pub fn note_client_left(&self, now: Timestamp) {
        // A close can wait behind a full socket until the node reads again.
        let is_late = self.services.state.is_late(now) || self.handle.presence.was_held(now);
        if is_late || !self.is_served(now) {
            return self.handle.presence.give_up();
        }
        let is_delayed = self.handle.unconfirmed.is_full() || self.memory.is_waiting();
        self.handle.presence.leave(is_delayed, now);
        self.services.origin.requests().send_removals_of(&self.handle, now);
    }

    /// Processes input that waits behind pending calls, after the socket is lost. Discards the
    /// output and delivers nothing. Returns whether none is left; otherwise `waker` is woken when
    /// there is mail.
    pub fn finish_input(&mut self, now: Timestamp, waker: &Waker) -> bool {
        self.is_finishing = true;
        self.note_client_left(now);
        if !self.pause.is_over(now) && !self.connection.has_buffered_input() {
            self.handle_mail(now, waker);
        }
        while self.connection.has_buffered_input() || self.awaits_turn() {
            self.discard_output(now);
            self.handle_mail(now, waker);
            if self.awaits_turn() {
                if self.can_continue(now) {
                    waker.wake_by_ref();
                }
                return false;
            }
            self.pause.end(now);
            if !self.connection.has_deferred_input() {
                break;
            }
        }
        !self.connection.has_buffered_input()
    }

    fn handle_mail(&mut self, now: Timestamp, waker: &Waker) {
        self.now = now;
        self.leased.begin(&self.services.state, &self.out);
        self.handle.mailbox.drain(&mut self.mail, waker);
        if std::mem::take(&mut self.mail.resumed) {
            self.pause.end(now);
        }
        if self.awaits_turn() {
            self.continue_publishing(now, waker);
        }
        self.ready.append(&mut self.mail.ready);
        for retry in std::mem::take(&mut self.mail.retries) {
            self.retry(retry, now);
        }
        if !self.mail.events.is_empty() {
            let mut events = std::mem::take(&mut self.mail.events);
            // The events before a close may begin a commit.
            let close_at = events.iter().position(is_close);
            let from_close = close_at.map(|at| events.split_off(at));
            self.handle_events(events, now);
            if let Some(mut events) = from_close {
                self.close.hold(&mut events);
                self.release_close(now);
                if !events.is_empty() {
                    self.handle_events(events, now);
                }
            }
        }
        if let Some(channel) = self.local.waiting_close {
            self.continue_close(channel, now);
        }
        if self.close.is_held() {
            self.release_close(now);
        }
        if !self.mail.errands.is_empty() {
            errands::run(std::mem::take(&mut self.mail.errands), self, now);
        }
        if !self.mail.lock_calls.is_empty() {
            errands::serve_lock_calls(std::mem::take(&mut self.mail.lock_calls), self, now);
        }
        if self.close.awaits_answer() && !(self.out.is_empty() && self.connection.wants_read()) {
            self.close.note_activity(now);
        }
        let resumes = self.can_resume_input()
            && !(self.connection.has_buffered_input() && self.waits_at_gate(now));
        if resumes || self.next_deadline().is_some_and(|at| at <= now) {
            let is_paused = self.is_held_back(now)
                || self.memory.is_waiting()
                || self.is_gate_closed(self.memory.unparsed());
            self.connection.set_input_paused(is_paused);
            self.turn(now, |connection, broker, out| connection.tick(now, broker, out));
        }
    }

    #[cold]
    fn release_close(&mut self, now: Timestamp) {
        let Self { close, connection, batches, services, .. } = self;
        if let Some(closes) = close.release(connection, batches, &services.state, now) {
            self.handle_events(closes, now);
        }
    }

    /// Returns `true` once when a close has begun. The unconsumed input must then be passed again,
    /// so that the protocol can drop an incomplete frame.
    #[doc(hidden)]
    #[inline]
    pub fn take_close_notice(&mut self) -> bool {
        self.close.take_notice(&self.connection)
    }

    /// Returns whether a commit, a batch or a fan-out continues once the node has room.
    #[doc(hidden)]
    #[inline]
    pub fn awaits_turn(&self) -> bool {
        !self.local.awaiting_turn.is_empty() || self.batches.is_copying()
    }

    /// Returns whether publishes wait for room on any node. That time does not count for a close.
    #[doc(hidden)]
    pub fn awaits_room(&self) -> bool {
        // The node takes paused copies over, and the client's deliveries may be what must be freed.
        let makes_copies = self.batches.is_copying() && !self.are_steps_paused();
        makes_copies
            || !self.local.awaiting_turn.is_empty()
            || self.services.origin.publishes().holds_back(&self.handle)
    }

    fn are_steps_paused(&self) -> bool {
        self.services.state.are_steps_paused(Originator::Client)
    }

    /// Restarts the time of a close that waits for publishes, until the leaders have answered.
    #[cold]
    fn continue_close(&mut self, channel: ChannelKey, now: Timestamp) {
        // The client would discard further deliveries.
        self.ready.is_paused = true;
        if !self.services.origin.requests().has_work_of(&self.handle) {
            self.local.waiting_close = None;
        }
        self.handle_events(vec![Event::next_turn(channel)], now);
    }

    /// Returns whether publishing waits for earlier publishes to be stored or consumed.
    #[doc(hidden)]
    pub fn is_throttled(&self, now: Timestamp) -> bool {
        !self.pause.is_over(now) || self.handle.unconfirmed.is_full()
    }

    /// Returns whether such publishes wait for nothing but the gate.
    fn can_continue(&self, now: Timestamp) -> bool {
        self.awaits_turn() && self.may_publish(now) && !self.memory.is_commit_waiting()
    }

    fn may_publish(&self, now: Timestamp) -> bool {
        !self.is_throttled(now) && self.services.state.is_current(now)
    }

    /// Gives the fan-out, or else the next commit or batch, its turn if the node has room.
    #[cold]
    fn continue_publishing(&mut self, now: Timestamp, waker: &Waker) {
        if !self.may_publish(now) {
            // It keeps no place in line that it could not use.
            return self.memory.release_commit();
        }
        if self.is_gate_closed(self.memory.unparsed()) || self.are_steps_paused() {
            self.pause.begin_at_gate(self.handle.id, now);
        } else if self.batches.is_copying() {
            self.note_continued(now);
            self.turn(now, |_, broker, _| broker.continue_fan_out());
            // A closing protocol may wait for the last copy.
            if !self.batches.is_copying() && self.connection.state() == ConnectionState::Closing {
                self.turn(now, |connection, broker, out| connection.tick(now, broker, out));
            }
        } else if let Some(channel) = self.take_awaited_turn(waker) {
            self.note_continued(now);
            self.handle_events(vec![Event::next_turn(channel)], now);
        } else {
            return;
        }
        self.memory.release_commit();
    }

    /// Returns the channel whose turn it is, unless its huge body has to wait.
    fn take_awaited_turn(&mut self, waker: &Waker) -> Option<ChannelKey> {
        let state = &self.services.state;
        let AwaitedTurn { channel, huge_bytes } = self.local.awaiting_turn[0];
        let has_room = huge_bytes == 0
            || state.connections().is_shutting_down()
            || self.memory.reserve_commit(state.memory(), huge_bytes, &self.handle, waker);
        self.local.awaiting_turn.pop_front_if(|_| has_room).map(|_| channel)
    }

    fn note_continued(&mut self, now: Timestamp) {
        self.close.note_progress(now);
        self.services.state.connections().note_continued();
    }

    #[inline]
    fn is_gate_closed(&self, unparsed: usize) -> bool {
        let input = NextTurn::Input { unparsed };
        let next = if self.batches.is_copying() { NextTurn::Copies } else { input };
        self.gate.is_closed(&self.connection, next, &self.handle, &self.services.state)
    }

    /// Pauses the input if the node has no room for the publishes of another turn.
    #[doc(hidden)]
    #[inline]
    pub fn waits_at_gate(&mut self, now: Timestamp) -> bool {
        self.pauses_at_gate(self.memory.unparsed(), now)
    }

    #[inline]
    fn pauses_at_gate(&mut self, unparsed: usize, now: Timestamp) -> bool {
        if !self.is_gate_closed(unparsed) || self.is_finishing || !self.is_open() {
            return false;
        }
        self.now = now;
        self.pause.begin_at_gate(self.handle.id, now);
        true
    }

    /// Publishes a message directly to a queue, bypassing exchanges. It is for clients within the
    /// process.
    #[doc(hidden)]
    pub fn put_with(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        sections: Sections<'_>,
        now: Timestamp,
    ) {
        self.turn(now, |connection, broker, out| {
            broker.set_sections(sections);
            connection.put(channel, put, now, broker, out);
            broker.set_sections(Sections::NONE);
        });
        count_put(&self.services, &self.handle, put.queue, now);
    }

    /// Leaves this session out of the node's lists and counts of connections. It then gets no
    /// alarms, and is not closed with the others.
    #[doc(hidden)]
    pub fn hide(&self) {
        self.services.state.connections().hide(&self.handle);
    }

    /// Ends a session that has consumed no input, in place of [`Self::disconnect`], because its
    /// client speaks another protocol. It counts as neither opened nor closed.
    #[doc(hidden)]
    pub fn withdraw(self) {
        assert!(!self.was_open, "an open connection holds resources");
        self.services.state.connections().remove(self.handle.id);
        self.services.state.ids().withdraw_connection();
    }

    /// Returns the protocol state machine.
    pub fn protocol(&self) -> &P {
        &self.connection
    }

    /// Returns the protocol state machine, for a protocol that takes requests as values.
    pub fn protocol_mut(&mut self) -> &mut P {
        &mut self.connection
    }

    /// Returns the name of the connection's protocol, with its version once that is known.
    #[doc(hidden)]
    pub fn protocol_name(&self) -> &'static str {
        self.handle.protocol()
    }

    /// Returns the bytes to write to the socket.
    pub fn output(&mut self) -> &mut Output {
        &mut self.out
    }

    /// Returns whether [`ClientSession::output`] may be written. Call it before each write.
    /// `now` is called only if the output has deliveries that depend on the node's lease.
    #[inline]
    pub fn output_state(&self, now: impl FnOnce() -> Timestamp) -> OutputState {
        if !self.leased.is_unwritten(&self.out) {
            return OutputState::Writable;
        }
        match self.leased.output_state(&self.services.state, now()) {
            // A close must not wait for the lease.
            OutputState::Held if !self.is_open() => OutputState::Stale,
            state => state,
        }
    }

    /// Returns whether the socket should be read.
    ///
    /// Reading stops while the client is throttled or blocked, while its unread responses or
    /// unconfirmed publishes are at their limit, and while this node has no lease or is out of sync
    /// with its peers. Unread deliveries never stop it: a client with blocking IO reads them only
    /// after its own write has completed.
    pub fn wants_read(&self, now: Timestamp) -> bool {
        self.pause.is_over(now) && !self.out.has_too_many_responses() && !self.is_held_back(now)
    }

    /// Returns whether reading has stopped until the broker is ready again, as during an alarm.
    fn is_held_back(&self, now: Timestamp) -> bool {
        let state = &self.services.state;
        // Credit releases deliveries that the protocol has taken under an earlier lease.
        let lacks_lease =
            !state.is_current(now) || (self.handle.uses_credit() && !state.may_deliver(now));
        self.handle.unconfirmed.is_full()
            || self.awaits_turn()
            || self.close.is_held()
            || !self.connection.wants_read()
            || (lacks_lease && self.is_open())
    }

    /// Returns whether the client has to wait for the broker, as during an alarm. A client with
    /// blocking IO may then be stuck in a write, and cannot be expected to read.
    pub fn waits_for_broker(&self, now: Timestamp) -> bool {
        (self.memory.waits_for_others(&self.out) || self.is_held_back(now))
            && !self.out.has_too_many_responses()
    }

    /// Returns a count that grows whenever the client acknowledges, requeues or rejects deliveries.
    pub fn n_settles(&self) -> u64 {
        self.batches.n_settles()
    }

    /// Returns the send timeout that is currently configured, in milliseconds.
    pub fn send_timeout_ms(&self) -> Option<u64> {
        self.services.state.environment().settings().send_timeout_ms
    }

    /// Returns whether [`ClientSession::run`] can encode deliveries or process deferred input now.
    pub fn has_work(&self) -> bool {
        self.ready.has_work(&self.services.state, &self.out)
            || self.can_resume_input()
            || self.can_continue(self.now)
            || self.can_send_withheld()
    }

    /// Like the reading of credit, this waits for the node's lease.
    fn can_send_withheld(&self) -> bool {
        self.out.has_room_for_withheld() && self.services.state.may_deliver(self.now)
    }

    fn can_resume_input(&self) -> bool {
        // With a wide fan-out, the messages of one read can fill the memory.
        let must_wait = || !self.pause.is_over(self.now) || self.batches.is_copying();
        let is_throttled = || must_wait() && self.connection.has_buffered_input();
        self.connection.has_deferred_input()
            && !self.out.has_too_many_responses()
            && !is_throttled()
    }

    /// Returns the number of messages that the client has acknowledged.
    pub fn acked(&self) -> u64 {
        self.connection.counters().messages.ack
    }

    /// Returns whether the socket should be closed once the output is written.
    pub fn is_closed(&self) -> bool {
        self.connection.is_closed() || self.close.is_unanswered(self.now)
    }

    /// Returns when [`ClientSession::run`] must be called even without a wake-up.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let throttle_end = self.pause.ends_after(self.now);
        let earliest = Timestamp::earliest;
        let own = earliest(self.refresh_due, earliest(throttle_end, self.close.deadline(self.now)));
        let own = earliest(own, self.local.waiting_close.map(|_| self.now.plus(CLOSE_POLL_MS)));
        earliest(self.connection.next_deadline(), earliest(own, self.memory.next_deadline()))
    }

    /// Returns whether the client has opened its vhost and is not closing.
    pub fn is_open(&self) -> bool {
        matches!(
            self.connection.state(),
            ConnectionState::Running | ConnectionState::Blocking | ConnectionState::Blocked
        )
    }

    /// Returns the connection's details, for logging.
    pub fn info(&self) -> ConnectionInfo {
        self.connection.info()
    }

    /// Returns how the connection ended, for logging.
    pub fn end(&self) -> ConnectionEnd {
        self.connection.end()
    }

    /// Cleans up after the socket has closed: requeues unacked messages and deletes exclusive
    /// queues.
    pub fn disconnect(&mut self, now: Timestamp) {
        self.note_client_left(now);
        // Buffered input may be waiting for a response that has arrived meanwhile.
        self.handle.mailbox.drain(&mut self.mail, Waker::noop());
        let events = std::mem::take(&mut self.mail.events);
        self.handle_events(events, now);
        let remainders = self.turn(now, |connection, broker, _| {
            connection.closed(now, broker);
            broker.take_remainders()
        });
        self.services.origin.requests().forget_requests_of(&self.handle);
        errands::serve_lock_calls(std::mem::take(&mut self.mail.lock_calls), self, now);
        // Requeue the messages of `basic.get` responses that arrived meanwhile.
        let mut events = self.handle.mailbox.close();
        events.retain(|event| matches!(event, Event::Answer { answer: Answer::Got(_), .. }));
        self.handle_events(events, now);
        let mut turn = Turn::for_connection(self.handle.id, &mut self.local, now);
        self.ready.requeue_unwritten(&self.out, &self.services, &mut turn);
        let end = self.connection.end();
        self.services.events.connection_ended(&self.handle, &end, self.was_open, &mut turn);
        self.services.dispatcher.finish(&mut turn);
        self.services.disconnected(&self.handle, remainders, now);
    }

    fn discard_output(&mut self, now: Timestamp) {
        let mut turn = Turn::for_connection(self.handle.id, &mut self.local, now);
        self.ready.requeue_unwritten(&self.out, &self.services, &mut turn);
        self.services.dispatcher.finish(&mut turn);
        self.out.advance(self.out.len());
    }

    fn published(&self) -> u64 {
        self.connection.counters().messages.publish
    }

    pub(super) fn turn<R>(
        &mut self,
        now: Timestamp,
        work: impl FnOnce(&mut P, &mut NodeBroker<'_, '_>, &mut Output) -> R,
    ) -> R {
        let was_waiting = self.awaits_turn();
        let result = self.step(now, work);
        let ended = [ConnectionState::Closing, ConnectionState::Closed];
        if self.awaits_turn() && ended.contains(&self.connection.state()) {
            self.local.awaiting_turn.clear();
            self.memory.release_commit();
        } else if self.awaits_turn() && !was_waiting {
            self.close.note_progress(now);
        }
        self.was_open |= self.is_open();
        while !self.local.events.is_empty() {
            let events = std::mem::take(&mut self.local.events);
            self.handle_events(events, now);
        }
        self.connection.batch_end(&mut self.out);
        let held_bytes = self.connection.held_input_bytes();
        self.memory.note_held(self.services.state.memory(), held_bytes, &self.handle, now);
        if self.services.peers.membership().is_some() {
            let messages = self.connection.counters().messages;
            self.leased.note_fetched(messages.get + messages.get_no_ack, &self.out);
        }
        self.ready.append(&mut self.local.ready);
        self.refresh_report(now);
        result
    }

    pub(super) fn handle_events(&mut self, events: Vec<Event>, now: Timestamp) {
        for event in &events {
            if let Event::Settled(confirm) = event
                && let Some((ms, n)) = self.batches.confirm_sampler().on_confirm(confirm, now)
            {
                self.services.stats.stages().add_confirms(ms, n);
            }
        }
        self.turn(now, |connection, broker, out| {
            for event in events {
                connection.event(event, now, broker, out);
            }
        });
    }

    #[inline(never)]
    fn report_delivered(&mut self, now: Timestamp) {
        self.turn(now, |connection, broker, out| {
            connection.event(Event::Delivered, now, broker, out);
        });
    }

    fn retry(&mut self, retry: Retry, now: Timestamp) {
        if matches!(retry, Retry::Declare { .. }) && !self.services.state.is_current(now) {
            // The node may not know yet that another one has a queue of this name.
            return self.mail.retries.push(retry);
        }
        let channel = retry.channel();
        let answer = self.step(now, |_, broker, _| broker.retry(retry));
        if let Some(answer) = answer {
            self.handle_events(vec![Event::Answer { channel, answer }], now);
        }
    }

    fn step<R>(
        &mut self,
        now: Timestamp,
        work: impl FnOnce(&mut P, &mut NodeBroker<'_, '_>, &mut Output) -> R,
    ) -> R {
        let mut turn = Turn::for_connection(self.handle.id, &mut self.local, now);
        let mut broker =
            NodeBroker::new(&self.services, &self.handle, &mut self.batches, &mut turn);
        let result = work(&mut self.connection, &mut broker, &mut self.out);
        broker.flush();
        self.services.dispatcher.finish(&mut turn);
        self.now = now;
        self.pause.after_turn(&turn);
        if turn.published_bytes > 0 {
            self.gate.note_published(turn.published_bytes, &self.services.state);
        }
        self.batches.confirm_sampler().end_turn(now);
        self.batches.end();
        result
    }

    fn deliver(&mut self, taking: Taking, now: Timestamp) {
        self.leased.unpark(&self.services.state, &mut self.ready, now);
        if self.ready.is_empty() {
            return;
        }
        self.connection.set_delivery_time(now);
        let watchers = self.delivery_settings.refresh(&mut self.connection, &self.services);
        let mut tapped = Vec::new();
        let start = self.out.total();
        let mut turn = Turn::for_connection(self.handle.id, &mut self.local, now);
        let recipient = Recipient {
            connection: &mut self.connection,
            protocol: self.handle.other_protocol(),
            out: &mut self.out,
            leased: &mut self.leased,
            tapped: (!watchers.is_none()).then_some(&mut tapped),
        };
        self.ready.serve(taking, &self.services, recipient, &mut turn);
        self.out.mark_deliveries(start);
        self.services.dispatcher.finish(&mut turn);
        if !tapped.is_empty() {
            self.step(now, |connection, broker, _| {
                tapped.iter().for_each(|delivery| connection.tap(delivery, watchers, broker));
            });
        }
        if self.handle.uses_credit() {
            self.report_delivered(now);
        }
        self.ready.append(&mut self.local.ready);
        self.refresh_report(now);
    }

    #[inline]
    fn refresh_report(&mut self, now: Timestamp) {
        let services = &self.services;
        let sent = self.out.total();
        self.refresh_due = self.handle.refresh(&mut self.connection, sent, now, |before, after| {
            services.stats.publishers().add_connection(before, after, now);
        });
    }
}

#[cfg(test)]
mod tests;
