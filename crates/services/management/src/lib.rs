//! The management HTTP API, the web UI and the Prometheus endpoint. Paths, JSON and metric names
//! are RabbitMQ's, so its tools, dashboards and client test suites work unchanged.
//!
//! This crate builds routers and opens no sockets. It reaches the broker through the one trait
//! `Admin`, which `Management` holds.
//!
//! ```text
//!  request ─▶ routes (login, tag, forwarding) ───▶ api/* ─▶ Admin                read, change
//!                                                    ├────▶ aggregate ─▶ peers   merge
//!          ◀─ list (filter, sort, page, stream) ◀────┘
//! ```
//!
//! Start reading at `Management::router`. Each file in `api/` handles one resource.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod admin;
mod aggregate;
mod api;
mod audit;
mod body;
mod budget;
mod caller;
mod counters;
mod download;
mod error;
mod explain;
mod filter;
mod hashing;
#[doc(hidden)]
pub mod history;
mod json;
mod legacy;
mod links;
mod list;
mod memory;
mod memory_budget;
mod metrics;
mod mqtt;
mod renamed;
mod samples;
#[doc(hidden)]
pub mod sign_on;
mod sort;
mod state;
mod stream_groups;
mod task;
mod timestamp;
mod web_ui;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use api::extended_message_json;
#[doc(hidden)]
pub use api::service_bus;
pub use api::{WARNING, dry_run_definitions, examine_definitions, message_json};
#[doc(hidden)]
pub use audit::redact_path;
#[doc(hidden)]
pub use budget::{fetch_bytes_max, scale_to_memory};
pub use hashing::PasswordHasher;
pub use leveret_api::{DefinitionNote, PLUGINS};
pub use leveret_model::json::redact_parameters;
pub use leveret_text::decode_text;
#[expect(deprecated, reason = "re-exports the deprecated aliases")]
pub use renamed::{Hashing, ROUND_EVERY, rehearse_definitions};
pub use renamed::{State, for_monitors_only, import_definitions, metrics_router, router};
pub use samples::{SAMPLE_INTERVAL, Samples};
#[doc(hidden)]
pub use state::{Management, UnreportedLinks};

use axum::Router;
use std::net::SocketAddr;
use std::sync::Arc;

/// The origin of a request, which the server puts into the request extensions. A request without
/// one is treated as remote.
#[derive(Clone, Copy, Debug)]
pub enum Client {
    /// A network client, which authenticates with a user name and password.
    Network(SocketAddr),
    /// A client of the Unix socket in the data directory. Only the broker's OS account can open
    /// that socket, and it can already modify the directory, so it has full access.
    Trusted,
    /// An authenticated cluster peer, with its node number. The request headers name the user that
    /// it acts for.
    Node(u64),
}

impl Client {
    /// Returns the client's IP address, or an empty string for the Unix socket and for peers.
    #[must_use]
    pub fn address(&self) -> String {
        match self {
            Self::Network(address) => address.ip().to_canonical().to_string(),
            Self::Trusted | Self::Node(_) => String::new(),
        }
    }

    /// Returns whether the client counts as local.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Network(address) => address.ip().to_canonical().is_loopback(),
            Self::Trusted | Self::Node(_) => true,
        }
    }
}

impl std::fmt::Display for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Network(address) => address.fmt(f),
            Self::Node(number) => write!(f, "node {number}"),
            Self::Trusted => f.write_str("local control socket"),
        }
    }
}

/// Makes a metrics router report each queue, channel and connection at its main path too.
pub fn with_per_object_metrics(router: Router) -> Router {
    router.layer(axum::Extension(metrics::PerObject))
}

/// Makes a router of this crate refuse passwords, so that network clients need a bearer token.
pub fn without_basic_auth(router: Router) -> Router {
    router.layer(axum::Extension(caller::TokensOnly))
}

impl Management {
    /// Builds the router for the HTTP API under `/api` and for the web UI.
    pub fn router(self) -> Router {
        api::router(Arc::new(self)).merge(web_ui::router())
    }

    /// Builds the router for the Prometheus endpoint at `path`, usually `/metrics`. As in RabbitMQ,
    /// it needs no authentication.
    pub fn metrics_router(self, path: &str) -> Router {
        metrics::router(Arc::new(self), path)
    }

    /// Makes a router require a user with the `monitoring` or `administrator` tag.
    pub fn for_monitors_only(self, router: Router) -> Router {
        router.layer(axum::middleware::from_fn_with_state(Arc::new(self), caller::admit_monitors))
    }

    /// Imports a definitions document in RabbitMQ's export format. Existing queues and exchanges
    /// are not modified.
    ///
    /// # Errors
    /// Returns a human-readable description of the problem.
    pub async fn import_definitions(&self, document: &[u8]) -> Result<(), String> {
        api::import_definitions(&Arc::new(self.clone()), document).await
    }
}
