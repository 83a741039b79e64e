//! The storage threads of a simulated process: the writer and the chunk readers.
//!
//! By default a group is written as soon as it is sealed, and a chunk is read at once. In a
//! [detailed](super::Detail) world, sealing, writing, syncing and loading are separate events, and
//! further groups are written during an fsync, as with the server's two writers.

use std::hash::Hasher;
use std::sync::{Arc, LazyLock};
use std::task::{Wake, Waker};

use leveret_store::MessageStore;
use rand::RngExt;

use super::{Event, World};
use crate::commit::SealedGroup;
use crate::state::ChunkLoad;

/// The number of chunks that are read at a time, as with the server's reader threads.
const READERS: usize = 2;

/// The groups on their way to the disk.
#[derive(Default)]
pub(super) struct Writer {
    sealed: Option<SealedGroup>,
    /// The groups that wait for the next fsync, each with whether it wrote any data.
    written: Vec<(SealedGroup, bool)>,
    syncing: Vec<SealedGroup>,
    most_in_flight: usize,
    largest_copied_record: usize,
}

/// A completed step of a storage thread.
pub(super) enum DiskStep {
    Write,
    Sync,
    Load(Box<ChunkLoad>),
}

impl World {
    /// Sets the commit log window of current and future nodes. A small window forces frequent
    /// checkpoints and snapshots.
    pub(crate) fn set_window(&mut self, bytes: u64) {
        self.window = Some(bytes);
        (0..self.len()).filter_map(|of| self.node(of)).for_each(|node| node.set_window(bytes));
    }

    /// Returns whether a machine's process has no group between sealing and syncing.
    pub(crate) fn is_disk_idle(&self, of: usize) -> bool {
        let writer = self.machines[of].process.as_ref().map(|process| &process.writer);
        writer.is_none_or(|it| it.sealed.is_none() && it.syncing.is_empty())
    }

    /// Returns whether a crash that retains `kept` unsynced groups loses no op.
    pub(crate) fn survives_crash(&self, of: usize, kept: usize) -> bool {
        let machine = &self.machines[of];
        machine.process.as_ref().is_some_and(|process| {
            process.writer.sealed.is_none()
                && machine.store.unsynced() <= kept
                && !process.node.state().journal().has_open_ops()
        })
    }

    /// Returns the most groups that a machine's process has had written and not yet synced.
    pub(crate) fn most_groups_in_flight(&self, of: usize) -> usize {
        self.machines[of].process.as_ref().map_or(0, |process| process.writer.most_in_flight)
    }

    /// Returns the size of the largest record that a machine's process has not written on its own.
    pub(crate) fn largest_copied_record(&self, of: usize) -> usize {
        self.machines[of].process.as_ref().map_or(0, |it| it.writer.largest_copied_record)
    }

    /// Seals the groups that are due and starts the requested reads.
    pub(super) fn run_storage(&mut self, of: usize) {
        while self.seal(of) {
            if self.detail.is_some() {
                let takes = self.random.random_range(0..3);
                self.disk_step_in(takes, of, DiskStep::Write);
            } else {
                self.write(of);
            }
        }
        while let Some(process) = &mut self.machines[of].process
            && process.n_reading < READERS
            && let Some(load) = process.node.next_load(&READER)
        {
            process.n_reading += 1;
            if self.detail.is_some() {
                let takes = self.random.random_range(0..9) + self.disk_delay(of);
                self.disk_step_in(takes, of, DiskStep::Load(Box::new(load)));
            } else {
                self.load(of, &load);
            }
        }
    }

    /// Like [`Self::run_storage`], and completes each fsync at once.
    pub(super) fn finish_storage(&mut self, of: usize) {
        self.run_storage(of);
        while !self.is_disk_idle(of) {
            self.sync(of);
            self.run_storage(of);
        }
    }

    pub(super) fn finish_disk_step(&mut self, of: usize, step: DiskStep) {
        match step {
            DiskStep::Write => self.write(of),
            DiskStep::Sync => self.sync(of),
            DiskStep::Load(load) => self.load(of, &load),
        }
    }

    fn disk_step_in(&mut self, ms: u64, of: usize, step: DiskStep) {
        self.at(ms, Event::Disk { of, generation: self.machines[of].generation, step });
    }

    fn disk_delay(&self, of: usize) -> u64 {
        let machine = &self.machines[of];
        machine.slow_until.saturating_sub(self.now).max(machine.fsync_ms)
    }

    /// Seals a group if the writer is free and one is due.
    fn seal(&mut self, of: usize) -> bool {
        let now = self.time_of(of);
        let machine = &mut self.machines[of];
        let (store, Some(process)) = (&machine.store, &mut machine.process) else { return false };
        let writer = &mut process.writer;
        if writer.sealed.is_some() || self.detail.is_none() && !writer.syncing.is_empty() {
            return false;
        }
        process.node.serve_replicas(store, now).unwrap();
        writer.sealed = process.node.seal(Waker::noop(), &mut || store.allocate_slot()).unwrap();
        writer.sealed.is_some()
    }

    fn write(&mut self, of: usize) {
        let machine = &mut self.machines[of];
        let (store, process) = (&machine.store, machine.process.as_mut().unwrap());
        let mut sealed = process.writer.sealed.take().unwrap();
        let old = sealed.quarantined_replicas(store).unwrap().into_iter().flatten();
        self.set_aside.extend(old.map(|message| message.unwrap().body));
        if self.traces {
            self.digest.write(&sealed.batch.record);
        }
        if let Some(slots) = sealed.split_new_slots() {
            store.write(slots).unwrap();
        }
        let rest = sealed.split_after_record();
        for mut part in [sealed].into_iter().chain(rest) {
            let has_data = !part.batch.is_empty();
            if !part.batch.is_record_only() {
                let largest = &mut process.writer.largest_copied_record;
                *largest = part.batch.record.len().max(*largest);
            }
            if has_data {
                let gcn = store.write(std::mem::take(&mut part.batch)).unwrap();
                process.node.written(&mut part, gcn);
            }
            process.writer.written.push((part, has_data));
        }
        let Writer { written, syncing, most_in_flight, .. } = &mut process.writer;
        *most_in_flight = (written.len() + syncing.len()).max(*most_in_flight);
        if syncing.is_empty() {
            self.begin_sync(of);
        }
    }

    /// Starts an fsync of the written groups. Groups without data complete at once.
    fn begin_sync(&mut self, of: usize) {
        let now = self.time_of(of);
        let process = self.machines[of].process.as_mut().unwrap();
        let groups = std::mem::take(&mut process.writer.written);
        if !groups.iter().any(|(_, has_data)| *has_data) {
            return groups.into_iter().for_each(|(group, _)| process.node.synced(group, now));
        }
        process.writer.syncing.extend(groups.into_iter().map(|(group, _)| group));
        process.node.set_syncing(true);
        let takes = self.random.random_range(1..9) + self.disk_delay(of);
        self.disk_step_in(takes, of, DiskStep::Sync);
    }

    fn sync(&mut self, of: usize) {
        let now = self.time_of(of);
        let machine = &mut self.machines[of];
        let process = machine.process.as_mut().unwrap();
        machine.store.sync().unwrap();
        process.writer.syncing.drain(..).for_each(|group| process.node.synced(group, now));
        process.node.set_syncing(false);
        self.begin_sync(of);
    }

    fn load(&mut self, of: usize, load: &ChunkLoad) {
        self.machines[of].process.as_mut().unwrap().n_reading -= 1;
        let (now, node) = (self.time_of(of), self.node(of).unwrap());
        node.chunk_loader().finish_load(load, self.machines[of].store.read_chunk(&load.key), now);
        // On intact disks, a repair would hide a bug.
        let (n_damaged, _) = node.replicas().repair().n_damaged_and_attempts();
        assert!(self.has_damage || n_damaged == 0, "D1: machine {of} has lost a chunk");
    }
}

/// The waker of the chunk readers. Clones of `Waker::noop` may compare as different, and the load
/// queue would then collect one per poll.
static READER: LazyLock<Waker> = LazyLock::new(|| Arc::new(Idle).into());

struct Idle;

#[expect(clippy::manual_noop_waker, reason = "see `READER`")]
impl Wake for Idle {
    fn wake(self: Arc<Self>) {}
}
