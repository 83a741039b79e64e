//! The paths of release 0.1.0 for modules and items that have been moved or renamed, and the
//! functions that take the released [`Config`].

use crate::cluster::app::App;
use crate::config::Config;
use crate::config::data_location::rabbitmq_nodes;
use crate::monitor::alarms::Thresholds;
use crate::monitor::resources::Readings;
use crate::net::listener::accept::ConnectionSlots;
use crate::startup::signals::Signals;
use crate::startup::{Server, ServerInfo, StartError};
use crate::storage::data_dir::{DataDir, DataDirError};
use leveret_ctl::control_api::AppState;
use std::path::Path;

/// The old top-level modules, re-exported by the crate root.
pub(crate) mod modules {
    pub use crate::monitor::{alarms, logging, resources};
    pub use crate::net::{connection_task, http};
    pub use crate::storage::data_dir;

    /// Moved to `net::listener`.
    pub mod listener {
        pub use crate::net::listener::*;

        /// Moved to `net::listener::accept`.
        pub mod accept {
            pub use crate::net::listener::accept::*;

            /// Renamed to `ConnectionSlots`.
            #[deprecated(note = "renamed to `ConnectionSlots`")]
            pub type Places = ConnectionSlots;
        }
    }

    /// Renamed to `startup`.
    pub mod server {
        pub use crate::startup::*;

        /// Renamed to `ServerInfo`.
        #[deprecated(note = "renamed to `ServerInfo`")]
        pub type ServerFacts = ServerInfo;
    }

    /// Moved to `startup::signals`.
    pub mod signals {
        pub use crate::startup::signals::{SignalAction as Asked, *};
    }

    /// Moved to `net::tls`.
    pub mod tls {
        pub use crate::net::tls::{session_info as facts, *};

        /// Renamed to `TlsInfo`.
        #[deprecated(note = "renamed to `TlsInfo`")]
        pub type TlsFacts = TlsInfo;
    }
}

impl ConnectionSlots {
    /// Renamed to [`Self::wait_until_empty`].
    #[deprecated(note = "renamed to `wait_until_empty`")]
    #[doc(hidden)]
    pub async fn emptied(&self) {
        self.wait_until_empty().await;
    }
}

impl DataDir {
    /// Renamed to [`Self::lock`].
    #[deprecated(note = "renamed to `lock`")]
    #[doc(hidden)]
    pub fn take(path: &Path) -> Result<Self, DataDirError> {
        Self::lock(path)
    }
}

impl Server {
    /// Starts a broker. Must be called within a multi-threaded tokio runtime.
    ///
    /// # Errors
    /// Returns the first problem that prevents the start. Nothing is left running then.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let app = App::new(&config.node_name, AppState::Starting);
        let unread_data = rabbitmq_nodes::near(&config.data_dir);
        Box::pin(Self::start_as(config.into(), unread_data, app)).await
    }

    /// Renamed to [`Self::info`].
    #[deprecated(note = "renamed to `info`")]
    #[doc(hidden)]
    pub fn facts(&self) -> ServerInfo {
        self.info()
    }

    /// Renamed to [`Self::restart_requested`].
    #[deprecated(note = "renamed to `restart_requested`")]
    #[doc(hidden)]
    pub async fn restart_wanted(&self) {
        self.restart_requested().await;
    }
}

impl Signals {
    /// Renamed to [`Self::shutdown_requested`].
    #[deprecated(note = "renamed to `shutdown_requested`")]
    #[doc(hidden)]
    pub async fn end_requested(&mut self) -> &'static str {
        self.shutdown_requested().await
    }

    /// Renamed to [`Self::exit_requested`].
    #[deprecated(note = "renamed to `exit_requested`")]
    #[doc(hidden)]
    pub async fn end_demanded(&mut self) {
        self.exit_requested().await;
    }
}

impl Thresholds {
    /// Computes the thresholds from the configuration and the total memory in bytes.
    #[must_use]
    pub fn new(config: &Config, memory_total: Option<u64>) -> Self {
        Self::of(&config.clone().into(), memory_total)
    }

    /// Renamed to [`Self::next_check_ms`].
    #[deprecated(note = "renamed to `next_check_ms`")]
    #[doc(hidden)]
    pub fn next_look(self, readings: &Readings, interval: u64) -> u64 {
        self.next_check_ms(readings, interval)
    }
}
