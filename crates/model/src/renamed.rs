//! Aliases that keep the paths of release 0.1.0 working for renamed and moved items.
//!
//! Each inner module is glob-exported by the module that had the old names.

use crate::auth::{Grant, User};
use crate::block::Block;
use crate::command::{Applied, BindingSpec, Change, Command};
use crate::error::BrokerError;
use crate::event::clients::{ClientInfo, ConsumerInfo};
use crate::event::cluster::ClusterEvent;
use crate::event::{Event, EventMessage};
use crate::exchange::{Exchange, ExchangeState, RetainedMessage, RouteDecision};
use crate::firehose::{Observation, TraceMessage};
use crate::ids::{ConsumerId, QueueId};
use crate::queue::{ChannelCredit, ConsumerSpec};
use crate::queue_meta::QueueMeta;
use crate::record::Record;
use crate::router::{Routable, Routed};
use crate::seq::RangeSet;
use crate::settings::{DelayedRetry, DeliveryLimitRules, QueueExtensions, QueueSettings};
use crate::time::Timestamp;
use crate::topology::Topology;
use crate::view::{Redrive, RedriveView};
use leveret_codec::Table;
use std::ops::Range;
use std::sync::Arc;

pub(crate) mod settings {
    use std::sync::Arc;

    /// The effective settings of a queue beyond [`QueueSettings`](crate::QueueSettings).
    /// [`QueueMeta::extensions`](crate::QueueMeta::extensions) computes them.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct QueueExtensions {
        /// The header whose value is a message's group. Never set for a stream.
        pub message_group_header: Option<Arc<str>>,
        /// The time after which an unsettled delivery is requeued as a failed attempt, in
        /// milliseconds. At least 1, and never set for a stream. Such a queue counts deliveries.
        pub visibility_timeout: Option<u64>,
        /// Whether a deduplicating queue takes `message_id` as the key of a message that has no
        /// deduplication header.
        #[doc(hidden)]
        pub deduplicates_message_id: bool,
    }
}

pub(crate) mod names {
    use crate::names::{reply_secret, secret_of};

    /// Returns whether the secret of a reply address is a [`reply_secret`] of `vhost`.
    #[must_use]
    pub fn is_reply_token_of(token: &str, vhost: &str) -> bool {
        secret_of(token).is_some_and(|secret| secret == reply_secret(secret, vhost))
    }
}

pub(crate) mod dead_letter {
    #[deprecated(note = "renamed to `DeathCount`")]
    pub type Deaths = crate::dead_letter::DeathCount;
}

pub(crate) mod firehose {
    #[deprecated(note = "renamed to `TraceMessage`")]
    pub type Copy = crate::firehose::TraceMessage;
    #[deprecated(note = "renamed to `Observation`")]
    pub type Sighting<'a> = crate::firehose::Observation<'a>;
}

pub(crate) mod exchange {
    pub use crate::exchange::RouteDecision as Passage;
    #[deprecated(note = "renamed to `RetainedMessage`")]
    pub type Kept = crate::exchange::RetainedMessage;
}

pub(crate) mod delay {
    #[deprecated(note = "renamed to `DueMessage`")]
    pub type Due = crate::exchange::delay::DueMessage;
}

pub(crate) mod event {
    #[deprecated(note = "renamed to `EventMessage`")]
    pub type Notice = crate::event::EventMessage;
}

pub(crate) mod cluster {
    #[deprecated(note = "renamed to `ClusterEventInfo`")]
    pub type ClusterNotice = crate::event::cluster::ClusterEventInfo;
}

pub(crate) mod changes {
    #[deprecated(note = "renamed to `AppliedCommand`")]
    pub type Deed<'a> = crate::event::changes::AppliedCommand<'a>;
}

pub(crate) mod clients {
    #[deprecated(note = "renamed to `ClientInfo`")]
    pub type ClientFacts<'a> = crate::event::clients::ClientInfo<'a>;
    #[deprecated(note = "renamed to `ConsumerInfo`")]
    pub type ConsumerFacts<'a> = crate::event::clients::ConsumerInfo<'a>;
}

pub(crate) mod auth {
    pub use crate::auth::Credentials as LoginProof;
    pub use crate::auth::TokenValidator as Tokens;
    #[deprecated(note = "renamed to `LoginRequest`")]
    pub type LogIn<'a> = crate::auth::LoginRequest<'a>;
}

pub(crate) mod view;

impl ChannelCredit {
    #[deprecated(note = "renamed to `reserve_for`")]
    pub fn keep_for(&self, consumer: Option<ConsumerId>) {
        self.reserve_for(consumer)
    }

    #[deprecated(note = "renamed to `reserved_for`")]
    pub fn kept_for(&self) -> Option<ConsumerId> {
        self.reserved_for()
    }

    #[deprecated(note = "renamed to `force_take`")]
    pub fn take_beyond(&self, n: u32) {
        self.force_take(n)
    }
}

impl Record<'_> {
    #[deprecated(note = "renamed to `has_same_metadata`")]
    pub fn is_like(&self, other: &Self) -> bool {
        self.has_same_metadata(other)
    }
}

impl RangeSet {
    #[deprecated(note = "renamed to `leading_run`")]
    pub fn stretch(&self, range: Range<u64>) -> (u64, bool) {
        self.leading_run(range)
    }
}

impl TraceMessage {
    #[deprecated(note = "renamed to `new`")]
    pub fn of(record: &Record<'_>, seen: &Observation<'_>) -> Option<Self> {
        Self::new(record, seen)
    }
}

impl Command {
    #[deprecated(note = "renamed to `inner`")]
    pub fn deed(&self) -> &Self {
        self.inner()
    }
}

impl Applied {
    #[deprecated(note = "renamed to `peer_commands`")]
    pub fn to_tell(&self, command: &Command, own: impl Fn(&QueueMeta) -> bool) -> Vec<Command> {
        self.peer_commands(command, own)
    }

    #[deprecated(note = "renamed to `prematurely_deleted_exchange`")]
    pub fn collected_too_early(&self, command: &Command) -> Option<(Command, Vec<BindingSpec>)> {
        self.prematurely_deleted_exchange(command)
    }
}

impl Change {
    #[deprecated(note = "renamed to `follow_up_command`")]
    pub fn consequence(&self) -> Option<Command> {
        self.follow_up_command()
    }
}

impl Topology {
    #[deprecated(note = "renamed to `apply_committed`")]
    pub fn apply_agreed(
        &mut self,
        command: &Command,
        now: Timestamp,
    ) -> Result<Applied, BrokerError> {
        self.apply_committed(command, now)
    }

    #[deprecated(note = "renamed to `submit`")]
    pub fn offer(
        &mut self,
        command: &Command,
        now: Timestamp,
    ) -> Result<Option<Applied>, BrokerError> {
        self.submit(command, now)
    }

    #[deprecated(note = "renamed to `apply_from_peer`")]
    pub fn follow(&mut self, command: &Command, now: Timestamp) -> Result<Applied, BrokerError> {
        self.apply_from_peer(command, now)
    }

    #[deprecated(note = "renamed to `init_transient_ids`")]
    pub fn number_transient(&mut self, boot: u32) {
        self.init_transient_ids(boot)
    }

    #[deprecated(note = "renamed to `binding_prerequisite`")]
    pub fn before_binding(&self, spec: &BindingSpec) -> Option<Command> {
        self.binding_prerequisite(spec)
    }

    #[deprecated(note = "renamed to `deferred_clone`")]
    pub fn copier(&self) -> impl FnOnce() -> Self + Send + use<> {
        self.deferred_clone()
    }

    #[deprecated(note = "renamed to `is_future_queue_id`")]
    pub fn is_to_come(&self, queue: QueueId) -> bool {
        self.is_future_queue_id(queue)
    }
}

impl Grant {
    #[deprecated(note = "renamed to `from_scopes`")]
    pub fn of<'a>(
        scopes: impl IntoIterator<Item = &'a str>,
        expires_at: Option<Timestamp>,
    ) -> (Self, Vec<Arc<str>>) {
        Self::from_scopes(scopes, expires_at)
    }

    #[deprecated(note = "renamed to `allows_vhost`")]
    pub fn enters(&self, vhost: &str) -> bool {
        self.allows_vhost(vhost)
    }
}

impl User {
    #[deprecated(note = "renamed to `from_token`")]
    pub fn of_token(name: Arc<str>, tags: Vec<Arc<str>>, grant: Grant) -> Self {
        Self::from_token(name, tags, grant)
    }
}

impl<'a> Routable<'a> {
    #[deprecated(note = "renamed to `from_record`")]
    pub fn of_record(record: &Record<'a>, routing_keys: &'a [&'a [u8]]) -> Self {
        Self::from_record(record, routing_keys)
    }

    #[deprecated(note = "renamed to `from_keys`")]
    pub fn by_keys(routing_keys: &'a [&'a [u8]]) -> Self {
        Self::from_keys(routing_keys)
    }
}

impl Routed {
    #[deprecated(note = "renamed to `depends_only_on_keys`")]
    pub fn by_key_alone(&self) -> bool {
        self.depends_only_on_keys()
    }

    #[deprecated(note = "renamed to `is_only_delayed`")]
    pub fn only_waits(&self) -> bool {
        self.is_only_delayed()
    }
}

impl QueueMeta {
    /// Computes the settings that [`Self::settings`] lacks, from the arguments and the policies.
    #[must_use]
    pub fn extensions(&self) -> QueueExtensions {
        let settings = self.effective_settings(DeliveryLimitRules::default());
        QueueExtensions {
            visibility_timeout: settings.visibility_timeout_ms,
            deduplicates_message_id: settings.deduplicates_message_id,
            message_group_header: settings.message_group_header,
        }
    }

    #[deprecated(note = "renamed to `is_backing_queue`")]
    pub fn is_of_exchange(&self) -> bool {
        self.is_backing_queue()
    }

    #[deprecated(note = "renamed to `display_arguments`")]
    pub fn shown_arguments(&self) -> Table {
        self.display_arguments()
    }
}

impl Exchange {
    #[deprecated(note = "renamed to `backing_queue`")]
    pub fn own_queue(&self) -> Option<String> {
        self.backing_queue()
    }
}

impl ExchangeState {
    #[deprecated(note = "renamed to `admit`")]
    pub fn pass(
        &mut self,
        properties: &[u8],
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        self.admit(properties, now, keep)
    }
}

impl RetainedMessage {
    #[deprecated(note = "renamed to `to_replay_block`")]
    pub fn renewed(&self, now: Timestamp) -> Block {
        self.to_replay_block(now)
    }
}

impl DelayedRetry {
    #[deprecated(note = "renamed to `applies_to`")]
    pub fn is_for(&self, failed: bool) -> bool {
        self.applies_to(failed)
    }
}

impl Event {
    #[deprecated(note = "renamed to `into_message`")]
    pub fn notice(self, now: Timestamp) -> Option<EventMessage> {
        self.into_message(now)
    }
}

impl ClusterEvent {
    #[deprecated(note = "renamed to `is_warning`")]
    pub fn is_trouble(self) -> bool {
        self.is_warning()
    }
}

impl ClientInfo<'_> {
    #[deprecated(note = "renamed to `consumer_created`")]
    pub fn consumes(&self, queue: &str, spec: &ConsumerSpec) -> Event {
        self.consumer_created(queue, spec)
    }

    #[deprecated(note = "renamed to `cancelled_by_broker`")]
    pub fn lost_consumer(&self, queue: &str, spec: &ConsumerSpec) -> Event {
        self.cancelled_by_broker(queue, spec)
    }
}

impl ConsumerInfo<'_> {
    #[deprecated(note = "renamed to `queue_deleted`")]
    pub fn lost_queue(&self, settings: &QueueSettings, by: Option<&str>) -> Option<Event> {
        self.queue_deleted(settings, by)
    }
}

impl RedriveView {
    #[deprecated(note = "renamed to `new`")]
    pub fn begun(id: u64, wanted: Redrive, started: Timestamp) -> Self {
        Self::new(id, wanted, started)
    }
}

/// The released paths in [`crate::parameter`].
pub(crate) mod parameter {
    pub use crate::legacy::topology::owner::check_link;
}

/// The released paths in [`crate::parameter::owner`].
pub(crate) mod owner {
    pub use crate::legacy::topology::owner::{
        is_same_definition, set_downstream_name, since, without,
    };
    pub use crate::topology::link_owners::downstream_name;
}

/// The released paths in [`crate::parameter::uris`].
pub(crate) mod uris {
    pub use crate::legacy::topology::owner::redacted;
}
