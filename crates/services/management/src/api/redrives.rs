//! `/leveret/redrives`: jobs that delete selected messages of a queue, or move them to a given
//! queue or, for dead letters, back to their original queue.
//!
//! RabbitMQ has no equivalent; its web UI moves whole queues with a shovel.

use super::messages::saved::read_sections;
use super::workbench::filter::{Filter, check_reason};
use super::workbench::{check_not_stream, parse_ids};
use super::{ApiResult, App, Request, lookup, no_content, reply};
use crate::admin::Feature;
use crate::aggregate;
use crate::body::{Document, Fields};
use crate::budget::Workers;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_api as api;
use leveret_model::auth::Resource;
use leveret_model::browse::MessageId;
use leveret_model::error::Permission;
use leveret_model::limits::NAME_BYTES_MAX;
use leveret_model::record::sections::SectionsBuf;
use leveret_model::timeline::{Audience, Note};
use leveret_model::view::{
    JobDetails, JobScope, PutMessage, Redrive, RedriveFailure, RedriveState, RedriveView,
};
use leveret_model::{BrokerError, QueueMeta, Timestamp};
use serde_json::Value;
use std::sync::Arc;

/// Allowance per message beyond its body: the properties (at most one frame of the default size),
/// the exchange and the routing key.
const PUT_OVERHEAD_BYTES: usize = 136 * 1024;

/// The maximum number of ids in a job's request.
const IDS_MAX: usize = 1000;

/// The threads that decode imported messages.
static DECODING: Workers = Workers::new(2);

pub(super) async fn list(request: Request) -> ApiResult {
    let Request { app, caller, head, .. } = &request;
    let mut peers = app.gather(caller, head).await;
    let mut seen = Vec::new();
    for view in app.admin.jobs() {
        if is_visible(app, caller, &view).await {
            seen.push(to_api(app, &view));
        }
    }
    let mut seen = api::to_json(&seen);
    for part in peers.take_values() {
        aggregate::merge(&mut seen, part);
    }
    Ok(peers.mark_missing(reply(seen)?))
}

/// Returns whether a job runs on this node.
pub(super) fn is_local(app: &App, id: u64) -> bool {
    app.admin.jobs().iter().any(|view| view.id == id)
}

pub(super) async fn one(request: Request) -> ApiResult {
    let id = request.id()?;
    reply(to_api(&request.app, &find(&request.app, &request.caller, id).await?))
}

pub(super) async fn cancel(request: Request) -> ApiResult {
    let id = request.id()?;
    find(&request.app, &request.caller, id).await?;
    if !request.app.admin.cancel_job(id) {
        return Err(ApiError::not_found());
    }
    no_content()
}

/// Returns a job of this node that the caller may see.
async fn find(app: &App, caller: &Caller, id: u64) -> Result<RedriveView, ApiError> {
    match app.admin.jobs().into_iter().find(|view| view.id == id) {
        Some(view) if is_visible(app, caller, &view).await => Ok(view),
        _ => Err(ApiError::not_found()),
    }
}

/// Whether the caller may see and cancel a job: as its starter, as an administrator, or with read
/// permission on its queue. A job's filter and failures tell of the queue's messages. The route
/// must require the tag `policymaker`.
async fn is_visible(app: &App, caller: &Caller, view: &RedriveView) -> bool {
    let Redrive { user, vhost, queue, .. } = &view.wanted;
    let is_starter = caller.owns(&user.name) && !user.operator;
    let check = || {
        app.read(|topology| {
            caller.require_vhost_access(topology, vhost)?;
            if !is_starter && !caller.is_administrator() {
                topology.check(caller.user(), vhost, Permission::Read, Resource::Queue(queue))?;
            }
            Ok::<_, ApiError>(())
        })
    };
    caller.authorize(check).await.is_ok()
}

pub(super) async fn start(request: Request) -> ApiResult {
    let Request { app, caller, head, body, .. } = request;
    let fields = body.fields().await?;
    let (wanted, scope) = caller.authorize(|| parse_redrive(&app, &caller, &fields)).await?;
    let queue = lookup::queue(&app, &caller, &wanted.vhost, &wanted.queue)?;
    check_not_stream(&queue)?;
    if let Some(node) = lookup::remote_leader(&app, &queue) {
        return app.forward(&node, &caller, &head, fields.to_bytes()).await;
    }
    lookup::check_leader(&app, &queue)?;
    let note = job_note(&wanted, fields.text("action")?, app.admin.now());
    let is_plain = SCOPE_FIELDS.iter().all(|key| fields.get(key).is_none());
    let admin = if is_plain { &app.admin } else { app.admin_for(Feature::Workbench)? };
    let id = admin.start_job(wanted, scope)?;
    if let Some(note) = note {
        app.note(&caller, &queue, note);
    }
    let all = app.admin.jobs();
    let view = all.iter().find(|view| view.id == id).map(|view| to_api(&app, view));
    Ok((StatusCode::ACCEPTED, json::response(&view)).into_response())
}

/// Describes the start of a job for the timeline. Its filter tells of messages, and is left out.
fn job_note(job: &Redrive, action: Option<&str>, now: Timestamp) -> Option<Note> {
    let (event, what) = match (action, &job.to) {
        _ if job.dry_run => return None,
        (Some("delete"), _) => ("messages.deleted", "delete messages".into()),
        (_, Some(to)) => ("messages.moved", format!("move messages to '{to}'")),
        (_, None) => ("messages.moved", "redrive dead letters".into()),
    };
    Some(Note::new(event, Audience::Management, now, format!("started a job to {what}")))
}

const FIELDS: [&str; 9] =
    ["vhost", "queue", "to", "died_in", "reason", "older_than", "rate", "limit", "dry_run"];

/// The fields that make up a [`JobScope`].
const SCOPE_FIELDS: [&str; 4] = ["action", "filter", "ids", "counted"];

/// Fails if the body has a field that is not in `known`.
pub(super) fn check_known(fields: &Fields, known: &[&str]) -> Result<(), ApiError> {
    let Some(unknown) = fields.0.keys().find(|key| !known.contains(&key.as_str())) else {
        return Ok(());
    };
    let reason = format!("unknown field {unknown}; valid fields are {}", known.join(", "));
    Err(ApiError::bad_request(reason))
}

/// Checks that the caller may take messages out of a queue and, if `publishes`, put them into `to`
/// or into the queues that they came from. The route must require the tag `policymaker`.
pub(super) fn check_access(
    app: &App,
    caller: &Caller,
    (vhost, queue): (&str, &str),
    to: Option<&str>,
    publishes: bool,
) -> Result<(), ApiError> {
    app.read(|topology| {
        // A missing vhost is reported like a hidden one, except to administrators.
        caller.require_vhost_access(topology, vhost)?;
        caller.check_objects_visible(topology, vhost)?;
        for name in [Some(queue), to].into_iter().flatten() {
            if topology.queue(vhost, name).is_none() {
                return Err(ApiError::not_found().or_missing("queue_not_found"));
            }
        }
        let check = |permission, on| topology.check(caller.user(), vhost, permission, on);
        // Moving a message needs the same permission as publishing to the default exchange.
        let write =
            if publishes { check(Permission::Write, Resource::Exchange("")) } else { Ok(()) };
        // Both checks run, so that an external backend is asked for both in one round.
        let read = check(Permission::Read, Resource::Queue(queue));
        write.and(read)?;
        caller.check_can_connect(topology, vhost)?;
        if let Some(source) = topology.queue(vhost, queue) {
            lookup::check_not_exclusive(source)?;
        }
        to.and_then(|to| topology.queue(vhost, to)).map_or(Ok(()), |to| check_target(to))
    })
}

fn parse_redrive(
    app: &App,
    caller: &Caller,
    fields: &Fields,
) -> Result<(Redrive, JobScope), ApiError> {
    check_known(fields, &[&FIELDS[..], &SCOPE_FIELDS].concat())?;
    let vhost = fields.required_text("vhost")?;
    let queue = fields.required_text("queue")?;
    let to = fields.text("to")?;
    let scope = parse_scope(fields, app.admin.now())?;
    check_access(app, caller, (vhost, queue), to, !scope.deletes)?;
    if to == Some(queue) {
        return Err(ApiError::bad_request("the target queue must differ from the source queue"));
    }
    let older = positive(fields, "older_than")?;
    let now = app.admin.now();
    let text = |key: &str| Ok::<_, ApiError>(fields.text(key)?.map(Arc::from));
    let wanted = Redrive {
        user: Arc::clone(caller.user()),
        vhost: vhost.into(),
        queue: queue.into(),
        to: to.map(Arc::from),
        died_in: text("died_in")?,
        reason: fields.text("reason")?.map(check_reason).transpose()?.map(Arc::from),
        before: older.map(|seconds| Timestamp(now.0.saturating_sub(seconds.saturating_mul(1000)))),
        rate: positive(fields, "rate")?.map(|rate| u32::try_from(rate).unwrap_or(u32::MAX)),
        limit: positive(fields, "limit")?,
        dry_run: fields.flag("dry_run")?,
    };
    Ok((wanted, scope))
}

fn parse_scope(fields: &Fields, now: Timestamp) -> Result<JobScope, ApiError> {
    let deletes = match (fields.text("action")?, fields.get("to")) {
        (None, _) | (Some("redrive"), None) | (Some("move"), Some(_)) => false,
        (Some("delete"), None) => true,
        _ => {
            let reason = "action must be move with `to`, or redrive or delete without it";
            return Err(ApiError::bad_request(reason));
        }
    };
    let filter = fields.get("filter").map(|filter| Filter::parse(filter, now)).transpose()?;
    let ids = fields.string_list("ids")?;
    let ids = ids.map(|ids| parse_ids(ids.iter().map(|id| &**id), IDS_MAX)).transpose()?;
    let counted = positive(fields, "counted")?;
    if deletes && ids.is_none() && counted.is_none() && !fields.flag("dry_run")? {
        let reason = "a delete needs `ids`, or `counted` with the id of its completed dry run";
        return Err(ApiError::bad_request(reason));
    }
    let filter = filter.map(|filter| Arc::new(filter) as _);
    Ok(JobScope { deletes, filter, ids: ids.map(Arc::from), counted })
}

fn positive(fields: &Fields, key: &str) -> Result<Option<u64>, ApiError> {
    match fields.integer(key)? {
        None => Ok(None),
        Some(n @ 1..) => Ok(Some(n as u64)),
        Some(n) => Err(ApiError::bad_request(format!("{key} must be at least 1, got {n}"))),
    }
}

/// Fails if messages may not be put directly into the queue, because it belongs to a connection or
/// to an exchange.
fn check_target(queue: &QueueMeta) -> Result<(), ApiError> {
    if queue.is_backing_queue() {
        return Err(BrokerError::ReservedName(queue.resource()).into());
    }
    lookup::check_not_exclusive(queue)
}

fn to_api(app: &App, view: &RedriveView) -> api::Redrive {
    let details = app.admin.job_details(view.id);
    let JobDetails { scope, n_deleted, n_missing, failed_ids } = details.unwrap_or_default();
    let action = match view.wanted.to {
        Some(_) => "move",
        None if scope.deletes => "delete",
        None => "redrive",
    };
    let filter = scope.filter.and_then(|filter| serde_json::from_str::<Value>(filter.text()).ok());
    let failures = view.failures.iter().enumerate();
    let failures = failures.map(|(at, failure)| failure_to_api(failure, failed_ids.get(at)));
    let (state, error) = match &view.state {
        RedriveState::Running => ("running", None),
        RedriveState::Done => ("done", None),
        RedriveState::Cancelled => ("cancelled", None),
        RedriveState::Failed(reason) => ("failed", Some(reason)),
    };
    let wanted = &view.wanted;
    let text = |name: &Option<Arc<str>>| name.as_deref().map(str::to_owned);
    api::Redrive {
        id: view.id,
        vhost: wanted.vhost.to_string(),
        queue: wanted.queue.to_string(),
        to: text(&wanted.to),
        died_in: text(&wanted.died_in),
        reason: text(&wanted.reason),
        before: wanted.before.map(|at| at.0),
        rate: wanted.rate,
        limit: wanted.limit,
        dry_run: wanted.dry_run,
        user: wanted.user.name.to_string(),
        state: state.to_owned(),
        error: error.map(ToString::to_string),
        started: view.started.0,
        ended: view.ended.map(|at| at.0),
        total: view.total,
        looked: view.looked,
        passed: view.passed,
        moved: view.moved.values().sum(),
        moved_to: view.moved.iter().map(|(queue, n)| (queue.to_string(), *n)).collect(),
        failed: view.failed,
        failures: failures.collect(),
        action: action.to_owned(),
        filter: filter.unwrap_or_default(),
        counted: scope.counted,
        deleted: n_deleted,
        missing: n_missing,
    }
}

fn failure_to_api(failure: &RedriveFailure, id: Option<&MessageId>) -> api::RedriveFailure {
    api::RedriveFailure {
        id: id.map(MessageId::to_string),
        position: failure.position,
        message_id: failure.message_id.clone(),
        queue: failure.queue.as_deref().map(str::to_owned),
        reason: failure.reason.clone(),
    }
}

/// Appends messages to a queue with their original exchange and routing key, for migration from
/// another broker.
///
/// A request may exceed `management.max_body_size` up to the size that the largest allowed message
/// needs. The response to an empty list reports that limit.
pub(super) async fn put(request: Request) -> ApiResult {
    let [vhost, queue] = request.path();
    let Request { app, caller, body, .. } = request;
    let target = lookup::queue(&app, &caller, &vhost, &queue)
        .map_err(|error| error.or_missing("queue_not_found"))?;
    check_target(&target)?;
    let largest_message = (app.admin.message_bytes_max() + PUT_OVERHEAD_BYTES).div_ceil(3) * 4;
    let request_bytes_max = app.body_bytes_max.max(largest_message);
    // The reservation of the text stands for the messages until they are confirmed.
    let text = body.with_bytes_max(request_bytes_max).bytes().await?;
    let bytes = Bytes::clone(&text);
    let messages = DECODING.run(move || parse_messages(&bytes)).await?;
    let n = messages.len();
    let put = app.admin.put_messages(&vhost, &queue, messages).await;
    put.map_err(|refused| ApiError::bad_request(refused.text))?;
    let request_bytes_max = (n == 0).then_some(request_bytes_max as u64);
    reply(api::Imported {
        put: n as u64,
        request_bytes_max,
        reads_sections: (n == 0).then_some(true),
    })
}

fn parse_messages(text: &[u8]) -> Result<Vec<(PutMessage, SectionsBuf)>, ApiError> {
    const MESSAGES: &str = "messages";
    let document = Document::parse(text, &[MESSAGES])?;
    if !document.has(MESSAGES) {
        return Err(ApiError::bad_request("messages is not a list"));
    }
    let mut messages = Vec::new();
    document.for_each_entry(MESSAGES, |entry| message(entry).map(|one| messages.push(one)))?;
    Ok(messages)
}

fn message(entry: &Fields) -> Result<(PutMessage, SectionsBuf), ApiError> {
    let wrong = || {
        ApiError::bad_request(
            "each message needs exchange, routing_key, and base64-encoded properties and payload",
        )
    };
    let text = |key: &str| entry.get(key).and_then(Value::as_str).ok_or_else(wrong);
    let bytes = |key: &str| STANDARD.decode(text(key)?).map_err(|_| wrong());
    let exchange = text("exchange")?;
    let routing_key = text("routing_key")?;
    if exchange.len() > NAME_BYTES_MAX || routing_key.len() > NAME_BYTES_MAX {
        return Err(ApiError::bad_request(
            "exchange and routing_key must be at most 255 bytes long",
        ));
    }
    let message = PutMessage {
        exchange: exchange.into(),
        routing_key: routing_key.into(),
        properties: bytes("properties")?,
        body: bytes("payload")?,
    };
    let sections = read_sections(entry.text("sections")?, &message.properties, &message.body);
    Ok((message, sections.map_err(ApiError::bad_request)?))
}
