//! Shortens the failover after the Raft leader has stopped: tells the next controller for how long
//! it has been silent.
//!
//! A new controller may fence a node at once. So no election may succeed within [`GONE_AFTER_MS`]
//! of a lease renewal, except that of a node which knows that the leadership is being transferred.
//! A majority has supported the renewal, and one of its members is needed for the election.
//!
//! It must also wait for long leases. The leader takes one only while all other live nodes ask for
//! theirs, so a successor that has not asked knows that the leader has none.

use std::collections::BTreeMap;
use std::time::Duration;

use leveret_model::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::ids::NodeId;
use crate::liveness::{Controller, GONE_AFTER_MS, HEARTBEAT_MS, LEASE_OVER_MS};
use crate::metadata::Metadata;

/// The interval of the heartbeat loop while the host of a live node refuses connections, in
/// milliseconds. Voters campaign one such interval apart.
pub(super) const URGENT_INTERVAL_MS: u64 = 100;

/// How long after a request to campaign an election counts as a transfer, in milliseconds.
const TRANSFER_MS: u64 = 10_000;

/// How long the leader takes a node's request for a long lease as current, in milliseconds.
const REQUEST_CURRENT_MS: u64 = 3 * HEARTBEAT_MS;

/// How long after such a request the leader may still have a long lease, in milliseconds. It allows
/// 1.25 s for the request to arrive.
const REQUEST_MATTERS_MS: u64 = REQUEST_CURRENT_MS + LEASE_OVER_MS + 1_250;

/// What this node knows of the last Raft leader.
#[derive(Default)]
pub(super) struct Succession {
    heard: Mutex<Heard>,
    /// When this node last supported lease renewals, as the leader or as a follower.
    supported_at: Mutex<Option<Instant>>,
    /// The node that this leader is asking to campaign.
    successor: Mutex<Option<NodeId>>,
    /// When this node, and each node whose leader it was, last asked for a long lease.
    long_requests: Mutex<BTreeMap<NodeId, Timestamp>>,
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

    pub(super) fn note_transfer(&self, now: Timestamp) {
        self.heard.lock().asked_to_campaign_at = Some(now);
    }

    pub(super) fn note_long_request(&self, node: NodeId, now: Timestamp) {
        self.long_requests.lock().insert(node, now);
    }

    fn has_asked_within(&self, node: NodeId, period_ms: u64, now: Timestamp) -> bool {
        self.long_requests.lock().get(&node).is_some_and(|at| now.since(*at) < period_ms)
    }

    /// Returns whether this leader has live followers, and all of them ask for long leases.
    pub(super) fn have_all_followers_asked(
        &self,
        metadata: &Metadata,
        me: NodeId,
        now: Timestamp,
    ) -> bool {
        let followers = || metadata.nodes().filter(|(node, info)| *node != me && info.is_live());
        followers().next().is_some()
            && followers().all(|(node, _)| self.has_asked_within(node, REQUEST_CURRENT_MS, now))
    }

    /// Returns the controller for a leadership that begins now.
    pub(super) fn controller(&self, metadata: &Metadata, me: NodeId, now: Timestamp) -> Controller {
        let heard = std::mem::take(&mut *self.heard.lock());
        let mut controller = Controller::new();
        let may_be_long = |node: NodeId| {
            heard.leader.is_none_or(|(leader, _)| leader != node)
                || !metadata.is_live(me)
                || self.has_asked_within(me, REQUEST_MATTERS_MS, now)
                || self.has_asked_within(node, LEASE_OVER_MS, now)
        };
        for (node, _) in metadata.nodes().filter(|(node, _)| may_be_long(*node)) {
            controller.note_long_lease(node, now);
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
