//! The target side of a migration: stores batches of messages in one queue.
//!
//! Batches stay within the target's request size limit and the queue's length limits. A larger
//! batch would be partly rejected, or would evict other messages.

use super::connection::Message;
use crate::target::Target;
use crate::verbs::path_segment;
use anyhow::{Context as _, bail};
use leveret_api::{ImportRequest, Imported, Queue};

/// Bytes of JSON at which a batch is sent. A larger message is sent alone.
pub(super) const BATCH_BYTES: usize = 8 * 1024 * 1024;

/// The request size of a target that does not report it: the default `management.max_body_size` of
/// 0.1.0.
const REQUEST_BYTES_ASSUMED: usize = 20_000_000;

/// Size of a request without its messages, in bytes.
const ENVELOPE_BYTES: usize = r#"{"messages":[]}"#.len();

/// A queue on the target broker.
pub(super) struct Sink<'a> {
    target: &'a Target,
    /// The virtual host and the queue name, as encoded path segments.
    queue_path: String,
    /// Maximum size of the messages in one request, in bytes.
    request_bytes: usize,
    has_length_limit: bool,
    is_stream: bool,
}

/// The capacity left before a queue reaches its length limits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Capacity {
    n_messages: u64,
    bytes: u64,
    /// Whether properties count towards `bytes` in addition to the body, as in a quorum queue.
    counts_properties: bool,
}

impl<'a> Sink<'a> {
    /// Checks the target's alarms and limits up front: once a message is consumed from the old
    /// broker, a failure costs a redelivery.
    pub(super) async fn open(target: &'a Target, vhost: &str, queue: &str) -> anyhow::Result<Self> {
        let alarms = target.get("/api/health/checks/alarms").await;
        alarms.context("the target is not ready for messages")?;
        let queue_path = format!("{}/{}", path_segment(vhost), path_segment(queue));
        let mut sink =
            Self { target, queue_path, request_bytes: 0, has_length_limit: true, is_stream: false };
        let limit = sink.post(&[]).await?.and_then(|response| response.request_bytes_max);
        let limit = limit.map_or(REQUEST_BYTES_ASSUMED, |bytes| bytes as usize);
        sink.request_bytes = limit.saturating_sub(ENVELOPE_BYTES);
        let queue = sink.queue().await?;
        sink.is_stream = queue.kind == "stream";
        // A stream's limit is its retention, which removes old messages and refuses none.
        let capacity = if sink.is_stream { Capacity::UNLIMITED } else { Capacity::of(&queue) };
        if capacity.n_messages == 0 || capacity.bytes == 0 {
            bail!(FULL);
        }
        sink.has_length_limit = capacity.n_messages < u64::MAX || capacity.bytes < u64::MAX;
        Ok(sink)
    }

    pub(super) fn is_stream(&self) -> bool {
        self.is_stream
    }

    /// Stores the longest prefix of `messages` that fits, at least one message. Returns its length
    /// once the target has confirmed it.
    pub(super) async fn store(&self, messages: &[Message]) -> anyhow::Result<usize> {
        let n = batch_len(messages, self.request_bytes, self.capacity().await?)?;
        let response = self.post(&messages[..n]).await?;
        // A proxy or a login page may answer 200 as well, and the caller deletes the originals.
        if response.is_none_or(|response| response.put != n as u64) {
            bail!("the target did not confirm the messages");
        }
        Ok(n)
    }

    /// Returns `None` if the response is not that of an import.
    async fn post(&self, messages: &[Message]) -> anyhow::Result<Option<Imported>> {
        let path = format!("/api/leveret/queues/{}/messages", self.queue_path);
        let body = ImportRequest { messages: messages.iter().map(Message::to_api).collect() };
        let response = self.target.post(&path, &body).await.context("the target")?;
        Ok(serde_json::from_value(response).ok())
    }

    async fn capacity(&self) -> anyhow::Result<Capacity> {
        if !self.has_length_limit {
            return Ok(Capacity::UNLIMITED);
        }
        Ok(Capacity::of(&self.queue().await?))
    }

    async fn queue(&self) -> anyhow::Result<Queue> {
        self.target.read(&format!("/api/queues/{}", self.queue_path)).await.context("the target")
    }
}

const FULL: &str =
    "the queue at the target is at its length limit; consume from it or raise the limit";

impl Capacity {
    const UNLIMITED: Self =
        Self { n_messages: u64::MAX, bytes: u64::MAX, counts_properties: false };

    fn of(queue: &Queue) -> Self {
        let left = |key: &str, used: Option<u64>| {
            let used = used.unwrap_or(0);
            super::limit(queue, key).map_or(u64::MAX, |limit| limit.saturating_sub(used))
        };
        Self {
            n_messages: left("max-length", queue.messages_ready),
            bytes: left("max-length-bytes", queue.message_bytes_ready),
            counts_properties: queue.kind != "classic",
        }
    }

    /// Returns the bytes that a message counts against the queue's limit.
    fn cost(self, message: &Message) -> u64 {
        let properties = if self.counts_properties { message.properties.len() } else { 0 };
        (message.body.len() + properties) as u64
    }
}

/// Returns how many messages from the front fit into the next request.
fn batch_len(
    messages: &[Message],
    request_bytes: usize,
    capacity: Capacity,
) -> anyhow::Result<usize> {
    let mut json_bytes = 0;
    let mut queue_bytes = 0;
    for (n, message) in messages.iter().enumerate() {
        json_bytes += message.json_bytes();
        queue_bytes += capacity.cost(message);
        let fits = (n as u64) < capacity.n_messages && queue_bytes <= capacity.bytes;
        if n > 0 && (!fits || json_bytes > request_bytes.min(BATCH_BYTES)) {
            return Ok(n);
        }
        if !fits {
            bail!(FULL);
        }
        if json_bytes > request_bytes {
            let bytes = message.body.len();
            bail!(
                "a message of {bytes} bytes is too large for the target; raise amqp.max_message_size"
            );
        }
    }
    Ok(messages.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(sizes: &[usize]) -> Vec<Message> {
        sizes.iter().map(|size| Message { body: vec![0; *size], ..Message::default() }).collect()
    }

    #[test]
    fn batch_respects_limits_and_sends_a_large_message_alone() {
        let fit = |sizes: &[usize], request, capacity| {
            batch_len(&messages(sizes), request, capacity).ok()
        };
        let any = Capacity::UNLIMITED;
        assert_eq!(fit(&[3000; 5], 10_000, any), Some(2));
        assert_eq!(fit(&[1, BATCH_BYTES], usize::MAX, any), Some(1));
        assert_eq!(fit(&[BATCH_BYTES, 1], usize::MAX, any), Some(1));
        assert_eq!(fit(&[9000], 10_000, any), None);
        assert_eq!(fit(&[1; 5], 10_000, Capacity { n_messages: 3, ..any }), Some(3));
        assert_eq!(fit(&[10; 5], 10_000, Capacity { bytes: 25, ..any }), Some(2));
        assert_eq!(fit(&[10], 10_000, Capacity { bytes: 9, ..any }), None);
    }

    #[test]
    fn the_size_estimate_is_an_upper_bound() {
        for (name, size) in [("", 0), ("\u{1}\"", 1), ("key", 1000)] {
            let (exchange, routing_key) = (name.repeat(50), name.repeat(50));
            let (properties, body) = (vec![0; size], vec![0; size]);
            let message = Message { exchange, routing_key, properties, body, ..Message::default() };
            assert!(
                leveret_api::to_json(&message.to_api()).to_string().len() < message.json_bytes()
            );
        }
    }
}
