//! Snapshots the durable topology as a list of commands.

use super::Topology;
use super::exchanges::predeclared;
use super::mirrored::mirrored;
use super::vhost::Vhost;
use crate::auth::{Dialect, User};
use crate::command::{
    BindingSpec, Command, PolicySpec, QueueDeclare, TopologyCommand, UserLimit, UserSpec,
    VhostLimit, VhostSpec,
};
use crate::exchange::Exchange;
use crate::ids::QueueId;
use crate::names;
use crate::policy::Policy;
use crate::queue_meta::QueueMeta;

impl Topology {
    /// Returns the commands that rebuild the durable topology from an empty one, in dependency
    /// order.
    #[doc(hidden)]
    #[must_use]
    pub fn snapshot(&self) -> Vec<TopologyCommand> {
        let mut commands = Vec::new();
        self.visit_snapshot(&mut |command| commands.push(command));
        commands
    }

    /// Calls `visit` with each command of [`Self::snapshot`], and holds only one at a time.
    #[doc(hidden)]
    pub fn visit_snapshot(&self, visit: &mut dyn FnMut(TopologyCommand)) {
        let mut out = Snapshot(visit);
        self.snapshot_definitions(Scope::All, &mut out);
        out.extend(self.snapshot_link_progress());
        out.extend(self.snapshot_pauses());
        out.extend(self.snapshot_histories());
        out.extend(self.snapshot_claims());
        out.push(Command::SetNextQueue(QueueId(self.ids.durable)));
    }

    /// Returns the commands that rebuild the users, the vhosts, their records and all exchanges.
    pub(super) fn outline_commands(&self) -> Vec<TopologyCommand> {
        let mut commands = Vec::new();
        let mut collect = |command| commands.push(command);
        let mut out = Snapshot(&mut collect);
        self.snapshot_definitions(Scope::WithoutQueues, &mut out);
        out.extend(self.snapshot_link_progress());
        let exchanges = self.vhosts.values().flat_map(|vhost| vhost.exchanges());
        out.extend(exchanges.filter(|it| !it.durable).map(|it| declare_exchange(it)));
        commands
    }

    fn snapshot_definitions(&self, scope: Scope, out: &mut Snapshot<'_>) {
        for user in self.users.values() {
            user.snapshot(out);
        }
        for (name, value) in &self.global_parameters {
            out.push(Command::PutGlobalParameter { name: name.clone(), value: value.clone() });
        }
        for vhost in self.vhosts.values() {
            vhost.snapshot(scope, out);
        }
    }
}

/// Whether a snapshot has the queues and bindings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    All,
    WithoutQueues,
}

/// The receiver of a snapshot's commands.
struct Snapshot<'a>(&'a mut dyn FnMut(TopologyCommand));

impl Snapshot<'_> {
    fn push(&mut self, command: impl Into<TopologyCommand>) {
        (self.0)(command.into());
    }

    fn extend(&mut self, commands: impl IntoIterator<Item = impl Into<TopologyCommand>>) {
        for command in commands {
            self.push(command);
        }
    }
}

impl User {
    fn snapshot(&self, out: &mut Snapshot<'_>) {
        out.push(Command::PutUser(UserSpec {
            name: self.name.clone(),
            password: self.password.clone(),
            tags: self.tags.clone(),
        }));
        let limits = [
            (UserLimit::Channels, self.max_channels),
            (UserLimit::Connections, self.max_connections),
        ];
        for (limit, value) in limits {
            if value.is_some() {
                out.push(Command::SetUserLimit { user: self.name.clone(), limit, value });
            }
        }
    }
}

impl Vhost {
    fn snapshot(&self, scope: Scope, out: &mut Snapshot<'_>) {
        self.snapshot_info(out);
        self.snapshot_records(out);
        self.snapshot_exchanges(out);
        if scope == Scope::All {
            self.snapshot_queues(out);
            self.snapshot_bindings(out);
        }
        // Set after the queues, because the default type must not affect queues declared before it
        // was set.
        if self.info.default_queue_type.is_some() {
            out.push(Command::PutVhost(self.spec()));
        }
        // Set after the queues, because existing queues may exceed a limit that was lowered later.
        let limits = [
            (VhostLimit::Connections, self.limits.connections),
            (VhostLimit::Queues, self.limits.queues),
        ];
        for (limit, value) in limits {
            if value.is_some() {
                out.push(Command::SetVhostLimit { vhost: self.info.name.clone(), limit, value });
            }
        }
    }

    fn spec(&self) -> VhostSpec {
        VhostSpec {
            name: self.info.name.clone(),
            description: self.info.description.clone(),
            tags: self.info.tags.clone(),
            default_queue_type: self.info.default_queue_type,
            protected: self.info.protected,
        }
    }

    fn snapshot_info(&self, out: &mut Snapshot<'_>) {
        out.push(Command::PutVhost(VhostSpec { default_queue_type: None, ..self.spec() }));
        if self.info.tracing {
            out.push(Command::SetTracing { vhost: self.info.name.clone(), on: true });
        }
    }

    fn snapshot_records(&self, out: &mut Snapshot<'_>) {
        for record in self.permissions() {
            let command = Command::SetPermission(record.as_written());
            out.push(TopologyCommand::with_dialects(command, record.dialects()));
        }
        for record in self.topic_permissions() {
            let command = Command::SetTopicPermission(record.spec.clone());
            out.push(TopologyCommand::with_dialects(command, record.dialects()));
        }
        out.extend(self.policies().map(|it| put_policy(it, Command::PutPolicy)));
        out.extend(self.operator_policies().map(|it| put_policy(it, Command::PutOperatorPolicy)));
        for ((component, name), link) in &self.parameters {
            let vhost = self.name().clone();
            let component = component.clone();
            let name = name.clone();
            let value = link.value.clone();
            let ownership = link.ownership.clone();
            out.push(TopologyCommand::put_parameter(vhost, component, name, value, ownership));
        }
    }

    fn snapshot_exchanges(&self, out: &mut Snapshot<'_>) {
        let predeclared =
            |name: &str| predeclared(&self.info.name).any(|(known, ..)| known == name);
        for slot in self.exchanges.sorted_slots() {
            let Some(entry) = self.exchanges.at(slot) else { continue };
            let exchange = &entry.meta;
            if !self.is_committed_exchange(exchange) || predeclared(&exchange.name) {
                continue;
            }
            let backing = exchange.backing_queue().and_then(|name| self.queue(&name));
            if exchange.durable {
                // The backing queue comes first, or the exchange would create a new one.
                out.extend(backing.map(|queue| declare(queue)));
                out.push(declare_exchange(exchange));
            } else {
                out.push(mirrored(backing.map(|queue| queue.id), declare_exchange(exchange)));
            }
        }
    }

    fn snapshot_queues(&self, out: &mut Snapshot<'_>) {
        for slot in self.queues.sorted_slots() {
            let Some(entry) = self.queues.at(slot) else { continue };
            let queue = &entry.meta;
            let has_own_declare = !queue.is_backing_queue() || queue.scheduling_topic().is_some();
            if self.is_committed(queue) && has_own_declare {
                let command = declare(queue);
                out.push(if queue.durable { command } else { mirrored(Some(queue.id), command) });
            }
        }
    }

    fn snapshot_bindings(&self, out: &mut Snapshot<'_>) {
        out.extend(self.sorted_bindings().filter(|binding| binding.durable).map(|binding| {
            Command::Bind(BindingSpec {
                vhost: self.info.name.clone(),
                source: binding.source,
                destination: binding.destination,
                key: binding.key,
                arguments: binding.arguments,
            })
        }));
    }
}

impl QueueMeta {
    /// Returns the declare that recreates the queue with its id.
    #[must_use]
    pub fn declaration(&self) -> QueueDeclare {
        QueueDeclare {
            vhost: self.vhost.clone(),
            name: self.name.clone(),
            server_named: names::is_reserved(&self.name),
            durable: self.durable,
            exclusive_owner: self.exclusive_owner,
            auto_delete: self.auto_delete,
            arguments: self.arguments.clone(),
            user: self.created_by.clone(),
            id: Some(self.id),
        }
    }
}

/// Returns the command that recreates a policy or an operator policy.
fn put_policy(policy: &Policy, put: fn(PolicySpec) -> Command) -> TopologyCommand {
    let dialects = [policy.pattern.dialect(), Dialect::Ascii, Dialect::Ascii];
    TopologyCommand::with_dialects(put(policy.as_written()), dialects)
}

/// Returns the command that recreates an exchange.
pub(super) fn declare_exchange(exchange: &Exchange) -> Command {
    Command::DeclareExchange(exchange.declaration())
}

/// Returns the command that recreates a queue.
pub(super) fn declare(queue: &QueueMeta) -> Command {
    Command::DeclareQueue(queue.declaration())
}
