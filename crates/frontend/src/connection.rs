//! The connection core: the parts of a connection that are the same in every protocol.
//!
//! | Type | Job |
//! |---|---|
//! | [`ConnectionCore`] | alarms, backpressure, token expiry, and the reports to the node |
//! | [`FrameSkipper`] | drops incomplete frames during a close |
//! | [`IdleTimer`] | heartbeats, and the timeout of a silent client |
//! | [`Login`] | authentication, the connection limits and access to the vhost |
//! | [`Operations`] | repeats an operation once an external backend has decided its permissions |

mod idle;
mod login;
mod operations;
pub mod sasl;
mod skip;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use leveret_codec::Table;
use leveret_model::Timestamp;

use crate::alarm::AlarmState;
use crate::client::ClientState;
use crate::info::{ConnectionEnd, ConnectionInfo, ConnectionState};
use crate::output::Output;
use crate::subscriber::Input;

pub use idle::{IdleTimeouts, IdleTimer};
pub use login::{Login, LoginCredentials, LoginFailure, LoginProgress, TokenRenewal};
pub use operations::Operations;
pub use skip::FrameSkipper;

/// The state that a connection has in any protocol, besides its [`ClientState`].
#[derive(Debug)]
pub struct ConnectionCore {
    /// The effect of resource alarms on the connection.
    pub alarm: AlarmState,
    /// The heartbeats. They are off until the protocol replaces this.
    pub idle: IdleTimer,
    /// The name of the login's mechanism; empty before the client has chosen one.
    pub mechanism: &'static str,
    connected_at: Timestamp,
    /// Boxed, because an idle connection must stay small.
    end: Option<Box<ConnectionEnd>>,
    /// Whether the node has stopped reading the socket.
    is_input_paused: bool,
}

/// The reason why a timer ends a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The client has been silent for too long. The connection's end is recorded.
    Idle,
    /// The client's token has expired.
    Token,
}

/// The work that [`ConnectionCore::tick`] leaves to the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Due {
    /// A heartbeat must be sent.
    pub heartbeat: bool,
    /// A backend's cached permissions have expired, so each publisher must clear its routes.
    pub clear_routes: bool,
}

impl ConnectionCore {
    /// Creates the state of a client that has just connected.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Self {
            alarm: AlarmState::Clear,
            idle: IdleTimer::default(),
            mechanism: "",
            connected_at: now,
            end: None,
            is_input_paused: false,
        }
    }

    /// Returns when the connection was accepted.
    #[must_use]
    pub fn connected_at(&self) -> Timestamp {
        self.connected_at
    }

    /// Applies an [`Event::Alarm`](crate::Event::Alarm). Returns whether that ends a block.
    pub fn on_alarm(&mut self, reason: Option<Arc<str>>) -> bool {
        let Some(reason) = reason else { return self.alarm.clear() };
        self.alarm.raise(reason);
        false
    }

    /// Records that the client has sent something.
    #[inline]
    pub fn note_input(&mut self, now: Timestamp) {
        self.is_input_paused = false;
        self.idle.note_input(now);
    }

    /// Implements [`Protocol::set_input_paused`](crate::contract::Protocol::set_input_paused).
    pub fn set_input_paused(&mut self, is_paused: bool) {
        self.is_input_paused = is_paused;
    }

    /// Stops the idle timeout while the broker applies backpressure, and returns whether timeouts
    /// of deliveries must wait too. Call it before [`Self::tick`], and after any call that may have
    /// changed [`Protocol::wants_read`](crate::contract::Protocol::wants_read).
    #[inline]
    pub fn track_backpressure(&mut self, wants_read: bool, out: &Output, now: Timestamp) -> Input {
        let is_held_back = self.is_input_paused || !wants_read;
        self.idle.set_paused(is_held_back || out.has_too_many_responses(), now);
        if is_held_back { Input::HeldBack } else { Input::Processed }
    }

    /// Runs the timers of a connection whose client has logged in.
    ///
    /// # Errors
    /// The connection must close.
    pub fn tick(
        &mut self,
        client: &mut ClientState,
        out: &Output,
        now: Timestamp,
    ) -> Result<Due, Expiry> {
        let heartbeat = self.tick_idle(out, now)?;
        if client.token_deadline().is_some_and(|at| now >= at) {
            return Err(Expiry::Token);
        }
        Ok(Due { heartbeat, clear_routes: client.expire_decisions(now) })
    }

    /// Runs only the idle timer, and returns whether a heartbeat must be sent.
    ///
    /// # Errors
    /// The client has been silent for too long.
    pub fn tick_idle(&mut self, out: &Output, now: Timestamp) -> Result<bool, Expiry> {
        if self.idle.has_timed_out(now) {
            self.set_end(ConnectionEnd::HeartbeatTimeout { seconds: self.idle.heartbeat_s() });
            return Err(Expiry::Idle);
        }
        Ok(self.idle.take_heartbeat(out.total(), now))
    }

    /// Returns when [`Self::tick`] is due.
    #[inline]
    #[must_use]
    pub fn next_deadline(&self, client: &ClientState) -> Option<Timestamp> {
        let access = Timestamp::earliest(client.token_deadline(), client.decisions_deadline());
        Timestamp::earliest(self.idle.next_deadline(), access)
    }

    /// Records why the connection ends. The first reason stands.
    pub fn set_end(&mut self, end: ConnectionEnd) {
        self.end.get_or_insert_with(|| Box::new(end));
    }

    /// Records the loss of the transport.
    pub fn note_closed(&mut self, client: &ClientState) {
        let was_silent = client.counters.bytes_received == 0;
        let end = if was_silent { ConnectionEnd::HealthCheck } else { ConnectionEnd::SocketLost };
        self.set_end(end);
    }

    /// Implements [`Protocol::end`](crate::contract::Protocol::end).
    #[must_use]
    pub fn end(&self) -> ConnectionEnd {
        self.end.as_deref().cloned().unwrap_or_default()
    }

    /// Returns the connection's snapshot, without channels and negotiated limits.
    #[must_use]
    pub fn info(
        &self,
        client: &ClientState,
        state: ConnectionState,
        client_properties: Table,
    ) -> ConnectionInfo {
        ConnectionInfo {
            id: client.id,
            peer: client.peer.address.clone(),
            user: client.user_name.clone(),
            vhost: client.vhost.clone(),
            mechanism: self.mechanism,
            user_provided_name: Self::user_provided_name(&client_properties),
            client_properties,
            state,
            channel_max: 0,
            frame_max: 0,
            heartbeat: self.idle.heartbeat_s(),
            channels: 0,
            connected_at: self.connected_at,
            counters: client.counters(),
        }
    }

    /// Returns the name that the client has chosen for its connection.
    #[doc(hidden)]
    #[must_use]
    pub fn user_provided_name(client_properties: &Table) -> Option<String> {
        let name = client_properties.get("connection_name")?.as_bytes()?;
        Some(String::from_utf8_lossy(name).into_owned())
    }
}
