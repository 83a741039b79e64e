//! The record of what every process has applied, and the invariants that are checked against it.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::*;
use crate::liveness::LEASE_MS;

/// The observations of one run.
#[derive(Default)]
pub(super) struct History {
    /// The time of the simulation, in milliseconds.
    pub(super) now_ms: u64,
    /// For each log index, the state after it and when a process first reached it.
    states: BTreeMap<u64, (u64, u64)>,
    /// For each process that was fenced with its lease declared over, the index of that entry.
    fences: BTreeMap<Incarnation, u64>,
    /// The same for each process that a controller has fenced earlier than that.
    early_fences: BTreeMap<Incarnation, u64>,
    pub(super) acknowledged: BTreeSet<String>,
    pub(super) violations: Vec<String>,
}

impl History {
    /// No two nodes apply different entries at one index.
    fn check_applied(&mut self, node: u64, index: u64, digest: u64) {
        if self.states.entry(index).or_insert((digest, self.now_ms)).0 != digest {
            self.violations.push(format!("node {node} has another state at index {index}"));
        }
    }

    /// A process with a lease has applied its own fencing, and every entry older than a lease.
    pub(super) fn check_lease(&mut self, incarnation: Incarnation, applied: u64, slack_ms: u64) {
        if let Some(index) = self.fences.get(&incarnation).filter(|index| applied < **index) {
            self.violations.push(format!("{incarnation:?} has a lease after its fence at {index}"));
        }
        if let Some((index, (_, at_ms))) = self.states.range(applied + 1..).next()
            && self.now_ms > at_ms + LEASE_MS + slack_ms
        {
            let text = format!("{incarnation:?} has a lease without entry {index} of {at_ms} ms");
            self.violations.push(text);
        }
    }

    /// A process that may deliver has applied its own fencing, however early that came.
    pub(super) fn check_delivery(&mut self, incarnation: Incarnation, applied: u64) {
        if let Some(index) = self.early_fences.get(&incarnation).filter(|index| applied < **index) {
            self.violations.push(format!("{incarnation:?} may deliver after its fence at {index}"));
        }
    }

    pub(super) fn n_entries(&self) -> usize {
        self.states.len()
    }
}

/// A state machine that reports to the [`History`].
pub(super) struct Observed {
    me: u64,
    pub(super) node: Node,
    pub(super) applied: AtomicU64,
    /// The processes that the current entry fences.
    fenced: Mutex<Vec<Incarnation>>,
    fenced_early: Mutex<Vec<Incarnation>>,
    history: Arc<Mutex<History>>,
}

impl Observed {
    pub(super) fn new(me: u64, state: RaftState, history: Arc<Mutex<History>>) -> Self {
        let node = Node { state: Mutex::new(state), panics: AtomicBool::new(false) };
        let (fenced, fenced_early) = Default::default();
        Self { me, node, applied: AtomicU64::new(0), fenced, fenced_early, history }
    }

    /// Every client command declares an exchange of its own, so different entries give different
    /// digests.
    fn digest(&self) -> u64 {
        let hash = |value: &dyn Fn(&mut DefaultHasher)| {
            let mut hasher = DefaultHasher::new();
            value(&mut hasher);
            hasher.finish()
        };
        let state = self.node.state.lock();
        let exchanges = state.topology.vhosts().flat_map(|vhost| vhost.exchanges());
        let names = exchanges.map(|exchange| hash(&|hasher| exchange.name.hash(hasher)));
        let nodes = state.metadata.nodes().map(|(id, node)| {
            hash(&|hasher| (id.0, node.incarnation.0, node.state as u8, node.replaced).hash(hasher))
        });
        names.chain(nodes).fold(0, u64::wrapping_add)
    }
}

impl StateMachine for Observed {
    fn offer(&self, command: &Command, now: Timestamp) -> Option<TopologyOutcome> {
        self.node.offer(command, now)
    }

    fn apply(&self, entry: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult {
        if let MetadataEntry::Cluster(ClusterCommand::Fence { node, incarnation, lease_over }) =
            entry
        {
            if *lease_over {
                self.fenced.lock().push(*incarnation);
            } else if *node != from {
                self.fenced_early.lock().push(*incarnation);
            }
        }
        self.node.apply(entry, from, now)
    }

    fn snapshot(&self) -> StateSnapshot {
        self.node.snapshot()
    }

    fn restore(&self, state: &StateSnapshot, now: Timestamp) {
        self.node.restore(state, now);
    }

    fn with_metadata(&self, read: &mut dyn FnMut(&Metadata)) {
        self.node.with_metadata(read);
    }

    fn durable_state(&self) -> DurableState {
        self.node.state.lock().durable_state()
    }

    fn install_state(&self, state: &DurableState, _now: Timestamp) -> Result<(), String> {
        let state = RaftState::from_snapshot(TopologyConfig::default(), state);
        *self.node.state.lock() = state.map_err(|error| error.to_string())?;
        Ok(())
    }

    fn entry_applied(&self, index: u64, _now: Timestamp) {
        self.applied.store(index, Ordering::SeqCst);
        let (digest, mut history) = (self.digest(), self.history.lock());
        history.check_applied(self.me, index, digest);
        history.fences.extend(self.fenced.lock().drain(..).map(|process| (process, index)));
        history.early_fences.extend(self.fenced_early.lock().drain(..).map(|it| (it, index)));
    }
}
