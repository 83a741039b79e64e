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
//! | `replicas` | cluster status, queue replicas |
//! | `messages`, `redrive` | publishing, reading and moving messages |
//! | `node`, `report` | node status and health checks |
//! | `local` | verbs that need the control socket |
//! | `compat` | RabbitMQ verbs that map to another command or do not apply |
//!
//! A new verb also needs an entry in [`VERB_GROUPS`], which lays out `--help`.

mod change;
mod columns;
mod list;
mod machine;
mod messages;
mod node;
mod otherwise;
mod password;
mod redrive;
mod replicas;
mod report;
mod request;
mod rules;
mod table;
mod users;

pub(crate) use self::node::bytes;
use self::table::{Format, Table};
use crate::failure::Failure;
use crate::target::{LocalHost, Target};
use clap::{Args, Subcommand};
use serde_json::Value;
use std::io::Write as _;
use std::process::ExitCode;

/// Manage a running broker with rabbitmqctl's commands.
///
/// A broker on this machine is reached through the control socket in its data directory
/// (--data-dir), and a remote one through its management API (--url). `leveret ctl help COMMAND`
/// describes the arguments of a command.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct CtlArgs {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    verb: Verb,
}

const HELP: &str = "\
Examples:
  leveret ctl list_queues name messages consumers
  leveret ctl add_user anna secret && leveret ctl set_permissions anna '.*' '.*' '.*'
  leveret ctl set_policy ttl '^tmp\\.' '{\"message-ttl\":60000}' --apply-to queues
  leveret ctl --url http://admin:secret@broker:15672 status --formatter json";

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
    /// Fail unless the broker is this node or, for cluster-wide commands, is in its cluster. The
    /// broker is still selected by --data-dir or --url.
    // The explicit id avoids a clash with the `node` argument of some verbs.
    #[arg(id = "named_node", short, long = "node", value_name = "NODE", global = true)]
    node: Option<String>,
    /// Timeout in seconds. Does not apply to redrives, `import_definitions` or `sync_queue`.
    #[arg(short, long, value_name = "SECONDS", default_value_t = 60, global = true)]
    timeout: u64,
}

/// All verbs of `leveret ctl`.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
enum Verb {
    #[command(flatten)]
    Look(list::Look),
    #[command(flatten)]
    Change(change::Change),
    #[command(flatten)]
    Replicas(replicas::Replicas),
    #[command(flatten)]
    Users(users::Users),
    #[command(flatten)]
    Rules(rules::Rules),
    #[command(flatten)]
    Node(node::NodeVerb),
    #[command(flatten)]
    Machine(machine::MachineVerb),
    #[command(flatten)]
    Otherwise(otherwise::Otherwise),
    /// Print a diagnostic report for a support request.
    ///
    /// The report contains the node and cluster status, the configuration, connections, channels,
    /// global parameters and the objects of every virtual host.
    Report,
    #[command(flatten)]
    Message(messages::MessageVerb),
    #[command(flatten)]
    Redrive(redrive::RedriveVerb),
}

impl Verb {
    /// Returns whether `--timeout` is ignored, because the run time grows with the number of
    /// messages or definitions.
    fn takes_its_time(&self) -> bool {
        match self {
            Self::Redrive(_) => true,
            Self::Change(verb) => matches!(verb, change::Change::ImportDefinitions { .. }),
            Self::Replicas(verb) => matches!(verb, replicas::Replicas::SyncQueue { .. }),
            _ => false,
        }
    }

    /// Returns whether the result depends on which node of the cluster handles the verb.
    fn is_about_one_node(&self) -> bool {
        match self {
            Self::Node(_) | Self::Machine(_) | Self::Otherwise(_) | Self::Report => true,
            Self::Replicas(verb) => verb.is_about_one_node(),
            _ => false,
        }
    }
}

impl Options {
    /// Checks `--node`, and fails if the broker cannot respond on behalf of that node.
    // rabbitmq: rabbitmqctl connects to the named node
    async fn find_node(&self, verb: &Verb) -> anyhow::Result<()> {
        let Some(named) = &self.node else { return Ok(()) };
        if let Verb::Node(verb) = verb {
            verb.await_broker(self).await;
        }
        let overview = self.target.get("/api/overview?columns=node").await?;
        let own = overview["node"].as_str().unwrap_or_default();
        if is_named(own, named) {
            return Ok(());
        }
        let nodes = names_of(&self.target.get("/api/nodes?columns=name").await?);
        let refusal = if !nodes.iter().any(|node| is_named(node, named)) {
            format!(
                "{named} is neither this broker, which is {own}, nor a node of its cluster; pass that node's data directory with --data-dir, or its URL with --url"
            )
        } else if verb.is_about_one_node() {
            format!(
                "this command is node-specific, and this broker is {own}, not {named}; pass the URL of {named} with --url"
            )
        } else {
            return Ok(());
        };
        Err(Failure::unavailable(refusal).into())
    }

    /// Prints an informational message, unless the output is quiet or machine-readable.
    fn say(&self, what: &str) {
        let for_programs = matches!(self.formatter, Format::Json | Format::Csv);
        if !self.quiet && !self.silent && !for_programs {
            print(&format!("{what}\n"));
        }
    }

    fn show(&self, table: &Table) {
        let headers = !self.silent && !self.no_table_headers;
        print(&table.show(self.formatter, headers));
    }
}

/// Returns whether `named` refers to `node`. Either may omit the host or its domain.
fn is_named(node: &str, named: &str) -> bool {
    let begins = |long: &str, short: &str| {
        long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', '.']))
    };
    !node.is_empty() && (begins(node, named) || begins(named, node))
}

/// Returns the `name` of each object in a JSON array.
fn names_of(list: &Value) -> Vec<String> {
    let names = list.as_array().into_iter().flatten().filter_map(|object| object["name"].as_str());
    names.map(str::to_owned).collect()
}

/// Writes to standard output, ignoring a closed pipe.
fn print(text: &str) {
    let _unheard = std::io::stdout().write_all(text.as_bytes());
}

/// Percent-encodes a name as one URL path segment.
pub(crate) fn segment(name: &str) -> String {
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
    runtime.block_on(async {
        let work = async {
            args.options.find_node(&args.verb).await?;
            match &args.verb {
                Verb::Look(verb) => verb.run(&args.options).await,
                Verb::Change(verb) => verb.run(&args.options).await,
                Verb::Replicas(verb) => verb.run(&args.options).await,
                Verb::Users(verb) => verb.run(&args.options).await,
                Verb::Rules(verb) => verb.run(&args.options).await,
                Verb::Node(verb) => verb.run(&args.options).await,
                Verb::Machine(verb) => verb.run(&args.options).await,
                Verb::Otherwise(verb) => verb.run(&args.options).await,
                Verb::Report => report::run(&args.options).await,
                Verb::Message(verb) => verb.run(&args.options).await,
                Verb::Redrive(verb) => verb.run(&args.options).await,
            }
        };
        if args.verb.takes_its_time() {
            return work.await;
        }
        let within = tokio::time::timeout(std::time::Duration::from_secs(seconds), work).await;
        within.unwrap_or_else(|_| {
            anyhow::bail!("timed out after {seconds} s; raise the limit with --timeout")
        })
    })?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_may_be_named_without_its_host_and_never_for_another() {
        let node = "rabbit@a.example";
        for named in [node, "rabbit@a", "rabbit", "rabbit@a.example.com"] {
            assert!(is_named(node, named), "{named}");
        }
        for named in ["rabbit@b", "rab", "rabbit@a.exam", ""] {
            assert!(!is_named(node, named), "{named}");
        }
    }
}
