//! The hosts and their network, stepped together, and a client that declares exchanges throughout.

use std::net::SocketAddr;

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::super::copies::hosts::{TIME_MS, identity};
use super::history::History;
use super::process::{Boot, Process, Serving, paused_runtime};
use super::*;
use crate::Interest;
use crate::admission::time::{AGREEMENT_MS, TimeRecord};
use crate::transport::simulated::Network as Wires;

/// The time that each process runs in turn, and so the least delay of a packet, in milliseconds.
const STEP_MS: u64 = 10;

/// The mean time between two proposals of the client, in milliseconds.
const PROPOSAL_INTERVAL_MS: u64 = 250;

/// How long anything may take while no fault lasts, in milliseconds.
pub(super) const PATIENCE_MS: u64 = 60_000;

/// A machine with a node's data directory.
pub(super) struct Host {
    pub(super) node: u64,
    pub(super) address: SocketAddr,
    pub(super) store: Arc<TestStore>,
    others: Vec<(NodeId, Arc<str>)>,
    /// The lead of the machine's clock, in milliseconds.
    pub(super) skew_ms: i64,
    /// The record of the last process that served.
    time_record: Option<TimeRecord>,
    pub(super) process: Option<Process>,
    pub(super) paused_until_ms: u64,
    /// Whether the process is expected to stop by itself, as a twin or a forgotten node.
    pub(super) is_doomed: bool,
    /// Whether the machine is gone for good.
    is_retired: bool,
}

/// A simulated cluster.
pub(super) struct World {
    seed: u64,
    pub(super) hosts: Vec<Host>,
    pub(super) network: Wires,
    /// The generator of the fault plan.
    pub(super) random: StdRng,
    /// The client's generator. Its use depends on the timing, so it is not the plan's.
    client: StdRng,
    pub(super) now_ms: u64,
    /// The lead of the cluster time over the true time, in milliseconds.
    pub(super) time_lead_ms: i64,
    n_proposed: u64,
    history: Arc<Mutex<History>>,
    events: Vec<String>,
}

impl World {
    /// Forms a cluster of `n` voters.
    pub(super) fn form(seed: u64, n: usize) -> Self {
        let mut world = Self {
            seed,
            hosts: Vec::new(),
            network: Wires::default(),
            random: StdRng::seed_from_u64(seed),
            client: StdRng::seed_from_u64(!seed),
            now_ms: 0,
            time_lead_ms: 0,
            n_proposed: 0,
            history: Arc::default(),
            events: Vec::new(),
        };
        let founder = world.add_host(FOUNDER, Arc::default(), Vec::new());
        world.start(founder);
        world.recover();
        (1..n).for_each(|_| world.join());
        world.recover();
        world
    }

    fn next_address(&self) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, u8::try_from(self.hosts.len()).unwrap()], 25_672))
    }

    fn add_host(
        &mut self,
        node: u64,
        store: Arc<TestStore>,
        others: Vec<(NodeId, Arc<str>)>,
    ) -> usize {
        self.hosts.push(Host {
            node,
            address: self.next_address(),
            store,
            others,
            skew_ms: 0,
            time_record: None,
            process: None,
            paused_until_ms: 0,
            is_doomed: false,
            is_retired: false,
        });
        self.hosts.len() - 1
    }

    /// Adds a node with an empty store, and waits until it has registered.
    pub(super) fn join(&mut self) {
        let (address, runtime) = (self.next_address(), paused_runtime());
        let seed = self.hosts[self.by_role()[0]].address.to_string();
        let (name, role) = (format!("host{}", self.hosts.len()).into(), NodeRole::Data);
        let request = JoinRequest { name, address: address.to_string().into(), role };
        let outsider = identity(0, 0);
        let mut joining = Box::pin(join(&outsider, &seed, request));
        let joined = loop {
            let step = async { tokio::time::timeout(STEP, &mut joining).await };
            match self.network.on_host(address, || runtime.block_on(step)) {
                Ok(joined) => break joined.unwrap().0,
                Err(_) => self.step(),
            }
        };
        let at = self.add_host(joined.node.0, Arc::default(), joined.others);
        self.start(at);
        self.until("the new node registers", |world| world.serving(at).is_some());
    }

    pub(super) fn copy_store(&self, at: usize) -> Arc<TestStore> {
        self.hosts[at].store.copy()
    }

    /// Adds a stopped host with a copy of another's store.
    pub(super) fn clone_host(&mut self, at: usize) -> usize {
        self.add_host(self.hosts[at].node, self.copy_store(at), self.hosts[at].others.clone())
    }

    /// Starts a host's process, unless it runs.
    pub(super) fn start(&mut self, at: usize) {
        let Host { node, address, ref store, ref others, skew_ms, .. } = self.hosts[at];
        if self.hosts[at].process.is_none() {
            let wall_ms = self.wall_ms(at);
            let record = self.hosts[at].time_record;
            let clock_ms = record.map_or(wall_ms, |record| record.resume_ms(wall_ms));
            let (store, others) = (Arc::clone(store), others.clone());
            let boot = Boot { node, address, store, others, clock_ms };
            self.hosts[at].process = Some(Process::start(boot, &self.network, &self.history));
            self.note(format!("start host {at} as node {node}, with a skew of {skew_ms} ms"));
        }
    }

    fn wall_ms(&self, at: usize) -> u64 {
        (TIME_MS + self.now_ms).saturating_add_signed(self.hosts[at].skew_ms)
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.note(format!("kill host {at}"));
        let wall_ms = self.wall_ms(at);
        let host = &mut self.hosts[at];
        if let Some(process) = host.process.take().filter(|it| it.serving().is_some()) {
            // The server keeps the peers' addresses in the data directory.
            host.others = process.transport.peer_addresses();
            host.time_record = Some(TimeRecord { cluster_ms: process.now().0, wall_ms });
        }
        host.paused_until_ms = 0;
    }

    pub(super) fn retire(&mut self, at: usize) {
        self.kill(at);
        self.hosts[at].is_retired = true;
    }

    pub(super) fn partition(&mut self, a: usize, b: usize) {
        self.note(format!("partition hosts {a} and {b}"));
        self.network.cut(self.hosts[a].address, self.hosts[b].address);
        self.network.cut(self.hosts[b].address, self.hosts[a].address);
    }

    pub(super) fn isolate(&mut self, at: usize) {
        for other in self.members().into_iter().filter(|other| *other != at) {
            self.partition(at, other);
        }
    }

    /// Makes a firewall refuse the connections between a host and `others`.
    pub(super) fn reject(&mut self, at: usize, others: &[usize]) {
        self.note(format!("refuse connections between host {at} and {others:?}"));
        for other in others.iter().filter(|other| **other != at) {
            self.network.reject(self.hosts[at].address, self.hosts[*other].address);
        }
    }

    /// Returns the hosts that should be running.
    pub(super) fn members(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| !self.hosts[*at].is_retired).collect()
    }

    /// Returns the members, with the Raft leader first.
    pub(super) fn by_role(&self) -> Vec<usize> {
        let leads = |at: usize| {
            let leader = self.serving(at).and_then(|it| it.raft.metrics().borrow().current_leader);
            leader == Some(self.hosts[at].node)
        };
        let mut members = self.members();
        members.sort_by_key(|at| !leads(*at));
        members
    }

    pub(super) fn serving(&self, at: usize) -> Option<&Serving> {
        self.hosts[at].process.as_ref()?.serving()
    }

    pub(super) fn process(&self, at: usize) -> &Process {
        self.hosts[at].process.as_ref().unwrap()
    }

    /// Proposes a cluster command, and returns the receiver of its result.
    pub(super) fn decide(&mut self, at: usize, command: ClusterCommand) -> Receiver<ClusterResult> {
        self.note(format!("host {at} proposes {command:?}"));
        let (process, (sender, result)) = (self.process(at), sync_channel(1));
        let done = Box::new(move |outcome| drop(sender.send(outcome)));
        process.proposals.decide(LogCommand::Cluster(command), process.now(), done);
        result
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }

    /// Runs until `holds` or for `limit_ms`, and returns whether it holds.
    pub(super) fn within(&mut self, limit_ms: u64, mut holds: impl FnMut(&Self) -> bool) -> bool {
        (0..limit_ms / STEP_MS).any(|_| {
            self.step();
            holds(self)
        })
    }

    #[track_caller]
    pub(super) fn until(&mut self, what: &str, holds: impl FnMut(&Self) -> bool) {
        assert!(self.within(PATIENCE_MS, holds), "never true: {what}");
    }

    /// Ends all faults. The group must then serve again, with every acknowledged command.
    pub(super) fn recover(&mut self) {
        self.note("recover".into());
        self.network.heal();
        let members = self.members();
        for at in &members {
            self.hosts[*at].paused_until_ms = 0;
            self.start(*at);
        }
        self.until("every member is up and has a lease", |world| {
            members.iter().all(|at| world.is_settled(*at, &members))
        });
        for at in &members {
            self.until_acknowledged(*at);
        }
        let acknowledged = self.history.lock().acknowledged.clone();
        self.until("every member has every acknowledged command", |world| {
            members.iter().all(|at| {
                let node = &world.serving(*at).unwrap().machine.node;
                node.with(|it| acknowledged.iter().all(|name| it.exchange("/", name).is_some()))
            })
        });
    }

    /// Returns whether a host has a lease, and knows the members as up and in Raft.
    fn is_settled(&self, at: usize, members: &[usize]) -> bool {
        let Some(Serving { machine, raft, .. }) = self.serving(at) else { return false };
        let (state, metrics) = (machine.node.state.lock(), raft.metrics());
        let is_up = |at: &usize| state.metadata.is_live(NodeId(self.hosts[*at].node));
        let in_raft = Arc::clone(&metrics.borrow().membership_config);
        self.process(at).has_lease()
            && members.iter().all(is_up)
            && in_raft.nodes().count() == members.len()
            && in_raft.membership().get_joint_config().len() == 1
            && in_raft.voter_ids().count() >= (members.len() - 1) | 1
    }

    fn until_acknowledged(&mut self, at: usize) {
        let name = self.propose(at);
        self.until("a proposal is acknowledged", |it| it.is_acknowledged(&name));
    }

    pub(super) fn is_acknowledged(&self, name: &String) -> bool {
        self.history.lock().acknowledged.contains(name)
    }

    fn propose(&mut self, at: usize) -> String {
        self.propose_while(at, None)
    }

    /// Declares a new exchange, and returns its name.
    pub(super) fn propose_while(&mut self, at: usize, interest: Option<Interest>) -> String {
        self.n_proposed += 1;
        let name = format!("x{}", self.n_proposed);
        let command = TopologyCommand::from_legacy(Command::DeclareExchange(ExchangeDeclare {
            vhost: "/".into(),
            name: name.as_str().into(),
            kind: "fanout".into(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: Table::new(),
            user: "guest".into(),
        }));
        let (history, declared) = (Arc::clone(&self.history), name.clone());
        let done = Box::new(move |result: ProposalResult| {
            history.lock().acknowledged.extend(result.ok().map(|_| declared));
        });
        let machine: Arc<dyn StateMachine> = Arc::clone(&self.serving(at).unwrap().machine) as _;
        let process = self.process(at);
        let proposed = process.proposals.propose(&machine, command, interest, process.now(), done);
        assert!(proposed.is_none());
        name
    }

    pub(super) fn step(&mut self) {
        self.now_ms += STEP_MS;
        self.history.lock().now_ms = self.now_ms;
        self.network.step(self.now_ms);
        for at in 0..self.hosts.len() {
            let host = &mut self.hosts[at];
            let Some(process) = &mut host.process else { continue };
            if self.now_ms < host.paused_until_ms {
                process.miss(STEP_MS);
            } else if let Some(reason) = process.step(STEP_MS) {
                assert!(host.is_doomed, "the healthy host {at} has stopped: {reason}");
                self.note(format!("host {at} stops: {reason}"));
                self.kill(at);
            }
        }
        self.check();
        self.check_time();
        if self.client.random_range(0..PROPOSAL_INTERVAL_MS) < STEP_MS {
            let members = self.members();
            let at = members[self.client.random_range(0..members.len())];
            if self.serving(at).is_some() && self.process(at).has_lease() {
                self.propose(at);
            }
        }
    }

    fn check(&self) {
        let mut history = self.history.lock();
        for process in self.hosts.iter().filter_map(|host| host.process.as_ref()) {
            if let Some(serving) = process.serving()
                && process.has_lease()
            {
                let applied = serving.machine.applied.load(Ordering::SeqCst);
                history.check_lease(serving.incarnation, applied, STEP_MS);
                if process.may_deliver() {
                    history.check_delivery(serving.incarnation, applied);
                }
            }
        }
        assert!(history.violations.is_empty(), "{:?}", history.violations);
    }

    /// The cluster time may fall behind, but never gains on the true time, which would fire
    /// deadlines early.
    fn check_time(&mut self) {
        let true_ms = (TIME_MS + self.now_ms).cast_signed();
        let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        let serving = processes.filter(|process| process.serving().is_some());
        let Some(latest_ms) = serving.map(|process| process.now().0).max() else { return };
        let lead_ms = latest_ms.cast_signed() - true_ms;
        let gain_ms = lead_ms - self.time_lead_ms;
        assert!(gain_ms <= AGREEMENT_MS.cast_signed(), "D9: the cluster time gains {gain_ms} ms");
        self.time_lead_ms = lead_ms;
    }

    pub(super) fn note(&mut self, event: String) {
        self.events.push(format!("{:>7} ms  {event}", self.now_ms));
    }

    pub(super) fn summary(&self) -> String {
        let history = self.history.lock();
        let (n_entries, n_acknowledged) = (history.n_entries(), history.acknowledged.len());
        format!("{} s, {n_entries} entries, {n_acknowledged} acknowledged", self.now_ms / 1_000)
    }
}

const STEP: Duration = Duration::from_millis(STEP_MS);

impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        eprintln!("seed {} failed at {} ms:\n{}", self.seed, self.now_ms, self.events.join("\n"));
        for at in self.members() {
            let Some(process) = &self.hosts[at].process else { continue };
            let (now, connected) = (process.now(), process.transport.connected());
            let raft = process.serving().map(|it| it.raft.metrics().borrow().to_string());
            let lease = process.has_lease();
            eprintln!("host {at}: {now:?}, lease {lease}, connected to {connected:?}, {raft:?}");
        }
    }
}
