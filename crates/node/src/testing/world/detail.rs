//! The detailed mode of the world, in which the node simulator runs it event by event.
//!
//! Besides the [stages of the disk](super::disk), it models connections with a send buffer, Raft
//! snapshots for nodes that lag, and the wait until all serving nodes have applied a change.

use std::cmp::Reverse;

use leveret_cluster::bugs::Regression;
use leveret_cluster::limits::Limits;
use leveret_engine::QueueId;

use super::{Event, Machine, Scheduled, World};
use crate::testing::network::{Impairment, Traffic};

/// A connection takes no more frames while its earlier ones need this long to arrive, in
/// milliseconds.
const SEND_BUFFER_MS: u64 = 20;

/// The settings of a detailed world.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Detail {
    /// A node that lacks this many Raft entries gets a snapshot instead.
    pub(crate) snapshot_lag: usize,
    /// The bytes that a peer connection carries per millisecond.
    pub(crate) path_rate: u64,
}

/// The machines that an event may have changed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Touched {
    One(usize),
    All,
    Nothing,
}

impl World {
    /// Handles the next event, unless it is later than `until`; time then advances to `until`.
    pub(crate) fn step(&mut self, until: u64) -> Option<Touched> {
        if self.events.peek().is_none_or(|Reverse(next)| next.at > until) {
            self.now = self.now.max(until);
            return None;
        }
        let Reverse(Scheduled { at, event, .. }) = self.events.pop()?;
        self.now = self.now.max(at);
        let touched = match event {
            Event::Commit { .. } => Touched::Nothing,
            _ => event.machine().map_or(Touched::All, Touched::One),
        };
        self.handle_event(event);
        match touched {
            Touched::One(of) => self.pump_one(of),
            Touched::All => self.pump(),
            Touched::Nothing => {}
        }
        Some(touched)
    }

    /// Returns the traffic since the last call.
    pub(crate) fn take_traffic(&mut self) -> Traffic {
        std::mem::take(&mut self.network.traffic)
    }

    /// Returns the number of committed Raft entries.
    pub(crate) fn n_entries(&self) -> usize {
        self.log.entries.len()
    }

    /// Returns the queues that have had an unclean promotion, including deleted ones.
    pub(crate) fn unclean_queues(&self) -> impl Iterator<Item = QueueId> {
        self.log.unclean.iter().copied()
    }

    /// Returns the queues whose leader has moved since the last call, including deleted ones.
    pub(crate) fn take_moved_queues(&mut self) -> Vec<QueueId> {
        Vec::from_iter(std::mem::take(&mut self.log.moved))
    }

    /// Returns whether a machine's process has applied the whole Raft log.
    pub(crate) fn is_caught_up(&self, of: usize) -> bool {
        self.machines[of].process.as_ref().is_some_and(|it| it.n_applied == self.n_entries())
    }

    /// Returns whether the connection from `of` to `to` takes more frames.
    pub(super) fn has_room(&self, of: usize, to: usize) -> bool {
        self.detail.is_none() || self.network.busy_until(of, to) <= self.now + SEND_BUFFER_MS
    }

    /// Returns the time that a frame of this size occupies its peer connection, in milliseconds.
    pub(super) fn transmission_ms(&self, of: usize, to: usize, bytes: usize) -> u64 {
        match self.network.impairment(of, to) {
            Some(Impairment::Bandwidth(rate)) => bytes as u64 / rate,
            _ => self.detail.map_or(0, |detail| bytes as u64 / detail.path_rate),
        }
    }

    /// Returns whether a burst of frames ends its connection, as it did in release 0.1.0.
    pub(super) fn overflows(bytes: usize) -> bool {
        Regression::FullLinkResets.is_planted() && bytes > 32 * Limits::get().link_bytes
    }

    /// Returns whether a machine has a lease, or is live and has one on its way. That one covers
    /// only the entries before its grant.
    fn may_serve(&self, machine: &Machine) -> bool {
        let Some(process) = &machine.process else { return false };
        self.time() < process.node.state().lease_until()
            || self.now < process.granted_until.get() && self.metadata().is_live(machine.id)
    }

    /// Passes on the results of topology changes that every node that may serve has applied, and
    /// arranges another look at results and connections that have to wait.
    pub(super) fn resume_waiting(&mut self, of: usize) {
        let Some(process) = self.machines[of].process.as_ref() else { return };
        let n_applied = || {
            let serving = self.machines.iter().filter(|machine| self.may_serve(machine));
            let processes = serving.filter_map(|machine| machine.process.as_ref());
            processes.map(|it| it.n_applied).min().unwrap_or(usize::MAX)
        };
        let has_results = process.consensus.release_results(n_applied);
        let full = (0..self.len()).filter(|to| !self.has_room(of, *to));
        let room_at = full.map(|to| self.network.busy_until(of, to) - SEND_BUFFER_MS);
        let Some(at) = room_at.chain(has_results.then_some(self.now + 10)).min() else { return };
        let resumes_at = &mut self.machines[of].resumes_at;
        if *resumes_at <= self.now || at < *resumes_at {
            *resumes_at = at;
            self.at(at - self.now, Event::Resume { of });
        }
    }
}
