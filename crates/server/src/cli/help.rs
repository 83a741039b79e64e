//! The layout of `leveret --help`, and the suggestions for a mistyped command.

use super::Command;
use clap::Subcommand as _;
use clap::builder::Styles;
use clap::error::{ContextKind, ContextValue};
use std::ffi::OsStr;
use std::fmt::Write as _;

/// The tasks of `leveret --help` in display order, each with its commands.
const TASKS: [(&str, &[&str]); 5] = [
    ("Run a broker", &["serve", "config"]),
    (
        "Operate a running broker",
        &[
            "top", "timeline", "history", "queue", "exchange", "message", "mqtt", "cluster", "ctl",
            "admin",
        ],
    ),
    ("Back up and recover", &["backup", "restore", "check", "repair"]),
    ("Switch from RabbitMQ", &["doctor", "migrate"]),
    ("Other tools", &["perf", "completion"]),
];

/// The most suggestions for a mistyped command.
const SUGGESTIONS_MAX: usize = 3;

/// Returns the clap help template of `leveret`. It lists the commands itself, because clap cannot
/// group them.
pub(super) fn template() -> String {
    let root = commands();
    let styles = Styles::default();
    let header = styles.get_header();
    let literal = styles.get_literal();
    let width = TASKS.iter().flat_map(|(_, names)| *names).fold(0, |max, name| name.len().max(max));
    let mut out = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (task, names) in TASKS {
        let _ = writeln!(out, "{header}{task}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(out, "  {literal}{:width$}{literal:#}  {about}", command.get_name());
        }
        out.push('\n');
    }
    let _ = write!(out, "{header}Options:{header:#}\n{{options}}{{after-help}}");
    out
}

/// Reduces the suggestions for an unknown command to the best few, best first. `first_word` is the
/// first argument of the command line.
pub(super) fn rank_suggestions(error: &mut clap::Error, first_word: Option<&OsStr>) {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return;
    };
    let mut ranked = Vec::new();
    if first_word.is_some_and(|word| word == typed.as_str()) {
        ranked.extend(with_its_command(typed));
    }
    // clap lists every similar name, the most similar last.
    if let Some(ContextValue::Strings(similar)) = error.get(ContextKind::SuggestedSubcommand) {
        ranked.extend(similar.iter().rev().cloned());
    }
    ranked.truncate(SUGGESTIONS_MAX);
    if !ranked.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(ranked));
    }
}

/// Completes a verb that was typed without its command: `list_queues` is `ctl list_queues`.
fn with_its_command(verb: &str) -> Option<String> {
    let root = commands();
    ["queue", "exchange", "message", "ctl"].into_iter().find_map(|command| {
        let verb = root.find_subcommand(command)?.find_subcommand(verb)?;
        Some(format!("{command} {}", verb.get_name()))
    })
}

fn commands() -> clap::Command {
    Command::augment_subcommands(clap::Command::new("leveret"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser as _;

    fn answer(line: &str) -> String {
        let words: Vec<_> = line.split(' ').collect();
        let mut error = Cli::try_parse_from([&["leveret"], &words[..]].concat()).unwrap_err();
        rank_suggestions(&mut error, Some(words[0].as_ref()));
        error.to_string()
    }

    fn suggestions(line: &str) -> Vec<String> {
        let answer = answer(line);
        let tip = answer.lines().find(|line| line.contains("tip:")).unwrap_or_default();
        tip.split('\'').skip(1).step_by(2).map(str::to_owned).collect()
    }

    #[test]
    fn help_lists_every_visible_command_once_under_its_task() {
        let (root, help) = (commands(), answer("--help"));
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let listed = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let listed: Vec<_> = listed.filter(|name| !name.starts_with('-')).collect();
        assert_eq!(listed, visible.map(clap::Command::get_name).collect::<Vec<_>>());
        assert!(help.contains("Run a broker:\n  serve       Run the broker"), "{help}");
        assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
    }

    #[test]
    fn mistyped_verb_gets_at_most_three_suggestions_with_the_best_first() {
        for (line, best) in [
            ("ctl list_queus", "list_queues"),
            ("ctl list-queues", "list_queues"),
            ("ctl set_permission", "set_permissions"),
            ("queue explian", "explain"),
            ("serv", "serve"),
            ("list_queues", "ctl list_queues"),
            ("explain_queue", "queue explain"),
        ] {
            let suggestions = suggestions(line);
            assert!(suggestions[0] == best && suggestions.len() <= 3, "{line}: {suggestions:?}");
        }
        assert!(!answer("ctl zzzz").contains("tip:"));
        assert!(!answer("cluster list_queues").contains("ctl list_queues"));
    }
}
