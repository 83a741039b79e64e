//! The states of shovels and federation links, under the names that the API and the metrics use.

use leveret_model::view::LinkState;
use serde::Deserialize;

/// A [`LinkState`] without its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    Starting,
    Running,
    Blocked,
    Failed,
    Stopped,
}

impl Phase {
    pub(crate) const ALL: [Self; 5] =
        [Self::Starting, Self::Running, Self::Blocked, Self::Failed, Self::Stopped];

    pub(crate) fn of(state: &LinkState) -> Self {
        match state {
            LinkState::Starting => Self::Starting,
            LinkState::Running => Self::Running,
            LinkState::Blocked(_) => Self::Blocked,
            LinkState::Failed(_) => Self::Failed,
            LinkState::Stopped(_) => Self::Stopped,
        }
    }

    /// Returns leveret's name of the state.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Blocked => "blocked",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
        }
    }

    /// Returns RabbitMQ's `state` of a shovel. A blocked shovel is `running`, because RabbitMQ's
    /// own Rust client fails to parse a list with any other word.
    pub(crate) fn shovel_state(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running | Self::Blocked => "running",
            Self::Failed | Self::Stopped => "terminated",
        }
    }

    /// Returns RabbitMQ's `status` of a federation link.
    pub(crate) fn federation_status(self) -> &'static str {
        if self.is_down() { "error" } else { self.shovel_state() }
    }

    /// Returns whether the link is neither connected nor connecting.
    pub(crate) fn is_down(self) -> bool {
        matches!(self, Self::Failed | Self::Stopped)
    }
}
