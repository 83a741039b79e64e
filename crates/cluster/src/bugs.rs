//! Fault injection for mutation testing. Each [`Bug`] breaks one replication rule, and the model
//! checker or a simulator must detect it. Without the `planted-bugs` feature the checks compile to
//! nothing.

/// A deliberately broken rule. M1 to M14 are the numbers of the mutations in the protocol's model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bug {
    /// M1: the leader stops waiting for a follower before its removal from the ISR is committed.
    ShrinksBeforeAgreed,
    /// M2: the leader does not wait for a follower whose addition to the ISR is pending.
    IgnoresAdditions,
    /// M3: received entries are acknowledged as durable before the fsync.
    AcksBeforeSynced,
    /// M4: a follower joins the ISR even if it has restarted or been fenced since it caught up.
    AddsWithoutCheck,
    /// M5: a follower joins the ISR without the first entry of the current epoch.
    JoinsWithoutEpochStart,
    /// M6: a follower joins the ISR whatever its log contains.
    JoinsUnconditionally,
    /// M7: a follower accepts messages from a deposed leader.
    AcceptsLowerEpochs,
    /// M8: a restarted node keeps leading in the same epoch.
    LeadsAfterRestart,
    /// M9: a node with a replaced disk stays in the ISR.
    TrustsNewDisk,
    /// M10: a replica outside the ISR can be elected.
    ElectsAnybody,
    /// M11: a follower appends entries without the log matching check.
    SkipsLogMatching,
    /// M14: a process takes part in replication before it has registered.
    ActsUnregistered,
    /// A resent publish is appended a second time.
    AppendsResentPublishes,
    /// Publishes are accepted after a gap in the producer's sequence.
    AcceptsGaps,
    /// A follower with manual sync joins the ISR while older messages remain.
    JoinsIncomplete,
    /// Publishes are confirmed once they are on the leader's disk alone.
    ConfirmsAlone,
    /// A follower discards the producer state that comes with a snapshot.
    LosesSessions,
    /// A leader delivers without a lease.
    DeliversWithoutLease,
    /// A checkpoint is written before its contents are committed.
    CheckpointsEarly,
}

#[cfg(any(test, feature = "planted-bugs"))]
thread_local! {
    /// Thread-local, because each simulation runs on one thread.
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    /// Plants a bug on this thread, replacing any earlier one.
    #[cfg(any(test, feature = "planted-bugs"))]
    pub fn plant(bug: Option<Self>) {
        PLANTED.set(bug);
    }

    /// Returns the bug that is planted on this thread.
    #[inline]
    #[must_use]
    pub fn planted() -> Option<Self> {
        #[cfg(any(test, feature = "planted-bugs"))]
        return PLANTED.get();
        #[cfg(not(any(test, feature = "planted-bugs")))]
        None
    }

    /// Returns whether this bug is planted on this thread.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        Self::planted() == Some(self)
    }
}
