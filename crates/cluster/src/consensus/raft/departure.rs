//! The last steps of a forgotten node. The metadata drops it first and the Raft membership
//! afterwards, and that second change may need its vote. Its peers therefore stay connected to it,
//! and it keeps running, until it is in neither.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use openraft::Raft;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::leader::LeaderClient;
use super::shared::Shared;
use super::types::Config;
use crate::ids::NodeId;
use crate::transport::Transport;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a peer may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Returns the voters and learners that this node knows.
pub(super) fn raft_members(raft: &Raft<Config>) -> Vec<NodeId> {
    let metrics = raft.metrics();
    metrics.borrow().membership_config.membership().nodes().map(|(id, _)| NodeId(*id)).collect()
}

/// Waits until the peers that respond, at least one, refuse this node as a stranger. The node's own
/// log cannot tell: the leader does not send it the entry that completes its removal.
pub(super) async fn released(transport: &Arc<Transport>) {
    loop {
        let mut questions = JoinSet::new();
        for (_, address) in transport.peer_addresses() {
            let asking = Arc::clone(transport);
            let limit = transport.allowing_for_distance(RESPONSE_TIMEOUT);
            let question = async move { timeout(limit, asking.is_member_for(&address)).await };
            questions.spawn_on(question, transport.call_runtime());
        }
        let mut answers = Vec::new();
        while let Some(answer) = questions.join_next().await {
            answers.extend(answer.ok().and_then(Result::ok).flatten());
        }
        if !answers.is_empty() && !answers.contains(&true) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Like [`released`], for a process that has started after its node was forgotten. It cannot
/// register, and so cannot change the voters; if it is elected, it passes the leadership on.
pub(super) async fn released_at_start(
    leader: &LeaderClient,
    shared: &Shared,
    transport: &Arc<Transport>,
) {
    let pass_leadership_on = async {
        loop {
            let members = leader.raft.metrics().borrow().membership_config.membership().clone();
            let is_successor = |id: &NodeId| members.voter_ids().any(|voter| voter == id.0);
            if leader.raft.current_leader().await == Some(leader.me)
                && let Some(successor) = transport.connected().into_iter().find(is_successor)
            {
                leader.transfer_leadership(shared, successor.0, &AtomicBool::default()).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = released(transport) => {}
        () = pass_leadership_on => {}
    }
}
