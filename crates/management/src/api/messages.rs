//! Gets (`/queues/V/Q/get`), peeks at (`/leveret/queues/V/Q/messages`) and publishes
//! (`/exchanges/V/X/publish`) messages over HTTP.

use super::{Answer, App, exchange_name, queues, reply};
use crate::body::Fields;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::others::Asked;
use axum::extract::{Path, Query, State};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_engine::error::Permission;
use leveret_engine::limits::NAME_BYTES_MAX;
use leveret_engine::view::{HandGet, HandGot, HandPeek, HandPublish, HandPublished, HandSettle};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) mod properties;

/// The AMQP reply code (INTERNAL_ERROR) that the backend reports on a timeout.
const NO_ANSWER: u16 = 541;

/// The AMQP reply code for `basic.get` on a stream.
const NOT_IMPLEMENTED: u16 = 540;

/// Maximum number of messages that one peek returns.
const PEEKED_MAX: u32 = 10_000;

/// How payloads are encoded in responses.
#[derive(Clone, Copy)]
enum Encoding {
    /// As a string if the payload is valid UTF-8, otherwise as base64.
    Auto,
    Base64,
}

pub(super) async fn get(
    State(app): State<App>,
    Path((vhost, name)): Path<(String, String)>,
    caller: Caller,
    fields: Fields,
) -> Answer {
    enter(&app, &caller, &vhost)?;
    let queue = queues::find(&app, &caller, &vhost, &name)
        .map_err(|error| error.or_missing("queue_not_found"))?;
    fields.need(&["ackmode", "count", "encoding"])?;
    let settle = settle(fields.needed_text("ackmode")?)?;
    // rabbitmq: a negative count never counts down to zero, so the whole queue is fetched
    let count = needed_integer(&fields, "count")?.try_into().unwrap_or(u64::MAX);
    let encoding = encoding(fields.needed_text("encoding")?)?;
    let keep_bytes = match fields.get("truncate") {
        None => usize::MAX,
        Some(_) => needed_integer(&fields, "truncate")?.try_into().unwrap_or(0),
    };
    let wanted = HandGet {
        user: Arc::clone(caller.user()),
        vhost: Arc::clone(&queue.vhost),
        queue: Arc::clone(&queue.name),
        count,
        settle,
        keep_bytes,
    };
    app.read(|topology| caller.connect_to(topology, &vhost))?;
    let got = app.propose.get(wanted).await.map_err(|refused| match refused.code {
        403 => ApiError::not_allowed(refused.text),
        NO_ANSWER => ApiError::unavailable(
            "timed out waiting for the queue leader; retry, or check `leveret ctl cluster_status`",
        ),
        // rabbitmq: the reply code replaces the error name
        NOT_IMPLEMENTED => {
            let text = refused.text.split_once(" - ").map_or(&*refused.text, |(_, text)| text);
            ApiError::bad_request(format!("{NOT_IMPLEMENTED} {text}"))
        }
        // rabbitmq: seen with 4.3, for exclusive queues
        code => ApiError::bad_request(format!("{code} {}", refused.text)),
    })?;
    reply(got.iter().map(|message| show(message, encoding)).collect())
}

/// The query parameters of a peek.
#[derive(Deserialize)]
pub(super) struct Looking {
    #[serde(default = "few")]
    count: u32,
    truncate: Option<usize>,
    encoding: Option<String>,
}

fn few() -> u32 {
    10
}

/// Returns messages in delivery order without removing them or marking them redelivered.
pub(super) async fn peek(
    State(app): State<App>,
    Path((vhost, name)): Path<(String, String)>,
    Query(looking): Query<Looking>,
    asked: Asked,
    caller: Caller,
) -> Answer {
    let queue = queues::find(&app, &caller, &vhost, &name)?;
    queues::check(&app, &caller, &vhost, &name, Permission::Read)?;
    queues::check_not_exclusive(&queue)?;
    let encoding = encoding(looking.encoding.as_deref().unwrap_or("auto"))?;
    if let Some(node) = queues::led_elsewhere(&app, &queue) {
        return app.pass_on(&node, &caller, &asked, Vec::new()).await;
    }
    queues::check_leader(&app, &queue)?;
    let wanted = HandPeek {
        queue: queue.id,
        count: looking.count.min(PEEKED_MAX),
        keep_bytes: looking.truncate.unwrap_or(usize::MAX),
    };
    let seen = app.propose.peek(wanted).await.map_err(|_| {
        ApiError::unavailable("timed out reading messages from disk; request fewer messages")
    })?;
    reply(seen.iter().map(|message| show(message, encoding)).collect())
}

/// Checks the vhost first, so that a missing or hidden one is reported before the objects in it.
fn enter(app: &App, caller: &Caller, vhost: &str) -> Result<(), ApiError> {
    app.read(|topology| caller.make_in(topology, vhost))
}

fn settle(word: &str) -> Result<HandSettle, ApiError> {
    Ok(match word {
        "ack_requeue_true" => HandSettle::Return,
        "ack_requeue_false" => HandSettle::Ack,
        "reject_requeue_true" => HandSettle::RejectAndReturn,
        "reject_requeue_false" => HandSettle::Reject,
        other => {
            return Err(ApiError::bad_request(format!(
                "Invalid ackmode value: {other}. Valid values are: ack_requeue_true, \
                 ack_requeue_false, reject_requeue_true, reject_requeue_false"
            )));
        }
    })
}

fn encoding(word: &str) -> Result<Encoding, ApiError> {
    match word {
        "auto" => Ok(Encoding::Auto),
        "base64" => Ok(Encoding::Base64),
        _ => Err(ApiError::bad_request("Unsupported encoding. Please use auto or base64.")),
    }
}

fn needed_integer(fields: &Fields, key: &str) -> Result<i64, ApiError> {
    let text = match fields.get(key) {
        Some(Value::String(text)) => text.clone(),
        Some(value) => value.to_string(),
        None => "null".to_owned(),
    };
    text.parse().map_err(|_| ApiError::bad_value("not_integer", &text))
}

/// Returns a message in the JSON format that the API returns and accepts for publishing.
#[must_use]
pub fn message_json(message: &HandGot) -> Value {
    show(message, Encoding::Auto)
}

fn show(message: &HandGot, encoding: Encoding) -> Value {
    let text = match encoding {
        Encoding::Auto => str::from_utf8(&message.body).ok(),
        Encoding::Base64 => None,
    };
    let (payload, encoding) = match text {
        Some(text) => (text.to_owned(), "string"),
        None => (STANDARD.encode(&message.body), "base64"),
    };
    json!({
        "payload_bytes": message.body_bytes,
        "redelivered": message.redelivered,
        "exchange": message.exchange,
        "routing_key": message.routing_key,
        "message_count": message.message_count,
        "properties": properties::show(&message.properties),
        "payload": payload,
        "payload_encoding": encoding,
    })
}

pub(super) async fn publish(
    State(app): State<App>,
    Path((vhost, name)): Path<(String, String)>,
    caller: Caller,
    fields: Fields,
) -> Answer {
    enter(&app, &caller, &vhost)?;
    let exchange = super::exchanges::find(&app, &caller, &vhost, exchange_name(&name))
        .map_err(|error| error.or_missing("exchange_not_found"))?;
    fields.need(&["routing_key", "properties", "payload", "payload_encoding"])?;
    let routing_key = fields.needed_text("routing_key")?;
    if routing_key.len() > NAME_BYTES_MAX {
        return Err(ApiError::bad_request("routing key is too long"));
    }
    let message = HandPublish {
        user: Arc::clone(caller.user()),
        vhost: Arc::clone(&exchange.vhost),
        exchange: Arc::clone(&exchange.name),
        routing_key: routing_key.into(),
        body: payload(&fields)?,
        properties: properties::read(&fields)?,
    };
    app.read(|topology| caller.connect_to(topology, &vhost))?;
    let published = app.propose.publish(message).await.map_err(|refused| {
        if refused.code == NO_ANSWER {
            return ApiError::unavailable(
                "timed out waiting for the publisher confirm; the message may still be enqueued, so check before retrying",
            );
        }
        // rabbitmq: rabbit_mgmt_wm_exchange_publish bad
        ApiError::bad_request(format!("{} {}", refused.code, refused.text))
    })?;
    match published {
        HandPublished::Routed => reply(json!({"routed": true})),
        HandPublished::Unroutable => reply(json!({"routed": false})),
        HandPublished::Rejected => {
            let reason = "rejected Unable to publish message. Check queue limits.";
            Err(ApiError::bad_request(reason))
        }
    }
}

fn payload(fields: &Fields) -> Result<Vec<u8>, ApiError> {
    let Some(Value::String(payload)) = fields.get("payload") else {
        return Err(ApiError::bad_request("payload_not_string"));
    };
    match fields.needed_text("payload_encoding")? {
        "string" => Ok(payload.clone().into_bytes()),
        "base64" => {
            STANDARD.decode(payload).map_err(|_| ApiError::bad_value("not_base64", payload))
        }
        other => Err(ApiError::bad_value("unsupported_encoding", other)),
    }
}
