//! Queue metadata in the topology. It is immutable: a policy change replaces it.

pub(crate) mod conditions;
#[doc(hidden)]
pub mod history;

use crate::behaviour::{self, Behaviour, Behaviours, forward};
use crate::error::{BrokerError, ResourceName};
use crate::ids::{ConnectionId, QueueId};
use crate::names;
use crate::policy::{Policy, merge};
use crate::settings::{
    DeadLetterTarget, DeliveryLimitRules, EffectiveSettings, QueueKind, QueueSettings,
};
use conditions::DeleteConditions;
use leveret_codec::{Table, Value};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The metadata of a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueMeta {
    /// The queue's id on this node. A queue that is deleted and declared again gets a new id.
    pub id: QueueId,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name.
    pub name: Arc<str>,
    /// Whether the queue survives a restart. Always false for an exclusive queue.
    pub durable: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// The type.
    pub kind: QueueKind,
    /// The connection that owns the queue, if it is exclusive.
    pub exclusive_owner: Option<ConnectionId>,
    /// The declared arguments.
    pub arguments: Table,
    /// The merged arguments and policies, shared with the running queue.
    pub settings: Arc<QueueSettings>,
    /// The policy that applies.
    pub policy: Option<Arc<Policy>>,
    /// The operator policy that applies.
    pub operator_policy: Option<Arc<Policy>>,
    /// The declaring user.
    pub created_by: Arc<str>,
}

impl QueueMeta {
    /// Returns the resource name used in error texts.
    #[must_use]
    pub fn resource(&self) -> ResourceName {
        ResourceName::queue(&self.vhost, self.name.clone())
    }

    /// Returns whether the queue has a requeue limit, so that every requeue by a client counts as a
    /// failed delivery.
    #[must_use]
    pub fn limits_requeues(&self) -> bool {
        self.settings.delivery_limit.is_some() && merge::requeue_limit(self.sources()).is_some()
    }

    /// Computes the settings that apply on a node with these rules. [`Self::settings`] follows the
    /// default rules, because the topology is the same on every node.
    #[doc(hidden)]
    #[must_use]
    pub fn effective_settings(&self, rules: DeliveryLimitRules) -> EffectiveSettings {
        let mut behaviours = self.declared_behaviours();
        if self.kind != QueueKind::Stream && self.forward_target().is_some() {
            behaviours = behaviours.with(Behaviour::Forwards);
        }
        merge::effective(&self.settings, self.sources(), behaviours, rules)
    }

    /// Returns whether every requeue by a client counts as a failed delivery under these rules.
    #[doc(hidden)]
    #[must_use]
    pub fn counts_requeues_under(&self, rules: DeliveryLimitRules) -> bool {
        let is_quorum_3 = rules == DeliveryLimitRules::Rabbit3 && self.kind == QueueKind::Quorum;
        is_quorum_3 && !self.declared_behaviours().has(Behaviour::LocksDeliveries)
            || self.limits_requeues()
    }

    /// Returns whether the queue has [`Behaviour::NumbersMessages`].
    #[doc(hidden)]
    #[must_use]
    pub fn numbers_messages(&self) -> bool {
        self.declared_behaviours().has(Behaviour::NumbersMessages)
    }

    /// Returns whether the queue also takes the messages whose topic matches level by level, and
    /// not only those whose routing key matches.
    #[doc(hidden)]
    #[must_use]
    pub fn matches_topic_levels(&self) -> bool {
        behaviour::matches_topic_levels(&self.name)
    }

    /// Returns the exchange and routing key to which the queue forwards its messages, if it does.
    #[doc(hidden)]
    #[must_use]
    pub fn forward_target(&self) -> Option<DeadLetterTarget> {
        forward::target_of(&self.arguments)
    }

    fn declared_behaviours(&self) -> Behaviours {
        behaviour::of_queue(&self.name, self.kind, &self.arguments)
    }

    /// Returns whether the queue delivers only to the owners of sessions.
    #[doc(hidden)]
    #[must_use]
    pub fn requires_session(&self) -> bool {
        merge::requires_session(self.sources())
    }

    fn sources(&self) -> merge::Sources<'_> {
        let policy = self.policy.as_deref();
        let operator = self.operator_policy.as_deref();
        let policies = merge::Policies { policy, operator };
        merge::Sources { kind: self.kind, arguments: &self.arguments, policies }
    }

    /// Returns whether the queue backs an exchange, and is created and deleted with it.
    #[must_use]
    pub fn is_backing_queue(&self) -> bool {
        names::backed_exchange_of(&self.name).is_some()
    }

    /// Returns the topic whose scheduled messages the queue holds, if it is such a backing queue.
    #[doc(hidden)]
    #[must_use]
    pub fn scheduling_topic(&self) -> Option<&str> {
        names::scheduling_topic_of(&self.name)
    }

    /// Returns whether the queue is the internal stream with the vhost's sessions and retained
    /// messages.
    #[doc(hidden)]
    #[must_use]
    pub fn is_state_stream(&self) -> bool {
        behaviour::is_state_stream(&self.name)
    }

    /// Checks that `connection` may use the queue.
    ///
    /// # Errors
    /// [`BrokerError::ResourceLocked`] when it belongs to another connection.
    // rabbitmq: an exclusive queue returns 405 to other connections
    pub fn check_owner(&self, connection: ConnectionId) -> Result<(), BrokerError> {
        match self.exclusive_owner {
            Some(owner) if owner != connection => Err(BrokerError::ResourceLocked(self.resource())),
            _ => Ok(()),
        }
    }

    /// Returns whether a delete only empties the queue. A topic needs its schedule queue, which
    /// scripts that delete all queues find in the list.
    #[doc(hidden)]
    #[must_use]
    pub fn is_purged_by_delete(&self, only: DeleteConditions) -> bool {
        self.scheduling_topic().is_some() && only == DeleteConditions::default()
    }

    /// Returns the delete conditions that apply to this queue type. A quorum queue rejects them,
    /// and a stream ignores them.
    ///
    /// # Errors
    /// [`BrokerError::DeleteFlag`], or [`BrokerError::SystemExchange`] for a backing queue, which
    /// is deleted only with its exchange.
    // rabbitmq: queue.delete
    pub fn check_delete(&self, only: DeleteConditions) -> Result<DeleteConditions, BrokerError> {
        if self.is_backing_queue() {
            return Err(BrokerError::SystemExchange(self.resource()));
        }
        let refused = |flag: &str| {
            let queue = self.resource();
            let kind = self.kind;
            Err(BrokerError::DeleteFlag { queue, flag: flag.into(), kind })
        };
        match self.kind {
            QueueKind::Classic => Ok(only),
            QueueKind::Quorum if only.if_unused => refused("if-unused"),
            QueueKind::Quorum if only.if_empty => refused("if-empty"),
            QueueKind::Quorum | QueueKind::Stream => Ok(DeleteConditions::default()),
        }
    }

    /// Returns the arguments including `x-queue-type`, which RabbitMQ 4 shows for every queue.
    #[must_use]
    pub fn display_arguments(&self) -> Table {
        let mut table = self.arguments.clone();
        if !table.contains_key(crate::arguments::QUEUE_TYPE) {
            let name = Value::LongString(self.kind.name().as_bytes().to_vec());
            table.0.push((crate::arguments::QUEUE_TYPE.into(), name));
        }
        table
    }
}
