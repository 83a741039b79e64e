//! The HTTP API's middleware. `routes` has the route table and the dispatcher, `request` the
//! argument of handlers, and each other submodule the handlers of one resource.

mod bindings;
mod connection_names;
mod connections;
mod definitions;
mod delayed;
mod diagnosis;
mod exchanges;
mod health;
mod holders;
mod limits;
mod link_owners;
mod links;
mod lookup;
mod maintenance;
pub(crate) mod memory_budget;
mod messages;
mod missing;
mod mqtt;
mod node;
mod parameters;
mod pauses;
mod permissions;
mod permitted;
mod policies;
mod queue_actions;
mod queue_changes;
mod queues;
mod redrives;
mod replicas;
mod request;
pub(crate) mod routes;
pub mod service_bus;
mod sessions;
mod stats;
mod status;
mod streams;
mod stuck;
mod timeline;
mod traffic;
mod users;
mod vhosts;
mod workbench;

use crate::audit;
use crate::caller::{Caller, check_exists};
use crate::error::ApiError;
use crate::json;
use crate::state::Management;
use axum::Router;
use axum::extract;
use axum::http::header::{CACHE_CONTROL, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn, map_response};
use axum::response::{IntoResponse, Response};
use leveret_model::command::{Command, Outcome, TopologyCommand};
use leveret_model::names::DEFAULT_EXCHANGE_ALIAS;
use leveret_model::timeline::Note;
use leveret_model::topology::Topology;
use leveret_model::view::MemberView;
use leveret_model::{BrokerError, QueueMeta};
use percent_encoding::percent_decode;
use request::Request;
use serde::Serialize;
use std::sync::Arc;
use tower::util::MapRequest;

/// The shared state that handlers receive.
type App = Arc<Management>;

/// The return type of handlers.
type ApiResult = Result<Response, ApiError>;

pub(crate) use definitions::import_bytes as import_definitions;
pub use definitions::{dry_run_definitions, examine_definitions};
pub use messages::{extended_message_json, message_json};
pub use policies::WARNING;

pub(crate) fn router(state: App) -> Router {
    let api: Router = routes::router()
        .method_not_allowed_fallback(async || ApiError::method_not_allowed())
        .fallback(async || ApiError::not_found())
        .layer(from_fn(options))
        .layer(from_fn(check_path_encoding))
        .with_state(state);
    // The trailing slash must be removed before routing.
    let api = MapRequest::new(api, strip_trailing_slash);
    // These layers wrap the nested router, so they see the full path including `/api`.
    Router::new()
        .nest_service("/api", api)
        .layer(from_fn(audit::log))
        .layer(map_response(add_security_headers))
}

/// Adds headers that forbid MIME sniffing and caching of API responses.
async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, no-store"));
    response
}

/// Strips a trailing slash from the path. Flower, for example, requests `/api/queues/`.
// rabbitmq: cowboy treats both as the same path
fn strip_trailing_slash(mut request: extract::Request) -> extract::Request {
    let uri = request.uri();
    let Some(path) = uri.path().strip_suffix('/').filter(|path| !path.is_empty()) else {
        return request;
    };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    if let Ok(shorter) = format!("{path}{query}").parse() {
        *request.uri_mut() = shorter;
    }
    request
}

/// Turns the 405 response to an OPTIONS request into a 200, keeping its `Allow` header.
async fn options(request: extract::Request, next: Next) -> Response {
    let is_options = request.method() == Method::OPTIONS;
    let mut response = next.run(request).await;
    if is_options && response.status() == StatusCode::METHOD_NOT_ALLOWED {
        *response.status_mut() = StatusCode::OK;
    }
    response
}

/// Rejects a path with a malformed percent escape (400) or invalid UTF-8 (404).
// rabbitmq: cowboy returns 400 for a malformed escape
async fn check_path_encoding(request: extract::Request, next: Next) -> Response {
    let path = request.uri().path().as_bytes();
    let is_hex = |at: usize| path.get(at).is_some_and(u8::is_ascii_hexdigit);
    let mut escapes = path.iter().enumerate().filter(|(_, byte)| **byte == b'%');
    if escapes.any(|(at, _)| !is_hex(at + 1) || !is_hex(at + 2)) {
        return StatusCode::BAD_REQUEST.into_response();
    }
    if percent_decode(path).decode_utf8().is_err() {
        return ApiError::not_found().into_response();
    }
    next.run(request).await
}

/// Returns a 200 response with a JSON body.
fn reply(value: impl Serialize) -> ApiResult {
    Ok(json::response(&value))
}

/// Returns 201 if the object was created, or 204 if it already existed.
fn put_reply(created: bool) -> ApiResult {
    let status = if created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    Ok(status.into_response())
}

/// Returns 201 or 204 according to the outcome of a command.
fn outcome_reply(outcome: &Outcome) -> ApiResult {
    put_reply(match outcome {
        Outcome::Put { created }
        | Outcome::ExchangeDeclared { created }
        | Outcome::QueueDeclared { created, .. }
        | Outcome::Bound { created } => *created,
        Outcome::Done | Outcome::Deleted { .. } | Outcome::Unbound { .. } => false,
    })
}

fn no_content() -> ApiResult {
    Ok(StatusCode::NO_CONTENT.into_response())
}

impl Management {
    /// Fails with 404 unless `name` is this node.
    fn check_local_node(&self, name: &str) -> Result<(), ApiError> {
        if name == self.admin.node_name() { Ok(()) } else { Err(ApiError::not_found()) }
    }

    /// Returns whether `name` is this node or another member of its cluster.
    fn has_node(&self, name: &str) -> bool {
        name == self.admin.node_name() || self.find_peer(name).is_some()
    }

    /// Returns the cluster member called `name`, unless it is this node.
    fn find_peer(&self, name: &str) -> Option<MemberView> {
        self.admin.members().into_iter().find(|member| !member.here && *member.name == *name)
    }

    /// Checks that the caller may see the vhost's objects, then runs `f` with the topology.
    fn read_vhost<R>(
        &self,
        caller: &Caller,
        vhost: &str,
        f: impl FnOnce(&Topology) -> R,
    ) -> Result<R, ApiError> {
        self.read(|topology| caller.check_objects_visible(topology, vhost).map(|()| f(topology)))
    }

    /// Fails with 404 if the vhost does not exist or the caller may not see its objects.
    fn check_vhost_access(&self, caller: &Caller, vhost: &str) -> Result<(), ApiError> {
        self.read(|topology| caller.check_objects_visible(topology, vhost))
    }

    /// Fails with 404 if the vhost does not exist. Does not check permissions.
    fn check_vhost_exists(&self, vhost: &str) -> Result<(), ApiError> {
        self.read(|topology| check_exists(topology, vhost))
    }

    /// Proposes a command and attributes it to the caller in events.
    async fn propose(
        &self,
        caller: &Caller,
        command: impl Into<TopologyCommand>,
    ) -> Result<Outcome, BrokerError> {
        self.admin.propose(command.into().by(caller.name())).await
    }

    /// Puts the caller's action on a queue on the timeline.
    fn note(&self, caller: &Caller, queue: &QueueMeta, note: Note) {
        let note = note.about(Some(&queue.vhost), &queue.name).by(Some(caller.name()));
        self.admin.timeline().note(note.on(self.admin.node_name()));
    }

    /// Proposes a command that creates or updates an object, and returns 201 or 204.
    async fn put(&self, caller: &Caller, command: impl Into<TopologyCommand>) -> ApiResult {
        outcome_reply(&self.propose(caller, command).await?)
    }

    /// Proposes a command that deletes an object, and returns 204, or 404 if it did not exist.
    async fn remove(&self, caller: &Caller, command: Command) -> ApiResult {
        match self.propose(caller, command).await? {
            Outcome::Deleted { existed: false } | Outcome::Unbound { existed: false } => {
                Err(ApiError::not_found())
            }
            _ => no_content(),
        }
    }
}

/// Converts a path segment to an exchange name; `amq.default` is the default exchange.
fn exchange_name(segment: &str) -> &str {
    if segment == DEFAULT_EXCHANGE_ALIAS { "" } else { segment }
}
