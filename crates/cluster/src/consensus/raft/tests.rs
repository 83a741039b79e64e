//! Single-node Raft: durability, results and shutdown.

mod barrier;
mod copies;
mod forms;
mod group;
mod level;
mod record;
mod released;
mod released_state;
mod replay;
mod simulation;
mod suite;
mod unreadable;

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use leveret_model::Outcome;
use leveret_model::Table;
use leveret_model::auth::{HashAlgorithm, PasswordHash};
use leveret_model::command::{BindingSpec, Destination, ExchangeDeclare, QueueDeclare};
use leveret_model::topology::default_commands;
use leveret_store::{MemoryMeta, MetaError, MetaKey, MetaSnapshot};

use super::*;
use crate::consensus::{
    ApplyResult, ClusterCommandError, ClusterResult, DurableState, MetadataEntry, StateSnapshot,
    TopologyOutcome,
};
use crate::metadata::{Metadata, MetadataError};
use leveret_model::Topology;

/// Each channel carries one result.
const CHANNEL_CAPACITY: usize = 1;

const NOW: Timestamp = Timestamp(1_000);

/// A generous timeout for slow machines.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A store that counts appends, and can be blocked or made to fail.
#[derive(Default)]
struct TestStore {
    memory: MemoryMeta,
    appends: AtomicUsize,
    write_lock: std::sync::Mutex<()>,
    fails: AtomicBool,
    starts: AtomicU64,
}

impl TestStore {
    /// Returns a copy of the stored state, like a disk snapshot.
    fn copy(&self) -> Arc<Self> {
        let starts = self.starts.load(Ordering::SeqCst).into();
        Arc::new(Self { memory: self.memory.clone(), starts, ..Self::default() })
    }

    fn writing(&self) -> Result<(), MetaError> {
        drop(self.write_lock.lock().unwrap());
        if self.fails.load(Ordering::SeqCst) {
            return Err(MetaError::Io { path: "here".into(), reason: "the disk is gone".into() });
        }
        Ok(())
    }
}

impl MetaStore for TestStore {
    fn append(&self, first: u64, entries: &[&[u8]]) -> Result<(), MetaError> {
        self.writing()?;
        self.appends.fetch_add(1, Ordering::SeqCst);
        self.memory.append(first, entries)
    }
    fn truncate(&self, from: u64) -> Result<(), MetaError> {
        self.memory.truncate(from)
    }
    fn purge(&self, upto: u64, mark: &[u8]) -> Result<(), MetaError> {
        self.memory.purge(upto, mark)
    }
    fn read(&self, from: u64, until: u64) -> Result<Vec<(u64, Vec<u8>)>, MetaError> {
        self.memory.read(from, until)
    }
    fn last(&self) -> Result<Option<(u64, Vec<u8>)>, MetaError> {
        self.memory.last()
    }
    fn put(&self, key: MetaKey, value: &[u8]) -> Result<(), MetaError> {
        self.memory.put(key, value)
    }
    fn get(&self, key: MetaKey) -> Result<Option<Vec<u8>>, MetaError> {
        self.memory.get(key)
    }
    fn put_snapshot(&self, snapshot: &MetaSnapshot) -> Result<(), MetaError> {
        self.writing()?;
        self.memory.put_snapshot(snapshot)
    }
    fn snapshot(&self) -> Result<Option<MetaSnapshot>, MetaError> {
        self.memory.snapshot()
    }
    fn starts(&self) -> u64 {
        self.starts.fetch_add(1, Ordering::SeqCst) + 1
    }
}

/// A minimal [`StateMachine`].
struct Node {
    state: Mutex<RaftState>,
    panics: AtomicBool,
}

impl Node {
    /// Calls `read` with the topology.
    fn with<R>(&self, read: impl FnOnce(&Topology) -> R) -> R {
        read(&self.state.lock().topology)
    }
}

impl StateMachine for Node {
    fn offer(&self, command: &Command, now: Timestamp) -> Option<TopologyOutcome> {
        self.state.lock().topology.submit(command, now).transpose().map(TopologyOutcome::from)
    }
    fn apply(&self, entry: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult {
        assert!(!self.panics.load(Ordering::SeqCst), "injected panic");
        self.state.lock().apply(entry, from, now)
    }
    fn snapshot(&self) -> StateSnapshot {
        self.state.lock().snapshot()
    }
    fn restore(&self, state: &StateSnapshot, _now: Timestamp) {
        let state = DurableState::from_legacy(state.clone());
        *self.state.lock() = RaftState::from_snapshot(TopologyConfig::default(), &state).unwrap();
    }
    fn with_metadata(&self, read: &mut dyn FnMut(&Metadata)) {
        read(&self.state.lock().metadata);
    }
}

struct Running {
    consensus: Arc<RaftConsensus>,
    node: Arc<Node>,
    failed: Receiver<String>,
}

fn first() -> Vec<Command> {
    let password = PasswordHash::new(HashAlgorithm::Sha256, b"guest", [1, 2, 3, 4]);
    default_commands(&"/".into(), &"guest".into(), password, Vec::new())
}

fn try_open(store: &Arc<TestStore>, first: Vec<Command>) -> Result<Running, OpenError> {
    let (sender, failed) = sync_channel(CHANNEL_CAPACITY);
    let opened = RaftConsensus::open(RaftOptions {
        store: Arc::clone(store) as _,
        config: TopologyConfig::default(),
        first,
        now: NOW,
        member: None,
        failed: Box::new(move |reason| drop(sender.send(reason))),
    })?;
    let panics = AtomicBool::new(false);
    let node = Arc::new(Node { state: Mutex::new(opened.state), panics });
    let consensus = opened.consensus;
    let machine: Weak<dyn StateMachine> = Arc::downgrade(&node) as _;
    consensus.attach(machine);
    Ok(Running { consensus, node, failed })
}

fn open(store: &Arc<TestStore>) -> Running {
    try_open(store, first()).unwrap_or_else(|error| panic!("{error}"))
}

impl Running {
    /// Proposes a command and returns the receiver of its result.
    fn propose(&self, command: Command) -> Receiver<ProposalResult> {
        let (sender, result) = sync_channel(CHANNEL_CAPACITY);
        let later = sender.clone();
        let done = Box::new(move |proposed| drop(later.send(proposed)));
        if let Some(proposed) = self.consensus.propose(command, NOW, done) {
            sender.send(proposed).unwrap();
        }
        result
    }

    #[track_caller]
    fn execute(&self, command: Command) -> Outcome {
        self.propose(command).recv_timeout(TIMEOUT).unwrap().unwrap()
    }

    /// Commits a cluster command.
    fn decide(&self, command: ClusterCommand) -> ClusterResult {
        let (sender, result) = sync_channel(1);
        self.consensus.decide(command, NOW, Box::new(move |outcome| drop(sender.send(outcome))));
        result.recv_timeout(TIMEOUT).unwrap()
    }

    fn commands(&self) -> Vec<Command> {
        self.node.snapshot().commands
    }
}

fn queue(name: &str) -> QueueDeclare {
    QueueDeclare {
        vhost: "/".into(),
        name: name.into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::new(),
        user: "guest".into(),
        id: None,
    }
}

fn declare(name: &str) -> Command {
    Command::DeclareQueue(queue(name))
}

#[test]
fn bootstrap_commands_run_only_on_the_first_start() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    assert!(running.node.with(|t| t.user("guest").is_some()));
    running.execute(Command::DeleteUser { name: "guest".into() });
    drop(running);
    let running = open(&store);
    assert!(running.node.with(|t| t.user("guest").is_none()));
    assert!(running.node.with(|t| t.vhost("/").is_some()));
}

#[test]
fn rejected_bootstrap_command_fails_the_start() {
    let store = Arc::new(TestStore::default());
    let error = try_open(&store, vec![declare("without a vhost")]).err().unwrap();
    assert!(matches!(error, OpenError::First(BrokerError::NoSuchRecord { .. })), "{error}");
}

#[test]
fn acknowledged_commands_survive_a_restart() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    for n in 0..50 {
        running.execute(declare(&format!("q{n}")));
    }
    running.execute(Command::DeleteQueue { vhost: "/".into(), name: "q7".into(), id: None });
    let before = running.commands();
    drop(running);
    let running = open(&store);
    assert_eq!(running.commands(), before);
    running.execute(declare("more"));
    drop(running);
    assert_eq!(open(&store).commands().len(), before.len() + 1);
}

#[test]
fn transient_command_completes_at_once_without_a_write() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    let before = store.appends.load(Ordering::SeqCst);
    let transient = Command::DeclareQueue(QueueDeclare { durable: false, ..queue("t") });
    let done = Box::new(|_| panic!("a transient command must not use the callback"));
    let proposed = running.consensus.propose(transient, NOW, done);
    assert!(matches!(proposed, Some(Ok(Outcome::QueueDeclared { created: true, .. }))));
    assert_eq!(store.appends.load(Ordering::SeqCst), before);
}

#[test]
fn released_apply_frees_the_name_that_submit_has_reserved() {
    let running = open(&Arc::new(TestStore::default()));
    running.execute(declare("q"));
    running.execute(Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    assert!(!running.node.with(|t| t.is_queue_reserved(&"/".into(), &"q".into())));
}

#[test]
fn proposals_during_a_write_share_the_next_entry() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    let before = store.appends.load(Ordering::SeqCst);
    let write_lock = store.write_lock.lock().unwrap();
    let results: Vec<_> = (0..64).map(|n| running.propose(declare(&format!("q{n}")))).collect();
    // While the write is blocked, no proposal completes and no queue is visible.
    assert!(results.iter().all(|result| result.try_recv().is_err()));
    assert_eq!(running.node.with(Topology::n_queues), 0);
    drop(write_lock);
    for result in results {
        result.recv_timeout(TIMEOUT).unwrap().unwrap();
    }
    let writes = store.appends.load(Ordering::SeqCst) - before;
    assert!(writes <= 2, "{writes} writes for 64 queues");
}

#[test]
fn invalidated_command_is_rejected_on_apply_and_on_replay() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    let write_lock = store.write_lock.lock().unwrap();
    let bind = Command::Bind(BindingSpec {
        vhost: "/".into(),
        source: "amq.direct".into(),
        destination: Destination::Queue("q".into()),
        key: b"k"[..].into(),
        arguments: Table::new(),
    });
    drop(write_lock);
    running.execute(declare("q"));
    let write_lock = store.write_lock.lock().unwrap();
    // Both commands pass validation, but the first deletes the queue that the second needs.
    let gone =
        running.propose(Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    let bound = running.propose(bind);
    drop(write_lock);
    assert_eq!(gone.recv_timeout(TIMEOUT).unwrap(), Ok(Outcome::Deleted { existed: true }));
    let refused = bound.recv_timeout(TIMEOUT).unwrap().unwrap_err();
    assert!(matches!(refused, BrokerError::NotFound(_)), "{refused}");
    let before = running.commands();
    drop(running);
    assert_eq!(open(&store).commands(), before);
}

#[test]
fn last_unbind_completes_after_the_auto_delete_exchange_is_deleted() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    running.execute(Command::DeclareExchange(ExchangeDeclare {
        vhost: "/".into(),
        name: "x".into(),
        kind: "fanout".into(),
        durable: true,
        auto_delete: true,
        internal: false,
        arguments: Table::new(),
        user: "guest".into(),
    }));
    running.execute(Command::DeclareQueue(QueueDeclare { durable: false, ..queue("t") }));
    let binding = BindingSpec {
        vhost: "/".into(),
        source: "x".into(),
        destination: Destination::Queue("t".into()),
        key: b""[..].into(),
        arguments: Table::new(),
    };
    running.execute(Command::Bind(binding.clone()));
    assert_eq!(running.execute(Command::Unbind(binding)), Outcome::Unbound { existed: true });
    assert!(running.node.with(|t| t.exchange("/", "x").is_none()));
    drop(running);
    assert!(open(&store).node.with(|t| t.exchange("/", "x").is_none()));
}

#[test]
fn long_log_is_compacted_and_restored_from_the_snapshot() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    // The rounds can share so few entries that the log would keep them all.
    for n in 0..ENTRIES_KEPT_AFTER_SNAPSHOT {
        running.execute(declare(&format!("single-{n}")));
    }
    let padding = "x".repeat(200);
    let mut round = 0;
    while store.snapshot().unwrap().is_none() {
        let name = |n| format!("{padding}-{n}");
        let results: Vec<_> = (0..500).map(|n| running.propose(declare(&name(n)))).collect();
        results.into_iter().for_each(|result| drop(result.recv_timeout(TIMEOUT).unwrap()));
        let delete = |n| Command::DeleteQueue { vhost: "/".into(), name: name(n).into(), id: None };
        let results: Vec<_> = (1..500).map(|n| running.propose(delete(n))).collect();
        results.into_iter().for_each(|result| drop(result.recv_timeout(TIMEOUT).unwrap()));
        round += 1;
        assert!(round < 100, "no snapshot after {round} rounds");
    }
    // The entries that the snapshot covers are purged soon afterwards.
    let mut turns = 0;
    while !store.read(0, 1).unwrap().is_empty() {
        running.execute(declare(&format!("turn-{turns}")));
        turns += 1;
        assert!(turns < 10_000, "the log was not purged after the snapshot");
    }
    let before = running.commands();
    drop(running);
    let running = open(&store);
    assert_eq!(running.commands(), before);
    running.execute(declare("more"));
}

#[test]
fn log_without_a_stored_vote_is_usable() {
    let store = Arc::new(TestStore::default());
    open(&store).execute(declare("before"));
    open(&store).execute(declare("between"));
    let left = Arc::new(TestStore::default());
    left.starts.store(2, Ordering::SeqCst);
    let entries = store.read(0, u64::MAX).unwrap();
    let entries: Vec<&[u8]> = entries.iter().map(|(_, entry)| entry.as_slice()).collect();
    left.append(0, &entries).unwrap();
    let running = open(&left);
    running.execute(declare("after"));
    assert_eq!(running.node.with(Topology::n_queues), 3);
}

#[test]
fn shutdown_fails_queued_proposals_and_keeps_written_ones() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    let write_lock = store.write_lock.lock().unwrap();
    let results: Vec<_> = (0..10).map(|n| running.propose(declare(&format!("q{n}")))).collect();
    let ending = std::thread::scope(|scope| {
        let ending = scope.spawn(|| running.consensus.shutdown());
        drop(write_lock);
        ending.join()
    });
    ending.unwrap();
    let outcomes: Vec<_> =
        results.into_iter().map(|result| result.recv_timeout(TIMEOUT).unwrap()).collect();
    let n_committed = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    assert!(
        outcomes
            .iter()
            .all(|outcome| { outcome.is_ok() || *outcome == Err(BrokerError::ShuttingDown) })
    );
    let late = running.propose(declare("late")).recv_timeout(TIMEOUT).unwrap();
    assert_eq!(late, Err(BrokerError::ShuttingDown));
    drop(running);
    assert_eq!(open(&store).node.with(Topology::n_queues), n_committed as u64);
}

#[test]
fn write_error_stops_raft_and_acknowledges_nothing() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    store.fails.store(true, Ordering::SeqCst);
    let result = running.propose(declare("q")).recv_timeout(TIMEOUT).unwrap();
    assert_eq!(result, Err(BrokerError::ShuttingDown));
    let reason = running.failed.recv_timeout(TIMEOUT).unwrap();
    assert!(reason.contains("the disk is gone"), "{reason}");
    let late = running.propose(declare("r")).recv_timeout(TIMEOUT).unwrap();
    assert_eq!(late, Err(BrokerError::ShuttingDown));
    store.fails.store(false, Ordering::SeqCst);
    drop(running);
    assert_eq!(open(&store).node.with(Topology::n_queues), 0);
}

#[test]
fn state_machine_panic_stops_raft() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    running.node.panics.store(true, Ordering::SeqCst);
    let result = running.propose(declare("q")).recv_timeout(TIMEOUT).unwrap();
    assert_eq!(result, Err(BrokerError::ShuttingDown));
    let reason = running.failed.recv_timeout(TIMEOUT).unwrap();
    assert!(reason.contains("panicked"), "{reason}");
}

#[test]
fn write_error_at_startup_is_reported() {
    let store = Arc::new(TestStore::default());
    store.fails.store(true, Ordering::SeqCst);
    let error = try_open(&store, first()).err().unwrap().to_string();
    assert!(error.contains("the disk is gone"), "{error}");
}

#[test]
fn callback_may_drop_the_last_reference() {
    let store = Arc::new(TestStore::default());
    let Running { consensus, node, failed } = open(&store);
    let write_lock = store.write_lock.lock().unwrap();
    let (sender, completed) = sync_channel(CHANNEL_CAPACITY);
    let last = Arc::clone(&consensus);
    let done = Box::new(move |_| {
        drop(last);
        sender.send(()).unwrap();
    });
    assert!(consensus.propose(declare("q"), NOW, done).is_none());
    drop(consensus);
    drop(write_lock);
    completed.recv_timeout(TIMEOUT).unwrap();
    // The Raft thread exits without reporting a failure.
    assert!(failed.recv_timeout(TIMEOUT).is_err(), "Raft reported a failure");
    drop(node);
}

#[test]
fn cluster_and_topology_commands_share_one_log() {
    let store = Arc::new(TestStore::default());
    let running = open(&store);
    running.execute(declare("before"));
    let (name, addresses): (Arc<str>, _) = ("rabbit@a".into(), vec!["a:25672".into()]);
    let add = ClusterCommand::AddNode { name, addresses, role: NodeRole::Data };
    assert_eq!(running.decide(add.clone()), Ok(ClusterReply::Added(NodeId(1))));
    let refused = running.decide(add);
    assert!(
        matches!(refused, Err(ClusterCommandError::Refused(MetadataError::NameTaken(_)))),
        "{refused:?}"
    );
    let (node, mark) = (NodeId(1), DataDirId(7));
    let registered = running.decide(ClusterCommand::Register { node, store: mark, durable: 0 });
    assert!(matches!(registered, Ok(ClusterReply::Registered(_))), "{registered:?}");
    running.execute(declare("after"));
    // Queues declared before and after the cluster was founded both have an assignment.
    let before = running.node.snapshot();
    assert_eq!(before.metadata.queues().count(), 2);
    drop(running);
    assert_eq!(open(&store).node.snapshot(), before);
}
