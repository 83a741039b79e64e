//! What other nodes tell of [what is not durable](super::transient), until it fits what is here.
//!
//! Each node's word comes in order, but in none with that of the others or with what is agreed on. So a binding may come before its
//! exchange, and a queue before the last one of its name has gone. They wait here until they fit or their node takes them back.
//!
//! Of two queues with one name the one with the lower id has it, on all nodes. The other one is deleted by its own node, and waits
//! on the others: they cannot tell whether it has lost, or the lower one is gone already.

use std::collections::BTreeMap;

use leveret_cluster::replication::NodeId;
use leveret_engine::{Applied, Command, Outcome, QueueDeclare, QueueMeta, Timestamp};
use parking_lot::Mutex;

use super::transient::changed_queue;
use crate::node::Node;
use crate::peers::Leads;

/// Commands of one node that wait, at most. Later ones are known again when that node connects anew.
const UNFIT_MAX: usize = 10_000;

/// The commands of each node, in their order. Those of this one are bindings that wait for [their exchange](Node::keeping_bindings).
type Waiting = BTreeMap<NodeId, Vec<Command>>;

/// What other nodes have told and could not be applied yet. Locked while any of that is applied.
#[derive(Default)]
pub(super) struct Unfit(Mutex<Waiting>);

impl Unfit {
    /// A node is gone, or tells everything again.
    pub(super) fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }
}

impl Node {
    /// Applies what another node has told, and then what has waited for that.
    pub(super) fn follow_other(&self, from: NodeId, commands: Vec<Command>, now: Timestamp) {
        let mut waiting = self.remote.unfit.0.lock();
        self.fit(&mut waiting, from, commands, now);
        self.fit_all(&mut waiting, now);
    }

    /// Applies what fits by now. To be called now and then.
    pub(crate) fn retry_unfit(&self, now: Timestamp) {
        self.fit_all(&mut self.remote.unfit.0.lock(), now);
    }

    /// Held while a queue is declared here that is not durable: a name that has just become free is for the queue that waits for it.
    pub(crate) fn hold_names(&self) -> Option<impl Sized + '_> {
        self.membership().map(|_| self.remote.unfit.0.lock())
    }

    /// Lets `apply` do what was agreed on, and show what came of it.
    ///
    /// One node may take a durable auto-delete exchange for unused while another binds something to it that is not durable.
    /// Such a binding waits on all nodes, and its own node declares the exchange again.
    pub(crate) fn keeping_bindings<R>(
        &self,
        command: &Command,
        now: Timestamp,
        apply: impl FnOnce(&mut dyn FnMut(&Applied)) -> R,
    ) -> R {
        let is_of_exchange =
            matches!(command.deed(), Command::CollectExchange { .. } | Command::DeclareExchange(_));
        let Some(me) = self.membership().filter(|_| is_of_exchange) else {
            return apply(&mut |_| {});
        };
        let (mut waiting, mut lost) = (self.remote.unfit.0.lock(), None);
        let done = apply(&mut |applied| lost = applied.collected_too_early(command));
        self.fit_all(&mut waiting, now);
        if let (Command::DeclareExchange(declare), Some(own)) =
            (command.deed(), waiting.get_mut(&me.node))
        {
            let its = |bind: &mut Command| binds_from(bind, &declare.vhost, &declare.name);
            own.extract_if(.., its).for_each(|bind| self.bind_again(&bind, now));
        }
        let Some((declare, bindings)) = lost else { return done };
        let mut any_own = false;
        for bind in bindings.into_iter().map(Command::Bind) {
            let home = match self.far_transient(&bind).map(|queue| self.home_of_transient(queue)) {
                None => me.node,
                Some(Leads::There(node)) => node,
                Some(_) => continue,
            };
            any_own |= home == me.node;
            waiting.entry(home).or_default().push(bind);
        }
        drop(waiting);
        if any_own {
            // Nobody waits for the outcome.
            let _ = self.propose(declare, now, Box::new(|_| {}));
        }
        done
    }

    fn fit_all(&self, waiting: &mut Waiting, now: Timestamp) {
        let me = self.membership().map(|me| me.node);
        for node in waiting.keys().copied().filter(|node| Some(*node) != me).collect::<Vec<_>>() {
            let commands = waiting.remove(&node).unwrap_or_default();
            self.fit(waiting, node, commands, now);
        }
    }

    fn fit(&self, waiting: &mut Waiting, from: NodeId, commands: Vec<Command>, now: Timestamp) {
        let mut unfit = waiting.remove(&from).unwrap_or_default();
        let mut exchange = None;
        for command in commands {
            if let Command::DeclareQueue(declare) = &command {
                self.make_way(declare, waiting, now);
            }
            // It names a queue that waits, and so does not mean the one that has the name here.
            let is_behind = changed_queue(&command)
                .is_some_and(|queue| unfit.iter().any(|it| declared_queue(it) == Some(queue)));
            let fits = |command| !is_behind && self.try_told(command, now);
            // An exchange is told right before its binding if it goes with the last one, and may do so between the two.
            let source = exchange.take().filter(|_| matches!(command, Command::Bind(_)));
            let is_applied = fits(&command) || source.as_ref().is_some_and(fits) && fits(&command);
            exchange = matches!(command, Command::DeclareExchange(_)).then(|| command.clone());
            if is_removal(&command) {
                unfit.retain(|earlier| !takes_back(&command, earlier));
            } else if !is_applied && unfit.len() < UNFIT_MAX {
                unfit.push(command);
            }
        }
        if !unfit.is_empty() {
            waiting.insert(from, unfit);
        }
    }

    /// Whether a queue may have lost its name to another one, which may be gone by now as well. One that expires might do so each
    /// time before its client is answered.
    pub(super) fn has_lost_name(&self, queue: &QueueMeta) -> bool {
        match self.topology.read().queue(&queue.vhost, &queue.name) {
            Some(named) => named.id != queue.id,
            None => queue.settings.expires.is_none(),
        }
    }

    /// Whether it has fitted.
    fn try_told(&self, command: &Command, now: Timestamp) -> bool {
        match (command, self.follow_told(command, now)) {
            (Command::DeclareQueue(declare), Some(Ok(Outcome::QueueDeclared { queue, .. }))) => {
                declare.id == Some(queue.id)
            }
            (_, settled) => matches!(settled, Some(Ok(_))),
        }
    }

    /// Takes a name away from a queue with a higher id.
    fn make_way(&self, declare: &QueueDeclare, waiting: &mut Waiting, now: Timestamp) {
        let known = self.topology.read().queue(&declare.vhost, &declare.name).cloned();
        let later = known.filter(|known| {
            !known.durable && declare.id.is_some_and(|id| id.is_transient() && id < known.id)
        });
        let Some(known) = later else { return };
        let delete = Self::delete_command(&known);
        match self.home_of_transient(known.id) {
            // Nobody waits for the outcome.
            Leads::Here => return drop(self.propose(delete, now, Box::new(|_| {}))),
            Leads::There(home) => {
                let all = self.topology.read().transient_commands(|queue| queue.id == known.id);
                let its = all.into_iter().filter(|command| takes_back(&delete, command));
                waiting.entry(home).or_default().splice(..0, its);
            }
            Leads::Nobody => {}
        }
        self.follow_told(&delete, now);
    }
}

/// Vhost and name of the queue that a command makes.
fn declared_queue(command: &Command) -> Option<(&str, &str)> {
    let Command::DeclareQueue(declare) = command else { return None };
    Some((&declare.vhost, &declare.name))
}

fn is_removal(command: &Command) -> bool {
    matches!(
        command,
        Command::DeleteQueue { .. } | Command::DeleteExchange { .. } | Command::Unbind(_)
    )
}

fn binds_from(command: &Command, vhost: &str, exchange: &str) -> bool {
    matches!(command, Command::Bind(spec) if *spec.vhost == *vhost && *spec.source == *exchange)
}

/// Whether a command leaves nothing of an earlier one of the same node.
fn takes_back(command: &Command, earlier: &Command) -> bool {
    match (command, earlier) {
        (Command::DeleteQueue { .. }, _) => {
            declared_queue(earlier).or_else(|| changed_queue(earlier)) == changed_queue(command)
        }
        (Command::Unbind(spec), Command::Bind(bound)) => spec == bound,
        (Command::DeleteExchange { vhost, name, .. }, Command::DeclareExchange(declare)) => {
            (vhost, name) == (&declare.vhost, &declare.name)
        }
        (Command::DeleteExchange { vhost, name, if_unused: false }, _) => {
            binds_from(earlier, vhost, name)
        }
        _ => false,
    }
}
