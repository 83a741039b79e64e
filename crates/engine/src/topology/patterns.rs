//! The patterns in commands: their stored form, and their budget.
//!
//! Raft apply compiles and matches a pattern exactly as release 0.1.0 does. Replaying a log
//! therefore neither loses a stored pattern nor revives a refused one, and all nodes agree on the
//! queues that a policy selects. The current rules act before a command is proposed.

use super::parameters::{OPERATOR_POLICY, POLICY};
use crate::auth::{Pattern, fill_topic_pattern};
use crate::command::Command;
use crate::error::BrokerError;
use crate::parameter::ParameterValue;
use crate::policy::federation;
use std::sync::Arc;

/// The key of the pattern in a policy that is set as a parameter.
const PATTERN: &str = "pattern";

impl Command {
    /// Converts the command's patterns, as a user wrote them, to their
    /// [stored form](Pattern::stored_form). Call it before proposing a permission or a policy.
    #[must_use]
    pub fn with_stored_patterns(mut self) -> Self {
        let store = |pattern: &mut Arc<str>| *pattern = Pattern::stored_form(pattern).into();
        match &mut self {
            Self::SetPermission(spec) => {
                [&mut spec.configure, &mut spec.write, &mut spec.read].into_iter().for_each(store);
            }
            Self::SetTopicPermission(spec) => {
                [&mut spec.write, &mut spec.read].into_iter().for_each(store);
            }
            Self::PutPolicy(spec) | Self::PutOperatorPolicy(spec) => store(&mut spec.pattern),
            Self::PutParameter { component, value: ParameterValue::Object(fields), .. }
                if is_policy(component) =>
            {
                for (key, value) in fields {
                    if let (PATTERN, ParameterValue::String(pattern)) = (&**key, value) {
                        store(pattern);
                    }
                }
            }
            _ => {}
        }
        self
    }
}

/// Rejects a command with a pattern that exceeds the budget.
pub(super) fn check_budget(command: &Command) -> Result<(), BrokerError> {
    let check = Pattern::check_budget;
    match command {
        Command::SetPermission(spec) => {
            [&spec.configure, &spec.write, &spec.read].into_iter().try_for_each(|one| check(one))
        }
        Command::SetTopicPermission(spec) => [&spec.write, &spec.read]
            .into_iter()
            .try_for_each(|one| check(one).and_then(|()| check(&fill_topic_pattern(one, spec)))),
        Command::PutPolicy(spec) | Command::PutOperatorPolicy(spec) => check(&spec.pattern),
        Command::PutParameter { component, value, .. } if is_policy(component) => {
            value.get(PATTERN).and_then(ParameterValue::as_str).map_or(Ok(()), check)
        }
        _ => Ok(()),
    }
}

/// Rejects a policy whose federation keys conflict or have a malformed pattern.
pub(super) fn check_federation(command: &Command) -> Result<(), BrokerError> {
    match command {
        Command::PutPolicy(spec) => federation::check(&spec.definition),
        Command::PutParameter { component, value, .. } if &**component == POLICY => {
            let definition = value.get("definition").and_then(ParameterValue::as_object);
            definition.map_or(Ok(()), federation::check)
        }
        _ => Ok(()),
    }
}

fn is_policy(component: &str) -> bool {
    matches!(component, POLICY | OPERATOR_POLICY)
}
