//! [`Shell`]: the connection around a protocol that executes one frame after another. It owns the
//! inbox, the timers, the draining and the reports to the node. This is on the hot path.
//!
//! All input is consumed at once. Complete frames are executed in place; the rest is kept in the
//! inbox, and the socket is not read while that holds a frame that has to wait.

use std::sync::Arc;

use bytes::Bytes;
use leveret_model::view::streams::StreamClients;
use leveret_model::{ConnectionId, Delivery, Timestamp, Topology};

use crate::broker::{Broker, Event, Watchers};
use crate::client::ClientState;
use crate::config::{ConnectionSettings, Peer};
use crate::connection::{ConnectionCore, Expiry};
use crate::info::{
    ChannelInfo, ConnectionCounters, ConnectionEnd, ConnectionInfo, ConnectionState,
};
use crate::limits::{DRAIN_MS_MAX, DRAIN_SILENCE_MS};
use crate::memory::IncompleteInput;
use crate::output::Output;
use crate::protocol::Protocol;
use crate::publisher::message::Put;
use crate::subscriber::{Consumers, Input, Role, SubscribeContext, Subscriber};

/// The frames and the phases of one protocol. A method with a namesake in [`Protocol`] does that
/// protocol's part of it.
pub trait Wire {
    /// See [`Protocol::NAME`].
    const NAME: &'static str;
    /// An encoded heartbeat.
    const HEARTBEAT: &'static [u8];
    /// Whether a message may keep the inbox as its body, instead of a copy.
    const SHARES_INBOX: bool;

    /// Starts the handshake.
    fn new(client: &ClientState, config: Arc<ConnectionSettings>, now: Timestamp) -> Self;

    /// Returns the phase. The shell adds the states of an alarm and of draining.
    fn state(&self) -> ConnectionState;

    /// Returns whether the next frame can be attempted, given room in the output.
    fn is_ready(&self, shell: &ShellState) -> bool;

    /// Appends to an inbox that is not empty, and returns the input to execute in place after it.
    fn assemble<'i>(&self, inbox: &mut Vec<u8>, input: &'i [u8], halt: Halt) -> &'i [u8];

    /// Executes frames and removes them from `rest`, while it is ready and the turn
    /// [has room](Turn::has_room). `assembled` owns `rest` if that is a shared inbox.
    fn execute<B: Broker>(
        &mut self,
        rest: &mut &[u8],
        assembled: Option<&Bytes>,
        turn: &mut Turn<'_, B>,
    ) -> Halt;

    /// Follows the last [`Self::execute`] of a turn.
    fn end_input(&mut self) {}

    /// Ends every turn, for a protocol that queues its responses.
    fn end_turn<B: Broker>(&mut self, _turn: &mut Turn<'_, B>) {}

    /// Returns whether a halted connection has work that the loss of its socket should wait for.
    fn has_pending_work(&self, inbox: &[u8]) -> bool;

    /// Returns the memory that the inbox needs.
    fn incomplete_input(&self, inbox: &[u8], halt: Halt) -> IncompleteInput;

    /// Returns the bytes that it has taken from the inbox, and keeps until an answer.
    fn held_input_bytes(&self) -> usize {
        0
    }

    /// See [`Protocol::handshake_bytes`].
    fn handshake_bytes(&self) -> usize {
        0
    }

    /// Handles any event but an alarm.
    fn event<B: Broker>(&mut self, event: Event, turn: &mut Turn<'_, B>);

    /// Publishes directly to a queue, if the protocol has channels.
    fn put<B: Broker>(&mut self, _channel: u16, _put: &Put<'_>, _turn: &mut Turn<'_, B>) {}

    /// Sends messages to a consumer, and returns whether it exists.
    fn deliver(&mut self, delivery: &Delivery, turn: &mut Turn<'_, ()>) -> bool;

    /// Returns when [`Self::check_deliveries`] is due while it runs, and else [`Self::time_out`].
    fn deadline(&self, shell: &ShellState) -> Option<Timestamp>;

    /// Applies the timeouts of deliveries, if the protocol has any.
    fn check_deliveries<B: Broker>(&mut self, _input: Input, _turn: &mut Turn<'_, B>) {}

    /// Forgets the cached routes and permissions.
    fn clear_routes(&mut self);

    /// Ends a handshake or a close that has run out of time.
    fn time_out<B: Broker>(&mut self, turn: &mut Turn<'_, B>);

    /// Ends a running connection for its silence or its token.
    fn expire<B: Broker>(&mut self, expiry: Expiry, turn: &mut Turn<'_, B>);

    /// Releases all that the client holds, and enters [`ConnectionState::Closed`].
    fn close<B: Broker>(&mut self, turn: &mut Turn<'_, B>);

    /// Returns the connection's snapshot.
    fn info(&self, shell: &ShellState) -> ConnectionInfo;

    /// Returns the snapshot of its only channel, once that is open.
    fn channel_info(&mut self, shell: &ShellState) -> Option<ChannelInfo>;

    /// Returns the publishers and consumers of a protocol that addresses only streams.
    fn stream_clients(&self) -> StreamClients {
        StreamClients::default()
    }

    /// Passes each subscriber to `visit`.
    fn visit_subscribers<B: Broker>(
        &mut self,
        turn: &mut Turn<'_, B>,
        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    );
}

/// Why no further frame is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Halt {
    /// There is no complete one.
    NeedsInput,
    /// The first waits for an event.
    NeedsEvent,
    /// The turn is over, or the connection is not ready.
    Deferred,
}

/// The state that a shell lends to its protocol.
#[derive(Debug)]
pub struct ShellState {
    /// The client's identity and counters.
    pub client: ClientState,
    /// The alarm, the heartbeats and the end.
    pub core: ConnectionCore,
    /// The client's consumers.
    pub consumers: Consumers,
    /// Input that is not executed yet.
    inbox: Vec<u8>,
    drain: Option<Drain>,
}

/// The last frame is written. Input is discarded until the earlier of the two times.
#[derive(Debug)]
struct Drain {
    until: Timestamp,
    silent_at: Timestamp,
}

impl ShellState {
    /// Returns whether an alarm or the unconfirmed publishes hold back the next frame.
    #[inline]
    #[must_use]
    pub fn is_held_back(&self) -> bool {
        self.core.alarm.is_blocked() || self.client.has_too_many_unconfirmed()
    }

    /// Returns whether a publish may begin. During an alarm it blocks the connection instead.
    #[inline]
    pub fn admit_publish(&mut self) -> bool {
        self.core.alarm.on_publish().is_none()
    }

    /// Keeps the socket of a closed protocol until its client has had time to read the last frame.
    pub fn drain(&mut self, now: Timestamp) {
        self.inbox = Vec::new();
        self.drain =
            Some(Drain { until: now.plus(DRAIN_MS_MAX), silent_at: now.plus(DRAIN_SILENCE_MS) });
    }

    /// Lets the socket of a closed protocol close at once.
    pub fn hang_up(&mut self) {
        self.inbox = Vec::new();
        self.drain = None;
    }
}

/// One call into a [`Wire`].
#[derive(Debug)]
pub struct Turn<'a, B> {
    /// The connection's state.
    pub shell: &'a mut ShellState,
    /// The node.
    pub broker: &'a mut B,
    /// The bytes for the client.
    pub out: &'a mut Output,
    /// The current time.
    pub now: Timestamp,
}

impl<B> Turn<'_, B> {
    /// Returns whether the turn's budget and the output allow another frame.
    #[inline]
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.shell.client.budget.remaining() > 0 && !self.out.has_too_many_responses()
    }
}

/// The server side of a connection that speaks `W`.
#[derive(Debug)]
pub struct Shell<W> {
    /// The protocol, which its listener configures before any input.
    pub wire: W,
    state: ShellState,
    halt: Halt,
    delivery_time: Timestamp,
}

impl<W: Wire> Shell<W> {
    /// Executes the inbox, followed by `input`, as far as possible and keeps the rest.
    fn process<B: Broker>(
        &mut self,
        mut input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.state.client.budget.begin_turn();
        if broker.has_deferred_fan_out() && self.has_buffered_input() {
            self.state.client.budget.end_turn();
        }
        let mut inbox = std::mem::take(&mut self.state.inbox);
        let was_empty = inbox.is_empty();
        if !was_empty {
            input = self.wire.assemble(&mut inbox, input, self.halt);
            inbox = self.execute_inbox(inbox, now, broker, out);
        }
        if was_empty || inbox.is_empty() && !input.is_empty() {
            input = &input[self.execute(input, None, now, broker, out)..];
        }
        self.wire.end_input();
        if !matches!(self.wire.state(), ConnectionState::Closing | ConnectionState::Closed) {
            inbox.extend_from_slice(input);
            self.state.inbox = inbox;
        }
    }

    /// Returns the rest of the inbox. That is a copy, so that it does not keep a large buffer.
    fn execute_inbox<B: Broker>(
        &mut self,
        inbox: Vec<u8>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> Vec<u8> {
        if W::SHARES_INBOX {
            let shared = Bytes::from(inbox);
            let n_used = self.execute(&shared, Some(&shared), now, broker, out);
            if n_used == 0 { shared.into() } else { shared[n_used..].to_vec() }
        } else {
            let n_used = self.execute(&inbox, None, now, broker, out);
            if n_used == 0 { inbox } else { inbox[n_used..].to_vec() }
        }
    }

    /// Returns the number of bytes that were executed.
    fn execute<B: Broker>(
        &mut self,
        input: &[u8],
        assembled: Option<&Bytes>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        let mut rest = input;
        if self.halt != Halt::NeedsEvent {
            self.halt = self.wire.execute(
                &mut rest,
                assembled,
                &mut Turn { shell: &mut self.state, broker, out, now },
            );
        }
        input.len() - rest.len()
    }

    fn tick_running<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        let input = self.state.core.track_backpressure(self.wants_read(), out, now);
        let ticked = self.state.core.tick(&mut self.state.client, out, now);
        let turn = &mut Turn { shell: &mut self.state, broker, out, now };
        let due = match ticked {
            Ok(due) => due,
            Err(expiry) => return self.wire.expire(expiry, turn),
        };
        if due.heartbeat {
            turn.out.buf().extend_from_slice(W::HEARTBEAT);
            turn.shell.core.idle.discount_heartbeat(turn.out.total());
        }
        if due.clear_routes {
            self.wire.clear_routes();
        }
        self.wire.check_deliveries(input, turn);
    }

    fn finish_turn<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.wire.end_turn(&mut Turn { shell: &mut self.state, broker, out, now });
        self.state.client.flush_settles(broker);
        self.state.core.track_backpressure(self.wants_read(), out, now);
    }
}

impl<W: Wire> Protocol for Shell<W> {
    const NAME: &'static str = W::NAME;

    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self {
        let state = ShellState {
            client: ClientState::new(id, peer),
            core: ConnectionCore::new(now),
            consumers: Consumers::new(Arc::clone(&config), Role::Application),
            inbox: Vec::new(),
            drain: None,
        };
        Self {
            wire: W::new(&state.client, config, now),
            state,
            halt: Halt::NeedsInput,
            delivery_time: now,
        }
    }

    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.state.client.counters.bytes_received += input.len() as u64;
        self.state.core.note_input(now);
        if let Some(drain) = &mut self.state.drain {
            drain.silent_at = now.plus(DRAIN_SILENCE_MS);
        }
        self.process(input, now, broker, out);
        self.finish_turn(now, broker, out);
        input.len()
    }

    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, out: &mut Output) {
        if self.halt == Halt::NeedsEvent {
            self.halt = Halt::Deferred;
        }
        match event {
            Event::Alarm(reason) => _ = self.state.core.on_alarm(reason),
            event => self.wire.event(event, &mut Turn { shell: &mut self.state, broker, out, now }),
        }
        self.finish_turn(now, broker, out);
    }

    fn put<B: Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.wire.put(channel, put, &mut Turn { shell: &mut self.state, broker, out, now });
        self.finish_turn(now, broker, out);
    }

    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        if self.has_deferred_input() {
            self.process(&[], now, broker, out);
        }
        if self.wire.state() == ConnectionState::Running {
            self.tick_running(now, broker, out);
        } else if self.next_deadline().is_some_and(|at| now >= at) {
            self.state.hang_up();
            self.wire.time_out(&mut Turn { shell: &mut self.state, broker, out, now });
        }
        self.finish_turn(now, broker, out);
    }

    /// Each turn has already written its responses.
    fn batch_end(&mut self, _out: &mut Output) {}

    fn set_delivery_time(&mut self, now: Timestamp) {
        self.delivery_time = now;
    }

    fn refresh_settings(&mut self, topology: &Topology) {
        self.state.consumers.refresh_settings(topology);
    }

    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        let now = self.delivery_time;
        self.wire.deliver(delivery, &mut Turn { shell: &mut self.state, broker: &mut (), out, now })
    }

    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        self.state.consumers.tap(&self.state.client, delivery, watchers, broker);
    }

    fn is_traced(&self, topology: &Topology) -> bool {
        self.state.client.is_traced(topology)
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.state.core.note_closed(&self.state.client);
        self.state.hang_up();
        let out = &mut Output::new();
        self.wire.close(&mut Turn { shell: &mut self.state, broker, out, now });
        self.state.client.flush_settles(broker);
    }

    fn wants_read(&self) -> bool {
        self.halt == Halt::NeedsInput && self.wire.is_ready(&self.state)
            || self.state.drain.is_some()
    }

    fn has_deferred_input(&self) -> bool {
        self.halt == Halt::Deferred && self.wire.is_ready(&self.state)
    }

    fn has_buffered_input(&self) -> bool {
        self.halt != Halt::NeedsInput
            && self.wire.has_pending_work(&self.state.inbox)
            && !self.state.core.alarm.is_blocked()
    }

    fn incomplete_input(&self) -> IncompleteInput {
        self.wire.incomplete_input(&self.state.inbox, self.halt)
    }

    fn held_input_bytes(&self) -> usize {
        self.wire.held_input_bytes()
    }

    fn handshake_bytes(&self) -> usize {
        self.wire.handshake_bytes()
    }

    fn set_input_paused(&mut self, paused: bool) {
        // The node's answer includes the connection's own pauses, which may end before the next.
        self.state.core.set_input_paused(paused && self.wants_read());
    }

    fn is_closed(&self) -> bool {
        self.wire.state() == ConnectionState::Closed && self.state.drain.is_none()
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        let ShellState { client, core, drain, .. } = &self.state;
        let own = self.wire.deadline(&self.state);
        match (self.wire.state(), drain) {
            (ConnectionState::Running, _) => Timestamp::earliest(own, core.next_deadline(client)),
            (_, Some(drain)) => Some(drain.until.min(drain.silent_at)),
            (_, None) => own,
        }
    }

    fn state(&self) -> ConnectionState {
        match self.wire.state() {
            ConnectionState::Running => self.state.core.alarm.connection_state(),
            ConnectionState::Closed if self.state.drain.is_some() => ConnectionState::Closing,
            state => state,
        }
    }

    fn end(&self) -> ConnectionEnd {
        self.state.core.end()
    }

    fn counters(&self) -> ConnectionCounters {
        self.state.client.counters()
    }

    fn stream_clients(&self) -> StreamClients {
        self.wire.stream_clients()
    }

    fn info(&self) -> ConnectionInfo {
        ConnectionInfo { state: self.state(), ..self.wire.info(&self.state) }
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        Vec::from_iter(self.wire.channel_info(&self.state))
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.wire.visit_subscribers(&mut Turn { shell: &mut self.state, broker, out, now }, visit);
        self.finish_turn(now, broker, out);
    }
}
