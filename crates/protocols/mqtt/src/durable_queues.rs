//! The type and the expiry that the settings ask of the queues of persistent sessions and shared
//! subscriptions, and the changes that give them to older and imported queues.

use std::sync::Arc;

use leveret_model::command::QueueChange;
use leveret_model::limits::TTL_MS_MAX;
use leveret_model::names::MQTT_QUEUE_PREFIX;
use leveret_model::settings::DeliveryLimitRules;
use leveret_model::topology::queue_changes::{ArgumentPatch, Requester, refusal};
use leveret_model::view::changes::removes_sooner;
use leveret_model::{BrokerError, QueueKind, QueueMeta, Table, Timestamp, Topology};
use leveret_settings::mqtt::DurableQueueType;

use crate::Settings;
use crate::hub::Hub;
use crate::store::entry::SessionRecord;
use crate::topic;

const EXPIRES: &str = "x-expires";

/// The properties of a new durable queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueTerms {
    kind: QueueKind,
    /// The worker deletes a queue when its session ends; this is the longest that can take.
    expires_ms: Option<u64>,
}

impl QueueTerms {
    pub(crate) fn new(settings: &Settings, is_clustered: bool) -> Self {
        let kind = match settings.durable_queue_type {
            DurableQueueType::Quorum => QueueKind::Quorum,
            DurableQueueType::Auto if is_clustered => QueueKind::Quorum,
            DurableQueueType::Auto | DurableQueueType::Classic => QueueKind::Classic,
        };
        Self { kind, expires_ms: expires_ms(settings) }
    }

    pub(crate) fn arguments(self) -> Table {
        let mut arguments = Table::new();
        if let Some(ms) = self.expires_ms {
            arguments.insert(EXPIRES, ms as i64);
        }
        arguments.0.extend(self.type_arguments().0);
        arguments
    }

    fn type_arguments(self) -> Table {
        let mut arguments = Table::new();
        arguments.insert("x-queue-type", self.kind.name());
        if self.kind == QueueKind::Quorum {
            arguments.insert("x-delivery-limit", -1_i64);
        }
        arguments
    }

    pub(crate) fn expires_too_early(self, queue: &QueueMeta) -> bool {
        declared_expiry_ms(queue).unwrap_or(u64::MAX) < self.expires_ms.unwrap_or(u64::MAX)
    }

    /// Returns whether a queue should become a quorum queue. A mirrored one has its replicas.
    pub(crate) fn lacks_replicas(self, queue: &QueueMeta) -> bool {
        let policies = [&queue.policy, &queue.operator_policy].into_iter().flatten();
        let mut entries = policies.flat_map(|policy| policy.definition.iter());
        self.kind == QueueKind::Quorum
            && queue.kind == QueueKind::Classic
            && !entries.any(|(key, _)| &**key == "ha-mode")
    }

    /// Returns the change that gives a queue the type. It is refused if the queue would then drop
    /// messages that its policy now keeps or dead-letters.
    pub(crate) fn conversion(
        self,
        queue: &QueueMeta,
        topology: &Topology,
        now: Timestamp,
    ) -> Result<QueueChange, BrokerError> {
        let arguments = self.type_arguments().0.into_iter();
        let patch = ArgumentPatch(arguments.map(|(name, value)| (name, Some(value))).collect());
        let change = topology.queue_change(queue, &patch, Requester::Broker, now)?;
        let preview =
            topology.preview_queue_change(&change, &patch, DeliveryLimitRules::default())?;
        // Whatever its backlog is now, more can arrive before the change is applied.
        if removes_sooner(&queue.settings, &preview.after.settings) {
            let reason = "a policy for quorum queues has a TTL, an expiry or a limit that could \
                          remove its messages; change that policy, or run `leveret queue change \
                          NAME --type quorum --set x-delivery-limit=-1`";
            return Err(refusal(queue, reason));
        }
        Ok(change)
    }

    /// Returns the change that gives a queue the expiry.
    pub(crate) fn expiry_change(
        self,
        queue: &QueueMeta,
        topology: &Topology,
        now: Timestamp,
    ) -> Result<QueueChange, BrokerError> {
        let value = self.expires_ms.map(|ms| (ms as i64).into());
        let patch = ArgumentPatch(vec![(EXPIRES.to_owned(), value)]);
        topology.queue_change(queue, &patch, Requester::Broker, now)
    }
}

impl Hub {
    /// Returns whether the settings ask for quorum queues even on a standalone broker.
    #[must_use]
    pub fn always_converts(&self) -> bool {
        self.settings.durable_queue_type == DurableQueueType::Quorum
    }

    /// Returns whether the workers of a cluster at feature level 3 have yet to make a queue a
    /// quorum queue.
    #[must_use]
    pub fn awaits_conversion(&self, queue: &QueueMeta, topology: &Topology) -> bool {
        matches!(self.check_conversion(queue, topology), Some(Ok(())))
    }

    /// Returns whether they can do so, or `None` if the queue is not to become one.
    #[must_use]
    pub fn check_conversion(
        &self,
        queue: &QueueMeta,
        topology: &Topology,
    ) -> Option<Result<(), BrokerError>> {
        let terms = QueueTerms::new(&self.settings, true);
        let is_due = is_durable_queue(queue) && terms.lacks_replicas(queue);
        is_due.then(|| terms.conversion(queue, topology, Timestamp(0)).map(drop))
    }
}

fn expires_ms(settings: &Settings) -> Option<u64> {
    Some(u64::from(settings.max_session_expiry_interval_seconds.max(1)) * 1000)
        .filter(|ms| *ms <= TTL_MS_MAX)
}

/// Returns whether a queue is that of a persistent session or of a shared subscription.
pub(crate) fn is_durable_queue(queue: &QueueMeta) -> bool {
    queue.durable
        && queue.kind != QueueKind::Stream
        && queue.name.starts_with(MQTT_QUEUE_PREFIX)
        && ["qos1", "qos0", "-shared"].iter().any(|suffix| queue.name.ends_with(suffix))
}

/// Returns the name of the queue in which RabbitMQ keeps a session's QoS 0 subscriptions.
pub(crate) fn qos0_queue(client_id: &str) -> Arc<str> {
    format!("{MQTT_QUEUE_PREFIX}{client_id}qos0").into()
}

pub(crate) fn declared_expiry_ms(queue: &QueueMeta) -> Option<u64> {
    u64::try_from(queue.arguments.get(EXPIRES)?.as_i64()?).ok()
}

/// Returns the expiry in seconds if a policy sets it. The argument is the broker's to change.
pub(crate) fn policy_expiry_s(queue: &QueueMeta) -> Option<u32> {
    let ms = queue.settings.expires.filter(|ms| Some(*ms) != declared_expiry_ms(queue))?;
    Some(u32::try_from(ms / 1000).unwrap_or(u32::MAX))
}

/// Returns an offline session without the former limit that has shortened its expiry, if one has.
///
/// A record has the expiry that its client asked for, except that release 0.3 applied the limit of
/// its time. The session's queues have that limit as their `x-expires` until they are changed.
pub(crate) fn without_former_limit(
    record: &SessionRecord,
    vhost: &str,
    topology: &Topology,
    settings: &Settings,
) -> Option<SessionRecord> {
    let recorded_ms = Some(u64::from(record.expiry_s) * 1000);
    if record.ends_within(u32::MAX).is_none() || recorded_ms == expires_ms(settings) {
        return None;
    }
    let own = record.queue.and_then(|id| topology.queue_by_id(id));
    let names = record.shares.iter().map(|share| topic::shared_queue(&share.filter));
    let mut queues = own.into_iter().chain(names.filter_map(|name| topology.queue(vhost, &name)));
    let is_limited = queues.any(|queue| declared_expiry_ms(queue) == recorded_ms);
    is_limited.then(|| SessionRecord { expiry_s: u32::MAX, ..record.clone() })
}
