//! The transient queues, exchanges and bindings of the cluster, as a replicated set beside the
//! routing table.
//!
//! The transient part of the routing table is a function of this set and the Raft state. A change
//! to either marks keys as dirty, and [`Registry::reconcile`] updates the table. An entry that
//! cannot be installed stays in the set until it can, or until it is certain that it never will be.
//! The tables therefore converge for any order of Raft entries and peer messages.
//!
//! Work that grows with the set is done in steps: the merge of a peer's set, and the queues of a
//! process whose liveness has changed.
//!
//! This module records changes and sends nothing. A standalone broker has no registry.

mod claims;
mod deferred;
mod incoming;
mod key;
mod legacy;
mod reconcile;
mod set;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::limits::Limits;
use leveret_cluster::rare::Rare;
use leveret_cluster::wire::routing::{
    Delta, Entry, FullSet, Item, LogPosition, Tag, VersionVector,
};
use leveret_cluster::wire::transfer::{Fetch, Page};
use leveret_engine::{
    Applied, BindingSpec, Change, Command, Destination, Exchange, Outcome, QueueId, QueueMeta,
    Timestamp, Topology, TopologyCommand,
};

use self::key::Key;
use self::reconcile::is_installed;
use self::set::EntrySet;
use crate::state::is_created_by;

pub(crate) use self::incoming::IncomingSet;

/// The maximum number of remembered deletions, for durable exchanges and for vhosts. At the limit
/// the older half is forgotten. A late entry that refers to a forgotten one stays until its origin
/// applies the deletion and retracts it.
const DELETIONS_MAX: usize = 4096;

/// A cluster member according to the Raft state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) is_live: bool,
}

#[derive(Default)]
pub(crate) struct Registry {
    me: Incarnation,
    set: EntrySet,
    backlog: Backlog,
    members: Vec<Member>,
    /// How far this node has applied the Raft log.
    position: LogPosition,
    /// Entries whose origin had applied more of the Raft log than this node. They are rechecked
    /// when this node reaches their position.
    ahead: BTreeSet<(LogPosition, Tag)>,
    /// For each origin with such an entry that cannot be installed yet, the log position that this
    /// node must reach before it acknowledges the origin's batches.
    blocked: BTreeMap<Incarnation, LogPosition>,
    /// The names that several queues claim.
    contested: BTreeSet<Key>,
    /// The claimed names that this node is about to take through Raft, which beats every claim.
    reserved: BTreeSet<Key>,
    deleted_exchanges: Deletions<Key>,
    deleted_vhosts: Deletions<Arc<str>>,
    /// Entries received at feature level 0 that have no log position yet, with their arrival times.
    provisional: BTreeMap<Tag, Timestamp>,
}

/// The log positions of recent deletions.
struct Deletions<K>(BTreeMap<K, LogPosition>);

impl<K> Default for Deletions<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Deletions<K> {
    fn note(&mut self, key: K, at: LogPosition) {
        if self.0.len() >= DELETIONS_MAX {
            let mut positions: Vec<_> = self.0.values().copied().collect();
            let median = *positions.select_nth_unstable(DELETIONS_MAX / 2).1;
            self.0.retain(|_, at| *at > median);
        }
        self.0.insert(key, at);
    }

    fn is_after(&self, key: &K, made_at: LogPosition) -> bool {
        self.0.get(key).is_some_and(|at| made_at < *at)
    }
}

fn tags<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<Tag> {
    entries.map(|entry| entry.tag).collect()
}

/// The id of a queue entry.
fn queue_id(entry: &Entry) -> Option<QueueId> {
    let Item::Queue(declare) = &entry.item else { return None };
    declare.id
}

impl Registry {
    pub(crate) fn new(me: Incarnation, members: Vec<Member>) -> Self {
        Self { me, set: EntrySet::new(me), members, ..Self::default() }
    }

    pub(super) fn me(&self) -> Incarnation {
        self.me
    }

    pub(crate) fn position(&self) -> LogPosition {
        self.position
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns whether a process has been replaced or forgotten. One that is newer than all members
    /// is not in this node's part of the Raft log yet.
    pub(super) fn has_ended(&self, process: Incarnation) -> bool {
        let processes = || self.members.iter().map(|member| member.incarnation);
        processes().any(|it| it > process) && processes().all(|it| it != process)
    }

    pub(crate) fn seen(&self) -> &VersionVector {
        self.set.seen()
    }

    /// Returns the number of the last merged batch of a process; 0 if there is none.
    pub(crate) fn last_batch(&self, origin: Incarnation) -> u64 {
        self.set.last_batch(origin)
    }

    pub(crate) fn full(&self) -> FullSet {
        self.set.full()
    }

    /// Takes a snapshot for a peer, in place of its previous one. No set may be partly merged.
    pub(super) fn open_snapshot(&mut self, peer: Incarnation) {
        self.set.open_snapshot(peer);
    }

    pub(super) fn close_snapshot(&mut self, peer: Incarnation) {
        self.set.close_snapshot(peer);
    }

    /// Returns a page of the requester's snapshot, if it has one.
    pub(super) fn page(&mut self, fetch: &Fetch) -> Option<Page> {
        self.set.page(fetch)
    }

    /// Whether the set is exchanged with peers, as it is from feature level 1 on.
    pub(super) fn is_replicated(&self) -> bool {
        self.last_batch(self.me) > 0
    }

    /// Returns whether an entry from `origin` is missing from the routing table only because this
    /// node is behind in the Raft log.
    pub(super) fn is_blocked(&self, origin: Incarnation) -> bool {
        self.blocked.contains_key(&origin)
    }

    /// Like [`Registry::is_blocked`], for any process.
    pub(super) fn is_any_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Returns the next batch of local changes for the peers. Call it until it returns `None`.
    pub(super) fn close_batch(&mut self) -> Option<Delta> {
        if self.is_replicated() {
            return self.set.close_batch();
        }
        self.set.discard_changes();
        None
    }

    /// Merges a batch and returns the new entries; `None` if the batch has to wait.
    pub(super) fn merge_delta(&mut self, origin: Incarnation, delta: Delta) -> Option<Vec<Tag>> {
        self.set.merge_delta(origin, delta)
    }

    /// Starts to merge the set of a peer; [`Registry::merge_some`] does the work.
    pub(super) fn begin_merge(&mut self, set: IncomingSet) {
        self.set.begin_merge(set);
    }

    /// Returns whether a peer's set is partly merged.
    pub(super) fn is_merging(&self) -> bool {
        self.set.is_merging()
    }

    /// Returns whether [`Registry::merge_some`] has work.
    pub(super) fn has_unmerged(&self) -> bool {
        self.set.has_unmerged()
    }

    /// Merges about `budget` entries that have arrived, and returns the new ones.
    pub(super) fn merge_some(&mut self, budget: &mut usize) -> Vec<Tag> {
        self.set.merge_some(budget)
    }

    /// Returns whether the next step should merge. It does not while a step's worth of entries is
    /// ahead of the log, because a single Raft entry may make all of them dirty.
    pub(super) fn should_merge(&self) -> bool {
        self.has_unmerged() && self.ahead.len() < Limits::get().transient_entries_per_step
    }

    /// Marks up to `budget` keys of the backlog as dirty.
    pub(super) fn touch_some(&mut self, budget: &mut usize) {
        self.backlog.touch_some(&mut self.set, budget);
    }

    /// Returns whether a step has anything to do.
    pub(super) fn has_work(&self) -> bool {
        self.backlog.has_work(&self.set) || self.should_merge()
    }

    /// Returns whether the routing table may not reflect the liveness of a process yet.
    pub(super) fn is_rechecking(&self, process: Incarnation) -> bool {
        self.backlog.has_home(process)
    }

    /// Records which newly merged entries are ahead of this node's log position. Call it after
    /// [`Registry::reconcile`].
    pub(super) fn note_merged(&mut self, topology: &Topology, new: &[Tag]) {
        for entry in new.iter().filter_map(|tag| self.set.get(*tag)) {
            if entry.made_at <= self.position {
                continue;
            }
            self.ahead.insert((entry.made_at, entry.tag));
            if !is_installed(topology, &entry.item) {
                Rare::EntryAheadOfLog.reached();
                let until = self.blocked.entry(entry.tag.origin).or_default();
                *until = (*until).max(entry.made_at);
            }
        }
    }

    /// Counts one applied Raft command.
    pub(super) fn count_command(&mut self) {
        let LogPosition { entry, commands } = self.position;
        self.advance(LogPosition { entry, commands: commands + 1 });
    }

    /// Records that this node has applied the log up to `position`.
    pub(crate) fn advance(&mut self, position: LogPosition) {
        self.position = self.position.max(position);
        while let Some(&(made_at, tag)) = self.ahead.first()
            && made_at <= self.position
        {
            self.ahead.pop_first();
            if Regression::EarlyBindingIsLost.is_planted() {
                continue;
            }
            let key = self.set.get(tag).map(|entry| Key::of(&entry.item));
            self.set.dirty.extend(key);
        }
        self.blocked.retain(|_, until| *until > self.position);
    }

    /// Sets the cluster members, and adds the queues of the changed ones to the backlog. Returns
    /// whether there are any.
    pub(super) fn set_members(&mut self, members: Vec<Member>) -> bool {
        if self.members == members {
            return false;
        }
        let before = std::mem::replace(&mut self.members, members);
        for member in before.iter().chain(&self.members) {
            let is_unchanged = before.contains(member) && self.members.contains(member);
            if !is_unchanged && member.incarnation != self.me {
                self.backlog.add_home(member.incarnation);
            }
            if self.has_ended(member.incarnation) {
                self.set.forget_deferred(member.incarnation);
            }
        }
        true
    }

    /// Records a command of a client of this node, which was applied to the routing table at once.
    /// `is_conditional` means that a claim to its queue would have refused it.
    pub(super) fn record_local(
        &mut self,
        topology: &Topology,
        command: &Command,
        is_conditional: bool,
        applied: &Applied,
    ) {
        let command = command.inner();
        for change in &applied.changes {
            match change {
                Change::QueueAdded(queue) => {
                    // The name may belong to a queue of a fenced node, which must not take it back.
                    self.retract_current(tags(self.set.at(&Key::queue(&queue.vhost, &queue.name))));
                    self.add_queue(queue);
                }
                Change::QueueRemoved(queue) => self.retract_queue(queue),
                Change::BindingRemoved(spec) => self.retract_binding(spec, is_conditional),
                Change::ExchangeAdded(exchange) => {
                    // Bindings of an earlier exchange of this name are not inherited.
                    let key = Key::exchange(&exchange.vhost, &exchange.name);
                    self.retract_current(self.bindings_of(&key));
                    self.add_exchange(exchange, false);
                }
                _ => {}
            }
        }
        match (command, &applied.outcome) {
            // A repeated bind is a new entry too, so that its answer waits for the peers as well.
            (Command::Bind(spec), Outcome::Bound { .. }) if !topology.has_durable_ends(spec) => {
                self.retract_current(tags(self.set.at(&Key::binding(spec))));
                self.add_binding(topology, spec);
            }
            (Command::Unbind(spec), _) => self.retract_binding(spec, is_conditional),
            _ => {}
        }
        for change in &applied.changes {
            let Change::ExchangeRemoved(exchange) = change else { continue };
            let is_explicit =
                matches!(command, Command::DeleteExchange { name, .. } if *name == exchange.name);
            self.retract_exchange(Key::exchange(&exchange.vhost, &exchange.name), !is_explicit);
        }
    }

    /// Records a Raft command that was applied to the routing table. `is_own` is true if this node
    /// proposed it.
    pub(super) fn record_committed(
        &mut self,
        topology: &Topology,
        (command, is_own): (&TopologyCommand, bool),
        applied: &Applied,
    ) {
        // The exchange of a creation may replace a transient one, as that of a declare does.
        let is_exchange = |part: &&Command| matches!(part, Command::DeclareExchange(_));
        let created_exchange = || command.creation()?.commands.iter().find(is_exchange);
        let command = command.basic().map(Command::inner).or_else(created_exchange);
        for change in &applied.changes {
            match change {
                Change::ExchangeRemoved(exchange) if ends_bindings(command, exchange) => {
                    let key = Key::exchange(&exchange.vhost, &exchange.name);
                    self.deleted_exchanges.note(key, self.position);
                }
                // The entries of a converted queue or exchange must not bring it back.
                Change::ExchangeRemoved(exchange)
                    if !exchange.durable && collects(command, exchange) =>
                {
                    let key = Key::exchange(&exchange.vhost, &exchange.name);
                    self.retract_current(tags(self.set.at(&key)));
                }
                Change::QueueRemoved(queue) if queue.id.is_transient() && self.is_replicated() => {
                    self.retract_queue(queue);
                    self.retract_bindings_to(queue);
                }
                Change::VhostRemoved(vhost) => {
                    self.deleted_vhosts.note(Arc::clone(vhost), self.position);
                    self.set.touch_vhost(vhost);
                }
                _ => {}
            }
        }
        // A durable end may have been replaced by a non-durable one since the command was proposed.
        if let Some(Command::Bind(spec) | Command::Unbind(spec)) = command
            && !topology.has_durable_ends(spec)
        {
            self.set.dirty.insert(Key::binding(spec));
            if is_own && matches!(applied.outcome, Outcome::Bound { .. }) {
                self.add_binding(topology, spec);
            }
        }
        self.note_effects(&applied.changes);
    }

    /// Records routing table changes that no client of this node requested.
    fn note_effects(&mut self, changes: &[Change]) {
        for change in changes {
            match change {
                // An exchange creates its own queue.
                Change::QueueAdded(queue) if is_created_by(queue.id, self.me) => {
                    self.add_queue(queue)
                }
                Change::QueueAdded(queue)
                    if queue.durable && Regression::EarlyBindingIsLost.is_planted() => {}
                Change::QueueAdded(queue) | Change::QueueRemoved(queue) => {
                    self.set.touch_with_bindings(Key::queue(&queue.vhost, &queue.name));
                }
                Change::ExchangeAdded(exchange) | Change::ExchangeRemoved(exchange) => {
                    self.set.touch_with_bindings(Key::exchange(&exchange.vhost, &exchange.name));
                }
                _ => {}
            }
        }
    }

    fn add_queue(&mut self, queue: &QueueMeta) {
        self.set.add(Item::Queue(queue.declaration()), self.position);
    }

    /// Adds a binding together with new entries for its transient exchanges, so that it survives a
    /// concurrent auto-delete.
    fn add_binding(&mut self, topology: &Topology, spec: &BindingSpec) {
        let exchange = |name| {
            topology.exchange(&spec.vhost, name).filter(|it| !topology.is_committed_exchange(it))
        };
        let queue = match &spec.destination {
            Destination::Queue(name) => topology.queue(&spec.vhost, name).map(|queue| queue.id),
            Destination::Exchange(name) => {
                let is_bound = self.set.bindings_from(&Key::destination(spec)).next().is_some();
                exchange(name).inspect(|destination| self.add_exchange(destination, is_bound));
                None
            }
        };
        exchange(&spec.source).inspect(|source| self.add_exchange(source, true));
        self.set.add(Item::Binding { spec: spec.clone(), queue }, self.position);
    }

    /// Adds an exchange entry that replaces earlier ones, except those that accompany another
    /// node's bindings. A third node could otherwise see this entry before those bindings, and
    /// auto-delete the exchange.
    fn add_exchange(&mut self, exchange: &Exchange, bound: bool) {
        let earlier = self.set.at(&Key::exchange(&exchange.vhost, &exchange.name));
        let replaced = tags(earlier.filter(|entry| {
            entry.tag.origin == self.me || matches!(entry.item, Item::Exchange { bound: false, .. })
        }));
        self.set.retract(replaced);
        self.set.add(Item::Exchange { declare: exchange.declaration(), bound }, self.position);
    }

    fn retract_queue(&mut self, queue: &QueueMeta) {
        let key = Key::queue(&queue.vhost, &queue.name);
        let matching = tags(self.set.at(&key).filter(|entry| queue_id(entry) == Some(queue.id)));
        self.set.retract(matching);
    }

    fn retract_bindings_to(&mut self, queue: &QueueMeta) {
        let bindings = self.set.bindings_to(&Key::queue(&queue.vhost, &queue.name));
        let matching = tags(bindings.filter(
            |entry| matches!(entry.item, Item::Binding { queue: Some(id), .. } if id == queue.id),
        ));
        self.set.retract(matching);
    }

    /// Retracts an exchange and its bindings. With `if_unused`, any binding from the exchange
    /// prevents that, even one that is not installed. A partly merged bind counts as concurrent.
    fn retract_exchange(&mut self, key: Key, if_unused: bool) {
        if !if_unused || self.set.bindings_from(&key).next().is_none() {
            let mut all = self.bindings_of(&key);
            all.extend(tags(self.set.at(&key)));
            all.retain(|tag| self.set.is_observed(*tag));
            self.set.retract(all);
        }
        self.set.dirty.insert(key);
    }

    /// A conditional removal spares the entries that are ahead of this node, because they may
    /// follow a claim that it has yet to apply. Their binding is then installed again.
    fn retract_binding(&mut self, spec: &BindingSpec, is_conditional: bool) {
        let key = Key::binding(spec);
        if is_conditional {
            self.retract_current(tags(self.set.at(&key)));
            self.set.dirty.insert(key);
        } else {
            self.retract_key(&key);
        }
    }

    fn retract_key(&mut self, key: &Key) {
        self.set.retract(tags(self.set.at(key)));
    }

    /// Retracts those of the entries that are not ahead of this node.
    fn retract_current(&mut self, mut tags: Vec<Tag>) {
        tags.retain(|tag| self.set.get(*tag).is_some_and(|entry| entry.made_at <= self.position));
        self.set.retract(tags);
    }

    /// The bindings from and to a queue or an exchange.
    fn bindings_of(&self, key: &Key) -> Vec<Tag> {
        tags(self.set.bindings_from(key).chain(self.set.bindings_to(key)))
    }

    /// The node of a non-durable queue, unless it has restarted or has been forgotten.
    fn home(&self, queue: QueueId) -> Option<&Member> {
        self.members.iter().find(|member| is_created_by(queue, member.incarnation))
    }
}

/// Returns whether a Raft command is the auto-delete of an exchange.
fn collects(command: Option<&Command>, exchange: &Exchange) -> bool {
    matches!(command, Some(Command::CollectExchange { name, .. }) if *name == exchange.name)
}

/// Returns whether a Raft command that removed an exchange also ends its transient bindings
/// permanently. An auto-delete does not, so a concurrent binding survives it.
fn ends_bindings(command: Option<&Command>, removed: &Exchange) -> bool {
    match command {
        Some(Command::DeleteExchange { name, .. }) => {
            (removed.durable || removed.kind.delays()) && *name == removed.name
        }
        // A committed exchange has taken the name.
        Some(Command::DeclareExchange(declare)) => declare.name == removed.name,
        _ => false,
    }
}

/// The keys that are reconciled in steps, because there can be any number of them.
#[derive(Default)]
struct Backlog {
    /// The processes whose liveness has changed, each with the last of its queues that has been
    /// reconciled since.
    homes: BTreeMap<Incarnation, Option<Tag>>,
    /// The exchanges whose auto-delete waits for the end of a merge.
    postponed: BTreeSet<Key>,
}

impl Backlog {
    /// Schedules all queues of a process.
    fn add_home(&mut self, process: Incarnation) {
        self.homes.insert(process, None);
    }

    /// Schedules a key for the time after the current merge.
    fn postpone(&mut self, key: Key) {
        self.postponed.insert(key);
    }

    /// Returns whether some queues of a process have not been reconciled yet.
    fn has_home(&self, process: Incarnation) -> bool {
        self.homes.contains_key(&process)
    }

    /// Returns whether [`Self::touch_some`] has work.
    fn has_work(&self, set: &EntrySet) -> bool {
        !self.homes.is_empty() || !self.postponed.is_empty() && !set.is_merging()
    }

    /// Marks up to `budget` keys as dirty.
    fn touch_some(&mut self, set: &mut EntrySet, budget: &mut usize) {
        self.homes.retain(|process, after| {
            while let Some(queue) = set.next_queue_of(*process, *after) {
                if *budget == 0 {
                    return true;
                }
                let key = Key::of(&queue.item);
                (*after, *budget) = (Some(queue.tag), *budget - 1);
                set.dirty.insert(key);
            }
            false
        });
        while *budget > 0
            && !set.is_merging()
            && let Some(key) = self.postponed.pop_first()
        {
            *budget -= 1;
            set.dirty.insert(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_half_of_deletions_is_forgotten_at_the_limit() {
        let at = |entry| LogPosition { entry, commands: 0 };
        let (mut deletions, last) = (Deletions::default(), DELETIONS_MAX as u64 + 1);
        (1..=last).for_each(|n| deletions.note(n, at(n)));
        assert_eq!(deletions.0.len(), DELETIONS_MAX / 2);
        assert!(deletions.is_after(&last, at(0)) && !deletions.is_after(&1, at(0)));
    }
}
