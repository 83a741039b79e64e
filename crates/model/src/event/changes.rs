//! Events for changes to queues, exchanges, bindings and vhosts. Events for users, policies and
//! parameters are in `definitions`.
// rabbitmq: event exchange plugin

use super::{Event, definitions};
use crate::command::{
    Applied, BindingSpec, Change, Command, Destination, Outcome, TopologyCommand,
};
use crate::error::term;
use crate::exchange::Exchange;
use crate::queue_meta::QueueMeta;
use crate::settings::QueueKind;
use crate::topology::{INTERNAL_USER, Topology, Vhost};
use leveret_codec::{Table, TableWriter};
use std::borrow::Cow;
use std::sync::Arc;

pub use crate::renamed::changes::*;

/// The runtime parameter that RabbitMQ sets while it deletes an exchange.
// rabbitmq: rabbit_exchange:delete
const DELETING: &str = "exchange-delete-in-progress";

/// An applied command, with the context that its events need.
#[derive(Clone, Copy, Debug)]
pub struct AppliedCommand<'a> {
    /// The command.
    pub command: &'a Command,
    /// The result of the command.
    pub applied: &'a Applied,
    /// The topology after the command.
    pub topology: &'a Topology,
    /// The leader of the queue that the command created, otherwise this node.
    pub node: &'a str,
}

impl TopologyCommand {
    /// Returns the events of the applied command, in order. The arguments are the fields of
    /// [`AppliedCommand`].
    #[must_use]
    pub fn events(&self, applied: &Applied, topology: &Topology, node: &str) -> Vec<Event> {
        let has_changes = !applied.changes.is_empty();
        if has_changes && let Some(spec) = self.pause_spec() {
            let key = if spec.pause.is_some() { "queue.paused" } else { "queue.resumed" };
            let actor = self.actor().map_or(INTERNAL_USER, |user| user);
            return vec![event_by(actor, key, |it| put_names(it, &spec.vhost, &spec.name))];
        }
        if has_changes && let Some(spec) = self.arguments_spec() {
            let actor = self.actor().map_or(INTERNAL_USER, |user| user);
            return vec![event_by(actor, spec.event(), |headers| {
                put_names(headers, &spec.vhost, &spec.name);
                put_sorted(headers, spec.arguments.clone());
            })];
        }
        if has_changes && let Some(change) = self.queue_change() {
            let actor = self.actor().map_or(INTERNAL_USER, |user| user);
            let updated = change.changes_arguments().then(|| {
                event_by(actor, "queue.updated", |headers| {
                    put_names(headers, &change.vhost, &change.name);
                    put_sorted(headers, change.arguments.clone());
                })
            });
            return Vec::from_iter(updated);
        }
        if self.creation().is_some() && !applied.changes.is_empty() {
            let of_part = |part: Self| part.events(&share_of(&part, applied), topology, node);
            return self.parts().flat_map(of_part).collect();
        }
        let Some(command) = self.for_events() else { return Vec::new() };
        AppliedCommand { command: &command, applied, topology, node }.collect_events()
    }

    /// Returns the basic command that has the same events, if there are any.
    fn for_events(&self) -> Option<Cow<'_, Command>> {
        Some(match self {
            Self::Basic(command)
            | Self::WithDialects { command, .. }
            | Self::IfUnclaimed { command, .. } => Cow::Borrowed(command),
            Self::By { user, command } => Cow::Owned(command.for_events()?.into_owned().by(user)),
            Self::PutLink(spec) => Cow::Owned(spec.unowned()),
            Self::SetLinkProgress(_)
            | Self::SetPause(_)
            | Self::SetArguments(_)
            | Self::ChangeQueue(_)
            | Self::Create(_)
            | Self::ClaimQueue(_) => return None,
        })
    }
}

/// Returns the result that one part of a creation would have had by itself.
fn share_of(part: &TopologyCommand, whole: &Applied) -> Applied {
    let declared = part.basic().map(Command::inner);
    for change in &whole.changes {
        let outcome = match (declared, change) {
            (Some(Command::DeclareQueue(declare)), Change::QueueAdded(queue))
                if declare.name == queue.name =>
            {
                Outcome::QueueDeclared { created: true, queue: Arc::clone(queue) }
            }
            (Some(Command::DeclareExchange(declare)), Change::ExchangeAdded(exchange))
                if declare.name == exchange.name =>
            {
                Outcome::ExchangeDeclared { created: true }
            }
            _ => continue,
        };
        return Applied { outcome, changes: vec![change.clone()] };
    }
    Applied { outcome: Outcome::Bound { created: true }, changes: Vec::new() }
}

impl AppliedCommand<'_> {
    fn collect_events(&self) -> Vec<Event> {
        let command = self.command.inner();
        let mut events = Vec::new();
        let deleting = match command {
            Command::DeleteExchange { vhost, name, .. } if !self.applied.changes.is_empty() => {
                Some((vhost, name))
            }
            _ => None,
        };
        if let Some((vhost, name)) = deleting {
            events.push(self.event("parameter.set", |headers| {
                definitions::put_parameter_name(headers, DELETING, vhost, name);
                headers.bool("value", true);
            }));
        }
        self.push_operator_policy_events(command, &mut events);
        let mut changes: Vec<&Change> = self.applied.changes.iter().collect();
        if !matches!(command, Command::DeleteVhost { .. }) {
            changes.sort_by_key(|change| order(change));
        }
        changes.into_iter().for_each(|change| self.push_change_events(change, &mut events));
        if let Some((vhost, name)) = deleting {
            events.push(self.event("parameter.cleared", |headers| {
                definitions::put_parameter_name(headers, DELETING, vhost, name);
            }));
        }
        self.push_binding_events(command, &mut events);
        self.push_definition_events(command, &mut events);
        events
    }

    /// Builds an event attributed to the acting user.
    pub(super) fn event(
        &self,
        key: &'static str,
        fill: impl FnOnce(&mut TableWriter<'_>),
    ) -> Event {
        let actor = self.command.actor().map_or(INTERNAL_USER, |user| user);
        event_by(actor, key, fill)
    }

    /// Builds the event of a side effect. Those of a queue deletion are attributed to the broker.
    fn side_effect_event(
        &self,
        key: &'static str,
        fill: impl FnOnce(&mut TableWriter<'_>),
    ) -> Event {
        match self.command.inner() {
            Command::DeleteQueue { .. } | Command::DeleteOwned { .. } => {
                event_by(INTERNAL_USER, key, fill)
            }
            _ => self.event(key, fill),
        }
    }

    fn push_change_events(&self, change: &Change, events: &mut Vec<Event>) {
        let event = match change {
            Change::QueueAdded(queue) => {
                self.event("queue.created", |headers| put_queue(headers, queue, self.node))
            }
            Change::QueueRemoved(queue) => {
                let fill = |headers: &mut TableWriter<'_>| {
                    put_names(headers, &queue.vhost, &queue.name);
                    headers.string("type", queue.kind.module());
                };
                match self.command.inner() {
                    Command::DeleteOwned { .. } => self.side_effect_event("queue.deleted", fill),
                    _ => self.event("queue.deleted", fill),
                }
            }
            Change::ExchangeAdded(exchange) => {
                self.event("exchange.created", |headers| put_exchange(headers, exchange))
            }
            Change::ExchangeRemoved(exchange) => {
                self.side_effect_event("exchange.deleted", |headers| {
                    put_names(headers, &exchange.vhost, &exchange.name);
                })
            }
            Change::BindingRemoved(spec) => {
                self.side_effect_event("binding.deleted", |headers| put_binding(headers, spec))
            }
            Change::VhostAdded(name) => return self.vhost_added(name, events),
            Change::VhostRemoved(name) => {
                events.push(self.event("vhost.deleted", |h| h.string("name", name.as_bytes())));
                event_by(INTERNAL_USER, "vhost.down", |headers| {
                    headers.string("name", name.as_bytes());
                    headers.string("node", self.node);
                })
            }
            Change::UserAdded(name) => {
                self.event("user.created", |headers| headers.string("name", name.as_bytes()))
            }
            Change::UserRemoved(name) => {
                self.event("user.deleted", |headers| headers.string("name", name.as_bytes()))
            }
            Change::PermissionChanged { user, vhost }
                if matches!(self.command.inner(), Command::DeleteVhost { .. }) =>
            {
                self.event("permission.deleted", |headers| {
                    definitions::put_user(headers, user, vhost)
                })
            }
            Change::QueueChanged(queue) => match self.queue_policy_event(queue) {
                Some(event) => event,
                None => return,
            },
            _ => return,
        };
        events.push(event);
    }

    fn vhost_added(&self, name: &str, events: &mut Vec<Event>) {
        let Some(vhost) = self.topology.vhost(name) else { return };
        events.extend(vhost.exchanges().map(|exchange| {
            self.event("exchange.created", |headers| put_exchange(headers, exchange))
        }));
        events.push(self.event("vhost.created", |headers| put_vhost(headers, vhost, self.node)));
    }

    fn push_binding_events(&self, command: &Command, events: &mut Vec<Event>) {
        let (key, spec) = match (command, &self.applied.outcome) {
            // rabbitmq: the event is also emitted if the binding already existed
            (Command::Bind(spec), Outcome::Bound { .. }) => ("binding.created", spec),
            (Command::Unbind(spec), Outcome::Unbound { existed: true }) => {
                ("binding.deleted", spec)
            }
            _ => return,
        };
        events.push(self.event(key, |headers| put_binding(headers, spec)));
    }
}

/// Returns the rank of a change in RabbitMQ's event order.
fn order(change: &Change) -> u8 {
    match change {
        Change::ExchangeRemoved(_) => 0,
        Change::BindingRemoved(_) => 1,
        _ => 2,
    }
}

fn event_by(actor: &str, key: &'static str, fill: impl FnOnce(&mut TableWriter<'_>)) -> Event {
    Event::new(key, |headers| {
        fill(headers);
        headers.string("user_who_performed_action", actor);
    })
}

/// Writes arguments as RabbitMQ does, as a list of Erlang terms.
pub(super) fn put_arguments(headers: &mut TableWriter<'_>, key: &str, arguments: &Table) {
    headers.array(key, |list| {
        for (key, value) in arguments.iter() {
            list.string(term::field(key, value));
        }
    });
}

/// Writes arguments sorted by key.
fn put_sorted(headers: &mut TableWriter<'_>, mut arguments: Table) {
    arguments.0.sort_by(|(a, _), (b, _)| a.cmp(b));
    put_arguments(headers, "arguments", &arguments);
}

pub(super) fn put_names(headers: &mut TableWriter<'_>, vhost: &Arc<str>, name: &Arc<str>) {
    headers.string("vhost", vhost.as_bytes());
    headers.string("name", name.as_bytes());
}

fn put_queue(headers: &mut TableWriter<'_>, queue: &QueueMeta, node: &str) {
    put_names(headers, &queue.vhost, &queue.name);
    headers.string("type", queue.kind.module());
    headers.bool("durable", queue.durable);
    headers.bool("auto_delete", queue.auto_delete);
    put_sorted(headers, queue.display_arguments());
    if queue.kind != QueueKind::Stream {
        headers.bool("exclusive", queue.exclusive_owner.is_some());
    }
    if queue.kind == QueueKind::Classic {
        let owner = queue.exclusive_owner.map(|owner| super::erlang_pid(node, owner, 0));
        headers.string("owner_pid", owner.unwrap_or_default());
        headers.string("leader", node);
        headers.array("members", |members| members.string(node));
    }
}

fn put_exchange(headers: &mut TableWriter<'_>, exchange: &Exchange) {
    put_names(headers, &exchange.vhost, &exchange.name);
    headers.string("type", exchange.type_name());
    headers.bool("durable", exchange.durable);
    headers.bool("auto_delete", exchange.auto_delete);
    headers.bool("internal", exchange.internal);
    put_arguments(headers, "arguments", &exchange.declaration().arguments);
    let policy = exchange.policy.as_ref().map_or("", |policy| &policy.name);
    headers.string("policy", policy);
}

fn put_binding(headers: &mut TableWriter<'_>, spec: &BindingSpec) {
    headers.string("source_name", spec.source.as_bytes());
    headers.string("source_kind", "exchange");
    let (kind, name) = match &spec.destination {
        Destination::Exchange(name) => ("exchange", name),
        Destination::Queue(name) => ("queue", name),
    };
    headers.string("destination_name", name.as_bytes());
    headers.string("destination_kind", kind);
    headers.string("routing_key", &spec.key);
    put_sorted(headers, spec.arguments.clone());
    headers.string("vhost", spec.vhost.as_bytes());
}

pub(super) fn put_vhost(headers: &mut TableWriter<'_>, vhost: &Vhost, node: &str) {
    let info = vhost.info();
    headers.string("name", info.name.as_bytes());
    headers.string("description", info.description.as_bytes());
    headers.array("tags", |tags| info.tags.iter().for_each(|tag| tags.string(tag.as_bytes())));
    let queue_type = info.default_queue_type.unwrap_or_default().name();
    headers.string("default_queue_type", queue_type);
    headers.string("metadata", {
        let tags: Vec<_> = info.tags.iter().map(|tag| term::atom(tag)).collect();
        let description = term::binary(info.description.as_bytes());
        let queue_type = term::binary(queue_type.as_bytes());
        let tags = tags.join(",");
        format!(
            "#{{description => {description},tags => [{tags}],default_queue_type => {queue_type}}}"
        )
    });
    headers.bool("protected_from_deletion", info.protected);
    headers.bool("tracing", info.tracing);
    headers.table("cluster_state", |nodes| nodes.string(node, "running"));
}
