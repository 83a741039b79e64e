//! A simulated broker process. It registers, opens its replica, carries out the replica's effects,
//! and delivers while it leads.

use super::content::{Content, Op};
use super::disk::{DiskOp, DiskWrite};
use super::world::{Event, Packet, World, id_of, index_of};
use crate::bugs::Bug;
use crate::ids::{Epoch, Incarnation, Position, ProducerId};
use crate::liveness::Lease;
use crate::metadata::ClusterCommand;
use crate::replication::{
    Effects, NextPart, Replica, ReplicaEvent, SnapshotRead, Write, WriteKind,
};
use leveret_model::{OpIndex, Timestamp};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The most unacked messages per consumer.
const PREFETCH: usize = 6;

/// How long a consumer may be silent before its messages are requeued, in milliseconds.
const CONSUMER_GONE_AFTER: u64 = 2_000;

/// The size of a snapshot part, in bytes.
const PART_BYTES: usize = 60;

/// The volatile state of a node.
#[derive(Default)]
pub(super) struct Process {
    /// The incarnation, once registered.
    pub(super) incarnation: Option<Incarnation>,
    /// The Raft index of its registration. Rule R1: it does nothing until it has applied that.
    registered_at: Option<usize>,
    /// The last Raft index that it has applied.
    pub(super) seen: usize,
    register_sent_at: Option<u64>,
    pub(super) replica: Option<Replica>,
    /// The queue's contents at the base of the log.
    checkpoint: Content,
    /// The queue's contents at the commit index.
    pub(super) committed: Content,
    pub(super) leading: Option<LeaderState>,
    pub(super) lease: Lease,
    beats: u64,
    incoming: Option<(Position, Vec<u8>)>,
    // The state of the local clients.
    pub(super) published: u64,
    pub(super) unconfirmed: VecDeque<(u64, u32)>,
    pub(super) sent_to: Option<(usize, Epoch)>,
    pub(super) progress_at: u64,
}

/// The state of the queue while this process leads it.
#[derive(Debug)]
pub(super) struct LeaderState {
    pub(super) epoch: Epoch,
    pub(super) content: Content,
    visible: OpIndex,
    deliver_from: Timestamp,
    /// The consumer node of each unacked message.
    unacked: BTreeMap<u32, usize>,
    /// The messages that may have been delivered before.
    pub(super) seen: BTreeSet<u32>,
    consumers: BTreeMap<usize, (Incarnation, u64)>,
}

impl LeaderState {
    fn requeue(&mut self, of: usize) {
        self.unacked.retain(|_, consumer| *consumer != of);
    }
}

impl World {
    pub(super) fn start(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        if machine.process.is_some() {
            return;
        }
        machine.boot += 1;
        machine.paused_until = 0;
        machine.process = Some(Process::default());
        let boot = machine.boot;
        self.at(1, Event::Tick { node, boot });
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            self.with_replica(other, |replica, now, fx| replica.on_reconnect(id_of(node), now, fx));
        }
    }

    /// Crashes a process. The first `surviving` unsynced writes survive.
    pub(super) fn crash(&mut self, node: usize, surviving: usize) {
        let machine = &mut self.machines[node];
        // A crash ends any pause.
        machine.paused_until = 0;
        if machine.process.take().is_some() {
            machine.disk.crash(surviving);
        }
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            for (from, to) in [(node, other), (other, node)] {
                self.network.reset(from, to);
            }
            self.disconnected(other, node);
        }
    }

    pub(super) fn registered(
        &mut self,
        node: usize,
        boot: u32,
        incarnation: Incarnation,
        index: usize,
    ) {
        let machine = &mut self.machines[node];
        if machine.boot != boot {
            return;
        }
        let Some(process) = machine.process.as_mut() else { return };
        if process.incarnation.is_some() {
            return;
        }
        process.incarnation = Some(incarnation);
        process.registered_at = Some(index);
        self.apply_assignment(node, index);
    }

    /// Applies the Raft log up to `index`.
    pub(super) fn apply_assignment(&mut self, node: usize, index: usize) {
        let queue = self.queue;
        let Some(process) = &mut self.machines[node].process else { return };
        process.seen = process.seen.max(index);
        let Some(incarnation) = process.incarnation else { return };
        if process.registered_at.is_none_or(|registered_at| process.seen < registered_at) {
            return;
        }
        let state = self.raft.state(process.seen);
        let registered = state.node(id_of(node)).map(|node| node.incarnation).unwrap_or_default();
        if registered > incarnation {
            // A newer process has registered, or a duplicate registration was committed. This
            // process restarts.
            self.crash(node, usize::MAX);
            return self.at(100, Event::Start { node });
        }
        let Some(assignment) = state.queue(queue) else { return };
        if assignment.replica(id_of(node)).is_none() {
            let machine = &mut self.machines[node];
            machine.disk.delete_replica();
            if let Some(process) = &mut machine.process {
                (process.replica, process.leading) = (None, None);
            }
            return;
        }
        let assignment = Arc::clone(assignment);
        if process.replica.is_none() {
            self.open(node, incarnation);
        }
        self.with_replica(node, |replica, now, fx| {
            replica.apply_assignment(&assignment, registered, now, fx)
        });
    }

    fn open(&mut self, node: usize, incarnation: Incarnation) {
        let (recovered, content) = self.machines[node].disk.recovered();
        let replica = Replica::new(self.queue, id_of(node), incarnation, recovered);
        let Some(process) = &mut self.machines[node].process else { return };
        (process.checkpoint, process.committed) = (content.clone(), content);
        process.replica = Some(replica);
    }

    /// Runs `work` on a replica and carries out its effects.
    pub(super) fn with_replica(
        &mut self,
        node: usize,
        work: impl FnOnce(&mut Replica, Timestamp, &mut Effects),
    ) {
        let now = self.clock(node);
        let process = self.machines[node].process.as_mut();
        let Some(replica) = process.and_then(|process| process.replica.as_mut()) else { return };
        let mut fx = Effects::default();
        work(replica, now, &mut fx);
        self.run_effects(node, fx);
    }

    fn run_effects(&mut self, node: usize, fx: Effects) {
        if let Some(fatal) = fx.fatal {
            return self.checker.violate(|| format!("node {node}: {fatal}"));
        }
        for happened in &fx.happened {
            self.receive_part(node, happened);
        }
        for write in fx.writes {
            self.write(node, write);
        }
        self.sync(node);
        for happened in fx.happened {
            self.handle_event(node, happened);
        }
        for (to, message) in fx.sends {
            self.send(node, index_of(to), Packet::Replica(message));
        }
        for isr_change in fx.alterations {
            self.propose(node, ClusterCommand::Alter(isr_change));
        }
        for read in fx.supplies {
            self.send_snapshot_part(node, &read);
        }
        self.deliver(node);
    }

    fn receive_part(&mut self, node: usize, happened: &ReplicaEvent) {
        let (Some(process), ReplicaEvent::Received(part)) =
            (&mut self.machines[node].process, happened)
        else {
            return;
        };
        if part.part == 0 {
            process.incoming = Some((part.at, Vec::new()));
        }
        if let Some((_, bytes)) = &mut process.incoming {
            bytes.extend_from_slice(&part.state);
        }
    }

    fn write(&mut self, node: usize, write: Write) {
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else { return };
        let Some(replica) = &process.replica else { return };
        let what = match write.what {
            WriteKind::Replace { base } => {
                let incoming = process.incoming.take().filter(|(at, _)| *at == base);
                let bytes = incoming.map(|(_, bytes)| bytes).unwrap_or_default();
                let content = Content::from_bytes(base.index, &bytes);
                process.checkpoint = content.clone();
                process.committed = content.clone();
                self.checker.stats.snapshots += 1;
                DiskOp::Replace { base, content, sessions: replica.producer_positions() }
            }
            other => DiskOp::Log(other),
        };
        machine.disk.write(DiskWrite {
            ticket: Some(write.ticket),
            rid: replica.replica_id(),
            lineage: replica.lineage(),
            lacks_upto: replica.lacks_upto(),
            what,
        });
    }

    fn sync(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        if machine.process.is_none() || !machine.disk.begin_sync() {
            return;
        }
        let slow = machine.slow_until > self.now;
        let duration = if slow { 300..3_000 } else { 1..9 };
        let boot = machine.boot;
        let duration = self.random.random_range(duration);
        self.at(duration, Event::Synced { node, boot });
    }

    pub(super) fn synced(&mut self, node: usize) {
        let ticket = self.machines[node].disk.end_sync();
        if let Some(ticket) = ticket {
            self.with_replica(node, |replica, now, fx| replica.on_durable(ticket, now, fx));
        }
        self.sync(node);
    }

    fn handle_event(&mut self, node: usize, happened: ReplicaEvent) {
        if let Err(reason) = self.try_handle_event(node, happened) {
            self.checker.violate(|| format!("I6: node {node}: {reason}"));
        }
    }

    fn try_handle_event(&mut self, node: usize, happened: ReplicaEvent) -> Result<(), String> {
        let Some(process) = &mut self.machines[node].process else { return Ok(()) };
        let Some(replica) = &process.replica else { return Ok(()) };
        match happened {
            ReplicaEvent::Leads { epoch, next } => {
                let mut content = process.committed.clone();
                content.follow(replica.log(), OpIndex(next.0 - 1))?;
                process.leading = Some(LeaderState {
                    epoch,
                    visible: replica.commit(),
                    deliver_from: replica.deliver_from(),
                    unacked: BTreeMap::new(),
                    seen: content.messages().map(|(_, id)| id).collect(),
                    content,
                    consumers: BTreeMap::new(),
                });
                self.checker.leads(node, epoch);
            }
            ReplicaEvent::Deposed => process.leading = None,
            ReplicaEvent::Visible(upto) => {
                if let Some(leading) = &mut process.leading {
                    leading.visible = upto;
                }
            }
            ReplicaEvent::Committed(upto) => {
                let first = process.committed.applied.0 + 1;
                process.committed.follow(replica.log(), upto)?;
                if replica.leader_epoch().is_some() {
                    for index in (first..=upto.0).map(OpIndex) {
                        if let Some(entry) = replica.log().get(index) {
                            self.checker.committed(node, index, entry);
                        }
                    }
                }
                let oldest = process.committed.oldest_live();
                if replica.leader_epoch().is_some() {
                    self.with_replica(node, |replica, now, fx| {
                        replica.set_oldest_live(oldest, now, fx);
                    });
                }
            }
            ReplicaEvent::Confirmed { session, first, n } => self.confirm(node, session, first, n),
            ReplicaEvent::Final | ReplicaEvent::Received(_) | ReplicaEvent::Quarantined { .. } => {}
        }
        Ok(())
    }

    pub(super) fn confirm(&mut self, node: usize, session: ProducerId, first: u64, n: u32) {
        let of = |machine: &super::world::Machine| {
            machine.process.as_ref().and_then(|process| process.incarnation)
        };
        let to = self.machines.iter().position(|it| of(it) == Some(session.incarnation));
        if let Some(to) = to {
            self.send(node, to, Packet::Confirmed { session, first, n });
        }
    }

    /// Reads and sends a snapshot part. The snapshot is the checkpoint plus the ops up to the
    /// requested position.
    fn send_snapshot_part(&mut self, node: usize, read: &SnapshotRead) {
        let Some(process) = &self.machines[node].process else { return };
        let Some(replica) = &process.replica else { return };
        let mut content = process.checkpoint.clone();
        if let Err(reason) = content.follow(replica.log(), read.at.index) {
            return self.checker.violate(|| format!("I6: node {node}: {reason}"));
        }
        let bytes = content.to_bytes();
        let from = (read.part as usize * PART_BYTES).min(bytes.len());
        let to = (from + PART_BYTES).min(bytes.len());
        let state: Arc<[u8]> = bytes[from..to].into();
        let last = to == bytes.len();
        let now = self.clock(node);
        let process = self.machines[node].process.as_mut();
        let Some(replica) = process.and_then(|process| process.replica.as_mut()) else { return };
        let mut fx = Effects::default();
        let next_part = if last { NextPart::Nothing } else { NextPart::AtOnce };
        replica.send_snapshot_part(read, state, next_part, now, &mut fx);
        for (to, message) in fx.sends {
            self.send(node, index_of(to), Packet::Replica(message));
        }
    }

    /// Checkpoints the committed state and compacts the log.
    pub(super) fn checkpoint(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else { return };
        let Some(replica) = &mut process.replica else { return };
        let commit = replica.commit();
        if commit != process.committed.applied || replica.log().durable() < commit {
            return;
        }
        let sessions = replica.producer_positions();
        let before = replica.log().base().index;
        let after = process.checkpoint.applied.0 + 1..=commit.0;
        let logged: Vec<_> =
            after.map(|at| replica.log().get(OpIndex(at)).unwrap().clone()).collect();
        if replica.compact(commit, usize::MAX) != commit || commit == before {
            // A snapshot in transfer still needs entries. Write nothing, and only advance the
            // in-memory checkpoint to the new base.
            let base = replica.log().base().index;
            for entry in logged {
                let next = OpIndex(process.checkpoint.applied.0 + 1);
                if next <= base {
                    process.checkpoint.apply(next, &entry).unwrap();
                }
            }
            return;
        }
        let (base, content) = (replica.log().base(), process.committed.clone());
        process.checkpoint = content.clone();
        machine.disk.write(DiskWrite {
            ticket: None,
            rid: replica.replica_id(),
            lineage: replica.lineage(),
            lacks_upto: replica.lacks_upto(),
            what: DiskOp::Checkpoint { base, content, sessions },
        });
        self.sync(node);
    }

    /// Runs a process's periodic work.
    pub(super) fn beat(&mut self, node: usize) {
        let boot = self.machines[node].boot;
        let (gcn, store) = (self.machines[node].disk.gcn, self.machines[node].store);
        let now = self.clock(node);
        let Some(process) = &mut self.machines[node].process else { return };
        process.beats += 1;
        let beats = process.beats;
        if let Some(incarnation) = process.incarnation {
            if beats.is_multiple_of(5) {
                let number = process.lease.heartbeat_sent(now);
                if let Some(leader) = self.raft.leader {
                    let beat = Packet::Heartbeat { number, incarnation, durable: gcn };
                    self.send(node, leader, beat);
                }
            }
            let due = |replica: &Replica| replica.next_deadline().is_some_and(|at| at <= now);
            let process = self.machines[node].process.as_ref();
            if process.and_then(|process| process.replica.as_ref()).is_some_and(due) {
                self.with_replica(node, Replica::tick);
            }
            self.forget_consumers(node);
            self.beat_clients(node, beats);
        } else if process.register_sent_at.is_none_or(|at| at + 1_500 <= self.now)
            && let Some(leader) = self.raft.leader
        {
            process.register_sent_at = Some(self.now);
            self.send(node, leader, Packet::Register { boot, store, durable: gcn });
        }
        self.deliver(node);
        self.at(100, Event::Tick { node, boot });
    }

    pub(super) fn disconnected(&mut self, node: usize, from: usize) {
        let process = self.machines[node].process.as_mut();
        if let Some(process) = process {
            process.sent_to = process.sent_to.filter(|(leader, _)| *leader != from);
            if let Some(leading) = &mut process.leading {
                leading.consumers.remove(&from);
                leading.requeue(from);
            }
        }
    }

    fn forget_consumers(&mut self, node: usize) {
        let now = self.now;
        let process = self.machines[node].process.as_mut();
        let Some(leading) = process.and_then(|process| process.leading.as_mut()) else { return };
        let gone: Vec<_> = leading
            .consumers
            .extract_if(.., |_, (_, last_seen)| *last_seen + CONSUMER_GONE_AFTER <= now)
            .collect();
        gone.into_iter().for_each(|(consumer, _)| leading.requeue(consumer));
    }

    pub(super) fn attach_here(&mut self, node: usize, from: usize, incarnation: Incarnation) {
        let now = self.now;
        let process = self.machines[node].process.as_mut();
        let Some(leading) = process.and_then(|process| process.leading.as_mut()) else { return };
        let before = leading.consumers.insert(from, (incarnation, now));
        if before.is_some_and(|(before, _)| before != incarnation) {
            leading.requeue(from);
        }
        self.deliver(node);
    }

    /// Delivers visible messages to consumers with spare prefetch. Rule R14: only with a lease.
    pub(super) fn deliver(&mut self, node: usize) {
        let now = self.clock(node);
        let anyway = Bug::DeliversWithoutLease.is_planted();
        let Some(process) = &mut self.machines[node].process else { return };
        let lease = process.lease.is_valid(now);
        let Some(leading) = &mut process.leading else { return };
        if !anyway && (!lease || now < leading.deliver_from) {
            return;
        }
        let mut out = Vec::new();
        for (index, id) in leading.content.messages() {
            if index > leading.visible || leading.unacked.contains_key(&id) {
                continue;
            }
            let has =
                |consumer: &usize| leading.unacked.values().filter(|it| *it == consumer).count();
            let Some(consumer) = leading.consumers.keys().copied().min_by_key(has) else { break };
            if has(&consumer) >= PREFETCH {
                break;
            }
            leading.unacked.insert(id, consumer);
            out.push((consumer, id, !leading.seen.insert(id)));
        }
        let epoch = leading.epoch;
        for (consumer, id, redelivered) in out {
            self.checker.delivered(node, epoch, id, redelivered);
            self.send(node, consumer, Packet::Deliver { id, epoch });
        }
    }

    pub(super) fn acks_here(&mut self, node: usize, id: u32) {
        let process = self.machines[node].process.as_mut();
        let Some(leading) = process.and_then(|process| process.leading.as_mut()) else { return };
        // An ack for an earlier leader's delivery is valid too.
        if !leading.content.has(id) {
            return;
        }
        leading.unacked.remove(&id);
        self.append(node, |replica, now, fx| replica.append(Op::ack(&[id]), now, fx).ok());
    }

    /// Appends an op on the leader and applies it there.
    pub(super) fn append(
        &mut self,
        node: usize,
        work: impl FnOnce(&mut Replica, Timestamp, &mut Effects) -> Option<OpIndex>,
    ) {
        let now = self.clock(node);
        let Some(process) = &mut self.machines[node].process else { return };
        let (Some(replica), Some(leading)) = (&mut process.replica, &mut process.leading) else {
            return;
        };
        let mut fx = Effects::default();
        if let Some(index) = work(replica, now, &mut fx)
            && let Some(entry) = replica.log().get(index)
            && let Err(reason) = leading.content.apply(index, entry)
        {
            return self.checker.violate(|| format!("I6: node {node}: {reason}"));
        }
        self.run_effects(node, fx);
    }
}
