//! Finds the message of a lock token, and keeps the locks that have no link: those whose link has
//! ended, and those of deferred messages. They end with their time or with the connection.

use std::collections::{BTreeMap, BTreeSet};

use leveret_frontend::ChannelStats;
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::subscriber::{CreditSubscriber, Input, SubscribeContext, Subscriber};
use leveret_model::queue::lookup::{self, Lookup};
use leveret_model::{ConsumerId, QueueId, Timestamp};

use crate::dialect::service_bus::condition::lock_lost;
use crate::dialect::service_bus::locks::LockToken;
use crate::fault::Handled;
use crate::sessions::Sessions;
use crate::shared::Context;

#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// The subscribers of links that have ended, by the serial of those.
    orphans: BTreeMap<u32, CreditSubscriber>,
    deferred: BTreeMap<LockToken, DeferredLock>,
    expiries: BTreeSet<(Timestamp, LockToken)>,
    stats: ChannelStats,
}

/// The lock of a deferred message. The queue's leader keeps it, and ends it by itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeferredLock {
    pub(super) queue: QueueId,
    /// The number by which the leader knows this receipt of the message.
    pub(super) holder: u64,
    /// The consumer that holds the message's session, if its queue has sessions.
    pub(super) owner: Option<ConsumerId>,
    pub(super) until: Timestamp,
}

impl Locks {
    /// Takes over the locks of the links that have ended, and ends those of their sessions.
    pub(super) fn adopt<B: Broker>(&mut self, cx: &mut Context<'_, B>) {
        let Some(bus) = &mut cx.shared.bus else { unreachable!("the dialect has its state") };
        self.orphans.extend(bus.orphaned.drain(..));
        for owner in std::mem::take(&mut bus.former_owners) {
            let ended = self.of_session(owner, cx.now);
            ended.iter().for_each(|(token, _)| self.forget(*token));
            unlock(ended, cx);
        }
    }

    /// Runs `work` on the subscriber of `queue` that has made the delivery with this token.
    pub(super) fn with_subscriber<B: Broker, T>(
        &mut self,
        (queue, token): (QueueId, LockToken),
        sessions: &mut Sessions,
        cx: &mut Context<'_, B>,
        work: impl FnOnce(&mut CreditSubscriber, &mut SubscribeContext<'_, B>) -> Handled<T>,
    ) -> Handled<T> {
        let found = match self.orphans.get_mut(&token.owner) {
            Some(credit) => Some((credit, &mut self.stats)),
            None => (sessions.find_feed(|key, _| key.incarnation == token.owner))
                .map(|(feed, stats)| (&mut feed.credit, stats)),
        };
        let is_own = token.nonce == cx.shared.terms.nonce;
        let found = found.filter(|(credit, _)| is_own && credit.queue() == queue);
        let (credit, stats) = found.ok_or_else(lock_lost)?;
        let result = work(credit, &mut cx.for_subscriber(stats));
        if credit.subscriber.n_locks() == 0 {
            self.orphans.remove(&token.owner);
        }
        result
    }

    /// Returns the lock of a deferred message of `queue`, unless it has ended.
    pub(super) fn deferred(
        &self,
        queue: QueueId,
        token: LockToken,
        now: Timestamp,
    ) -> Option<DeferredLock> {
        self.deferred.get(&token).copied().filter(|lock| lock.queue == queue && now < lock.until)
    }

    /// Returns the locks of the deferred messages that the owner of a session has received.
    pub(super) fn of_session(
        &self,
        owner: ConsumerId,
        now: Timestamp,
    ) -> Vec<(LockToken, DeferredLock)> {
        let all = self.deferred.iter().map(|(token, lock)| (*token, *lock));
        all.filter(|(_, lock)| lock.owner == Some(owner) && now < lock.until).collect()
    }

    /// Records a new or renewed lock of a deferred message, and forgets those that have ended.
    pub(super) fn keep(&mut self, token: LockToken, lock: DeferredLock, now: Timestamp) {
        while let Some(&(_, ended)) = self.expiries.first().filter(|(until, _)| *until <= now) {
            self.forget(ended);
        }
        self.forget(token);
        self.deferred.insert(token, lock);
        self.expiries.insert((lock.until, token));
    }

    pub(super) fn forget(&mut self, token: LockToken) {
        if let Some(lock) = self.deferred.remove(&token) {
            assert!(self.expiries.remove(&(lock.until, token)), "each lock has its expiry");
        }
    }

    pub(crate) fn check_timeouts<B: Broker>(&mut self, input: Input, cx: &mut Context<'_, B>) {
        self.visit(cx, |credit, cx| _ = credit.check_timeouts(input, cx));
    }

    pub(crate) fn visit_subscribers<B: Broker>(
        &mut self,
        cx: &mut Context<'_, B>,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.visit(cx, |credit, cx| visit(&mut credit.subscriber, cx));
    }

    fn visit<B: Broker>(
        &mut self,
        cx: &mut Context<'_, B>,
        mut visit: impl FnMut(&mut CreditSubscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.orphans.retain(|_, credit| {
            visit(credit, &mut cx.for_subscriber(&mut self.stats));
            credit.subscriber.n_locks() > 0
        });
    }

    /// Returns all messages. They count as failed deliveries only if the connection was lost.
    pub(super) fn close<B: Broker>(mut self, cx: &mut Context<'_, B>) {
        let is_lost = cx.shared.bus.as_ref().is_some_and(|bus| bus.is_lost);
        self.visit_subscribers(cx, |subscriber, cx| {
            if is_lost { _ = subscriber.close(cx) } else { subscriber.close_in_order(cx) }
        });
        unlock(self.deferred, cx);
    }
}

/// Ends locks of deferred messages without waiting. If that fails, they end with their time.
fn unlock<B: Broker>(
    locks: impl IntoIterator<Item = (LockToken, DeferredLock)>,
    cx: &mut Context<'_, B>,
) {
    let mut by_holder: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for (token, lock) in locks.into_iter().filter(|(_, lock)| cx.now < lock.until) {
        by_holder.entry((lock.queue, lock.holder)).or_default().push(token.tag);
    }
    let key = cx.shared.next_key(0);
    for ((queue, holder), numbers) in by_holder {
        let (how, headers) = (lookup::DeferredSettlement::Release, Vec::new());
        let lookup = Lookup::Settle { numbers, holder, how, headers };
        cx.broker.call(key, Call::Lookup { queue, ticket: 0, lookup });
    }
}
