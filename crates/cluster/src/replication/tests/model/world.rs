//! The model's state, actions and invariants.
//!
//! - I1: an epoch has at most one leader.
//! - I2: a committed entry never changes.
//! - I3: the current leader has every committed entry.
//! - I4: every in-sync or electable replica with an intact disk has every committed entry on disk.
//! - I5: those replicas also have every entry that a leader may have checkpointed.
//! - L1: a quorum queue has a leader while a majority is up, unless a disk was lost or the leader
//!   has released the electable replicas.

use super::super::super::{
    Effects, Entry, OpBytes, Payload, RecoveredReplica, Replica, ReplicaEvent, ReplicaMessage,
    WriteKind, WriteTicket,
};
use super::search::Bounds;
use crate::bugs::{Bug, Regression};
use crate::ids::{DataDirId, Epoch, Incarnation, NodeId};
use crate::metadata::tests::support::{NOW, Queues, TestMetadata};
use crate::metadata::{ClusterCommand, ClusterReply, IsrChange, Metadata, MetadataChanges};
use leveret_model::{OpIndex, QueueId};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

pub(super) const N: usize = 3;

/// The nodes, the Raft metadata and the packets in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct World {
    nodes: [Node; N],
    metadata: Metadata,
    queue: QueueId,
    /// An unordered set: the network may reorder, drop and repeat packets.
    net: Vec<Packet>,
    /// Every entry that was ever committed.
    committed: Vec<Entry>,
    /// The longest log that a leader has declared final.
    finalized: Vec<Entry>,
    /// The leader of each epoch.
    leaders: Vec<(Epoch, usize)>,
    used: Used,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Used {
    values: u8,
    crashes: u8,
    wipes: u8,
    fences: u8,
    alters: u8,
    has_released: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    up: bool,
    store: DataDirId,
    /// The process's incarnation; `None` until it has registered.
    incarnation: Option<Incarnation>,
    replica: Option<Replica>,
    disk: Disk,
}

/// A replica's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Disk {
    rid: crate::ids::ReplicaId,
    lineage: u32,
    entries: Vec<Entry>,
    /// The writes that are not fsynced yet.
    tail: Vec<WriteKind>,
}

impl Disk {
    fn sync(&mut self) {
        for write in std::mem::take(&mut self.tail) {
            match write {
                WriteKind::Append { first, entries } => {
                    assert_eq!(first.0, self.entries.len() as u64 + 1, "a gap on disk");
                    self.entries.extend(entries);
                }
                WriteKind::Truncate { first } => {
                    self.entries.truncate(usize::try_from(first.0 - 1).unwrap());
                }
                WriteKind::Replace { base } => {
                    assert_eq!(base.index, OpIndex(0), "the model has no snapshots");
                    self.entries.clear();
                }
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Packet {
    Replica(usize, ReplicaMessage),
    IsrChange(IsrChange),
}

/// One step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Action {
    /// A node applies the current assignment.
    Learn(usize),
    /// A process registers.
    Register(usize),
    /// A leader appends an op.
    Write(usize),
    /// A disk completes an fsync.
    Sync(usize),
    /// A leader reconnects to a follower.
    Reconnect(usize, usize),
    /// A leader proposes to remove a follower from the ISR, or to release an electable one.
    Evict(usize, usize),
    /// A process crashes and loses its unsynced writes.
    CrashLosing(usize),
    /// A process crashes, and its writes survive.
    Crash(usize),
    /// A process starts.
    Restart(usize),
    /// A disk is replaced by an empty one.
    Wipe(usize),
    /// A node is fenced.
    Fence(usize),
    /// A node is unfenced.
    Unfence(usize),
    /// The packet at this index is delivered.
    Deliver(usize),
    /// The packet at this index is dropped.
    Drop(usize),
}

impl Action {
    /// Returns the action's weight in a random walk. Faults are rarer, so that walks make progress.
    pub(super) fn weight(self) -> u64 {
        match self {
            Self::CrashLosing(_)
            | Self::Crash(_)
            | Self::Wipe(_)
            | Self::Fence(_)
            | Self::Drop(_) => 1,
            _ => 4,
        }
    }
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

fn index_of(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).unwrap()
}

impl World {
    /// Creates three registered nodes and an empty queue whose first `in_sync` replicas are in
    /// sync.
    pub(super) fn new(in_sync: u64, bug: Option<Bug>) -> Self {
        Bug::plant(bug);
        let mut meta = TestMetadata::of(N as u64);
        let queue =
            Queues::new(&[("ha-mode", "all".into())]).declare("q", leveret_model::Table::new());
        for node in in_sync + 1..=N as u64 {
            meta.fence(node);
        }
        meta.add(&queue, 1);
        for node in in_sync + 1..=N as u64 {
            meta.unfence(node);
        }
        Self::of(meta.metadata, queue.id)
    }

    /// Creates three registered nodes at feature level 1, and an empty quorum queue on all of them.
    pub(super) fn quorum(fault: Option<Regression>) -> Self {
        Bug::plant(None);
        Regression::plant(fault);
        let mut meta = TestMetadata::at_v1(N as u64);
        let mut arguments = leveret_model::Table::new();
        arguments.insert("x-queue-type", "quorum");
        let queue = Queues::new(&[("max-length", 9.into())]).declare("q", arguments);
        meta.add(&queue, 1);
        Self::of(meta.metadata, queue.id)
    }

    fn of(metadata: Metadata, queue: QueueId) -> Self {
        let nodes = std::array::from_fn(|node| {
            let assignment = metadata.node(id(node)).unwrap();
            Node {
                up: true,
                store: assignment.store.unwrap(),
                incarnation: Some(assignment.incarnation),
                replica: None,
                disk: Disk::default(),
            }
        });
        let mut world = Self {
            nodes,
            metadata,
            queue,
            finalized: Vec::new(),
            net: Vec::new(),
            committed: Vec::new(),
            leaders: Vec::new(),
            used: Used::default(),
        };
        (0..N).for_each(|node| world.open(node));
        world
    }

    /// Returns whether any op was committed.
    pub(super) fn has_commit(&self) -> bool {
        self.committed.iter().any(|entry| matches!(entry.payload, Payload::Op(_)))
    }

    /// Returns whether there has been a failover.
    pub(super) fn has_failover(&self) -> bool {
        self.leaders.iter().any(|(epoch, _)| *epoch > Epoch(1))
    }

    /// Returns the indexes of the packets for a node.
    pub(super) fn packets_to(&self, node: usize) -> Vec<usize> {
        let is_for = |packet: &Packet| matches!(packet, Packet::Replica(to, _) if *to == node);
        (0..self.net.len()).filter(|at| is_for(&self.net[*at])).collect()
    }

    /// Returns the index of a pending ISR change.
    pub(super) fn isr_change(&self) -> Option<usize> {
        self.net.iter().position(|packet| matches!(packet, Packet::IsrChange(_)))
    }

    fn assignment(&self) -> &crate::metadata::QueueAssignment {
        self.metadata.queue(self.queue).unwrap()
    }

    /// Recovers a process's replica from its disk.
    fn open(&mut self, node: usize) {
        let Node { disk, incarnation: Some(incarnation), .. } = &self.nodes[node] else { return };
        let recovered = RecoveredReplica {
            rid: disk.rid,
            lineage: disk.lineage,
            entries: disk.entries.clone(),
            ..RecoveredReplica::default()
        };
        let replica = Replica::new(self.queue, id(node), *incarnation, recovered);
        self.nodes[node].replica = Some(replica);
    }

    /// Returns all enabled actions.
    pub(super) fn actions(&self, bounds: &Bounds) -> Vec<Action> {
        let mut out = Vec::new();
        for node in 0..N {
            self.actions_of(node, bounds, &mut out);
        }
        for at in 0..self.net.len() {
            out.extend([Action::Deliver(at), Action::Drop(at)]);
        }
        out
    }

    fn is_registered(&self, node: usize) -> bool {
        let meta = self.metadata.node(id(node)).unwrap().incarnation;
        self.nodes[node].incarnation == Some(meta)
    }

    fn needs_assignment(&self, node: usize) -> bool {
        let anyway = Bug::ActsUnregistered.is_planted() || Bug::LeadsAfterRestart.is_planted();
        let Some(replica) = &self.nodes[node].replica else { return false };
        let leads = self.assignment().leader.is_some_and(|leader| {
            leader.node == id(node) && Some(leader.incarnation) == self.nodes[node].incarnation
        });
        let begins = leads && replica.leader_epoch() != Some(self.assignment().epoch);
        (self.is_registered(node) || anyway)
            && (replica.config_version() != Some(self.assignment().cfg) || begins)
    }

    fn actions_of(&self, node: usize, bounds: &Bounds, out: &mut Vec<Action>) {
        let it = &self.nodes[node];
        let may_elect = self.assignment().epoch.0 < u64::from(bounds.epochs);
        let used = &self.used;
        if !it.up {
            out.push(Action::Restart(node));
            if used.wipes < bounds.wipes {
                out.push(Action::Wipe(node));
            }
        } else {
            if self.needs_assignment(node) {
                out.push(Action::Learn(node));
            }
            if !self.is_registered(node) && may_elect {
                out.push(Action::Register(node));
            }
            if !it.disk.tail.is_empty() {
                out.push(Action::Sync(node));
            }
            if it.replica.as_ref().is_some_and(|replica| replica.leader_epoch().is_some()) {
                self.actions_of_leader(node, bounds, out);
            }
            if used.crashes < bounds.crashes {
                out.push(Action::Crash(node));
                if !it.disk.tail.is_empty() {
                    out.push(Action::CrashLosing(node));
                }
            }
            let live = self.metadata.is_live(id(node));
            if !live && self.is_registered(node) && may_elect {
                out.push(Action::Unfence(node));
            }
        }
        if used.fences < bounds.fences && self.metadata.is_live(id(node)) && may_elect {
            out.push(Action::Fence(node));
        }
    }

    fn actions_of_leader(&self, node: usize, bounds: &Bounds, out: &mut Vec<Action>) {
        if self.used.values < bounds.values {
            out.push(Action::Write(node));
        }
        for other in (0..N).filter(|other| *other != node) {
            if self.net.len() < bounds.packets {
                out.push(Action::Reconnect(node, other));
            }
            if self.used.alters < bounds.alters && self.assignment().is_complete(id(other)) {
                out.push(Action::Evict(node, other));
            }
        }
    }

    /// Returns the state after `action`, or the violated invariant.
    pub(super) fn after(&self, action: Action, bounds: &Bounds) -> Result<Self, String> {
        let mut next = self.clone();
        next.act(action, bounds)?;
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        next.net.sort_by_cached_key(|packet| hasher.hash_one(packet));
        next.net.dedup();
        next.check()?;
        Ok(next)
    }

    fn act(&mut self, action: Action, bounds: &Bounds) -> Result<(), String> {
        match action {
            Action::Learn(node) => {
                let assignment = Arc::new(self.assignment().clone());
                let registered = self.metadata.node(id(node)).unwrap().incarnation;
                self.run(node, bounds, |replica, fx| {
                    replica.apply_assignment(&assignment, registered, NOW, fx)
                })
            }
            Action::Register(node) => self.register(node),
            Action::Write(node) => {
                self.used.values += 1;
                let bytes = [self.used.values].into();
                let op = OpBytes { origin: None, bytes };
                self.run(node, bounds, |replica, fx| {
                    replica.append(op, NOW, fx).unwrap();
                })
            }
            Action::Sync(node) => {
                self.nodes[node].disk.sync();
                self.run(node, bounds, |replica, fx| {
                    replica.on_durable(WriteTicket(u64::MAX), NOW, fx)
                })
            }
            Action::Reconnect(node, other) => {
                self.run(node, bounds, |replica, fx| replica.on_reconnect(id(other), NOW, fx))
            }
            Action::Evict(node, other) => {
                self.run(node, bounds, |replica, fx| replica.evict(id(other), NOW, fx))
            }
            Action::Crash(node) | Action::CrashLosing(node) => {
                self.used.crashes += 1;
                let it = &mut self.nodes[node];
                if matches!(action, Action::Crash(_)) {
                    it.disk.sync();
                }
                it.disk.tail.clear();
                (it.up, it.incarnation, it.replica) = (false, None, None);
                Ok(())
            }
            Action::Restart(node) => {
                self.nodes[node].up = true;
                self.start_unregistered(node);
                Ok(())
            }
            Action::Wipe(node) => {
                self.used.wipes += 1;
                let it = &mut self.nodes[node];
                it.disk = Disk::default();
                it.store.0 += 1;
                Ok(())
            }
            Action::Fence(node) => {
                self.used.fences += 1;
                let incarnation = self.metadata.node(id(node)).unwrap().incarnation;
                self.commit_command(&ClusterCommand::Fence {
                    node: id(node),
                    incarnation,
                    lease_over: true,
                });
                Ok(())
            }
            Action::Unfence(node) => {
                let incarnation = self.metadata.node(id(node)).unwrap().incarnation;
                self.commit_command(&ClusterCommand::Unfence { node: id(node), incarnation });
                Ok(())
            }
            Action::Deliver(at) => self.deliver(at, bounds),
            Action::Drop(at) => {
                self.net.remove(at);
                Ok(())
            }
        }
    }

    fn commit_command(&mut self, command: &ClusterCommand) -> Option<ClusterReply> {
        self.metadata.apply(command, &mut MetadataChanges::default()).ok()
    }

    /// With the relevant bugs planted, a process picks an incarnation without registering.
    fn start_unregistered(&mut self, node: usize) {
        if Bug::ActsUnregistered.is_planted() || Bug::LeadsAfterRestart.is_planted() {
            let last = (0..N).map(|node| self.metadata.node(id(node)).unwrap().incarnation).max();
            self.nodes[node].incarnation = Some(last.unwrap().next());
            self.open(node);
        }
    }

    fn register(&mut self, node: usize) -> Result<(), String> {
        let store = self.nodes[node].store;
        let command = ClusterCommand::Register { node: id(node), store, durable: 0 };
        let Some(ClusterReply::Registered(incarnation)) = self.commit_command(&command) else {
            return Err("a node cannot register".into());
        };
        if self.nodes[node].incarnation != Some(incarnation) {
            self.nodes[node].incarnation = Some(incarnation);
            self.nodes[node].disk.sync();
            self.open(node);
        }
        Ok(())
    }

    fn deliver(&mut self, at: usize, bounds: &Bounds) -> Result<(), String> {
        match self.net.remove(at) {
            Packet::Replica(to, message) => {
                self.run(to, bounds, |replica, fx| replica.receive(message, NOW, fx))
            }
            Packet::IsrChange(isr_change) => {
                let is_electable = self.assignment().electable().any(|it| it == isr_change.node);
                self.used.has_released |= is_electable && !isr_change.in_sync;
                self.commit_command(&ClusterCommand::Alter(isr_change));
                Ok(())
            }
        }
    }

    /// Runs `work` on a replica and carries out its effects.
    fn run(
        &mut self,
        node: usize,
        bounds: &Bounds,
        work: impl FnOnce(&mut Replica, &mut Effects),
    ) -> Result<(), String> {
        let mut fx = Effects::default();
        let it = &mut self.nodes[node];
        if !it.up {
            return Ok(());
        }
        let Some(replica) = it.replica.as_mut() else { return Ok(()) };
        let led = replica.leader_epoch();
        work(replica, &mut fx);
        (it.disk.rid, it.disk.lineage) = (replica.replica_id(), replica.lineage());
        it.disk.tail.extend(fx.writes.into_iter().map(|write| write.what));
        if let Some(fatal) = fx.fatal {
            return Err(fatal.to_string());
        }
        let leads = replica.leader_epoch();
        let committed = fx.happened.iter().filter_map(|happened| match happened {
            ReplicaEvent::Committed(upto) if leads.is_some() => Some(*upto),
            _ => None,
        });
        let committed = committed.max();
        let entries: Vec<_> = replica.log().entries().map(|(_, entry)| entry.clone()).collect();
        let n_final = usize::try_from(replica.final_upto().0).unwrap();
        if fx.happened.contains(&ReplicaEvent::Final) && n_final > self.finalized.len() {
            self.finalized = entries[..n_final].to_vec();
        }
        if led != leads
            && let Some(epoch) = leads
        {
            if self.leaders.iter().any(|(of, who)| *of == epoch && *who != node) {
                return Err(format!("I1: two leaders in epoch {epoch}"));
            }
            self.leaders.push((epoch, node));
        }
        for (to, message) in fx.sends {
            self.post(Packet::Replica(index_of(to), message), bounds);
        }
        for isr_change in fx.alterations {
            self.used.alters += 1;
            self.post(Packet::IsrChange(isr_change), bounds);
        }
        match committed {
            Some(upto) => self.commit(node, upto, &entries),
            None => Ok(()),
        }
    }

    /// Adds a packet, or drops it if the network is full.
    fn post(&mut self, packet: Packet, bounds: &Bounds) {
        if self.net.len() < bounds.packets {
            self.net.push(packet);
        }
    }

    fn commit(&mut self, node: usize, upto: OpIndex, log: &[Entry]) -> Result<(), String> {
        let n = usize::try_from(upto.0).unwrap();
        for (at, entry) in log[..n].iter().enumerate() {
            match self.committed.get(at) {
                None => self.committed.push(entry.clone()),
                Some(known) if known != entry => {
                    return Err(format!("I2: committed entry {} changed by node {node}", at + 1));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let assignment = self.assignment();
        for (node, it) in self.nodes.iter().enumerate() {
            let Some(replica) = &it.replica else { continue };
            if it.up && replica.leader_epoch() == Some(assignment.epoch) {
                let log: Vec<_> = replica.log().entries().map(|(_, entry)| entry).collect();
                if !self.committed.iter().eq(log.into_iter().take(self.committed.len())) {
                    return Err(format!("I3: leader {node} lacks a committed entry"));
                }
            }
        }
        for node in assignment.complete() {
            let it = &self.nodes[index_of(node)];
            let intact = self.metadata.node(node).unwrap().store == Some(it.store);
            if intact && !it.disk.entries.starts_with(&self.committed) {
                return Err(format!("I4: {node} may lead and lacks a committed entry on disk"));
            }
            if intact && !it.disk.entries.starts_with(&self.finalized) {
                return Err(format!("I5: {node} may lead and lacks a final entry on disk"));
            }
        }
        let n_live = (0..N).filter(|node| self.metadata.is_live(id(*node))).count();
        let is_excused = self.used.wipes > 0 || self.used.has_released;
        if assignment.placement.quorum
            && assignment.leader.is_none()
            && n_live > N / 2
            && !is_excused
        {
            return Err("L1: a majority is up, and the queue has no leader".into());
        }
        Ok(())
    }
}
