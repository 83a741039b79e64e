//! Logs the command that gives a queue the arguments of a declare that it has refused.

use std::fmt::Write as _;

use leveret_engine::topology::queue_changes::{ArgumentPatch, Requester};
use leveret_engine::view::Value;
use leveret_engine::{BrokerError, QueueDeclare, QueueMeta, Timestamp, Topology};

/// The prefix of the arguments that a redeclare can compare.
const ARGUMENT_PREFIX: &str = "x-";

const QUEUE_TYPE: &str = "x-queue-type";

/// The longest command that is logged. A client chooses the arguments in it.
const COMMAND_BYTES_MAX: usize = 4096;

/// Logs the remedy if a declare has failed on an argument that an operator can change.
pub(super) fn log(
    topology: &Topology,
    declare: &QueueDeclare,
    error: &BrokerError,
    now: Timestamp,
) {
    let BrokerError::Inequivalent(difference) = error else { return };
    if !difference.argument.starts_with(ARGUMENT_PREFIX) {
        return;
    }
    let Some(command) = remedy(topology, declare, now) else { return };
    tracing::warn!(
        user = &*declare.user,
        %command,
        "a declare has other arguments than its queue; a command can change the queue in place"
    );
}

fn remedy(topology: &Topology, declare: &QueueDeclare, now: Timestamp) -> Option<String> {
    let queue = topology.queue(&declare.vhost, &declare.name)?;
    let default_kind = topology.vhost(&declare.vhost)?.info().default_queue_type;
    let default_kind =
        if declare.auto_delete { Default::default() } else { default_kind.unwrap_or_default() };
    let kind = match declare.arguments.get(QUEUE_TYPE) {
        Some(given) => given.as_str()?,
        None => default_kind.name(),
    };
    let patch = difference(queue, declare, kind);
    let command = command_line(&queue.vhost, &queue.name, &patch)?;
    topology.queue_change(queue, &patch, Requester::Operator(&declare.user), now).ok()?;
    Some(command)
}

/// Returns the patch that gives a queue the arguments of a declare of type `kind`.
fn difference(queue: &QueueMeta, declare: &QueueDeclare, kind: &str) -> ArgumentPatch {
    let is_compared = |name: &str| name.starts_with(ARGUMENT_PREFIX) && name != QUEUE_TYPE;
    let mut entries = Vec::new();
    if kind != queue.kind.name() {
        entries.push((QUEUE_TYPE.to_owned(), Some(Value::LongString(kind.into()))));
    }
    for (name, value) in declare.arguments.iter().filter(|(name, _)| is_compared(name)) {
        let Some(text) = text_of(value) else { continue };
        if queue.arguments.get(name).and_then(text_of) != Some(text) {
            entries.push((name.to_owned(), Some(value.clone())));
        }
    }
    for (name, _) in queue.arguments.iter().filter(|(name, _)| is_compared(name)) {
        if !declare.arguments.contains_key(name) {
            entries.push((name.to_owned(), None));
        }
    }
    ArgumentPatch(entries)
}

fn command_line(vhost: &str, queue: &str, patch: &ArgumentPatch) -> Option<String> {
    let mut options = Vec::new();
    if vhost != "/" {
        options.push(format!("--vhost={}", shell_word(vhost)));
    }
    for (name, value) in &patch.0 {
        options.push(match value {
            Some(value) if name == QUEUE_TYPE => format!("--type {}", shell_word(&text_of(value)?)),
            Some(value) => format!("--set {}", shell_word(&format!("{name}={}", text_of(value)?))),
            None => format!("--unset {}", shell_word(name)),
        });
    }
    let options = options.join(" ");
    let word = shell_word(queue);
    let command = match queue.starts_with('-') {
        true => format!("leveret queue change {options} -- {word}"),
        false => format!("leveret queue change {word} {options}"),
    };
    (!patch.0.is_empty() && command.len() <= COMMAND_BYTES_MAX).then_some(command)
}

/// Returns a value as the command line takes it. No known argument is a table or an array.
fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Bool(flag) => Some(flag.to_string()),
        Value::Float(number) => Some(format!("{:?}", f64::from(*number))),
        Value::Double(number) => Some(format!("{number:?}")),
        Value::LongString(bytes) | Value::ByteArray(bytes) => String::from_utf8(bytes.clone()).ok(),
        other => other.as_i64().map(|number| number.to_string()),
    }
}

/// Quotes a word for a shell, on one line, because the operator pastes text that a client chose.
fn shell_word(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-=:@".contains(letter);
    if text.starts_with(|first| first != '=') && text.chars().all(is_plain) {
        return text.to_owned();
    }
    let mut word = "'".to_owned();
    for letter in text.chars() {
        if letter == '\'' {
            word.push_str(r"'\''");
        } else if letter.is_control() {
            for byte in letter.to_string().bytes() {
                let _ = write!(word, r"'$'\x{byte:02x}''");
            }
        } else {
            word.push(letter);
        }
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting(name: &str, text: &str) -> ArgumentPatch {
        ArgumentPatch(vec![(name.to_owned(), Some(Value::LongString(text.into())))])
    }

    #[test]
    fn names_and_values_are_quoted_on_one_line() {
        let command = command_line("a b", "-it's", &setting("x-k", "$(id)\n")).unwrap();
        let expected = r"--vhost='a b' --set 'x-k=$(id)'$'\x0a''' -- '-it'\''s'";
        assert_eq!(command, format!("leveret queue change {expected}"));
    }

    #[test]
    fn overlong_command_is_not_logged() {
        let patch = setting("x-k", &"v".repeat(COMMAND_BYTES_MAX));
        assert_eq!(command_line("/", "q", &patch), None);
    }
}
