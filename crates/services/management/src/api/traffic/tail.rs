//! `/leveret/queues/V/Q/tail` and `/leveret/exchanges/V/X/tail`: polls the live tail on all nodes.
//!
//! A watcher has no state in the broker. Its cursor holds its position in the tail of each node.

use super::{exchange_target, missing_nodes, queue_target, source_to_api};
use crate::admin::Feature;
use crate::aggregate::RequestHead;
use crate::api::messages::{self, Encoding};
use crate::api::{ApiResult, App, Request, lookup, reply};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::sort;
use crate::timestamp::rfc3339;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use leveret_api::{Message, TailPage, TailParameters, TailedMessage, read, to_json};
use leveret_model::auth::Resource;
use leveret_model::view::traffic::{self as view, TailPosition, Target, TooManyTails};
use leveret_model::{Exchange, Permission};
use std::collections::BTreeMap;

/// The fields of a [`TailPosition`], by node name.
type Cursor = BTreeMap<String, (u64, u64)>;

pub(in crate::api) async fn of_queue(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let query: TailParameters = request.parse_query()?;
    let Request { app, caller, head, .. } = &request;
    let queue = messages::find_readable(app, caller, &vhost, &name).await?;
    reply(poll_target(app, caller, head, &queue_target(&queue), &query).await?)
}

pub(in crate::api) async fn of_exchange(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let query: TailParameters = request.parse_query()?;
    let Request { app, caller, head, .. } = &request;
    let exchange = lookup::exchange(app, caller, &vhost, &name)?;
    // Nothing can be bound to it, so no permission lets a user read all of its messages.
    if exchange.name.is_empty() {
        return Err(ApiError::bad_request(
            "the default exchange has no tail; tail a queue instead",
        ));
    }
    let user = caller.user();
    let resource = Resource::Exchange(&exchange.name);
    caller.authorize(|| app.read(|it| it.check(user, &vhost, Permission::Read, resource))).await?;
    let mut page = poll_target(app, caller, head, &exchange_target(&exchange), &query).await?;
    // Only the node that has authenticated the user can ask an external backend.
    if !head.local_only {
        page.messages = readable(app, caller, &exchange, page.messages).await;
    }
    reply(page)
}

/// Returns the messages whose routing keys the caller's topic permissions allow.
async fn readable(
    app: &App,
    caller: &Caller,
    exchange: &Exchange,
    messages: Vec<TailedMessage>,
) -> Vec<TailedMessage> {
    let user = caller.user();
    let Exchange { vhost, name, .. } = exchange;
    let mut allowed = Vec::new();
    for tailed in messages {
        let key = tailed.message.routing_key.as_bytes();
        let check = || app.read(|it| it.check_topic(user, vhost, Permission::Read, name, key));
        if caller.authorize(check).await.is_ok() {
            allowed.push(tailed);
        }
    }
    allowed
}

async fn poll_target(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
    target: &Target,
    query: &TailParameters,
) -> Result<TailPage, ApiError> {
    let admin = app.admin_for(Feature::Traffic)?;
    poll(app, caller, head, query, |from| admin.tail(target, from, app.admin.now())).await
}

/// Polls a tail on all nodes. `poll_own` does so on this one.
pub(in crate::api) async fn poll(
    app: &App,
    caller: &Caller,
    head: &RequestHead,
    query: &TailParameters,
    poll_own: impl FnOnce(Option<TailPosition>) -> Result<view::TailPage, TooManyTails>,
) -> Result<TailPage, ApiError> {
    let encoding = messages::encoding(query.encoding.as_deref().unwrap_or("auto"))?;
    let mut cursor = decode(query.cursor.as_deref().unwrap_or_default())?;
    let node = app.admin.node_name();
    let from = cursor.get(node).map(|&(tail, n_seen)| TailPosition { tail, n_seen });
    let own = poll_own(from).map_err(|error| ApiError::unavailable(error.to_string()))?;
    let mut peers = app.gather(caller, head).await;
    // A missing node continues from its old position when it is back.
    cursor.retain(|name, _| peers.missing.iter().any(|missing| **missing == **name));
    cursor.insert(node.to_owned(), (own.next.tail, own.next.n_seen));
    let mut page = TailPage {
        messages: own.messages.iter().map(|it| to_api(app, caller, it, encoding)).collect(),
        skipped: own.n_skipped,
        interrupted: own.is_interrupted,
        cursor: String::new(),
        missing_nodes: missing_nodes(&peers),
    };
    for part in peers.take_values().map(|it| read::<TailPage>(&it)) {
        cursor.extend(decode(&part.cursor)?);
        page.messages.extend(part.messages);
        page.skipped += part.skipped;
        page.interrupted |= part.interrupted;
    }
    sort::by_key(&mut page.messages, |message| message.time);
    page.cursor = URL_SAFE_NO_PAD.encode(to_json(&cursor).to_string());
    Ok(page)
}

fn decode(text: &str) -> Result<Cursor, ApiError> {
    if text.is_empty() {
        return Ok(Cursor::new());
    }
    let json = URL_SAFE_NO_PAD.decode(text).ok();
    let cursor = json.and_then(|json| serde_json::from_slice(&json).ok());
    cursor.ok_or_else(|| ApiError::bad_request("the cursor is not one that a tail has returned"))
}

fn to_api(
    app: &App,
    caller: &Caller,
    tailed: &view::TailedMessage,
    encoding: Encoding,
) -> TailedMessage {
    TailedMessage {
        time: tailed.at.0,
        published_at: rfc3339(tailed.at),
        node: app.admin.node_name().to_owned(),
        publisher: source_to_api(caller, &tailed.source),
        properties_omitted: tailed.lacks_properties,
        message: Message { message_count: None, ..messages::to_api(&tailed.message, encoding) },
    }
}
