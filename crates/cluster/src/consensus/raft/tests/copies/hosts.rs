//! Real Raft nodes over loopback, whose stores a test can copy and put back.

use std::io::ErrorKind;
use std::sync::mpsc::TryRecvError;
use std::task::Waker;

use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::*;
use crate::transport::{FrameHandler, Identity};
use crate::wire::{ClusterId, Frame};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The time of every host at first.
pub(in super::super) const TIME_MS: u64 = 1_000_000;

/// A machine with a node's data directory.
pub(super) struct Host {
    pub(super) node: u64,
    pub(super) store: Arc<TestStore>,
    /// Whether the next start declares that a repair has emptied the store.
    pub(super) has_lost_log: bool,
    pub(super) address: String,
    /// The process clock, in milliseconds. It stands still unless the node sets it.
    pub(super) clock: Arc<AtomicU64>,
    others: Vec<(NodeId, Arc<str>)>,
    pub(super) transport: Option<Arc<Transport>>,
    starting: Option<Receiver<Result<Running, OpenError>>>,
    running: Option<Running>,
}

/// The hosts of a cluster, which found and join it in order.
pub(super) struct Hosts {
    pub(super) all: Vec<Host>,
    runtime: Runtime,
}

pub(in super::super) fn identity(cluster: u128, node: u64) -> Identity {
    fn draw() -> [u8; 32] {
        static DRAWN: AtomicU64 = AtomicU64::new(1);
        let mut drawn = [0; 32];
        drawn[..8].copy_from_slice(&DRAWN.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        drawn
    }
    Identity {
        cluster: ClusterId(cluster),
        node: NodeId(node),
        name: format!("n{node}").into(),
        secret: b"a secret of ours"[..].into(),
        wrap: None,
        // A node joins although its clock is far off.
        clock: Arc::new(|| NOW),
        draw,
    }
}

impl Hosts {
    /// Forms a cluster, and waits until every node knows all members and the final voters.
    pub(super) fn new(n: usize) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let mut hosts = Self { all: Vec::new(), runtime };
        for node in 1..=n as u64 {
            let at = hosts.add(node, Arc::default(), Vec::new());
            let listener = hosts.listen(at);
            if at > 0 {
                let (name, address) = (format!("n{node}").into(), &*hosts.all[at].address);
                let request = JoinRequest { name, address: address.into(), role: NodeRole::Data };
                let (non_member, seed) = (identity(0, 0), hosts.all[0].address.clone());
                let joined = hosts.runtime.block_on(join(&non_member, &seed, request));
                hosts.all[at].others = joined.unwrap().0.others;
            }
            hosts.begin_on(at, listener);
            hosts.started(at).unwrap();
        }
        let n_voters = if n == 2 { 1 } else { n };
        hosts.wait("the voters are final", || {
            (0..n).all(|at| hosts.running(at).consensus.status().voters.len() == n_voters)
        });
        hosts.declare_everywhere("formed");
        hosts
    }

    fn add(&mut self, node: u64, store: Arc<TestStore>, others: Vec<(NodeId, Arc<str>)>) -> usize {
        let (address, clock) = ("127.0.0.1:0".to_owned(), Arc::new(AtomicU64::new(TIME_MS)));
        let (transport, starting, running) = (None, None, None);
        self.all.push(Host {
            node,
            store,
            has_lost_log: false,
            address,
            clock,
            others,
            transport,
            starting,
            running,
        });
        self.all.len() - 1
    }

    /// Returns a snapshot of a host's store.
    pub(super) fn copy_store(&self, at: usize) -> Arc<TestStore> {
        self.all[at].store.copy()
    }

    /// Adds a stopped host with a copy of another's store and an address of its own.
    pub(super) fn clone_host(&mut self, at: usize) -> usize {
        self.add(self.all[at].node, self.copy_store(at), self.all[at].others.clone())
    }

    /// The port of a process that has just stopped may still be in use for a moment.
    fn listen(&mut self, at: usize) -> TcpListener {
        let mut listener = None;
        self.wait("the port is free", || {
            match self.runtime.block_on(TcpListener::bind(&self.all[at].address)) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                bound => listener = Some(bound.unwrap()),
            }
            listener.is_some()
        });
        let listener = listener.unwrap();
        self.all[at].address = listener.local_addr().unwrap().to_string();
        listener
    }

    /// Starts a process, without waiting for its registration.
    pub(super) fn begin(&mut self, at: usize) {
        let listener = self.listen(at);
        self.begin_on(at, listener);
    }

    fn begin_on(&mut self, at: usize, listener: TcpListener) {
        let _in_runtime = self.runtime.enter();
        let peers = self.all.iter().map(|host| (NodeId(host.node), host.address.as_str().into()));
        let mut peers: Vec<_> = peers.collect();
        peers.remove(at);
        let host = &mut self.all[at];
        let (read, set) = (Arc::clone(&host.clock), Arc::clone(&host.clock));
        let clock = Arc::new(move || Timestamp(read.load(Ordering::SeqCst)));
        let transport = Transport::new(Identity { clock, ..identity(7, host.node) });
        transport
            .set_clock_stepper(move |ms| _ = set.fetch_add(ms.cast_unsigned(), Ordering::SeqCst));
        transport.set_address(&host.address);
        transport.listen(listener);
        if std::mem::take(&mut host.has_lost_log) {
            transport.declare_log_lost();
            host.others = peers;
        }
        let member = MemberConfig {
            transport: Arc::clone(&transport),
            address: host.address.as_str().into(),
            role: NodeRole::Data,
            others: host.others.clone(),
            store: DataDirId(host.node.into()),
            durable: Arc::new(|| 0),
        };
        let (store, (sender, starting)) = (Arc::clone(&host.store), sync_channel(1));
        std::thread::spawn(move || drop(sender.send(open_member(store, member))));
        (host.transport, host.starting) = (Some(transport), Some(starting));
    }

    /// Waits for the outcome of [`Hosts::begin`].
    pub(super) fn started(&mut self, at: usize) -> Result<(), OpenError> {
        let host = &mut self.all[at];
        let opened = host.starting.take().unwrap().recv_timeout(TIMEOUT).expect("the start ends");
        host.running = Some(opened?);
        Ok(())
    }

    /// Starts the hosts together.
    pub(super) fn start(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|at| self.begin(*at));
        hosts.iter().for_each(|at| self.started(*at).unwrap());
    }

    /// Cuts the hosts off at once, and then stops them.
    pub(super) fn stop(&mut self, hosts: &[usize]) {
        hosts.iter().filter_map(|at| self.all[*at].transport.take()).for_each(|it| it.shutdown());
        for running in hosts.iter().filter_map(|at| self.all[*at].running.take()) {
            running.consensus.shutdown();
        }
    }

    pub(super) fn running(&self, at: usize) -> &Running {
        self.all[at].running.as_ref().unwrap()
    }

    pub(super) fn has_queue(&self, at: usize, name: &str) -> bool {
        self.running(at).node.with(|topology| topology.queue("/", name).is_some())
    }

    /// Declares a queue, and checks that every running node gets it and none has failed.
    pub(super) fn declare_everywhere(&self, name: &str) {
        let up: Vec<_> = (0..self.all.len()).filter(|at| self.all[*at].running.is_some()).collect();
        self.running(up[0]).execute(declare(name));
        for at in up {
            self.wait("the node has the queue", || self.has_queue(at, name));
            assert_eq!(self.running(at).failed.try_recv(), Err(TryRecvError::Empty));
        }
    }

    pub(super) fn run_for(&self, duration: Duration) {
        self.runtime.block_on(async { tokio::time::sleep(duration).await });
    }

    pub(super) fn wait(&self, what: &str, mut holds: impl FnMut() -> bool) {
        for _ in 0..TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
            if holds() {
                return;
            }
            self.run_for(POLL_INTERVAL);
        }
        panic!("never true: {what}");
    }
}

/// Exchanges only keepalives.
pub(in super::super) struct NoFrames;

impl FrameHandler for NoFrames {
    fn take(&self, _: &Waker) -> Vec<(NodeId, Frame)> {
        Vec::new()
    }
    fn frame(&self, _: NodeId, _: Frame) {}
    fn silent(&self, _: NodeId) {}
    fn up(&self, _: NodeId, _: Incarnation) {}
    fn down(&self, _: NodeId) {}
}

fn open_member(store: Arc<TestStore>, member: MemberConfig) -> Result<Running, OpenError> {
    let ((sender, failed), transport) = (sync_channel(1), Arc::clone(&member.transport));
    let OpenedRaft { state, consensus, incarnation } = RaftConsensus::open(RaftOptions {
        store,
        config: TopologyConfig::default(),
        first: first(),
        now: NOW,
        member: Some(member),
        failed: Box::new(move |reason| drop(sender.send(reason))),
    })?;
    let node = Arc::new(Node { state: Mutex::new(state), panics: AtomicBool::new(false) });
    consensus.attach(Arc::downgrade(&node) as _);
    transport.start_frames(incarnation.unwrap(), Arc::new(NoFrames));
    Ok(Running { consensus, node, failed })
}
