//! The broker's support for shovels and federation links: the AMQP extension by which it recognises
//! them, and the progress that it stores for them.
//!
//! See `docs/internals/decisions/024-links.md`.

use crate::queue_meta::QueueMeta;
use crate::settings::QueueKind;
use crate::time::Timestamp;
use leveret_codec::{Table, TableView, Value};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The client capability of a link. The broker confirms it with an empty [`Description`] before
/// `connection.open-ok`.
pub const CAPABILITY: &str = "leveret_link";

/// The further capability of a link that moves messages to one queue. The default exchange routes
/// them by their routing key alone, and leaves their `CC` header in place.
pub const IGNORE_CC: &str = "leveret_ignore_cc";

/// The further capability of a link that publishes a nacked message again, so that a queue must not
/// also dead-letter it.
pub const RETRIES: &str = "leveret_retries";

/// The consumer argument with which the link of a federated exchange asks for `BCC` headers.
pub const BCC_ARGUMENT: &str = "x-leveret-bcc";

/// The argument that the broker adds to the consumers of a link, for the queue's leader.
pub const CONSUMER_ARGUMENT: &str = "x-leveret-link";

/// Returns whether client properties are those of a link.
#[must_use]
pub fn is_client(properties: &Table) -> bool {
    has_capability(properties, CAPABILITY)
}

/// Returns whether client properties are those of a link with this further capability.
#[must_use]
pub fn is_client_with(properties: &Table, capability: &str) -> bool {
    is_client(properties) && has_capability(properties, capability)
}

fn has_capability(properties: &Table, name: &str) -> bool {
    let capabilities = properties.get("capabilities").and_then(Value::as_table);
    capabilities.and_then(|all| all.get(name)?.as_bool()) == Some(true)
}

/// Returns whether consumer arguments are those of a link. Its requeues are neither counted nor
/// delayed, and its departure does not delete an auto-delete queue.
#[must_use]
pub fn is_consumer(arguments: &Table) -> bool {
    arguments.contains_key(CONSUMER_ARGUMENT)
}

/// Returns whether a consumer gets its messages with their `BCC` header restored. Any client can
/// claim to be a link, so only the upstream queue of a federated exchange reveals those keys.
#[must_use]
pub fn reveals_bcc(queue: &QueueMeta, arguments: &Table) -> bool {
    is_consumer(arguments)
        && arguments.contains_key(BCC_ARGUMENT)
        && queue.kind != QueueKind::Stream
        && queue.arguments.get("x-internal-purpose").and_then(Value::as_str) == Some("federation")
}

/// The facts that AMQP omits from the reply to a passive declare.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// For a stream, the id that tells it from an earlier one of the same name.
    pub stream_id: Option<u64>,
    /// For an exchange, the number of bindings that lead to it.
    pub n_bindings_to: Option<u64>,
    /// For a queue, the milliseconds without use after which it is deleted.
    pub expires_ms: Option<u64>,
}

impl Description {
    const STREAM_ID: &str = "stream-id";
    const BINDINGS_TO: &str = "bindings-to";
    const EXPIRES: &str = "expires";

    /// Describes a queue.
    #[must_use]
    pub fn of_queue(queue: &QueueMeta) -> Self {
        let stream_id = (queue.kind == QueueKind::Stream).then_some(queue.id.0);
        Self { stream_id, expires_ms: queue.settings.expires, ..Self::default() }
    }

    /// Encodes the description as the fields of a table.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        let all = [
            (Self::STREAM_ID, self.stream_id),
            (Self::BINDINGS_TO, self.n_bindings_to),
            (Self::EXPIRES, self.expires_ms),
        ];
        let field =
            |(key, n): (&str, Option<u64>)| Some((key.to_owned(), Value::Long(n?.cast_signed())));
        Table(all.into_iter().filter_map(field).collect()).to_bytes()
    }

    /// Decodes the fields of a table, and ignores unknown ones.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let number = |key| Some(TableView::new(bytes).get(key)?.as_i64()?.cast_unsigned());
        Self {
            stream_id: number(Self::STREAM_ID),
            n_bindings_to: number(Self::BINDINGS_TO),
            expires_ms: number(Self::EXPIRES),
        }
    }
}

/// The link to which a [`LinkProgress`] belongs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ProgressKey {
    /// A shovel or an upstream. Its progress is deleted with the parameter.
    Parameter {
        /// The vhost.
        vhost: Arc<str>,
        /// The parameter's component.
        component: Arc<str>,
        /// The parameter's name.
        name: Arc<str>,
    },
    /// A shovel in the configuration of one node.
    Static {
        /// The shovel's name.
        name: Arc<str>,
        /// The node's name.
        node: Arc<str>,
    },
}

/// The state of a link that survives a restart, a move to another node and a redefinition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkProgress {
    /// The number of changes so far. Of two records of a link, the one with more is the newer.
    pub revision: u64,
    /// The time at which the parameter that wrote this was set.
    pub defined_at: Option<Timestamp>,
    /// The position in a source that is a stream.
    pub stream: Option<StreamPosition>,
    /// The count of a shovel with `src-delete-after`.
    pub countdown: Option<Countdown>,
    /// The queue that collects the messages of a source exchange.
    pub tap: Option<Tap>,
    /// The [downstream name](crate::parameter::owner::downstream_name) of an upstream, while a
    /// restore has taken its owner away.
    pub downstream_name: Option<Arc<str>>,
}

/// A shovel's position in a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPosition {
    /// A digest of the settings that select the messages. The position is void if they change.
    pub selection: u64,
    /// The stream's id, if its broker has told it.
    pub stream_id: Option<u64>,
    /// The offset of the first message that has yet to be forwarded.
    pub next: i64,
    /// A recent message, by which the stream is recognised.
    pub landmark: Option<Landmark>,
}

/// A message in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Landmark {
    /// Its offset.
    pub offset: i64,
    /// A digest of its body.
    pub digest: u64,
}

/// The messages that a shovel has yet to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Countdown {
    /// A digest of the shovel's definition. The count is void if that changes.
    pub definition: u64,
    /// The number of messages.
    pub n_remaining: u64,
}

/// A durable queue that a shovel has bound to its source exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tap {
    /// The queue's name.
    pub queue: Arc<str>,
    /// The exchange.
    pub exchange: Arc<str>,
    /// The binding key.
    pub key: Arc<str>,
}

/// The command that stores or removes a link's progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressSpec {
    /// The link.
    pub key: ProgressKey,
    /// The progress, or `None` to remove it.
    pub progress: Option<LinkProgress>,
    /// If set, the command has no effect unless the parameter or its stored progress has this
    /// time. A shovel that is stopping thus reaches its redefinition, but not a new shovel that has
    /// got its name after a deletion.
    pub if_defined_at: Option<Timestamp>,
}
