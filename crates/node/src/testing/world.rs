//! [`World`]: the simulated machines and the event loop that drives them.

mod capacity;
mod clocks;
pub(super) mod damage;
mod detail;
mod disk;
mod faults;
mod levels;
pub(super) mod manual;
mod raft;
mod snapshots;
mod standalone;

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::LogCommand;
use leveret_cluster::ids::{DataDirId, Incarnation, NodeId};
use leveret_cluster::liveness::{Controller, LongLease};
use leveret_cluster::metadata::{ClusterCommand, ClusterReply, FeatureLevel, Metadata, NodeRole};
use leveret_cluster::replication::ReplicaMessage;
use leveret_cluster::wire::{Frame, PeerFrame};
use leveret_engine::command::{ApplyTo, PolicySpec, QueueDeclare};
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{Command, QueueId, Table, Timestamp};
use leveret_store::{MemoryStore, MessageStore, StoreId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::clocks::Clocks;
use self::disk::{DiskStep, Writer};
use self::raft::Grant;
use super::consensus::{Proposal, SimConsensus, SimLog};
use super::network::{Impairment, Network};
use crate::node::{Node, NodeConfig};
use crate::state::Membership;

pub(crate) use self::detail::{Detail, Touched};

/// The silence after which the transport ends a peer connection, in milliseconds.
const SILENCE_MAX_MS: u64 = 4_000;

/// The time between two of the transport's padded keepalives, in milliseconds.
const PADDED_EVERY_MS: u64 = 2_000;

/// The maximum time to establish a connection, in milliseconds.
pub(crate) const CONNECT_MS: u64 = 300;

/// The time between two dials of a starting process, in milliseconds.
const REDIAL_MS: u64 = 300;

/// Changes a replication message in transit.
pub(crate) type Rewrite = fn(&mut ReplicaMessage);

/// A simulated cluster. Machines are numbered from 0.
pub(crate) struct World {
    pub(crate) now: u64,
    pub(crate) random: StdRng,
    log: SimLog,
    controller: Controller,
    network: Network,
    machines: Vec<Machine>,
    events: BinaryHeap<Reverse<Scheduled>>,
    scheduled: u64,
    /// The settings of the detailed mode, if it is on.
    pub(crate) detail: Option<Detail>,
    /// Whether `history` and `digest` are recorded.
    pub(crate) traces: bool,
    /// A trace of the run, for failure messages and the determinism check.
    pub(crate) history: Vec<String>,
    /// A hash of all frames and commit records, for the determinism check.
    pub(crate) digest: DefaultHasher,
    /// The bodies of quarantined messages.
    pub(crate) set_aside: Vec<Vec<u8>>,
    /// The commit log window of each node in bytes; `None` is the default.
    window: Option<u64>,
    /// Whether the nodes survey their disks and rewrite sparse chunks at every heartbeat.
    pub(crate) reclaims: bool,
    /// Whether the nodes report their peer connections and disks, so that the controller pauses
    /// faulty ones.
    pub(crate) reports_health: bool,
    /// How long each further process answers handshakes before it exchanges frames.
    pub(crate) start_ms: u64,
    /// The bytes sent as snapshot parts.
    pub(crate) copied: usize,
    /// The minimum body size of a `Publisher`'s messages.
    pub(crate) body_bytes: usize,
    /// Rewrites the replication messages that are sent to one machine.
    pub(crate) rewrite: Option<(usize, Rewrite)>,
    /// Whether a test has damaged a chunk.
    pub(crate) has_damage: bool,
}

struct Machine {
    id: NodeId,
    store: MemoryStore,
    data_dir: DataDirId,
    /// Counts the machine's processes, so that events for an earlier process are ignored.
    generation: u32,
    process: Option<Process>,
    /// Whether the machine is cut off from Raft: no proposals, entries or leases.
    away: bool,
    /// No fsync completes before this time.
    slow_until: u64,
    /// The least time that each fsync takes, in milliseconds.
    fsync_ms: u64,
    /// An earlier state of the disk, for a rollback.
    backup: Option<MemoryStore>,
    /// The time of the next [`Event::Resume`].
    resumes_at: u64,
    clocks: Clocks,
}

struct Process {
    incarnation: Incarnation,
    node: Arc<Node>,
    consensus: Arc<SimConsensus>,
    long_lease: Cell<LongLease>,
    /// The end of the latest lease that Raft has granted, which may still be on its way.
    granted_until: Cell<u64>,
    /// Until this time the process only sends heartbeats and answers handshakes.
    starts_until: u64,
    /// The number of Raft entries that the process has applied.
    n_applied: usize,
    writer: Writer,
    /// The chunks that are being read.
    n_reading: usize,
    tick_at: u64,
    /// While the process hangs, the events that it handles when it wakes.
    missed: Option<Vec<Event>>,
}

struct Scheduled {
    at: u64,
    number: u64,
    event: Event,
}

enum Event {
    Frame {
        from: usize,
        to: usize,
        path: u32,
        frame: Box<PeerFrame>,
    },
    /// The connection from `of` to `to` is established.
    Up {
        of: usize,
        to: usize,
        path: u32,
    },
    Commit {
        of: usize,
        generation: u32,
        proposal: Box<Proposal>,
    },
    Apply {
        of: usize,
        generation: u32,
        upto: usize,
    },
    Disk {
        of: usize,
        generation: u32,
        step: DiskStep,
    },
    /// Frames or results that had to wait may be able to go on.
    Resume {
        of: usize,
    },
    Tick {
        of: usize,
        generation: u32,
    },
    Heartbeat,
    /// The answer to a heartbeat arrives.
    Lease {
        of: usize,
        grant: Grant,
    },
    /// A stuck connection from `of` to `to` has been silent for too long.
    TimesOut {
        of: usize,
        to: usize,
        path: u32,
    },
    /// The connection from `of` to `to` ends, as seen by the sender.
    Down {
        of: usize,
        to: usize,
    },
    /// The connection from `from` to `to` ends, as seen by the receiver.
    Silent {
        from: usize,
        to: usize,
    },
    Wakes {
        of: usize,
        generation: u32,
    },
}

impl Event {
    /// Returns the machine whose process handles the event.
    fn machine(&self) -> Option<usize> {
        match *self {
            Self::Frame { to, .. } | Self::Silent { to, .. } => Some(to),
            Self::Up { of, .. }
            | Self::Down { of, .. }
            | Self::Apply { of, .. }
            | Self::Disk { of, .. }
            | Self::Resume { of }
            | Self::Lease { of, .. }
            | Self::Tick { of, .. } => Some(of),
            Self::Commit { .. } | Self::Heartbeat | Self::TimesOut { .. } | Self::Wakes { .. } => {
                None
            }
        }
    }
}

/// Returns the declare of a durable queue without arguments.
pub(crate) fn durable(name: &str) -> QueueDeclare {
    QueueDeclare {
        vhost: "/".into(),
        name: name.into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::default(),
        user: "guest".into(),
        id: None,
    }
}

fn policy(prefix: &str, definition: &[(&str, ParameterValue)]) -> Command {
    Command::PutPolicy(PolicySpec {
        vhost: "/".into(),
        name: prefix.into(),
        pattern: format!("^{prefix}").as_str().into(),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: definition.iter().map(|(key, value)| ((*key).into(), value.clone())).collect(),
    })
}

fn snapshot_part_bytes(frame: &PeerFrame) -> usize {
    let PeerFrame::Basic(Frame::Copies(messages)) = frame else { return 0 };
    let part = |message: &ReplicaMessage| match message {
        ReplicaMessage::Part(part) => part.state.len(),
        _ => 0,
    };
    messages.iter().map(part).sum()
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.number) == (other.at, other.number)
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

impl World {
    /// The start time, in milliseconds.
    pub(crate) const BEGINS: u64 = 1_000_000;

    /// Creates `n` running data nodes.
    pub(crate) fn new(n: usize, seed: u64) -> Self {
        Self::of(&vec![NodeRole::Data; n], seed)
    }

    /// Creates one running node for each role.
    pub(crate) fn of(roles: &[NodeRole], seed: u64) -> Self {
        Self::at_level(roles, seed, FeatureLevel::SUPPORTED)
    }

    /// Like [`Self::of`], at a feature level.
    pub(crate) fn at_level(roles: &[NodeRole], seed: u64, level: FeatureLevel) -> Self {
        let mut world = Self::unconnected(roles, seed, level);
        world.at(0, Event::Heartbeat);
        world.run_for(CONNECT_MS);
        world
    }

    /// Like [`Self::at_level`], before any event.
    fn unconnected(roles: &[NodeRole], seed: u64, level: FeatureLevel) -> Self {
        let mut world = Self {
            now: Self::BEGINS,
            random: StdRng::seed_from_u64(seed),
            log: SimLog::new(),
            controller: Controller::new(),
            network: Network::default(),
            machines: Vec::new(),
            events: BinaryHeap::new(),
            scheduled: 0,
            detail: None,
            traces: true,
            history: Vec::new(),
            digest: DefaultHasher::new(),
            set_aside: Vec::new(),
            window: None,
            reclaims: false,
            reports_health: false,
            start_ms: 0,
            copied: 0,
            body_bytes: 0,
            rewrite: None,
            has_damage: false,
        };
        roles.iter().for_each(|role| _ = world.add_machine(*role));
        if level > FeatureLevel::V0 {
            let members = world.metadata().incarnations();
            let raise = ClusterCommand::RaiseFeatureLevel { level, members };
            world.log.decide(raise, world.time()).unwrap();
        }
        for at in 0..roles.len() {
            world.start(at);
        }
        world
    }

    /// Adds a member that has not started yet, and returns its machine.
    pub(crate) fn add_machine(&mut self, role: NodeRole) -> usize {
        let at = self.machines.len();
        self.extend_impairments(at);
        let name = format!("rabbit@{at}").into();
        let add = ClusterCommand::AddNode { name, addresses: Vec::new(), role };
        let Ok(ClusterReply::Added(id)) = self.log.decide(add, self.time()) else {
            panic!("not added")
        };
        self.machines.push(Machine {
            id,
            store: MemoryStore::new(StoreId(at as u128)),
            data_dir: DataDirId(at as u128 + 1),
            generation: 0,
            process: None,
            away: false,
            slow_until: 0,
            fsync_ms: 0,
            backup: None,
            resumes_at: 0,
            clocks: Clocks::default(),
        });
        at
    }

    pub(crate) fn time(&self) -> Timestamp {
        Timestamp(self.now)
    }

    /// Returns the node of a machine, if its process exists.
    pub(crate) fn node(&self, of: usize) -> Option<&Arc<Node>> {
        self.machines[of].process.as_ref().map(|process| &process.node)
    }

    /// Like [`World::node`], but `None` while the process hangs.
    pub(crate) fn running(&self, of: usize) -> Option<&Arc<Node>> {
        let process = self.machines[of].process.as_ref()?;
        process.missed.is_none().then_some(&process.node)
    }

    /// Returns the node id of a machine.
    pub(crate) fn id(&self, of: usize) -> NodeId {
        self.machines[of].id
    }

    /// Bytes that the store of a machine has written so far.
    pub(crate) fn written_bytes(&self, of: usize) -> u64 {
        self.machines[of].store.figures().written_bytes
    }

    /// The message store of a machine.
    pub(crate) fn store(&self, of: usize) -> &MemoryStore {
        &self.machines[of].store
    }

    /// Returns the number of slots in a machine's store: one per replica and per incoming snapshot.
    pub(crate) fn n_slots(&self, of: usize) -> usize {
        let mut n = 0;
        self.machines[of].store.checkpoints(&mut |_, _| n += 1).unwrap();
        n
    }

    /// Returns the number of machines.
    pub(crate) fn len(&self) -> usize {
        self.machines.len()
    }

    /// Returns the number of machines that are up.
    pub(crate) fn n_up(&self) -> usize {
        self.machines.iter().filter(|machine| machine.process.is_some()).count()
    }

    /// Returns the committed cluster metadata.
    pub(crate) fn metadata(&self) -> &Metadata {
        &self.log.state.metadata
    }

    /// Returns the machine that leads a queue, if it is up.
    pub(crate) fn leader(&self, queue: QueueId) -> Option<usize> {
        let leader = self.metadata().queue(queue)?.leader?;
        self.machines.iter().position(|machine| {
            let up = machine.process.as_ref();
            machine.id == leader.node && up.is_some_and(|it| it.incarnation == leader.incarnation)
        })
    }

    /// Returns the machines in a queue's ISR.
    pub(crate) fn in_sync(&self, queue: QueueId) -> Vec<usize> {
        let Some(record) = self.metadata().queue(queue) else { return Vec::new() };
        let of = |id| self.machines.iter().position(|machine| machine.id == id);
        record.in_sync().filter_map(of).collect()
    }

    /// Sets a policy through node 0 for the queues whose names start with `prefix`.
    pub(crate) fn set_policy(&mut self, prefix: &str, definition: &[(&str, ParameterValue)]) {
        self.commit_topology(0, policy(prefix, definition));
    }

    /// Like [`World::set_policy`], but commits directly, so it works while nodes are down.
    pub(crate) fn change_policy(&mut self, prefix: &str, definition: &[(&str, ParameterValue)]) {
        self.note(format!("policy {definition:?}"));
        let (from, now) = (self.machines[0].id, self.time());
        self.log.add(LogCommand::Topology(policy(prefix, definition).into()), from, now);
        self.broadcast_entries();
    }

    /// Declares a durable queue on a node and returns its id.
    pub(crate) fn declare(&mut self, on: usize, name: &str) -> QueueId {
        self.declare_as(on, name, Table::default())
    }

    /// Like [`World::declare`], with queue arguments.
    pub(crate) fn declare_as(&mut self, on: usize, name: &str, arguments: Table) -> QueueId {
        let declare = QueueDeclare { arguments, ..durable(name) };
        self.commit_topology(on, Command::DeclareQueue(declare));
        let vhost = self.log.state.topology.vhost("/").unwrap();
        vhost.queues().find(|queue| &*queue.name == name).unwrap().id
    }

    /// Proposes a durable change on a node, and waits until the connected nodes have applied it.
    pub(crate) fn commit_topology(&mut self, on: usize, command: Command) {
        let before = self.log.entries.len();
        let now = self.time();
        let done = Box::new(|outcome: leveret_cluster::ProposalResult| {
            outcome.expect("the command is valid");
        });
        let node = Arc::clone(self.node(on).unwrap());
        assert!(node.propose(command, now, done).is_none(), "the command must go through Raft");
        self.pump();
        while self.log.entries.len() == before {
            self.run_for(1);
        }
        self.run_for(50);
    }

    /// Starts a process that recovers from the machine's disk. Does nothing if one exists, or if
    /// the node is forgotten.
    pub(crate) fn start(&mut self, of: usize) {
        if self.machines[of].process.is_some() || self.metadata().is_forgotten(self.id(of)) {
            return;
        }
        let (id, data_dir) = (self.machines[of].id, self.machines[of].data_dir);
        let durable = self.machines[of].store.figures().durable.0;
        let register = ClusterCommand::Register { node: id, store: data_dir, durable };
        self.set_process_clock(of);
        let now = self.time_of(of);
        let Ok(ClusterReply::Registered(incarnation)) = self.log.decide(register, now) else {
            panic!("not registered")
        };
        self.broadcast_entries();
        let (topology, metadata) = self.log.copy_state();
        let consensus = SimConsensus::new(id);
        let config = NodeConfig {
            name: format!("rabbit@{of}").into(),
            connection: leveret_frontend::ConnectionConfig::default(),
            seed: [of as u8; 32],
            connection_max: None,
            login_failures_max: None,
            topology,
            metadata,
            membership: Some(Membership { node: id, incarnation }),
            meta: Arc::clone(&consensus) as _,
            keeps_messages: true,
        };
        let node = Node::new(config, now);
        self.window.inspect(|bytes| node.set_window(*bytes));
        node.recover(&self.machines[of].store, None, now).unwrap();
        let n_applied = self.log.entries.len();
        leveret_cluster::StateMachine::entry_applied(&*node, n_applied as u64 - 1, now);
        let machine = &mut self.machines[of];
        machine.generation += 1;
        machine.process = Some(Process {
            incarnation,
            node,
            consensus,
            long_lease: Cell::default(),
            granted_until: Cell::default(),
            starts_until: self.now + self.start_ms,
            n_applied,
            writer: Writer::default(),
            n_reading: 0,
            tick_at: u64::MAX,
            missed: None,
        });
        self.note(format!("start {of} as {incarnation}"));
        for other in 0..self.machines.len() {
            if other != of {
                self.network.reset(of, other);
                self.connect(of, other);
            }
        }
        self.pump();
    }

    /// Connects both directions, each after its own delay, so frames may flow one way for a while.
    fn connect(&mut self, a: usize, b: usize) {
        self.connect_one(a, b);
        self.connect_one(b, a);
    }

    fn connect_one(&mut self, of: usize, to: usize) {
        let path = self.network.number(of, to);
        let delay = self.random.random_range(0..CONNECT_MS);
        self.at(delay, Event::Up { of, to, path });
    }

    fn is_starting(&self, of: usize) -> bool {
        self.machines[of].process.as_ref().is_some_and(|it| self.now < it.starts_until)
    }

    fn up(&mut self, of: usize, to: usize) {
        let now = self.time_of(of);
        let other = self.machines[to].process.as_ref().map(|process| process.incarnation);
        let id = self.machines[to].id;
        if let (Some(node), Some(incarnation)) = (self.node(of), other) {
            node.peer_up(id, incarnation, now);
        }
    }

    fn disconnect(&mut self, a: usize, b: usize) {
        self.disconnect_one(a, b);
        self.disconnect_one(b, a);
        self.pump();
    }

    fn disconnect_one(&mut self, of: usize, to: usize) {
        self.handle_event(Event::Down { of, to });
        self.handle_event(Event::Silent { from: of, to });
    }

    /// Advances time by `ms` milliseconds.
    pub(crate) fn run_for(&mut self, ms: u64) {
        let until = self.now + ms;
        while let Some(Reverse(next)) = self.events.peek()
            && next.at <= until
        {
            let Some(Reverse(Scheduled { at, event, .. })) = self.events.pop() else { break };
            self.now = self.now.max(at);
            self.handle_event(event);
            self.pump();
        }
        self.now = until;
    }

    /// Advances time until `holds` is true. Panics after two minutes, naming `what` it waited for.
    pub(crate) fn run_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let until = self.now + 120_000;
        while !holds(self) {
            assert!(self.now < until, "L1: timed out waiting for: {what}\n{}", self.copies());
            self.run_for(10);
        }
    }

    /// Describes the metadata and all replicas, for failure messages.
    pub(crate) fn copies(&self) -> String {
        let mut all = format!("{:?}\n", self.metadata());
        for (at, machine) in self.machines.iter().enumerate() {
            if self.detail.is_some()
                && let Some(node) = self.node(at)
            {
                let transient = node.state().topology().read().transient_commands(|_| true);
                all += &format!("{at}: at {} {transient:?}\n", self.now);
            }
            let cells =
                machine.process.iter().flat_map(|process| process.node.state().queues().all());
            for cell in cells {
                let queue = cell.queue.lock();
                let (name, last, counts) = (queue.name(), queue.last_op(), queue.counts());
                all += &format!("{at}: {name} {last:?} {counts:?} {:?}\n", cell.replica.lock());
            }
        }
        all
    }

    fn handle_event(&mut self, event: Event) {
        let now = event.machine().map_or_else(|| self.time(), |of| self.time_of(of));
        let process = event.machine().and_then(|of| self.machines[of].process.as_mut());
        if let Some(missed) = process.and_then(|process| process.missed.as_mut()) {
            return missed.push(event);
        }
        match event {
            Event::Down { of, to } => {
                _ = self.node(of).inspect(|node| node.peer_down(self.id(to), now))
            }
            Event::Silent { from, to } => {
                if let Some(node) = self.node(to) {
                    node.peer_silent(self.id(from), now);
                }
            }
            Event::Wakes { of, generation } => {
                let machine = &mut self.machines[of];
                if machine.generation == generation
                    && let Some(process) = &mut machine.process
                {
                    for missed in process.missed.take().unwrap_or_default() {
                        self.handle_event(missed);
                    }
                }
            }
            Event::Frame { from, to, path, frame } => {
                if self.network.arrives(from, to, path) {
                    let id = self.machines[from].id;
                    if let Some(node) = self.node(to) {
                        node.receive_peer_frame(id, *frame, now);
                    }
                }
            }
            Event::Up { of, to, path } if !self.network.arrives(of, to, path) => {}
            Event::Up { of, to, path } if self.is_starting(of) || self.is_starting(to) => {
                if let Some(node) = self.node(of).filter(|_| !self.is_starting(of)) {
                    node.liveness().note_starting_peer(self.id(to), self.time_of(of));
                }
                self.at(REDIAL_MS, Event::Up { of, to, path });
            }
            Event::Up { of, to, path } => match self.network.impairment(of, to) {
                // The transport's check for large packets fails, and it dials again.
                Some(Impairment::BlackHole(_)) => {
                    self.at(SILENCE_MAX_MS, Event::Up { of, to, path });
                }
                _ => self.up(of, to),
            },
            Event::Commit { of, generation, proposal } => {
                self.commit_proposal(of, generation, *proposal)
            }
            Event::Apply { of, generation, upto } => self.apply_entries(of, generation, upto),
            Event::Disk { of, generation, step } => {
                if self.machines[of].generation == generation && self.node(of).is_some() {
                    self.finish_disk_step(of, step);
                }
            }
            Event::Resume { .. } => {}
            Event::Tick { of, generation } => {
                let machine = &mut self.machines[of];
                if let Some(process) = machine
                    .process
                    .as_mut()
                    .filter(|it| machine.generation == generation && it.tick_at <= now.0)
                {
                    process.tick_at = u64::MAX;
                    process.node.tick(now);
                }
            }
            Event::Heartbeat => self.heartbeat(),
            Event::Lease { of, grant } => self.renew_lease(of, grant),
            Event::TimesOut { of, to, path } => {
                if self.network.arrives(of, to, path) {
                    self.flap(of, to);
                }
            }
        }
    }

    /// Performs the pending IO of every running node: writes, reads, frames, proposals and timers.
    pub(crate) fn pump(&mut self) {
        (0..self.machines.len()).for_each(|of| self.pump_one(of));
    }

    /// Like [`World::pump`], for one machine.
    pub(crate) fn pump_one(&mut self, of: usize) {
        if self.running(of).is_none() {
            return;
        }
        self.run_storage(of);
        while self.send(of) && self.detail.is_some() {}
        if self.detail.is_some() {
            self.resume_waiting(of);
        }
        self.propose(of);
        self.set_tick(of);
    }

    /// Puts a node's frames on the network, and returns whether there were any.
    fn send(&mut self, of: usize) -> bool {
        let Some(node) = self.node(of) else { return false };
        let machine = |id| self.machines.iter().position(|machine| machine.id == id);
        let has_room = |to| machine(to).is_none_or(|to| self.has_room(of, to));
        let frames = node.take_peer_frames(Waker::noop(), &has_room);
        node.resume_senders(self.time_of(of));
        let (has_frames, mut bytes, mut burst) = (!frames.is_empty(), Vec::new(), (of, 0));
        for (to, mut frame) in frames {
            let Some(to) = self.machines.iter().position(|machine| machine.id == to) else {
                continue;
            };
            if let (Some((_, rewrite)), PeerFrame::Basic(Frame::Copies(messages))) =
                (self.rewrite.filter(|(of, _)| *of == to), &mut frame)
            {
                messages.iter_mut().for_each(rewrite);
            }
            bytes.clear();
            let level = if frame.is_optional() {
                FeatureLevel::SUPPORTED
            } else {
                self.metadata().feature_level()
            };
            let version = level.protocol_version();
            frame.encode_as(version, 0, &mut bytes).expect("a frame that the feature level allows");
            if self.traces {
                self.digest.write(&bytes);
            }
            let earlier = if burst.0 == to { burst.1 } else { 0 };
            burst = (to, earlier + bytes.len());
            if Self::overflows(burst.1) {
                if !Self::overflows(earlier) {
                    self.flap(of, to);
                }
                continue;
            }
            self.network.traffic.add(bytes.len());
            self.copied += snapshot_part_bytes(&frame);
            let delay = self.random.random_range(1..6);
            if self.network.gets_stuck(of, to, bytes.len()) {
                let path = self.network.number(of, to);
                self.at(SILENCE_MAX_MS, Event::TimesOut { of, to, path });
            }
            self.network.occupy(of, to, self.now, self.transmission_ms(of, to, bytes.len()));
            self.network.occupy_receiver(of, to, self.now, &frame);
            if let Some((at, path)) = self.network.send(of, to, self.now, delay) {
                let frame = Box::new(frame);
                self.at(at - self.now, Event::Frame { from: of, to, path, frame });
            }
        }
        has_frames
    }

    fn set_tick(&mut self, of: usize) {
        let now = self.time_of(of);
        let machine = &mut self.machines[of];
        let generation = machine.generation;
        let Some(process) = &mut machine.process else { return };
        let Some(Timestamp(due)) = process.node.next_deadline(Waker::noop()) else { return };
        if due < process.tick_at {
            process.tick_at = due;
            let delay = due.saturating_sub(now.0).max(1);
            self.at(delay, Event::Tick { of, generation });
        }
    }

    fn at(&mut self, delay: u64, event: Event) {
        self.scheduled += 1;
        let (at, number) = (self.now + delay, self.scheduled);
        self.events.push(Reverse(Scheduled { at, number, event }));
    }

    pub(crate) fn note(&mut self, what: String) {
        if self.traces {
            self.history.push(format!("{} {what}", self.now));
        }
    }
}
