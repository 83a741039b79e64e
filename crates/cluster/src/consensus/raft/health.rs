//! Carries each node's [`HealthReport`] to the Raft leader and the [`Partitions`] back, and keeps
//! Raft leadership away from a node that its peers cannot dial.

use std::time::Duration;

use leveret_model::Timestamp;
use tracing::warn;

use super::handler::RequestHandler;
use super::messages::{RaftRequest, RaftResponse};
use crate::ids::{Incarnation, NodeId};
use crate::liveness::{HealthReport, LEASE_MS};
use crate::metadata::{ClusterCommand, FeatureLevel};

/// How long after a majority's last acknowledgement the leader refuses votes, in milliseconds.
const REFUSE_VOTES_MS: u64 = 1_000;

/// The least time between two resignations, in milliseconds. If one fails, the leader fences the
/// silent nodes after all.
const RESIGN_INTERVAL_MS: u64 = 60_000;

/// The same for a leader without a majority, which can do nothing else.
const CUT_OFF_RESIGN_INTERVAL_MS: u64 = 10_000;

/// How long a follower passes its leader's response on to other nodes, in milliseconds.
const RELAY_FOR_MS: u64 = 2_000;

const UNREACHABLE: &str = "most voters cannot connect to this node";

/// Sends this node's report to the Raft leader, and stores the response. A node that is cut off
/// from the leader learns of that partition from a peer.
pub(super) async fn send_report(handler: &RequestHandler, incarnation: Incarnation) {
    let health = &handler.shared.health;
    let report = health.report.lock().clone();
    let Some(report) = report else { return };
    if handler.shared.feature_level() < Some(FeatureLevel::V1) {
        return;
    }
    let leader = handler.raft.metrics().borrow().current_leader;
    let mut peers = handler.network.0.as_ref().map(|it| it.connected()).unwrap_or_default();
    peers.retain(|peer| Some(peer.0) != leader);
    for to in leader.map(NodeId).into_iter().chain(peers) {
        let response = if to.0 == handler.me {
            Ok(receive_report(handler, to, incarnation, report.clone()))
        } else {
            let request = RaftRequest::Health { incarnation, report: report.clone() };
            handler.network.request(to.0, &request, Duration::from_millis(LEASE_MS)).await
        };
        *health.partitions.lock() = match response {
            Ok(RaftResponse::Partitions(partitions)) => {
                *health.direct.lock() = partitions.clone().map(|it| (it, (handler.clock)()));
                partitions
            }
            Ok(RaftResponse::RelayedPartitions(partitions)) => Some(partitions),
            _ => continue,
        };
        return;
    }
}

/// Passes a node's report to the controller. A follower responds with its leader's last response.
pub(super) fn receive_report(
    handler: &RequestHandler,
    from: NodeId,
    incarnation: Incarnation,
    report: HealthReport,
) -> RaftResponse {
    if !handler.is_leader() {
        let direct = handler.shared.health.direct.lock().clone();
        let recent = direct.filter(|(_, at)| (handler.clock)().since(*at) < RELAY_FOR_MS);
        return recent
            .map_or(RaftResponse::NotLeader, |(it, _)| RaftResponse::RelayedPartitions(it));
    }
    let mut controller = handler.controller.lock();
    controller.report(from, incarnation, report, (handler.clock)());
    RaftResponse::Partitions(controller.partitions().cloned())
}

/// Returns whether this node is a leader that a majority follows. openraft's leader would vote for
/// any node with its log, also for one that can dial it but cannot be dialled.
pub(super) fn refuses_votes(handler: &RequestHandler) -> bool {
    let since_ack_ms = handler.raft.metrics().borrow().millis_since_quorum_ack;
    handler.is_leader() && since_ack_ms.is_some_and(|ms| ms < REFUSE_VOTES_MS)
}

/// Transfers leadership if `commands` fence a connected node while most voters send no heartbeats.
/// They cannot dial this leader then, and it would fence them all. Returns whether it did. A dead
/// node proves nothing: a new leader fences its predecessor before the first heartbeats arrive.
pub(super) fn resign_if_unreachable(
    handler: &RequestHandler,
    commands: &[ClusterCommand],
    now: Timestamp,
) -> bool {
    let connected = handler.network.0.as_ref().map(|it| it.connected()).unwrap_or_default();
    let fences_connected = |command: &ClusterCommand| matches!(command, ClusterCommand::Fence { node, .. } if connected.contains(node));
    if !commands.iter().any(fences_connected) {
        return false;
    }
    let members = handler.raft.metrics().borrow().membership_config.membership().clone();
    let (heard, silent): (Vec<_>, Vec<_>) = {
        let controller = handler.controller.lock();
        let is_heard = |id: &NodeId| id.0 == handler.me || controller.hears(*id, now);
        members.voter_ids().map(NodeId).partition(is_heard)
    };
    if heard.len() > silent.len() {
        return false;
    }
    let Some(&successor) = silent.iter().find(|id| connected.contains(id)) else { return false };
    resign(handler, successor, UNREACHABLE, RESIGN_INTERVAL_MS, now)
}

/// Transfers leadership if this node reaches no majority of the voters, but one of them does.
pub(super) fn resign_if_cut_off(handler: &RequestHandler, now: Timestamp) {
    let members = handler.raft.metrics().borrow().membership_config.membership().clone();
    let voters: Vec<_> = members.voter_ids().map(NodeId).collect();
    let successor = handler.controller.lock().successor(NodeId(handler.me), &voters);
    if let Some(successor) = successor {
        resign(handler, successor, UNREACHABLE, CUT_OFF_RESIGN_INTERVAL_MS, now);
    }
}

/// Transfers leadership to a voter that would commit much sooner.
pub(super) fn resign_as_slow(handler: &RequestHandler, successor: NodeId) {
    let reason = "this node's network or disk is much slower than that of the others";
    resign(handler, successor, reason, RESIGN_INTERVAL_MS, (handler.clock)());
}

/// Starts a transfer unless the last one began within `interval_ms`. Returns whether it did.
fn resign(
    handler: &RequestHandler,
    successor: NodeId,
    reason: &str,
    interval_ms: u64,
    now: Timestamp,
) -> bool {
    let mut resigned_at = handler.shared.health.resigned_at.lock();
    if resigned_at.is_some_and(|at| now.since(at) < interval_ms) {
        return false;
    }
    *resigned_at = Some(now);
    warn!(%successor, "{reason}; transferring Raft leadership");
    handler.proposals.transfer_leader(successor);
    true
}
