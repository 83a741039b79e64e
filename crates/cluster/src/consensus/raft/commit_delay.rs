//! Moves the Raft leadership away from a node that is distant or has a slow disk.
//!
//! Every lease waits for the leader, so such a leader slows down all nodes. It compares its
//! *commit delay* with that of the other voters: the round trip to a majority, plus a write to the
//! Raft log.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::election::{self, VOTE_TIMEOUT};
use super::handler::RequestHandler;
use super::health;
use super::local::SLOW_MS;
use super::messages::{LONG_LEASE_VERSION, RaftRequest, RaftResponse};
use super::quorum::{VoterSets, has_majority};
use crate::ids::NodeId;
use crate::metadata::{Metadata, NodeState};

/// How many times shorter the commit delay of a successor must be.
const ADVANTAGE: u64 = 4;

/// How long the comparisons must keep finding a successor, in milliseconds. A transfer pauses
/// deliveries, so a burst of load must not cause one. But a leader that is too distant to grant
/// leases has to go before its followers close their clients.
const SLOW_FOR_MS: u64 = 2_500;

/// The pause between two comparisons.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);

/// The longest round trip that is measured.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);

/// Resigns whenever this node is a slow leader. Runs until it is dropped.
pub(super) async fn watch(handler: RequestHandler) {
    let mut slow_since = None;
    loop {
        sleep(COMPARISON_INTERVAL).await;
        let started = (handler.clock)();
        let Some(successor) = find_successor(&handler).await else {
            slow_since = None;
            continue;
        };
        if (handler.clock)().since(*slow_since.get_or_insert(started)) < SLOW_FOR_MS {
            continue;
        }
        slow_since = None;
        if successor.round_trip < VOTE_TIMEOUT {
            health::resign_as_slow(&handler, successor.node);
        } else {
            // A transfer takes several round trips, and this node cannot win the election.
            warn!("this node is too distant from the others; giving up Raft leadership");
            election::step_down(&handler).await;
        }
    }
}

/// A voter that would commit much sooner than this leader.
struct Successor {
    node: NodeId,
    round_trip: Duration,
}

async fn find_successor(handler: &RequestHandler) -> Option<Successor> {
    if !handler.is_leader() {
        return None;
    }
    let write_ms = handler.shared.write_times.lock().lasting_ms();
    let own_ms = round_trip_ms(handler).await? + write_ms;
    if own_ms < SLOW_MS {
        return None;
    }
    for voter in voters(handler).ids().filter(|id| *id != handler.me).map(NodeId) {
        let is_up = |all: &Metadata| all.node(voter).is_some_and(|it| it.state == NodeState::Up);
        if handler.shared.with_metadata(is_up) != Some(true)
            || handler.network.version_of(voter) < LONG_LEASE_VERSION
        {
            continue;
        }
        let asked_at = (handler.clock)();
        let response = handler.network.request(voter.0, &RaftRequest::CommitDelay, ROUND_TRIP_MAX);
        let response = response.await;
        let round_trip_ms = (handler.clock)().since(asked_at);
        if let Ok(RaftResponse::CommitDelay(Some(ms))) = response
            && ms < own_ms / ADVANTAGE
            // A pause of this process explains only one slow round trip.
            && round_trip_ms + write_ms >= own_ms / 2
            && handler.is_leader()
        {
            return Some(Successor {
                node: voter,
                round_trip: Duration::from_millis(round_trip_ms),
            });
        }
    }
    None
}

/// Returns this node's commit delay in milliseconds, or `None` if no majority responds.
pub(super) async fn measure(handler: &RequestHandler) -> Option<u64> {
    Some(round_trip_ms(handler).await? + handler.shared.write_times.lock().last_ms)
}

/// Measures the round trip to a majority of the voters.
async fn round_trip_ms(handler: &RequestHandler) -> Option<u64> {
    let started = (handler.clock)();
    let voters = voters(handler);
    let mut pings = JoinSet::new();
    for voter in voters.ids().filter(|id| *id != handler.me) {
        let network = handler.network.clone();
        pings.spawn(async move {
            network.request(voter, &RaftRequest::PING, ROUND_TRIP_MAX).await.ok().map(|_| voter)
        });
    }
    has_majority(&voters, handler.me, pings).await.then(|| (handler.clock)().since(started))
}

fn voters(handler: &RequestHandler) -> VoterSets {
    VoterSets::of(handler.raft.metrics().borrow().membership_config.membership())
}
