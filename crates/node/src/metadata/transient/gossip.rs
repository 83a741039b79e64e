//! Exchanges the [`Registry`](super::registry::Registry) with peers, from feature level 1 on.
//!
//! A node sends each batch of its changes to every peer, and its version vector at each lease
//! renewal. A peer that has missed a batch gets the full set, which includes the entries of other
//! nodes, even dead ones. A message for a node without a direct connection is relayed through every
//! other peer.
//!
//! From feature level 2 a summary stands for the full set. Its recipient has the set once it has
//! merged the same batches, and [fetches](super::transfers) it only if they are not on their way.

use std::collections::BTreeMap;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::routing::{Body, Delta, FullSet, LogPosition, Routing, VersionVector};
use leveret_cluster::wire::transfer::{Summary, Transfer, TransferBody};
use leveret_engine::Timestamp;

use super::registry::{Member, Registry};
use super::{TransientSync, Transients};
use crate::state::Deletion;

/// The minimum interval between full sets sent to a peer on request at feature level 1, in
/// milliseconds. The previous set may still be in flight.
const STATE_EVERY_MS: u64 = 1_000;

/// The progress of the exchange with each peer.
#[derive(Default)]
pub(crate) struct Gossip {
    peers: BTreeMap<Incarnation, Peer>,
    /// The version vectors at the last two lease renewals, newest first. A peer that lacks part of
    /// the older one has missed a batch.
    seen: [VersionVector; 2],
    /// A peer's full set is valid only from this log position on, because this node or another may
    /// have been fenced before it.
    pub(super) since: LogPosition,
    /// Whether withheld acknowledgements have become due.
    pub(super) owes_acks: bool,
    /// Whether every majority of the live nodes had a process that waits for this one.
    is_awaited: bool,
}

#[derive(Default)]
struct Peer {
    /// The log position of the peer's last full set that promised to wait for this node.
    state_at: Option<LogPosition>,
    /// Whether the peer was sent such a set since it became live.
    is_introduced: bool,
    state_sent_at: Timestamp,
    /// Whether the peer's full set was requested since the last lease renewal.
    is_state_requested: bool,
    /// The batches that the peer's summaries have covered.
    offered: VersionVector,
    /// A summary that promises to wait for this node, until this node has merged its batches.
    promise: Option<Summary>,
}

/// Returns the origins of the batches in `seen` that the registry has not merged.
fn lacking<'a>(
    registry: &'a Registry,
    seen: &'a VersionVector,
) -> impl Iterator<Item = Incarnation> + 'a {
    seen.iter().filter(|(origin, batch)| registry.last_batch(**origin) < **batch).map(|it| *it.0)
}

impl Transients {
    fn peer(&mut self, process: Incarnation) -> &mut Peer {
        self.gossip.peers.entry(process).or_default()
    }

    /// Returns whether this node has a valid full set from a peer, which waits for this node on
    /// every later change.
    fn has_state_of(&self, process: Incarnation) -> bool {
        let at = self.gossip.peers.get(&process).and_then(|peer| peer.state_at);
        at.is_some_and(|at| at >= self.gossip.since)
    }

    /// Returns whether, since the last call, the processes that never promised to wait for `me`
    /// have become a majority. Restarts erase what nodes have heard, so a majority on 0.4.0 or
    /// earlier would take this node for one that is still starting.
    pub(super) fn has_become_unknown(&mut self, me: NodeId) -> bool {
        let live = || self.registry.members().iter().filter(|member| member.is_live);
        let has_promised = |process| {
            self.gossip.peers.get(&process).is_some_and(|peer: &Peer| peer.state_at.is_some())
        };
        let n_unaware = live().filter(|it| it.node != me && !has_promised(it.incarnation)).count();
        let is_awaited = self.registry.is_replicated() && 2 * n_unaware <= live().count();
        std::mem::replace(&mut self.gossip.is_awaited, is_awaited) && !is_awaited
    }

    /// Returns whether a set is being fetched, or entries that have arrived are not merged yet.
    fn is_catching_up(&self) -> bool {
        self.transfers.source().is_some() || self.registry.has_unmerged()
    }

    /// Returns whether a peer's valid set is installed, not blocked on unapplied Raft entries
    /// or on the recheck of its queues.
    fn is_synced_with(&self, process: Incarnation) -> bool {
        let at = self.gossip.peers.get(&process).and_then(|peer| peer.state_at);
        self.has_state_of(process)
            && !self.registry.is_rechecking(process)
            && (!self.registry.is_any_blocked() || at <= Some(self.registry.position()))
    }
}

impl TransientSync {
    /// Handles or relays a message that arrived on the connection from `via`.
    pub(crate) fn receive_routing(&self, via: NodeId, message: Routing, now: Timestamp) {
        let Some(me) = self.peers.membership() else { return };
        if message.to != me.node {
            if message.from == via {
                self.peers.send_frame(message.to, Frame::Routing(message));
            }
            return;
        }
        let Routing { from, incarnation, body, .. } = message;
        let opens_link = matches!(body, Body::State { opens_link: true, .. }) && from == via;
        // A node still at feature level 0 ignores the message, and later requests the full set.
        if self.transients.lock().registry.is_replicated() {
            self.handle_routing((from, incarnation), body.into_current(), now);
        }
        if opens_link {
            self.coordinator.inbound_connected(from, now);
        }
    }

    /// Handles or relays a message of feature level 2 that arrived on the connection from `via`.
    pub(crate) fn receive_transfer(&self, via: NodeId, message: Transfer, now: Timestamp) {
        let Some(me) = self.peers.membership() else { return };
        if message.to != me.node {
            if message.from == via {
                self.peers.send_frame(message.to, message);
            }
            return;
        }
        let Transfer { from, incarnation, body, .. } = message;
        let opens_link = matches!(&body, TransferBody::Summary(it) if it.opens_link) && from == via;
        if self.transients.lock().registry.is_replicated() {
            self.handle_transfer((from, incarnation), body, now);
        }
        if opens_link {
            self.coordinator.inbound_connected(from, now);
        }
    }

    /// Sends the pages that have waited for room on their peer connections.
    pub(crate) fn serve_fetches(&self) {
        let Transients { registry, transfers, .. } = &mut *self.transients.lock();
        transfers.serve_pending(&self.peers, registry);
    }

    fn handle_transfer(&self, peer: (NodeId, Incarnation), body: TransferBody, now: Timestamp) {
        match body {
            TransferBody::Summary(summary) => {
                self.change_transients(now, |update| {
                    self.note_summary(update.state, peer, summary)
                });
            }
            TransferBody::Fetch(fetch) => {
                let Transients { registry, transfers, .. } = &mut *self.transients.lock();
                transfers.receive_fetch(&self.peers, registry, peer.0, fetch);
            }
            TransferBody::Page { transfer, page } => {
                let has_ended = {
                    let Transients { registry, transfers, .. } = &mut *self.transients.lock();
                    transfers.receive_page(&self.peers, registry, (peer.1, transfer), page)
                };
                if has_ended {
                    self.change_transients(now, |update| update.step());
                }
            }
        }
    }

    fn note_summary(&self, state: &mut Transients, peer: (NodeId, Incarnation), summary: Summary) {
        summary.seen.keys().for_each(|process| state.expected.note_heard(*process));
        if summary.opens_link {
            state.transfers.resume_with(&self.peers, &state.registry, peer.0);
        }
        let me = state.registry.me();
        let since = state.gossip.since;
        let progress = state.peer(peer.1);
        for (origin, batch) in &summary.seen {
            let offered = progress.offered.entry(*origin).or_default();
            *offered = (*offered).max(*batch);
        }
        // The earliest valid promise stays, because under load each later one needs more batches.
        let has_promise = progress.promise.as_ref().is_some_and(|it| it.position >= since);
        if summary.awaits == Some(me) && !has_promise {
            progress.promise = Some(summary);
        }
        self.update_expected(state);
        self.introduce(state);
        self.review_offers(state);
        self.send_ack(state, peer);
    }

    /// Accepts the promises whose batches are merged, and fetches a set that has missing batches.
    pub(super) fn review_offers(&self, state: &mut Transients) {
        self.accept_promises(state);
        state.transfers.follow_members(&state.registry);
        if !state.is_catching_up()
            && self.peers.feature_level() >= FeatureLevel::V2
            && let Some(source) = self.choose_source(state)
        {
            state.transfers.fetch(&self.peers, &state.registry, source);
        }
    }

    fn accept_promises(&self, state: &mut Transients) {
        let mut accepted = Vec::new();
        for (process, peer) in &mut state.gossip.peers {
            let is_merged = |it: &mut Summary| lacking(&state.registry, &it.seen).next().is_none();
            if let Some(promise) = peer.promise.take_if(is_merged) {
                peer.state_at = peer.state_at.max(Some(promise.position));
                accepted.push(*process);
            }
        }
        if !accepted.is_empty() {
            self.update_expected(state);
            // The acknowledgements of these peers were not valid so far.
            let members = state.registry.members().iter();
            for member in members.filter(|member| accepted.contains(&member.incarnation)) {
                self.send_status(state, member.node, false);
            }
        }
    }

    /// Returns a live peer that has offered a missing batch. The batches of a connected third node
    /// do not count: they are on their way, or that node offers them itself.
    fn choose_source(&self, state: &Transients) -> Option<Member> {
        let live = || self.other_members(state).filter(|member| member.is_live);
        let is_connected =
            |origin| live().any(|it| it.incarnation == origin && self.peers.is_reachable(it.node));
        live().find(|member| {
            state.gossip.peers.get(&member.incarnation).is_some_and(|peer| {
                lacking(&state.registry, &peer.offered)
                    .any(|origin| origin == member.incarnation || !is_connected(origin))
            })
        })
    }

    /// Continues the exchange with the peers after a step that leaves no set partly merged.
    pub(super) fn report_progress(&self, state: &mut Transients) {
        state.transfers.serve_pending(&self.peers, &mut state.registry);
        self.introduce(state);
        self.review_offers(state);
        state.gossip.owes_acks = true;
        if !state.registry.has_work() {
            // A status makes a peer repeat its acknowledgement, and offer what is still missing.
            for member in self.other_members(state).filter(|member| member.is_live) {
                self.send_status(state, member.node, !state.has_state_of(member.incarnation));
            }
        }
    }

    fn handle_routing(&self, peer: (NodeId, Incarnation), body: Body, now: Timestamp) {
        match body {
            Body::Delta(delta) => self.merge_delta(peer, delta, now),
            Body::State { set, position, awaits, .. } => {
                let is_valid = awaits == self.peers.membership().map(|me| me.incarnation);
                self.merge_state(peer, set, is_valid.then_some(position), now);
            }
            Body::Status { seen, wants_state } => {
                let mut state = self.transients.lock();
                let lacks = |(origin, batch): (_, &u64)| seen.get(origin).unwrap_or(&0) < batch;
                let has_summaries = self.peers.feature_level() >= FeatureLevel::V2;
                let is_due =
                    has_summaries || now.since(state.peer(peer.1).state_sent_at) >= STATE_EVERY_MS;
                if is_due && (wants_state || state.gossip.seen[1].iter().any(lacks)) {
                    state.peer(peer.1).state_sent_at = now;
                    state.expected.note_heard(peer.1);
                    self.send_state(&mut state, peer, false);
                } else if has_summaries {
                    self.send_ack(&state, peer);
                }
            }
            Body::Ack { origin, batch, own } => {
                let is_valid = {
                    let state = self.transients.lock();
                    self.peers.membership().is_some_and(|me| me.incarnation == origin)
                        && state.is_synced_with(peer.1)
                        && state.registry.last_batch(peer.1) >= own
                };
                // An ack that is not valid yet is repeated at the peer's next lease renewal.
                if is_valid {
                    self.acks.acknowledged(peer.0, batch);
                }
            }
            Body::Doomed { queue, epoch } => {
                if !self.peers.leads(queue) {
                    self.deletions.mark_deleting(Deletion { queue, epoch });
                }
            }
        }
    }

    fn merge_delta(&self, peer: (NodeId, Incarnation), delta: Delta, now: Timestamp) {
        self.change_transients(now, |update| {
            let Some(new) = update.state.registry.merge_delta(peer.1, delta) else {
                if !update.state.is_catching_up()
                    && !std::mem::replace(&mut update.state.peer(peer.1).is_state_requested, true)
                {
                    self.send_status(update.state, peer.0, true);
                }
                return;
            };
            update.reconcile();
            update.state.registry.note_merged(update.topology, &new);
            self.accept_promises(update.state);
            self.send_ack(update.state, peer);
        });
    }

    /// Merges a full set at once, as feature level 1 sends it.
    fn merge_state(
        &self,
        peer: (NodeId, Incarnation),
        set: FullSet,
        valid_at: Option<LogPosition>,
        now: Timestamp,
    ) {
        self.change_transients(now, |update| {
            set.seen.keys().for_each(|process| update.state.expected.note_heard(*process));
            // The sender may not have applied the rise to level 2 yet.
            if update.state.registry.is_merging() {
                update.merge_some(usize::MAX);
            }
            update.state.registry.begin_merge(set.into());
            update.merge_some(usize::MAX);
            let progress = update.state.peer(peer.1);
            progress.state_at = progress.state_at.max(valid_at);
            self.update_expected(update.state);
            self.introduce(update.state);
            self.review_offers(update.state);
            self.send_ack(update.state, peer);
        });
    }

    /// Sends the full set to every live peer that has been heard from and has not received the set
    /// since it became live.
    pub(super) fn introduce(&self, state: &mut Transients) {
        state.gossip.peers.retain(|process, _| !state.registry.has_ended(*process));
        for Member { node, incarnation, is_live } in Vec::from_iter(self.other_members(state)) {
            state.peer(incarnation).is_introduced &= is_live;
            let is_due = is_live
                && !state.peer(incarnation).is_introduced
                && !state.registry.is_rechecking(incarnation);
            if is_due && state.expected.has_heard(incarnation) && state.registry.is_replicated() {
                self.send_state(state, (node, incarnation), false);
            }
        }
    }

    /// Sends the version vector and an acknowledgement to every live peer. Called at each lease
    /// renewal.
    pub(super) fn gossip(&self, state: &mut Transients) {
        state.gossip.seen.swap(0, 1);
        state.gossip.seen[0].clone_from(state.registry.seen());
        state.transfers.tick(&self.peers, &mut state.registry);
        self.review_offers(state);
        for Member { node, incarnation, is_live } in Vec::from_iter(self.other_members(state)) {
            if is_live {
                state.peer(incarnation).is_state_requested = false;
                self.send_status(state, node, !state.has_state_of(incarnation));
                self.send_ack(state, (node, incarnation));
            }
        }
    }

    /// Acknowledges the batches of every live peer.
    pub(super) fn send_acks(&self, state: &Transients) {
        for member in self.other_members(state).filter(|member| member.is_live) {
            self.send_ack(state, (member.node, member.incarnation));
        }
    }

    /// Sends a batch of this node to every peer that may receive it.
    pub(super) fn send_delta(&self, state: &Transients, delta: &Delta) {
        for member in self.other_members(state) {
            if member.is_live || self.peers.reaches(member.node) {
                self.peers.send_routing(member.node, Body::Delta(delta.clone()));
            }
        }
    }

    /// Sends the full set, or from feature level 2 its summary.
    pub(super) fn send_state(
        &self,
        state: &mut Transients,
        (node, incarnation): (NodeId, Incarnation),
        opens_link: bool,
    ) {
        // The peer relies on being waited for as soon as it reads this.
        self.update_expected(state);
        // It also relies on this node routing to its queues.
        let registry = &state.registry;
        let is_served = registry.members().contains(&Member { node, incarnation, is_live: true })
            && !registry.is_rechecking(incarnation);
        let position = registry.position();
        let awaits = is_served.then_some(incarnation);
        if self.peers.feature_level() >= FeatureLevel::V2 {
            let summary = Summary { seen: registry.seen().clone(), position, awaits, opens_link };
            self.peers.send_transfer(node, TransferBody::Summary(summary));
        } else {
            let set = registry.full();
            self.peers.send_routing(node, Body::State { set, position, awaits, opens_link });
        }
        state.peer(incarnation).is_introduced = is_served;
        self.send_ack(state, (node, incarnation));
    }

    fn send_status(&self, state: &Transients, to: NodeId, wants_state: bool) {
        self.peers
            .send_routing(to, Body::Status { seen: state.registry.seen().clone(), wants_state });
    }

    fn send_ack(&self, state: &Transients, (node, origin): (NodeId, Incarnation)) {
        let Some(me) = self.peers.membership() else { return };
        let batch = state.registry.last_batch(origin);
        let is_withheld = state.registry.is_blocked(origin)
            || state.registry.is_rechecking(origin)
            || state.registry.is_outranked(origin);
        if batch > 0 && !is_withheld {
            let own = state.registry.last_batch(me.incarnation);
            self.peers.send_routing(node, Body::Ack { origin, batch, own });
        }
    }

    fn other_members<'a>(&self, state: &'a Transients) -> impl Iterator<Item = Member> + use<'a> {
        let me = self.peers.me();
        state.registry.members().iter().filter(move |member| member.node != me).copied()
    }
}
