//! The nodes, and the one loop that moves them.

mod faults;
mod snapshots;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::MetadataEntry;
use leveret_cluster::ids::{DataDirId, Incarnation, NodeId};
use leveret_cluster::liveness::{Controller, LEASE_MS};
use leveret_cluster::metadata::{ClusterCommand, ClusterReply, FeatureLevel, Metadata, NodeRole};
use leveret_cluster::replication::ReplicaMessage;
use leveret_cluster::wire::Frame;
use leveret_engine::command::{ApplyTo, PolicySpec, QueueDeclare};
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{Command, QueueId, Table, Timestamp};
use leveret_store::{MemoryStore, MessageStore, ReadError, StoreId};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::agreement::{Door, List, Proposal};
use super::network::Network;
use crate::commit::SealedGroup;
use crate::node::{Node, NodeConfig};
use crate::state::Membership;

/// How often nodes send heartbeats, in milliseconds.
const BEAT_MS: u64 = 500;

/// How long it takes at most until a machine is connected to another one, in milliseconds.
pub(crate) const CONNECT_MS: u64 = 300;

/// Changes a replication message in transit.
pub(crate) type Rewrite = fn(&mut ReplicaMessage);

/// A world of nodes. They are numbered from 0.
pub(crate) struct World {
    pub(crate) now: u64,
    pub(crate) random: StdRng,
    list: List,
    controller: Controller,
    network: Network,
    machines: Vec<Machine>,
    events: BinaryHeap<Reverse<Scheduled>>,
    scheduled: u64,
    /// What happened, to be compared with what the same seed does again.
    pub(crate) history: Vec<String>,
    /// The same for every byte that was sent or written.
    pub(crate) digest: DefaultHasher,
    /// The bodies of messages that were set aside.
    pub(crate) set_aside: Vec<Vec<u8>>,
    /// Bytes of records that nodes keep, if not as many as usual.
    window: Option<u64>,
    /// Bytes that were sent as parts of copies.
    pub(crate) copied: usize,
    /// How long the messages of publishers are, at least.
    pub(crate) body_bytes: usize,
    /// Rewrites the replication messages that are sent to one machine.
    pub(crate) rewrite: Option<(usize, Rewrite)>,
}

struct Machine {
    id: NodeId,
    store: MemoryStore,
    mark: DataDirId,
    /// Counts the processes it has had.
    life: u32,
    process: Option<Process>,
    /// Whether it reaches the agreement.
    away: bool,
    /// Until when no sync ends.
    slow_until: u64,
    /// Its disk as it was once.
    backup: Option<MemoryStore>,
}

struct Process {
    incarnation: Incarnation,
    node: Arc<Node>,
    door: Arc<Door>,
    /// Up to which item it has learnt.
    learnt: usize,
    syncing: Option<SealedGroup>,
    tick_at: u64,
    /// While it hangs, what it is going to find.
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
        link: u32,
        frame: Box<Frame>,
    },
    /// Frames of a machine reach another one from now on.
    Up {
        of: usize,
        to: usize,
        link: u32,
    },
    Agree(Box<Proposal>),
    Learn {
        of: usize,
        life: u32,
        upto: usize,
    },
    Synced {
        of: usize,
        life: u32,
    },
    Tick {
        of: usize,
        life: u32,
    },
    Beat,
    /// Frames of a machine reach another one no more.
    Down {
        of: usize,
        to: usize,
    },
    /// The other one notices that.
    Silent {
        from: usize,
        to: usize,
    },
    Wakes {
        of: usize,
        life: u32,
    },
}

impl Event {
    /// The machine whose process it happens to.
    fn machine(&self) -> Option<usize> {
        match *self {
            Self::Frame { to, .. } | Self::Silent { to, .. } => Some(to),
            Self::Up { of, .. }
            | Self::Down { of, .. }
            | Self::Learn { of, .. }
            | Self::Synced { of, .. }
            | Self::Tick { of, .. } => Some(of),
            Self::Agree(_) | Self::Beat | Self::Wakes { .. } => None,
        }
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

fn copied_bytes(frame: &Frame) -> usize {
    let Frame::Copies(messages) = frame else { return 0 };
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
    /// The time at first, in milliseconds.
    pub(crate) const BEGINS: u64 = 1_000_000;

    /// `n` nodes that are up.
    pub(crate) fn new(n: usize, seed: u64) -> Self {
        Self::of(&vec![NodeRole::Data; n], seed)
    }

    /// The same with a role for each.
    pub(crate) fn of(roles: &[NodeRole], seed: u64) -> Self {
        Self::at_level(roles, seed, FeatureLevel::SUPPORTED)
    }

    /// `n` nodes at feature level 0, as during a rolling upgrade from 0.1.0.
    pub(crate) fn at_v0(n: usize, seed: u64) -> Self {
        Self::at_level(&vec![NodeRole::Data; n], seed, FeatureLevel::V0)
    }

    /// Raises the feature level to the highest one; each node learns of it after its own delay.
    pub(crate) fn raise_feature_level(&mut self) {
        let (level, members) = (FeatureLevel::SUPPORTED, self.metadata().incarnations());
        self.command(ClusterCommand::RaiseFeatureLevel { level, members });
    }

    fn at_level(roles: &[NodeRole], seed: u64, level: FeatureLevel) -> Self {
        let mut world = Self {
            now: Self::BEGINS,
            random: StdRng::seed_from_u64(seed),
            list: List::new(),
            controller: Controller::new(),
            network: Network::default(),
            machines: Vec::new(),
            events: BinaryHeap::new(),
            scheduled: 0,
            history: Vec::new(),
            digest: DefaultHasher::new(),
            set_aside: Vec::new(),
            window: None,
            copied: 0,
            body_bytes: 0,
            rewrite: None,
        };
        for (at, &role) in roles.iter().enumerate() {
            let name = format!("rabbit@{at}").into();
            let add = ClusterCommand::AddNode { name, addresses: Vec::new(), role };
            let Ok(ClusterReply::Added(id)) = world.list.decide(add, world.time()) else {
                panic!("not added")
            };
            world.machines.push(Machine {
                id,
                store: MemoryStore::new(StoreId(at as u128)),
                mark: DataDirId(at as u128 + 1),
                life: 0,
                process: None,
                away: false,
                slow_until: 0,
                backup: None,
            });
        }
        if level > FeatureLevel::V0 {
            let members = world.metadata().incarnations();
            let raise = ClusterCommand::RaiseFeatureLevel { level, members };
            world.list.decide(raise, world.time()).unwrap();
        }
        for at in 0..roles.len() {
            world.start(at);
        }
        world.at(0, Event::Beat);
        world.run_for(CONNECT_MS);
        world
    }

    pub(crate) fn time(&self) -> Timestamp {
        Timestamp(self.now)
    }

    /// The node of a machine that is up.
    pub(crate) fn node(&self, of: usize) -> Option<&Arc<Node>> {
        self.machines[of].process.as_ref().map(|process| &process.node)
    }

    /// The same unless it hangs.
    pub(crate) fn running(&self, of: usize) -> Option<&Arc<Node>> {
        let process = self.machines[of].process.as_ref()?;
        process.missed.is_none().then_some(&process.node)
    }

    /// What the others call a machine.
    pub(crate) fn id(&self, of: usize) -> NodeId {
        self.machines[of].id
    }

    /// Nodes keep so many bytes of records from now on: with few, checkpoints and whole copies are made all the time.
    pub(crate) fn set_window(&mut self, bytes: u64) {
        self.window = Some(bytes);
        (0..self.len()).filter_map(|of| self.node(of)).for_each(|node| node.set_window(bytes));
    }

    /// Bytes that the store of a machine has written so far.
    pub(crate) fn written_bytes(&self, of: usize) -> u64 {
        self.machines[of].store.figures().written_bytes
    }

    /// The message store of a machine.
    pub(crate) fn store(&self, of: usize) -> &MemoryStore {
        &self.machines[of].store
    }

    /// How many slots the store of a machine has: one for each copy, and for each that is on its way.
    pub(crate) fn n_slots(&self, of: usize) -> usize {
        let mut n = 0;
        self.machines[of].store.checkpoints(&mut |_, _| n += 1).unwrap();
        n
    }

    /// How many machines there are.
    pub(crate) fn len(&self) -> usize {
        self.machines.len()
    }

    /// How many of them are up.
    pub(crate) fn n_up(&self) -> usize {
        self.machines.iter().filter(|machine| machine.process.is_some()).count()
    }

    /// What is agreed on.
    pub(crate) fn metadata(&self) -> &Metadata {
        &self.list.state.metadata
    }

    /// The machine that leads a queue, if it is up.
    pub(crate) fn leader(&self, queue: QueueId) -> Option<usize> {
        let leader = self.metadata().queue(queue)?.leader?;
        self.machines.iter().position(|machine| {
            let up = machine.process.as_ref();
            machine.id == leader.node && up.is_some_and(|it| it.incarnation == leader.incarnation)
        })
    }

    /// The machines whose copies of a queue are in sync.
    pub(crate) fn in_sync(&self, queue: QueueId) -> Vec<usize> {
        let Some(record) = self.metadata().queue(queue) else { return Vec::new() };
        let of = |id| self.machines.iter().position(|machine| machine.id == id);
        record.in_sync().filter_map(of).collect()
    }

    /// A policy for queues whose names begin with a text; mirrored as it says.
    pub(crate) fn set_policy(&mut self, prefix: &str, definition: &[(&str, ParameterValue)]) {
        self.agree(0, policy(prefix, definition));
    }

    /// The same while anything may be down: it is agreed on at once.
    pub(crate) fn change_policy(&mut self, prefix: &str, definition: &[(&str, ParameterValue)]) {
        self.note(format!("policy {definition:?}"));
        let (from, now) = (self.machines[0].id, self.time());
        self.list.add(MetadataEntry::Topology(policy(prefix, definition)), from, now);
        self.spread();
    }

    /// Declares a durable queue on a node; its id.
    pub(crate) fn declare(&mut self, on: usize, name: &str) -> QueueId {
        self.declare_as(on, name, Table::default())
    }

    /// The same with arguments.
    pub(crate) fn declare_as(&mut self, on: usize, name: &str, arguments: Table) -> QueueId {
        let declare = QueueDeclare {
            vhost: "/".into(),
            name: name.into(),
            server_named: false,
            durable: true,
            exclusive_owner: None,
            auto_delete: false,
            arguments,
            user: "guest".into(),
            id: None,
        };
        self.agree(on, Command::DeclareQueue(declare));
        let vhost = self.list.state.topology.vhost("/").unwrap();
        vhost.queues().find(|queue| &*queue.name == name).unwrap().id
    }

    /// Proposes a change on a node and waits until all that are up know of it.
    pub(crate) fn agree(&mut self, on: usize, command: Command) {
        let before = self.list.items.len();
        let now = self.time();
        let done = Box::new(|outcome: leveret_cluster::ProposalResult| {
            outcome.expect("a change that is possible");
        });
        let node = Arc::clone(self.node(on).unwrap());
        assert!(node.propose(command, now, done).is_none(), "it has to be agreed on");
        self.pump();
        while self.list.items.len() == before {
            self.run_for(1);
        }
        self.run_for(50);
    }

    /// A process starts on what its machine's disk holds.
    pub(crate) fn start(&mut self, of: usize) {
        if self.machines[of].process.is_some() {
            return;
        }
        let (id, mark) = (self.machines[of].id, self.machines[of].mark);
        let durable = self.machines[of].store.figures().durable.0;
        let register = ClusterCommand::Register { node: id, store: mark, durable };
        let now = self.time();
        let Ok(ClusterReply::Registered(incarnation)) = self.list.decide(register, now) else {
            panic!("not registered")
        };
        self.spread();
        let (topology, metadata) = self.list.copy();
        let door = Door::new(id);
        let config = NodeConfig {
            name: format!("rabbit@{of}").into(),
            connection: leveret_frontend::ConnectionConfig::default(),
            seed: [of as u8; 32],
            connection_max: None,
            login_failures_max: None,
            topology,
            metadata,
            membership: Some(Membership { node: id, incarnation }),
            meta: Arc::clone(&door) as _,
            keeps_messages: true,
        };
        let node = Node::new(config, now);
        self.window.inspect(|bytes| node.set_window(*bytes));
        node.recover(&self.machines[of].store, None, now).unwrap();
        let learnt = self.list.items.len();
        leveret_cluster::StateMachine::entry_applied(&*node, learnt as u64 - 1, now);
        let machine = &mut self.machines[of];
        machine.life += 1;
        machine.process = Some(Process {
            incarnation,
            node,
            door,
            learnt,
            syncing: None,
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

    /// Each machine connects to the other when it comes to it: for a while frames go one way only.
    fn connect(&mut self, a: usize, b: usize) {
        self.connect_one(a, b);
        self.connect_one(b, a);
    }

    fn connect_one(&mut self, of: usize, to: usize) {
        let link = self.network.number(of, to);
        let delay = self.random.random_range(0..CONNECT_MS);
        self.at(delay, Event::Up { of, to, link });
    }

    fn up(&mut self, of: usize, to: usize) {
        let now = self.time();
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
        self.happens(Event::Down { of, to });
        self.happens(Event::Silent { from: of, to });
    }

    /// Lets some time pass.
    pub(crate) fn run_for(&mut self, ms: u64) {
        let until = self.now + ms;
        while let Some(Reverse(next)) = self.events.peek()
            && next.at <= until
        {
            let Some(Reverse(Scheduled { at, event, .. })) = self.events.pop() else { break };
            self.now = self.now.max(at);
            self.happens(event);
            self.pump();
        }
        self.now = until;
    }

    /// Lets time pass until something holds, for two minutes at most.
    pub(crate) fn run_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let until = self.now + 120_000;
        while !holds(self) {
            assert!(self.now < until, "L1: never {what}\n{}", self.copies());
            self.run_for(10);
        }
    }

    /// The copies of all queues, for whoever has to find out what is wrong with them.
    pub(crate) fn copies(&self) -> String {
        let mut all = format!("{:?}\n", self.metadata());
        for (at, machine) in self.machines.iter().enumerate() {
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

    fn happens(&mut self, event: Event) {
        let now = self.time();
        let process = event.machine().and_then(|of| self.machines[of].process.as_mut());
        if let Some(missed) = process.and_then(|process| process.missed.as_mut()) {
            return missed.push(event);
        }
        match event {
            Event::Down { of, to } => {
                _ = self.node(of).inspect(|node| node.peer_down(self.id(to), now))
            }
            Event::Silent { from, to } => {
                _ = self.node(to).inspect(|node| node.peer_silent(self.id(from), now))
            }
            Event::Wakes { of, life } => {
                let machine = &mut self.machines[of];
                let process = machine.process.as_mut().filter(|_| machine.life == life);
                for missed in process.and_then(|process| process.missed.take()).unwrap_or_default()
                {
                    self.happens(missed);
                }
            }
            Event::Frame { from, to, link, frame } => {
                if self.network.arrives(from, to, link) {
                    let id = self.machines[from].id;
                    if let Some(node) = self.node(to) {
                        node.receive_frame(id, *frame, now);
                    }
                }
            }
            Event::Up { of, to, link } => {
                if self.network.arrives(of, to, link) {
                    self.up(of, to);
                }
            }
            Event::Agree(proposal) => self.agreed(*proposal),
            Event::Learn { of, life, upto } => self.learn(of, life, upto),
            Event::Synced { of, life } => self.synced(of, life),
            Event::Tick { of, life } => {
                let machine = &mut self.machines[of];
                if let Some(process) = machine.process.as_mut().filter(|_| machine.life == life) {
                    process.tick_at = u64::MAX;
                    process.node.tick(now);
                }
            }
            Event::Beat => self.beat(),
        }
    }

    fn agreed(&mut self, proposal: Proposal) {
        let Proposal { agreed, from, at, waiting } = proposal;
        let Some(of) = self.machines.iter().position(|machine| machine.id == from) else { return };
        if self.machines[of].away {
            // It is asked again until it is heard.
            let again = Proposal { agreed, from, at, waiting };
            return self.at(100, Event::Agree(Box::new(again)));
        }
        let number = self.list.items.len();
        if let (Some(waiting), Some(process)) = (waiting, &self.machines[of].process) {
            process.door.waiting.lock().insert(number, waiting);
        }
        if let MetadataEntry::Cluster(command) = &agreed {
            self.note(format!("{command:?}"));
        }
        self.list.add(agreed, from, at);
        self.spread();
    }

    /// Everybody learns what was agreed on.
    fn spread(&mut self) {
        let upto = self.list.items.len();
        for of in 0..self.machines.len() {
            let life = self.machines[of].life;
            let delay = self.random.random_range(1..20);
            self.at(delay, Event::Learn { of, life, upto });
        }
    }

    fn learn(&mut self, of: usize, life: u32, upto: usize) {
        let machine = &mut self.machines[of];
        let Some(process) =
            machine.process.as_mut().filter(|_| machine.life == life && !machine.away)
        else {
            return;
        };
        while process.learnt < upto {
            let number = process.learnt;
            process.learnt += 1;
            let (door, item) = (Arc::clone(&process.door), self.list.items[number].clone());
            door.apply(number, &item);
        }
    }

    fn beat(&mut self) {
        let now = self.time();
        for of in 0..self.len() {
            // Only who knows what is agreed on is given a lease.
            let (life, upto) = (self.machines[of].life, self.list.items.len());
            self.happens(Event::Learn { of, life, upto });
        }
        for machine in self.machines.iter().filter(|machine| !machine.away) {
            if let Some(process) = machine.process.as_ref().filter(|it| it.missed.is_none()) {
                let durable = machine.store.figures().durable.0;
                self.controller.heartbeat(machine.id, process.incarnation, durable, now);
                process.node.set_lease(now.plus(LEASE_MS), now);
            }
        }
        let is_gone = |node| {
            self.machines.iter().any(|machine| machine.id == node && machine.process.is_none())
        };
        for command in self.controller.tick(&self.list.state.metadata, is_gone, now) {
            self.command(command);
        }
        self.at(BEAT_MS, Event::Beat);
    }

    fn synced(&mut self, of: usize, life: u32) {
        let now = self.time();
        let machine = &mut self.machines[of];
        let Some(process) = machine.process.as_mut().filter(|_| machine.life == life) else {
            return;
        };
        machine.store.sync().unwrap();
        if let Some(sealed) = process.syncing.take() {
            process.node.synced(sealed, now);
        }
    }

    /// Does what every node wants done now.
    pub(crate) fn pump(&mut self) {
        for of in 0..self.machines.len() {
            if self.running(of).is_none() {
                continue;
            }
            self.write(of);
            self.read(of);
            self.send(of);
            self.propose(of);
            self.set_tick(of);
        }
    }

    fn write(&mut self, of: usize) {
        let now = self.time();
        let machine = &mut self.machines[of];
        let (life, store) = (machine.life, &machine.store);
        let Some(process) = &mut machine.process else { return };
        while process.syncing.is_none() {
            process.node.serve_replicas(store, now).unwrap();
            let sealed = process.node.seal(Waker::noop(), &mut || store.allocate_slot()).unwrap();
            let Some(mut sealed) = sealed else { return };
            let old = sealed.quarantined_replicas(store).unwrap().into_iter().flatten();
            self.set_aside.extend(old.map(|message| message.unwrap().body));
            self.digest.write(&sealed.batch.record);
            if sealed.batch.is_empty() {
                process.node.synced(sealed, now);
                continue;
            }
            let gcn = store.write(std::mem::take(&mut sealed.batch)).unwrap();
            process.node.written(&mut sealed, gcn);
            process.syncing = Some(sealed);
            let takes =
                self.random.random_range(1..9) + machine.slow_until.saturating_sub(self.now);
            self.at(takes, Event::Synced { of, life });
            return;
        }
    }

    fn read(&mut self, of: usize) {
        let now = self.time();
        let machine = &self.machines[of];
        let Some(process) = &machine.process else { return };
        while let Some(load) = process.node.next_load(Waker::noop()) {
            let is_sound = match machine.store.read_chunk(&load.key) {
                Err(ReadError::Damaged { .. }) => process.node.repair_replica(load, now).is_none(),
                read => process.node.loaded(load, read.ok().as_ref(), now),
            };
            assert!(is_sound, "D1: a chunk is lost");
        }
    }

    fn send(&mut self, of: usize) {
        let Some(node) = self.node(of) else { return };
        let frames = node.take_frames(Waker::noop());
        node.resume_senders(self.time());
        for (to, mut frame) in frames {
            let Some(to) = self.machines.iter().position(|machine| machine.id == to) else {
                continue;
            };
            if let (Some((_, rewrite)), Frame::Copies(messages)) =
                (self.rewrite.filter(|(of, _)| *of == to), &mut frame)
            {
                messages.iter_mut().for_each(rewrite);
            }
            let mut bytes = Vec::new();
            let version = self.metadata().feature_level().protocol_version();
            frame.encode_as(version, 0, &mut bytes).expect("a frame that the feature level allows");
            self.digest.write(&bytes);
            self.copied += copied_bytes(&frame);
            let delay = self.random.random_range(1..6);
            if let Some((at, link)) = self.network.send(of, to, self.now, delay) {
                let frame = Box::new(frame);
                self.at(at - self.now, Event::Frame { from: of, to, link, frame });
            }
        }
    }

    fn propose(&mut self, of: usize) {
        let Some(process) = &self.machines[of].process else { return };
        let proposals = std::mem::take(&mut *process.door.proposals.lock());
        for proposal in proposals {
            let delay = self.random.random_range(1..20);
            self.at(delay, Event::Agree(Box::new(proposal)));
        }
    }

    fn set_tick(&mut self, of: usize) {
        let machine = &mut self.machines[of];
        let life = machine.life;
        let Some(process) = &mut machine.process else { return };
        let Some(Timestamp(due)) = process.node.next_deadline(Waker::noop()) else { return };
        if due < process.tick_at {
            process.tick_at = due;
            let delay = due.saturating_sub(self.now).max(1);
            self.at(delay, Event::Tick { of, life });
        }
    }

    fn at(&mut self, delay: u64, event: Event) {
        self.scheduled += 1;
        let (at, number) = (self.now + delay, self.scheduled);
        self.events.push(Reverse(Scheduled { at, number, event }));
    }

    pub(crate) fn note(&mut self, what: String) {
        self.history.push(format!("{} {what}", self.now));
    }
}
