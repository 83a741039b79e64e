//! Shares the transient topology between nodes. Each node owns a part, announces it to its peers,
//! and drops a peer's part when that peer goes down.

use super::snapshot::{declare, declare_exchange};
use super::{QueueIds, Topology};
use crate::command::{Applied, BindingSpec, Change, Command, Destination, Outcome};
use crate::queue_meta::QueueMeta;

impl Topology {
    /// Makes transient queue ids unique in the cluster. `boot` counts the starts of all nodes.
    pub fn init_transient_ids(&mut self, boot: u32) {
        self.ids.transient = QueueIds::new(boot).transient;
    }

    /// Returns the command to send to peers before a binding: the declare of its transient
    /// auto-delete source, which a peer may just have deleted with its last binding.
    #[must_use]
    pub fn binding_prerequisite(&self, spec: &BindingSpec) -> Option<Command> {
        let source = self.exchange(&spec.vhost, &spec.source)?;
        (source.auto_delete && !source.durable).then(|| declare_exchange(source))
    }

    /// Returns the commands that rebuild the transient topology: exchanges, then the queues for
    /// which `own` is true, then bindings. Bindings to other nodes' transient queues are omitted.
    #[must_use]
    pub fn transient_commands(&self, own: impl Fn(&QueueMeta) -> bool) -> Vec<Command> {
        let mut out = Vec::new();
        for vhost in self.vhosts.values() {
            let exchanges = vhost.exchanges().filter(|exchange| !exchange.durable);
            out.extend(exchanges.map(|exchange| declare_exchange(exchange)));
            let queues = vhost.queues().filter(|queue| !queue.durable && own(queue));
            out.extend(queues.map(|queue| declare(queue)));
            let is_announced = |to: &Destination| match to {
                Destination::Exchange(_) => true,
                Destination::Queue(name) => {
                    vhost.queue(name).is_some_and(|queue| queue.durable || own(queue))
                }
            };
            let bindings = vhost.bindings();
            let bindings =
                bindings.filter(|known| !known.durable && is_announced(&known.destination));
            out.extend(bindings.map(|binding| {
                Command::Bind(BindingSpec {
                    vhost: vhost.name().clone(),
                    source: binding.source,
                    destination: binding.destination,
                    key: binding.key,
                    arguments: binding.arguments,
                })
            }));
        }
        out
    }
}

impl Applied {
    /// If `command` deleted a durable auto-delete exchange that still had transient bindings,
    /// returns the declare that recreates it and those bindings.
    #[must_use]
    pub fn prematurely_deleted_exchange(
        &self,
        command: &Command,
    ) -> Option<(Command, Vec<BindingSpec>)> {
        let Command::CollectExchange { name, .. } = command.inner() else { return None };
        let mut declare = None;
        let mut bindings = Vec::new();
        for change in &self.changes {
            match change {
                Change::ExchangeRemoved(it) if it.name == *name => {
                    declare = Some(declare_exchange(it))
                }
                Change::BindingRemoved(it) if it.source == *name => bindings.push((**it).clone()),
                _ => {}
            }
        }
        if bindings.is_empty() {
            return None;
        }
        Some((declare?, bindings))
    }

    /// Returns the commands to send to peers for a command that was [submitted](Topology::submit)
    /// and applied locally. `own` selects this node's queues.
    #[must_use]
    pub fn peer_commands(
        &self,
        command: &Command,
        own: impl Fn(&QueueMeta) -> bool,
    ) -> Vec<Command> {
        let mut out = Vec::new();
        for change in &self.changes {
            match change {
                Change::ExchangeAdded(exchange) if !exchange.durable => {
                    out.push(declare_exchange(exchange));
                }
                Change::ExchangeRemoved(exchange) if !exchange.durable => {
                    let vhost = exchange.vhost.clone();
                    let name = exchange.name.clone();
                    // An auto-deleted exchange stays on a peer where it has gained a binding in the
                    // meantime.
                    let if_unused = !matches!(command.inner(), Command::DeleteExchange { name: meant, .. } if *meant == name);
                    out.push(Command::DeleteExchange { vhost, name, if_unused });
                }
                Change::QueueAdded(queue) if !queue.durable && own(queue) => {
                    out.push(declare(queue));
                }
                Change::QueueRemoved(queue) if !queue.durable && own(queue) => {
                    out.push(queue.delete_command());
                }
                _ => {}
            }
        }
        let bound = matches!(
            self.outcome,
            Outcome::Bound { created: true } | Outcome::Unbound { existed: true }
        );
        if bound {
            out.push(command.inner().clone());
        }
        out
    }
}
