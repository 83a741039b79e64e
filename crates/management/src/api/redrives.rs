//! `/leveret/redrives`: moves messages out of a queue, either to a given queue or, for dead
//! letters, back to their original queue.
//!
//! RabbitMQ has no equivalent; its web UI moves whole queues with a shovel.

use super::{ApiResult, App, no_content, reply};
use crate::aggregate::{self, ApiRequest};
use crate::body::{Document, Fields, RequestBody};
use crate::budget::Workers;
use crate::caller::Caller;
use crate::error::ApiError;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_engine::auth::Resource;
use leveret_engine::error::Permission;
use leveret_engine::limits::NAME_BYTES_MAX;
use leveret_engine::view::{PutMessage, Redrive, RedriveFailure, RedriveState, RedriveView};
use leveret_engine::{BrokerError, QueueMeta, Timestamp};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// Allowance per message beyond its body: the properties (at most one frame of the default size),
/// the exchange and the routing key.
const PUT_OVERHEAD_BYTES: usize = 136 * 1024;

/// The threads that decode imported messages.
static DECODING: Workers = Workers::new(2);

pub(super) async fn list(State(app): State<App>, request: ApiRequest, caller: Caller) -> ApiResult {
    caller.require_policymaker()?;
    let mut peers = app.gather(&caller, &request).await;
    let all = app.propose.redrives();
    let mut seen: Value =
        all.iter().filter(|view| is_visible(&app, &caller, view)).map(to_json).collect();
    for part in peers.take_values() {
        aggregate::merge(&mut seen, part);
    }
    Ok(peers.mark_missing(reply(seen)?))
}

/// Forwards the request to the node that runs the redrive, unless it runs here.
async fn forward_if_remote(
    app: &App,
    id: u64,
    caller: &Caller,
    request: &ApiRequest,
) -> Option<Response> {
    if app.propose.redrives().iter().any(|view| view.id == id) {
        return None;
    }
    app.broadcast_find(caller, request).await
}

pub(super) async fn one(
    State(app): State<App>,
    Path(id): Path<u64>,
    request: ApiRequest,
    caller: Caller,
) -> ApiResult {
    caller.require_policymaker()?;
    if let Some(response) = forward_if_remote(&app, id, &caller, &request).await {
        return Ok(response);
    }
    let all = app.propose.redrives();
    let view = all.iter().find(|view| view.id == id && is_visible(&app, &caller, view));
    reply(to_json(view.ok_or_else(ApiError::not_found)?))
}

pub(super) async fn cancel(
    State(app): State<App>,
    Path(id): Path<u64>,
    request: ApiRequest,
    caller: Caller,
) -> ApiResult {
    caller.require_policymaker()?;
    if let Some(response) = forward_if_remote(&app, id, &caller, &request).await {
        return Ok(response);
    }
    let all = app.propose.redrives();
    let found = all.iter().any(|view| view.id == id && is_visible(&app, &caller, view));
    if !found || !app.propose.cancel_redrive(id) {
        return Err(ApiError::not_found());
    }
    no_content()
}

fn is_visible(app: &App, caller: &Caller, view: &RedriveView) -> bool {
    app.read(|topology| caller.require_policymaker_in(topology, &view.wanted.vhost).is_ok())
}

pub(super) async fn start(
    State(app): State<App>,
    request: ApiRequest,
    caller: Caller,
    body: RequestBody,
) -> ApiResult {
    caller.require_policymaker()?;
    let fields = body.fields().await?;
    let wanted = caller.authorize(|| parse_redrive(&app, &caller, &fields)).await?;
    let queue = super::queues::find(&app, &caller, &wanted.vhost, &wanted.queue)?;
    if let Some(node) = super::queues::remote_leader(&app, &queue) {
        return app.forward(&node, &caller, &request, fields.to_bytes()).await;
    }
    let id = app.propose.redrive(wanted).ok_or_else(|| {
        ApiError::bad_request("too many redrives are running; wait for one to finish or cancel one")
    })?;
    let all = app.propose.redrives();
    let view = all.iter().find(|view| view.id == id).map_or(Value::Null, to_json);
    Ok((StatusCode::ACCEPTED, axum::Json(view)).into_response())
}

const FIELDS: [&str; 9] =
    ["vhost", "queue", "to", "died_in", "reason", "older_than", "rate", "limit", "dry_run"];

fn parse_redrive(app: &App, caller: &Caller, fields: &Fields) -> Result<Redrive, ApiError> {
    if let Some(unknown) = fields.0.keys().find(|key| !FIELDS.contains(&key.as_str())) {
        let reason = format!("unknown field {unknown}; valid fields are {}", FIELDS.join(", "));
        return Err(ApiError::bad_request(reason));
    }
    let (vhost, queue) = (fields.required_text("vhost")?, fields.required_text("queue")?);
    let to = fields.text("to")?;
    app.read(|topology| {
        caller.require_policymaker_in(topology, vhost)?;
        caller.check_objects_visible(topology, vhost)?;
        for name in [Some(queue), to].into_iter().flatten() {
            if topology.queue(vhost, name).is_none() {
                return Err(ApiError::not_found().or_missing("queue_not_found"));
            }
        }
        // Moving a message needs the same permission as publishing to the default exchange.
        let write = topology.check(caller.user(), vhost, Permission::Write, Resource::Exchange(""));
        let read = topology.check(caller.user(), vhost, Permission::Read, Resource::Queue(queue));
        write.and(read)?;
        caller.check_can_connect(topology, vhost)?;
        if let Some(source) = topology.queue(vhost, queue) {
            super::queues::check_not_exclusive(source)?;
        }
        to.and_then(|to| topology.queue(vhost, to)).map_or(Ok(()), |to| check_target(to))
    })?;
    if to == Some(queue) {
        return Err(ApiError::bad_request("the target queue must differ from the source queue"));
    }
    let positive = |key: &str| match fields.integer(key)? {
        None => Ok(None),
        Some(n @ 1..) => Ok(Some(n as u64)),
        Some(n) => Err(ApiError::bad_request(format!("{key} must be at least 1, got {n}"))),
    };
    let older = positive("older_than")?;
    let now = app.propose.now();
    let text = |key: &str| Ok::<_, ApiError>(fields.text(key)?.map(Arc::from));
    Ok(Redrive {
        user: Arc::clone(caller.user()),
        vhost: vhost.into(),
        queue: queue.into(),
        to: to.map(Arc::from),
        died_in: text("died_in")?,
        reason: text("reason")?,
        before: older.map(|seconds| Timestamp(now.0.saturating_sub(seconds.saturating_mul(1000)))),
        rate: positive("rate")?.map(|rate| u32::try_from(rate).unwrap_or(u32::MAX)),
        limit: positive("limit")?,
        dry_run: fields.flag("dry_run")?,
    })
}

/// Fails if messages may not be put directly into the queue, because it belongs to a connection or
/// to an exchange.
fn check_target(queue: &QueueMeta) -> Result<(), ApiError> {
    if queue.is_backing_queue() {
        return Err(BrokerError::ReservedName(queue.resource()).into());
    }
    super::queues::check_not_exclusive(queue)
}

fn to_json(view: &RedriveView) -> Value {
    let (state, error) = match &view.state {
        RedriveState::Running => ("running", None),
        RedriveState::Done => ("done", None),
        RedriveState::Cancelled => ("cancelled", None),
        RedriveState::Failed(reason) => ("failed", Some(reason)),
    };
    let wanted = &view.wanted;
    let targets: Map<String, Value> =
        view.moved.iter().map(|(queue, n)| (queue.to_string(), json!(n))).collect();
    json!({
        "id": view.id,
        "vhost": &*wanted.vhost,
        "queue": &*wanted.queue,
        "to": wanted.to.as_deref(),
        "died_in": wanted.died_in.as_deref(),
        "reason": wanted.reason.as_deref(),
        "before": wanted.before.map(|at| at.0),
        "rate": wanted.rate,
        "limit": wanted.limit,
        "dry_run": wanted.dry_run,
        "user": &*wanted.user.name,
        "state": state,
        "error": error,
        "started": view.started.0,
        "ended": view.ended.map(|at| at.0),
        "total": view.total,
        "looked": view.looked,
        "passed": view.passed,
        "moved": view.moved.values().sum::<u64>(),
        "moved_to": targets,
        "failed": view.failed,
        "failures": view.failures.iter().map(failure_json).collect::<Vec<_>>(),
    })
}

fn failure_json(failure: &RedriveFailure) -> Value {
    json!({
        "position": failure.position,
        "message_id": failure.message_id,
        "queue": failure.queue.as_deref(),
        "reason": failure.reason,
    })
}

/// Appends messages to a queue with their original exchange and routing key, for migration from
/// another broker.
///
/// A request may exceed `management.max_body_size` up to the size that the largest allowed message
/// needs. The response to an empty list reports that limit.
pub(super) async fn put(
    State(app): State<App>,
    Path((vhost, queue)): Path<(String, String)>,
    caller: Caller,
    body: RequestBody,
) -> ApiResult {
    caller.require_administrator()?;
    let target = super::queues::find(&app, &caller, &vhost, &queue)
        .map_err(|error| error.or_missing("queue_not_found"))?;
    check_target(&target)?;
    let largest_message = (app.propose.message_bytes_max() + PUT_OVERHEAD_BYTES).div_ceil(3) * 4;
    let request_bytes_max = app.body_bytes_max.max(largest_message);
    // The reservation of the text stands for the messages until they are confirmed.
    let text = body.with_bytes_max(request_bytes_max).bytes().await?;
    let bytes = Bytes::clone(&text);
    let messages = DECODING.run(move || parse_messages(&bytes)).await?;
    let n = messages.len();
    let put = app.propose.put(&vhost, &queue, messages).await;
    put.map_err(|refused| ApiError::bad_request(refused.text))?;
    if n == 0 {
        return reply(json!({"put": 0, "request_bytes_max": request_bytes_max}));
    }
    reply(json!({"put": n}))
}

fn parse_messages(text: &[u8]) -> Result<Vec<PutMessage>, ApiError> {
    const MESSAGES: &str = "messages";
    let document = Document::parse(text, &[MESSAGES])?;
    if !document.has(MESSAGES) {
        return Err(ApiError::bad_request("messages is not a list"));
    }
    let mut messages = Vec::new();
    document.for_each_entry(MESSAGES, |entry| message(entry).map(|one| messages.push(one)))?;
    Ok(messages)
}

fn message(entry: &Fields) -> Result<PutMessage, ApiError> {
    let wrong = || {
        ApiError::bad_request(
            "each message needs exchange, routing_key, and base64-encoded properties and payload",
        )
    };
    let text = |key: &str| entry.get(key).and_then(Value::as_str).ok_or_else(wrong);
    let bytes = |key: &str| STANDARD.decode(text(key)?).map_err(|_| wrong());
    let (exchange, routing_key) = (text("exchange")?, text("routing_key")?);
    if exchange.len() > NAME_BYTES_MAX || routing_key.len() > NAME_BYTES_MAX {
        return Err(ApiError::bad_request(
            "exchange and routing_key must be at most 255 bytes long",
        ));
    }
    Ok(PutMessage {
        exchange: exchange.into(),
        routing_key: routing_key.into(),
        properties: bytes("properties")?,
        body: bytes("payload")?,
    })
}
