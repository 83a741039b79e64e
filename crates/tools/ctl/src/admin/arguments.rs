//! Parses the command lines of both rabbitmqadmin versions into one form.
//!
//! clap cannot describe them: version 1 takes its options anywhere and fields as `name=value`,
//! and version 2 reuses option names, such as `--password`, for fields.

use super::operations::Operation;
use super::verification::{self, Verification};
use anyhow::{Context as _, bail, ensure};
use std::collections::BTreeMap;

/// The options that take a value. The first spelling is the canonical one.
const WITH_VALUE: [&str; 21] = [
    "base-uri U",
    "config c",
    "declare-vhost",
    "depth d",
    "file",
    "format f",
    "host H hostname",
    "node N",
    "password p",
    "path-prefix",
    "port P",
    "request-timeout t timeout",
    "sort S",
    "ssl-ca-cert-file tls-ca-cert-file ca-certificate-bundle-path",
    "ssl-cert-file tls-cert-file",
    "ssl-key-file tls-key-file",
    "username u",
    "vhost V virtual-host",
    "columns",
    "scheme",
    "table-style",
];

/// The options without a value.
const SWITCHES: [&str; 12] = [
    "help h",
    "idempotently",
    "non-interactive",
    "quiet q",
    "sort-reverse R",
    "ssl s use-tls tls",
    "ssl-insecure k insecure",
    "stdin",
    "stdout",
    "tracing",
    "verbose v",
    "version",
];

/// The fields that version 2 sets without a value.
const FIELD_SWITCHES: [&str; 2] = ["predeclared-destination", "predeclared-source"];

/// The commands of version 2 that follow no general pattern, each with its verb and object.
#[rustfmt::skip]
const IRREGULAR: [([&str; 2], [&str; 2]); 13] = [
    (["deprecated_features", "list_used"], ["list", "deprecated_features_in_use"]),
    (["federation", "declare_upstream"], ["declare", "upstream"]),
    (["federation", "declare_upstream_for_exchanges"], ["declare", "exchange_upstream"]),
    (["federation", "declare_upstream_for_queues"], ["declare", "queue_upstream"]),
    (["federation", "delete_upstream"], ["delete", "upstream"]),
    (["federation", "list_all_links"], ["list", "federation_links"]),
    (["federation", "list_all_upstreams"], ["list", "federation_upstreams"]),
    (["nodes", "memory_breakdown_in_bytes"], ["show", "memory_breakdown_in_bytes"]),
    (["nodes", "memory_breakdown_in_percent"], ["show", "memory_breakdown_in_percent"]),
    (["shovels", "declare_amqp091"], ["declare", "shovel"]),
    (["shovels", "declare_amqp10"], ["declare", "amqp10_shovel"]),
    (["shovels", "list"], ["list", "vhost_shovels"]),
    (["shovels", "list_all"], ["list", "shovels"]),
];

/// A command in the terms of version 1.
#[derive(Debug, Default)]
pub(super) struct Invocation {
    pub(super) verb: String,
    /// The kind of object. For `export` and `import` it is `cluster` if the vhost is ignored.
    pub(super) object: String,
    /// The remaining words: columns, or a file.
    pub(super) words: Vec<String>,
    pub(super) fields: BTreeMap<String, String>,
    options: BTreeMap<&'static str, String>,
}

impl Invocation {
    pub(super) fn parse(arguments: &[String]) -> anyhow::Result<Self> {
        let mut invocation = Self::default();
        // Each option has its name, its value, and whether it follows the command's two words.
        let mut options: Vec<(&str, &str, bool)> = Vec::new();
        let mut arguments = arguments.iter().map(String::as_str);
        while let Some(argument) = arguments.next() {
            let Some((name, attached)) = split_option(argument) else {
                if invocation.takes_fields()
                    && let Some((name, value)) = argument.split_once('=')
                {
                    invocation.fields.insert(name.into(), value.into());
                } else {
                    invocation.words.push(argument.to_owned());
                }
                continue;
            };
            let is_switch = option_name(name).and_then(|it| canonical(&SWITCHES, it)).is_some()
                || FIELD_SWITCHES.contains(&name);
            let value =
                attached.or_else(|| if is_switch { Some("true") } else { arguments.next() });
            let value = value.with_context(|| format!("{argument} needs a value"))?;
            options.push((name, value, invocation.words.len() >= 2));
        }
        let is_version_1 = !invocation.fields.is_empty();
        invocation.take_command();
        for (name, value, follows_command) in options {
            if follows_command
                && !is_version_1
                && let Some(field) = invocation.field_for(name)
            {
                invocation.fields.insert(field, value.to_owned());
            } else if let Some(name) = option_name(name) {
                invocation.options.insert(name, value.to_owned());
            } else {
                bail!("unknown option \"{name}\"; `rabbitmqadmin help` lists the options");
            }
        }
        // rabbitmq: rabbitmqadmin 3.6
        if invocation.verb == "get"
            && let Some(requeue) = invocation.fields.remove("requeue")
        {
            let mode = format!("ack_requeue_{}", requeue.to_ascii_lowercase());
            invocation.fields.insert("ackmode".to_owned(), mode);
        }
        if let Some(columns) = invocation.options.remove("columns") {
            invocation.words.extend(columns.split(',').map(|column| column.trim().to_owned()));
        }
        let is_transfer = matches!(&*invocation.verb, "export" | "import");
        ensure!(!is_transfer || invocation.words.len() <= 1, "only one file may be given");
        Ok(invocation)
    }

    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    /// Returns whether a switch is on.
    pub(super) fn has(&self, name: &str) -> bool {
        self.option(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Sets an option unless it has a value already. An unknown name is ignored.
    pub(super) fn set_default(&mut self, name: &str, value: &str) {
        if let Some(name) = option_name(&name.replace('_', "-")) {
            self.options.entry(name).or_insert_with(|| value.to_owned());
        }
    }

    /// Returns whether a word with `=` is a field, rather than a file name.
    fn takes_fields(&self) -> bool {
        self.words.first().is_some_and(|verb| verb != "export" && verb != "import")
    }

    /// Moves the leading words into `verb` and `object`.
    fn take_command(&mut self) {
        let word = |index: usize| self.words.get(index).map_or("", String::as_str);
        let irregular = IRREGULAR.iter().find(|(words, _)| *words == [word(0), word(1)]);
        let [first, second] = irregular.map_or_else(|| [word(0), word(1)], |(_, regular)| *regular);
        let (verb, object, count) = match (first, second) {
            (verb @ ("export" | "import"), "definitions")
            | ("definitions", verb @ ("export" | "import")) => (verb, "cluster".to_owned(), 2),
            ("definitions", "export_from_vhost") => ("export", String::new(), 2),
            ("definitions", "import_into_vhost") => ("import", String::new(), 2),
            (verb @ ("export" | "import"), _) => (verb, String::new(), 1),
            (verb @ ("publish" | "get"), "" | "message" | "messages") => (verb, String::new(), 2),
            ("exchanges", "bind") => ("declare", "binding".to_owned(), 2),
            ("exchanges", "unbind") => ("delete", "binding".to_owned(), 2),
            (objects, "list" | "list_all") => ("list", objects.to_owned(), 2),
            (objects, "set") => ("declare", singular(objects), 2),
            (objects, "clear") => ("delete", singular(objects), 2),
            (objects, verb @ ("declare" | "delete" | "purge" | "close")) => {
                (verb, singular(objects), 2)
            }
            (verb @ ("declare" | "delete"), object) => (verb, singular(object), 2),
            (verb, object) => (verb, object.to_owned(), 2),
        };
        (self.verb, self.object) = (verb.to_owned(), object);
        // The two versions have opposite defaults.
        if word(1) == "messages" && self.verb == "get" {
            self.fields.entry("ackmode".to_owned()).or_insert_with(|| "ack_requeue_false".into());
        }
        self.words.drain(..count.min(self.words.len()));
    }

    /// Returns the field that an option of version 2 sets in this command.
    fn field_for(&self, option: &str) -> Option<String> {
        if self.verb == "health_check" {
            return matches!(option, "port" | "protocol").then(|| option.to_owned());
        }
        if self.verb == "show" && self.object.starts_with("memory_breakdown") {
            return (option == "node").then(|| option.to_owned());
        }
        if Verification::find(&self.verb, &self.object).is_some() {
            let is_file = verification::FILES.iter().any(|(name, _)| *name == option);
            return is_file.then(|| option.to_owned());
        }
        let operation = Operation::find(&self.verb, &self.object).ok()?;
        let field = match option {
            "n" => "name".to_owned(),
            "ack-mode" if self.verb == "get" => "ackmode".to_owned(),
            "apply-to" => option.to_owned(),
            "type" if self.object == "queue" => "queue_type".to_owned(),
            "username" => "user".to_owned(),
            other => other.replace('-', "_"),
        };
        operation.accepts(&field).then_some(field)
    }
}

/// Splits `--name`, `--name=value`, `-n` or `-nvalue`.
fn split_option(argument: &str) -> Option<(&str, Option<&str>)> {
    if let Some(long) = argument.strip_prefix("--") {
        return Some(long.split_once('=').map_or((long, None), |(name, it)| (name, Some(it))));
    }
    let (name, value) = argument.strip_prefix('-')?.split_at_checked(1)?;
    Some((name, Some(value).filter(|value| !value.is_empty())))
}

fn canonical(options: &[&'static str], name: &str) -> Option<&'static str> {
    let spellings = options.iter().find(|spellings| spellings.split(' ').any(|it| it == name))?;
    spellings.split(' ').next()
}

/// Returns the option with this spelling, or else the only one whose name starts with it, since
/// version 1 accepts abbreviations such as `--user`.
fn option_name(spelling: &str) -> Option<&'static str> {
    let abbreviated = || {
        let names = WITH_VALUE.iter().chain(&SWITCHES).filter_map(|it| it.split(' ').next());
        let mut names = names.filter(|name| spelling.len() > 1 && name.starts_with(spelling));
        let first = names.next()?;
        names.next().is_none().then_some(first)
    };
    canonical(&WITH_VALUE, spelling).or_else(|| canonical(&SWITCHES, spelling)).or_else(abbreviated)
}

fn singular(objects: &str) -> String {
    match objects.strip_suffix("ies") {
        Some(stem) => format!("{stem}y"),
        None => objects.strip_suffix('s').unwrap_or(objects).to_owned(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::admin) fn parse(line: &str) -> anyhow::Result<Invocation> {
        Invocation::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn both_versions_spell_the_same_command() {
        for line in [
            "declare user name=anna password=new -u admin --password=old",
            "-uadmin -p old declare user --name anna --password new",
            "--username admin --password old users declare --name=anna --password=new",
        ] {
            let parsed = parse(line).unwrap();
            assert_eq!((&*parsed.verb, &*parsed.object), ("declare", "user"), "{line}");
            assert_eq!((&*parsed.fields["name"], &*parsed.fields["password"]), ("anna", "new"));
            assert_eq!(parsed.option("username"), Some("admin"));
            assert_eq!(parsed.option("password"), Some("old"));
        }
    }

    #[test]
    fn options_may_be_abbreviated_unless_they_are_fields() {
        let parsed = parse("--user=anna --pass secret --qui list queues").unwrap();
        assert_eq!(parsed.option("username"), Some("anna"));
        assert_eq!(parsed.option("password"), Some("secret"));
        assert!(parsed.has("quiet"));
        let parsed = parse("declare permissions --user anna").unwrap();
        assert_eq!((&*parsed.fields["user"], parsed.option("username")), ("anna", None));
        assert!(parse("--pa x list queues").is_err());
    }

    #[test]
    fn requeue_selects_the_ack_mode() {
        let parsed = parse("get queue=a requeue=False").unwrap();
        assert_eq!(parsed.fields["ackmode"], "ack_requeue_false");
        assert!(!parsed.fields.contains_key("requeue"));
    }

    #[test]
    fn file_names_and_values_may_contain_equals_signs() {
        assert_eq!(parse("import a=b.json").unwrap().words, ["a=b.json"]);
        assert_eq!(parse("publish payload=a=b").unwrap().fields["payload"], "a=b");
    }

    #[test]
    fn mistakes_are_named() {
        assert!(parse("list queues --colour red").unwrap_err().to_string().contains("colour"));
        assert_eq!(parse("list queues -V").unwrap_err().to_string(), "-V needs a value");
    }
}
