//! Describes applied commands for the timeline. Passwords and the values of parameters, which may
//! hold URIs with passwords, are left out.

use super::Audience::{Administrator, Management, Policymaker};
use super::{Audience, Note, VHOST_DELETED};
use crate::command::{
    Applied, BindingSpec, Change, Command, Destination, Outcome, PolicySpec, TopologyCommand,
    UserLimit, VhostLimit,
};
use crate::parameter::ParameterValue;
use crate::queue_meta::QueueMeta;
use crate::time::Timestamp;
use crate::topology::Topology;
use std::sync::Arc;

impl TopologyCommand {
    /// Returns the note of the applied command. Declares, binds and commands that changed nothing
    /// have none.
    #[must_use]
    pub fn note(&self, applied: &Applied, topology: &Topology, at: Timestamp) -> Option<Note> {
        let change = AppliedChange { applied, topology, at };
        let note = match self {
            Self::Basic(command)
            | Self::WithDialects { command, .. }
            | Self::IfUnclaimed { command, .. } => change.describe(command),
            Self::By { command, .. } => command.note(applied, topology, at),
            Self::PutLink(spec) => change.describe(&spec.unowned()),
            Self::SetPause(spec) => (!applied.changes.is_empty()).then(|| {
                let event = if spec.pause.is_some() { "queue.paused" } else { "queue.resumed" };
                change.note(event, Management, "").about(Some(&spec.vhost), &spec.name)
            }),
            Self::SetArguments(spec) => (!applied.changes.is_empty()).then(|| {
                let note = change.note(spec.event(), Management, "its arguments were changed");
                note.about(Some(&spec.vhost), &spec.name)
            }),
            Self::ChangeQueue(spec) => (!applied.changes.is_empty()).then(|| {
                let note = change.note("queue.updated", Management, spec.summary());
                note.about(Some(&spec.vhost), &spec.name)
            }),
            Self::SetLinkProgress(_) | Self::Create(_) | Self::ClaimQueue(_) => None,
        };
        Some(note?.by(self.actor()))
    }
}

struct AppliedChange<'a> {
    applied: &'a Applied,
    topology: &'a Topology,
    at: Timestamp,
}

impl AppliedChange<'_> {
    fn describe(&self, command: &Command) -> Option<Note> {
        match (command.inner(), &self.applied.outcome) {
            (Command::Unbind(spec), Outcome::Unbound { existed: true }) => self.unbound(spec),
            _ if self.applied.changes.is_empty() => None,
            (Command::DeleteQueue { .. }, _) => self.queue_deleted(command.actor()),
            (Command::DeleteExchange { vhost, name, .. }, _) => {
                Some(self.note("exchange.deleted", Management, "").about(Some(vhost), name))
            }
            (Command::CollectExchange { vhost, name }, _) => {
                let note = self.note("exchange.deleted", Management, "it had no bindings left");
                Some(note.about(Some(vhost), name))
            }
            (other, _) => self.of_vhost_or_user(other).or_else(|| self.of_parameter(other)),
        }
    }

    fn note(&self, event: &'static str, audience: Audience, detail: impl Into<String>) -> Note {
        Note::new(event, audience, self.at, detail)
    }

    fn queue_deleted(&self, user: Option<&Arc<str>>) -> Option<Note> {
        let queue = self.applied.changes.iter().find_map(|change| match change {
            Change::QueueRemoved(queue) if queue.exclusive_owner.is_none() => Some(queue),
            _ => None,
        })?;
        let event = if is_temporary(queue) { "temporary_queue.deleted" } else { "queue.deleted" };
        let detail = match user {
            Some(_) => "",
            None if queue.auto_delete || queue.settings.expires.is_some() => "it was unused",
            None => "the broker deleted it",
        };
        Some(self.note(event, Management, detail).about(Some(&queue.vhost), &queue.name))
    }

    fn unbound(&self, spec: &BindingSpec) -> Option<Note> {
        let BindingSpec { vhost, source, destination, key, .. } = spec;
        if let Destination::Queue(name) = destination
            && self.topology.queue(vhost, name).is_some_and(|queue| is_temporary(queue))
        {
            return None;
        }
        let detail = format!("from exchange '{source}', key '{}'", String::from_utf8_lossy(key));
        let note = self.note("binding.deleted", Management, detail);
        Some(note.about(Some(vhost), destination.name()))
    }

    fn of_vhost_or_user(&self, command: &Command) -> Option<Note> {
        let is_new = self.applied.outcome == Outcome::Put { created: true };
        let tagged = |tags: &[Arc<str>]| format!("tags [{}]", tags.join(", "));
        let (event, vhost, name, detail) = match command {
            Command::PutVhost(spec) => {
                let event = if is_new { "vhost.created" } else { "vhost.updated" };
                (event, Some(&spec.name), &spec.name, String::new())
            }
            Command::DeleteVhost { name } => (VHOST_DELETED, Some(name), name, String::new()),
            Command::SetVhostLimit { vhost, limit, value } => {
                let limit = match limit {
                    VhostLimit::Connections => "max-connections",
                    VhostLimit::Queues => "max-queues",
                };
                ("vhost.updated", Some(vhost), vhost, describe_limit(limit, *value))
            }
            Command::SetTracing { vhost, on } => {
                let detail = if *on { "tracing on" } else { "tracing off" };
                ("vhost.updated", Some(vhost), vhost, detail.into())
            }
            Command::PutUser(spec) => {
                let event = if is_new { "user.created" } else { "user.updated" };
                (event, None, &spec.name, tagged(&spec.tags))
            }
            Command::DeleteUser { name } => ("user.deleted", None, name, String::new()),
            Command::SetUserTags { name, tags } => ("user.updated", None, name, tagged(tags)),
            Command::SetUserPassword { name, password } => {
                let detail = if password.is_some() { "password set" } else { "password cleared" };
                ("user.updated", None, name, detail.into())
            }
            Command::SetUserLimit { user, limit, value } => {
                let limit = match limit {
                    UserLimit::Channels => "max-channels",
                    UserLimit::Connections => "max-connections",
                };
                ("user.updated", None, user, describe_limit(limit, *value))
            }
            Command::SetPermission(it) => {
                let configure = &it.configure;
                let write = &it.write;
                let read = &it.read;
                let detail = format!("configure '{configure}', write '{write}', read '{read}'");
                ("permission.set", Some(&it.vhost), &it.user, detail)
            }
            Command::ClearPermission { user, vhost } => {
                ("permission.cleared", Some(vhost), user, String::new())
            }
            Command::SetTopicPermission(it) => {
                let exchange = &it.exchange;
                let write = &it.write;
                let read = &it.read;
                let detail = format!("exchange '{exchange}', write '{write}', read '{read}'");
                ("topic_permission.set", Some(&it.vhost), &it.user, detail)
            }
            Command::ClearTopicPermission { user, vhost, exchange } => {
                let detail = exchange.as_ref().map(|name| format!("exchange '{name}'"));
                ("topic_permission.cleared", Some(vhost), user, detail.unwrap_or_default())
            }
            _ => return None,
        };
        Some(self.note(event, Administrator, detail).about(vhost, name))
    }

    fn of_parameter(&self, command: &Command) -> Option<Note> {
        let (event, vhost, name, detail) = match command {
            Command::PutPolicy(it) => {
                ("policy.set", Some(&it.vhost), &it.name, describe_policy(it))
            }
            Command::DeletePolicy { vhost, name } => {
                ("policy.cleared", Some(vhost), name, String::new())
            }
            Command::PutOperatorPolicy(it) => {
                ("operator_policy.set", Some(&it.vhost), &it.name, describe_policy(it))
            }
            Command::DeleteOperatorPolicy { vhost, name } => {
                ("operator_policy.cleared", Some(vhost), name, String::new())
            }
            Command::PutParameter { vhost, component, name, .. } => {
                ("parameter.set", Some(vhost), name, component.to_string())
            }
            Command::DeleteParameter { vhost, component, name } => {
                ("parameter.cleared", Some(vhost), name, component.to_string())
            }
            Command::PutGlobalParameter { name, .. } => {
                ("parameter.set", None, name, "global".into())
            }
            Command::DeleteGlobalParameter { name } => {
                ("parameter.cleared", None, name, "global".into())
            }
            _ => return None,
        };
        let audience = if vhost.is_some() { Policymaker } else { Administrator };
        Some(self.note(event, audience, detail).about(vhost, name))
    }
}

/// Returns whether a queue is of a kind that applications create and delete all the time.
fn is_temporary(queue: &QueueMeta) -> bool {
    queue.auto_delete || queue.exclusive_owner.is_some() || queue.name.starts_with("amq.gen-")
}

fn describe_limit(name: &str, value: Option<u64>) -> String {
    value.map_or_else(|| format!("{name} cleared"), |value| format!("{name} = {value}"))
}

fn describe_policy(spec: &PolicySpec) -> String {
    let definition = describe_fields(&spec.definition);
    let target = spec.apply_to.name();
    format!("{definition} for {target} matching '{}', priority {}", spec.pattern, spec.priority)
}

fn describe_fields(fields: &[(Arc<str>, ParameterValue)]) -> String {
    let fields = fields.iter().map(|(key, value)| format!("{key}: {}", describe_value(value)));
    format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
}

fn describe_value(value: &ParameterValue) -> String {
    match value {
        ParameterValue::Null => "null".into(),
        ParameterValue::Bool(value) => value.to_string(),
        ParameterValue::Integer(value) => value.to_string(),
        ParameterValue::Float(value) => value.to_string(),
        ParameterValue::String(text) => format!("'{text}'"),
        ParameterValue::List(values) => {
            format!("[{}]", values.iter().map(describe_value).collect::<Vec<_>>().join(", "))
        }
        ParameterValue::Object(fields) => describe_fields(fields),
    }
}
