//! The connection's timers: heartbeats, token expiry, and the timeouts of the handshake, close-ok
//! and delivery acknowledgements.

use leveret_codec::put_heartbeat;
use leveret_frontend::connection::Expiry;
use leveret_frontend::contract::{Broker, Protocol};
use leveret_frontend::subscriber::Input;
use leveret_frontend::{ConnectionEnd, ErrorReply, Output};
use leveret_model::Timestamp;

use crate::connection::shared::Context;
use crate::connection::{Connection, Phase};
use crate::error::ConnectionError;

impl Connection {
    pub(super) fn run_timers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.shared.now = now;
        self.replay_deferred(now, broker, out);
        let input = self.core.track_backpressure(self.wants_read(), out, now);
        match self.phase {
            Phase::AwaitingClose { until, .. } if now >= until => self.phase = Phase::Closed,
            Phase::AwaitingClose { .. } | Phase::Closed | Phase::ClosingByClient => {}
            Phase::Running => self.tick_running(input, now, broker, out),
            _ if self.handshake_deadline().is_some_and(|at| now >= at) => {
                self.core.set_end(ConnectionEnd::HandshakeTimeout);
                self.phase = Phase::Closed;
            }
            _ => match self.core.tick_idle(out, now) {
                Ok(true) => self.send_heartbeat(out),
                Ok(false) => {}
                Err(_) => self.phase = Phase::Closed,
            },
        }
    }

    pub(super) fn next_timer(&self) -> Option<Timestamp> {
        match self.phase {
            Phase::AwaitingClose { until, .. } => Some(until),
            Phase::Closed | Phase::ClosingByClient => None,
            Phase::Running => {
                let own = self.core.next_deadline(&self.shared.client);
                let own = Timestamp::earliest(own, self.close_wait_deadline());
                Timestamp::earliest(own, self.shared.consumers.next_deadline())
            }
            _ => self.core.idle.next_deadline().into_iter().chain(self.handshake_deadline()).min(),
        }
    }

    /// Returns the deadline of the handshake. A backend has its own timeout, so the client's
    /// time is suspended while it waits for one, and starts again after such a login.
    fn handshake_deadline(&self) -> Option<Timestamp> {
        let is_suspended = self.login.as_ref().is_some_and(|login| login.waits_for_backend());
        (!is_suspended).then(|| self.handshake_since.plus(self.shared.config.handshake_timeout_ms))
    }

    fn tick_running<B: Broker>(
        &mut self,
        input: Input,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let due = match self.core.tick(&mut self.shared.client, out, now) {
            Ok(due) => due,
            Err(Expiry::Idle) => return self.phase = Phase::Closed,
            Err(Expiry::Token) => {
                let error = ConnectionError::Refused(ErrorReply::credential_expired());
                return self.fail(error, (0, 0), now, broker, out);
            }
        };
        if due.heartbeat {
            self.send_heartbeat(out);
        }
        if due.clear_routes {
            self.channels.iter_mut().for_each(|channel| channel.clear_routes());
        }
        if let Some(input) = self.shared.consumers.deadline().take_if_due(input, now) {
            self.check_timeouts(input, now, broker, out);
        }
        self.poll_backend(now, broker, out);
    }

    fn send_heartbeat(&mut self, out: &mut Output) {
        if out.is_empty() {
            put_heartbeat(out.buf());
            self.core.idle.discount_heartbeat(out.total());
        }
    }

    // rabbitmq: consumer timeout
    fn check_timeouts<B: Broker>(
        &mut self,
        input: Input,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        for number in self.channels.numbers() {
            let Self { shared, channels, .. } = self;
            let Some(channel) = channels.get_mut(number) else { continue };
            let mut context = Context { shared, broker, out, now };
            if let Err(fault) = channel.check_timeouts(input, &mut context) {
                channel.clear_method();
                self.fault(number, fault, now, broker, out);
            }
        }
        self.finish_turn(now, broker, out);
    }
}
