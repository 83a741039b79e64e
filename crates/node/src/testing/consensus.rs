//! A stand-in for Raft: one shared log, which each node applies in order after its own delay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{ClusterCommand, ClusterReply, Metadata, MetadataError};
use leveret_cluster::{
    ApplyResult, ClusterCallback, ClusterCommandError, EntryTimes, Interest, LogCommand,
    MetaConsensus, Offer, ProposalCallback, ProposalResult, RaftState, StateMachine,
};
use leveret_engine::auth::{HashAlgorithm, PasswordHash};
use leveret_engine::limits::TopologyLimits;
use leveret_engine::topology::{ReservedNames, Topology, TopologyConfig, default_commands};
use leveret_engine::{BrokerError, Command, QueueId, Timestamp, TopologyCommand};
use parking_lot::Mutex;

/// The callback that receives a proposal's outcome.
pub(super) enum Waiting {
    Topology(ProposalCallback, ReservedNames),
    Cluster(ClusterCallback),
}

impl Waiting {
    fn fail(self, reason: &'static str) {
        let error = BrokerError::Unsettled(reason.into());
        match self {
            Self::Topology(done, names) => {
                drop(names);
                done(Err(error));
            }
            Self::Cluster(done) => done(Err(ClusterCommandError::NotAgreed(error))),
        }
    }
}

/// An entry that a node has proposed.
pub(super) struct Proposal {
    pub(super) entry: LogCommand,
    pub(super) from: NodeId,
    pub(super) at: Timestamp,
    pub(super) waiting: Option<Waiting>,
    pub(super) interest: Option<Interest>,
}

impl Proposal {
    /// Returns it, unless it is no longer wanted. Its proposer then gets an error.
    pub(super) fn unless_withdrawn(self, now: Timestamp) -> Option<Self> {
        if self.interest.as_ref().is_none_or(|is_wanted| is_wanted(now)) {
            return Some(self);
        }
        self.waiting.expect("it has a client").fail("withdrawn");
        None
    }
}

/// A committed entry.
#[derive(Clone)]
pub(super) struct LogEntry {
    pub(super) entry: LogCommand,
    pub(super) from: NodeId,
    pub(super) at: Timestamp,
}

/// The committed log, and the state after its last entry.
pub(super) struct SimLog {
    pub(super) entries: Vec<LogEntry>,
    pub(super) state: RaftState,
    /// The queues that have had an unclean promotion, including deleted ones.
    pub(super) unclean: BTreeSet<QueueId>,
    /// The last leader of each queue.
    leaders: BTreeMap<QueueId, NodeId>,
    /// The queues whose leader has moved to another node, including deleted ones.
    pub(super) moved: BTreeSet<QueueId>,
}

pub(super) fn topology() -> Topology {
    let limits = TopologyLimits::default();
    let mut topology =
        Topology::new(TopologyConfig { limits, loopback_users: Vec::new(), boot: 1 });
    topology.set_rule_reader(&leveret_amqp10_records::Amqp10Reader);
    topology
}

impl SimLog {
    pub(super) fn new() -> Self {
        let state = RaftState { topology: topology(), metadata: Metadata::default() };
        let mut log = Self {
            entries: Vec::new(),
            state,
            unclean: BTreeSet::new(),
            leaders: BTreeMap::new(),
            moved: BTreeSet::new(),
        };
        let password = PasswordHash::new(HashAlgorithm::default(), b"guest", [0; 4]);
        for command in default_commands(&"/".into(), &"guest".into(), password, Vec::new()) {
            log.add(LogCommand::Topology(command.into()), NodeId(0), Timestamp(0));
        }
        log
    }

    /// Commits a cluster command and returns its outcome.
    pub(super) fn decide(
        &mut self,
        command: ClusterCommand,
        at: Timestamp,
    ) -> Result<ClusterReply, MetadataError> {
        match self.add(LogCommand::Cluster(command), NodeId(0), at) {
            ApplyResult::Cluster(reply) => reply,
            ApplyResult::Topology(_) => unreachable!("a cluster command has a cluster result"),
        }
    }

    pub(super) fn add(&mut self, entry: LogCommand, from: NodeId, at: Timestamp) -> ApplyResult {
        let result = self.state.apply_command(&entry, from);
        let unclean = self.state.metadata.queues().filter(|(_, record)| record.lineage > 0);
        self.unclean.extend(unclean.map(|(queue, _)| queue));
        for (queue, record) in self.state.metadata.queues() {
            if let Some(leader) = record.leader
                && self.leaders.insert(queue, leader.node).is_some_and(|old| old != leader.node)
            {
                self.moved.insert(queue);
            }
        }
        self.entries.push(LogEntry { entry, from, at });
        result
    }

    /// Returns a copy of the committed state, for a starting process.
    pub(super) fn copy_state(&self) -> (Topology, Metadata) {
        let state = self.state.durable_state();
        let mut topology = topology();
        for command in &state.commands {
            let _ = topology.execute_command(command);
        }
        (topology, state.metadata)
    }
}

/// One node's [`MetaConsensus`], backed by the shared log.
pub(super) struct SimConsensus {
    node: NodeId,
    machine: OnceLock<Weak<dyn StateMachine>>,
    pub(super) proposals: Mutex<Vec<Proposal>>,
    /// The callbacks of this node's committed proposals, by log index.
    pub(super) waiting: Mutex<BTreeMap<usize, Waiting>>,
    /// The results that wait until all serving nodes have applied their log index.
    held: Mutex<Vec<(usize, ProposalCallback, ProposalResult)>>,
}

impl SimConsensus {
    pub(super) fn new(node: NodeId) -> Arc<Self> {
        let (machine, proposals, waiting, held) = Default::default();
        Arc::new(Self { node, machine, proposals, waiting, held })
    }

    fn enqueue(&self, entry: LogCommand, at: Timestamp, waiting: Option<Waiting>) {
        self.proposals.lock().push(Proposal {
            entry,
            from: self.node,
            at,
            waiting,
            interest: None,
        });
    }

    /// Applies the next entry, whose log index is `index`, and completes its callback. With
    /// `holds`, the result of a topology change waits for [`Self::release_results`].
    pub(super) fn apply(&self, index: usize, committed: &LogEntry, holds: bool, now: Timestamp) {
        let Some(machine) = self.machine.get().and_then(Weak::upgrade) else { return };
        let times = EntryTimes { proposed_at: committed.at, now };
        let result = machine.apply_command(&committed.entry, committed.from, times);
        machine.entry_applied(index as u64, now);
        let waiting = self.waiting.lock().remove(&index);
        let holds =
            holds && matches!(&committed.entry, LogCommand::Topology(it) if it.is_visible());
        match (result, waiting) {
            (ApplyResult::Topology(applied), waiting) => {
                if committed.from == self.node {
                    for command in applied.next {
                        self.enqueue(LogCommand::Topology(command.into()), committed.at, None);
                    }
                }
                if let Some(Waiting::Topology(done, names)) = waiting {
                    drop(names);
                    if holds {
                        self.held.lock().push((index, done, applied.outcome));
                    } else {
                        done(applied.outcome);
                    }
                }
            }
            (ApplyResult::Cluster(reply), Some(Waiting::Cluster(done))) => {
                done(reply.map_err(ClusterCommandError::from));
            }
            (ApplyResult::Cluster(_), _) => {}
        }
    }

    /// Passes on the held results of the first `n_applied` entries. Returns whether any were held.
    pub(super) fn release_results(&self, n_applied: impl FnOnce() -> usize) -> bool {
        if self.held.lock().is_empty() {
            return false;
        }
        let n_applied = n_applied();
        let ready: Vec<_> = self.held.lock().extract_if(.., |it| it.0 < n_applied).collect();
        ready.into_iter().for_each(|(_, done, outcome)| done(outcome));
        // The callbacks may have left work for the node, so the caller looks again in any case.
        true
    }

    /// Fails the proposals whose entries a snapshot has replaced. Their outcome is unknown.
    pub(super) fn fail_waiting(&self) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.into_values().for_each(|waiting| waiting.fail("replaced by a snapshot"));
    }
}

impl MetaConsensus for SimConsensus {
    fn attach(&self, machine: Weak<dyn StateMachine>) {
        let _ = self.machine.set(machine);
    }

    fn propose(
        &self,
        command: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.propose_command(TopologyCommand::from_legacy(command), now, done)
    }

    fn propose_command(
        &self,
        command: TopologyCommand,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.propose_while(command, None, now, done)
    }

    fn propose_while(
        &self,
        command: TopologyCommand,
        interest: Option<Interest>,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        let Some(machine) = self.machine.get().and_then(Weak::upgrade) else {
            return Some(Err(BrokerError::ShuttingDown));
        };
        let applied = match machine.offer_command(&command, now) {
            Offer::Done(applied) => applied,
            Offer::Propose(names) => {
                self.proposals.lock().push(Proposal {
                    entry: LogCommand::Topology(command),
                    from: self.node,
                    at: now,
                    waiting: Some(Waiting::Topology(done, names)),
                    interest,
                });
                return None;
            }
        };
        for command in applied.next {
            let _ = self.propose(command, now, Box::new(|_| {}));
        }
        Some(applied.outcome)
    }

    fn decide(&self, command: ClusterCommand, now: Timestamp, done: ClusterCallback) {
        self.decide_command(LogCommand::Cluster(command), now, done);
    }

    fn decide_command(&self, command: LogCommand, now: Timestamp, done: ClusterCallback) {
        self.enqueue(command, now, Some(Waiting::Cluster(done)));
    }
}
