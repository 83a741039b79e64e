//! A simulated disk. Fsynced writes survive a crash, and any suffix of the others may be lost.

use super::content::Content;
use crate::ids::{Position, ProducerId, ReplicaId};
use crate::replication::{Entry, RecoveredReplica, WriteKind, WriteTicket};
use leveret_model::OpIndex;
use std::collections::VecDeque;

/// The stored state of one replica.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// The number of the last group commit.
    pub(super) gcn: u64,
    rid: ReplicaId,
    lineage: u32,
    lacks_upto: OpIndex,
    base: Position,
    sessions: Vec<(ProducerId, u64)>,
    content: Content,
    entries: Vec<Entry>,
    tail: VecDeque<DiskWrite>,
    /// How many writes of the tail the running fsync covers.
    syncing: usize,
}

/// A write, with the replica identity that is stored alongside.
#[derive(Clone, Debug)]
pub(super) struct DiskWrite {
    pub(super) ticket: Option<WriteTicket>,
    pub(super) rid: ReplicaId,
    pub(super) lineage: u32,
    pub(super) lacks_upto: OpIndex,
    pub(super) what: DiskOp,
}

#[derive(Clone, Debug)]
pub(super) enum DiskOp {
    Log(WriteKind),
    /// A checkpoint of everything up to `base`.
    Checkpoint {
        base: Position,
        content: Content,
        sessions: Vec<(ProducerId, u64)>,
    },
    /// A checkpoint that also discards the whole log.
    Replace {
        base: Position,
        content: Content,
        sessions: Vec<(ProducerId, u64)>,
    },
}

impl Disk {
    pub(super) fn write(&mut self, write: DiskWrite) {
        self.tail.push_back(write);
    }

    /// Starts an fsync, unless one is running or nothing is unsynced. Returns whether it did.
    pub(super) fn begin_sync(&mut self) -> bool {
        if self.syncing > 0 || self.tail.is_empty() {
            return false;
        }
        self.syncing = self.tail.len();
        true
    }

    /// Completes the fsync, and returns the last ticket that it covers.
    pub(super) fn end_sync(&mut self) -> Option<WriteTicket> {
        let n = std::mem::take(&mut self.syncing);
        let tickets = (0..n).filter_map(|_| self.apply_first());
        let last = tickets.last();
        self.gcn += 1;
        last
    }

    /// Simulates a crash in which the first `surviving` unsynced writes survive.
    pub(super) fn crash(&mut self, surviving: usize) {
        let surviving = surviving.min(self.tail.len());
        for _ in 0..surviving {
            self.apply_first();
        }
        self.gcn += u64::from(surviving > 0);
        self.tail.clear();
        self.syncing = 0;
    }

    /// Deletes the replica.
    pub(super) fn delete_replica(&mut self) {
        *self = Self { gcn: self.gcn, ..Self::default() };
    }

    pub(super) fn n_unsynced(&self) -> usize {
        self.tail.len()
    }

    fn apply_first(&mut self) -> Option<WriteTicket> {
        let write = self.tail.pop_front()?;
        (self.rid, self.lineage, self.lacks_upto) = (write.rid, write.lineage, write.lacks_upto);
        match write.what {
            DiskOp::Log(WriteKind::Append { first, entries }) => {
                let next = self.base.index.0 + self.entries.len() as u64 + 1;
                assert_eq!(first.0, next, "a gap on disk");
                self.entries.extend(entries);
            }
            DiskOp::Log(WriteKind::Truncate { first }) => {
                self.entries.truncate(usize::try_from(first.0 - 1 - self.base.index.0).unwrap());
            }
            DiskOp::Log(WriteKind::Replace { .. }) => {
                unreachable!("a replace is written as DiskOp::Replace")
            }
            DiskOp::Checkpoint { base, content, sessions } => {
                let n = usize::try_from(base.index.0 - self.base.index.0).unwrap();
                self.entries.drain(..n);
                (self.base, self.content, self.sessions) = (base, content, sessions);
            }
            DiskOp::Replace { base, content, sessions } => {
                self.entries.clear();
                (self.base, self.content, self.sessions) = (base, content, sessions);
            }
        }
        write.ticket
    }

    /// Returns the state that a new process recovers.
    pub(super) fn recovered(&self) -> (RecoveredReplica, Content) {
        let recovered = RecoveredReplica {
            rid: self.rid,
            lineage: self.lineage,
            base: self.base,
            sessions: self.sessions.clone(),
            lacks_upto: self.lacks_upto,
            entries: self.entries.clone(),
        };
        (recovered, self.content.clone())
    }

    /// Returns whether the checkpoint and the log together hold the expected entries up to `upto`.
    pub(super) fn holds(&self, upto: OpIndex, entry_at: impl Fn(OpIndex) -> Option<Entry>) -> bool {
        (self.base.index.0 + 1..=upto.0).map(OpIndex).all(|index| {
            let at = usize::try_from(index.0 - self.base.index.0 - 1).unwrap();
            self.entries.get(at).cloned() == entry_at(index)
        })
    }
}
