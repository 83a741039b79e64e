//! `/vhosts`: lists, creates, deletes and protects virtual hosts.

use super::{ApiResult, App, Request, no_content, stats};
use crate::body::Fields;
use crate::caller::Caller;
use crate::counters::{Lengths, VHOST_BYTES_AT};
use crate::error::ApiError;
use crate::json;
use crate::list::{Key, ListQuery, PeerStats, Rows};
use crate::samples::Subject;
use leveret_api as api;
use leveret_model::auth::User;
use leveret_model::command::{Command, PermissionSpec, VhostSpec};
use leveret_model::topology::{Topology, Vhost};
use leveret_model::view::VhostTotals;
use leveret_model::{QueueId, QueueKind};
use std::collections::HashMap;
use std::sync::Arc;

pub(super) async fn list(request: Request) -> ApiResult {
    let Request { app, caller, head, query, .. } = request;
    let mut peers = app.gather(&caller, &head.with_query(query.unshaped_query())).await;
    let parts = std::mem::take(&mut peers.parts);
    let rows = move |query: &ListQuery| {
        let query = query.clone();
        let others = PeerStats::new(&parts);
        let vhosts = visible(&app, &caller);
        let totals = app.admin.vhost_totals();
        let to_json = move |row: &Row| with_messages(&app, row.clone(), &totals, &query);
        Rows::lazy(vhosts, |(name, ..)| Key::named(name), to_json)
            .map(move |vhost| others.merge_into(vhost, &MERGED_FIELDS))
    };
    query.reply_with(peers, rows).await
}

/// Returns the vhosts that the caller may list, with this node's statistics.
pub(super) fn list_local(
    app: &App,
    caller: &Caller,
    query: &ListQuery,
) -> impl Iterator<Item = api::Vhost> {
    let totals = app.admin.vhost_totals();
    visible(app, caller).into_iter().map(move |row| with_messages(app, row, &totals, query))
}

fn visible(app: &App, caller: &Caller) -> Vec<Row> {
    app.read(|topology| {
        let visible =
            topology.vhosts().filter(|vhost| caller.can_list_vhost(topology, vhost.name()));
        visible.map(|vhost| row(vhost, app.admin.node_name())).collect()
    })
}

pub(super) async fn one(request: Request) -> ApiResult {
    let [name] = request.path();
    let Request { app, caller, head, query, .. } = &request;
    let peers = app.gather(caller, &head.with_query(query.unshaped_query())).await;
    let row =
        app.read(|topology| topology.vhost(&name).map(|vhost| row(vhost, app.admin.node_name())));
    let row = row.ok_or_else(ApiError::not_found)?;
    let mut vhost = api::to_json(&with_messages(app, row, &app.admin.vhost_totals(), query));
    PeerStats::new(&peers.parts).merge_into(&mut vhost, &MERGED_FIELDS);
    Ok(peers.mark_missing(query.reply_one(&vhost)?))
}

/// The vhost fields that are merged across all nodes.
const MERGED_FIELDS: [&str; 12] = [
    "messages",
    "messages_details",
    "messages_ready",
    "messages_ready_details",
    "messages_unacknowledged",
    "messages_unacknowledged_details",
    "message_stats",
    "recv_oct",
    "recv_oct_details",
    "send_oct",
    "send_oct_details",
    "cluster_state",
];

/// A vhost's name, settings and queues. The queues' messages are counted after the topology lock is
/// released.
type Row = (Arc<str>, api::Vhost, Vec<QueueId>);

fn row(vhost: &Vhost, node: &str) -> Row {
    let info = vhost.info();
    let metadata = metadata(vhost);
    let value = api::Vhost {
        name: info.name.to_string(),
        description: metadata.description.clone(),
        tags: metadata.tags.clone(),
        default_queue_type: metadata.default_queue_type.clone(),
        metadata,
        tracing: info.tracing,
        protected_from_deletion: info.protected,
        cluster_state: [(node.to_owned(), "running".to_owned())].into(),
        ..api::Vhost::default()
    };
    let counted = vhost.queues().filter(|queue| !queue.is_state_stream());
    (info.name.clone(), value, counted.map(|queue| queue.id).collect())
}

pub(super) fn metadata(vhost: &Vhost) -> api::VhostMetadata {
    let info = vhost.info();
    api::VhostMetadata {
        description: info.description.to_string(),
        tags: json::strings(info.tags.iter()),
        default_queue_type: info.default_queue_type.unwrap_or_default().name().to_owned(),
        protected_from_deletion: Some(info.protected),
    }
}

fn with_messages(
    app: &App,
    (name, mut value, queues): Row,
    totals: &HashMap<Arc<str>, VhostTotals>,
    query: &ListQuery,
) -> api::Vhost {
    let mut lengths = Lengths::default();
    for metrics in queues.into_iter().filter_map(|id| app.admin.queue_metrics(id)) {
        lengths.add(&metrics.counts);
    }
    let totals = totals.get(&name).copied().unwrap_or_default();
    let subject = &Subject::Vhost(name);
    value.totals = stats::of_lengths(app, subject, lengths, query);
    (value.recv_oct, value.send_oct) = (totals.received_bytes, totals.sent_bytes);
    [value.recv_oct_details, value.send_oct_details] =
        stats::details(app, subject, VHOST_BYTES_AT, query.ranges.data);
    value.message_stats = stats::of_messages(app, subject, &totals.messages, query);
    value
}

pub(super) async fn put(request: Request) -> ApiResult {
    // A repeated request would find the vhost, and not add its defaults and its permission.
    let completed = tokio::spawn(put_in_steps(request)).await;
    completed.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}

async fn put_in_steps(request: Request) -> ApiResult {
    let [name] = request.path();
    let Request { app, caller, body, .. } = request;
    let fields = body.fields().await?;
    let mut spec = parse_spec(&name, &fields, app.admin.default_queue_type())?;
    let before = app.read(|topology| is_protected(topology, &name));
    spec.protected = before.unwrap_or(spec.protected);
    let response = app.put(&caller, Command::PutVhost(spec)).await?;
    if before.is_none()
        && let Some(access) = creator_permission(caller.user(), &name)
    {
        app.propose(&caller, access).await?;
    }
    if fields.get("tracing").is_some() {
        let on = fields.flag("tracing")?;
        app.propose(&caller, Command::SetTracing { vhost: name.into(), on }).await?;
    }
    Ok(response)
}

/// Returns the command that grants a vhost's creator full access. Returns `None` for token users,
/// whose permissions come from the token, and for the operator account.
// rabbitmq: rabbit_vhost put_vhost, seen with 3.10 and 4.3
pub(super) fn creator_permission(user: &User, vhost: &str) -> Option<Command> {
    if user.operator || user.grant.is_some() {
        return None;
    }
    let everything: Arc<str> = ".*".into();
    Some(Command::SetPermission(PermissionSpec {
        user: user.name.clone(),
        vhost: vhost.into(),
        configure: everything.clone(),
        write: everything.clone(),
        read: everything,
    }))
}

/// Returns the spec that would recreate the vhost.
fn spec(vhost: &Vhost) -> VhostSpec {
    let info = vhost.info();
    VhostSpec {
        name: info.name.clone(),
        description: info.description.clone(),
        tags: info.tags.clone(),
        default_queue_type: info.default_queue_type,
        protected: info.protected,
    }
}

/// Returns whether a vhost is protected from deletion, or `None` if it does not exist.
pub(super) fn is_protected(topology: &Topology, name: &str) -> Option<bool> {
    topology.vhost(name).map(|vhost| vhost.info().protected)
}

/// Parses a vhost from a request body. Omitted fields are cleared, even on an existing vhost; an
/// omitted queue type becomes `default`.
// rabbitmq: seen with 3.10 and 4.3
pub(super) fn parse_spec(
    name: &str,
    fields: &Fields,
    default: Option<QueueKind>,
) -> Result<VhostSpec, ApiError> {
    let default_queue_type =
        match fields.text("default_queue_type")? {
            None | Some("undefined" | "") => default,
            Some(text) => Some(QueueKind::parse(text).ok_or_else(|| {
                ApiError::bad_request(format!("{text} is not a valid queue type"))
            })?),
        };
    Ok(VhostSpec {
        name: name.into(),
        description: fields.text("description")?.unwrap_or_default().into(),
        tags: fields.string_list("tags")?.unwrap_or_default(),
        default_queue_type,
        protected: fields.flag("protected_from_deletion")?,
    })
}

pub(super) async fn delete(request: Request) -> ApiResult {
    let [name] = request.path();
    request.app.remove(&request.caller, Command::DeleteVhost { name: name.into() }).await
}

pub(super) async fn protect(request: Request) -> ApiResult {
    let [name] = request.path();
    set_protected(&request.app, &request.caller, &name, true).await
}

pub(super) async fn unprotect(request: Request) -> ApiResult {
    let [name] = request.path();
    set_protected(&request.app, &request.caller, &name, false).await
}

async fn set_protected(app: &App, caller: &Caller, name: &str, protected: bool) -> ApiResult {
    let before = app.read(|topology| topology.vhost(name).map(spec));
    let before = before.ok_or_else(|| match protected {
        false => ApiError::not_found(),
        true => ApiError::missing(format!(
            "Cannot enable deletion protection of virtual host '{name}' because it does not exist"
        )),
    })?;
    app.propose(caller, Command::PutVhost(VhostSpec { protected, ..before })).await?;
    no_content()
}
