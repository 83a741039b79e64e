//! A stream's groups, offsets and extent: `/stream/V/S/tracking`, `/leveret/stream-groups` and
//! `/leveret/streams`. Every change is a call to the stream's leader.

pub(super) mod clients;
pub(super) mod super_streams;

use super::{ApiResult, App, Request, connections, lookup, no_content, redrives, reply};
use crate::admin::Feature;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::list::{Key, ListQuery, Rows};
use crate::stream_groups;
use leveret_api::{
    ConnectionDetails, OffsetReset, Stream, StreamGroup, StreamGroupMember, StreamTracking,
    Truncation,
};
use leveret_model::queue::lookup::LookupError;
use leveret_model::queue::membership::Standing;
use leveret_model::queue::tracking::{
    GroupMember, Start, StreamAnswer, StreamCall, StreamError, Tracking,
};
use leveret_model::timeline::{Audience, Note};
use leveret_model::{Permission, QueueKind, QueueMeta, Timestamp};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for a stream's leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// How far the time of a truncation may be ahead of the broker's clock, in milliseconds.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The warning after a reset to offset 0.
const NO_OFFSET: &str = "No offset precedes 0, so none is stored: a client of the stream protocol \
                         starts where its own code says, which must be `first`.";

pub(super) async fn tracking(request: Request) -> ApiResult {
    let stream = find(&request)?;
    let Tracking { offsets, sequences, .. } = ask_tracking(&request.app, &stream).await?;
    let offsets = offsets.iter().filter_map(|it| Some((it.reference.to_string(), it.offset?)));
    let writers = sequences.iter().filter_map(|it| Some((it.reference.to_string(), it.sequence?)));
    reply(StreamTracking { offsets: offsets.collect(), writers: writers.collect() })
}

/// Lists the groups of the streams in one vhost or in all. Each node reports those that it leads.
pub(super) async fn groups(request: Request) -> ApiResult {
    let wanted = vhost_in_path(&request)?;
    let Request { app, caller, head, query, .. } = request;
    let peers = app.gather(&caller, &head.with_query(query.peer_query())).await;
    let rows = move |_: &ListQuery| {
        let streams = stream_groups::streams(&app, |topology, vhost| {
            wanted.as_deref().is_none_or(|wanted| wanted == vhost)
                && caller.can_list_objects(topology, vhost)
        });
        let groups = streams.iter().flat_map(|stream| stream_groups::of_led_stream(&app, stream));
        let key = |group: &StreamGroup| Key::new(&group.vhost.as_str().into(), &*group.name);
        Rows::lazy(groups, key, StreamGroup::clone)
    };
    query.reply_with(peers, rows).await
}

pub(super) async fn one(request: Request) -> ApiResult {
    let stream = find(&request)?;
    let Request { app, caller, head, .. } = &request;
    let tracking = ask_tracking(app, &stream).await?;
    let connections = match tracking.groups.is_empty() {
        true => HashMap::new(),
        false => connections::details_by_id(app, caller, head).await,
    };
    let members: HashMap<&str, _> =
        tracking.groups.iter().map(|group| (&*group.name, &group.members)).collect();
    let mut groups = stream_groups::of_tracking(&stream, &tracking);
    for group in &mut groups {
        let own = members.get(&*group.name).into_iter().copied().flatten();
        group.members = Some(own.map(|member| member_to_api(member, &connections)).collect());
    }
    let Tracking { stats, sequences, .. } = &tracking;
    reply(Stream {
        first_offset: stats.first,
        next_offset: stats.end,
        first_timestamp: stats.first_at.map(|at| at.0),
        last_timestamp: stats.last_at.map(|at| at.0),
        groups,
        writers: sequences.iter().map(|it| (it.reference.to_string(), it.sequence)).collect(),
    })
}

fn member_to_api(
    member: &GroupMember,
    connections: &HashMap<u64, ConnectionDetails>,
) -> StreamGroupMember {
    let connection = connections.get(&member.channel.connection.0);
    let state = match member.standing {
        Standing::Waiting => "waiting",
        Standing::Offered => "activating",
        Standing::Reading => "active",
        Standing::Yielding => "deactivating",
    };
    StreamGroupMember {
        consumer_tag: member.tag.to_string(),
        state: state.to_owned(),
        connected: member.is_connected,
        connection_name: connection.map(|it| it.name.clone()),
        user_provided_name: connection.and_then(|it| it.user_provided_name.clone()),
    }
}

/// Needs the read permission, with which a client could store any offset itself.
pub(super) async fn reset_offset(request: Request) -> ApiResult {
    let [_, _, name] = request.path();
    let stream = find(&request)?;
    authorize(&request.app, &request.caller, &stream, Permission::Read).await?;
    let Request { app, caller, body, .. } = request;
    let fields = body.fields().await?;
    let to = start_of(|key| fields.get(key))?;
    let is_new = !has_offset(&app, &stream, &name).await?;
    let call = StreamCall::ResetOffset { reference: name.as_str().into(), to };
    let next_offset = ask_position(&app, &stream, call).await?;
    let detail = format!("{name} continues at offset {next_offset}");
    note(&app, &caller, &stream, "stream.offset_reset", detail);
    let warning = (next_offset == 0).then(|| NO_OFFSET.to_owned());
    reply(OffsetReset { next_offset, created: is_new, warning })
}

async fn has_offset(app: &App, stream: &QueueMeta, name: &str) -> Result<bool, ApiError> {
    let answer = ask(app, stream, StreamCall::QueryOffset { reference: name.into() }).await?;
    if matches!(answer, StreamAnswer::Offset(Some(_))) {
        return Ok(true);
    }
    // Only the list tells an unknown group from one that continues at offset 0.
    let offsets = ask_tracking(app, stream).await?.offsets;
    Ok(offsets.iter().any(|known| &*known.reference == name))
}

pub(super) async fn delete_offset(request: Request) -> ApiResult {
    let [_, _, name] = request.path();
    let stream = find(&request)?;
    authorize(&request.app, &request.caller, &stream, Permission::Read).await?;
    let call = StreamCall::DeleteOffset { reference: name.as_str().into() };
    ask(&request.app, &stream, call).await?;
    note(&request.app, &request.caller, &stream, "stream.offset_deleted", name);
    no_content()
}

/// Needs the configure permission, because the publisher's duplicates are stored afterwards.
pub(super) async fn delete_writer(request: Request) -> ApiResult {
    let [_, _, name] = request.path();
    let stream = find(&request)?;
    authorize(&request.app, &request.caller, &stream, Permission::Configure).await?;
    let call = StreamCall::DeleteSequence { reference: name.as_str().into() };
    ask(&request.app, &stream, call).await?;
    note(&request.app, &request.caller, &stream, "stream.sequence_deleted", name);
    no_content()
}

/// Needs the configure permission, like a deletion: a stream's readers remove nothing.
pub(super) async fn truncate(request: Request) -> ApiResult {
    let stream = find(&request)?;
    authorize(&request.app, &request.caller, &stream, Permission::Configure).await?;
    let Request { app, caller, body, .. } = request;
    let fields = body.fields().await?;
    // A misspelt `dry_run` must not remove messages.
    redrives::check_known(&fields, &["before", "dry_run"])?;
    let before = start_of(|key| fields.get("before")?.get(key).filter(|value| !value.is_null()))?;
    let is_dry_run = fields.flag("dry_run")?;
    let Tracking { stats, offsets, .. } = ask_tracking(&app, &stream).await?;
    // Such a position resolves to the end, so a typing error would remove everything.
    let is_beyond_end = match before {
        Start::Offset(offset) => offset > stats.end,
        Start::Time(time) => time.since(app.admin.now()) > CLOCK_SKEW_MS,
        Start::First | Start::Last | Start::Next => false,
    };
    if is_beyond_end {
        let end = stats.end;
        return Err(ApiError::bad_request(format!(
            "the position is beyond the end of the stream, whose next offset is {end}"
        )));
    }
    // The call may be repeated, and must not remove later messages then.
    let mut first_offset = ask_position(&app, &stream, StreamCall::ResolveStart(before)).await?;
    if !is_dry_run {
        let call = StreamCall::Truncate { before: Start::Offset(first_offset) };
        first_offset = ask_position(&app, &stream, call).await?;
    }
    let removed = first_offset.saturating_sub(stats.first);
    if !is_dry_run {
        let detail = format!("removed the messages before offset {first_offset}: {removed}");
        note(&app, &caller, &stream, "stream.truncated", detail);
    }
    let behind = offsets.iter().filter(|it| it.next_offset().max(stats.first) < first_offset);
    let unread_by = behind.map(|it| it.reference.to_string()).collect();
    reply(Truncation { first_offset, removed, unread_by })
}

/// Parses the fields of a [`leveret_api::StreamPosition`].
fn start_of<'a>(field: impl Fn(&str) -> Option<&'a Value>) -> Result<Start, ApiError> {
    let start = match (field("position"), field("offset"), field("timestamp")) {
        (Some(position), None, None) if position == "first" => Some(Start::First),
        (Some(position), None, None) if position == "next" => Some(Start::Next),
        (None, Some(offset), None) => offset.as_u64().map(Start::Offset),
        (None, None, Some(ms)) => ms.as_u64().map(|ms| Start::Time(Timestamp(ms))),
        _ => None,
    };
    let wanted = "give exactly one of position (first or next), offset and timestamp (from 0 on)";
    start.ok_or_else(|| ApiError::bad_request(wanted))
}

/// Returns the vhost of a route that may have one, provided that the caller may see its objects.
fn vhost_in_path(request: &Request) -> Result<Option<String>, ApiError> {
    let Some(vhost) = request.param("vhost") else { return Ok(None) };
    request.app.check_vhost_access(&request.caller, vhost)?;
    Ok(Some(vhost.to_owned()))
}

/// Returns the stream that the path names.
fn find(request: &Request) -> Result<Arc<QueueMeta>, ApiError> {
    let [vhost, name] = request.path();
    let queue = lookup::queue(&request.app, &request.caller, &vhost, &name)?;
    if queue.kind != QueueKind::Stream {
        return Err(ApiError::bad_request(StreamError::NotAStream.to_string()));
    }
    Ok(queue)
}

async fn authorize(
    app: &App,
    caller: &Caller,
    stream: &QueueMeta,
    permission: Permission,
) -> Result<(), ApiError> {
    caller
        .authorize(|| {
            lookup::check_permission(app, caller, &stream.vhost, &stream.name, permission)
        })
        .await
}

async fn ask(app: &App, stream: &QueueMeta, call: StreamCall) -> Result<StreamAnswer, ApiError> {
    lookup::check_leader(app, stream)?;
    let answer = app.admin_for(Feature::Streams)?.ask_stream(stream.id, call, LEADER_TIMEOUT).await;
    answer.map_err(|error| match error {
        LookupError::QueueDeleted => ApiError::not_found(),
        LookupError::Stream(error @ StreamError::NoSuchReference) => {
            ApiError::missing(error.to_string())
        }
        LookupError::Stream(error) => ApiError::bad_request(error.to_string()),
        LookupError::Unavailable => ApiError::unavailable(
            "the stream's leader did not answer in time; a change may still take effect",
        ),
        other => ApiError::unavailable(other.to_string()),
    })
}

async fn ask_position(app: &App, stream: &QueueMeta, call: StreamCall) -> Result<u64, ApiError> {
    match ask(app, stream, call).await? {
        StreamAnswer::Position(offset) => Ok(offset),
        other => unreachable!("the call is answered with a position, not {other:?}"),
    }
}

async fn ask_tracking(app: &App, stream: &QueueMeta) -> Result<Tracking, ApiError> {
    match ask(app, stream, StreamCall::ListTracking).await? {
        StreamAnswer::Tracking(tracking) => Ok(*tracking),
        other => unreachable!("the call is answered with the tracking, not {other:?}"),
    }
}

fn note(app: &App, caller: &Caller, stream: &QueueMeta, event: &'static str, detail: String) {
    app.note(caller, stream, Note::new(event, Audience::Management, app.admin.now(), detail));
}
