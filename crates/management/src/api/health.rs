//! Health checks. Each returns 200 on success, or 503 with a reason.

mod replicas;

use super::{ApiResult, App, reply};
use crate::aggregate::ApiRequest;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::timestamp::rfc3339;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use leveret_engine::view::{Alarm, MemberState, MemberView};
use serde_json::{Value, json};

pub(super) fn routes() -> Router<App> {
    Router::new()
        .route("/aliveness-test/{vhost}", get(alive))
        .route("/healthchecks/node", get(node))
        .route("/healthchecks/node/{name}", get(node_named))
        .route("/health/checks/alarms", get(alarms))
        .route("/health/checks/local-alarms", get(local_alarms))
        .route("/health/checks/port-listener/{port}", get(port))
        .route("/health/checks/protocol-listener/{protocol}", get(protocol))
        .route("/health/checks/certificate-expiration/{within}/{unit}", get(certificates))
        .route("/health/checks/virtual-hosts", get(always_ok))
        .route("/health/checks/node-is-quorum-critical", get(replicas::quorum_critical))
        .route("/health/checks/node-is-mirror-sync-critical", get(replicas::mirror_sync_critical))
        .route("/health/checks/metadata-store/initialized", get(always_ok))
        .route("/health/checks/metadata-store/initialized/with-data", get(always_ok))
        .route("/health/checks/reached-target-cluster-size", get(reached_target_size))
        .route(
            "/health/checks/quorum-queues-without-elected-leaders/all-vhosts",
            get(replicas::leaderless),
        )
        .route(
            "/health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}",
            get(replicas::leaderless),
        )
        .route(
            "/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}",
            get(replicas::leaderless),
        )
        .route(
            "/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}",
            get(replicas::leaderless),
        )
        .route("/health/checks/is-in-service", get(in_service))
        .route("/health/checks/ready-to-serve-clients", get(ready))
        .route("/health/checks/below-node-connection-limit", get(below_limit))
}

/// RabbitMQ's error text for an unknown time unit.
const UNKNOWN_UNIT: &str = "Time unit not recognised. Supported units: days, weeks, months, years.";

/// Milliseconds per day.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

fn ok() -> ApiResult {
    reply(json!({"status": "ok"}))
}

/// Returns a 503 response with a reason and the extra fields in `more`.
pub(super) fn failed(reason: &str, more: Value) -> ApiResult {
    let mut body = json!({"status": "failed", "reason": reason});
    if let (Some(body), Value::Object(more)) = (body.as_object_mut(), more) {
        body.extend(more);
    }
    Ok((StatusCode::SERVICE_UNAVAILABLE, axum::Json(body)).into_response())
}

async fn always_ok(_caller: Caller) -> ApiResult {
    ok()
}

/// Checks that the expected number of nodes run and are connected to this one. Needs no
/// authentication, because it is the startup probe of RabbitMQ's Kubernetes operator.
async fn reached_target_size(State(app): State<App>) -> ApiResult {
    let is_running =
        |node: &&MemberView| node.here || node.connected && node.state == MemberState::Up;
    let running = app.cluster.members().iter().filter(is_running).count().max(1);
    let target = app.cluster.target_size();
    if running >= target {
        return ok();
    }
    failed(&format!("{running} of the expected {target} nodes are running"), json!({}))
}

async fn in_service(State(app): State<App>) -> ApiResult {
    unfit_for_clients(&app).map_or_else(ok, |reason| failed(&reason, json!({})))
}

/// Returns the reason why a load balancer must not send clients to this node, if there is one.
fn unfit_for_clients(app: &App) -> Option<String> {
    app.cluster.trouble().or_else(|| {
        let is_witness = app.cluster.members().iter().any(|member| member.here && member.witness);
        is_witness.then(|| "this node is a witness, and serves no clients".to_owned())
    })
}

/// Checks that the vhost exists, the caller may use it, and this node is part of a majority.
/// Declaring a queue, publishing and getting, as RabbitMQ does, would prove nothing more.
async fn alive(State(app): State<App>, Path(vhost): Path<String>, caller: Caller) -> ApiResult {
    app.read(|topology| {
        caller.check_objects_visible(topology, &vhost)?;
        caller.check_can_connect(topology, &vhost)
    })?;
    app.cluster.isolation().map_or_else(ok, |reason| failed(&reason, json!({})))
}

async fn node(State(app): State<App>, _caller: Caller) -> ApiResult {
    // rabbitmq: the node health check fails during a partition
    let unreachable = app.cluster.partitions();
    if !unreachable.is_empty() {
        let reason =
            format!("cluster partition in effect: cannot reach {}", unreachable.join(", "));
        return failed(&reason, json!({}));
    }
    let names = alarm_names(&app);
    if names.is_empty() {
        return ok();
    }
    failed(&format!("resource alarm(s) in effect: {}", names.join(", ")), json!({}))
}

async fn node_named(State(app): State<App>, Path(name): Path<String>, caller: Caller) -> ApiResult {
    app.check_local_node(&name)?;
    node(State(app), caller).await
}

fn alarm_names(app: &App) -> Vec<&'static str> {
    app.node.alarms().into_iter().map(Alarm::resource).collect()
}

/// Returns the alarms on peers that block this node's publishers.
pub(super) fn peer_alarms(app: &App) -> Vec<Value> {
    let alarms = app.node.peer_alarms().into_iter();
    alarms.map(|it| json!({"node": &*it.node, "resource": it.alarm.resource()})).collect()
}

fn own_alarms(app: &App) -> Vec<Value> {
    let names = alarm_names(app).into_iter();
    names.map(|name| json!({"node": app.node.name(), "resource": name})).collect()
}

async fn local_alarms(State(app): State<App>, _caller: Caller) -> ApiResult {
    report_alarms(&own_alarms(&app))
}

/// Checks for alarms on all nodes. An unreachable node's alarm is listed as long as it blocks
/// publishers.
async fn alarms(State(app): State<App>, request: ApiRequest, caller: Caller) -> ApiResult {
    let mut alarms = own_alarms(&app);
    alarms.extend(peer_alarms(&app));
    // A peer with an alarm responds with 503, so every status is examined.
    for response in app.peer_responses(&caller, &request).await {
        let response: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        for alarm in response["alarms"].as_array().into_iter().flatten() {
            if !alarms.contains(alarm) {
                alarms.push(alarm.clone());
            }
        }
    }
    report_alarms(&alarms)
}

fn report_alarms(alarms: &[Value]) -> ApiResult {
    if alarms.is_empty() {
        return ok();
    }
    failed("There are alarms in effect in the cluster", json!({"alarms": alarms}))
}

/// Fails if a listener's certificate has expired or expires within the given period.
// rabbitmq: rabbit_mgmt_wm_health_check_certificate_expiration
async fn certificates(
    State(app): State<App>,
    Path((within, unit)): Path<(String, String)>,
    _caller: Caller,
) -> ApiResult {
    let days = match unit.as_str() {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        _ => return Err(ApiError::bad_request(UNKNOWN_UNIT)),
    };
    let within: u64 =
        within.parse().map_err(|_| ApiError::bad_request("Invalid expiration value."))?;
    let end = app.propose.now().plus(within.saturating_mul(days * DAY_MS));
    let all = app.node.certificates();
    let expiring: Vec<Value> = all
        .iter()
        .filter(|certificate| certificate.not_after <= end)
        .map(|certificate| {
            let not_after = rfc3339(certificate.not_after);
            json!({"node": app.node.name(), "file": &*certificate.file, "certfile_expires_on": not_after})
        })
        .collect();
    if expiring.is_empty() {
        return ok();
    }
    failed("Certificates expiring", json!({"expired": expiring}))
}

async fn port(State(app): State<App>, Path(port): Path<String>, _caller: Caller) -> ApiResult {
    let port: u16 = port.parse().map_err(|_| ApiError::bad_request("Invalid port"))?;
    let ports: Vec<u16> = app.node.listeners().iter().map(|listener| listener.port).collect();
    if ports.contains(&port) {
        return reply(json!({"status": "ok", "port": port}));
    }
    failed("No active listener", json!({"missing": port, "ports": ports}))
}

async fn protocol(
    State(app): State<App>,
    Path(protocols): Path<String>,
    _caller: Caller,
) -> ApiResult {
    let listeners = app.node.listeners();
    let wanted: Vec<&str> = protocols.split(',').map(canonical).collect();
    let is_active = |name: &&str| listeners.iter().any(|listener| *listener.protocol == **name);
    let active: Vec<&str> = listeners.iter().map(|listener| &*listener.protocol).collect();
    if wanted.iter().any(is_active) {
        return reply(json!({"status": "ok", "protocols": active}));
    }
    failed("No active listener", json!({"missing": wanted, "protocols": active}))
}

/// Maps a protocol alias to the name that RabbitMQ uses for the listener.
fn canonical(name: &str) -> &str {
    match name {
        "amqp091" | "amqp10" => "amqp",
        "amqps" | "amqp/tls" => "amqp/ssl",
        "prometheus" => "http/prometheus",
        other => other,
    }
}

/// Returns whether the node is below its connection limit.
fn is_below_connection_limit(app: &App) -> bool {
    let connections = app.registry.totals().connections;
    app.node.connection_max().is_none_or(|max| connections < max)
}

async fn below_limit(State(app): State<App>) -> ApiResult {
    if is_below_connection_limit(&app) {
        return ok();
    }
    failed("node connection limit is reached", json!({}))
}

async fn ready(State(app): State<App>) -> ApiResult {
    if let Some(reason) = unfit_for_clients(&app) {
        return failed(&reason, json!({}));
    }
    if is_below_connection_limit(&app) {
        ok()
    } else {
        failed("the node does not serve clients", json!({}))
    }
}
