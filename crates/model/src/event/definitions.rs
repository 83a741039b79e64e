//! Events for users, permissions, limits, policies and parameters.
// rabbitmq: event exchange plugin

use super::Event;
use super::changes::{AppliedCommand, put_names, put_vhost};
use crate::command::{Command, Outcome, PolicySpec, UserLimit};
use crate::parameter::{ParameterValue, owner, uris};
use crate::queue_meta::QueueMeta;
use leveret_codec::{TableWriter, ValueView};
use std::sync::Arc;

impl AppliedCommand<'_> {
    /// Appends the events for definitions. They are derived from the command, because its changes
    /// carry too little detail.
    pub(super) fn push_definition_events(&self, command: &Command, events: &mut Vec<Event>) {
        match command {
            Command::PutVhost(spec)
                if self.applied.outcome == (Outcome::Put { created: false }) =>
            {
                let Some(vhost) = self.topology.vhost(&spec.name) else { return };
                events.push(self.event("vhost.updated", |headers| {
                    put_vhost(headers, vhost, self.node);
                    headers.bool("deletion_protection", vhost.info().protected);
                }));
            }
            Command::SetVhostLimit { vhost, .. } => self.push_vhost_limit_events(vhost, events),
            _ if self.push_user_events(command, events) => {}
            Command::SetPermission(spec) => {
                events.push(self.event("permission.created", |headers| {
                    put_user(headers, &spec.user, &spec.vhost);
                    put_patterns(headers, Some(&spec.configure), &spec.write, &spec.read);
                }));
            }
            Command::ClearPermission { user, vhost } => {
                events.push(self.event("permission.deleted", |h| put_user(h, user, vhost)));
            }
            Command::SetTopicPermission(spec) => {
                events.push(self.event("topic.permission.created", |headers| {
                    put_user(headers, &spec.user, &spec.vhost);
                    headers.string("exchange", spec.exchange.as_bytes());
                    put_patterns(headers, None, &spec.write, &spec.read);
                }));
            }
            Command::ClearTopicPermission { user, vhost, .. } => {
                events.push(self.event("topic.permission.deleted", |h| put_user(h, user, vhost)));
            }
            // rabbitmq: setting an unchanged value emits no event
            _ if self.applied.changes.is_empty() => {}
            other => self.push_parameter_events(other, events),
        }
    }

    /// Appends the events of a command that changes a user record. Returns false for other
    /// commands.
    fn push_user_events(&self, command: &Command, events: &mut Vec<Event>) -> bool {
        let tags_set = |name: &Arc<str>, tags: &[Arc<str>]| {
            self.event("user.tags.set", |headers| {
                headers.string("name", name.as_bytes());
                headers.array("tags", |list| {
                    tags.iter().for_each(|tag| list.string(tag.as_bytes()));
                });
            })
        };
        let named = |key, name: &Arc<str>| self.event(key, |h| h.string("name", name.as_bytes()));
        match command {
            Command::PutUser(spec) => {
                let created = self.applied.outcome == (Outcome::Put { created: true });
                match (created, &spec.password) {
                    (true, _) if spec.tags.is_empty() => {}
                    (true, _) => events.push(tags_set(&spec.name, &spec.tags)),
                    // rabbitmq: removing the password this way emits no event
                    (false, None) => {}
                    (false, Some(_)) => {
                        events.push(named("user.password.changed", &spec.name));
                        events.push(tags_set(&spec.name, &spec.tags));
                    }
                }
            }
            Command::SetUserTags { name, tags } => events.push(tags_set(name, tags)),
            Command::SetUserPassword { name, password } => events.push(match password {
                Some(_) => named("user.password.changed", name),
                None => named("user.password.cleared", name),
            }),
            Command::SetUserLimit { user, limit, value } => {
                let key = if value.is_some() { "user.limits.set" } else { "user.limits.cleared" };
                events.push(self.event(key, |headers| {
                    let name = match limit {
                        UserLimit::Channels => "max-channels",
                        UserLimit::Connections => "max-connections",
                    };
                    headers.string("name", LIMITS);
                    put_limit(headers, name, *value);
                    headers.string("username", user.as_bytes());
                }));
            }
            _ => return false,
        }
        true
    }

    /// Appends the parameter events of an operator policy, which RabbitMQ also treats as a
    /// parameter.
    pub(super) fn push_operator_policy_events(&self, command: &Command, events: &mut Vec<Event>) {
        const COMPONENT: &str = "operator_policy";
        match command {
            _ if self.applied.changes.is_empty() => {}
            Command::PutOperatorPolicy(spec) => {
                events.push(self.event("parameter.set", |headers| {
                    put_parameter_name(headers, COMPONENT, &spec.vhost, &spec.name);
                    headers.table("value", |value| put_policy(value, spec));
                }))
            }
            Command::DeleteOperatorPolicy { vhost, name } => {
                events.push(self.event("parameter.cleared", |headers| {
                    put_parameter_name(headers, COMPONENT, vhost, name);
                }));
            }
            _ => {}
        }
    }

    /// Appends the events that list the vhost's current limits.
    fn push_vhost_limit_events(&self, name: &Arc<str>, events: &mut Vec<Event>) {
        let Some(vhost) = self.topology.vhost(name) else { return };
        let limits = vhost.limits();
        let put = |headers: &mut TableWriter<'_>| {
            put_limit(headers, "max-connections", limits.connections);
            put_limit(headers, "max-queues", limits.queues);
        };
        events.push(self.event("parameter.set", |headers| {
            put_parameter_name(headers, "vhost-limits", name, &LIMITS.into());
            if limits.connections.or(limits.queues).is_some() {
                headers.table("value", put);
            } else {
                // rabbitmq: no limits are encoded as an empty list
                headers.array("value", |_| ());
            }
        }));
        events.push(self.event("vhost.limits.set", |headers| {
            put_names(headers, name, &LIMITS.into());
            put(headers);
        }));
    }

    /// Builds the event for a queue whose policy changed.
    pub(super) fn queue_policy_event(&self, queue: &QueueMeta) -> Option<Event> {
        let fill = |headers: &mut TableWriter<'_>| {
            put_names(headers, &queue.vhost, &queue.name);
            headers.string("type", queue.kind.module());
        };
        match self.command.inner() {
            Command::PutPolicy(spec) | Command::PutOperatorPolicy(spec) => {
                Some(self.event("queue.policy.updated", |headers| {
                    fill(headers);
                    put_policy(headers, spec);
                }))
            }
            Command::DeletePolicy { .. } | Command::DeleteOperatorPolicy { .. } => {
                Some(self.event("queue.policy.cleared", fill))
            }
            _ => None,
        }
    }

    fn push_parameter_events(&self, command: &Command, events: &mut Vec<Event>) {
        events.push(match command {
            // rabbitmq: an operator policy uses the same event name
            Command::PutPolicy(spec) | Command::PutOperatorPolicy(spec) => {
                self.event("policy.set", |headers| {
                    put_names(headers, &spec.vhost, &spec.name);
                    put_policy(headers, spec);
                })
            }
            Command::DeletePolicy { vhost, name } => {
                self.event("policy.cleared", |headers| put_names(headers, vhost, name))
            }
            Command::DeleteOperatorPolicy { vhost, name } => {
                self.event("operator.policy.cleared", |headers| put_names(headers, vhost, name))
            }
            Command::PutParameter { vhost, component, name, value } => {
                self.event("parameter.set", |headers| {
                    put_parameter_name(headers, component, vhost, name);
                    let redacted = owner::is_owned(component).then(|| uris::without_secrets(value));
                    put_parameter(headers, "value", redacted.as_ref().unwrap_or(value));
                })
            }
            Command::DeleteParameter { vhost, component, name } => {
                self.event("parameter.cleared", |headers| {
                    put_parameter_name(headers, component, vhost, name);
                })
            }
            Command::PutGlobalParameter { name, value } => self.event("parameter.set", |headers| {
                put_global_name(headers, name);
                put_parameter(headers, "value", value);
            }),
            Command::DeleteGlobalParameter { name } => {
                self.event("parameter.cleared", |headers| put_global_name(headers, name))
            }
            _ => return,
        });
    }
}

/// The parameter name under which the limits of a user or vhost are reported.
const LIMITS: &str = "limits";

pub(super) fn put_user(headers: &mut TableWriter<'_>, user: &Arc<str>, vhost: &Arc<str>) {
    headers.string("user", user.as_bytes());
    headers.string("vhost", vhost.as_bytes());
}

fn put_patterns(headers: &mut TableWriter<'_>, configure: Option<&str>, write: &str, read: &str) {
    if let Some(configure) = configure {
        headers.string("configure", configure.as_bytes());
    }
    headers.string("write", write.as_bytes());
    headers.string("read", read.as_bytes());
}

fn put_limit(headers: &mut TableWriter<'_>, name: &str, value: Option<u64>) {
    if let Some(value) = value {
        headers.long(name, i64::try_from(value).unwrap_or(i64::MAX));
    }
}

fn put_policy(headers: &mut TableWriter<'_>, spec: &PolicySpec) {
    headers.string("pattern", spec.pattern.as_bytes());
    headers.string("apply-to", spec.apply_to.name());
    headers.long("priority", spec.priority);
    headers.table("definition", |table| {
        spec.definition.iter().for_each(|(key, value)| put_parameter(table, key, value));
    });
}

pub(super) fn put_parameter_name(
    headers: &mut TableWriter<'_>,
    component: &str,
    vhost: &Arc<str>,
    name: &Arc<str>,
) {
    put_names(headers, vhost, name);
    headers.string("component", component);
}

fn put_global_name(headers: &mut TableWriter<'_>, name: &Arc<str>) {
    headers.string("name", name.as_bytes());
    headers.string("component", "global");
}

/// Writes a policy or parameter value.
fn put_parameter(headers: &mut TableWriter<'_>, key: &str, value: &ParameterValue) {
    match value {
        // rabbitmq: an atom
        ParameterValue::Null => headers.string(key, "null"),
        ParameterValue::Bool(value) => headers.bool(key, *value),
        ParameterValue::Integer(value) => headers.long(key, *value),
        ParameterValue::Float(value) => headers.value(key, ValueView::Double(*value)),
        ParameterValue::String(text) => headers.string(key, text.as_bytes()),
        ParameterValue::List(values) => headers.array(key, |list| {
            for value in values {
                match value {
                    ParameterValue::Integer(value) => list.value(ValueView::Long(*value)),
                    ParameterValue::Bool(value) => list.value(ValueView::Bool(*value)),
                    value => {
                        if let Some(text) = value.as_str() {
                            list.string(text);
                        }
                    }
                }
            }
        }),
        ParameterValue::Object(fields) => headers.table(key, |table| {
            fields.iter().for_each(|(key, value)| put_parameter(table, key, value));
        }),
    }
}
