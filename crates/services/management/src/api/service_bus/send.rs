//! The REST send: `POST /ENTITY/messages`, with one message or a batch.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::{HeaderMap, StatusCode};
use leveret_model::Timestamp;
use leveret_model::queue::lookup::Schedule;
use leveret_model::record::sections::SectionsBuf;
use leveret_model::view::{AdminError, AdminPublish, AdminPublishOutcome};
use leveret_service_bus::{Address, Entity, Error, Right, SubQueue};

use super::caller::KeyHolder;
use super::failure::Failure;
use super::rest_message::{self, RestMessage};
use crate::api::App;
use crate::budget::MemoryBudget;

/// The largest body of a send, as in Azure's premium tier.
pub(super) const SEND_BYTES_MAX: usize = 1024 * 1024;

/// How long a send may hold its memory while its body arrives.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How many times its body a send holds in memory: as received, parsed, converted and packed.
const COPIES_OF_BODY: usize = 4;

/// The memory for the messages of all sends, until they are confirmed.
static SENT: MemoryBudget = MemoryBudget::mib(256);

/// Sends the messages of a request, and returns once their queues have stored them.
pub(super) async fn send(
    app: &App,
    holder: &KeyHolder<'_>,
    path: &str,
    headers: &HeaderMap,
    body: Body,
) -> Result<(), Failure> {
    let entity = target(app, holder, path)?;
    let (exchange, routing_key, requires_session) = match &entity {
        Entity::Topic(topic) => (Arc::clone(&topic.name), Arc::from(""), false),
        Entity::Queue(queue) | Entity::EmptyQueue(queue) => {
            (Arc::from(""), Arc::clone(&queue.name), queue.requires_session())
        }
    };
    holder.check_write(&exchange).await?;

    let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let bytes = announced.unwrap_or(SEND_BYTES_MAX).min(SEND_BYTES_MAX);
    let reserved = SENT.reserve(COPIES_OF_BODY * bytes).await;
    let _reservation = reserved.map_err(|error| Failure::new(error.status(), error.reason()))?;
    let body = read(body, UPLOAD_TIMEOUT).await?;

    let mut messages = Vec::new();
    for message in rest_message::read(headers, &body)? {
        let RestMessage { properties, mut sections, body, has_session, due } = message;
        let now = app.admin.now();
        if let Some(due) = due.filter(|due| *due > now) {
            sections = with_schedule(&sections, &entity, due, now)?;
        }
        if requires_session && !has_session {
            return Err(Failure::bad_request("The entity requires a SessionId."));
        }
        let publish = AdminPublish {
            user: Arc::clone(holder.user()),
            vhost: Arc::clone(holder.vhost()),
            exchange: Arc::clone(&exchange),
            routing_key: Arc::clone(&routing_key),
            properties,
            body,
        };
        messages.push((publish, sections));
    }
    match app.admin.publish_extended(messages).await.map_err(refused)? {
        AdminPublishOutcome::Unroutable if exchange.is_empty() => Err(gone(&routing_key)),
        // A topic accepts a message that no rule matches.
        AdminPublishOutcome::Routed | AdminPublishOutcome::Unroutable => Ok(()),
        AdminPublishOutcome::Rejected => {
            let detail = "A queue has refused a message: it is full or unavailable.";
            Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, detail))
        }
    }
}

/// Returns the sections of a message that `entity` is to hold until `due`.
fn with_schedule(
    sections: &SectionsBuf,
    entity: &Entity,
    due: Timestamp,
    now: Timestamp,
) -> Result<SectionsBuf, Failure> {
    let can_schedule = match entity {
        Entity::Topic(topic) => topic.has_rules(),
        Entity::Queue(queue) | Entity::EmptyQueue(queue) => queue.numbers_messages(),
    };
    if !can_schedule {
        return Err(Failure::bad_request("Only a Service Bus entity can schedule a message."));
    }
    let random = u128::from(RandomState::new().hash_one(due.0)).to_le_bytes();
    let schedule = Schedule::new(due, now, random).map_err(rest_message::invalid)?;
    schedule.added_to(sections.view()).map_err(rest_message::invalid)
}

/// Returns the queue or the topic of a path.
fn target(app: &App, holder: &KeyHolder<'_>, path: &str) -> Result<Entity, Failure> {
    let path = path.trim_matches('/');
    let is_send = |(_, last): &(&str, &str)| last.eq_ignore_ascii_case("messages");
    let Some((name, _)) = path.rsplit_once('/').filter(is_send) else {
        let detail = "The only POST is that to '/ENTITY/messages'.";
        return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, detail));
    };
    let address = Address::parse(name)?;
    let is_part = address.subscription.is_some() || address.sub_queue != SubQueue::Main;
    if is_part || address.is_management || address.entity != name {
        return Err(Failure::bad_request("Messages can be sent only to a queue or a topic."));
    }
    let resolve = |address: Address<'_>| {
        app.read(|topology| address.resolve(topology.vhost(holder.vhost())?).ok())
    };
    // A token for the whole path allows the send, unless that path is an entity of its own.
    if resolve(Address { entity: path, ..address }).is_some() {
        holder.check_covers(name)?;
    }
    holder.check_right(name, Right::Send)?;
    let entity = resolve(address).ok_or_else(|| gone(name))?;
    let status = match &entity {
        Entity::Topic(topic) => topic.status(),
        Entity::Queue(queue) | Entity::EmptyQueue(queue) => queue.status(),
    };
    if status.refuses_sends() {
        let detail = format!("The messaging entity '{name}' is disabled for sending.");
        return Err(Failure::new(StatusCode::FORBIDDEN, detail));
    }
    Ok(entity)
}

fn gone(name: &str) -> Failure {
    Failure::new(StatusCode::GONE, Error::NotFound(name.to_owned()).to_string())
}

fn refused(error: AdminError) -> Failure {
    let status = match error.code {
        403 => StatusCode::UNAUTHORIZED,
        404 => StatusCode::GONE,
        406 => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    Failure::new(status, error.text)
}

async fn read(body: Body, timeout: Duration) -> Result<Bytes, Failure> {
    match tokio::time::timeout(timeout, axum::body::to_bytes(body, SEND_BYTES_MAX)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(_)) => {
            let detail = format!("A request can have at most {SEND_BYTES_MAX} bytes.");
            Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, detail))
        }
        Err(_) => {
            Err(Failure::new(StatusCode::REQUEST_TIMEOUT, "The body has not arrived in time."))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use axum::response::IntoResponse as _;
    use http_body::Frame;

    use super::*;

    struct Stalled;

    impl http_body::Body for Stalled {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            Poll::Pending
        }
    }

    #[tokio::test]
    async fn stalled_upload_is_answered() {
        let result = read(Body::new(Stalled), Duration::from_millis(1)).await;
        assert_eq!(result.into_response().status(), StatusCode::REQUEST_TIMEOUT);
    }
}
