//! The order in which producers get credit: fair queuing, with equal bytes for each connection.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use leveret_cluster::ids::NodeId;
use leveret_engine::{ConnectionId, QueueId, Timestamp};

use super::UnsentBlock;
use super::account::{Account, AccountKey, Receivers, STALLED_MS};

/// The publishes of one connection to one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProducerKey {
    pub(crate) connection: ConnectionId,
    pub(crate) queue: QueueId,
}

/// A producer that should try again.
pub(crate) struct Resumed {
    pub(crate) producer: ProducerKey,
    /// Whether it has left the line. It must then take its credit at once, even if it cannot send,
    /// or the waiters would leave and enter the line without end.
    pub(crate) has_turn: bool,
}

/// The producers that wait for the same accounts. There is at least one.
#[derive(Default)]
struct Group {
    by_place: BTreeSet<(u64, ProducerKey)>,
    places: BTreeMap<ProducerKey, u64>,
}

/// The accounts, and the producers that wait for them.
#[derive(Default)]
pub(super) struct CreditLine {
    accounts: BTreeMap<AccountKey, Account>,
    /// The size of each account at the last call of [`Self::take`].
    share: usize,
    groups: BTreeMap<Receivers, Group>,
    /// The highest place that was served. Places count bytes.
    served: u64,
    /// The last place of each connection that waits.
    last_places: BTreeMap<ConnectionId, u64>,
    /// Waiters that should look whether their queue still has a replica on a stalled member.
    retries: Vec<ProducerKey>,
    retry_at: Timestamp,
    pub(super) is_unlimited: bool,
    /// Whether huge blocks must wait, although they have credit.
    pub(super) awaits_huge_turn: bool,
}

impl CreditLine {
    pub(super) fn has_waiters(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Counts a block in its accounts and returns true, or puts its producer in line.
    pub(super) fn take(
        &mut self,
        producer: ProducerKey,
        receivers: Receivers,
        block: UnsentBlock<'_>,
        share: usize,
        now: Timestamp,
    ) -> bool {
        self.share = share;
        if block.is_urgent || !self.has_waiters() && self.has_credit(&receivers) {
            for key in receivers.keys {
                self.accounts.entry(key).or_default().add(block, now);
            }
            return true;
        }
        let group = self.groups.entry(receivers).or_default();
        if let Entry::Vacant(entry) = group.places.entry(producer) {
            let place = self.last_places.entry(producer.connection).or_default();
            *place = self.served.max(*place) + block.bytes as u64;
            entry.insert(*place);
            group.by_place.insert((*place, producer));
        }
        false
    }

    /// Returns a producer that should try again.
    pub(super) fn next(&mut self, now: Timestamp) -> Option<Resumed> {
        let Some((place, producer)) = self.first_with_credit(now) else {
            return self.next_retry(now).map(|producer| Resumed { producer, has_turn: false });
        };
        self.remove(producer);
        self.served = self.served.max(place);
        Some(Resumed { producer, has_turn: true })
    }

    /// Returns the first waiter that has credit. It may not take the credit that an earlier one is
    /// collecting, unless that waits for a stalled member or a turn.
    fn first_with_credit(&self, now: Timestamp) -> Option<(u64, ProducerKey)> {
        let mut groups = Vec::from_iter(&self.groups);
        groups.sort_by_key(|(_, group)| group.by_place.first());
        let mut reserved: Vec<AccountKey> = Vec::new();
        for (receivers, group) in groups {
            if self.has_credit(receivers)
                && !receivers.keys.iter().any(|key| reserved.contains(key))
            {
                return group.by_place.first().copied();
            }
            if !self.is_stalled(receivers, now) && !self.is_paused(receivers) {
                reserved.extend(&receivers.keys);
            }
        }
        None
    }

    /// Takes a producer out of the line. It has several places if its queue's ISR has changed.
    pub(super) fn remove(&mut self, producer: ProducerKey) {
        for group in self.groups.values_mut() {
            let Some(place) = group.places.remove(&producer) else { continue };
            assert!(group.by_place.remove(&(place, producer)), "a waiter is at its place");
            if self.last_places.get(&producer.connection) == Some(&place) {
                self.last_places.remove(&producer.connection);
            }
        }
        self.groups.retain(|_, group| !group.places.is_empty());
    }

    fn next_retry(&mut self, now: Timestamp) -> Option<ProducerKey> {
        if self.retries.is_empty() && now >= self.retry_at {
            self.retry_at = now.plus(STALLED_MS);
            let stalled =
                self.groups.iter().filter(|(receivers, _)| self.is_stalled(receivers, now));
            self.retries = stalled.flat_map(|(_, group)| group.places.keys()).copied().collect();
        }
        self.retries.pop()
    }

    /// Returns the members that must be asked for a grant now.
    pub(super) fn begin_requests(&mut self, now: Timestamp) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for ((node, _), account) in &mut self.accounts {
            // Half-full accounts ask too, so that the waiters do not stop at each in turn.
            if account.is_full(self.share / 2) && account.begin_request(now) {
                nodes.insert(*node);
            }
        }
        nodes
    }

    pub(super) fn note_grant(&mut self, from: NodeId) {
        for ((node, _), account) in &mut self.accounts {
            if *node == from {
                account.note_grant();
            }
        }
    }

    fn has_credit(&self, receivers: &Receivers) -> bool {
        self.is_unlimited
            || !self.is_paused(receivers) && self.full_accounts(receivers).next().is_none()
    }

    fn is_paused(&self, receivers: &Receivers) -> bool {
        receivers.is_huge && self.awaits_huge_turn
    }

    fn is_stalled(&self, receivers: &Receivers, now: Timestamp) -> bool {
        self.full_accounts(receivers).any(|account| account.is_stalled(now))
    }

    fn full_accounts(&self, receivers: &Receivers) -> impl Iterator<Item = &Account> {
        let accounts = receivers.keys.iter().filter_map(|key| self.accounts.get(key));
        accounts.filter(|account| account.is_full(self.share))
    }
}
