//! Blocks a publishing connection during a resource alarm.
// rabbitmq: connection.blocked

use std::sync::Arc;

use crate::info::ConnectionState;

/// The effect of resource alarms on one connection.
#[derive(Debug, Default)]
pub enum AlarmState {
    /// No alarm is active.
    #[default]
    Clear,
    /// An alarm is active for the given reason. The next publish blocks the connection.
    Blocking(Arc<str>),
    /// The connection is not read until the alarm clears.
    Blocked,
}

impl AlarmState {
    /// Returns whether no alarm is active.
    #[inline]
    #[must_use]
    pub fn is_clear(&self) -> bool {
        matches!(self, Self::Clear)
    }

    /// Returns whether the connection is blocked.
    #[inline]
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        matches!(self, Self::Blocked)
    }

    /// Returns the state that an open connection reports.
    #[inline]
    #[must_use]
    pub fn connection_state(&self) -> ConnectionState {
        match self {
            Self::Clear => ConnectionState::Running,
            Self::Blocking(_) => ConnectionState::Blocking,
            Self::Blocked => ConnectionState::Blocked,
        }
    }

    /// Records an alarm.
    pub fn raise(&mut self, reason: Arc<str>) {
        if !self.is_blocked() {
            *self = Self::Blocking(reason);
        }
    }

    /// Clears the alarm. Returns whether the connection was blocked.
    pub fn clear(&mut self) -> bool {
        let blocked = self.is_blocked();
        *self = Self::Clear;
        blocked
    }

    /// Records that the client is publishing. Returns the alarm's reason if this call blocks the
    /// connection.
    pub fn on_publish(&mut self) -> Option<Arc<str>> {
        let Self::Blocking(reason) = self else { return None };
        let reason = reason.clone();
        *self = Self::Blocked;
        Some(reason)
    }
}
