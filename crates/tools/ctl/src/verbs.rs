//! `leveret ctl`: rabbitmqctl's verbs, arguments and output, implemented on the management API.
//!
//! This file holds the global options and the dispatch. The verbs are defined in:
//!
//! | Module | Verbs |
//! |---|---|
//! | `list` | `list_queues` and most other listings |
//! | `resources` | vhosts, queues, connections, definitions |
//! | `users` | users, permissions, user limits |
//! | `policies` | policies, parameters, vhost limits |
//! | `links` | shovels and federation |
//! | `replicas`, `cluster_status` | queue replicas, cluster status |
//! | `messages`, `redrive`, `workbench` | publishing, searching, moving and deleting messages |
//! | `missing` | `leveret message`: searching a vhost, recent drops, the route test |
//! | `mqtt` | `leveret mqtt`: clients, sessions, retained messages and live views |
//! | `streams` | super streams, groups, stored offsets and truncation |
//! | `traffic` | top publishers and live tails |
//! | `sessions` | the sessions and links of an AMQP 1.0 connection |
//! | `deliveries` | stuck consumers, unacknowledged messages, pausing a queue |
//! | `changes` | changing a queue's type and arguments in place |
//! | `publish_file` | restoring exported messages |
//! | `node`, `health`, `status`, `memory`, `report` | node status and health checks |
//! | `maintenance` | `drain`, `revive` and the waits before them |
//! | `local` | verbs that need the control socket |
//! | `app` | `stop_app`, `reset`, `join_cluster` and `start_app` |
//! | `eval` | the Erlang expressions that common tools send |
//! | `compat` | RabbitMQ verbs that map to another command or do not apply |
//! | `queue` | `leveret queue`: shorter names for the verbs that rabbitmqctl lacks |
//! | `exchange` | `leveret exchange`: the same for an exchange |
//!
//! A new verb also needs an entry in [`VERB_GROUPS`], which lays out `--help`.

mod app;
mod changes;
mod cluster_status;
mod columns;
mod compat;
mod deliveries;
mod eval;
mod exchange;
mod health;
mod help;
mod links;
mod list;
mod listeners;
mod local;
mod maintenance;
mod memory;
mod message_filter;
mod messages;
mod missing;
mod mqtt;
mod node;
mod password;
mod policies;
mod publish_file;
mod queue;
mod redrive;
mod replicas;
mod report;
mod request;
mod resources;
mod selection;
mod sessions;
mod status;
mod streams;
mod table;
mod traffic;
mod users;
mod workbench;

#[doc(hidden)]
pub use eval::EVAL_FUNCTIONS;
#[doc(hidden)]
pub use exchange::ExchangeArgs;
#[doc(hidden)]
pub use missing::MessageArgs;
#[doc(hidden)]
pub use mqtt::MqttArgs;
#[doc(hidden)]
pub use queue::QueueArgs;

pub use self::help::VERB_GROUPS;
pub(crate) use self::memory::format_bytes;
pub(crate) use self::status::blocking_alarms;
use self::table::{Format, Table};
use crate::failure::Failure;
use crate::output::{has_printed, print_csv, print_json, print_line, print_text};
use crate::target::{LocalHost, Target};
use clap::{Args, Subcommand};
use leveret_api::Name;
use leveret_client::http::Method;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Manage a running broker with rabbitmqctl's commands.
///
/// A broker on this machine is reached through the control socket in its data directory
/// (--data-dir), and a remote one through its management API (--url). `leveret ctl help COMMAND`
/// describes the arguments of a command.
#[derive(Debug, Args)]
#[command(help_template = help::template(), after_help = EXAMPLES)]
pub struct CtlArgs {
    #[command(flatten, next_help_heading = "Global options")]
    options: Options,
    #[command(subcommand)]
    verb: Verb,
}

/// Hashes a password with the named `auth.password_hashing` algorithm, or else with the one that a
/// broker started in this environment would use. Returns the hash in base64.
type HashPassword = fn(Option<&str>, &str) -> anyhow::Result<String>;

impl CtlArgs {
    /// Lets `hash_password` work without a running broker.
    #[doc(hidden)]
    #[must_use]
    pub fn with_hasher(mut self, hasher: HashPassword) -> Self {
        self.options.hasher = Some(hasher);
        self
    }
}

const EXAMPLES: &str = "\
Examples:
  leveret ctl list_queues name messages consumers
  leveret ctl add_user anna secret && leveret ctl set_permissions anna '.*' '.*' '.*'
  leveret ctl set_policy ttl '^tmp\\.' '{\"message-ttl\":60000}' --apply-to queues
  leveret ctl --url http://admin:secret@broker:15672 status --formatter json

The verbs that examine and repair a queue are also under `leveret queue`.";

/// The options shared by all verbs.
#[derive(Clone, Debug, Args)]
struct Options {
    #[command(flatten)]
    target: Target,
    /// The virtual host of commands that act on a single one.
    #[arg(short = 'p', long, value_name = "VHOST", default_value = "/", global = true)]
    vhost: String,
    /// Suppress informational messages.
    #[arg(short, long, global = true)]
    quiet: bool,
    /// Suppress informational messages and table headers.
    #[arg(short, long, global = true)]
    silent: bool,
    /// Suppress table headers.
    #[arg(long, global = true)]
    no_table_headers: bool,
    /// Output format.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "table", global = true)]
    formatter: Format,
    /// The node to act on. Another node than the one at --data-dir is reached through its cluster
    /// port, which needs the Erlang cookie or the cluster secret.
    // The explicit id avoids a clash with the `node` argument of some verbs.
    #[arg(id = "named_node", short, long = "node", value_name = "NODE", global = true)]
    node: Option<String>,
    #[arg(long, hide = true, global = true)]
    erlang_cookie: Option<String>,
    /// Accepted for rabbitmqctl's sake; node names of both kinds work.
    #[arg(short = 'l', long, hide = true, global = true)]
    longnames: bool,
    /// Timeout in seconds. Does not apply to the verbs that scan or tail a queue, `publish_file`,
    /// `import_definitions`, `sync_queue` or `change_queue --pattern`.
    #[arg(short, long, value_name = "SECONDS", default_value_t = 60, global = true)]
    timeout: u64,
    #[arg(skip)]
    hasher: Option<HashPassword>,
}

/// All verbs of `leveret ctl`.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
enum Verb {
    #[command(flatten)]
    List(list::ListVerb),
    #[command(flatten)]
    Resource(resources::ResourceVerb),
    #[command(flatten)]
    Replica(replicas::ReplicaVerb),
    #[command(flatten)]
    Traffic(traffic::TrafficVerb),
    #[command(flatten)]
    Session(sessions::SessionVerb),
    #[command(flatten)]
    Delivery(deliveries::DeliveryVerb),
    #[command(flatten)]
    Change(changes::ChangeVerb),
    #[command(flatten)]
    User(users::UserVerb),
    #[command(flatten)]
    Policy(policies::PolicyVerb),
    #[command(flatten)]
    Link(links::LinkVerb),
    #[command(flatten)]
    Node(node::NodeVerb),
    #[command(flatten)]
    Maintenance(maintenance::MaintenanceVerb),
    #[command(flatten)]
    Local(local::LocalVerb),
    #[command(flatten)]
    App(app::AppVerb),
    #[command(flatten)]
    Compat(compat::CompatVerb),
    /// Print a diagnostic report for a support request.
    ///
    /// The report contains the node and cluster status, the configuration, connections, channels,
    /// global parameters and the objects of every virtual host.
    Report,
    #[command(flatten)]
    Message(messages::MessageVerb),
    #[command(flatten)]
    Redrive(redrive::RedriveVerb),
    #[command(flatten)]
    Workbench(workbench::WorkbenchVerb),
    #[command(flatten)]
    Missing(missing::MissingVerb),
    #[command(flatten)]
    Mqtt(mqtt::MqttVerb),
    #[command(flatten)]
    Stream(streams::StreamVerb),
    #[command(flatten)]
    StreamList(streams::listings::StreamListVerb),
}

impl Verb {
    /// Returns whether `--timeout` is ignored, because the run time grows with the number of
    /// messages or definitions.
    fn ignores_timeout(&self) -> bool {
        match self {
            Self::Redrive(_) | Self::Workbench(_) => true,
            Self::Message(verb) => matches!(verb, messages::MessageVerb::PublishFile(_)),
            // It applies the timeout itself, to show the matches so far.
            Self::Missing(verb) => matches!(verb, missing::MissingVerb::FindMessage(_)),
            Self::Traffic(verb) => verb.is_tail(),
            Self::Mqtt(verb) => verb.is_tail(),
            Self::Change(verb) => verb.has_pattern(),
            Self::Resource(verb) => {
                matches!(verb, resources::ResourceVerb::ImportDefinitions { .. })
            }
            Self::Replica(verb) => matches!(verb, replicas::ReplicaVerb::SyncQueue { .. }),
            _ => false,
        }
    }

    /// Returns whether `--formatter json` prints an object if the verb has no other output. The
    /// output of the verbs for messages may be empty, such as an export of no messages.
    fn confirms_in_json(&self) -> bool {
        if let Self::Mqtt(verb) = self {
            return !verb.is_tail();
        }
        !matches!(self, Self::Message(_) | Self::Traffic(_) | Self::Redrive(_) | Self::Workbench(_))
    }

    /// Returns whether the result depends on which node of the cluster handles the verb.
    fn is_node_specific(&self) -> bool {
        match self {
            Self::Node(_) | Self::Local(_) | Self::App(_) | Self::Compat(_) | Self::Report => true,
            Self::Replica(verb) => verb.is_node_specific(),
            Self::Maintenance(_) => true,
            _ => false,
        }
    }
}

impl Options {
    /// Prints an informational message, unless the output is quiet or machine-readable.
    fn print_info(&self, message: &str) {
        let is_machine_readable = matches!(self.formatter, Format::Json | Format::Csv);
        if !self.quiet && !self.silent && !is_machine_readable {
            print_line(message);
        }
    }

    fn is_json(&self) -> bool {
        self.formatter == Format::Json
    }

    /// Prints the outcome of a verb, even if the output is quiet. As JSON it is an object with
    /// `message`, `result` and `fields`.
    fn print_result(&self, message: &str, fields: Value) {
        if !self.is_json() {
            return print_line(message);
        }
        let mut result = json!({"result": "ok", "message": message});
        if let (Some(result), Value::Object(fields)) = (result.as_object_mut(), fields) {
            result.extend(fields);
        }
        print_json(&result.to_string());
    }

    /// Like [`Self::print_result`], for the verbs whose JSON has the outcome in `value`.
    async fn print_value(&self, value: &str) -> anyhow::Result<()> {
        let node = if self.is_json() { Some(self.node_name().await?) } else { None };
        self.print_result(value, json!({"node": node, "value": value}));
        Ok(())
    }

    /// Returns the name of the node, whatever the state of its broker.
    async fn node_name(&self) -> anyhow::Result<String> {
        Ok(app::status(&self.target).await?.node)
    }

    /// Fails with rabbitmqctl's exit code if the user or vhost at `path` does not exist. Other
    /// errors are left to the verb's own request, which may need fewer permissions.
    async fn require(&self, path: &str) -> Result<(), Failure> {
        match self.target.call_optional(Method::GET, &format!("{path}?columns=name")).await {
            Ok(None) => Err(Failure::not_found(path)),
            Ok(Some(_)) | Err(_) => Ok(()),
        }
    }

    async fn require_vhost(&self) -> Result<(), Failure> {
        self.require(&format!("/api/vhosts/{}", path_segment(&self.vhost))).await
    }

    /// Returns the `name` of each object in the list at `path`.
    async fn names(&self, path: &str) -> anyhow::Result<Vec<String>> {
        let all = self.target.list::<Name>(&format!("{path}?columns=name")).await?;
        Ok(all.into_iter().map(|object| object.name).collect())
    }

    fn print_table(&self, table: &Table) {
        let headers = !self.silent && !self.no_table_headers;
        let text = || table.render(self.formatter, headers);
        match self.formatter {
            Format::Json => print_json(text().trim_end()),
            Format::Csv => print_csv(text, || table.render_printable_csv(headers)),
            Format::Table | Format::PrettyTable | Format::Erlang => print_text(&text()),
        }
    }
}

/// Returns whether `named` refers to `node`. Either may omit the host or its domain.
pub(crate) fn matches_node_name(node: &str, named: &str) -> bool {
    let begins = |long: &str, short: &str| {
        long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', '.']))
    };
    !node.is_empty() && (begins(node, named) || begins(named, node))
}

/// Percent-encodes a name as one URL path segment.
pub(crate) fn path_segment(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Runs `leveret ctl`.
///
/// # Errors
/// Fails if the broker is unreachable or refuses the request, or if `--timeout` expires.
pub fn run(mut args: CtlArgs, host: LocalHost) -> anyhow::Result<ExitCode> {
    args.options.target.set_local_host(host);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let seconds = args.options.timeout;
    let ignores_timeout = args.verb.ignores_timeout();
    runtime.block_on(async {
        let work = async {
            let _tunnel = selection::select_node(&mut args.options, &args.verb).await?;
            let result = match &args.verb {
                Verb::List(verb) => verb.run(&args.options).await,
                Verb::Resource(verb) => verb.run(&args.options).await,
                Verb::Replica(verb) => verb.run(&args.options).await,
                Verb::Session(verb) => verb.run(&args.options).await,
                Verb::Traffic(verb) => verb.run(&args.options).await,
                Verb::Delivery(verb) => verb.run(&args.options).await,
                Verb::Change(verb) => verb.run(&args.options).await,
                Verb::User(verb) => verb.run(&args.options).await,
                Verb::Policy(verb) => verb.run(&args.options).await,
                Verb::Link(verb) => verb.run(&args.options).await,
                Verb::Node(verb) => verb.run(&args.options).await,
                Verb::Local(verb) => verb.run(&args.options).await,
                Verb::App(verb) => verb.run(&args.options).await,
                Verb::Compat(verb) => verb.run(&args.options).await,
                Verb::Report => report::run(&args.options).await,
                Verb::Maintenance(verb) => verb.run(&args.options).await,
                Verb::Message(verb) => verb.run(&args.options).await,
                Verb::Redrive(verb) => verb.run(&args.options).await,
                Verb::Workbench(verb) => verb.run(&args.options).await,
                Verb::Missing(verb) => verb.run(&args.options).await,
                Verb::Mqtt(verb) => verb.run(&args.options).await,
                Verb::Stream(verb) => verb.run(&args.options).await,
                Verb::StreamList(verb) => verb.run(&args.options).await,
            };
            if result.is_ok()
                && args.options.is_json()
                && args.verb.confirms_in_json()
                && !has_printed()
            {
                let node = args.options.node_name().await.ok();
                print_json(&json!({"node": node, "result": "ok"}).to_string());
            }
            result
        };
        if ignores_timeout {
            return work.await;
        }
        let within = tokio::time::timeout(std::time::Duration::from_secs(seconds), work).await;
        within.unwrap_or_else(|_| {
            let text = format!("timed out after {seconds} s; raise the limit with --timeout");
            Err(Failure::timed_out(text).into())
        })
    })?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_name_matches_with_or_without_its_host() {
        let node = "rabbit@a.example";
        for named in [node, "rabbit@a", "rabbit", "rabbit@a.example.com"] {
            assert!(matches_node_name(node, named), "{named}");
        }
        for named in ["rabbit@b", "rab", "rabbit@a.exam", ""] {
            assert!(!matches_node_name(node, named), "{named}");
        }
    }
}
