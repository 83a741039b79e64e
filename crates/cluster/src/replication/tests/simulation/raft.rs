//! A model of Raft: one command list, to which the leader appends while it can reach a majority.
//! `consensus::raft::tests` covers the real implementation.

use super::world::{Packet, World, id_of};
use crate::bugs::Bug;
use crate::ids::{DataDirId, Incarnation, NodeId};
use crate::liveness::Controller;
use crate::metadata::{
    ClusterCommand, ClusterReply, FeatureLevel, Metadata, MetadataChanges, NodeRole,
};
use leveret_model::{Applied, QueueMeta};
use rand::RngExt;
use std::sync::Arc;

/// The committed states and the Raft leader.
pub(super) struct RaftModel {
    /// The state after each command.
    states: Vec<Metadata>,
    pub(super) leader: Option<usize>,
    controller: Controller,
    next_election: u64,
    next_tick: u64,
}

impl RaftModel {
    pub(super) fn new() -> Self {
        Self {
            states: vec![Metadata::default()],
            leader: None,
            controller: Controller::default(),
            next_election: 0,
            next_tick: 0,
        }
    }

    /// Adds and registers an initial member.
    pub(super) fn add_initial_node(&mut self, name: Arc<str>, role: NodeRole, store: DataDirId) {
        let added = self.apply(&ClusterCommand::AddNode { name, addresses: Vec::new(), role });
        let Some(ClusterReply::Added(node)) = added else { panic!("{added:?}") };
        self.apply(&ClusterCommand::Register { node, store, durable: 0 });
    }

    pub(super) fn raise_feature_level(&mut self) {
        let (level, members) = (FeatureLevel::V1, self.now().incarnations());
        self.apply(&ClusterCommand::RaiseFeatureLevel { level, members }).unwrap();
    }

    pub(super) fn declare(&mut self, queue: &QueueMeta, from: NodeId) {
        let mut state = self.now().clone();
        state.queue_added(queue, from, &mut MetadataChanges::default());
        self.states.push(state);
    }

    pub(super) fn follow(&mut self, applied: &Applied, from: NodeId) {
        let mut state = self.now().clone();
        state.apply_topology_changes(&applied.changes, from, &mut MetadataChanges::default());
        self.states.push(state);
    }

    pub(super) fn now(&self) -> &Metadata {
        self.states.last().unwrap()
    }

    pub(super) fn index(&self) -> usize {
        self.states.len() - 1
    }

    pub(super) fn state(&self, index: usize) -> &Metadata {
        &self.states[index]
    }

    /// Returns the last group commit that a node's heartbeats reported.
    pub(super) fn last_durable(&self, node: NodeId) -> u64 {
        self.controller.last_durable(node).unwrap_or_default()
    }

    fn apply(&mut self, command: &ClusterCommand) -> Option<ClusterReply> {
        let mut state = self.now().clone();
        let reply = state.apply(command, &mut MetadataChanges::default());
        self.states.push(state);
        reply.ok()
    }
}

impl World {
    fn is_awake(&self, node: usize) -> bool {
        self.machines[node].process.is_some() && self.machines[node].paused_until <= self.now
    }

    fn has_majority(&self, node: usize) -> bool {
        let n = self.machines.len();
        let reached =
            (0..n).filter(|other| self.is_awake(*other) && self.network.talk(node, *other));
        self.is_awake(node) && reached.count() > n / 2
    }

    /// Elects a Raft leader if necessary, runs its controller, and sends the commit index to the
    /// other nodes.
    pub(super) fn tick_raft(&mut self) {
        if let Some(leader) = self.raft.leader
            && !self.has_majority(leader)
        {
            self.raft.leader = None;
            self.raft.next_election = self.now + self.random.random_range(1_000..2_000);
        }
        if self.raft.leader.is_none() && self.raft.next_election <= self.now {
            let able: Vec<_> =
                (0..self.machines.len()).filter(|node| self.has_majority(*node)).collect();
            self.raft.next_election = self.now + 500;
            if !able.is_empty() {
                let leader = able[self.random.random_range(0..able.len())];
                self.raft.leader = Some(leader);
                self.raft.controller = Controller::new();
            }
        }
        let Some(leader) = self.raft.leader else { return };
        if self.raft.next_tick <= self.now {
            self.raft.next_tick = self.now + 250;
            let now = self.clock(leader);
            let state = self.raft.now().clone();
            // At times a firewall refuses the connections to a partitioned node, so that it looks
            // crashed.
            let firewalls = (self.now / 1_000).is_multiple_of(2);
            // Planted bugs show up sooner if dead nodes stay leaders for the full timeout.
            let silent = Bug::planted().is_some();
            let (machines, network) = (&self.machines, &self.network);
            let is_gone = |node: NodeId| {
                let at = (0..machines.len()).find(|at| id_of(*at) == node);
                at.is_some_and(|at| {
                    let gone = machines[at].process.is_none();
                    !silent && (gone || firewalls && !network.talk(leader, at))
                })
            };
            for command in self.raft.controller.tick(&state, is_gone, now) {
                self.commit_command(&command);
            }
        }
        let index = self.raft.index();
        for node in 0..self.machines.len() {
            let process = self.machines[node].process.as_ref();
            if process.is_some_and(|process| process.seen < index) {
                self.send(leader, node, Packet::Committed { index });
            }
        }
    }

    pub(super) fn commit_command(&mut self, command: &ClusterCommand) -> Option<ClusterReply> {
        let reply = self.raft.apply(command);
        self.log_trace(format!("{} committed {command:?}: {reply:?}", self.now));
        self.check_electable();
        reply
    }

    /// Sends a proposal to the Raft leader.
    pub(super) fn propose(&mut self, node: usize, command: ClusterCommand) {
        if let Some(leader) = self.raft.leader {
            self.send(node, leader, Packet::Propose(command));
        }
    }

    fn is_raft_leader(&self, node: usize) -> bool {
        self.raft.leader == Some(node) && self.has_majority(node)
    }

    pub(super) fn propose_here(&mut self, here: usize, command: &ClusterCommand) {
        if self.is_raft_leader(here) {
            self.commit_command(command);
        }
    }

    pub(super) fn register_here(
        &mut self,
        here: usize,
        from: usize,
        boot: u32,
        store: DataDirId,
        durable: u64,
    ) {
        // The request of a process that has since exited was lost with its connection.
        if !self.is_raft_leader(here) || self.machines[from].boot != boot {
            return;
        }
        let node = id_of(from);
        if let Some(reported) = self.raft.controller.last_durable(node)
            && let Some(incarnation) = self.raft.now().node(node).map(|node| node.incarnation)
        {
            self.commit_command(&ClusterCommand::NoteDurable {
                node,
                incarnation,
                durable: reported,
            });
        }
        let reply = self.commit_command(&ClusterCommand::Register { node, store, durable });
        if let Some(ClusterReply::Registered(incarnation)) = reply {
            let index = self.raft.index();
            self.send(here, from, Packet::Registered { boot, incarnation, index });
        }
    }

    pub(super) fn heartbeat_here(
        &mut self,
        here: usize,
        from: usize,
        number: u64,
        incarnation: Incarnation,
        durable: u64,
    ) {
        if self.is_raft_leader(here) {
            let now = self.clock(here);
            self.raft.controller.heartbeat(id_of(from), incarnation, durable, now);
            self.send(here, from, Packet::HeartbeatAck { number });
        }
    }
}
