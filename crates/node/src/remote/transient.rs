//! What is not durable, on all nodes: each tells the others of its own queues, and of exchanges and bindings that were
//! made on it. Queues go with their node; exchanges and bindings stay as long as any node does.

use std::sync::Arc;

use leveret_cluster::replication::wire::Frame;
use leveret_cluster::replication::wire::proxy::Transient;
use leveret_cluster::replication::{ClusterCommand, Incarnation, NodeId};
use leveret_engine::{
    Applied, BindingSpec, Command, Destination, QueueId, QueueMeta, Timestamp, Topology,
};

use crate::node::Node;
use crate::peers::Leads;

/// The bits of a start that the id of a transient queue has.
fn short(incarnation: Incarnation) -> u32 {
    incarnation.0 as u32 & 0xf_ffff
}

/// Whether a queue that is not durable was made in this start of a node.
fn is_of(queue: QueueId, incarnation: Incarnation) -> bool {
    queue.is_transient() && queue.boot() == short(incarnation)
}

/// Vhost and name of the queue that a command deletes, binds or unbinds.
pub(super) fn changed_queue(command: &Command) -> Option<(&str, &str)> {
    match command.deed() {
        Command::DeleteQueue { vhost, name, .. } => Some((vhost, name)),
        Command::Bind(spec) | Command::Unbind(spec) => match &spec.destination {
            Destination::Queue(name) => Some((&spec.vhost, name)),
            Destination::Exchange(_) => None,
        },
        _ => None,
    }
}

impl Node {
    /// The node that has a queue that is not durable.
    pub(crate) fn home_of_transient(&self, queue: QueueId) -> Leads {
        let Some(me) = self.membership() else { return Leads::Here };
        if is_of(queue, me.incarnation) {
            return Leads::Here;
        }
        let metadata = self.peers.metadata();
        let home = metadata.nodes().find(|(_, node)| is_of(queue, node.incarnation));
        home.map_or(Leads::Nobody, |(node, _)| Leads::There(node))
    }

    /// The queue whose node has to make a change, if that is another one: it is not durable, and itself or its bindings
    /// change.
    pub(crate) fn far_transient(&self, command: &Command) -> Option<QueueId> {
        self.membership()?;
        let (vhost, name) = changed_queue(command)?;
        let queue = self.topology.read().queue(vhost, name).filter(|queue| !queue.durable)?.id;
        (self.home_of_transient(queue) != Leads::Here).then_some(queue)
    }

    /// Tells the other nodes of what has changed here and is not durable. The topology is locked, so that they hear of
    /// changes in their order.
    pub(crate) fn share(&self, topology: &Topology, command: &Command, applied: &Applied) {
        let Some(me) = self.membership() else { return };
        let mut commands = applied.to_tell(command, |queue| is_of(queue.id, me.incarnation));
        if let Some(Command::Bind(spec)) = commands.last() {
            commands.splice(..0, topology.before_binding(spec));
        }
        self.tell_others(&commands);
    }

    /// The same for queues that something took away which was agreed on: a node may have heard of that before it heard of them.
    pub(crate) fn share_losses(&self, command: &Command, applied: &Applied) {
        let Some(me) = self.membership() else { return };
        let mut commands = applied.to_tell(command, |queue| is_of(queue.id, me.incarnation));
        commands.retain(|command| matches!(command, Command::DeleteQueue { .. }));
        self.tell_others(&commands);
    }

    fn tell_others(&self, commands: &[Command]) {
        if commands.is_empty() {
            return;
        }
        let number = self.remote.tell_next();
        for node in self.remote.linked.read().keys() {
            let commands = commands.to_vec();
            self.send_frame(*node, Frame::Transient(Transient { all: false, number, commands }));
        }
    }

    /// Tells a node that is newly connected of everything here that is not durable.
    pub(super) fn share_all(&self, node: NodeId) {
        let Some(me) = self.membership() else { return };
        let topology = self.topology.read();
        let commands = topology.transient_commands(|queue| is_of(queue.id, me.incarnation));
        let number = self.remote.told_upto();
        self.send_frame(node, Frame::Transient(Transient { all: true, number, commands }));
    }

    /// The others have forgotten this node's queues when it was fenced. When it is taken back they are told again, since its
    /// connections may have lasted.
    pub(crate) fn share_again(&self, command: &ClusterCommand) {
        let ClusterCommand::Unfence { node, .. } = command else { return };
        if self.membership().is_some_and(|me| me.node == *node) {
            let linked: Vec<_> = self.remote.linked.read().keys().copied().collect();
            linked.into_iter().for_each(|other| self.share_all(other));
        }
    }

    /// Takes what another node says of what it has.
    pub(crate) fn others_have(&self, from: NodeId, told: Transient, now: Timestamp) {
        let Transient { all, number, commands } = told;
        if all {
            self.remote.unfit.forget(from);
            for command in self.outdated(from, &commands) {
                self.follow_told(&command, now);
            }
        }
        self.follow_other(from, commands, now);
        if all {
            self.link_back(from, now);
        }
        // Last: it may serve clients when it hears this, and has to be waited for from then on.
        self.note_known(from, number);
    }

    /// What is known of a node's queues and is not in what it says it has.
    fn outdated(&self, node: NodeId, has: &[Command]) -> Vec<Command> {
        let Some(incarnation) = self.remote.linked.read().get(&node).copied() else {
            return Vec::new();
        };
        let topology = self.topology.read();
        let mut out = gone(&topology, |queue| {
            self.home_of_transient(queue.id) == Leads::There(node)
                && !has.iter().any(|command| {
                    matches!(command, Command::DeclareQueue(has) if has.id == Some(queue.id))
                })
        });
        for vhost in topology.vhosts() {
            let of_node = |name: &Arc<str>| {
                vhost.queue(name).is_some_and(|queue| is_of(queue.id, incarnation))
            };
            let known = vhost.bindings().filter(
                |known| matches!(&known.destination, Destination::Queue(name) if of_node(name)),
            );
            let specs = known.map(|known| BindingSpec {
                vhost: Arc::clone(vhost.name()),
                source: known.source,
                destination: known.destination,
                key: known.key,
                arguments: known.arguments,
            });
            let lost = specs.filter(|spec| !has.contains(&Command::Bind(spec.clone())));
            out.extend(lost.map(Command::Unbind));
        }
        out
    }

    /// Forgets the queues of nodes that are gone, or have started again.
    pub(crate) fn forget_gone(&self, now: Timestamp) {
        if self.membership().is_none() {
            return;
        }
        let commands = {
            let topology = self.topology.read();
            gone(&topology, |queue| match self.home_of_transient(queue.id) {
                Leads::Here => false,
                Leads::There(node) => !self.peers.metadata().is_live(node),
                Leads::Nobody => true,
            })
        };
        for command in commands {
            self.record_lost_queue(&command, now);
            self.follow_told(&command, now);
        }
    }
}

/// The commands that delete queues that are not durable.
fn gone(topology: &Topology, is_gone: impl Fn(&QueueMeta) -> bool) -> Vec<Command> {
    let queues = topology.vhosts().flat_map(|vhost| vhost.queues());
    let gone = queues.filter(|queue| !queue.durable && is_gone(queue));
    let delete = gone.map(|queue| Command::DeleteQueue {
        vhost: Arc::clone(&queue.vhost),
        name: Arc::clone(&queue.name),
        id: Some(queue.id),
    });
    delete.collect()
}
