//! The consumers of a connection, and the deadline of their deliveries.

use std::sync::Arc;

use leveret_codec::{ReplyCode, Table};
use leveret_model::settings::DeliveryLimitRules;
use leveret_model::{ConsumerId, Delivery, QueueId, Settlement, Timestamp, Topology};

use super::deadline::DeliveryDeadline;
use super::member::Memberships;
use super::visibility;
use crate::broker::{Broker, Watchers};
use crate::client::ClientState;
use crate::config::ConnectionSettings;
use crate::error::ErrorReply;
use crate::info::ConsumerInfo;
use crate::objects::ObjectCharge;
use crate::small_map::SmallMap;

/// The purpose for which a client holds messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It processes them. Timeouts apply, and a requeue may count as a failed delivery.
    Application,
    /// It is a shovel or federation link. Neither the time for which it holds a message nor its
    /// requeues count against that message.
    Link,
    /// It inspects or moves them for an operator. No timeout applies, and it chooses itself whether
    /// a requeue counts.
    Operator,
}

/// The consumers of all channels of one connection.
#[derive(Debug)]
pub struct Consumers {
    config: Arc<ConnectionSettings>,
    role: Role,
    hears_cancels: bool,
    /// Whether it has had a consumer with credit or a window, whose protocol says which requeues
    /// have failed.
    names_failures: bool,
    by_id: SmallMap<ConsumerId, Consumer>,
    deadline: DeliveryDeadline,
    /// `Some` once it has joined a group of a stream.
    pub(super) memberships: Option<Box<Memberships>>,
}

/// The connection's record of a consumer.
#[derive(Clone, Debug)]
pub struct Consumer {
    /// The consumer's id.
    pub id: ConsumerId,
    /// The channel's number.
    pub channel: u16,
    /// The name by which the client knows it.
    pub tag: Arc<str>,
    /// The queue.
    pub queue: QueueId,
    pub(super) queue_name: Arc<str>,
    pub(super) no_ack: bool,
    pub(super) exclusive: bool,
    pub(super) prefetch: u16,
    pub(super) arguments: Table,
    /// Whether the timeouts of its queue apply to it.
    pub(super) is_timed: bool,
    /// The acknowledgement timeout in milliseconds; 0 means none.
    pub(super) consumer_timeout_ms: u64,
    /// The queue's visibility timeout in milliseconds; 0 means none.
    pub(super) visibility_ms: u64,
    /// Whether its deliveries carry a receipt.
    pub(super) has_receipts: bool,
    /// Whether it is the link of a federated exchange, whose deliveries have their `BCC` header.
    pub(super) gets_bcc: bool,
    /// Whether it is in credit mode.
    pub(super) has_credit: bool,
    /// Whether its protocol has a window.
    pub(super) has_window: bool,
    /// Whether its deliveries lack the headers of their return counts, as in a classic queue.
    pub(super) hides_returns: bool,
    /// `None` with a window, where the protocol counts its subscriptions instead.
    pub(super) charge: Option<Arc<ObjectCharge>>,
}

/// A delivery with its consumer; the input of [`Subscriber::deliver`](super::Subscriber::deliver).
#[derive(Debug)]
pub struct Recipient<'a, 'b> {
    pub(super) consumer: &'a Consumer,
    pub(super) delivery: &'b Delivery,
    pub(super) deadline: &'a mut DeliveryDeadline,
    pub(super) now: Timestamp,
}

impl Recipient<'_, '_> {
    /// Returns the number of the consumer's channel.
    #[inline]
    #[must_use]
    pub fn channel(&self) -> u16 {
        self.consumer.channel
    }
}

impl Consumers {
    /// Creates an empty table.
    #[must_use]
    pub fn new(config: Arc<ConnectionSettings>, role: Role) -> Self {
        Self {
            config,
            role,
            hears_cancels: false,
            names_failures: false,
            by_id: SmallMap::default(),
            deadline: DeliveryDeadline::default(),
            memberships: None,
        }
    }

    /// Changes the role, once the client has introduced itself.
    ///
    /// # Panics
    /// If the connection has consumers.
    pub fn set_role(&mut self, role: Role) {
        assert!(self.by_id.is_empty(), "the role decides the timeouts of a consumer");
        self.role = role;
    }

    /// Checks that a channel with `n_consumers` may have another one. It counts them only if there
    /// is a limit.
    ///
    /// # Errors
    /// The channel has reached `consumer_max_per_channel`.
    #[doc(hidden)]
    pub fn check_count(&self, n_consumers: impl FnOnce() -> usize) -> Result<(), ErrorReply> {
        match self.config.consumer_max_per_channel {
            Some(max) if n_consumers() >= max as usize => {
                let text = format!("reached maximum ({max}) of consumers per channel");
                Err(ErrorReply::new(ReplyCode::NOT_ALLOWED, &text))
            }
            _ => Ok(()),
        }
    }

    /// Records that the client can be told of a consumer's cancellation. A consumer timeout on a
    /// quorum queue then cancels the consumer instead of closing its channel.
    pub fn enable_cancel_notices(&mut self) {
        self.hears_cancels = true;
    }

    /// Returns whether [`Self::enable_cancel_notices`] was called.
    #[must_use]
    pub fn hears_cancels(&self) -> bool {
        self.hears_cancels
    }

    /// Finds the consumer of a delivery that is made at `now`, or `None` if it is gone.
    #[inline]
    pub fn recipient<'b>(
        &mut self,
        delivery: &'b Delivery,
        now: Timestamp,
    ) -> Option<Recipient<'_, 'b>> {
        let consumer = self.by_id.get(&delivery.consumer)?;
        Some(Recipient { consumer, delivery, deadline: &mut self.deadline, now })
    }

    /// Implements [`Protocol::tap`](crate::contract::Protocol::tap).
    pub fn tap<B: Broker>(
        &self,
        client: &ClientState,
        delivery: &Delivery,
        watchers: Watchers,
        broker: &mut B,
    ) {
        if let Some(consumer) = self.get(delivery.consumer) {
            client.tap_delivered(consumer.channel, consumer.queue, delivery, watchers, broker);
        }
    }

    /// Implements [`Protocol::refresh_settings`](crate::contract::Protocol::refresh_settings).
    pub fn refresh_settings(&mut self, topology: &Topology) {
        for (_, consumer) in self.by_id.iter_mut() {
            consumer.refresh_settings(topology);
        }
    }

    /// Returns when a delivery may time out next.
    #[inline]
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.deadline.due()
    }

    /// Returns the deadline of the connection's deliveries. Once it is due, every subscriber must
    /// [check its timeouts](super::Subscriber::check_timeouts).
    pub fn deadline(&mut self) -> &mut DeliveryDeadline {
        &mut self.deadline
    }

    #[inline]
    pub(super) fn get(&self, id: ConsumerId) -> Option<&Consumer> {
        self.by_id.get(&id)
    }

    pub(super) fn insert(&mut self, mut consumer: Consumer, topology: &Topology) {
        consumer.refresh_settings(topology);
        self.names_failures |= consumer.has_credit || consumer.has_window;
        self.by_id.insert(consumer.id, consumer);
    }

    pub(super) fn remove(&mut self, id: ConsumerId) -> Option<Consumer> {
        self.end_membership(id);
        self.by_id.remove(&id)
    }

    /// Forgets the group, if any, of a consumer that ends or does not start.
    pub(super) fn end_membership(&mut self, id: ConsumerId) {
        if let Some(memberships) = &mut self.memberships {
            memberships.remove(id);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn role(&self) -> Role {
        self.role
    }

    pub(super) fn config(&self) -> &ConnectionSettings {
        &self.config
    }

    /// Returns the settlement that a queue gets for the one that the client asks for.
    #[inline]
    pub(super) fn settlement<B: Broker>(
        &self,
        how: Settlement,
        queue: QueueId,
        consumer: Option<ConsumerId>,
        broker: &B,
    ) -> Settlement {
        match (how, self.role) {
            (Settlement::RequeueFailed, Role::Link) => Settlement::Requeue,
            (Settlement::Requeue, Role::Application) if !self.names_failures => {
                self.requeue_settlement(queue, consumer, broker)
            }
            _ => how,
        }
    }

    /// Returns the settlement of a client's requeue: a failure if the queue or the consumer's group
    /// counts every requeue. The queue cannot decide this, because the broker also requeues on its
    /// own account.
    #[cold]
    fn requeue_settlement<B: Broker>(
        &self,
        queue: QueueId,
        consumer: Option<ConsumerId>,
        broker: &B,
    ) -> Settlement {
        let topology = broker.topology();
        let rules = DeliveryLimitRules::of_version(&self.config.product_version);
        let member = self.memberships.as_ref().zip(consumer);
        let counts = member.is_some_and(|(all, id)| all.has_delivery_limit(id))
            || topology.queue_by_id(queue).is_some_and(|meta| meta.counts_requeues_under(rules));
        if counts && !broker.is_shutting_down() {
            Settlement::RequeueFailed
        } else {
            Settlement::Requeue
        }
    }
}

impl Consumer {
    /// Returns the name by which its channel finds it.
    pub(super) fn key(&self) -> &Arc<str> {
        if self.has_window { &self.queue_name } else { &self.tag }
    }

    /// Returns the acknowledgement timeout in milliseconds; 0 means none. A visibility timeout
    /// replaces it.
    #[inline]
    pub(super) fn ack_timeout_ms(&self) -> u64 {
        if self.visibility_ms > 0 { 0 } else { self.consumer_timeout_ms }
    }

    /// Reads the settings of its queue that a policy changes for a running consumer.
    fn refresh_settings(&mut self, topology: &Topology) {
        let Some(queue) = topology.queue_by_id(self.queue) else { return };
        self.hides_returns = self.has_credit && !queue.settings.counts_deliveries;
        if self.is_timed {
            self.visibility_ms = visibility::timeout_ms(queue, self.no_ack);
        }
    }

    pub(super) fn info(&self) -> ConsumerInfo {
        ConsumerInfo {
            id: self.id,
            tag: self.tag.clone(),
            queue: self.queue,
            queue_name: self.queue_name.clone(),
            no_ack: self.no_ack,
            exclusive: self.exclusive,
            prefetch: self.prefetch,
            arguments: self.arguments.clone(),
        }
    }
}
