//! The invariants of the write path, which release builds assert too. Each follows from the code
//! alone, whatever the store has read from disk, so a failure is a bug and never damaged data.

use super::{NewestCommit, Writer, Written};
use crate::Gcn;

/// The place of a group commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Log,
    Database,
}

impl NewestCommit {
    /// Asserts that the group commit after `last` may be written to `place`. With unsynced writes
    /// in both places, a crash could keep a group commit and lose an earlier one.
    pub(super) fn assert_may_write(&self, last: Gcn, durable: Gcn, place: Place) {
        assert_eq!(self.gcn, last, "a sync would miss the newest group commit");
        assert!(durable <= last, "group commit {durable} counts as durable before it is written");
        let newest_is_in = match self.target {
            Written::ToLog(_) => Place::Log,
            Written::ToDatabase => Place::Database,
        };
        assert!(
            newest_is_in == place || durable == last,
            "group commit {last} is unsynced, and its successor goes to the {place:?} instead"
        );
    }
}

impl Writer {
    /// Records that the next group commit has been written.
    pub(super) fn advance_to(&mut self, gcn: Gcn) {
        assert_eq!(gcn, self.last.next(), "group commits are numbered without gaps");
        assert!(self.retired < gcn, "group commit {gcn} is retired before it is written");
        self.last = gcn;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN_DATABASE: NewestCommit = NewestCommit { gcn: Gcn(5), target: Written::ToDatabase };

    #[test]
    fn place_changes_after_a_sync() {
        IN_DATABASE.assert_may_write(Gcn(5), Gcn(3), Place::Database);
        IN_DATABASE.assert_may_write(Gcn(5), Gcn(5), Place::Log);
    }

    #[test]
    #[should_panic(expected = "group commit 5 is unsynced")]
    fn change_of_place_without_a_sync_panics() {
        IN_DATABASE.assert_may_write(Gcn(5), Gcn(4), Place::Log);
    }
}
