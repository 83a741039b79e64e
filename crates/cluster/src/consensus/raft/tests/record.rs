//! Records the Raft log of this build's feature level for [`super::replay`], when a release is
//! frozen: a seeded random walk over joins, failures, repairs, policies, queues and the samples of
//! the topology commands. It begins one level lower, so that it includes the rise.

use leveret_model::command::{Pause, PauseSpec, PolicySpec};
use leveret_model::{QueueId, Value};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::replay::{apply, fixture_path};
use super::*;
use crate::consensus::encoding::{Batch, BatchId, StampedEntry};
use crate::ids::DataDirId;
use crate::metadata::{ClusterCommand, FeatureLevel, IsrChange, NodeRole, SyncMode};
use crate::released::level_1::{USER, VHOST, policy, queue_declare};
use crate::released::level_2::topology_commands;

const N_ENTRIES: usize = 1200;
const RISE_AT: usize = 200;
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
    topology_commands().into_iter().take(3).for_each(|command| walk.change_topology(command));
    walk.run_until(RISE_AT);
    walk.raise(level);
    topology_commands().into_iter().for_each(|command| walk.change_topology(command));
    walk.run_until(N_ENTRIES);
    let states: String = walk.lines.chunks(10).map(|line| line.join(" ") + "\n").collect();
    std::fs::write(&paths[0], postcard::to_extend(&walk.batches, Vec::new()).unwrap()).unwrap();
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
            let command = match self.below(10) {
                0..3 => self.node_command().map(LogCommand::Cluster),
                3..8 => self.replica_command().map(LogCommand::Cluster),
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
            7..10 => C::Register { node, store: new_store, durable: 0 },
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
        Some(match self.below(16) {
            0..7 => C::Alter(IsrChange {
                queue,
                leader: assignment.leader?.node,
                incarnation: assignment.leader?.incarnation,
                epoch,
                cfg: assignment.cfg,
                node,
                in_sync: self.below(6) > 0,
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
                let n_replicas = self.pick(vec![1, 2, 3])?;
                let definition = vec![
                    ("ha-mode".into(), "exactly".into()),
                    ("ha-params".into(), n_replicas.into()),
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
