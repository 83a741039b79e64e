//! Records the Raft log of this build's feature level for [`super::replay`], when a release is
//! frozen: a seeded random walk over joins, failures, repairs, disk shortages, policies, queues and
//! their changes, creations, and the samples of the topology commands. It begins one level lower,
//! so that it includes the rise.

use leveret_model::command::{Creation, Pause, PauseSpec, PolicySpec, QueueChange};
use leveret_model::queue_meta::history::FormerArguments;
use leveret_model::{QueueId, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::replay::{apply, fixture_path};
use super::*;
use crate::consensus::encoding::{Batch, BatchId, StampedEntry};
use crate::ids::DataDirId;
use crate::metadata::{ClusterCommand, FeatureLevel, IsrChange, NodeRole, RoomReport, SyncMode};
use crate::released::level_1::{USER, VHOST, policy, queue_declare};
use crate::released::level_2::{exchange, topology_commands};

const N_ENTRIES: usize = 2400;
const RISE_AT: usize = 550;
const NODES_MAX: usize = 5;

#[test]
#[ignore = "writes the fixtures of a release"]
fn record_the_log_of_this_level() {
    let level = FeatureLevel::SUPPORTED;
    let paths = ["log.bin", "states.txt"].map(|it| fixture_path(&format!("level-{level}-{it}")));
    assert!(!paths.iter().any(|path| path.exists()), "a recorded log never changes");
    let mut walk = Walk {
        random: StdRng::seed_from_u64(level.0.into()),
        state: RaftState::new(TopologyConfig::default()),
        batches: Vec::new(),
        lines: Vec::new(),
    };
    walk.raise(FeatureLevel(level.0 - 1));
    // The vhost, the user and the queue that the other samples name.
    let samples = topology_commands(level);
    samples[..3].iter().for_each(|command| walk.change_topology(command.clone()));
    walk.run_until(RISE_AT);
    walk.raise(level);
    samples.into_iter().for_each(|command| walk.change_topology(command));
    walk.run_until(N_ENTRIES);
    let states: String = walk.lines.chunks(10).map(|line| line.join(" ") + "\n").collect();
    std::fs::write(&paths[0], postcard::to_vec(&walk.batches).unwrap()).unwrap();
    std::fs::write(&paths[1], states).unwrap();
}

struct Walk {
    random: StdRng,
    state: RaftState,
    batches: Vec<Vec<u8>>,
    lines: Vec<String>,
}

impl Walk {
    fn raise(&mut self, level: FeatureLevel) {
        let members = self.state.metadata.incarnations();
        self.append(LogCommand::Cluster(ClusterCommand::RaiseFeatureLevel { level, members }));
    }

    fn run_until(&mut self, n_entries: usize) {
        while self.batches.len() < n_entries {
            let command = match self.below(28) {
                0..6 => self.node_command().map(LogCommand::Cluster),
                6..16 => self.replica_command().map(LogCommand::Cluster),
                16..20 => self.room_report().map(LogCommand::Room),
                20..22 => self.queue_change().map(LogCommand::Topology),
                22 => self.creation_command().map(LogCommand::Topology),
                _ => self.topology_command().map(LogCommand::Topology),
            };
            command.into_iter().for_each(|command| self.append(command));
        }
    }

    fn change_topology(&mut self, command: TopologyCommand) {
        self.append(LogCommand::Topology(command));
    }

    /// Applies and records a command, unless the current level has no form for it.
    fn append(&mut self, command: LogCommand) {
        let Ok(change) = StoredChange::new(command, self.state.metadata.feature_level()) else {
            return;
        };
        let node = self.node().map_or(1, |node| node.0);
        let id = BatchId { node, start: 1, number: self.batches.len() as u64 + 1 };
        let batch = Batch::collect(id, &mut [StampedEntry { at: NOW, change }].into_iter(), 1, 99);
        let batch = batch.unwrap();
        self.lines.push(apply(&mut self.state, &batch).1);
        self.batches.push(batch.bytes().to_vec());
    }

    fn node_command(&mut self) -> Option<ClusterCommand> {
        use ClusterCommand as C;
        let (n_nodes, serial) = (self.state.metadata.nodes().count(), self.batches.len());
        let (name, address) = (format!("n{serial}").into(), format!("h:{serial}").into());
        if n_nodes < 3 || (n_nodes < NODES_MAX && self.below(8) == 0) {
            let role = if self.below(8) == 0 { NodeRole::Witness } else { NodeRole::Data };
            return Some(C::AddNode { name, addresses: vec![address], role });
        }
        let node = self.node()?;
        let info = self.state.metadata.node(node)?.clone();
        let (incarnation, durable) = (info.incarnation, info.durable);
        let new_store = DataDirId(serial as u128);
        Some(match self.below(24) {
            0..7 => C::Register { node, store: info.store.unwrap_or(new_store), durable },
            7..10 => C::Register { node, store: new_store, durable: self.pick(vec![0, 5])? },
            10..14 => C::Fence { node, incarnation, lease_over: self.below(2) == 0 },
            14..17 => C::Unfence { node, incarnation },
            17 => C::NoteDurable { node, incarnation, durable: durable + 1 },
            18 => C::NoteLog { node, last: serial as u64 },
            19 => C::Drain { node },
            20 => C::Revive { node },
            21 => C::SetIdentity { node, name, address },
            22 => C::Replace { node },
            _ => C::Forget { node },
        })
    }

    fn replica_command(&mut self) -> Option<ClusterCommand> {
        use ClusterCommand as C;
        let (queue, other) = (self.queue()?, self.node()?);
        let assignment = Arc::clone(self.state.metadata.queue(queue)?);
        let replica = self.pick(assignment.replicas.clone())?;
        let (node, rid, epoch) = (replica.node, replica.rid, assignment.epoch);
        // A suspect replica must get a new id before it joins the ISR.
        let is_suspect = self.state.metadata.suspect_on(queue, node).is_some();
        Some(match self.below(16) {
            0..7 => C::Alter(IsrChange {
                queue,
                leader: assignment.leader?.node,
                incarnation: assignment.leader?.incarnation,
                epoch,
                cfg: assignment.cfg,
                node,
                in_sync: self.below(6) > 0 && !is_suspect,
                node_incarnation: self.state.metadata.node(node)?.incarnation,
                rid,
            }),
            7..9 => C::Transfer { queue, to: node, epoch, stopped: self.below(2) == 0 },
            9 => C::SetSync { queue, mode: self.pick(vec![SyncMode::Copy, SyncMode::Natural])? },
            10..12 => C::AddReplica { queue, node: other },
            12 => C::DropReplica { queue, node },
            13..15 => C::PromoteStale { queue, node },
            _ => C::Damaged { queue, node, rid },
        })
    }

    fn room_report(&mut self) -> Option<RoomReport> {
        let queue = self.queue()?;
        let replica = self.pick(self.state.metadata.queue(queue)?.replicas.clone())?;
        let needed_bytes = self.pick(vec![None, Some(1 << 20), Some(1 << 40)])?;
        let is_partial = self.below(2) == 0;
        Some(RoomReport { queue, node: replica.node, rid: replica.rid, needed_bytes, is_partial })
    }

    /// Changes the type or the TTL of a queue. Some changes expect outdated arguments.
    fn queue_change(&mut self) -> Option<TopologyCommand> {
        let name = format!("{}{}", self.pick(vec!["classic", "quorum"])?, self.below(3));
        let queue = Arc::clone(self.state.topology.queue(VHOST, &name)?);
        let mut history = self.state.topology.history_of(&queue).cloned().unwrap_or_default();
        let (arguments, replaced_at) =
            (queue.arguments.clone(), NOW.plus(self.batches.len() as u64));
        history.former = vec![FormerArguments { arguments, replaced_at, replaced_by: USER.into() }];
        history.backlog.changed_at = replaced_at;
        let mut change = QueueChange::of_history(&queue, history);
        match self.below(8) {
            0 => change.expected = Some(Table::new()),
            1..3 => {
                change.arguments.insert("x-message-ttl", Value::Int(self.pick(vec![10, 20])?));
            }
            _ => {
                change.arguments.insert("x-queue-type", self.pick(vec!["classic", "quorum"])?);
            }
        }
        Some(change.into())
    }

    /// Creates an exchange with a bound queue, which fails if a name is taken or a part is invalid.
    /// A topic also gets its schedule queue, and is deleted with it.
    fn creation_command(&mut self) -> Option<TopologyCommand> {
        let (source, queue) = (format!("x{}", self.below(2)), format!("classic{}", self.below(4)));
        let command = match self.below(8) {
            0 => self.pick(self.state.topology.missing_schedule_queues())?,
            1..3 => Command::DeleteExchange {
                vhost: VHOST.into(),
                name: source.into(),
                if_unused: false,
            },
            _ => {
                let kind = self.pick(vec!["x-service-bus-topic", "x-local-random"])?;
                let key = if kind == "x-local-random" { "" } else { "rule" };
                let bind = BindingSpec {
                    vhost: VHOST.into(),
                    source: source.as_str().into(),
                    destination: Destination::Queue(queue.as_str().into()),
                    key: key.as_bytes().into(),
                    arguments: Table::new(),
                };
                let commands = vec![
                    exchange(&source, kind, Table::new()),
                    Command::DeclareQueue(queue_declare(&queue, self.below(8) > 0)),
                    Command::Bind(bind),
                ];
                let name = self.pick(vec![None, Some("free".into()), Some("QUORUM0".into())])?;
                return Some(Creation { vhost: VHOST.into(), name, commands }.into());
            }
        };
        Some(command.into())
    }

    fn topology_command(&mut self) -> Option<TopologyCommand> {
        let (kind, number) = (self.pick(vec!["classic", "quorum", "stream"])?, self.below(3));
        let name = format!("{kind}{number}");
        let command = match self.below(12) {
            0..6 => {
                let mut declare = queue_declare(&name, true);
                declare.arguments.insert("x-queue-type", kind);
                if kind == "quorum" {
                    let size = Value::Int(self.pick(vec![1, 3, 5])?);
                    declare.arguments.insert("x-quorum-initial-group-size", size);
                }
                Command::DeclareQueue(declare)
            }
            6..8 => Command::DeleteQueue { vhost: VHOST.into(), name: name.into(), id: None },
            8..10 => {
                let n_replicas = self.pick(vec![1, 2, 3, 5])?;
                let sync = self.pick(vec!["automatic", "manual", "manual"])?;
                let definition = vec![
                    ("ha-mode".into(), "exactly".into()),
                    ("ha-params".into(), n_replicas.into()),
                    ("ha-sync-mode".into(), sync.into()),
                ];
                Command::PutPolicy(PolicySpec { definition, ..policy("ha", "^classic", "") })
            }
            _ => {
                let pause = self.pick(vec![None, Some(Pause { by: USER.into(), at: NOW })])?;
                return Some(PauseSpec::command(self.state.topology.queue(VHOST, &name)?, pause));
            }
        };
        Some(command.into())
    }

    fn node(&mut self) -> Option<NodeId> {
        self.pick(self.state.metadata.nodes().map(|(id, _)| id).collect())
    }

    fn queue(&mut self) -> Option<QueueId> {
        self.pick(self.state.metadata.queues().map(|(id, _)| id).collect())
    }

    fn pick<T>(&mut self, mut all: Vec<T>) -> Option<T> {
        (!all.is_empty()).then(|| all.swap_remove(self.below(all.len())))
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end)
    }
}
