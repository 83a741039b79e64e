//! Health checks. Each returns 200 on success, or 503 with a reason.

pub(super) mod replicas;

use super::{ApiResult, App, Request, reply};
use crate::error::ApiError;
use crate::json;
use crate::timestamp::rfc3339;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use leveret_api::{ExpiringCertificate, HealthCheck, InServiceParameters, NodeAlarm, read};
use leveret_model::view::{Alarm, MemberState, MemberView};

/// RabbitMQ's error text for an unknown time unit.
const UNKNOWN_UNIT: &str = "Time unit not recognised. Supported units: days, weeks, months, years.";

/// Milliseconds per day.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

fn ok() -> ApiResult {
    ok_with(HealthCheck::default())
}

/// Returns a 200 response with the fields in `more`.
fn ok_with(more: HealthCheck) -> ApiResult {
    reply(HealthCheck { status: "ok".to_owned(), ..more })
}

/// Returns a 503 response with a reason.
pub(super) fn failed(reason: &str) -> ApiResult {
    failed_with(reason, HealthCheck::default())
}

/// Returns a 503 response with a reason and the fields in `more`.
fn failed_with(reason: &str, more: HealthCheck) -> ApiResult {
    let body = HealthCheck { status: "failed".to_owned(), reason: Some(reason.to_owned()), ..more };
    Ok((StatusCode::SERVICE_UNAVAILABLE, json::response(&body)).into_response())
}

pub(super) async fn always_ok(_: Request) -> ApiResult {
    ok()
}

/// Checks that the expected number of nodes run and are connected to this one. Needs no
/// authentication, because it is the startup probe of RabbitMQ's Kubernetes operator.
pub(super) async fn reached_target_size(request: Request) -> ApiResult {
    let is_running =
        |node: &&MemberView| node.here || node.connected && node.state == MemberState::Up;
    let running = request.app.admin.members().iter().filter(is_running).count().max(1);
    let target = request.app.admin.target_size();
    if running >= target {
        return ok();
    }
    failed(&format!("{running} of the expected {target} nodes are running"))
}

pub(super) async fn in_service(request: Request) -> ApiResult {
    if let Some(reason) = unfit_for_clients(&request.app) {
        return failed(&reason);
    }
    let InServiceParameters { restored } = request.parse_query()?;
    if restored.as_deref() == Some("true") && request.app.admin.awaits_first_replicas() {
        return failed("this node is still receiving its replicas");
    }
    ok()
}

/// Returns the reason why a load balancer must not send clients to this node, if there is one.
fn unfit_for_clients(app: &App) -> Option<String> {
    app.admin.trouble().or_else(|| {
        let is_witness = app.admin.members().iter().any(|member| member.here && member.witness);
        is_witness.then(|| "this node is a witness, and serves no clients".to_owned())
    })
}

/// Checks that the vhost exists, the caller may use it, and this node is part of a majority.
/// Declaring a queue, publishing and getting, as RabbitMQ does, would prove nothing more.
pub(super) async fn alive(request: Request) -> ApiResult {
    let [vhost] = request.path();
    let Request { app, caller, .. } = &request;
    app.read(|topology| {
        caller.check_objects_visible(topology, &vhost)?;
        caller.check_can_connect(topology, &vhost)
    })?;
    app.admin.isolation().map_or_else(ok, |reason| failed(&reason))
}

pub(super) async fn node(request: Request) -> ApiResult {
    // rabbitmq: the node health check fails during a partition
    let unreachable = request.app.admin.partitions();
    if !unreachable.is_empty() {
        let reason =
            format!("cluster partition in effect: cannot reach {}", unreachable.join(", "));
        return failed(&reason);
    }
    let names = alarm_names(&request.app);
    if names.is_empty() {
        return ok();
    }
    failed(&format!("resource alarm(s) in effect: {}", names.join(", ")))
}

pub(super) async fn node_named(request: Request) -> ApiResult {
    let [name] = request.path();
    request.app.check_local_node(&name)?;
    node(request).await
}

fn alarm_names(app: &App) -> Vec<&'static str> {
    app.admin.alarms().into_iter().map(Alarm::resource).collect()
}

/// Returns the alarms on peers that block this node's publishers.
pub(super) fn peer_alarms(app: &App) -> Vec<NodeAlarm> {
    let alarms = app.admin.peer_alarms().into_iter();
    alarms
        .map(|it| NodeAlarm { node: it.node.to_string(), resource: it.alarm.resource().to_owned() })
        .collect()
}

fn own_alarms(app: &App) -> Vec<NodeAlarm> {
    let names = alarm_names(app).into_iter();
    names
        .map(|name| NodeAlarm { node: app.admin.node_name().to_owned(), resource: name.to_owned() })
        .collect()
}

pub(super) async fn local_alarms(request: Request) -> ApiResult {
    report_alarms(own_alarms(&request.app))
}

/// Checks for alarms on all nodes. An unreachable node's alarm is listed as long as it blocks
/// publishers.
pub(super) async fn alarms(request: Request) -> ApiResult {
    let Request { app, caller, head, .. } = &request;
    let mut alarms = own_alarms(app);
    alarms.extend(peer_alarms(app));
    // A peer with an alarm responds with 503, so every status is examined.
    for response in app.peer_responses(caller, head).await {
        let check: HealthCheck = read(&serde_json::from_slice(&response.body).unwrap_or_default());
        for alarm in check.alarms.unwrap_or_default() {
            if !alarms.contains(&alarm) {
                alarms.push(alarm);
            }
        }
    }
    report_alarms(alarms)
}

fn report_alarms(alarms: Vec<NodeAlarm>) -> ApiResult {
    if alarms.is_empty() {
        return ok();
    }
    let more = HealthCheck { alarms: Some(alarms), ..HealthCheck::default() };
    failed_with("There are alarms in effect in the cluster", more)
}

/// Fails if a listener's certificate has expired or expires within the given period.
// rabbitmq: rabbit_mgmt_wm_health_check_certificate_expiration
pub(super) async fn certificates(request: Request) -> ApiResult {
    let [within, unit] = request.path();
    let days = match unit.as_str() {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        _ => return Err(ApiError::bad_request(UNKNOWN_UNIT)),
    };
    let within: u64 =
        within.parse().map_err(|_| ApiError::bad_request("Invalid expiration value."))?;
    let end = request.app.admin.now().plus(within.saturating_mul(days * DAY_MS));
    let all = request.app.admin.certificates();
    let expiring: Vec<_> = all
        .iter()
        .filter(|certificate| certificate.not_after <= end)
        .map(|certificate| ExpiringCertificate {
            node: request.app.admin.node_name().to_owned(),
            file: certificate.file.to_string(),
            certfile_expires_on: rfc3339(certificate.not_after),
        })
        .collect();
    if expiring.is_empty() {
        return ok();
    }
    failed_with(
        "Certificates expiring",
        HealthCheck { expired: Some(expiring), ..HealthCheck::default() },
    )
}

pub(super) async fn port(request: Request) -> ApiResult {
    let [port] = request.path();
    let port: u16 = port.parse().map_err(|_| ApiError::bad_request("Invalid port"))?;
    let ports: Vec<u16> =
        request.app.admin.listeners().iter().map(|listener| listener.port).collect();
    if ports.contains(&port) {
        return ok_with(HealthCheck { port: Some(port), ..HealthCheck::default() });
    }
    let missing = Some(port.into());
    let ports = Some(ports);
    failed_with("No active listener", HealthCheck { missing, ports, ..HealthCheck::default() })
}

pub(super) async fn protocol(request: Request) -> ApiResult {
    let [protocols] = request.path();
    let listeners = request.app.admin.listeners();
    let wanted: Vec<&str> = protocols.split(',').map(canonical).collect();
    let is_active = |name: &&str| listeners.iter().any(|listener| *listener.protocol == **name);
    let protocols = Some(json::strings(listeners.iter().map(|listener| &listener.protocol)));
    if wanted.iter().any(is_active) {
        return ok_with(HealthCheck { protocols, ..HealthCheck::default() });
    }
    let missing = Some(wanted.into());
    failed_with("No active listener", HealthCheck { missing, protocols, ..HealthCheck::default() })
}

/// Maps a protocol alias to the name that RabbitMQ uses for the listener.
fn canonical(name: &str) -> &str {
    match name {
        "amqp091" | "amqp10" => "amqp",
        "amqps" | "amqp/tls" => "amqp/ssl",
        "mqtt3.1" | "mqtt3.1.1" | "mqtt31" | "mqtt311" | "mqtt5" => "mqtt",
        "mqtts" | "mqtt/tls" | "mqtt+ssl" | "mqtt+tls" => "mqtt/ssl",
        "stomp1.0" | "stomp1.1" | "stomp1.2" | "stomp10" | "stomp11" | "stomp12" => "stomp",
        "stomps" | "stomp/tls" | "stomp+ssl" | "stomp+tls" => "stomp/ssl",
        "streams" => "stream",
        "streams/ssl" | "stream/tls" | "streams/tls" => "stream/ssl",
        "web-mqtt" | "web_mqtt" | "webmqtt" => "http/web-mqtt",
        "web-mqtt/ssl" | "web-mqtt/tls" | "web_mqtt/ssl" | "web_mqtt/tls" => "https/web-mqtt",
        "web-stomp" | "web_stomp" | "webstomp" => "http/web-stomp",
        "web-stomp/ssl" | "web-stomp/tls" | "web_stomp/ssl" | "web_stomp/tls" => "https/web-stomp",
        "prometheus" => "http/prometheus",
        other => other,
    }
}

/// Returns whether the node is below its connection limit.
fn is_below_connection_limit(app: &App) -> bool {
    let connections = app.admin.totals().connections;
    app.admin.connection_max().is_none_or(|max| connections < max)
}

pub(super) async fn below_limit(request: Request) -> ApiResult {
    if is_below_connection_limit(&request.app) {
        return ok();
    }
    failed("node connection limit is reached")
}

pub(super) async fn ready(request: Request) -> ApiResult {
    let app = request.app;
    if let Some(reason) = unfit_for_clients(&app) {
        return failed(&reason);
    }
    if is_below_connection_limit(&app) { ok() } else { failed("the node does not serve clients") }
}
