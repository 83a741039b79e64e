//! Validates policy definitions against the argument table. The error texts are RabbitMQ's.
// rabbitmq: policy validators

use super::PolicyOwner;
use crate::arguments::{ALL_KINDS, Allowed, Merge, PolicyKey, is_header_name, max_age_ms, table};
use crate::error::BrokerError;
use crate::parameter::ParameterValue;
use crate::parameter::term::{term, term_pairs};
use std::sync::Arc;

type Definition = [(Arc<str>, ParameterValue)];

/// Returns the mask of the queue types that support every key of a definition.
pub(super) fn supporting_kinds(definition: &Definition) -> u8 {
    definition
        .iter()
        .filter_map(|(name, _)| find(name))
        .fold(ALL_KINDS, |kinds, key| kinds & key.kinds)
}

/// Returns the first key of a definition that 0.1.0 does not know.
pub(crate) fn level_1_key(definition: &Definition) -> Option<&'static str> {
    let mut keys = definition.iter().filter_map(|(name, _)| find(name));
    keys.find(|key| key.since_level_1).map(|key| key.name)
}

/// Validates the keys of a definition in alphabetical order. Unknown keys are reported after
/// invalid values.
// rabbitmq: seen with 3.10 and 4.3
pub(super) fn validate(definition: &Definition, owner: PolicyOwner) -> Result<(), BrokerError> {
    if definition.is_empty() {
        return Err(invalid("no policy provided".into()));
    }
    let known =
        |name: &str| find(name).is_some_and(|key| key.operator || owner == PolicyOwner::User);
    let mut by_name: Vec<_> = definition.iter().collect();
    by_name.sort_by(|(a, _), (b, _)| a.cmp(b));
    let (known, unknown): (Vec<_>, Vec<_>) = by_name.into_iter().partition(|(name, _)| known(name));
    for (name, value) in known {
        if let Some(key) = find(name) {
            key.check(value)?;
        }
    }
    if !unknown.is_empty() {
        let text = format!("{} are not recognised policy settings", term_pairs(&unknown));
        return Err(invalid(text));
    }
    validate_ha(definition, owner)
}

fn find(name: &str) -> Option<&'static PolicyKey> {
    table::policy_key(name).map(|(key, _)| key)
}

impl PolicyKey {
    fn check(&self, value: &ParameterValue) -> Result<(), BrokerError> {
        let is_valid = match self.allowed {
            Allowed::AtLeast(min) => value.as_i64().is_some_and(|value| value >= min),
            Allowed::Between(low, high) => value
                .as_i64()
                .and_then(|value| u64::try_from(value).ok())
                .is_some_and(|value| (low..=high).contains(&value)),
            Allowed::OneOf(words) => value.as_str().is_some_and(|word| words.contains(&word)),
            Allowed::HeaderName => value.as_str().is_some_and(is_header_name),
            Allowed::MaxAge => {
                let age = value.as_str().and_then(|age| max_age_ms(age.as_bytes()));
                age.is_some_and(|age| age > 0)
            }
            Allowed::Text => value.as_str().is_some(),
            Allowed::Promote => {
                if !is_promote(value) {
                    return Err(invalid(format!(
                        "{} must be \"always\" or \"when-synced\", got {}",
                        self.name,
                        term(value)
                    )));
                }
                true
            }
            Allowed::Any => true,
        };
        if is_valid {
            Ok(())
        } else {
            Err(invalid(format!("{} is not {}", term(value), self.expected)))
        }
    }
}

/// Returns whether the key controls mirror promotion. An operator policy may set such a key without
/// `ha-mode`, as a default for policies that omit it.
fn is_promote_key(name: &str) -> bool {
    table::policy_key(name).is_some_and(|(_, merge)| merge == Merge::OperatorDefault)
}

// A boolean is accepted too: true means always.
fn is_promote(value: &ParameterValue) -> bool {
    value.as_bool().is_some() || matches!(value.as_str(), Some("always" | "when-synced"))
}

fn validate_ha(definition: &Definition, owner: PolicyOwner) -> Result<(), BrokerError> {
    let get = |key: &str| definition.iter().find(|(name, _)| &**name == key).map(|(_, v)| v);
    let Some(mode) = get("ha-mode") else {
        let is_default = |name: &str| owner == PolicyOwner::Operator && is_promote_key(name);
        let needs_mode = |name: &str| name.starts_with("ha-") && !is_default(name);
        if definition.iter().any(|(name, _)| needs_mode(name)) {
            return Err(invalid(
                "ha-mode must be specified to specify ha-params, ha-sync-mode or \
                 ha-promote-on-shutdown"
                    .into(),
            ));
        }
        return Ok(());
    };
    validate_ha_params(mode, get("ha-params"))?;
    if let Some(value) = get("ha-sync-mode")
        && !matches!(value.as_str(), Some("automatic" | "manual"))
    {
        let text = format!("ha-sync-mode must be \"manual\" or \"automatic\", got {}", term(value));
        return Err(invalid(text));
    }
    if let Some(value) = get("ha-sync-batch-size")
        && value.as_i64().is_none_or(|size| size < 1)
    {
        let text =
            format!("ha-sync-batch-size takes an integer greater than 0, {} given", term(value));
        return Err(invalid(text));
    }
    Ok(())
}

fn validate_ha_params(
    mode: &ParameterValue,
    params: Option<&ParameterValue>,
) -> Result<(), BrokerError> {
    let given = params.map_or_else(|| "none".to_owned(), term);
    let text = match mode.as_str() {
        Some("all") if params.is_none() => return Ok(()),
        Some("all") => format!("ha-mode=\"all\" does not take parameters, got {given}"),
        Some("exactly") => {
            if params.and_then(ParameterValue::as_i64).is_some_and(|n| n >= 1) {
                return Ok(());
            }
            format!("ha-mode=\"exactly\" takes an integer, {given} given")
        }
        Some("nodes") => {
            let names = params.and_then(ParameterValue::as_list).unwrap_or_default();
            if !names.is_empty() && names.iter().all(|name| name.as_str().is_some()) {
                return Ok(());
            }
            format!("ha-mode=\"nodes\" takes a non-empty list of strings, {given} given")
        }
        _ => format!("{} is not a valid ha-mode value", term(mode)),
    };
    Err(invalid(text))
}

fn invalid(text: String) -> BrokerError {
    BrokerError::Validation(text.into())
}
