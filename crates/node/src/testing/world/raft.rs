//! The events of the stand-in for Raft: proposals, commits, heartbeats and leases.

use std::sync::Arc;
use std::time::Duration;

use leveret_cluster::liveness::{HEARTBEAT_MS, LEASE_MS};
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::{LogCommand, RaftStatus};
use leveret_engine::Timestamp;
use leveret_store::MessageStore;
use rand::RngExt;

use super::{Event, Process, World};
use crate::health::SLOW_ROUND_TRIP;
use crate::testing::consensus::Proposal;

/// The acknowledgement of a heartbeat.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    generation: u32,
    sent_at: Timestamp,
    is_long: bool,
}

impl World {
    pub(super) fn commit_proposal(&mut self, of: usize, generation: u32, proposal: Proposal) {
        // Raft skips the batches of a process once its successor has registered.
        if self.machines[of].generation != generation || self.id(of) != proposal.from {
            return;
        }
        if self.machines[of].away {
            // Retry until the machine reaches Raft again.
            if let Some(again) = proposal.unless_withdrawn(self.time_of(of)) {
                self.at(100, Event::Commit { of, generation, proposal: Box::new(again) });
            }
            return;
        }
        let Proposal { entry, from, at, waiting, .. } = proposal;
        let number = self.log.entries.len();
        if let (Some(waiting), Some(process)) = (waiting, &self.machines[of].process) {
            process.consensus.waiting.lock().insert(number, waiting);
        }
        match &entry {
            LogCommand::Cluster(command) if self.traces => self.note(format!("{command:?}")),
            LogCommand::Room(report) if self.traces => self.note(format!("{report:?}")),
            LogCommand::Topology(command) if self.traces && self.detail.is_some() => {
                self.note(format!("{of} commits {command:?}"))
            }
            _ => {}
        }
        self.log.add(entry, from, at);
        self.broadcast_entries();
    }

    /// Schedules every machine to apply the committed entries, each after a random delay.
    pub(super) fn broadcast_entries(&mut self) {
        let upto = self.log.entries.len();
        for of in 0..self.machines.len() {
            let generation = self.machines[of].generation;
            let delay = self.random.random_range(1..20);
            self.at(delay, Event::Apply { of, generation, upto });
        }
    }

    pub(super) fn apply_entries(&mut self, of: usize, generation: u32, upto: usize) {
        let now = self.time_of(of);
        let machine = &mut self.machines[of];
        if machine.generation != generation || machine.away {
            return;
        }
        let Some(process) = machine.process.as_mut() else { return };
        if self.detail.is_some_and(|it| process.n_applied + it.snapshot_lag <= upto) {
            return self.install_snapshot(of);
        }
        while process.n_applied < upto {
            let number = process.n_applied;
            process.n_applied += 1;
            let (consensus, committed) =
                (Arc::clone(&process.consensus), self.log.entries[number].clone());
            consensus.apply(number, &committed, self.detail.is_some(), now);
        }
    }

    pub(super) fn heartbeat(&mut self) {
        let now = self.time();
        for of in 0..self.len() {
            // A node gets a lease only after it has applied the committed log.
            let (generation, upto) = (self.machines[of].generation, self.log.entries.len());
            self.handle_event(Event::Apply { of, generation, upto });
        }
        let mut late_leases = Vec::new();
        for (of, machine) in self.machines.iter().enumerate().filter(|(_, it)| !it.away) {
            if let Some(process) = machine.process.as_ref().filter(|it| it.missed.is_none()) {
                let durable = machine.store.figures().durable.0;
                self.controller.heartbeat(machine.id, process.incarnation, durable, now);
                if self.is_starting(of) {
                    continue;
                }
                if self.reports_health && self.metadata().feature_level() >= FeatureLevel::V1 {
                    let health = process.node.health();
                    let round_trip = |peer| {
                        let to = self.machines.iter().position(|it| it.id == peer)?;
                        Some(self.round_trip(of, to))
                    };
                    health.note_round_trips(&self.raft_status(), round_trip);
                    self.controller.report(
                        machine.id,
                        process.incarnation,
                        health.report(now),
                        now,
                    );
                    self.controller.partitions().inspect(|all| health.set_partitions(all, now));
                }
                if self.controller.grants_lease(machine.id) {
                    let sent_at = self.time_of(of);
                    let is_long = process.long_lease.get().is_wanted(sent_at);
                    if is_long {
                        self.controller.note_long_lease(machine.id, now);
                    }
                    process.granted_until.set(self.now + LEASE_MS);
                    let grant = Grant { generation: machine.generation, sent_at, is_long };
                    match self.raft_call_ms(of) {
                        0 => self.renew_lease(of, grant),
                        ms => late_leases.push((ms, Event::Lease { of, grant })),
                    }
                }
                if self.reclaims {
                    process.node.survey_disk();
                    process.node.reclaim_disk();
                }
            }
        }
        for (ms, lease) in late_leases {
            self.at(ms, lease);
        }
        let is_gone = |node| {
            self.machines.iter().any(|machine| machine.id == node && machine.process.is_none())
        };
        for command in self.controller.tick(&self.log.state.metadata, is_gone, now) {
            self.command(command);
        }
        self.at(HEARTBEAT_MS, Event::Heartbeat);
    }

    fn take_proposals(&self, of: usize) -> Vec<Proposal> {
        let Some(process) = &self.machines[of].process else { return Vec::new() };
        std::mem::take(&mut *process.consensus.proposals.lock())
    }

    pub(super) fn propose(&mut self, of: usize) {
        for proposal in self.take_proposals(of) {
            let delay = self.random.random_range(1..20) + self.raft_call_ms(of);
            let generation = self.machines[of].generation;
            self.at(delay, Event::Commit { of, generation, proposal: Box::new(proposal) });
        }
    }

    /// Swaps the two proposals that a machine has made since it was last pumped.
    pub(crate) fn swap_proposals(&self, of: usize) {
        let process = self.machines[of].process.as_ref().unwrap();
        let mut proposals = process.consensus.proposals.lock();
        assert_eq!(proposals.len(), 2);
        proposals.reverse();
    }

    /// Commits the proposals of all machines and applies them everywhere, without any delay.
    /// Returns whether there were any.
    pub(crate) fn commit_at_once(&mut self) -> bool {
        let n_entries = self.log.entries.len();
        loop {
            for of in 0..self.len() {
                self.apply_entries(of, self.machines[of].generation, self.log.entries.len());
            }
            let proposals = Vec::from_iter((0..self.len()).map(|of| self.take_proposals(of)));
            if proposals.iter().all(Vec::is_empty) {
                return self.log.entries.len() > n_entries;
            }
            for (of, proposals) in proposals.into_iter().enumerate() {
                for proposal in proposals {
                    self.commit_proposal(of, self.machines[of].generation, proposal);
                }
            }
        }
    }

    pub(super) fn renew_lease(&self, of: usize, Grant { generation, sent_at, is_long }: Grant) {
        let until = sent_at.plus(LEASE_MS);
        let now = self.time_of(of);
        if let Some(Process { node, long_lease, .. }) = &self.machines[of].process
            && self.machines[of].generation == generation
            && node.state().lease_until() <= until
        {
            let mut long = long_lease.get();
            long.note_renewal(sent_at, now);
            if is_long {
                long.note_grant(sent_at);
            }
            long_lease.set(long);
            node.liveness().extend_lease(until, long.until(), now);
            node.liveness().run_lease_work(now);
        }
    }

    /// Returns the time that a slow link adds to a call between two machines.
    pub(crate) fn round_trip(&self, of: usize, to: usize) -> Duration {
        Duration::from_millis(self.network.round_trip_ms(of, to))
    }

    /// Returns the time that slow links add to a heartbeat or proposal of a machine, in
    /// milliseconds: a round trip to the Raft leader, and one from there to a majority.
    fn raft_call_ms(&self, of: usize) -> u64 {
        let Some(leader) = self.raft_leader() else { return 0 };
        self.network.round_trip_ms(leader, of) + self.majority_round_trip_ms(leader)
    }

    fn raft_status(&self) -> RaftStatus {
        let id = |at: usize| self.machines[at].id;
        RaftStatus { leader: self.raft_leader().map(id), voters: self.voters().map(id).collect() }
    }

    /// Returns the first machine that reaches Raft. One that is too distant makes way if it can.
    fn raft_leader(&self) -> Option<usize> {
        let is_distant =
            |at: &usize| Duration::from_millis(self.majority_round_trip_ms(*at)) >= SLOW_ROUND_TRIP;
        self.voters().min_by_key(is_distant)
    }

    fn majority_round_trip_ms(&self, from: usize) -> u64 {
        let round_trip_ms = |to| self.network.round_trip_ms(from, to);
        let mut round_trips = Vec::from_iter(self.voters().map(round_trip_ms));
        round_trips.sort_unstable();
        round_trips[round_trips.len() / 2]
    }

    fn voters(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|at| self.node(*at).is_some() && !self.machines[*at].away)
    }
}
