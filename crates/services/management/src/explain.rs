//! Explains why a queue is slow or stuck. [`explain`] is a pure function of what one node knows;
//! the API merges the findings of all nodes.

mod consumers;
pub(crate) mod holders;
mod replicas;
#[cfg(test)]
mod tests;
pub(crate) mod troubles;

use crate::sort;
use leveret_api::Cause;
use leveret_model::command::Pause;
use leveret_model::view::holders::Troubles;
use leveret_model::view::{
    LinkTiming, MemberState, MemberView, PeerAlarm, QueueFlow, ReplicaLogView, ReplicaSetView,
};
use leveret_model::{QueueSettings, Timestamp};
use std::sync::Arc;

/// One node's knowledge of a queue and of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    /// The name of this node.
    pub(crate) node: Arc<str>,
    /// The reason why this node is cut off from the majority, if it is.
    pub(crate) isolation: Option<String>,
    /// Whether late lease renewals pause this node's deliveries most of the time.
    pub(crate) has_late_leases: bool,
    /// `None` unless this node is connected to a peer that leads the queue.
    pub(crate) link_to_leader: Option<LinkTiming>,
    /// The running nodes that this node cannot reach.
    pub(crate) partitioned: Vec<Arc<str>>,
    /// The alarms that block this node's publishers, including its own.
    pub(crate) alarms: Vec<PeerAlarm>,
    pub(crate) members: Vec<MemberView>,
    pub(crate) settings: Arc<QueueSettings>,
    /// `None` on a standalone node, and for a queue that is not in the cluster metadata.
    pub(crate) replicas: Option<ReplicaSetView>,
    pub(crate) leader: Leader,
    pub(crate) pause: Option<Pause>,
    pub(crate) is_dead_letter_exchange_missing: bool,
    pub(crate) now: Timestamp,
}

impl Facts {
    /// Returns whether a node is fenced although its process runs, as after a partial partition.
    fn is_paused(&self, node: &str) -> bool {
        let mut fenced = self.members.iter().filter(|it| it.state == MemberState::Down);
        fenced.any(|it| *it.name == *node && (it.connected || self.partitioned.contains(&it.name)))
    }
}

/// A queue's leader as this node sees it.
#[derive(Clone, Debug)]
pub(crate) enum Leader {
    Here(Box<LeaderFacts>),
    /// A peer that reports for itself.
    Peer,
    /// A peer to which this node has no connection.
    Unreachable(Arc<str>),
    /// A connected peer that did not respond.
    Silent(Arc<str>),
    Nobody,
}

/// The facts that only a queue's leader knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderFacts {
    pub(crate) flow: QueueFlow,
    pub(crate) log: ReplicaLogView,
    pub(crate) troubles: Troubles,
    /// How many of the delayed messages are deferred.
    pub(crate) n_deferred: u64,
    /// Whether the node throttles its publishers, because its disk falls behind.
    pub(crate) is_throttling: bool,
}

/// A problem and its remedy.
pub(crate) type Finding = leveret_api::Finding<Cause>;

/// The findings about a queue, and its state if the leader has reported it.
pub(crate) type Explanation = leveret_api::Explanation<Cause>;

/// Returns the problems that follow from one node's facts.
pub(crate) fn explain(facts: &Facts) -> Explanation {
    let mut findings: Vec<_> = facts.alarms.iter().map(alarm).collect();
    let leader = if let Leader::Here(leader) = &facts.leader { Some(&**leader) } else { None };
    if let Some(reason) = &facts.isolation {
        // Everything else that this node knows about the cluster may be out of date.
        findings.push(Cause::NoMajority.finding(
            format!("Node {} confirms nothing and serves no clients: {reason}.", facts.node),
            "Start the missing nodes or repair the network; clients can use a node on the \
             majority side, if there is one.",
        ));
    } else {
        let unavailable = replicas::availability(facts);
        if let Some(leader) = leader {
            replicas::replication(facts, leader, &mut findings);
            consumers::limits(&facts.settings, leader, &mut findings);
            consumers::parked(&facts.settings, leader, &mut findings);
            let is_stream = facts.settings.stream.is_some();
            findings.extend(troubles::of_consumers(
                &leader.troubles,
                leader.flow.counts.ready,
                is_stream,
            ));
            findings.extend(troubles::dead_letters(
                &facts.settings,
                facts.is_dead_letter_exchange_missing,
                leader.troubles.lost_letters,
                facts.now,
            ));
            if unavailable.is_none() && facts.pause.is_none() {
                consumers::delivery(&facts.settings, &leader.flow, &mut findings);
            }
            findings.extend(troubles::requeuing_group(&leader.troubles));
            if is_stream && findings.iter().any(|finding| finding.cause == Cause::RequeueLoop) {
                // The group waits for that message, whatever its prefetch.
                findings.retain(|finding| finding.cause != Cause::PrefetchFull);
            }
        }
        findings.extend(unavailable);
        replicas::network(facts, &mut findings);
        findings.extend(facts.pause.as_ref().map(|it| troubles::paused(it, &facts.settings)));
    }
    sort::by(&mut findings, Ord::cmp);
    Explanation { summary: leader.map(|leader| summary(facts, &leader.flow)), findings }
}

fn alarm(PeerAlarm { node, alarm }: &PeerAlarm) -> Finding {
    let resource = alarm.resource();
    Cause::Alarm.finding(
        format!("A {resource} alarm on {node} blocks all publishers."),
        format!(
            "Free {resource} on that node by consuming or purging queues, or change its limit."
        ),
    )
}

fn summary(facts: &Facts, flow: &QueueFlow) -> String {
    let ready = count(flow.counts.ready, "message");
    let unacked = flow.counts.unacked;
    let consumers = count(flow.consumers.len() as u64, "consumer");
    let mut text =
        format!("{ready} ready, {unacked} unacknowledged, {consumers}; led by {}", facts.node);
    let replicas = facts.replicas.as_ref().map_or(&[][..], |view| &view.copies);
    if replicas.len() > 1 && facts.isolation.is_none() {
        let n_in_sync = replicas.iter().filter(|it| it.in_sync && it.online).count();
        text += &format!(", with {n_in_sync} of {} replicas in sync", replicas.len());
    }
    text + "."
}

/// Formats a number with a noun that has a regular plural.
fn count(n: u64, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}

/// Formats a period in the largest unit of which it has at least two.
fn period(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}
