//! The waits of an open connection for a new token, and of its close for the channels.
//! The socket is not read meanwhile.

use leveret_codec::amqp::connection;
use leveret_frontend::Output;
use leveret_frontend::connection::TokenRenewal;
use leveret_frontend::contract::{Broker, Protocol};
use leveret_model::Timestamp;

use crate::connection::{Connection, Phase};

/// The method that a connection cannot complete yet.
#[derive(Debug)]
pub(crate) enum BackendWait {
    /// connection.update-secret.
    Secret(TokenRenewal),
    /// connection.close, which must not overtake a publish that waits for permission, credit or
    /// its turn, nor, until the given time, a commit or frames that are buffered behind a call.
    Close(connection::Close, Timestamp),
}

impl Connection {
    /// Completes the method at once if possible, and otherwise starts waiting.
    pub(crate) fn await_backend<B: Broker>(
        &mut self,
        wait: BackendWait,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.backend_wait = Some(Box::new(wait));
        self.poll_backend(now, broker, out);
    }

    /// Completes the waiting method if it can be completed. A connection that has begun to close
    /// abandons it.
    pub(super) fn poll_backend<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let Some(mut wait) = self.backend_wait.take() else { return };
        match (self.phase, &mut *wait) {
            (Phase::Running, BackendWait::Secret(renewal)) => {
                if let Some(result) = renewal.poll(&mut self.shared.client, broker) {
                    return self.on_secret_result(result, now, broker, out);
                }
            }
            (Phase::Running, BackendWait::Close(method, until)) => {
                let awaits_calls = self.shared.client.decisions().is_some();
                let must_wait = broker.delays_close(self.shared.client.key())
                    || self.has_buffered_input() && now < *until
                    || self.channels.iter_mut().any(|channel| channel.awaits_turn())
                    || awaits_calls && self.channels.iter_mut().any(|channel| channel.is_waiting());
                if !must_wait {
                    return self.close_by_client(method, now, broker, out);
                }
            }
            _ => return,
        }
        self.backend_wait = Some(wait);
    }

    /// Returns when connection.close stops waiting for commits and buffered frames.
    pub(super) fn close_wait_deadline(&self) -> Option<Timestamp> {
        match self.backend_wait.as_deref() {
            Some(BackendWait::Close(_, until)) if *until > self.shared.now => Some(*until),
            _ => None,
        }
    }
}
