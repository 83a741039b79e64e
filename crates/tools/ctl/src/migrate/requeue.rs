//! Returns the unacknowledged messages of a failed migration to the old broker without losing any
//! to a delivery limit.
//!
//! Unless the old broker recognises links, a requeue counts against the limit of a quorum queue, so
//! repeated failures would exhaust it. A message with no redelivery left is therefore not requeued:
//! a copy is published to the tail of its queue, and the original is acknowledged after the
//! confirm. If the old broker does not accept the copy, the message is saved to a file.

use super::connection::{CHANNEL, Connection, Endpoint, Event, Message};
use super::source::{Next, Source};
use crate::output::print_line;
use anyhow::{Context as _, bail};
use leveret_api::{NumberOrWord, Queue};
use leveret_codec::amqp::{AMQPClass, basic, confirm};
use leveret_codec::{Properties, put_body, put_content_header, put_method, short_string};
use serde_json::json;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The delivery limit of a quorum queue that reports none.
// rabbitmq: the default from 4.0 on
const QUORUM_DELIVERY_LIMIT: u64 = 20;

/// With these headers a copy would reach other queues too, or be confirmed and discarded as a
/// duplicate.
const NOT_REPUBLISHED: [&str; 2] = ["CC", "x-deduplication-header"];

/// Returns the unacknowledged messages of one queue to the old broker.
pub(super) struct Requeuer<'a> {
    endpoint: &'a Endpoint<'a>,
    queue: &'a str,
    delivery_limit: Option<u64>,
    /// Separate from the consumer's connection, where an error would requeue everything.
    publisher: Option<Connection>,
    /// Set after a failed publish, so that a blocked broker causes only one timeout.
    is_refusing: bool,
    n_republished: u64,
    n_saved: u64,
}

impl<'a> Requeuer<'a> {
    /// `delivery_limit` is the limit against which a requeue counts, if any.
    pub(super) fn new(
        endpoint: &'a Endpoint<'a>,
        queue: &'a str,
        delivery_limit: Option<u64>,
    ) -> Self {
        Self {
            endpoint,
            queue,
            delivery_limit,
            publisher: None,
            is_refusing: false,
            n_republished: 0,
            n_saved: 0,
        }
    }

    /// Requeues `unacked` and the messages in transit. Returns notes for the operator.
    pub(super) fn run(mut self, mut source: Source, unacked: Vec<Message>) -> Vec<String> {
        let outcome = self.protect_all(&mut source, unacked).and_then(|()| source.close());
        if let Some(publisher) = self.publisher.take() {
            // Every publish on this connection is already confirmed.
            let _ = publisher.close();
        }
        let mut notes = Vec::new();
        if self.n_republished > 0 {
            notes.push(format!(
                "{} messages at the delivery limit were republished to the tail of the old queue",
                self.n_republished
            ));
        }
        if self.n_saved > 0 {
            notes.push(format!(
                "the old broker may drop {} messages at the delivery limit; copies are in {}",
                self.n_saved,
                rescue_file().display()
            ));
        }
        if let Err(error) = outcome {
            notes.push(format!("returning the messages in transit failed: {error:#}"));
        }
        notes
    }

    fn protect_all(&mut self, source: &mut Source, unacked: Vec<Message>) -> anyhow::Result<()> {
        // A failure with one message, or a lost connection, must not leave the others unprotected.
        let mut outcome = source.stop();
        for message in unacked {
            let protected = self.protect(source, message);
            outcome = outcome.and(protected);
        }
        while let Next::Message(message) = source.next()? {
            let protected = self.protect(source, message);
            outcome = outcome.and(protected);
        }
        outcome
    }

    fn protect(&mut self, source: &mut Source, message: Message) -> anyhow::Result<()> {
        if !self.is_at_limit(&message) {
            return Ok(());
        }
        let headers = Properties::new(&message.properties).headers().unwrap_or_default();
        if self.is_refusing || NOT_REPUBLISHED.iter().any(|name| headers.get(name).is_some()) {
            return self.save(&message);
        }
        if let Err(error) = self.republish(&message) {
            print_line(&format!("{}: cannot republish: {error:#}", self.queue));
            self.is_refusing = true;
            return self.save(&message);
        }
        self.n_republished += 1;
        source.acknowledge(&[message])
    }

    /// Returns whether one more requeue would exceed the delivery limit.
    fn is_at_limit(&self, message: &Message) -> bool {
        let headers = Properties::new(&message.properties).headers().unwrap_or_default();
        let count = headers.get("x-delivery-count").and_then(|count| count.as_i64()).unwrap_or(0);
        self.delivery_limit.is_some_and(|limit| count.unsigned_abs() >= limit)
    }

    fn republish(&mut self, message: &Message) -> anyhow::Result<()> {
        let mut publisher = self.publisher.take().map_or_else(|| self.connect(), Ok)?;
        let publish = AMQPClass::Basic(basic::AMQPMethod::Publish(basic::Publish {
            exchange: "".into(),
            routing_key: short_string(self.queue),
            mandatory: true,
            immediate: false,
        }));
        publisher.send_frames(|out, frame_max| {
            put_method(out, CHANNEL, &publish);
            put_content_header(out, CHANNEL, message.body.len() as u64, &message.properties);
            put_body(out, CHANNEL, frame_max, &message.body);
        })?;
        loop {
            match publisher.next_event()? {
                Event::Confirmed => break,
                Event::Refused => bail!("the old broker refused the message"),
                Event::Message(_) | Event::Method(_) | Event::Idle => {}
            }
        }
        self.publisher = Some(publisher);
        Ok(())
    }

    fn connect(&self) -> anyhow::Result<Connection> {
        let mut connection = Connection::open(self.endpoint)?;
        let select = confirm::AMQPMethod::Select(confirm::Select { nowait: false });
        connection.send(&AMQPClass::Confirm(select))?;
        Ok(connection)
    }

    /// Appends the message to the rescue file, as a line that the target's API accepts as a request
    /// body.
    fn save(&mut self, message: &Message) -> anyhow::Result<()> {
        let vhost = &self.endpoint.uri.vhost;
        let line = json!({"vhost": vhost, "queue": self.queue, "messages": [message.to_api()]});
        let path = rescue_file();
        append(&path, &format!("{line}\n"))
            .with_context(|| format!("cannot save a message in {}", path.display()))?;
        self.n_saved += 1;
        Ok(())
    }
}

/// Returns the path of the rescue file, in the current directory.
fn rescue_file() -> PathBuf {
    format!("leveret-migrate-{}.jsonl", std::process::id()).into()
}

fn append(path: &Path, line: &str) -> std::io::Result<()> {
    let mut file = std::fs::File::options().append(true).create(true).mode(0o600).open(path)?;
    file.write_all(line.as_bytes())?;
    file.sync_all()
}

/// Returns how often the queue allows a message to be requeued. An underestimate only causes a
/// needless republish.
pub(super) fn delivery_limit(queue_info: &Queue) -> Option<u64> {
    let reported = match queue_info.delivery_limit {
        Some(NumberOrWord::Number(limit)) => Some(limit),
        Some(NumberOrWord::Word(_)) | None => None,
    };
    let default =
        queue_info.kind == "quorum" && queue_info.delivery_limit != Some(NumberOrWord::limit(None));
    let configured = reported.into_iter().chain(super::limit(queue_info, "delivery-limit"));
    configured.min().or_else(|| default.then_some(QUORUM_DELIVERY_LIMIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_delivery_limit_applies() {
        for (queue_info, expected) in [
            (json!({"type": "classic"}), None),
            (json!({"type": "quorum"}), Some(20)),
            (json!({"type": "quorum", "delivery_limit": "unlimited"}), None),
            (json!({"delivery_limit": 9, "arguments": {"x-delivery-limit": 3}}), Some(3)),
            (json!({"effective_policy_definition": {"delivery-limit": 0}}), Some(0)),
        ] {
            assert_eq!(delivery_limit(&leveret_api::read(&queue_info)), expected, "{queue_info}");
        }
    }
}
