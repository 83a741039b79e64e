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
//! A module imports only from the modules below it in this table; `cargo xtask tidy` checks that.
//!
//! | Module | Job |
//! |---|---|
//! | `api` | the routes and handlers of the HTTP API |
//! | `metrics` | the Prometheus endpoint |
//! | `sign_on` | the web UI's OAuth 2 login |
//! | `web_ui` | serves the web UI's files |
//! | `explain` | the reasons why a queue does not move |
//! | `list` | filters, sorts, pages and streams lists |
//! | `aggregate` | forwards requests to peers, and merges their responses |
//! | `audit` | logs the requests that change the broker |
//! | `caller` | authenticates and authorises a request |
//! | `memory` | the memory use by category |
//! | `mqtt` | recognises MQTT's queues and connections |
//! | `stream_groups` | the groups of a stream, and their lag |
//! | `state` | `Management`, which all handlers share |
//! | `samples` | recent samples, from which rates are computed |
//! | `history` | the timeline and the week's charts |
//! | `counters` | the order of the values in a sample |
//! | `admin` | `Admin`, the interface to the broker |
//! | `body` | reads request bodies |
//! | `download` | sends a response body in pieces |
//! | `filter` | matches names against a caller's patterns |
//! | `budget` | bounds the memory and threads of requests |
//! | `client` | the origin and the user of a request |
//! | `hashing` | hashes new passwords |
//! | `error` | the error responses |
//! | `json` | JSON conversions and responses |
//! | `links` | the names of the states of links |
//! | `legacy` | older stored forms in input |
//! | `sort` | sorts slices |
//! | `task` | runs work on blocking threads |
//! | `timestamp` | formats timestamps |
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
mod client;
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
pub use client::Client;
pub use hashing::PasswordHasher;
pub use history::SAMPLE_INTERVAL;
pub use leveret_api::{DefinitionNote, PLUGINS};
pub use leveret_model::json::redact_parameters;
pub use leveret_text::decode_text;
#[expect(deprecated, reason = "re-exports the deprecated aliases")]
pub use renamed::{Hashing, ROUND_EVERY, rehearse_definitions};
pub use renamed::{State, for_monitors_only, import_definitions, metrics_router, router};
pub use samples::Samples;
#[doc(hidden)]
pub use state::Management;

use axum::Router;
use std::sync::Arc;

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
