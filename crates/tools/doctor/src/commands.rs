//! Judges the commands in scripts, probes and hooks. A finding never quotes their arguments.

use super::report::Report;
use clap::Args as _;
use leveret_config::plugins::parse_names;
use leveret_ctl::verbs::{CtlArgs, EVAL_FUNCTIONS};
use std::sync::LazyLock;

/// The commands that `leveret ctl` stands in for.
const TOOLS: [&str; 5] = [
    "rabbitmqctl",
    "rabbitmq-diagnostics",
    "rabbitmq-queues",
    "rabbitmq-streams",
    "rabbitmq-upgrade",
];

/// The options that may precede a verb and take a value.
const OPTIONS_WITH_VALUE: [&str; 8] =
    ["-n", "--node", "-p", "--vhost", "-t", "--timeout", "--formatter", "--erlang-cookie"];

/// RabbitMQ's verbs without an underscore that leveret may lack. Other such words after the name of
/// a tool are usually prose.
const PLAIN_VERBS: [&str; 5] = ["decode", "encode", "exec", "observer", "autocomplete"];

/// The verbs that `leveret ctl` parses only to print an alternative.
const REFUSED_VERBS: [(&str, &str); 2] = [
    ("restart_stream", "use `leveret ctl transfer_queue_leader` to move the leader"),
    ("suspend_listeners", "use `rabbitmq-upgrade drain`"),
];

/// The scripts of Bitnami's image that leveret's image has.
const BITNAMI_SCRIPTS: [&str; 3] = ["liblog.sh", "rabbitmq/entrypoint.sh", "rabbitmq/run.sh"];

/// The definition of `leveret ctl`.
static CTL: LazyLock<clap::Command> =
    LazyLock::new(|| CtlArgs::augment_args(clap::Command::new("ctl")));

/// Reports the commands of a script that fail in leveret's image.
pub(super) fn in_container(script: &str, place: &str, report: &mut Report) {
    calls_of_tools(script, place, report);
    for words in commands(script) {
        let program = |name: &str, option: &str| {
            words.windows(2).any(|pair| base_name(&pair[0]) == name && pair[1].starts_with(option))
        };
        if program("epmd", "-names") {
            let next = "use `rabbitmq-diagnostics ping`";
            report.lacks("commands", "`epmd -names` does not work", next).at(place);
        }
        if program("erl", "-") {
            let next = "remove it; the image has no Erlang";
            report.lacks("commands", "`erl` does not work", next).at(place);
        }
        for name in words.iter().filter_map(|word| word.strip_prefix("/opt/bitnami/scripts/")) {
            let is_optional = script.contains(&format!("-f /opt/bitnami/scripts/{name}"));
            if !BITNAMI_SCRIPTS.contains(&name) && !is_optional {
                let summary = format!("the image lacks Bitnami's script {name}");
                let next = "remove the call, keep Bitnami's image for that container, or add the script in a derived image";
                report.lacks("commands", &summary, next).at(place);
            }
        }
    }
}

/// Reports the calls of RabbitMQ's tools that fail with leveret, and returns the number of calls.
pub(super) fn calls_of_tools(script: &str, place: &str, report: &mut Report) -> usize {
    let mut n_calls = 0;
    for words in commands(script) {
        let is_tool = |word: &String| TOOLS.contains(&base_name(word));
        let Some(at) = words.iter().position(is_tool) else { continue };
        let tool = base_name(&words[at]);
        let mut rest = words[at + 1..].iter();
        while let Some(word) = rest.next() {
            if OPTIONS_WITH_VALUE.contains(&word.as_str()) {
                rest.next();
            } else if !word.starts_with('-') {
                n_calls += usize::from(call(tool, word, rest.as_slice(), place, report));
                break;
            }
        }
    }
    n_calls
}

/// Judges one call. Returns whether `verb` is a verb.
fn call(tool: &str, verb: &str, arguments: &[String], place: &str, report: &mut Report) -> bool {
    let is_known = CTL.find_subcommand(verb).is_some();
    let is_verb = verb.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_')
        && (is_known || verb.contains('_') || PLAIN_VERBS.contains(&verb));
    let refused = REFUSED_VERBS.iter().find(|(name, _)| *name == verb).map(|(_, next)| *next);
    let is_known_call = || {
        let expression = arguments.concat();
        expression.starts_with("node.") || EVAL_FUNCTIONS.iter().any(|it| expression.contains(it))
    };
    let next = match verb {
        _ if !is_verb => return false,
        "eval" if !is_known_call() => Some(
            "leveret evaluates no Erlang; use a verb, such as `rabbitmq-diagnostics check_running`",
        ),
        _ if !is_known => Some("leveret lacks this verb; `leveret ctl --help` lists those it has"),
        _ => refused,
    };
    match next {
        Some(next) => {
            report.lacks("commands", &format!("`{tool} {verb}` does not work"), next).at(place);
        }
        None => report.works("commands", "verbs of RabbitMQ's tools").at(verb),
    }
    true
}

/// Returns the plugins that a script enables.
pub(super) fn enabled_plugins(script: &str) -> Vec<String> {
    let mut plugins = Vec::new();
    for words in commands(script) {
        let mut words = words.iter().skip_while(|word| !word.ends_with("rabbitmq-plugins"));
        if words.any(|word| word == "enable" || word == "set") {
            // A comment or a template expression ends the names that can be known.
            let mut words = words.take_while(|word| !word.starts_with(['#', '{']));
            while let Some(word) = words.next() {
                if OPTIONS_WITH_VALUE.contains(&word.as_str()) {
                    words.next();
                } else if word.starts_with(char::is_alphabetic) {
                    plugins.extend(parse_names(word));
                }
            }
        }
    }
    plugins
}

/// Splits a script into commands and their words. Quotes and brackets count as spaces, so that the
/// commands within `sh -c '...'` and JSON lists are found too.
fn commands(script: &str) -> Vec<Vec<String>> {
    let lines = script.lines().filter(|line| !line.trim_start().starts_with('#'));
    let plain = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let plain = plain.replace(['"', '\'', '[', ']', ',', '`', '(', ')'], " ");
    let words = |part: &str| part.split_whitespace().map(str::to_owned).collect();
    plain.split([';', '&', '|', '\n', '>']).map(words).collect()
}

fn base_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_comments_and_variables_are_not_plugins() {
        let script = "rabbitmq-plugins enable --erlang-cookie s3cret a # for devices
            rabbitmq-plugins enable b {{ item }}";
        assert_eq!(enabled_plugins(script), ["a", "b"]);
    }

    #[test]
    fn image_has_the_scripts_that_count_as_present() {
        let install = include_str!("../../../../docker/install.sh");
        let words = install.split_whitespace();
        let mut names: Vec<_> =
            words.filter_map(|it| Some(it.split_once("/opt/bitnami/scripts/")?.1)).collect();
        names.sort_unstable();
        assert_eq!(names, BITNAMI_SCRIPTS);
    }
}
