//! One client connection on the node: its protocol machine, what it has pending, and what is ready for it. Hot path.
//!
//! The task that owns the socket calls [`ClientSession::receive`] with what it read, [`ClientSession::run`] when it is woken, and
//! writes [`ClientSession::output`]. Nothing here waits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use leveret_engine::{Budget, Delivery, Timestamp};
use leveret_frontend::{
    Answer, ConnectionEnd, ConnectionInfo, ConnectionState, Event, Output, Protocol, Put, Watchers,
};

use super::ClientServices;
use super::batch::Batches;
use super::broker::NodeBroker;
use crate::state::{ConnectionHandle, LocalMail, Mail, Ready, Retry, Source, Turn};

/// Encoded bytes beyond which a connection takes no more deliveries until its socket has taken some. As large as a
/// socket takes in one call on loopback; larger only adds latency and memory.
const OUTPUT_HIGH: usize = 256 * 1024;

/// What one queue may add to the output before the next ready queue has its turn.
const SHARE_BYTES: usize = 128 * 1024;

/// Records that one take may hand out: bounds the time a queue's lock is held.
const SHARE_RECORDS: u32 = 8192;

/// A client connection, without its socket.
pub struct ClientSession<P> {
    services: Arc<ClientServices>,
    connection: P,
    handle: Arc<ConnectionHandle>,
    batches: Batches,
    local: LocalMail,
    ready: VecDeque<Ready>,
    mail: Mail,
    deliveries: Vec<Delivery>,
    /// Whether the vhost's messages are copied to its firehose, at this version of routes.
    traced: (u64, bool),
    /// When this session last did something.
    now: Timestamp,
    /// Until when the client is not read, so that consumers catch up.
    throttled_until: Timestamp,
    out: Output,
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
            ready: VecDeque::new(),
            mail: Mail::default(),
            deliveries: Vec::new(),
            traced: (0, false),
            now: Timestamp(0),
            throttled_until: Timestamp(0),
            out: Output::default(),
            was_open: false,
        }
    }

    /// Takes what the socket brought; returns how many bytes were used. The rest is to be passed again, with more behind it.
    pub fn receive(&mut self, input: &[u8], now: Timestamp) -> usize {
        let used =
            self.turn(now, |connection, broker, out| connection.receive(input, now, broker, out));
        self.deliver(now);
        used
    }

    /// Takes what the rest of the node has left for this connection, and its share of every ready queue. `waker` is woken when
    /// there is more.
    pub fn run(&mut self, now: Timestamp, waker: &Waker) {
        self.now = now;
        self.handle.mailbox.drain(&mut self.mail, waker);
        if std::mem::take(&mut self.mail.resumed) {
            self.throttled_until = now;
        }
        self.ready.extend(self.mail.ready.drain(..));
        for retry in std::mem::take(&mut self.mail.retries) {
            self.retry(retry, now);
        }
        if !self.mail.events.is_empty() {
            let events = std::mem::take(&mut self.mail.events);
            self.handle_events(events, now);
        }
        if self.next_deadline().is_some_and(|at| at <= now) {
            self.turn(now, |connection, broker, out| connection.tick(now, broker, out));
        }
        self.deliver(now);
    }

    /// Puts a message into a queue, past every exchange. For what the process itself moves.
    pub fn put(&mut self, channel: u16, put: &Put<'_>, now: Timestamp) {
        self.turn(now, |connection, broker, out| connection.put(channel, put, now, broker, out));
    }

    /// Returns the protocol state machine.
    pub fn protocol(&self) -> &P {
        &self.connection
    }

    /// Returns the protocol state machine, for a protocol that takes requests as values.
    pub fn protocol_mut(&mut self) -> &mut P {
        &mut self.connection
    }

    /// What is to be written to the socket.
    pub fn output(&mut self) -> &mut Output {
        &mut self.out
    }

    /// Whether the socket should be read: not while the client is blocked, nor while it does not take what it is sent, nor
    /// while this node may not know what is agreed on, or what the others have.
    pub fn wants_read(&self, now: Timestamp) -> bool {
        now >= self.throttled_until
            && self.out.len() < OUTPUT_HIGH
            && !self.handle.unconfirmed.is_full()
            && self.connection.wants_read()
            && (self.services.state.is_current(now) || !self.is_open())
    }

    /// Whether [`ClientSession::run`] has deliveries to encode at once.
    pub fn has_work(&self) -> bool {
        !self.ready.is_empty() && self.out.len() < OUTPUT_HIGH
    }

    /// How many messages the client has acknowledged.
    pub fn acked(&self) -> u64 {
        self.connection.counters().messages.ack
    }

    /// Whether the socket is to be closed, once the output is written.
    pub fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }

    /// When [`ClientSession::run`] is to be called even if nothing happens.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let refresh = self.handle.refresh_due();
        let rest = (self.throttled_until > self.now).then_some(self.throttled_until);
        self.connection.next_deadline().into_iter().chain(refresh).chain(rest).min()
    }

    /// Whether the client has logged in and opened its vhost, and is not on its way out.
    pub fn is_open(&self) -> bool {
        matches!(
            self.connection.state(),
            ConnectionState::Running | ConnectionState::Blocking | ConnectionState::Blocked
        )
    }

    /// Who the client is, for the log.
    pub fn info(&self) -> ConnectionInfo {
        self.connection.info()
    }

    /// How the connection ended, for the log.
    pub fn end(&self) -> ConnectionEnd {
        self.connection.end()
    }

    /// The socket is gone: everything unacked goes back, everything exclusive is deleted.
    pub fn disconnect(&mut self, now: Timestamp) {
        let was_open = self.was_open;
        // What the client has sent may wait for an answer that is there by now.
        self.handle.mailbox.drain(&mut self.mail, Waker::noop());
        let events = std::mem::take(&mut self.mail.events);
        self.handle_events(events, now);
        self.turn(now, |connection, broker, _| connection.closed(now, broker));
        self.services.origin.requests().forget_requests_of(&self.handle);
        // Messages that have come meanwhile go back with the others.
        let mut events = self.handle.mailbox.close();
        events.retain(|event| matches!(event, Event::Answer { answer: Answer::Got(_), .. }));
        self.handle_events(events, now);
        let mut turn = Turn::for_connection(self.handle.id, &mut self.local, now);
        let end = self.connection.end();
        self.services.events.connection_ended(&self.handle, &end, was_open, &mut turn);
        self.services.dispatcher.finish(&mut turn);
        self.services.disconnected(&self.handle, now);
    }

    fn turn<R>(
        &mut self,
        now: Timestamp,
        work: impl FnOnce(&mut P, &mut NodeBroker<'_, '_>, &mut Output) -> R,
    ) -> R {
        let result = self.step(now, work);
        self.was_open |= self.is_open();
        while !self.local.events.is_empty() {
            let events = std::mem::take(&mut self.local.events);
            self.handle_events(events, now);
        }
        self.connection.batch_end(&mut self.out);
        self.ready.extend(self.local.ready.drain(..));
        self.handle.refresh(&mut self.connection, self.out.total(), now);
        result
    }

    fn handle_events(&mut self, events: Vec<Event>, now: Timestamp) {
        self.turn(now, |connection, broker, out| {
            for event in events {
                connection.event(event, now, broker, out);
            }
        });
    }

    fn retry(&mut self, retry: Retry, now: Timestamp) {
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
        if turn.throttle_ms > 0 {
            self.throttled_until = now.plus(turn.throttle_ms);
        }
        self.batches.end();
        result
    }

    fn deliver(&mut self, now: Timestamp) {
        if self.ready.is_empty() {
            return;
        }
        let watchers =
            Watchers { firehose: self.is_traced(), traces: self.services.stats.spans().sampler() };
        let watched = !watchers.is_none();
        let mut tapped = Vec::new();
        let mut turn = Turn::for_connection(self.handle.id, &mut self.local, now);
        // Each once: what is written now is worked on by the client while more is encoded.
        let share = if self.ready.len() == 1 { OUTPUT_HIGH } else { SHARE_BYTES };
        for _ in 0..self.ready.len() {
            let room = OUTPUT_HIGH.saturating_sub(self.out.len());
            if room == 0 {
                break;
            }
            let Some(entry) = self.ready.pop_front() else { break };
            let bytes = room.min(share);
            let budget = Budget { records: SHARE_RECORDS, bytes: bytes as u32 };
            let taken = &mut self.deliveries;
            let more = match &entry.source {
                Source::Queue(cell) => {
                    self.services.executor.with_queue(cell, &mut turn, |queue, fx| {
                        queue.take_in_order(entry.consumer, budget, now, taken, fx)
                    })
                }
                Source::Proxy(consumer) => {
                    self.services.origin.consumers().take_deliveries(consumer, budget, taken)
                }
            };
            for delivery in self.deliveries.drain(..) {
                if !self.connection.deliver(&delivery, &mut self.out) {
                    self.services.origin.settles().requeue_undelivered(
                        &entry.source,
                        &delivery,
                        &mut turn,
                    );
                } else if watched {
                    tapped.push(delivery);
                }
            }
            match entry.source {
                _ if !more => {}
                Source::Queue(_) => self.ready.push_back(entry),
                // What comes next may be for another consumer on its channel.
                Source::Proxy(_) => self.ready.push_front(entry),
            }
        }
        self.services.dispatcher.finish(&mut turn);
        if !tapped.is_empty() {
            self.step(now, |connection, broker, _| {
                tapped.iter().for_each(|delivery| connection.tap(delivery, watchers, broker));
            });
        }
        self.ready.extend(self.local.ready.drain(..));
        self.handle.refresh(&mut self.connection, self.out.total(), now);
    }

    /// Whether what is delivered is copied to the firehose. Looked up again only when something was changed.
    fn is_traced(&mut self) -> bool {
        let version = self.services.state.routing_version();
        if self.traced.0 != version {
            self.traced =
                (version, self.connection.is_traced(&self.services.state.topology().read()));
        }
        self.traced.1
    }
}
