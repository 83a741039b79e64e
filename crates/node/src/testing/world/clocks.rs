//! The clocks of the machines. A process derives its own from its peers', as a member does.

use leveret_cluster::admission::time::{ClusterSize, Reading, StartStep, step_at_start};
use leveret_cluster::bugs::Regression;
use leveret_cluster::wire::VERSION_MAX;
use leveret_engine::Timestamp;

use super::World;

/// How far a machine's clocks are ahead of the true time, in milliseconds.
#[derive(Clone, Copy, Default)]
pub(super) struct Clocks {
    wall_ms: i64,
    process_ms: i64,
}

impl World {
    /// Returns the time on the clock of a machine's process.
    pub(crate) fn time_of(&self, of: usize) -> Timestamp {
        Timestamp(self.now.saturating_add_signed(self.machines[of].clocks.process_ms))
    }

    /// Makes one machine's wall clock wrong, and corrects those of the others.
    pub(crate) fn skew_clock(&mut self, of: usize, lead_ms: i64) {
        self.note(format!("clock of {of} leads by {lead_ms}"));
        self.machines.iter_mut().for_each(|machine| machine.clocks.wall_ms = 0);
        self.machines[of].clocks.wall_ms = lead_ms;
    }

    /// Sets the clock of a process that starts. If no peer runs, the next machines boot one by one
    /// until the process knows the time.
    pub(super) fn set_process_clock(&mut self, of: usize) {
        let own_ms = self.machines[of].clocks.wall_ms;
        let n_machines = self.machines.len();
        let next = (1..n_machines).map(|distance| &self.machines[(of + distance) % n_machines]);
        let mut readings = Vec::from_iter(next.map(|peer| {
            let is_running = peer.process.is_some();
            let lead_ms = if is_running { peer.clocks.process_ms } else { peer.clocks.wall_ms };
            Reading { lead_ms: lead_ms - own_ms, is_running, version: VERSION_MAX }
        }));
        readings.sort_by_key(|reading| !reading.is_running);
        let size = ClusterSize { n_members: n_machines, n_voters: n_machines };
        let agreed = (n_machines / 2..n_machines).find_map(|n_booted| {
            match step_at_start(&readings[..n_booted], size) {
                StartStep::Agreed(step_ms) => Some(step_ms),
                StartStep::Disputed(_) | StartStep::NoMajority => None,
            }
        });
        let step_ms = if Regression::KeepsWallClock.is_planted() { 0 } else { agreed.unwrap() };
        self.machines[of].clocks.process_ms = own_ms + step_ms;
    }
}
