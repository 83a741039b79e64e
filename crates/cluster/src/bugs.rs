//! Fault injection for mutation testing. Each [`Bug`] breaks one replication rule, and the model
//! checker or a simulator must detect it. Each [`Regression`] restores a fault of release 0.1.0,
//! and the node simulator must detect it. Without the `planted-bugs` feature the checks compile to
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

/// A fault of release 0.1.0 in the code around the replication rules. It is separate from [`Bug`],
/// which was released as an exhaustive enum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Regression {
    /// Installing a Raft snapshot drops the bindings of a redeclared queue or exchange.
    SnapshotDropsBindings,
    /// A consumer that follows a moved leader is cancelled at the old one, which auto-deletes.
    MoveCancelsConsumers,
    /// A dead letter whose target has no room counts as refused.
    FullTargetDropsLetters,
    /// Senders do not wait for a full connection, so it overflows and is reset.
    FullLinkResets,
    /// A queue that cannot commit keeps all later commit records on disk.
    StalledQueuePinsWindow,
    /// An unreplicated queue does not store its producers' positions.
    ForgetsPositions,
    /// A superseded deadline stays in the timer table.
    TimersMultiply,
    /// A quorum queue has no leader although a majority of its members is back.
    MajorityCannotElect,
    /// A replica stays electable although the ISR commits without it. This breaks rule R15, which
    /// 0.1.0 did not have.
    KeepsElectable,
    /// A leader checkpoints entries that an electable replica lacks. This also breaks rule R15.
    FinalizesPastElectable,
    /// A transient binding that arrives before its redeclared durable queue is lost.
    EarlyBindingIsLost,
    /// A fenced node's subscribers stay connected although they have missed messages.
    SubscriberMissesGap,
    /// A connection reset fails the deliveries that remote consumers hold.
    ResetFailsDeliveries,
    /// A new leader makes the first consumer that returns the single active one.
    MoveSwitchesActiveConsumer,
    /// A deduplication exchange remembers the key of a refused publish.
    RemembersRefusedKey,
    /// A follower with manual sync joins the ISR without the deduplication window.
    JoinsWithoutWindow,
    /// A purge that is resent after a connection reset runs again.
    PurgeRepeats,
    /// A quorum queue or stream does not regain the replica of a forgotten node.
    #[doc(hidden)]
    ReplicasStayLost,
    /// A publish is refused as soon as its queue is unavailable.
    #[doc(hidden)]
    ShortOutageRefuses,
    /// A delayed message is routed twice.
    #[doc(hidden)]
    DelayedMessageRepeats,
    /// Acks are dropped while the connection to the queue's leader is down.
    #[doc(hidden)]
    ResetDropsAcks,
    /// A node keeps its machine's wall clock instead of the cluster time.
    #[doc(hidden)]
    KeepsWallClock,
    /// A replica from an older copy of its disk leads without comparing logs.
    #[doc(hidden)]
    TrustsRestoredLog,
    /// A new leader delivers messages again that clients hold from `basic.get`.
    #[doc(hidden)]
    ForgetsHeldMessages,
    /// Of two starting nodes, the one with the later clock sets the cluster time.
    #[doc(hidden)]
    LaterClockWins,
    /// A target cannot recognise a move that is repeated after a failover.
    #[doc(hidden)]
    MovesHaveNoIds,
}

#[cfg(any(test, feature = "planted-bugs"))]
thread_local! {
    /// Thread-local, because each simulation runs on one thread.
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
    static RESTORED: std::cell::Cell<Option<Regression>> = const { std::cell::Cell::new(None) };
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

impl Regression {
    /// Plants a fault on this thread, replacing any earlier one.
    #[cfg(any(test, feature = "planted-bugs"))]
    pub fn plant(fault: Option<Self>) {
        RESTORED.set(fault);
    }

    /// Returns whether this fault is planted on this thread.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        #[cfg(any(test, feature = "planted-bugs"))]
        return RESTORED.get() == Some(self);
        #[cfg(not(any(test, feature = "planted-bugs")))]
        false
    }
}
