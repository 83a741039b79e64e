//! The HTTP API's route table and middleware. Each submodule holds the handlers of one resource.

mod bindings;
mod connections;
mod definitions;
mod delayed;
mod diagnosis;
mod exchanges;
mod health;
mod limits;
mod link_owners;
mod links;
mod maintenance;
mod messages;
mod node;
mod parameters;
mod permissions;
mod policies;
mod queue_actions;
mod queues;
mod redrives;
mod replicas;
mod stats;
mod status;
mod users;
mod vhosts;
mod workbench;

use crate::State;
use crate::audit;
use crate::body::limit_anonymous;
use crate::caller::{Caller, check_exists, read};
use crate::error::ApiError;
use axum::Router;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, LOCATION, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use leveret_engine::BrokerError;
use leveret_engine::command::{Command, Outcome, TopologyCommand};
use leveret_engine::names::DEFAULT_EXCHANGE_ALIAS;
use leveret_engine::topology::Topology;
use leveret_engine::view::MemberView;
use percent_encoding::percent_decode;
use std::sync::Arc;
use tower::util::MapRequest;

/// The shared state that handlers receive.
type App = Arc<State>;

/// The return type of handlers.
type ApiResult = Result<Response, ApiError>;

pub(crate) use definitions::import_bytes as import_definitions;
pub use definitions::{DefinitionNote, dry_run_definitions, examine_definitions};
pub use messages::message_json;
pub use messages::saved::SavedMessage;
pub use node::PLUGINS;
pub use parameters::redact_parameters;
pub use policies::WARNING;

pub(crate) fn router(state: App) -> Router {
    let api: Router = Router::new()
        .merge(broker_routes())
        .merge(object_routes())
        .merge(user_routes())
        .merge(policy_routes())
        .merge(link_routes())
        .merge(leveret_routes())
        .merge(health::routes())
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
fn strip_trailing_slash(mut request: Request) -> Request {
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
async fn options(request: Request, next: Next) -> Response {
    let is_options = request.method() == Method::OPTIONS;
    let mut response = next.run(request).await;
    if is_options && response.status() == StatusCode::METHOD_NOT_ALLOWED {
        *response.status_mut() = StatusCode::OK;
    }
    response
}

/// Redirects `/api` to the API reference page.
async fn redirect_to_reference() -> Response {
    // The location is relative, so it also works behind a path prefix.
    (StatusCode::MOVED_PERMANENTLY, [(LOCATION, "api/index.html")]).into_response()
}

/// Rejects a path with a malformed percent escape (400) or invalid UTF-8 (404).
// rabbitmq: cowboy returns 400 for a malformed escape
async fn check_path_encoding(request: Request, next: Next) -> Response {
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

fn broker_routes() -> Router<App> {
    Router::new()
        .route("/", get(redirect_to_reference))
        .route("/overview", get(node::overview))
        .route("/nodes", get(node::list))
        .route("/nodes/{name}", get(node::one))
        .route("/nodes/{name}/memory", get(status::memory))
        .route("/nodes/{name}/memory/relative", get(status::memory_relative))
        .route("/nodes/{name}/memory/ets", get(status::tables))
        .route("/nodes/{name}/memory/ets/relative", get(status::tables))
        .route("/feature-flags", get(status::feature_flags))
        .route("/feature-flags/{name}/enable", put(status::enable_feature_flag))
        .route("/deprecated-features", get(status::deprecated_features))
        .route("/deprecated-features/used", get(status::deprecated_features_used))
        .route("/reset", delete(status::reset))
        .route("/reset/{name}", delete(status::reset_node))
        .route("/rebalance/queues", post(status::rebalance))
        .route("/login", post(status::login).layer(from_fn(limit_anonymous)).delete(status::logout))
        .route("/cluster-name", get(node::cluster_name).put(node::put_cluster_name))
        .route("/config/effective", get(node::configuration))
        .route("/version", get(node::version))
        .route("/extensions", get(node::extensions))
        .route("/whoami", get(users::whoami))
        .route("/auth/hash_password/{password}", get(users::hash_password))
        .route(
            "/auth/attempts/{node}",
            get(status::login_attempts).delete(status::reset_login_attempts),
        )
        .route(
            "/auth/attempts/{node}/source",
            get(status::login_sources).delete(status::reset_login_attempts),
        )
        .route("/definitions", get(definitions::export).post(definitions::import))
        .route("/all-configuration", get(definitions::export).post(definitions::import))
        .route(
            "/definitions/{vhost}",
            get(definitions::export_vhost).post(definitions::import_vhost),
        )
        .route("/connections", get(connections::list))
        .route("/connections/{name}", get(connections::one).delete(connections::close))
        .route("/connections/{name}/channels", get(connections::channels_of))
        .route("/connections/{name}/sessions", get(connections::sessions))
        .route(
            "/connections/username/{user}",
            get(connections::of_user).delete(connections::close_of_user),
        )
        .route("/channels", get(connections::channels))
        .route("/channels/{name}", get(connections::channel))
        .route("/consumers", get(connections::consumers))
        .route("/consumers/{vhost}", get(connections::consumers_in))
}

fn object_routes() -> Router<App> {
    Router::new()
        .route("/vhosts", get(vhosts::list))
        .route("/vhosts/{vhost}", get(vhosts::one).put(vhosts::put).delete(vhosts::delete))
        .route("/vhosts/{vhost}/start/{node}", post(status::start_vhost))
        .route(
            "/vhosts/{vhost}/deletion/protection",
            post(vhosts::protect).delete(vhosts::unprotect),
        )
        .route("/vhosts/{vhost}/permissions", get(permissions::of_vhost))
        .route("/vhosts/{vhost}/topic-permissions", get(permissions::topics_of_vhost))
        .route("/vhosts/{vhost}/connections", get(connections::list_in))
        .route("/vhosts/{vhost}/channels", get(connections::channels_in))
        .route("/exchanges", get(exchanges::list))
        .route("/exchanges/{vhost}", get(exchanges::list_in))
        .route(
            "/exchanges/{vhost}/{name}",
            get(exchanges::one).put(exchanges::put).delete(exchanges::delete),
        )
        .route("/exchanges/{vhost}/{name}/publish", post(messages::publish))
        .route("/exchanges/{vhost}/{name}/bindings/source", get(bindings::from_exchange))
        .route("/exchanges/{vhost}/{name}/bindings/destination", get(bindings::to_exchange))
        .route("/queues", get(queues::list))
        .route("/queues/detailed", get(queues::list))
        .route("/queues/{vhost}", get(queues::list_in))
        .route("/queues/{vhost}/{name}", get(queues::one).put(queues::put).delete(queues::delete))
        .route("/queues/{vhost}/{name}/bindings", get(bindings::to_queue))
        .route("/queues/{vhost}/{name}/get", post(messages::get))
        .route("/queues/{vhost}/{name}/actions", post(queue_actions::act))
        .route("/queues/{vhost}/{name}/contents", delete(queues::purge))
        .route("/queues/quorum/{vhost}/{name}/status", get(diagnosis::quorum_status))
        .route("/queues/quorum/{vhost}/{name}/replicas/add", post(queue_actions::add_replica))
        .route(
            "/queues/quorum/{vhost}/{name}/replicas/delete",
            delete(queue_actions::delete_replica),
        )
        .route("/queues/quorum/replicas/on/{node}/grow", post(queue_actions::grow))
        .route("/queues/quorum/replicas/on/{node}/shrink", delete(queue_actions::shrink))
        .route("/bindings", get(bindings::list))
        .route("/bindings/{vhost}", get(bindings::list_in))
        .route(
            "/bindings/{vhost}/e/{source}/{kind}/{destination}",
            get(bindings::between).post(bindings::post),
        )
        .route(
            "/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties}",
            get(bindings::one).delete(bindings::delete),
        )
}

fn user_routes() -> Router<App> {
    Router::new()
        .route("/users", get(users::list))
        .route("/users/without-permissions", get(users::without_permissions))
        .route("/users/bulk-delete", post(users::bulk_delete))
        .route("/users/{user}", get(users::one).put(users::put).delete(users::delete))
        .route("/users/{user}/queues", get(queues::of_user))
        .route("/users/{user}/permissions", get(permissions::of_user))
        .route("/users/{user}/topic-permissions", get(permissions::topics_of_user))
        .route("/permissions", get(permissions::list))
        .route(
            "/permissions/{vhost}/{user}",
            get(permissions::one).put(permissions::put).delete(permissions::delete),
        )
        .route("/topic-permissions", get(permissions::topics))
        .route(
            "/topic-permissions/{vhost}/{user}",
            get(permissions::topics_of)
                .put(permissions::put_topic)
                .delete(permissions::delete_topics),
        )
        .route(
            "/topic-permissions/{vhost}/{user}/{exchange}",
            get(permissions::topic).delete(permissions::delete_topic),
        )
        .route("/vhost-limits", get(limits::vhosts))
        .route("/vhost-limits/{vhost}", get(limits::vhost))
        .route("/vhost-limits/{vhost}/{limit}", put(limits::put_vhost).delete(limits::clear_vhost))
        .route("/user-limits", get(limits::users))
        .route("/user-limits/{user}", get(limits::user))
        .route("/user-limits/{user}/{limit}", put(limits::put_user).delete(limits::clear_user))
}

fn policy_routes() -> Router<App> {
    Router::new()
        .route("/policies", get(policies::list))
        .route("/policies/{vhost}", get(policies::list_in))
        .route(
            "/policies/{vhost}/{name}",
            get(policies::one).put(policies::put).delete(policies::delete),
        )
        .route("/operator-policies", get(policies::operator_list))
        .route("/operator-policies/{vhost}", get(policies::operator_list_in))
        .route(
            "/operator-policies/{vhost}/{name}",
            get(policies::operator_one)
                .put(policies::operator_put)
                .delete(policies::operator_delete),
        )
        .route("/parameters", get(parameters::list))
        .route("/parameters/{component}", get(parameters::list_of))
        .route("/parameters/{component}/{vhost}", get(parameters::list_in))
        .route(
            "/parameters/{component}/{vhost}/{name}",
            get(parameters::one).put(parameters::put).delete(parameters::delete),
        )
        .route("/global-parameters", get(parameters::globals))
        .route(
            "/global-parameters/{name}",
            get(parameters::global).put(parameters::put_global).delete(parameters::delete_global),
        )
}

fn link_routes() -> Router<App> {
    use links::{federation, shovels};
    Router::new()
        .route("/shovels", get(shovels::list))
        .route("/shovels/{vhost}", get(shovels::list))
        .route("/shovels/vhost/{vhost}/{name}", get(shovels::one).delete(shovels::delete))
        .route("/shovels/vhost/{vhost}/{name}/restart", delete(shovels::restart))
        .route("/federation-links", get(federation::list))
        .route("/federation-links/{vhost}", get(federation::list))
        .route("/federation-links/state/down", get(federation::list_down))
        .route("/federation-links/{vhost}/state/down", get(federation::list_down))
        .route("/federation-links/vhost/{vhost}/{id}/{node}/restart", delete(federation::restart))
}

/// Routes that RabbitMQ does not have.
fn leveret_routes() -> Router<App> {
    Router::new()
        .route("/leveret/authenticate", post(users::authenticate))
        .route("/leveret/redrives", get(redrives::list).post(redrives::start))
        .route("/leveret/redrives/{id}", get(redrives::one).delete(redrives::cancel))
        .route("/leveret/queues/{vhost}/{name}/messages", get(messages::peek).post(redrives::put))
        .route("/leveret/queues/{vhost}/{name}/messages/{id}", get(workbench::one))
        .route("/leveret/queues/{vhost}/{name}/messages/{id}/replay", post(workbench::replay::post))
        .route("/leveret/queues/{vhost}/{name}/browse", get(workbench::browse))
        .route("/leveret/queues/{vhost}/{name}/summary", get(workbench::summary))
        .route("/leveret/queues/{vhost}/{name}/export", get(workbench::export::get))
        .route("/leveret/exchanges/{vhost}/{name}/delayed", get(delayed::list))
        .route("/leveret/exchanges/{vhost}/{name}/delayed/{id}", delete(delayed::cancel))
        .route("/leveret/maintenance", put(maintenance::drain).delete(maintenance::revive))
        .route("/leveret/queues/{vhost}/{name}/explanation", get(diagnosis::explanation))
        .route("/leveret/queues/{vhost}/{name}/leader", post(queue_actions::transfer_leadership))
        .route("/leveret/queues/{vhost}/{name}/promote", post(queue_actions::promote))
        .route(
            "/leveret/replicas/on/{node}",
            post(queue_actions::grow_with_results).delete(queue_actions::shrink_with_results),
        )
}

/// Returns a 200 response with a JSON body.
fn reply(value: serde_json::Value) -> ApiResult {
    Ok(axum::Json(value).into_response())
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

impl State {
    /// Runs `f` with read access to the topology.
    fn read<R>(&self, f: impl FnOnce(&Topology) -> R) -> R {
        read(&*self.registry, f)
    }

    /// Fails with 404 unless `name` is this node.
    fn check_local_node(&self, name: &str) -> Result<(), ApiError> {
        if name == self.node.name() { Ok(()) } else { Err(ApiError::not_found()) }
    }

    /// Returns whether `name` is this node or another member of its cluster.
    fn has_node(&self, name: &str) -> bool {
        name == self.node.name() || self.find_peer(name).is_some()
    }

    /// Returns the cluster member called `name`, unless it is this node.
    fn find_peer(&self, name: &str) -> Option<MemberView> {
        self.cluster.members().into_iter().find(|member| !member.here && *member.name == *name)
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
        self.propose.propose_command(command.into().by(caller.name())).await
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
