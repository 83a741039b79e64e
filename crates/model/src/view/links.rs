//! The status of shovels and federation links.

use crate::parameter::ParameterValue;
use crate::time::Timestamp;
use std::sync::Arc;

/// The kinds of link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkKind {
    /// A shovel that a parameter defines.
    DynamicShovel,
    /// A shovel that the configuration defines.
    StaticShovel,
    /// A link from an upstream to a federated exchange.
    FederatedExchange,
    /// A link from an upstream to a federated queue.
    FederatedQueue,
}

/// The identity of a link in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId {
    /// The kind of link.
    pub kind: LinkKind,
    /// The vhost of the parameter. Empty for a static shovel.
    pub vhost: Arc<str>,
    /// The name of the shovel, or of the federated exchange or queue.
    pub name: Arc<str>,
    /// The name of the upstream. Empty for a shovel.
    pub upstream: Arc<str>,
    /// The name of the exchange or queue at the upstream. Empty for a shovel.
    pub upstream_resource: Arc<str>,
}

impl LinkId {
    /// Returns the reason and the remedy for this link if its parameter has no owner.
    #[must_use]
    pub fn not_started(&self) -> String {
        let (verb, name) = match self.kind {
            LinkKind::DynamicShovel | LinkKind::StaticShovel => ("start_shovel", &self.name),
            _ => ("start_federation_upstream", &self.upstream),
        };
        let option = if self.vhost.starts_with('-') { "--vhost=" } else { "-p " };
        let separator = if name.starts_with('-') { "-- " } else { "" };
        let vhost = shell_word(&self.vhost);
        let name = shell_word(name);
        format!(
            "it was restored from a backup, stored by leveret 0.1.0 or imported stopped, and may be \
             running elsewhere; to start it here, run `leveret ctl {verb} {option}{vhost} {separator}{name}`"
        )
    }
}

/// Quotes a name for a shell, because the operator pastes the command and any policymaker can have
/// chosen the name.
fn shell_word(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-".contains(letter);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// The state of a link. No text contains credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The link is connecting or declaring.
    Starting,
    /// The link forwards messages.
    Running,
    /// The link is connected, but its destination accepts no messages, for this reason.
    Blocked(Arc<str>),
    /// The last attempt failed with this error, and the link waits for the next one.
    Failed(Arc<str>),
    /// The link does not run until an operator acts. The text gives the reason and the remedy.
    Stopped(Arc<str>),
}

impl LinkState {
    /// The reason why links are stopped in a cluster at feature level 0.
    pub const NEEDS_LEVEL_1: &str = "links need feature level 1, which the cluster reaches once all \
                                     its nodes are upgraded and `cluster.feature_level_max` allows it";
}

/// The counters of a link since it was placed on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounts {
    /// Messages that the destination has accepted, as far as the ack mode can tell.
    pub forwarded: u64,
    /// Body bytes of those messages.
    pub forwarded_bytes: u64,
    /// Messages that were received and are not yet forwarded.
    pub pending: u64,
    /// Messages that the destination nacked or returned.
    pub refused: u64,
    /// Attempts that ended with an error.
    pub failures: u64,
    /// Messages left until a shovel deletes itself.
    pub remaining: Option<u64>,
}

/// A snapshot of a link.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkView {
    /// The identity.
    pub id: LinkId,
    /// The current state.
    pub state: LinkState,
    /// The time of the last change of state.
    pub since: Timestamp,
    /// The counters.
    pub counts: LinkCounts,
    /// Further fields of the status, under RabbitMQ's names, such as `src_uri`, `dest_queue`, `uri`
    /// and `consumer_tag`. URIs have no credentials.
    pub fields: Vec<(&'static str, ParameterValue)>,
}
