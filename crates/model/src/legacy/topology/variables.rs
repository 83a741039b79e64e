//! The validity of a topic permission below feature level 2.
//!
//! Releases 0.1.0 and 0.2.0 insert `{username}` and `{vhost}` unescaped, and refuse the command if
//! the result does not compile. That is a rule of Raft apply, so it still decides which commands of
//! those levels are accepted. Matching is not replicated, and always takes the names literally.

use crate::auth::{
    Dialect, Dialects, Pattern, PatternText, fill_topic_pattern, fill_unescaped, is_valid_unescaped,
};
use crate::command::TopicPermissionSpec;
use crate::error::BrokerError;

/// Fails if only the present rule accepts the command.
pub(super) fn check(spec: &TopicPermissionSpec, dialects: Dialects) -> Result<(), BrokerError> {
    let mut patterns = [&spec.write, &spec.read].into_iter().zip(dialects);
    if patterns.any(|(source, dialect)| needs_escaping(source, dialect, spec)) {
        let text = "a topic permission for a user or vhost whose name is not a valid regular \
                    expression needs feature level 2";
        return Err(BrokerError::Validation(text.into()));
    }
    Ok(())
}

/// Replaces each pattern that only the present rule accepts with the invalid text that the older
/// rule compiled, so that replaying a log does not revive a refused command.
pub(super) fn keep_refused(spec: &mut TopicPermissionSpec, dialects: Dialects) {
    let names = spec.clone();
    for (source, dialect) in [&mut spec.write, &mut spec.read].into_iter().zip(dialects) {
        if needs_escaping(source, dialect, &names) {
            let filled = fill_unescaped(&PatternText::new(source, dialect), &names);
            // A name may itself contain a variable, and make the text valid when filled again.
            let is_valid =
                |text: &PatternText| is_valid_unescaped(text, &names) || compiles(text, &names);
            let is_valid = is_valid(&PatternText::new(filled.source(), dialect));
            *source = if is_valid { "(" } else { filled.source() }.into();
        }
    }
}

fn needs_escaping(source: &str, dialect: Dialect, spec: &TopicPermissionSpec) -> bool {
    let text = PatternText::new(source, dialect);
    fill_unescaped(&text, spec) != fill_topic_pattern(&text, spec)
        && !is_valid_unescaped(&text, spec)
        && compiles(&text, spec)
}

fn compiles(text: &PatternText, spec: &TopicPermissionSpec) -> bool {
    Pattern::from_committed_permission(&fill_topic_pattern(text, spec)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::TopicPermissions;
    use crate::command::{Command, TopologyCommand};

    fn command(user: &str) -> Command {
        Command::SetTopicPermission(TopicPermissionSpec {
            user: user.into(),
            vhost: "v".into(),
            exchange: "t".into(),
            write: "^{username}-".into(),
            read: ".*".into(),
        })
    }

    fn is_applied(command: &TopologyCommand) -> bool {
        let Some(Command::SetTopicPermission(spec)) = command.basic() else { panic!() };
        TopicPermissions::new(spec, Dialect::ALL_ASCII).is_ok()
    }

    #[test]
    fn name_that_is_an_invalid_pattern_needs_level_2() {
        for (user, is_old) in [("j.doe", true), ("a(b", false), (r"CORP\jo", false)] {
            let current = TopologyCommand::from(command(user));
            assert!(is_applied(&current), "{user}");
            assert_eq!(current.into_legacy().ok(), is_old.then(|| command(user)));
            assert_eq!(is_applied(&TopologyCommand::from_legacy(command(user))), is_old, "{user}");
        }
    }
}
