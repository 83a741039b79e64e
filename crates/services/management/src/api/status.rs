//! Node internals in RabbitMQ's formats: feature flags, deprecated features, the memory breakdown,
//! statistics reset, authentication attempts and form login.

use super::{ApiResult, Request, no_content, reply};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::memory::Memory;
use axum::Form;
use axum::extract::{self, FromRequest as _};
use axum::response::IntoResponse as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_api::{
    DeprecatedFeature, EtsMemory, FeatureFlag, LoginAttempts, LoginForm, NodeMemory, Session, Token,
};
use leveret_model::topology::Topology;
use leveret_model::view::ProtocolLogins;

/// The RabbitMQ 3.13 feature flags that leveret reports. They cannot be disabled.
const FEATURE_FLAGS: [&str; 22] = [
    "classic_mirrored_queue_version",
    "classic_queue_type_delivery_support",
    "detailed_queues_endpoint",
    "direct_exchange_routing_v2",
    "drop_unroutable_metric",
    "empty_basic_get_metric",
    "feature_flags_v2",
    "implicit_default_bindings",
    "listener_records_in_ets",
    "maintenance_mode_status",
    "message_containers",
    "quorum_queue",
    "quorum_queue_non_voters",
    "restart_streams",
    "stream_filtering",
    "stream_queue",
    "stream_sac_coordinator_unblock_group",
    "stream_single_active_consumer",
    "stream_update_config_command",
    "tracking_records_in_ets",
    "user_limits",
    "virtual_host_metadata",
];

pub(super) async fn feature_flags(request: Request) -> ApiResult {
    let to_api = |name: &&str| FeatureFlag {
        name: (*name).to_owned(),
        state: "enabled".to_owned(),
        stability: "required".to_owned(),
        require_level: "hard".to_owned(),
        experiment_level: "supported".to_owned(),
        provided_by: "rabbit".to_owned(),
        ..FeatureFlag::default()
    };
    request.query.reply(move |_| FEATURE_FLAGS.iter().map(to_api).collect()).await
}

pub(super) async fn enable_feature_flag(request: Request) -> ApiResult {
    let [name] = request.path();
    if FEATURE_FLAGS.contains(&&*name) {
        return no_content();
    }
    Err(ApiError::bad_request("unsupported"))
}

/// A feature that RabbitMQ deprecates, with a test for whether the topology uses it.
struct Deprecated {
    name: &'static str,
    is_used: fn(&Topology) -> bool,
}

/// The deprecated features that leveret reports. It permits all of them.
const DEPRECATED: [Deprecated; 5] = [
    Deprecated { name: "classic_queue_mirroring", is_used: mirrors },
    Deprecated { name: "global_qos", is_used: never },
    Deprecated { name: "management_metrics_collection", is_used: never },
    Deprecated { name: "queue_master_locator", is_used: locates },
    Deprecated { name: "transient_nonexcl_queues", is_used: has_transient },
];

fn never(_: &Topology) -> bool {
    false
}

fn mirrors(topology: &Topology) -> bool {
    topology
        .vhosts()
        .flat_map(|vhost| vhost.policies())
        .any(|policy| policy.definition.iter().any(|(key, _)| &**key == "ha-mode"))
}

fn locates(topology: &Topology) -> bool {
    topology
        .vhosts()
        .flat_map(|vhost| vhost.queues())
        .any(|queue| queue.arguments.contains_key("x-queue-master-locator"))
}

fn has_transient(topology: &Topology) -> bool {
    topology
        .vhosts()
        .flat_map(|vhost| vhost.queues())
        .any(|queue| !queue.durable && queue.exclusive_owner.is_none())
}

fn deprecated_to_api(feature: &Deprecated) -> DeprecatedFeature {
    DeprecatedFeature {
        name: feature.name.to_owned(),
        state: "permitted".to_owned(),
        deprecation_phase: "permitted_by_default".to_owned(),
        provided_by: "rabbit".to_owned(),
        ..DeprecatedFeature::default()
    }
}

pub(super) async fn deprecated_features(request: Request) -> ApiResult {
    request.query.reply(move |_| DEPRECATED.iter().map(deprecated_to_api).collect()).await
}

pub(super) async fn deprecated_features_used(request: Request) -> ApiResult {
    let used = |topology: &Topology| {
        DEPRECATED.iter().filter(|one| (one.is_used)(topology)).map(deprecated_to_api).collect()
    };
    request.query.reply(move |_| request.app.read(used)).await
}

pub(super) async fn memory(request: Request) -> ApiResult {
    reply(NodeMemory { memory: Memory::of(&request.app).in_bytes() })
}

pub(super) async fn memory_relative(request: Request) -> ApiResult {
    reply(NodeMemory { memory: Memory::of(&request.app).in_percent() })
}

/// Returns the memory of Erlang's ETS tables, which is always 0.
pub(super) async fn tables(request: Request) -> ApiResult {
    let [name] = request.path();
    if !request.app.has_node(&name) {
        return Err(ApiError::not_found());
    }
    reply(EtsMemory { ets_tables_memory: [("total".to_owned(), 0)].into() })
}

pub(super) async fn rebalance(request: Request) -> ApiResult {
    request.app.admin.rebalance().await?;
    no_content()
}

/// Discards the rate samples on all nodes. The counters themselves are never reset.
pub(super) async fn reset(request: Request) -> ApiResult {
    let Request { app, caller, head, .. } = &request;
    app.samples.reset();
    app.instruct_peers(caller, head).await?;
    no_content()
}

pub(super) async fn reset_node(request: Request) -> ApiResult {
    request.app.samples.reset();
    no_content()
}

pub(super) async fn start_vhost(request: Request) -> ApiResult {
    let [vhost, node] = request.path();
    request.app.check_vhost_access(&request.caller, &vhost)?;
    if !request.app.has_node(&node) {
        return Err(ApiError::bad_request(format!("Unknown node: {node}")));
    }
    // A vhost is always running, so there is nothing to start.
    no_content()
}

/// Returns the number of authentication attempts per protocol.
// rabbitmq: rabbit_mgmt_wm_auth_attempts
pub(super) async fn login_attempts(request: Request) -> ApiResult {
    let [name] = request.path();
    let Request { app, query, .. } = request;
    app.check_local_node(&name)?;
    let to_api = |counts: &ProtocolLogins| LoginAttempts {
        protocol: counts.label.clone(),
        auth_attempts: counts.succeeded + counts.failed,
        auth_attempts_failed: counts.failed,
        auth_attempts_succeeded: counts.succeeded,
    };
    query.reply(move |_| app.admin.protocol_logins().iter().map(to_api).collect()).await
}

/// Returns an empty list: attempts are not tracked by source, which is also RabbitMQ's default.
pub(super) async fn login_sources(request: Request) -> ApiResult {
    let [name] = request.path();
    request.app.check_local_node(&name)?;
    reply(Vec::<LoginAttempts>::new())
}

pub(super) async fn reset_login_attempts(request: Request) -> ApiResult {
    let [name] = request.path();
    request.app.check_local_node(&name)?;
    request.app.admin.reset_login_counts();
    no_content()
}

pub(super) async fn login(request: Request) -> ApiResult {
    let Request { app, parts, body, .. } = request;
    let extensions = parts.extensions.clone();
    let form = extract::Request::from_parts(parts, body.into_received().await?);
    let login: LoginForm = match Form::from_request(form, &()).await {
        Ok(Form(login)) => login,
        Err(rejection) => return Ok(rejection.into_response()),
    };
    let caller = Caller::log_in(&app, &extensions, &login.username, &login.password).await?;
    let token = STANDARD.encode(format!("{}:{}", login.username, login.password));
    reply(Session {
        user: super::users::identity(&caller),
        token: Token { kind: "basic".to_owned(), value: token },
    })
}

/// Does nothing: the server keeps no session, and the client discards its own token.
pub(super) async fn logout(_: Request) -> ApiResult {
    no_content()
}
