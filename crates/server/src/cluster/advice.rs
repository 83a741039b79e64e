//! Advice on replicas for operators: the next step when a node has the last in-sync replica of a
//! queue, and the reason why a queue is under-replicated.
//!
//! Deleting a queue destroys all its replicas, so it is advised only for a queue without another.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{Metadata, QueueAssignment};
use leveret_engine::{QueueId, QueueMeta};
use leveret_node::Node;

/// The most queues for which one message names a command.
const NAMED_MAX: usize = 10;

/// The way to keep the messages of a queue without its last in-sync replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Remedy {
    /// The node is down, and these nodes have stale replicas, the running ones first.
    Promote(Vec<Arc<str>>),
    /// These nodes are down, and have replicas that can take over or get in sync.
    Start(Vec<Arc<str>>),
    /// The node runs, and so does one with a stale replica.
    Sync,
    /// The node runs, and no other has a replica.
    Replicate,
    /// The node is down, and no other has a replica.
    Delete,
}

/// Returns the next step for each queue whose only in-sync replica is on `holder`.
pub(super) fn for_sole_replicas(node: &Node, holder: NodeId) -> String {
    let mut remedies: Vec<_> = node.with_metadata(|metadata| {
        let sole = metadata.queues().filter(|(_, queue)| queue.in_sync().eq([holder]));
        sole.map(|(id, queue)| (remedy(metadata, queue, holder), id)).collect()
    });
    remedies.sort();
    let n_unnamed = remedies.len().saturating_sub(NAMED_MAX);
    let mut steps = Vec::new();
    node.with_topology(&mut |topology| {
        for (remedy, id) in remedies.iter().take(NAMED_MAX) {
            steps.extend(topology.queue_by_id(*id).map(|queue| describe(remedy, queue)));
        }
    });
    if n_unnamed > 0 {
        steps.push(format!("{n_unnamed} more queues are named once these are dealt with"));
    }
    steps.join("; ")
}

fn remedy(metadata: &Metadata, queue: &QueueAssignment, holder: NodeId) -> Remedy {
    let name = |id: NodeId| metadata.node(id).map(|node| Arc::clone(&node.name));
    let mut others: Vec<_> = queue.replicas.iter().filter(|other| other.node != holder).collect();
    others.sort_by_key(|other| (!other.member, !metadata.is_live(other.node)));
    let names = others.iter().filter_map(|other| name(other.node)).collect();
    match metadata.is_live(holder) {
        true if others.is_empty() => Remedy::Replicate,
        true if others.iter().any(|other| metadata.is_live(other.node)) => Remedy::Sync,
        true => Remedy::Start(names),
        false if others.is_empty() => Remedy::Delete,
        false if queue.electable().next().is_some() => {
            Remedy::Start(queue.electable().filter_map(name).collect())
        }
        false => Remedy::Promote(names),
    }
}

fn describe(remedy: &Remedy, queue: &QueueMeta) -> String {
    let subject = format!("queue '{}' in vhost '{}'", queue.name, queue.vhost);
    let command = |verb: &str, node: Option<&str>| command(verb, &queue.vhost, &queue.name, node);
    match remedy {
        Remedy::Promote(nodes) => {
            // The metadata does not record the order in which the replicas fell out of sync.
            let promote = |node: &Arc<str>| format!("`{}`", command("promote_queue", Some(node)));
            let commands: Vec<_> = nodes.iter().map(promote).collect();
            format!(
                "{subject} has out-of-sync replicas on {}: promote the one whose node went down \
                 last according to the timeline, which gives up only the messages that it lacks, \
                 with {}",
                nodes.join(" and "),
                commands.join(" or ")
            )
        }
        Remedy::Start(nodes) => {
            format!("{subject} has another replica: start {}", nodes.join(" or "))
        }
        Remedy::Sync => format!(
            "{subject} has another replica: wait until it is in sync, after `{}` if its sync is \
             manual",
            command("sync_queue", None)
        ),
        Remedy::Replicate => format!(
            "{subject} has no other replica: replicate it with an ha-mode policy or `leveret ctl \
             grow`, or give it up with `{}`",
            command("delete_queue", None)
        ),
        Remedy::Delete => format!(
            "{subject} has no other replica: give it up with `{}`",
            command("delete_queue", None)
        ),
    }
}

/// Returns a `leveret ctl` command for a queue, as a shell would take it.
fn command(verb: &str, vhost: &str, queue: &str, node: Option<&str>) -> String {
    let mut words = vec!["leveret ctl".to_owned(), verb.to_owned()];
    words.extend((vhost != "/").then(|| format!("--vhost={}", quoted(vhost))));
    words.extend(queue.starts_with('-').then(|| "--".to_owned()));
    words.push(quoted(queue));
    words.extend(node.map(quoted));
    words.join(" ")
}

fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "@._-/:".contains(letter);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Returns why an under-replicated queue is not restored, unless it only needs time or a node.
pub(super) fn obstacle(metadata: &Metadata, queue: QueueId) -> Option<String> {
    let assignment = metadata.queue(queue)?;
    if assignment.leader.is_none() {
        return Some("it has no leader; see `leveret ctl explain_queue`".to_owned());
    }
    let mut shortages = Vec::new();
    for replica in &assignment.replicas {
        let node = metadata.node(replica.node);
        if let Some((node, bytes)) = node.zip(metadata.needed_room(replica)) {
            let megabytes = bytes.div_ceil(1_000_000).max(1);
            shortages.push(format!("{} needs {megabytes} MB free above its disk limit", node.name));
        }
    }
    (!shortages.is_empty()).then(|| format!("too little disk space: {}", shortages.join(", ")))
}

/// Returns the reason not to take a node away, if replicas are being restored from its own.
pub(super) fn restoration_from(node: &Node, id: NodeId) -> Option<String> {
    let n_queues = node.with_metadata(|metadata| metadata.restorations_from(id).count());
    (n_queues > 0).then(|| {
        format!(
            "{n_queues} queues with an in-sync replica on this node are still being restored; \
             `leveret cluster status` names them"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_quotes_the_names_that_a_shell_would_change() {
        let plain = command("promote_queue", "/", "orders", Some("rabbit@n2"));
        assert_eq!(plain, "leveret ctl promote_queue orders rabbit@n2");
        let odd = command("delete_queue", "a b", "-it's $x", None);
        assert_eq!(odd, r"leveret ctl delete_queue --vhost='a b' -- '-it'\''s $x'");
    }
}
