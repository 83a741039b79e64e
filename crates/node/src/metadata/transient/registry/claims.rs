//! Decides which of several non-durable queues has a name.
//!
//! Every node ranks the claims in the same order, and the loser's node deletes its queue. The order
//! is arbitrary for concurrent declares, because neither is answered yet. A declare that was
//! answered without a fenced node must beat the queue that this node brings back, so the later log
//! position wins.

use std::cmp::Reverse;

use leveret_cluster::ids::Incarnation;
use leveret_cluster::wire::routing::{Entry, Item, LogPosition, Tag};
use leveret_engine::{QueueDeclare, QueueId, Topology};

use super::key::Key;
use super::{Registry, queue_id, tags};
use crate::state::is_created_by;

impl Registry {
    /// Returns whether a queue of `origin` is missing from the routing table because another has
    /// its name. That one may be deleted already, so `origin` cannot be assumed to give way.
    pub(crate) fn is_outranked(&self, origin: Incarnation) -> bool {
        let mut losers = self.contested.iter().flat_map(|key| self.losers(key));
        losers.any(|queue| is_created_by(queue, origin))
    }

    /// Returns the number of names that several queues claim.
    pub(crate) fn n_contested(&self) -> usize {
        self.contested.len()
    }

    /// Returns the claims that this node has made from `since` on, in batches after `settled`.
    pub(crate) fn open_claims(
        &self,
        topology: &Topology,
        since: LogPosition,
        settled: u64,
    ) -> Vec<Tag> {
        let is_own = |id| is_created_by(id, self.me) && !topology.is_committed(id);
        let is_open =
            |entry: &&Entry| entry.made_at >= since && queue_id(entry).is_some_and(is_own);
        tags(self.set.own_after(settled).filter(is_open))
    }

    /// Moves claims to the current log position.
    pub(crate) fn renew_claims(&mut self, claims: &[Tag]) {
        for tag in claims {
            if let Some(item) = self.set.get(*tag).map(|entry| entry.item.clone()) {
                self.set.retract([*tag]);
                self.set.add(item, self.position);
            }
        }
    }

    /// Returns the queue with the latest log position, and then the lowest id. Feature level 0
    /// compares only the ids.
    pub(super) fn winner(&self, key: &Key) -> Option<&QueueDeclare> {
        let position = |made_at| Reverse(self.is_replicated().then_some(made_at));
        let best = self.claims(key).min_by_key(|(made_at, it)| (position(*made_at), it.id));
        best.map(|(_, declare)| declare)
    }

    /// Returns whether a claim waits for the outcome of this node's proposal.
    pub(crate) fn has_reserved(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Marks the names of those claims as dirty. Nothing else does that when a proposal fails.
    pub(crate) fn review_reserved(&mut self) {
        self.set.dirty.extend(self.reserved.iter().cloned());
    }

    /// Records whether several queues claim a name, including one that `is_reserved` for Raft.
    pub(super) fn note_contest(&mut self, key: &Key, is_reserved: bool) {
        if is_reserved && self.claims(key).next().is_some() {
            self.reserved.insert(key.clone());
        } else {
            self.reserved.remove(key);
        }
        if self.losers(key).next().is_some() {
            self.contested.insert(key.clone());
        } else {
            self.contested.remove(key);
        }
    }

    fn losers(&self, key: &Key) -> impl Iterator<Item = QueueId> + use<'_> {
        let is_reserved = self.reserved.contains(key);
        let winner = if is_reserved { None } else { self.winner(key).and_then(|it| it.id) };
        self.claims(key).filter_map(|(_, declare)| declare.id).filter(move |id| Some(*id) != winner)
    }

    /// The queues that claim a name, except those of fenced peers.
    fn claims(&self, key: &Key) -> impl Iterator<Item = (LogPosition, &QueueDeclare)> + use<'_> {
        let is_reachable =
            move |id| is_created_by(id, self.me) || self.home(id).is_some_and(|it| it.is_live);
        self.set.at(key).filter_map(move |entry| match &entry.item {
            Item::Queue(declare) if declare.id.is_some_and(is_reachable) => {
                Some((entry.made_at, declare))
            }
            _ => None,
        })
    }
}
