//! Bugs that tests plant, one for each rule: a checker that does not find them proves nothing. Outside of tests there
//! are none, and what asks for them is compiled away.

/// A rule that is not kept. M1 and so on are the names of the mutations in the protocol's model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bug {
    /// M1: a mirror that is about to be removed no longer counts.
    ShrinksBeforeAgreed,
    /// M2: a mirror that is about to be added does not count yet.
    IgnoresAdditions,
    /// M3: what was received counts as durable.
    AcksBeforeSynced,
    /// M4: a mirror is added whatever has become of it since.
    AddsWithoutCheck,
    /// M5: a mirror may join without the start of the epoch.
    JoinsWithoutEpochStart,
    /// M6: a mirror may join whatever it has.
    JoinsUnconditionally,
    /// M7: what a deposed leader sends is accepted.
    AcceptsLowerEpochs,
    /// M8: a node that was started again leads in the same epoch.
    LeadsAfterRestart,
    /// M9: a node with another disk stays in sync.
    TrustsNewDisk,
    /// M10: any copy may be elected.
    ElectsAnybody,
    /// M11: entries are taken without looking at what is before them.
    SkipsLogMatching,
    /// M14: a node takes part before it has registered.
    ActsUnregistered,
    /// A publish that is sent again is appended again.
    AppendsResentPublishes,
    /// Publishes are taken although some before them are missing.
    AcceptsGaps,
    /// A mirror that has only what is new joins while there is something old.
    JoinsIncomplete,
    /// Publishes are confirmed when they are written here.
    ConfirmsAlone,
    /// A mirror that was copied to forgets which publishes it knows.
    LosesSessions,
    /// A leader delivers without a lease.
    DeliversWithoutLease,
    /// A checkpoint is written before what it says is committed.
    CheckpointsEarly,
}

#[cfg(any(test, feature = "planted-bugs"))]
thread_local! {
    /// A simulation runs in one thread.
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    /// Plants a bug in this thread, in the place of the one before.
    #[cfg(any(test, feature = "planted-bugs"))]
    pub fn plant(bug: Option<Self>) {
        PLANTED.set(bug);
    }

    /// The one that was planted.
    #[inline]
    #[must_use]
    pub fn planted() -> Option<Self> {
        #[cfg(any(test, feature = "planted-bugs"))]
        return PLANTED.get();
        #[cfg(not(any(test, feature = "planted-bugs")))]
        None
    }

    /// Whether it is this one.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        Self::planted() == Some(self)
    }
}
