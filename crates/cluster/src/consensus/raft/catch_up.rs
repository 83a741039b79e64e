//! Delays a member's registration until it has the leader's log.
//!
//! A registered node counts as up: it can be elected for queues, and topology changes wait for it.
//! A node that is still receiving the log can do neither, and would be fenced again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Raft;
use tokio::time::sleep;
use tracing::{info, warn};

use super::shared::Shared;
use super::types::Config;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node has caught up once it reaches the leader's commit index within this many polls.
const ROUND_POLLS_MAX: u32 = 100;

/// The number of polls between two log lines about the wait.
const LOG_EVERY_POLLS: u32 = 500;

/// Waits, without a timeout, until this node follows the leader closely or leads a majority.
///
/// # Errors
/// Returns the reason if Raft has failed.
pub(super) async fn catch_up(raft: &Raft<Config>, shared: &Shared) -> Result<(), String> {
    let metrics = raft.metrics();
    // The commit index to reach, and the poll at which it was read.
    let mut target = 0;
    let mut target_at = 0;
    let mut n_polls = 0_u32;
    loop {
        let (applied, leads) = {
            let metrics = metrics.borrow();
            if let Err(fatal) = &metrics.running_state {
                return Err(fatal.to_string());
            }
            // A restarted leader believes that it leads until a peer responds.
            let leads = metrics.current_leader == Some(metrics.id)
                && metrics.millis_since_quorum_ack.is_some();
            (metrics.last_applied.map_or(0, |log| log.index), leads)
        };
        if leads || target > 0 && applied >= target && n_polls - target_at <= ROUND_POLLS_MAX {
            return Ok(());
        }
        if applied >= target {
            (target, target_at) = (shared.leader_commit.load(Ordering::Relaxed), n_polls);
        }
        n_polls += 1;
        match (n_polls.is_multiple_of(LOG_EVERY_POLLS), target) {
            (true, 0) => warn!("{}", shared.probation.reason_for_waiting()),
            (true, _) => {
                info!(applied, committed = target, "catching up with the Raft leader's log")
            }
            (false, _) => {}
        }
        tokio::select! {
            biased;
            reason = shared.failure() => return Err(reason),
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}
