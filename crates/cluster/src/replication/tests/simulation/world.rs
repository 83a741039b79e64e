//! One simulation run: its state, event queue and trace.

use super::checker::{Checker, RunStats};
use super::disk::Disk;
use super::faults::{Fault, Faults};
use super::network::Network;
use super::process::Process;
use super::raft::RaftModel;
use crate::bugs::Bug;
use crate::ids::{DataDirId, NodeId};
use crate::metadata::tests::support::{Queues, name_of};
use crate::metadata::{ClusterCommand, NodeRole};
use crate::replication::ReplicaMessage;
use crate::wire::{Frame, PAYLOAD_BYTES_MAX};
use leveret_model::{ParameterValue, QueueId, Table, Timestamp};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};

/// How long faults are injected, in milliseconds.
const FAULTS_UNTIL: u64 = 15_000;

/// The deadline for recovery: nodes unfenced, followers synced, publishes resent and all messages
/// consumed.
const QUIESCENT_BY: u64 = FAULTS_UNTIL + 60_000;

/// The number of trace lines shown for a failed run.
const TRACE_LINES: usize = 150;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) bug: Option<Bug>,
    /// How many of the three nodes are data nodes.
    n_data: usize,
    policy: Vec<(&'static str, ParameterValue)>,
    quorum: bool,
}

impl Scenario {
    /// Derives the scenario from a seed: two data nodes and a witness or three data nodes, and one
    /// of several policies.
    pub(super) fn of(seed: u64, bug: Option<Bug>) -> Self {
        let all = || ("ha-mode", "all".into());
        let (policy, quorum) = match seed % 5 {
            0 | 1 => (vec![all()], false),
            2 => (vec![("ha-mode", "exactly".into()), ("ha-params", 2.into())], false),
            3 => (vec![all(), ("ha-sync-mode", "manual".into())], false),
            _ => (vec![("max-length", 1_000_000.into())], true),
        };
        let n_data = if seed.is_multiple_of(2) || quorum { 3 } else { 2 };
        Self { seed, bug, n_data, policy, quorum }
    }
}

/// The result of a run.
pub(super) struct RunResult {
    pub(super) violation: Option<String>,
    pub(super) stats: RunStats,
    /// A hash of all events.
    pub(super) history: u64,
    /// The end of the trace.
    pub(super) trace: String,
}

/// A scheduled event.
#[derive(Debug)]
pub(super) enum Event {
    Arrives {
        from: usize,
        to: usize,
        generation: u32,
        packet: Packet,
    },
    /// A node's disk has completed an fsync that the process `boot` started.
    Synced {
        node: usize,
        boot: u32,
    },
    /// A process runs its periodic work.
    Tick {
        node: usize,
        boot: u32,
    },
    /// A consumer on a node acks.
    ClientAcks {
        node: usize,
        boot: u32,
        id: u32,
        /// The delivering leader and its epoch.
        from: (usize, crate::ids::Epoch),
    },
    /// The Raft model runs its periodic work.
    RaftTick,
    Start {
        node: usize,
    },
    Fault(Fault),
    NextFault,
}

/// A message between nodes.
#[derive(Clone, Debug)]
pub(super) enum Packet {
    Replica(ReplicaMessage),
    Propose(ClusterCommand),
    Register { boot: u32, store: DataDirId, durable: u64 },
    Registered { boot: u32, incarnation: crate::ids::Incarnation, index: usize },
    Committed { index: usize },
    Heartbeat { number: u64, incarnation: crate::ids::Incarnation, durable: u64 },
    HeartbeatAck { number: u64 },
    Publish { session: crate::ids::ProducerId, first: u64, ids: Vec<u32>, again: bool },
    Confirmed { session: crate::ids::ProducerId, first: u64, n: u32 },
    Attach { incarnation: crate::ids::Incarnation },
    Deliver { id: u32, epoch: crate::ids::Epoch },
    Acks { id: u32 },
}

/// One host, with its disk and at most one process.
pub(super) struct Machine {
    pub(super) store: DataDirId,
    pub(super) disk: Disk,
    /// An earlier state of the disk, for a rollback.
    pub(super) backup: Option<(DataDirId, Disk)>,
    pub(super) slow_until: u64,
    pub(super) process: Option<Process>,
    pub(super) boot: u32,
    /// The process hangs until this time.
    pub(super) paused_until: u64,
    clock_offset: u64,
    /// How much faster than true time the clock runs, in thousandths.
    clock_drift: i64,
}

/// The whole state of a run.
pub(super) struct World {
    pub(super) now: u64,
    pub(super) random: StdRng,
    events: BTreeMap<(u64, u64), Event>,
    n_events: u64,
    pub(super) machines: Vec<Machine>,
    pub(super) network: Network,
    pub(super) raft: RaftModel,
    pub(super) checker: Checker,
    pub(super) faults: Faults,
    pub(super) queues: Queues,
    pub(super) queue: QueueId,
    pub(super) next_id: u32,
    hasher: DefaultHasher,
    trace: VecDeque<String>,
}

pub(super) fn id_of(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub(super) fn index_of(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).unwrap()
}

/// Runs until the cluster is quiescent or an invariant is violated.
pub(super) fn run(scenario: Scenario) -> RunResult {
    let mut world = World::new(&scenario);
    while world.checker.violation.is_none() {
        if world.now > FAULTS_UNTIL && world.is_quiescent() {
            world.checker.at_end();
            world.compare_replicas();
            break;
        }
        if world.now > QUIESCENT_BY {
            if world.is_empty() {
                world.checker.at_end();
            }
            let reason = world.outstanding_work();
            world.checker.violate(|| format!("L1: not quiescent: {reason}"));
            break;
        }
        world.step();
    }
    let trace = world.trace.iter().map(|line| format!("{line}\n")).collect();
    let stats = world.checker.stats();
    let history = world.hasher.finish();
    RunResult { violation: world.checker.violation, stats, history, trace }
}

impl World {
    fn new(scenario: &Scenario) -> Self {
        let mut random = StdRng::seed_from_u64(scenario.seed);
        Bug::plant(scenario.bug);
        let mut queues = Queues::new(&scenario.policy);
        let mut arguments = Table::new();
        if scenario.quorum {
            arguments.insert("x-queue-type", "quorum");
        }
        let queue = queues.declare("q", arguments);
        let mut raft = RaftModel::new();
        for node in 0..3 {
            let role = if node < scenario.n_data { NodeRole::Data } else { NodeRole::Witness };
            raft.add_initial_node(name_of(node as u64 + 1), role, store_of(node));
        }
        if scenario.quorum && scenario.seed % 20 != 4 {
            raft.raise_feature_level();
        }
        raft.declare(&queue, id_of(0));
        let machine = |node| Machine {
            store: store_of(node),
            disk: Disk::default(),
            backup: None,
            slow_until: 0,
            process: None,
            boot: 0,
            paused_until: 0,
            clock_offset: random.random_range(0..1_000),
            clock_drift: random.random_range(-10..=10),
        };
        let mut world = Self {
            now: 0,
            machines: (0..3).map(machine).collect(),
            random,
            events: BTreeMap::new(),
            n_events: 0,
            network: Network::new(3),
            raft,
            checker: Checker::default(),
            faults: Faults::default(),
            queues,
            queue: queue.id,
            next_id: 1,
            hasher: DefaultHasher::new(),
            trace: VecDeque::new(),
        };
        for node in 0..3 {
            world.at(node, Event::Start { node: usize::try_from(node).unwrap() });
        }
        world.at(10, Event::RaftTick);
        world.at(1_000, Event::NextFault);
        world
    }

    /// Returns whether faults and publishers are still active.
    pub(super) fn injects_faults(&self) -> bool {
        self.now < FAULTS_UNTIL
    }

    /// Returns a node's local time.
    pub(super) fn clock(&self, node: usize) -> Timestamp {
        let machine = &self.machines[node];
        let now = i64::try_from(self.now).unwrap();
        let shown = now + now * machine.clock_drift / 1_000;
        Timestamp(machine.clock_offset + u64::try_from(shown).unwrap())
    }

    pub(super) fn at(&mut self, delay: u64, event: Event) {
        self.n_events += 1;
        self.events.insert((self.now + delay, self.n_events), event);
    }

    pub(super) fn send(&mut self, from: usize, to: usize, packet: Packet) {
        if let Packet::Replica(message) = &packet {
            self.check_bytes(message);
        }
        if let Some((when, generation)) = self.network.send(from, to, self.now, &mut self.random) {
            self.at(when - self.now, Event::Arrives { from, to, generation, packet });
        }
    }

    /// Checks that a replica message survives encoding and decoding.
    fn check_bytes(&mut self, message: &ReplicaMessage) {
        let frame = Frame::Copies(vec![message.clone()]);
        let mut bytes = Vec::new();
        let written = frame.encode(1, &mut bytes);
        let read = Frame::decode(&bytes, PAYLOAD_BYTES_MAX);
        if written.is_err() || read != Ok(Some((frame, 1, bytes.len()))) {
            self.checker.violate(|| format!("a message does not survive encoding: {message:?}"));
        }
    }

    /// Adds a line to the trace.
    pub(super) fn log_trace(&mut self, line: String) {
        self.hasher.write(line.as_bytes());
        if self.trace.len() == TRACE_LINES {
            self.trace.pop_front();
        }
        self.trace.push_back(line);
    }

    fn step(&mut self) {
        let Some(((when, n), event)) = self.events.pop_first() else {
            return self.checker.violate(|| "L1: the event queue is empty".into());
        };
        self.now = when;
        // A paused process handles the event later.
        let node = match &event {
            Event::Arrives { to, .. } => Some(*to),
            Event::Synced { node, .. }
            | Event::Tick { node, .. }
            | Event::ClientAcks { node, .. } => Some(*node),
            Event::RaftTick | Event::Start { .. } | Event::Fault(_) | Event::NextFault => None,
        };
        if let Some(until) = node.map(|node| self.machines[node].paused_until)
            && until > self.now
        {
            self.events.insert((until, n), event);
            return;
        }
        self.log_trace(format!("{when} {event:?}"));
        self.handle(event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Arrives { from, to, generation, packet } => {
                if self.network.arrives(from, to, generation) {
                    self.arrive(from, to, packet);
                }
            }
            Event::Synced { node, boot } if self.is_alive(node, boot) => self.synced(node),
            Event::Tick { node, boot } if self.is_alive(node, boot) => self.beat(node),
            Event::ClientAcks { node, boot, id, from } if self.is_alive(node, boot) => {
                self.client_acks(node, id, from);
            }
            Event::Synced { .. } | Event::Tick { .. } | Event::ClientAcks { .. } => {}
            Event::RaftTick => {
                self.tick_raft();
                self.at(50, Event::RaftTick);
            }
            Event::Start { node } => self.start(node),
            Event::Fault(fault) => self.fault(fault),
            Event::NextFault => self.next_fault(),
        }
    }

    fn is_alive(&self, node: usize, boot: u32) -> bool {
        self.machines[node].process.is_some() && self.machines[node].boot == boot
    }

    fn arrive(&mut self, from: usize, to: usize, packet: Packet) {
        if self.machines[to].process.is_none() {
            return;
        }
        match packet {
            Packet::Replica(message) => {
                self.with_replica(to, |replica, now, fx| replica.receive(message, now, fx));
            }
            Packet::Propose(command) => self.propose_here(to, &command),
            Packet::Register { boot, store, durable } => {
                self.register_here(to, from, boot, store, durable);
            }
            Packet::Registered { boot, incarnation, index } => {
                self.registered(to, boot, incarnation, index);
            }
            Packet::Committed { index } => self.apply_assignment(to, index),
            Packet::Heartbeat { number, incarnation, durable } => {
                self.heartbeat_here(to, from, number, incarnation, durable);
            }
            Packet::HeartbeatAck { number } => {
                if let Some(process) = &mut self.machines[to].process {
                    process.lease.heartbeat_acked(number);
                }
                self.deliver(to);
            }
            Packet::Publish { session, first, ids, again } => {
                self.publish_here(to, from, session, first, &ids, again);
            }
            Packet::Confirmed { session, first, n } => self.confirmed(to, session, first, n),
            Packet::Attach { incarnation } => self.attach_here(to, from, incarnation),
            Packet::Deliver { id, epoch } => self.delivered(to, id, (from, epoch)),
            Packet::Acks { id } => self.acks_here(to, id),
        }
    }

    /// Re-establishes a connection. Packets in flight are lost, and both ends are notified.
    pub(super) fn reconnect(&mut self, a: usize, b: usize) {
        for (from, to) in [(a, b), (b, a)] {
            self.network.reset(from, to);
            self.disconnected(from, to);
            self.with_replica(from, |replica, now, fx| replica.on_reconnect(id_of(to), now, fx));
        }
    }

    fn is_quiescent(&self) -> bool {
        self.outstanding_work().is_empty()
    }

    /// Returns whether all replicas are empty.
    fn is_empty(&self) -> bool {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.map(|process| process.committed.len()).sum::<usize>() == 0
    }

    /// Returns the state of the newest leader.
    fn leading(&self) -> Option<&super::process::LeaderState> {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.filter_map(|process| process.leading.as_ref()).max_by_key(|it| it.epoch)
    }

    /// Describes why the cluster is not quiescent; empty if it is.
    fn outstanding_work(&self) -> String {
        let assignment = self.raft.now().queue(self.queue).unwrap();
        if !self.checker.is_drained() {
            return format!("some confirmed messages are not consumed: {assignment:?}");
        }
        if assignment.replicas.iter().any(|replica| !replica.is_in_sync()) {
            return format!("not all replicas are in sync: {assignment:?}");
        }
        for (node, machine) in self.machines.iter().enumerate() {
            let Some(process) = &machine.process else { return format!("node {node} is down") };
            if !process.unconfirmed.is_empty() {
                return format!("node {node} waits for confirms");
            }
            if assignment.replica(id_of(node)).is_none() {
                continue;
            }
            let Some(replica) = &process.replica else { continue };
            if process.committed.len() > 0 {
                let left: Vec<_> = process.committed.messages().collect();
                return format!("node {node} has {left:?} left; {:?}", self.leading());
            }
            if replica.log().end().index != self.checker.n_committed() {
                return format!("the log of node {node} differs from the committed log");
            }
        }
        String::new()
    }

    /// Checks that the electable replicas have the committed log on disk.
    pub(super) fn check_electable(&mut self) {
        let assignment = self.raft.now().queue(self.queue).unwrap();
        let electable = assignment.electable().map(index_of);
        for node in electable.filter(|node| self.faults.disk_lost != Some(*node)) {
            self.checker.stats.electable += 1;
            let entry = |index| self.checker.committed_entry(index);
            if !self.machines[node].disk.holds(self.checker.n_committed(), entry) {
                self.checker.violate(|| format!("I4: electable node {node} lacks an entry"));
            }
        }
    }

    /// Checks that all in-sync replicas have the committed log on disk.
    fn compare_replicas(&mut self) {
        let assignment = self.raft.now().queue(self.queue).unwrap();
        let upto = self.checker.n_committed();
        for node in assignment.in_sync() {
            let node = index_of(node);
            let entry = |index| self.checker.committed_entry(index);
            if !self.machines[node].disk.holds(upto, entry) {
                return self
                    .checker
                    .violate(|| format!("I4: node {node} has a different log on disk"));
            }
        }
    }
}

fn store_of(node: usize) -> DataDirId {
    DataDirId((node as u128 + 1) << 16)
}
