//! The message operations of the management API: publish, put, get and peek.
//!
//! All but peek go through a [`leveret_frontend::LocalClient`], so permissions, limits and
//! errors are the same as for an AMQP client. This module contains no broker rule.

pub(super) mod payload;
pub(crate) mod session;

use crate::clock::Clock;
use bytes::BytesMut;
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::Settlement;
use leveret_engine::auth::User;
use leveret_engine::record::sections::SectionsBuf;
use leveret_engine::view::payload::{Streamed, StreamedMessage};
use leveret_engine::view::{
    AdminAckMode, AdminError, AdminGet, AdminPeek, AdminPublish, AdminPublishOutcome, PutMessage,
};
use leveret_frontend::internal::{PackedMessage, Publish, Request};
use leveret_frontend::{Confirmation, Put, encode_address};
use leveret_management::fetch_bytes_max;
use leveret_node::{Leads, Node};
use session::InternalSession;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of a whole request, or of each confirm of a batch. A resource alarm blocks
/// publishes, and a follower may be slow. RabbitMQ waits five seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for the confirms of a migration batch. The batch may be one message of the maximum
/// size, and after a timeout the next migration run stores it a second time.
const PUT_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a get waits for the queue's leader to settle its messages. It then answers anyway.
const SETTLE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The maximum number of messages of one get. Each costs a few hundred bytes until the response is
/// written.
const GET_MESSAGES_MAX: u64 = 50_000;

/// The bytes of payloads and properties at which a peek stops. The last messages may exceed it.
const PEEK_BYTES_MAX: usize = 16 * 1024 * 1024;

/// How long a peek waits for messages to be loaded from disk before it retries.
const PEEK_RETRY_DELAY: Duration = Duration::from_millis(2);

/// Publishes a mandatory message and waits for its confirm.
pub(crate) async fn publish(
    node: &Arc<Node>,
    clock: &Arc<Clock>,
    message: AdminPublish,
) -> Result<AdminPublishOutcome, AdminError> {
    let AdminPublish { user, vhost, exchange, routing_key, properties, body } = message;
    let work = async {
        let mut session = InternalSession::open(node, clock, &user, &vhost, true).await?;
        let publish =
            Publish { exchange, routing_key, mandatory: true, properties, body: body.into() };
        session.submit(Request::Publish(publish));
        let outcome = match (session.next_confirm().await?, session.was_returned()) {
            (Confirmation::Nack { .. }, _) => AdminPublishOutcome::Rejected,
            (Confirmation::Ack { .. }, true) => AdminPublishOutcome::Unroutable,
            (Confirmation::Ack { .. }, false) => AdminPublishOutcome::Routed,
        };
        session.close().await;
        Ok(outcome)
    };
    with_timeout(REQUEST_TIMEOUT, work).await
}

/// Publishes mandatory messages of one user and vhost with their extension sections, and waits for
/// all their confirms or the first refusal.
pub(crate) async fn publish_extended(
    node: &Arc<Node>,
    clock: &Arc<Clock>,
    messages: Vec<(AdminPublish, SectionsBuf)>,
) -> Result<AdminPublishOutcome, AdminError> {
    let Some((first, _)) = messages.first() else { return Ok(AdminPublishOutcome::Routed) };
    let open = async {
        check_sections(node, messages.iter().map(|(_, sections)| sections))?;
        InternalSession::open(node, clock, &first.user, &first.vhost, true).await
    };
    let mut session = with_timeout(REQUEST_TIMEOUT, open).await?;
    for (message, sections) in &messages {
        session.submit(Request::Forward { message: pack(message, sections), mandatory: true });
    }
    if !confirm_all(&mut session, messages.len() as u64).await? {
        return Ok(AdminPublishOutcome::Rejected);
    }
    let was_returned = session.was_returned();
    Ok(if was_returned { AdminPublishOutcome::Unroutable } else { AdminPublishOutcome::Routed })
}

/// Returns whether all messages are accepted. Each confirm restarts the timeout, because
/// backpressure slows a batch with a wide fan-out down.
async fn confirm_all(source: &mut impl ConfirmSource, n_messages: u64) -> Result<bool, AdminError> {
    let mut unconfirmed: Vec<u64> = (1..=n_messages).collect();
    while !unconfirmed.is_empty() {
        match with_timeout(REQUEST_TIMEOUT, source.confirm()).await? {
            Confirmation::Nack { .. } => return Ok(false),
            ack => unconfirmed.retain(|tag| !ack.covers(*tag)),
        }
    }
    Ok(true)
}

/// A session, or its stand-in for tests in virtual time.
trait ConfirmSource {
    async fn confirm(&mut self) -> Result<Confirmation, AdminError>;
}

impl ConfirmSource for InternalSession {
    async fn confirm(&mut self) -> Result<Confirmation, AdminError> {
        self.next_confirm().await
    }
}

fn pack(message: &AdminPublish, sections: &SectionsBuf) -> PackedMessage {
    let address = encode_address(message.exchange.as_bytes(), message.routing_key.as_bytes());
    let head: [&[u8]; 3] = [sections.view().as_bytes(), &address, &message.properties];
    let mut bytes = BytesMut::from(&head.concat()[..]);
    bytes.extend_from_slice(&message.body);
    PackedMessage::new(bytes, head.map(<[u8]>::len))
}

fn check_sections<'a>(
    node: &Node,
    mut all: impl Iterator<Item = &'a SectionsBuf>,
) -> Result<(), AdminError> {
    if node.feature_level() < FeatureLevel::V2 && all.any(|sections| !sections.view().is_empty()) {
        let text = "extension sections need feature level 2; upgrade every node".to_owned();
        return Err(AdminError { code: 406, text });
    }
    Ok(())
}

/// Stores messages unchanged in a queue, bypassing exchanges, and waits for all their confirms.
pub(crate) async fn put(
    node: &Arc<Node>,
    clock: &Arc<Clock>,
    vhost: &str,
    queue: &str,
    messages: Vec<(PutMessage, SectionsBuf)>,
) -> Result<(), AdminError> {
    let work = async {
        let refused = |text: String| AdminError { code: 406, text };
        let queue = node.find_queue(vhost, queue).map_err(|error| refused(error.explain()))?;
        if !messages.is_empty() {
            node.browser().check_disk_alarm().map_err(|error| refused(error.to_string()))?;
        }
        check_sections(node, messages.iter().map(|(_, sections)| sections))?;
        let operator = Arc::new(User::operator());
        let mut session = InternalSession::open(node, clock, &operator, vhost, true).await?;
        for (PutMessage { exchange, routing_key, properties, body }, sections) in &messages {
            let address = &encode_address(exchange, routing_key);
            session.put(
                &Put { queue: queue.id, address, properties, body },
                sections.view().carried(),
            );
        }
        let mut unconfirmed: Vec<u64> = (1..=messages.len() as u64).collect();
        while !unconfirmed.is_empty() {
            match session.next_confirm().await? {
                Confirmation::Nack { .. } => return Err(refused("the queue is full".to_owned())),
                ack => unconfirmed.retain(|tag| !ack.covers(*tag)),
            }
        }
        // The messages are confirmed, so dropping the session is enough. An orderly close could be
        // delayed by backpressure.
        Ok(())
    };
    with_timeout(PUT_TIMEOUT, work).await
}

/// Fetches messages and settles them according to the request's ack mode.
pub(crate) async fn get(node: &Arc<Node>, clock: &Arc<Clock>, request: AdminGet) -> Streamed {
    let no_ack = request.settle == AdminAckMode::Ack;
    let mut messages = Vec::new();
    let work = async {
        let mut session =
            InternalSession::open(node, clock, &request.user, &request.vhost, false).await?;
        let mut bytes = 0;
        while (messages.len() as u64) < request.count.min(GET_MESSAGES_MAX)
            && bytes < fetch_bytes_max()
            && let Some(fetched) = session.get(&request.queue, no_ack).await?
        {
            let remaining = fetched.remaining;
            let mut message =
                payload::to_streamed(fetched.into_delivery(), request.keep_bytes, node);
            message.head.message_count = remaining;
            bytes += message.payload.size() + message.head.properties.len();
            messages.push(message);
        }
        if let Some(how) = settlement(request.settle) {
            session.submit(Request::SettleAll(how));
        }
        session.close().await;
        Ok(())
    };
    let outcome = with_timeout(REQUEST_TIMEOUT, work).await;
    if !no_ack
        && !messages.is_empty()
        && let Ok(queue) = node.find_queue(&request.vhost, &request.queue)
        && let Leads::There(_) = node.leader_of(queue.id)
    {
        // The result remains valid even if the queue is deleted or down by now.
        _ = with_timeout(SETTLE_WAIT_MAX, await_leader(node, clock, &request)).await;
    }
    // Auto-acknowledged messages have left the queue, so returning an error would lose them.
    if no_ack && !messages.is_empty() { Ok(messages) } else { outcome.map(|()| messages) }
}

/// Waits until the queue's leader has this node's settlements. The caller's next request, such as a
/// purge, may reach the leader over another connection.
async fn await_leader(
    node: &Arc<Node>,
    clock: &Arc<Clock>,
    request: &AdminGet,
) -> Result<(), AdminError> {
    let session = InternalSession::open(node, clock, &request.user, &request.vhost, false);
    session.await?.check_queue(&request.queue).await
}

/// Reads messages without changing the queue. Waits for those that must be loaded from disk.
pub(crate) async fn peek(node: &Arc<Node>, clock: &Arc<Clock>, request: AdminPeek) -> Streamed {
    let work = async {
        let mut messages: Vec<StreamedMessage> = Vec::new();
        let mut from = None;
        let mut bytes = 0;
        while bytes < PEEK_BYTES_MAX.min(fetch_bytes_max()) {
            let n = request.count.saturating_sub(messages.len() as u32);
            let peeked = node.peek_page(request.queue, from, n, clock.now());
            let is_loading = peeked.messages.is_empty();
            for found in peeked.messages {
                let mut message = payload::to_streamed(found, request.keep_bytes, node);
                bytes += message.payload.size() + message.head.properties.len();
                message.head.message_count = peeked.ready.saturating_sub(messages.len() as u64 + 1);
                messages.push(message);
            }
            from = peeked.next;
            if from.is_none() || messages.len() as u32 >= request.count {
                break;
            }
            if is_loading {
                tokio::time::sleep(PEEK_RETRY_DELAY).await;
            }
        }
        Ok(messages)
    };
    with_timeout(REQUEST_TIMEOUT, work).await
}

async fn with_timeout<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, AdminError>>,
) -> Result<T, AdminError> {
    match tokio::time::timeout(limit, work).await {
        Ok(outcome) => outcome,
        Err(_) => Err(AdminError { code: 541, text: "timeout".to_owned() }),
    }
}

/// Returns the settlement for an ack mode, or `None` if the get itself acknowledges. As with
/// basic.reject, a rejection counts as a failed delivery.
fn settlement(mode: AdminAckMode) -> Option<Settlement> {
    match mode {
        AdminAckMode::Ack => None,
        AdminAckMode::Return => Some(Settlement::Requeue),
        AdminAckMode::RejectAndReturn => Some(Settlement::RequeueFailed),
        AdminAckMode::Reject => Some(Settlement::RejectFailed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct SlowQueue {
        pause: Duration,
        tag: u64,
    }

    impl ConfirmSource for SlowQueue {
        async fn confirm(&mut self) -> Result<Confirmation, AdminError> {
            tokio::time::sleep(self.pause).await;
            self.tag += 1;
            Ok(Confirmation::Ack { tag: self.tag, multiple: false })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn batch_times_out_only_without_progress() {
        let mut slow = SlowQueue { pause: REQUEST_TIMEOUT / 2, tag: 0 };
        assert!(confirm_all(&mut slow, 5).await.unwrap());
        let mut stalled = SlowQueue { pause: REQUEST_TIMEOUT * 2, tag: 0 };
        assert_eq!(confirm_all(&mut stalled, 5).await.unwrap_err().code, 541);
    }
}
