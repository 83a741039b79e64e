//! Counters of rare branches. A long run of the node simulator fails if it never reaches one, so a
//! change that makes a branch unreachable is noticed. Without the `planted-bugs` feature counting
//! compiles to nothing.

/// Defines [`Rare`] together with the list of its variants.
macro_rules! rare_branches {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A branch that only an unusual sequence of events reaches.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Rare {
            $($(#[$doc])* $name,)*
        }

        impl Rare {
            /// All branches.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

rare_branches! {
    // Replication.
    /// A leader stops sending because a follower's window is full.
    FollowerWindowFull,
    /// A follower is not added to the ISR, because it has changed since it caught up.
    IsrChangeDeclined,
    /// A follower has all committed entries, but joins the ISR only once it has the visible ones.
    AdditionHeld,
    /// An out-of-sync replica is promoted.
    UncleanPromotion,

    // Connections and proxies.
    /// A publisher or consumer waits for room on a connection.
    SenderWaitsForLink,
    /// Replication frames wait for room on a connection.
    ReplicationParked,
    /// A leader rejects publishes whose predecessors were lost in transit.
    PublishGap,
    /// A leader confirms a resent publish that it already has.
    ResendRecognised,
    /// A restarted node restores a producer's position for an unreplicated queue.
    PositionRestored,
    /// A leader recognises a resent purge.
    PurgeRecognised,
    /// A leader ends a producer whose end it has missed.
    ProducerSwept,

    // Topology.
    /// A running node installs a Raft snapshot.
    RaftSnapshotInstalled,
    /// A decided deletion is dropped, because the queue has a new leader.
    DeletionSuperseded,
    /// A transient entry cannot be installed until this node has applied more of the Raft log.
    EntryAheadOfLog,
    /// A fenced node disconnects the readers of its non-durable queues.
    SubscribersDisconnected,
    /// A dead letter waits because its node has no lease.
    LetterPostponed,

    // Storage.
    /// A group commit is full, and the next one starts.
    GroupFull,
    /// A replication log that pins the commit log window is written again.
    LogRelocated,

    // Transient topology.
    /// The transient topology does not fit into one page.
    #[doc(hidden)]
    SetSentInPages,

    // Failover.
    /// A leader releases the messages that the clients of a lost node have claimed.
    #[doc(hidden)]
    ClaimsOfLostNodeReleased,
    /// A queue's leader steps down, because it was elected again before its log had an entry.
    #[doc(hidden)]
    ElectedBeforeFirstEntry,
    /// A leader is deposed while clients of other nodes hold its deliveries.
    #[doc(hidden)]
    DeposedWithRemoteDeliveries,
    /// A leader withholds a response, because the node that asked has restarted.
    #[doc(hidden)]
    ResponseToPreviousProcess,
}

#[cfg(any(test, feature = "planted-bugs"))]
thread_local! {
    /// Thread-local, because each simulation runs on one thread.
    static COUNTS: [std::cell::Cell<u64>; Rare::ALL.len()] =
        const { [const { std::cell::Cell::new(0) }; Rare::ALL.len()] };
}

impl Rare {
    /// Counts one pass through this branch.
    #[inline]
    pub fn reached(self) {
        #[cfg(any(test, feature = "planted-bugs"))]
        COUNTS.with(|counts| counts[self as usize].set(counts[self as usize].get() + 1));
    }

    /// Returns how often this thread has reached the branch.
    #[cfg(any(test, feature = "planted-bugs"))]
    #[must_use]
    pub fn count(self) -> u64 {
        COUNTS.with(|counts| counts[self as usize].get())
    }
}
