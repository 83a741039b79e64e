//! Shortens the failover after the Raft leader has stopped: starts the election early if its host
//! refuses connections, and tells the next controller for how long it has been silent.
//!
//! A new controller may fence a node at once. So no election may succeed within [`GONE_AFTER_MS`]
//! of a lease renewal, except that of a node which knows that the leadership is being transferred.
//! A majority has supported the renewal, and one of its members is needed for the election.

use std::time::Duration;

use leveret_model::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ELECTION_TIMEOUT_MS;
use crate::ids::NodeId;
use crate::liveness::{Controller, GONE_AFTER_MS};
use crate::metadata::Metadata;

/// The interval of the heartbeat loop while the host of a live node refuses connections, in
/// milliseconds. Voters campaign one such interval apart.
pub(super) const URGENT_INTERVAL_MS: u64 = 100;

/// How long after a request to campaign an election counts as a transfer, in milliseconds.
const TRANSFER_MS: u64 = 10_000;

/// What this node knows of the last Raft leader.
#[derive(Default)]
pub(super) struct Succession {
    heard: Mutex<Heard>,
    /// When this node last supported lease renewals, as the leader or as a follower.
    supported_at: Mutex<Option<Instant>>,
    /// The node that this leader is asking to campaign.
    successor: Mutex<Option<NodeId>>,
}

#[derive(Clone, Copy, Default)]
struct Heard {
    /// The last leader whose request this node has accepted, and when.
    leader: Option<(NodeId, Timestamp)>,
    asked_to_campaign_at: Option<Timestamp>,
}

impl Succession {
    /// Creates the state of a new process. Its predecessor may have supported a renewal just now.
    pub(super) fn at_start() -> Self {
        let succession = Self::default();
        succession.note_support();
        succession
    }

    pub(super) fn note_append(&self, leader: NodeId, now: Timestamp) {
        self.heard.lock().leader = Some((leader, now));
        self.note_support();
    }

    /// Records that a lease may be renewed on the strength of this node's present Raft vote.
    #[expect(clippy::disallowed_methods, reason = "leases expire by the local monotonic clock")]
    pub(super) fn note_support(&self) {
        *self.supported_at.lock() = Some(Instant::now());
    }

    pub(super) fn set_successor(&self, successor: Option<NodeId>) {
        *self.successor.lock() = successor;
    }

    /// Returns whether to withhold a vote that Raft has granted. openraft makes a follower wait
    /// long enough, but neither a leader nor a candidate.
    pub(super) fn withholds_vote(&self, candidate: NodeId) -> bool {
        let is_recent = |at: Instant| at.elapsed() < Duration::from_millis(GONE_AFTER_MS);
        self.supported_at.lock().is_some_and(is_recent) && *self.successor.lock() != Some(candidate)
    }

    /// Returns when this node last accepted a leader's request.
    pub(super) fn leader_heard_at(&self) -> Option<Timestamp> {
        self.heard.lock().leader.map(|(_, at)| at)
    }

    pub(super) fn note_transfer(&self, now: Timestamp) {
        self.heard.lock().asked_to_campaign_at = Some(now);
    }

    /// Returns whether to campaign against a leader whose host refuses connections. `rank` is the
    /// number of other followers with a lower id: the higher id wins within a term, so it can go
    /// second if the lower one lacks entries.
    pub(super) fn is_overdue(&self, leader: NodeId, rank: usize, now: Timestamp) -> bool {
        // Voters refuse their vote until the longest election timeout has passed.
        let wait_ms = ELECTION_TIMEOUT_MS.1 + rank as u64 * URGENT_INTERVAL_MS;
        self.heard.lock().leader.is_some_and(|(last, at)| last == leader && now.since(at) > wait_ms)
    }

    /// Returns the controller for a leadership that begins now. `is_slow` tells whether this node's
    /// renewals were slow until the previous leader fell silent.
    pub(super) fn controller(
        &self,
        metadata: &Metadata,
        is_slow: impl Fn(Timestamp) -> bool,
        now: Timestamp,
    ) -> Controller {
        let heard = std::mem::take(&mut *self.heard.lock());
        let mut controller = Controller::new();
        // Any node may have a long lease. The previous leader has one only if its majority was
        // slow, which has slowed this node's renewals too.
        let granted_at = heard.leader.map_or(now, |(_, at)| at);
        for (node, _) in metadata.nodes() {
            if heard.leader.is_none_or(|(leader, at)| leader != node || is_slow(at)) {
                controller.note_long_lease(node, granted_at);
            }
        }
        if heard.asked_to_campaign_at.is_some_and(|at| now.since(at) < TRANSFER_MS) {
            // The previous leader has granted leases until a moment ago.
            for (node, info) in metadata.nodes() {
                controller.expect(node, info.incarnation, now, now);
            }
        } else if let Some((leader, at)) = heard.leader
            && let Some(info) = metadata.node(leader)
        {
            controller.expect(leader, info.incarnation, at, now);
        }
        controller
    }
}
