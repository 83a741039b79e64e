//! The connection's timers: heartbeats, token expiry, and the timeouts of the handshake, close-ok
//! and delivery acknowledgements.

use leveret_codec::put_heartbeat;
use leveret_frontend::subscriber::Input;
use leveret_frontend::{Broker, ConnectionEnd, Output};
use leveret_model::Timestamp;

use crate::connection::shared::Context;
use crate::connection::{Connection, Phase};

impl Connection {
    /// Runs the timers. Required once [`next_deadline`](Self::next_deadline) is reached, and
    /// harmless at any other time.
    pub fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.shared.now = now;
        self.replay_deferred(now, broker, out);
        match self.phase {
            Phase::AwaitingClose { until, .. } if now >= until => self.phase = Phase::Closed,
            Phase::AwaitingClose { .. } | Phase::Closed | Phase::ClosingByClient => {}
            Phase::Running => {
                self.tick_heartbeat(now, out);
                self.check_ack_timeouts(now, broker, out);
                self.check_visibility_timeouts(now, broker, out);
                self.check_token(now, broker, out);
                self.expire_decisions(now);
                self.poll_backend(now, broker, out);
            }
            _ if self.handshake_deadline().is_some_and(|at| now >= at) => {
                self.set_end(ConnectionEnd::HandshakeTimeout);
                self.phase = Phase::Closed;
            }
            _ => self.tick_heartbeat(now, out),
        }
    }

    /// Returns the time at which [`tick`](Self::tick) must be called next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let heartbeat = self.heartbeat.next_deadline();
        match self.phase {
            Phase::AwaitingClose { until, .. } => Some(until),
            Phase::Closed | Phase::ClosingByClient => None,
            Phase::Running => {
                let client = &self.shared.client;
                let access = [client.token_deadline(), client.decisions_deadline()];
                [heartbeat, self.shared.consumers.next_deadline(), self.close_wait_deadline()]
                    .into_iter()
                    .chain(access)
                    .flatten()
                    .min()
            }
            _ => heartbeat.into_iter().chain(self.handshake_deadline()).min(),
        }
    }

    /// Returns the deadline of the handshake. A backend has its own timeout, so the client's
    /// time is suspended while it waits for one, and starts again after such a login.
    fn handshake_deadline(&self) -> Option<Timestamp> {
        let start = self.login.resumed_at.unwrap_or(self.connected_at);
        self.backend_wait.is_none().then(|| start.plus(self.shared.config.handshake_timeout_ms))
    }

    fn tick_heartbeat(&mut self, now: Timestamp, out: &mut Output) {
        // The peer must not time out while the server applies backpressure.
        let paused = self.input_paused || !self.wants_read() || out.has_too_many_responses();
        self.heartbeat.pause(paused, now);
        let due = self.heartbeat.tick(now, out.total(), self.shared.client.counters.bytes_received);
        if due.timed_out {
            let seconds = self.heartbeat.seconds();
            self.set_end(ConnectionEnd::HeartbeatTimeout { seconds });
            self.phase = Phase::Closed;
        } else if due.send && out.is_empty() {
            put_heartbeat(out.buf());
            self.heartbeat.note_sent(out.total());
        }
    }

    fn check_visibility_timeouts<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let is_paused = self.input_paused || !self.wants_read();
        let input = if is_paused { Input::HeldBack } else { Input::Processed };
        if !self.shared.consumers.take_visibility_timeout(now, input) {
            return;
        }
        let mut context = Context { shared: &mut self.shared, broker, out, now };
        self.channels.iter_mut().for_each(|it| it.check_visibility_timeouts(&mut context));
        self.finish_turn(now, broker, out);
    }

    // rabbitmq: consumer timeout
    fn check_ack_timeouts<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        if !self.shared.consumers.take_ack_timeout(now) {
            return;
        }
        for number in self.channels.numbers() {
            let Self { shared, channels, .. } = self;
            let Some(channel) = channels.get_mut(number) else { continue };
            if let Err(fault) =
                channel.check_ack_timeouts(&mut Context { shared, broker, out, now })
            {
                channel.clear_method();
                self.fault(number, fault, now, broker, out);
            }
        }
        self.finish_turn(now, broker, out);
    }
}
