//! The waits of a connection for authentication backends, and of its close for the channels.
//! The socket is not read meanwhile.

use leveret_codec::amqp::connection;
use leveret_frontend::{Broker, Deferred, Mechanism, Output};
use leveret_model::Timestamp;
use leveret_model::auth::LoginResult;

use crate::connection::{Connection, Phase};

/// The method that a connection cannot complete yet.
#[derive(Debug)]
pub(crate) enum BackendWait {
    /// connection.start-ok, with the user name that the client claims.
    Login { user: String, mechanism: Mechanism, result: Deferred<LoginResult> },
    /// connection.open.
    Vhost(Deferred<()>),
    /// connection.update-secret.
    Secret(Deferred<LoginResult>),
    /// connection.close, which must not overtake a publish that waits for its permission, nor,
    /// until the given time, frames that are buffered behind a call.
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
            (Phase::Starting, BackendWait::Login { user, mechanism, result }) => {
                if let Some(result) = result.poll() {
                    return self.on_login_result(result, user, *mechanism, now, out);
                }
                self.login.has_waited = true;
            }
            (Phase::Admitting, BackendWait::Vhost(inquiry)) => {
                if inquiry.poll().is_some() {
                    return self.check_vhost_access(now, broker, out);
                }
            }
            (Phase::Running, BackendWait::Secret(result)) => {
                if let Some(result) = result.poll() {
                    return self.on_secret_result(result, now, broker, out);
                }
            }
            (Phase::Running, BackendWait::Close(method, until)) => {
                let has_backend = self.shared.client.decisions().is_some();
                let must_wait = self.shared.buffered_bytes > 0 && now < *until
                    || has_backend && self.channels.iter_mut().any(|channel| channel.is_waiting());
                if !must_wait {
                    return self.close_by_client(method, now, broker, out);
                }
            }
            _ => return,
        }
        self.backend_wait = Some(wait);
    }

    /// Returns when connection.close stops waiting for buffered frames.
    pub(super) fn close_wait_deadline(&self) -> Option<Timestamp> {
        match self.backend_wait.as_deref() {
            Some(BackendWait::Close(_, until)) if *until > self.shared.now => Some(*until),
            _ => None,
        }
    }

    /// Discards the backend's cached decisions once they are due, with the routes based on them.
    pub(super) fn expire_decisions(&mut self, now: Timestamp) {
        if self.shared.client.expire_decisions(now) {
            self.channels.iter_mut().for_each(|channel| channel.clear_routes());
        }
    }
}
