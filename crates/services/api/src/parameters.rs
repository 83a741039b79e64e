//! The query parameters of single routes. Those that all lists share are in `common`.

use serde::{Deserialize, Deserializer};

/// The query parameters of a single node.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeParameters {
    /// If `true`, add the memory breakdown.
    pub memory: Option<String>,
}

/// The query parameters of the check for load balancers.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InServiceParameters {
    /// If `true`, also fail after the node's start until its new replicas are in sync.
    pub restored: Option<String>,
}

/// The query parameters of an export.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ExportParameters {
    /// The file name that a browser saves the export under.
    pub download: Option<String>,
}

/// The query parameters of an import.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ImportParameters {
    /// With `stopped`, new and changed shovels and upstreams are stored
    /// [stopped](links.md#links-that-are-stored-stopped). The default is `started`.
    #[cfg_attr(test, schemars(with = "String"))]
    #[serde(default)]
    pub links: ImportedLinks,
}

/// The state in which an import stores new and changed shovels and upstreams.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportedLinks {
    #[default]
    Started,
    /// For links that still run on another broker.
    Stopped,
}

/// The query parameters of a conditional delete.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DeleteParameters {
    /// If `true`, fail if the queue has consumers, or the exchange has bindings.
    #[serde(default, rename = "if-unused", deserialize_with = "is_true")]
    pub if_unused: bool,
    /// If `true`, fail if the queue has messages.
    #[serde(default, rename = "if-empty", deserialize_with = "is_true")]
    pub if_empty: bool,
}

/// Treats every value other than `true` as false.
// rabbitmq: seen with 3.10 and 4.3
fn is_true<'de, D: Deserializer<'de>>(word: D) -> Result<bool, D::Error> {
    String::deserialize(word).map(|word| word == "true")
}

/// The query parameters of a peek.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PeekParameters {
    /// Maximum number of messages. The default is 10.
    #[serde(default = "default_peek_count")]
    pub count: u32,
    /// Maximum bytes of each payload. The default is all.
    pub truncate: Option<usize>,
    /// `auto`, the default, returns UTF-8 payloads as text and others as base64; `base64` encodes
    /// all.
    pub encoding: Option<String>,
}

fn default_peek_count() -> u32 {
    10
}

/// The query parameters of the routes that browse, summarise and export messages.
#[derive(Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BrowseParameters {
    /// A [filter](http-api.md#filters) as JSON.
    pub filter: Option<String>,
    /// Comma-separated message ids.
    pub ids: Option<String>,
    /// The `next` of an earlier response, or a message id. One that is no longer valid gets 409.
    /// The default is the head.
    pub from: Option<String>,
    /// The `until` of an earlier response, which leaves out the messages that arrived since. The
    /// default is the tail.
    pub until: Option<String>,
    /// Messages to pass over first, whether they match or not.
    #[serde(default)]
    pub skip: u64,
    /// Maximum number of messages, at most 1,000. The default is 50.
    pub count: Option<usize>,
    /// Maximum bytes of each payload. The default is all.
    pub truncate: Option<usize>,
    /// `auto`, the default, returns UTF-8 payloads as text and others as base64; `base64` encodes
    /// all.
    pub encoding: Option<String>,
    /// If `true`, messages have `properties_base64` and `sections_base64`.
    #[serde(default)]
    pub lossless: bool,
}

/// The query parameters of a search.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SearchParameters {
    /// The `next` of the previous step.
    pub from: Option<String>,
}

/// The query parameters of a list of drops.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DropParameters {
    /// Only the drops of this queue.
    pub queue: Option<String>,
    /// Only the drops of this exchange, and of its delayed messages.
    pub exchange: Option<String>,
    /// Only the drops with this [reason](metrics.md#drop-reasons).
    pub reason: Option<String>,
    /// Maximum number of groups. The default is 50.
    pub groups: Option<usize>,
    /// Maximum number of messages per group. The default is 10. Its product with `groups` is at
    /// most 2,000.
    pub messages: Option<usize>,
}

/// The message of a route test.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RouteParameters {
    /// The routing key. The default is empty.
    #[serde(default)]
    pub routing_key: String,
    /// The headers as a JSON object. `CC` and `BCC` add routing keys.
    pub headers: Option<String>,
    /// Further properties as a JSON object, for an exchange that hashes one.
    pub properties: Option<String>,
}

/// The query parameters of the timeline.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TimelineParameters {
    /// The start of the range, in Unix milliseconds.
    pub since: Option<u64>,
    /// The end of the range, in Unix milliseconds.
    pub until: Option<u64>,
    /// The length of the range in seconds, instead of `since`.
    pub age: Option<u64>,
    /// Leaves out the entries of other vhosts.
    pub vhost: Option<String>,
    /// Only events whose name starts with one of these texts, separated by commas.
    pub event: Option<String>,
    /// Only the changes that this user made.
    pub user: Option<String>,
    /// Only entries that contain this text, in any case.
    pub search: Option<String>,
    /// If `true`, only warnings.
    pub warnings: Option<bool>,
    /// The most entries to return; 200 by default.
    pub limit: Option<usize>,
}

/// The query parameters of a history.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct HistoryParameters {
    /// The start of the range, in Unix milliseconds.
    pub since: Option<u64>,
    /// The end of the range, in Unix milliseconds; now by default.
    pub until: Option<u64>,
    /// The length of the range in seconds, instead of `since`; a day by default.
    pub age: Option<u64>,
    /// The time per point in seconds, which is rounded up.
    pub step: Option<u64>,
    /// Counts only this node. Needs the `monitoring` tag.
    pub node: Option<String>,
    /// Counts only this vhost.
    pub vhost: Option<String>,
    /// Counts only this queue of `vhost`.
    pub queue: Option<String>,
}

/// The query parameters of the list of stuck queues.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StuckParameters {
    /// The vhost. The default is all that the caller may see.
    pub vhost: Option<String>,
}

/// The query parameters of the list of unacknowledged messages.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct UnackedParameters {
    /// Maximum number of messages, at most 1,000. The default is 50.
    pub count: Option<usize>,
    /// The `id` or the tag of a consumer. The default is all.
    pub consumer: Option<String>,
}

/// The query parameters of a release.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ReleaseParameters {
    /// If `true`, releases the messages even if the queue's TTL or length limit may drop them.
    #[serde(default)]
    pub force: bool,
}

/// The query parameters of the top publishers.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PublisherParameters {
    /// Maximum number of publishers, up to 1,000. The default is 20.
    pub count: Option<usize>,
    /// `name`, the default, groups connections by name and user; `user` groups them by user alone.
    pub by: Option<String>,
}

/// The query parameters of a live tail.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TailParameters {
    /// The `cursor` of the last response. Without it, the tail starts now.
    pub cursor: Option<String>,
    /// `auto`, the default, returns UTF-8 payloads as text and others as base64; `base64` encodes
    /// all.
    pub encoding: Option<String>,
}
