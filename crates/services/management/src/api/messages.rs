//! Gets (`/queues/V/Q/get`), peeks at (`/leveret/queues/V/Q/messages`) and publishes
//! (`/exchanges/V/X/publish`) messages over HTTP.

use self::list::MessageList;
use super::{ApiResult, App, Request, exchange_name, lookup, reply};
use crate::body::Fields;
use crate::budget::{MemoryBudget, Reservation, fetch_bytes_max};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::list::{JsonStream, LISTING, Pieces};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_api::{Message, PeekParameters, Published};
use leveret_model::QueueMeta;
use leveret_model::auth::Resource;
use leveret_model::error::Permission;
use leveret_model::limits::NAME_BYTES_MAX;
use leveret_model::record::sections::Sections;
use leveret_model::view::payload::{COPIED_BYTES_MAX, StreamedMessage};
use leveret_model::view::{
    AdminAckMode, AdminError, AdminGet, AdminMessage, AdminPeek, AdminPublish, AdminPublishOutcome,
};
use serde_json::Value;
use std::sync::Arc;

pub(super) mod amqp10;
pub(super) mod compressed;
pub(super) mod list;

pub(super) use leveret_amqp10_records::saved;
pub(super) use leveret_model::json::{decode_payload, properties};

/// The AMQP reply code (INTERNAL_ERROR) that the backend reports on a timeout.
const TIMED_OUT: u16 = 541;

/// The AMQP reply code for `basic.get` on a stream.
const NOT_IMPLEMENTED: u16 = 540;

/// Maximum number of messages that one peek returns.
const PEEK_COUNT_MAX: u32 = 10_000;

/// The memory for the messages of all gets and peeks, until they are written. A large payload
/// counts in the node's budget, and here only for its pieces.
pub(super) static FETCHED: MemoryBudget = MemoryBudget::mib(512);

/// How payloads are encoded in responses.
#[derive(Clone, Copy)]
pub(super) enum Encoding {
    /// As a string if the payload is valid UTF-8, otherwise as base64.
    Auto,
    Base64,
}

pub(super) async fn get(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    check_vhost(&app, &caller, &vhost)?;
    let queue = lookup::queue(&app, &caller, &vhost, &name)
        .map_err(|error| error.or_missing("queue_not_found"))?;
    app.read(|topology| caller.check_can_connect(topology, &vhost))?;
    let source = Resource::Queue(&name);
    check_permission(&app, &caller, &vhost, Permission::Read, source).await.map_err(get_error)?;
    let fields = body.fields().await?;
    fields.require(&["ackmode", "count", "encoding"])?;
    let settle = settle(fields.required_text("ackmode")?)?;
    // rabbitmq: a negative count never counts down to zero, so the whole queue is fetched
    let count = required_integer(&fields, "count")?.try_into().unwrap_or(u64::MAX);
    let encoding = encoding(fields.required_text("encoding")?)?;
    let keep_bytes = match fields.get("truncate") {
        None => usize::MAX,
        Some(_) => required_integer(&fields, "truncate")?.try_into().unwrap_or(0),
    };
    let wanted = AdminGet {
        user: Arc::clone(caller.user()),
        vhost: Arc::clone(&queue.vhost),
        queue: Arc::clone(&queue.name),
        count,
        settle,
        keep_bytes,
    };
    let mut reservation = FETCHED.reserve(fetch_bytes_max()).await?;
    let got = app.admin.get_messages(wanted).await.map_err(get_error)?;
    reservation.shrink_to(memory_of(&got));
    reply_messages(MessageList::new(got, encoding, None), reservation).await
}

fn get_error(refused: AdminError) -> ApiError {
    match refused.code {
        403 => ApiError::not_allowed(refused.text),
        TIMED_OUT => ApiError::unavailable(
            "timed out waiting for the queue leader; retry, or check `leveret ctl cluster_status`",
        ),
        // rabbitmq: the reply code replaces the error name
        NOT_IMPLEMENTED => {
            let text = refused.text.split_once(" - ").map_or(&*refused.text, |(_, text)| text);
            ApiError::bad_request(format!("{NOT_IMPLEMENTED} {text}"))
        }
        // rabbitmq: seen with 4.3, for exclusive queues
        code => ApiError::bad_request(format!("{code} {}", refused.text)),
    }
}

/// Checks a permission before the body is read, with the error that the operation would return.
async fn check_permission(
    app: &App,
    caller: &Caller,
    vhost: &str,
    permission: Permission,
    resource: Resource<'_>,
) -> Result<(), AdminError> {
    let check = || app.read(|topology| topology.check(caller.user(), vhost, permission, resource));
    caller.authorize(check).await.map_err(|error| AdminError {
        code: 403,
        text: format!("ACCESS_REFUSED - {}", error.explain()),
    })
}

/// Returns the memory of fetched messages, with at most [`COPIED_BYTES_MAX`] for each payload.
fn memory_of(messages: &[StreamedMessage]) -> usize {
    let size = |it: &StreamedMessage| {
        size_of_val(it) + it.head.properties.len() + it.payload.size().min(COPIED_BYTES_MAX)
    };
    messages.iter().map(size).sum()
}

/// Streams messages, and keeps `reservation` until the last one is written.
pub(super) async fn reply_messages(
    messages: impl Pieces + 'static,
    reservation: Reservation,
) -> ApiResult {
    let stream = JsonStream::pieces(messages).holding(reservation);
    Ok(LISTING.finish(|| stream.begin()).await)
}

/// Returns messages in delivery order without removing them or marking them redelivered.
pub(super) async fn peek(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let query: PeekParameters = request.parse_query()?;
    let Request { app, caller, head, .. } = request;
    let queue = find_readable(&app, &caller, &vhost, &name).await?;
    let encoding = encoding(query.encoding.as_deref().unwrap_or("auto"))?;
    if let Some(node) = lookup::remote_leader(&app, &queue) {
        return app.forward_download(&node, &caller, &head).await;
    }
    lookup::check_leader(&app, &queue)?;
    let keep_bytes = query.truncate.unwrap_or(usize::MAX);
    let wanted = AdminPeek { queue: queue.id, count: query.count.min(PEEK_COUNT_MAX), keep_bytes };
    let mut reservation = FETCHED.reserve(fetch_bytes_max()).await?;
    let seen = app.admin.peek_messages(wanted).await.map_err(|_| {
        ApiError::unavailable("timed out reading messages from disk; request fewer messages")
    })?;
    reservation.shrink_to(memory_of(&seen));
    reply_messages(MessageList::new(seen, encoding, Some(keep_bytes)), reservation).await
}

/// Returns a queue whose messages the caller may read without removing them.
pub(super) async fn find_readable(
    app: &App,
    caller: &Caller,
    vhost: &str,
    name: &str,
) -> Result<Arc<QueueMeta>, ApiError> {
    let queue = lookup::queue(app, caller, vhost, name)?;
    // Nothing is removed, so read permission on its exchange is enough for a backing queue.
    let source = Resource::Queue(name);
    let source = source.owning_exchange().map_or(source, Resource::Exchange);
    let user = caller.user();
    caller.authorize(|| app.read(|it| it.check(user, vhost, Permission::Read, source))).await?;
    lookup::check_not_exclusive(&queue)?;
    Ok(queue)
}

/// Checks the vhost first, so that a missing or hidden one is reported before the objects in it.
fn check_vhost(app: &App, caller: &Caller, vhost: &str) -> Result<(), ApiError> {
    app.read(|topology| caller.check_target_vhost(topology, vhost))
}

fn settle(word: &str) -> Result<AdminAckMode, ApiError> {
    Ok(match word {
        "ack_requeue_true" => AdminAckMode::Return,
        "ack_requeue_false" => AdminAckMode::Ack,
        "reject_requeue_true" => AdminAckMode::RejectAndReturn,
        "reject_requeue_false" => AdminAckMode::Reject,
        other => {
            return Err(ApiError::bad_request(format!(
                "Invalid ackmode value: {other}. Valid values are: ack_requeue_true, \
                 ack_requeue_false, reject_requeue_true, reject_requeue_false"
            )));
        }
    })
}

pub(super) fn encoding(word: &str) -> Result<Encoding, ApiError> {
    match word {
        "auto" => Ok(Encoding::Auto),
        "base64" => Ok(Encoding::Base64),
        _ => Err(ApiError::bad_request("Unsupported encoding. Please use auto or base64.")),
    }
}

fn required_integer(fields: &Fields, key: &str) -> Result<i64, ApiError> {
    let text = match fields.get(key) {
        Some(Value::String(text)) => text.clone(),
        Some(value) => value.to_string(),
        None => "null".to_owned(),
    };
    text.parse().map_err(|_| ApiError::bad_value("not_integer", &text))
}

/// Returns a message in the JSON format that the API returns and accepts for publishing.
#[must_use]
pub fn message_json(message: &AdminMessage) -> Value {
    leveret_api::to_json(&to_api(message, Encoding::Auto))
}

/// Like [`message_json`], with the extension sections as an export has them.
#[doc(hidden)]
#[must_use]
pub fn extended_message_json(message: &AdminMessage, sections: Sections<'_>) -> Value {
    let mut json = message_json(message);
    if !sections.is_empty() {
        // The section's checksum covers the exact bytes of the properties.
        json["properties_base64"] = STANDARD.encode(&message.properties).into();
        json["sections_base64"] = STANDARD.encode(sections.as_bytes()).into();
    }
    json
}

pub(super) fn to_api(message: &AdminMessage, encoding: Encoding) -> Message {
    let text = match encoding {
        Encoding::Auto => str::from_utf8(&message.body).ok(),
        Encoding::Base64 => None,
    };
    let (payload, encoding) = match text {
        Some(text) => (text.to_owned(), "string"),
        None => (STANDARD.encode(&message.body), "base64"),
    };
    Message {
        payload_bytes: message.body_bytes,
        redelivered: message.redelivered,
        exchange: message.exchange.clone(),
        routing_key: message.routing_key.clone(),
        message_count: Some(message.message_count),
        properties: properties::to_json(&message.properties),
        payload,
        payload_encoding: encoding.to_owned(),
        decompressed: None,
    }
}

pub(super) async fn publish(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    check_vhost(&app, &caller, &vhost)?;
    let exchange = lookup::exchange(&app, &caller, &vhost, exchange_name(&name))
        .map_err(|error| error.or_missing("exchange_not_found"))?;
    app.read(|topology| caller.check_can_connect(topology, &vhost))?;
    let target = Resource::Exchange(&exchange.name);
    check_permission(&app, &caller, &vhost, Permission::Write, target)
        .await
        .map_err(publish_error)?;
    let fields = body.fields().await?;
    fields.require(&["routing_key", "properties", "payload", "payload_encoding"])?;
    let routing_key = fields.required_text("routing_key")?;
    if routing_key.len() > NAME_BYTES_MAX {
        return Err(ApiError::bad_request("routing key is too long"));
    }
    let message = AdminPublish {
        user: Arc::clone(caller.user()),
        vhost: Arc::clone(&exchange.vhost),
        exchange: Arc::clone(&exchange.name),
        routing_key: routing_key.into(),
        body: payload(&fields)?,
        properties: properties::read(&fields.0)?,
    };
    let published = app.admin.publish(message).await.map_err(publish_error)?;
    match published {
        AdminPublishOutcome::Routed => reply(Published { routed: true }),
        AdminPublishOutcome::Unroutable => reply(Published { routed: false }),
        AdminPublishOutcome::Rejected => {
            let reason = "rejected Unable to publish message. Check queue limits.";
            Err(ApiError::bad_request(reason))
        }
    }
}

fn publish_error(refused: AdminError) -> ApiError {
    if refused.code == TIMED_OUT {
        return ApiError::unavailable(
            "timed out waiting for the publisher confirm; the message may still be enqueued, so check before retrying",
        );
    }
    // rabbitmq: rabbit_mgmt_wm_exchange_publish bad
    ApiError::bad_request(format!("{} {}", refused.code, refused.text))
}

fn payload(fields: &Fields) -> Result<Vec<u8>, ApiError> {
    let Some(Value::String(payload)) = fields.get("payload") else {
        return Err(ApiError::bad_request("payload_not_string"));
    };
    Ok(decode_payload(payload, fields.required_text("payload_encoding")?)?)
}
