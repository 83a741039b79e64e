//! Exchanges the [`Registry`](super::registry::Registry) with peers, from feature level 1 on.
//!
//! A node sends each batch of its changes to every peer, and its version vector at each lease
//! renewal. A peer that has missed a batch gets the full set, which includes the entries of other
//! nodes, even dead ones. A message for a node without a direct connection is relayed through every
//! other peer.

use std::collections::BTreeMap;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::routing::{Body, Delta, FullSet, LogPosition, Routing, VersionVector};
use leveret_engine::Timestamp;

use super::registry::Member;
use super::{TransientSync, Transients};
use crate::state::Deletion;

/// The minimum interval between full sets sent to a peer on request, in milliseconds. The previous
/// set may still be in flight.
const STATE_EVERY_MS: u64 = 1_000;

/// The progress of the exchange with each peer.
#[derive(Default)]
pub(crate) struct Gossip {
    peers: BTreeMap<Incarnation, Peer>,
    /// The version vectors at the last two lease renewals, newest first. A peer that lacks part of
    /// the older one has missed a batch.
    seen: [VersionVector; 2],
    /// A peer's full set is valid only from this log position on, because this node may have been
    /// fenced before it.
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
    /// have become a majority. Restarts erase what nodes have heard, so that majority would take
    /// this node for one that is still starting.
    pub(super) fn has_become_unknown(&mut self, me: NodeId) -> bool {
        let live = || self.registry.members().iter().filter(|member| member.is_live);
        let has_promised = |process| {
            self.gossip.peers.get(&process).is_some_and(|peer: &Peer| peer.state_at.is_some())
        };
        let n_unaware = live().filter(|it| it.node != me && !has_promised(it.incarnation)).count();
        let is_awaited = self.registry.is_replicated() && 2 * n_unaware <= live().count();
        std::mem::replace(&mut self.gossip.is_awaited, is_awaited) && !is_awaited
    }

    /// Returns whether a peer's valid set is installed, not blocked on unapplied Raft entries.
    fn is_synced_with(&self, process: Incarnation) -> bool {
        let at = self.gossip.peers.get(&process).and_then(|peer| peer.state_at);
        self.has_state_of(process)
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
                let is_due = now.since(state.peer(peer.1).state_sent_at) >= STATE_EVERY_MS;
                if is_due && (wants_state || state.gossip.seen[1].iter().any(lacks)) {
                    state.peer(peer.1).state_sent_at = now;
                    state.expected.note_heard(peer.1);
                    self.send_state(&mut state, peer, false);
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
                if !std::mem::replace(&mut update.state.peer(peer.1).is_state_requested, true) {
                    self.send_status(update.state, peer.0, true);
                }
                return;
            };
            update.reconcile();
            update.state.registry.note_merged(update.topology, &new);
            self.send_ack(update.state, peer);
        });
    }

    fn merge_state(
        &self,
        peer: (NodeId, Incarnation),
        set: FullSet,
        valid_at: Option<LogPosition>,
        now: Timestamp,
    ) {
        self.change_transients(now, |update| {
            set.seen.keys().for_each(|process| update.state.expected.note_heard(*process));
            let new = update.state.registry.merge_full(set);
            update.reconcile();
            update.state.registry.note_merged(update.topology, &new);
            let progress = update.state.peer(peer.1);
            progress.state_at = progress.state_at.max(valid_at);
            self.update_expected(update.state);
            self.introduce(update.state);
            self.send_ack(update.state, peer);
        });
    }

    /// Sends the full set to every live peer that has been heard from and has not received the set
    /// since it became live.
    pub(super) fn introduce(&self, state: &mut Transients) {
        let members = state.registry.members().to_vec();
        let newest = members.iter().map(|member| member.incarnation).max().unwrap_or_default();
        state.gossip.peers.retain(|process, _| {
            *process > newest || members.iter().any(|member| member.incarnation == *process)
        });
        for Member { node, incarnation, is_live } in self.other_members(state) {
            state.peer(incarnation).is_introduced &= is_live;
            let is_due = is_live && !state.peer(incarnation).is_introduced;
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
        for Member { node, incarnation, is_live } in self.other_members(state) {
            if is_live {
                state.peer(incarnation).is_state_requested = false;
                self.send_status(state, node, !state.has_state_of(incarnation));
                self.send_ack(state, (node, incarnation));
            }
        }
    }

    /// Acknowledges the batches of every live peer.
    pub(super) fn send_acks(&self, state: &Transients) {
        for member in self.other_members(state).into_iter().filter(|member| member.is_live) {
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

    pub(super) fn send_state(
        &self,
        state: &mut Transients,
        (node, incarnation): (NodeId, Incarnation),
        opens_link: bool,
    ) {
        // The peer relies on being waited for as soon as it reads this.
        self.update_expected(state);
        let is_live =
            state.registry.members().contains(&Member { node, incarnation, is_live: true });
        state.peer(incarnation).is_introduced = is_live;
        let (set, position) = (state.registry.full(), state.registry.position());
        let awaits = is_live.then_some(incarnation);
        self.peers.send_routing(node, Body::State { set, position, awaits, opens_link });
        self.send_ack(state, (node, incarnation));
    }

    fn send_status(&self, state: &Transients, to: NodeId, wants_state: bool) {
        self.peers
            .send_routing(to, Body::Status { seen: state.registry.seen().clone(), wants_state });
    }

    fn send_ack(&self, state: &Transients, (node, origin): (NodeId, Incarnation)) {
        let Some(me) = self.peers.membership() else { return };
        let batch = state.registry.last_batch(origin);
        if batch > 0 && !state.registry.is_blocked(origin) && !state.registry.is_outranked(origin) {
            let own = state.registry.last_batch(me.incarnation);
            self.peers.send_routing(node, Body::Ack { origin, batch, own });
        }
    }

    fn other_members(&self, state: &Transients) -> Vec<Member> {
        let me = self.peers.membership().map(|me| me.node);
        state.registry.members().iter().filter(|member| Some(member.node) != me).copied().collect()
    }
}
