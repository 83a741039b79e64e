//! Runtime parameters. Definitions files also use them to set policies, operator policies and vhost
//! limits, so those components map to the corresponding records.
// rabbitmq: runtime parameters

use super::{Changes, Topology, Vhost, VhostLimits};
use crate::auth::Dialect;
use crate::command::{ApplyTo, Change, Command, LinkSpec, Outcome, PolicySpec, VhostLimit};
use crate::error::BrokerError;
use crate::footprint;
use crate::link::LinkProgress;
use crate::parameter::owner::{Ownership, is_owned};
use crate::parameter::term::{term, term_pairs};
use crate::parameter::{ParameterValue, links};
use crate::policy::PolicyOwner;
use std::sync::Arc;

pub(super) const POLICY: &str = "policy";
const OPERATOR_POLICY: &str = "operator_policy";
const VHOST_LIMITS: &str = "vhost-limits";

/// The key of the pattern in a policy that is set as a parameter.
pub(crate) const PATTERN: &str = "pattern";

/// A stored shovel, upstream or upstream set.
#[derive(Debug)]
pub(super) struct LinkParameter {
    /// The user's JSON.
    pub(super) value: ParameterValue,
    /// `None` for a link that is stored stopped.
    pub(super) ownership: Option<Ownership>,
    /// It stays when the parameter is set again.
    pub(super) progress: Option<LinkProgress>,
}

impl Topology {
    /// Returns the global parameters, sorted by name.
    pub fn global_parameters(&self) -> impl Iterator<Item = (&Arc<str>, &ParameterValue)> {
        self.global_parameters.iter()
    }

    /// Looks up a global parameter.
    #[must_use]
    pub fn global_parameter(&self, name: &str) -> Option<&ParameterValue> {
        self.global_parameters.get(name)
    }

    pub(super) fn put_parameter(
        &mut self,
        vhost: &Arc<str>,
        component: &Arc<str>,
        name: &Arc<str>,
        value: &ParameterValue,
        dialect: Dialect,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        match &**component {
            POLICY => {
                self.put_policy(PolicyOwner::User, &policy(vhost, name, value)?, dialect, changes)
            }
            OPERATOR_POLICY => self.put_policy(
                PolicyOwner::Operator,
                &policy(vhost, name, value)?,
                dialect,
                changes,
            ),
            VHOST_LIMITS => {
                check_limits(value)?;
                let had = self.put_vhost_limits(vhost, value, changes)?;
                Ok(Outcome::Put { created: !had })
            }
            _ => {
                let link = LinkParameter { value: value.clone(), ownership: None, progress: None };
                self.store_link(vhost, component, name, link, changes)
            }
        }
    }

    pub(super) fn put_link(
        &mut self,
        spec: &LinkSpec,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let value = spec.value.clone();
        let ownership = Some(spec.ownership.clone());
        let link = LinkParameter { value, ownership, progress: None };
        self.store_link(&spec.vhost, &spec.component, &spec.name, link, changes)
    }

    fn store_link(
        &mut self,
        vhost: &Arc<str>,
        component: &Arc<str>,
        name: &Arc<str>,
        mut link: LinkParameter,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        if !is_owned(component) {
            return Err(unknown_component(component));
        }
        let key = (component.clone(), name.clone());
        let Vhost { parameters, parameter_bytes, .. } = self.vhost_mut(vhost)?;
        *parameter_bytes += footprint::parameter(name, &link.value);
        link.progress = parameters.get_mut(&key).and_then(|old| old.progress.take());
        let old = parameters.insert(key, link);
        *parameter_bytes -= old.as_ref().map_or(0, |old| footprint::parameter(name, &old.value));
        changes.push(Change::ParametersChanged { vhost: Some(vhost.clone()) });
        Ok(Outcome::Put { created: old.is_none() })
    }

    pub(super) fn delete_parameter(
        &mut self,
        vhost: &Arc<str>,
        component: &Arc<str>,
        name: &Arc<str>,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        match &**component {
            POLICY => self.delete_policy(PolicyOwner::User, vhost, name, changes),
            OPERATOR_POLICY => self.delete_policy(PolicyOwner::Operator, vhost, name, changes),
            VHOST_LIMITS => {
                let existed = self.put_vhost_limits(vhost, &ParameterValue::default(), changes)?;
                Ok(Outcome::Deleted { existed })
            }
            _ => {
                let key = (component.clone(), name.clone());
                let Vhost { parameters, parameter_bytes, .. } = self.vhost_mut(vhost)?;
                let old = parameters.remove(&key);
                if let Some(old) = &old {
                    *parameter_bytes -= footprint::parameter(name, &old.value);
                    changes.push(Change::ParametersChanged { vhost: Some(vhost.clone()) });
                }
                Ok(Outcome::Deleted { existed: old.is_some() })
            }
        }
    }

    /// Replaces all limits of a vhost, and clears those that `value` omits. Returns whether the
    /// vhost had any.
    fn put_vhost_limits(
        &mut self,
        vhost: &Arc<str>,
        value: &ParameterValue,
        changes: &mut Changes,
    ) -> Result<bool, BrokerError> {
        let had = self.vhost_mut(vhost)?.limits != VhostLimits::default();
        // A negative number means unlimited.
        let limit = |key| value.get(key).and_then(|v| u64::try_from(v.as_i64()?).ok());
        let connections = limit("max-connections");
        self.set_vhost_limit(vhost, VhostLimit::Connections, connections, changes)?;
        self.set_vhost_limit(vhost, VhostLimit::Queues, limit("max-queues"), changes)?;
        Ok(had)
    }

    pub(super) fn put_global_parameter(
        &mut self,
        name: &Arc<str>,
        value: &ParameterValue,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let old = self.global_parameters.insert(name.clone(), value.clone());
        self.global_parameter_bytes += footprint::parameter(name, value);
        self.global_parameter_bytes -=
            old.as_ref().map_or(0, |old| footprint::parameter(name, old));
        changes.push(Change::ParametersChanged { vhost: None });
        Ok(Outcome::Put { created: old.is_none() })
    }

    pub(super) fn delete_global_parameter(
        &mut self,
        name: &str,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let old = self.global_parameters.remove(name);
        if let Some(old) = &old {
            self.global_parameter_bytes -= footprint::parameter(name, old);
            changes.push(Change::ParametersChanged { vhost: None });
        }
        Ok(Outcome::Deleted { existed: old.is_some() })
    }
}

/// Returns whether the parameters of a component are policies.
pub(crate) fn is_policy(component: &str) -> bool {
    matches!(component, POLICY | OPERATOR_POLICY)
}

/// Returns the policy that a command sets, in any of its forms.
pub(super) fn policy_of(command: &Command) -> Option<(PolicyOwner, PolicySpec)> {
    match command {
        Command::PutPolicy(spec) => Some((PolicyOwner::User, spec.clone())),
        Command::PutOperatorPolicy(spec) => Some((PolicyOwner::Operator, spec.clone())),
        Command::PutParameter { vhost, component, name, value } => {
            Some((policy_owner(component)?, policy(vhost, name, value).ok()?))
        }
        _ => None,
    }
}

/// Returns the owner, the vhost and the name of the policy that a command deletes.
pub(super) fn deleted_policy(command: &Command) -> Option<(PolicyOwner, &str, &Arc<str>)> {
    match command {
        Command::DeletePolicy { vhost, name } => Some((PolicyOwner::User, vhost, name)),
        Command::DeleteOperatorPolicy { vhost, name } => Some((PolicyOwner::Operator, vhost, name)),
        Command::DeleteParameter { vhost, component, name } => {
            Some((policy_owner(component)?, vhost, name))
        }
        _ => None,
    }
}

fn policy_owner(component: &str) -> Option<PolicyOwner> {
    match component {
        POLICY => Some(PolicyOwner::User),
        OPERATOR_POLICY => Some(PolicyOwner::Operator),
        _ => None,
    }
}

fn unknown_component(component: &str) -> BrokerError {
    BrokerError::Validation(format!("component {component} not found").into())
}

/// Rejects a malformed limits object, which would otherwise clear the existing limits.
// rabbitmq: seen with 3.10 and 4.3
fn check_limits(value: &ParameterValue) -> Result<(), BrokerError> {
    const LIMITS: [&str; 2] = ["max-queues", "max-connections"];
    let invalid = |text: String| Err(BrokerError::Validation(text.into()));
    let Ok(limits) = links::object(value) else {
        return invalid(format!("limits not a list {}", term(value)));
    };
    let mut unknown: Vec<_> =
        limits.iter().filter(|(name, _)| !LIMITS.contains(&&**name)).collect();
    unknown.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut errors = Vec::new();
    if !unknown.is_empty() {
        errors.push(format!("Unrecognised terms {} in limits", term_pairs(&unknown)));
    }
    for name in LIMITS {
        let given = limits.iter().find(|(key, _)| &**key == name).map(|(_, n)| n);
        if let Some(n) = given.filter(|n| n.as_i64().is_none()) {
            errors.push(links::type_error(name, "a number", n));
        }
    }
    if errors.is_empty() { Ok(()) } else { invalid(errors.join("\n")) }
}

/// Parses a policy from the value of a parameter.
fn policy(
    vhost: &Arc<str>,
    name: &Arc<str>,
    value: &ParameterValue,
) -> Result<PolicySpec, BrokerError> {
    let missing = |key: &str| {
        BrokerError::Validation(format!("Key \"{key}\" not found in \"{name}\"").into())
    };
    let text = |key| value.get(key).and_then(ParameterValue::as_str);
    let apply_to = match text("apply-to") {
        None => ApplyTo::All,
        Some(word) => ApplyTo::parse(word).ok_or_else(|| {
            BrokerError::Validation(format!("{word} is not a valid apply-to value").into())
        })?,
    };
    let definition = value.get("definition").and_then(ParameterValue::as_object);
    Ok(PolicySpec {
        vhost: vhost.clone(),
        name: name.clone(),
        pattern: text(PATTERN).ok_or_else(|| missing(PATTERN))?.into(),
        apply_to,
        priority: value.get("priority").and_then(ParameterValue::as_i64).unwrap_or(0),
        definition: definition.ok_or_else(|| missing("definition"))?.to_vec(),
    })
}
