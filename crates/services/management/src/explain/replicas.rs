//! Findings about a queue's leader, followers and disks.

use super::{Cause, Facts, Finding, Leader, LeaderFacts, count};
use leveret_model::view::{FollowerState, FollowerView, Lag, ReplicaView};

/// The lag from which a replica counts as slow, in milliseconds. A healthy one lags by one fsync.
pub(super) const SLOW_MS: u64 = 250;

/// The delay from which a link is reported, in milliseconds, as by the alert `LeveretLinkSlow`.
const SLOW_LINK_MS: u128 = 500;

const PAUSED: &str = "is running but out of service";

/// Returns the reason why the queue is unavailable, to all clients or to those of this node.
pub(super) fn availability(facts: &Facts) -> Option<Finding> {
    let replicas = facts.replicas.as_ref().map_or(&[][..], |view| &view.copies);
    let names = |keep: fn(&ReplicaView) -> bool| {
        replicas.iter().filter(|it| keep(it)).map(|it| &*it.node).collect::<Vec<_>>()
    };
    let promote = names(|it| it.online).first().map(|node| {
        format!("`leveret ctl promote_queue QUEUE {node}` gives up the messages that it lacks")
    });
    match &facts.leader {
        Leader::Nobody if facts.replicas.as_ref().is_some_and(|view| view.lost) => {
            Some(Cause::NoReplicaInSync.finding(
                "The queue has no leader, and no replica is known to have all its messages.",
                promote.map_or_else(
                    || {
                        "Start a node with a replica, and run `leveret ctl promote_queue QUEUE NODE`."
                            .into()
                    },
                    |promote| format!("Promote a replica: {promote}."),
                ),
            ))
        }
        Leader::Nobody => {
            let offline = names(|it| it.in_sync && !it.online);
            if let Some(node) = offline.iter().find(|node| facts.is_paused(node)) {
                return Some(Cause::LeaderDown.finding(
                    format!("The queue has no leader: its messages are on {node}, which {PAUSED}."),
                    resume(node),
                ));
            }
            let down = offline.join(", ");
            if down.is_empty() {
                return Some(Cause::LeaderDown.finding(
                    "The queue has no leader, because its node is down or has restarted.",
                    "Start the node; declare a non-durable queue again.",
                ));
            }
            let otherwise = promote.map(|it| format!(" If it is lost for good, {it}."));
            Some(Cause::LeaderDown.finding(
                format!("The queue has no leader: its messages are on {down}, which is down."),
                format!("Start {down}.{}", otherwise.unwrap_or_default()),
            ))
        }
        Leader::Unreachable(leader) if facts.partitioned.contains(leader) => {
            Some(Cause::LeaderUnreachable.finding(
                format!(
                    "The leader on {leader} is running but partitioned from {}, so clients \
                     there wait.",
                    facts.node
                ),
                "Repair the network between the two, or connect those clients to another node.",
            ))
        }
        Leader::Unreachable(leader) => Some(Cause::LeaderUnreachable.finding(
            format!(
                "The leader on {leader} is unreachable from {}, so clients there wait.",
                facts.node
            ),
            "If that node is down, failover follows within seconds; otherwise repair the network \
             between the two.",
        )),
        Leader::Silent(leader) => Some(Cause::LeaderUnreachable.finding(
            format!("The leader on {leader} is connected, but did not report on the queue."),
            "Check whether that node is paused, overloaded or runs an older release.",
        )),
        Leader::Here(_) => {
            let needed = facts.replicas.as_ref()?.min_in_sync as usize;
            let n_in_sync = names(|it| it.in_sync && it.online).len();
            let missing = names(|it| !(it.in_sync && it.online)).join(", ");
            (n_in_sync < needed).then(|| {
                Cause::NoQuorum.finding(
                    format!(
                        "The queue has no majority and neither confirms nor delivers: {n_in_sync} \
                         of {} replicas in sync, {needed} needed.",
                        replicas.len()
                    ),
                    format!(
                        "Bring back {missing}, or remove a lost replica with \
                         `leveret ctl delete_member`."
                    ),
                )
            })
        }
        Leader::Peer => None,
    }
}

/// Adds the findings about this node's slow links. Older nodes must be able to read their causes.
pub(super) fn network(facts: &Facts, findings: &mut Vec<Finding>) {
    let node = &facts.node;
    let advice = "See the links in `leveret cluster status`, and check that node's network, disk and load; \
                  clients can use another node.";
    if facts.has_late_leases {
        let problem =
            format!("Late lease renewals pause the deliveries of {node} most of the time.");
        findings.push(Cause::LeaderUnreachable.finding(problem, advice));
    }
    let delay_ms = facts.link_to_leader.map_or(0, |it| (it.round_trip + it.lateness).as_millis());
    if delay_ms >= SLOW_LINK_MS {
        let problem =
            format!("Clients of {node} wait {delay_ms} ms for each round trip to the leader.");
        findings.push(Cause::LeaderUnreachable.finding(problem, advice));
    }
}

/// Adds the findings about the leader's disk and its followers.
pub(super) fn replication(facts: &Facts, leader: &LeaderFacts, findings: &mut Vec<Finding>) {
    if leader.is_throttling || leader.log.unwritten.age_ms >= SLOW_MS {
        findings.push(Cause::SlowDisk.finding(
            format!("The disk of {} does not keep up, so publishers wait for it.", facts.node),
            "Check that disk and `leveret_store_sync_seconds`, or publish less.",
        ));
    }
    findings.extend(leader.log.followers.iter().filter_map(|it| follower(facts, it)));
}

fn follower(facts: &Facts, follower: &FollowerView) -> Option<Finding> {
    let member = facts.members.iter().find(|member| member.number == follower.node)?;
    let node = &member.name;
    let lag = describe(follower.lag);
    let check = format!("Check the disk and load of {node}, and the network to it.");
    Some(match follower.state {
        FollowerState::InSync if follower.lag.age_ms < SLOW_MS => return None,
        FollowerState::InSync => Cause::FollowerLagging.finding(
            format!("Confirms wait for the follower on {node}, which lags by {lag}."),
            check,
        ),
        _ if facts.is_paused(node) => Cause::FollowerOutOfSync
            .finding(format!("The follower on {node} {PAUSED}, and lags by {lag}."), resume(node)),
        _ if !member.is_running() => Cause::FollowerOutOfSync.finding(
            format!("The follower on {node} is down, and lags by {lag}."),
            format!("Start {node}."),
        ),
        _ if !member.connected => Cause::FollowerOutOfSync.finding(
            format!("The follower on {node} is unreachable from the leader, and lags by {lag}."),
            format!("Repair the network between {} and {node}.", facts.node),
        ),
        FollowerState::Manual => Cause::FollowerOutOfSync.finding(
            format!("The follower on {node} lacks the older messages, and its sync is manual."),
            "Run `leveret ctl sync_queue QUEUE`, or wait until those messages are consumed.",
        ),
        FollowerState::Syncing { total_bytes, remaining_bytes } => {
            let done = total_bytes.saturating_sub(remaining_bytes) * 100 / total_bytes.max(1);
            Cause::FollowerSyncing.finding(
                format!("The follower on {node} is syncing: {done}% done, and it lags by {lag}."),
                "Wait; the transfer shares the disk and the network with clients.",
            )
        }
        FollowerState::CatchingUp => Cause::FollowerLagging
            .finding(format!("The follower on {node} is out of sync, and lags by {lag}."), check),
    })
}

/// Returns the advice for a node that is running but fenced.
fn resume(node: &str) -> String {
    format!(
        "Repair the partition of {node} that `leveret ctl cluster_status` lists, or else check its \
         disk; it returns by itself."
    )
}

fn describe(Lag { messages, bytes, age_ms }: Lag) -> String {
    let size = match bytes {
        1_000_000.. => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => count(bytes, "byte"),
    };
    format!("{} ({size}, {:.1} s)", count(messages, "message"), age_ms as f64 / 1e3)
}
