//! Locks that any client of their queue can renew or settle.
//!
//! A lock is a delivery with a visibility timeout, and has a [`LockId`]. Its subscriber keeps it
//! while the consumer runs, and then hands it over to the node's [`DetachedLocks`]. The queue sees
//! an unacknowledged delivery to that node throughout, so a change of leader needs nothing new.
//!
//! [`DetachedLocks`]: super::DetachedLocks

use std::sync::Arc;

use leveret_model::queue::lookup::Found;
use leveret_model::view::holders::HolderId;
use leveret_model::{ChannelKey, ConsumerId};

use super::{CreditSubscriber, SubscribeContext, Subscriber, Tags};
use crate::broker::{Broker, Call};
use crate::lock::{FormerConsumer, LockHandOver, LockId, LockRequest, LockResult};
use crate::objects::ObjectCharge;

/// The estimated memory of a detached lock.
pub const DETACHED_LOCK_BYTES: usize = 160;

/// The estimated memory that a consumer and its connection keep while they have detached locks.
pub const FORMER_CONSUMER_BYTES: usize = 4096;

impl Subscriber {
    /// Returns the tag of the unsettled delivery that has this lock, if it is one of these.
    #[must_use]
    pub fn tag_of_lock(&self, lock: LockId) -> Option<u64> {
        let tag = lock.number.checked_sub(self.outstanding.lock_base()?)?;
        (lock.connection == self.key.connection && self.is_unacked(tag)).then_some(tag)
    }

    /// Renews or settles a lock. Returns `None` if this subscriber does not have it.
    pub fn serve_lock<B: Broker>(
        &mut self,
        request: &LockRequest,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Option<LockResult> {
        let tag = self.tag_of_lock(request.lock)?;
        let delivered = self.outstanding.get(tag)?;
        if delivered.queue != request.queue || !self.is_locked(tag, cx.now) {
            return Some(request.lost());
        }
        let Some(settlement) = &request.settlement else {
            return self.renew_lock(tag, cx).map(|until| Ok(Found::LockedUntil(until)));
        };
        if let Some(amendment) = settlement.amendment_by(self.key, delivered.consumer?) {
            let call = Call::Amend { queue: request.queue, position: delivered.seq, amendment };
            cx.broker.call(self.key, call);
        }
        let settled = self.settle(Tags::One(tag), settlement.how, cx);
        Some(settled.map_or_else(|_| request.lost(), |()| Ok(Found::Done)))
    }

    /// Ends all locks without a failed delivery. The consumers go on.
    pub fn end_locks<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        if self.outstanding.lock_base().is_none() {
            return;
        }
        let ChannelKey { connection, number: channel, .. } = self.key;
        let with_queue = |id: &ConsumerId| Some((*id, cx.consumers.get(*id)?.queue));
        for (id, queue) in Vec::from_iter(self.by_tag.values().filter_map(with_queue)) {
            self.release(queue, HolderId { connection, channel, consumer: Some(id) }, cx);
        }
        self.resume(cx.broker);
    }
}

impl CreditSubscriber {
    /// Ends the consumer, and passes its locks to the node.
    ///
    /// They end as in [`Subscriber::close`] instead if the node is stopping, or if they exceed the
    /// bounds on what the clients of a connection, a vhost or the node may keep.
    pub fn detach_locks<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        if let Some(charge) = self.charge_for_locks(cx) {
            let channel = self.subscriber.key;
            let consumer =
                FormerConsumer { channel, id: self.id(), queue: self.queue(), _charge: charge.0 };
            let locks = self.subscriber.outstanding.take_locks(cx);
            let hand_over = LockHandOver { consumer: Arc::new(consumer), locks };
            cx.client.call(channel, Call::KeepLocks(hand_over), cx.broker);
        }
        self.subscriber.close(cx);
    }

    fn charge_for_locks<B: Broker>(&self, cx: &SubscribeContext<'_, B>) -> Option<ObjectCharge> {
        let n_locks = usize::try_from(self.subscriber.n_locks()).ok()?;
        let is_deleted = cx.broker.topology().queue_by_id(self.queue()).is_none();
        if n_locks == 0 || is_deleted || cx.broker.is_shutting_down() {
            return None;
        }
        let bytes = FORMER_CONSUMER_BYTES + n_locks * DETACHED_LOCK_BYTES;
        ObjectCharge::new(bytes, cx.client, &*cx.broker).ok()
    }
}
