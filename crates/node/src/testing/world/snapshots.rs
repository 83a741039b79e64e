//! Catching up by Raft snapshot, and the committed topology that nodes are compared with.

use leveret_cluster::StateMachine as _;
use leveret_cluster::rare::Rare;
use leveret_engine::Topology;

use super::World;

impl World {
    /// Installs a Raft snapshot on a running machine, in place of the entries that it has not
    /// applied.
    pub(crate) fn install_snapshot(&mut self, of: usize) {
        let (state, upto, now) =
            (self.log.state.durable_state(), self.log.entries.len(), self.time_of(of));
        let process = self.machines[of].process.as_mut();
        let Some(process) = process.filter(|it| it.missed.is_none() && it.n_applied < upto) else {
            return;
        };
        process.n_applied = upto;
        process.node.install_state(&state, now).unwrap();
        process.node.entry_applied(upto as u64 - 1, now);
        process.consensus.fail_waiting();
        Rare::RaftSnapshotInstalled.reached();
        self.note(format!("snapshot {of}"));
        self.pump();
    }

    /// The durable topology after the whole log.
    pub(crate) fn committed_topology(&self) -> &Topology {
        &self.log.state.topology
    }
}
