//! Generates `docs/generated/cli.md` from the clap definitions. Only the tests use it.

use super::Cli;
use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory as _};
use std::fmt::Write as _;

const HEAD: &str = "\
# Command-line reference

<!-- Generated from the help texts. To update: LEVERET_UPDATE_DOCS=1 cargo test -p leveret-server --lib up_to_date -->

`leveret COMMAND --help` prints the same information, with examples.
The options of a command that has subcommands apply to all of them.

The exit code is 0 on success, 1 on failure, 2 for a usage error, and 130 after a second interrupt.
`leveret ctl` and `leveret queue` also use rabbitmqctl's exit codes.

| Command | Description |
|---|---|
";

fn page() -> String {
    let mut root = Cli::command();
    root.build();
    let mut page = HEAD.to_owned();
    for command in subcommands(&root) {
        let name = command.get_name();
        let about = cell(command.get_about());
        writeln!(page, "| [`{name}`](#leveret-{name}) | {about} |").unwrap();
    }
    for command in subcommands(&root) {
        match command.get_name() {
            "queue" | "exchange" | "message" | "mqtt" => short_names_section(&mut page, command),
            _ => section(&mut page, command, &root, &[]),
        }
    }
    page
}

/// Writes the section of a command whose verbs all have an equivalent in `leveret ctl`.
fn short_names_section(page: &mut String, command: &Command) {
    let name = command.get_name();
    let about = paragraph(command.get_long_about());
    write!(page, "\n## leveret {name}\n\n`leveret {name} [OPTIONS] <COMMAND>`\n\n{about}\n")
        .unwrap();
    page.push_str("\n| Command | Description | Same as |\n|---|---|---|\n");
    for verb in subcommands(command) {
        let name = verb.get_name();
        let about = cell(verb.get_about());
        let in_ctl = verb.get_all_aliases().next().unwrap_or(name);
        writeln!(page, "| `{name}` | {about} | [`ctl {in_ctl}`](#leveret-ctl-{in_ctl}) |").unwrap();
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

/// Writes the section of a command, followed by those of its subcommands. `ancestors` names the
/// commands between `leveret` and this one.
fn section(page: &mut String, command: &Command, parent: &Command, ancestors: &[&str]) {
    let path = [ancestors, &[command.get_name()]].concat();
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ").split_whitespace().collect::<Vec<_>>();
    let about = command.get_long_about().or_else(|| command.get_about());
    write!(
        page,
        "\n#{} leveret {}\n\n`{}`\n\n{}\n",
        "#".repeat(path.len()),
        path.join(" "),
        usage.join(" "),
        paragraph(about),
    )
    .unwrap();
    let aliases: Vec<_> = command.get_all_aliases().map(|alias| format!("`{alias}`")).collect();
    if !aliases.is_empty() {
        writeln!(page, "Aliases: {}.", aliases.join(", ")).unwrap();
    }
    let rows: String = own_arguments(command, parent).filter_map(row).collect();
    if path[0] == "config" && !rows.is_empty() && page.contains(&rows) {
        page.push_str("The options are those of [`leveret serve`](#leveret-serve).\n");
    } else if !rows.is_empty() {
        write!(page, "\n| Option | Description |\n|---|---|\n{rows}").unwrap();
    }
    for subcommand in subcommands(command) {
        section(page, subcommand, command, &path);
    }
}

/// Returns the visible arguments, except `--help` and the global ones inherited from `parent`.
fn own_arguments<'a>(command: &'a Command, parent: &'a Command) -> impl Iterator<Item = &'a Arg> {
    let is_inherited = |arg: &Arg| {
        arg.is_global_set() && parent.get_arguments().any(|it| it.get_id() == arg.get_id())
    };
    let is_shown = |arg: &Arg| !arg.is_hide_set() && arg.get_id() != "help";
    command.get_arguments().filter(move |arg| is_shown(arg) && !is_inherited(arg))
}

/// Returns the table row of an argument, or `None` for a positional one with nothing to add to the
/// usage line.
fn row(arg: &Arg) -> Option<String> {
    let mut text = cell(arg.get_long_help().or_else(|| arg.get_help()));
    let mut add = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            write!(text, " {label}: `{}`.", values.join("`, `").replace('|', "\\|")).unwrap();
        }
    };
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        add("Values", values.map(|value| value.get_name().to_owned()).collect());
        let defaults = arg.get_default_values().iter().filter(|value| !value.is_empty());
        add("Default", defaults.map(|value| value.display().to_string()).collect());
    }
    add("Environment", arg.get_env().iter().map(|name| name.display().to_string()).collect());
    let short = match arg.get_short() {
        Some(short) if arg.get_long().is_some() => format!("-{short}, "),
        _ => String::new(),
    };
    let name = format!("{short}{arg}").replace('|', "\\|");
    (!text.is_empty() || !arg.is_positional()).then(|| format!("| `{name}` | {} |\n", text.trim()))
}

/// Converts help text to one line of Markdown that ends with a full stop.
fn paragraph(help: Option<&StyledStr>) -> String {
    let help = help.map(ToString::to_string).unwrap_or_default();
    // clap strips the full stop from the first paragraph.
    let paragraphs = help.split("\n\n").map(str::trim).filter(|text| !text.is_empty());
    let sentences: Vec<_> =
        paragraphs.map(|text| format!("{}.", text.strip_suffix('.').unwrap_or(text))).collect();
    let line = sentences.join(" ").split_whitespace().collect::<Vec<_>>().join(" ");
    // Even parts are outside code spans.
    let parts = line.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('*', "\\*").replace('<', "\\<"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

fn cell(help: Option<&StyledStr>) -> String {
    paragraph(help).replace('|', "\\|")
}

#[test]
fn cli_page_is_up_to_date() {
    crate::generated_docs::assert_up_to_date("docs/generated/cli.md", &page());
}

#[test]
fn configuration_page_is_up_to_date() {
    let page = crate::config::reference::page();
    crate::generated_docs::assert_up_to_date("docs/reference/configuration.md", &page);
}

#[test]
fn page_covers_subcommands_and_lists_global_options_once() {
    let page = page();
    for part in ["## leveret perf\n", "### leveret ctl list_queues\n", "`LEVERET_CONFIG`"] {
        assert!(page.contains(part), "{part}");
    }
    assert_eq!(page.matches("| `--no-table-headers` |").count(), 1);
}

#[test]
fn help_opens_with_what_leveret_is() {
    let help = Cli::command().render_help().to_string();
    assert!(help.starts_with("A RabbitMQ-compatible message broker"), "{help}");
}
