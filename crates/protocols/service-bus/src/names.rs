//! The names of entities, and of the queues that stand for them.

use crate::Error;
use leveret_model::limits::NAME_BYTES_MAX;

pub(crate) const SUBSCRIPTIONS: &str = "/Subscriptions/";
pub(crate) const DEAD_LETTERS: &str = "/$DeadLetterQueue";

/// The longest path of an entity, which leaves room for the name of its dead-letter queue.
const PATH_BYTES_MAX: usize = NAME_BYTES_MAX - DEAD_LETTERS.len();

/// The longest name of a subscription or a rule.
const PART_CHARS_MAX: usize = 50;

/// Returns the name of a subscription's queue.
#[must_use]
pub fn subscription_queue(topic: &str, subscription: &str) -> String {
    format!("{topic}{SUBSCRIPTIONS}{subscription}")
}

/// Returns the name of the dead-letter queue of a queue or a subscription.
#[must_use]
pub fn dead_letter_queue(queue: &str) -> String {
    format!("{queue}{DEAD_LETTERS}")
}

/// Checks the name of a new queue or topic.
pub(crate) fn check_entity(name: &str) -> Result<(), Error> {
    check_length(name)?;
    let is_keyword =
        |it: &str| ["subscriptions", "rules"].iter().any(|word| word.eq_ignore_ascii_case(it));
    if !name.split('/').all(is_segment) || name.split('/').skip(1).any(is_keyword) {
        let rule = "it consists of letters, digits, '.', '-', '_' and '~', in segments that are \
                    separated by '/' and are not 'Subscriptions' or 'Rules'";
        return Err(invalid(name, rule));
    }
    if name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("amq.")) {
        return Err(invalid(name, "the prefix 'amq.' is reserved"));
    }
    Ok(())
}

/// Checks the name of a new subscription.
pub(crate) fn check_subscription(topic: &str, name: &str) -> Result<(), Error> {
    if !is_segment(name) || name.len() > PART_CHARS_MAX {
        let rule = format!("it has 1 to {PART_CHARS_MAX} letters, digits, '.', '-', '_' and '~'");
        return Err(invalid(name, &rule));
    }
    check_length(&subscription_queue(topic, name))
}

/// Checks the name of a new rule.
pub(crate) fn check_rule(name: &str) -> Result<(), Error> {
    let is_refused = |c: char| c.is_control() || "/\\?#@*".contains(c);
    if name.trim().is_empty() || name.chars().count() > PART_CHARS_MAX || name.contains(is_refused)
    {
        let rule = format!("it has 1 to {PART_CHARS_MAX} characters other than / \\ ? # @ *");
        return Err(invalid(name, &rule));
    }
    Ok(())
}

/// Like `str::strip_suffix`, in any ASCII case.
pub(crate) fn strip_suffix<'a>(text: &'a str, suffix: &str) -> Option<&'a str> {
    let (rest, end) = text.split_at_checked(text.len().checked_sub(suffix.len())?)?;
    end.eq_ignore_ascii_case(suffix).then_some(rest)
}

/// Splits the path of a subscription into the names of the topic and the subscription.
pub(crate) fn split_subscription(path: &str) -> Option<(&str, &str)> {
    let (start, name) = path.split_at(path.rfind('/')? + 1);
    Some((strip_suffix(start, SUBSCRIPTIONS)?, name))
}

fn check_length(path: &str) -> Result<(), Error> {
    if path.len() > PATH_BYTES_MAX {
        return Err(invalid(path, &format!("a path has at most {PATH_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn is_segment(text: &str) -> bool {
    // A URL cannot name a segment of dots.
    !matches!(text, "" | "." | "..")
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_~".contains(&byte))
}

fn invalid(name: &str, rule: &str) -> Error {
    Error::Invalid(format!("The name '{name:.300}' is not valid: {rule}."))
}

/// Checks the name of a property or a parameter in a rule, which is stored as the key of a table.
///
/// # Errors
/// It is too long for that.
pub fn check_property_name(name: &str) -> Result<(), Error> {
    if name.len() > usize::from(u8::MAX) {
        return Err(Error::Invalid("The name of a property has at most 255 bytes.".to_owned()));
    }
    Ok(())
}
