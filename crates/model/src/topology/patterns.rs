//! The admission checks of the patterns in commands.
//!
//! Raft apply accepts every pattern that release 0.1.0 accepts. Replaying a log therefore neither
//! loses a stored pattern nor revives a refused one, and all nodes agree on the queues that a
//! policy selects. The budget is checked before a command is proposed.

use super::parameters::{PATTERN, POLICY, is_policy};
use crate::auth::{Dialects, Pattern, PatternText, fill_topic_pattern};
use crate::command::Command;
use crate::error::BrokerError;
use crate::parameter::ParameterValue;
use crate::policy::federation;

/// Rejects a command with a pattern that exceeds the budget.
pub(super) fn check_budget(command: &Command, dialects: Dialects) -> Result<(), BrokerError> {
    let sources: Vec<&str> = match command {
        Command::SetPermission(spec) => vec![&spec.configure, &spec.write, &spec.read],
        Command::SetTopicPermission(spec) => vec![&spec.write, &spec.read],
        Command::PutPolicy(spec) | Command::PutOperatorPolicy(spec) => vec![&spec.pattern],
        Command::PutParameter { component, value, .. } if is_policy(component) => {
            Vec::from_iter(value.get(PATTERN).and_then(ParameterValue::as_str))
        }
        _ => Vec::new(),
    };
    for (source, dialect) in sources.into_iter().zip(dialects) {
        let text = PatternText::new(source, dialect);
        Pattern::check_budget(&text)?;
        if let Command::SetTopicPermission(spec) = command {
            Pattern::check_budget(&fill_topic_pattern(&text, spec))?;
        }
    }
    Ok(())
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
