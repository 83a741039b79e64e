//! `leveret ctl`: rabbitmqctl's verbs, arguments and output, asked over HTTP or the data directory's socket.
//!
//! Only the command line is here and what all verbs share; what they do is in `verbs/list.rs` (look), `verbs/change.rs`,
//! `verbs/users.rs` and `verbs/rules.rs` (change), `verbs/replicas.rs` (the cluster), `verbs/messages.rs` and `verbs/redrive.rs` (publish, look, move), `verbs/node.rs` (the broker itself),
//! `verbs/machine.rs` (what only its machine can ask for) and `verbs/otherwise.rs` (what is done in another way here).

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
/// It finds the broker by its data directory on this machine, or by --url anywhere.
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

/// What applies to every verb.
#[derive(Clone, Debug, Args)]
struct Options {
    #[command(flatten)]
    target: Target,
    /// Virtual host.
    #[arg(short = 'p', long, value_name = "VHOST", default_value = "/", global = true)]
    vhost: String,
    /// Print results only.
    #[arg(short, long, global = true)]
    quiet: bool,
    /// Print results only, without the names of columns.
    #[arg(short, long, global = true)]
    silent: bool,
    /// Leave out the names of columns.
    #[arg(long, global = true)]
    no_table_headers: bool,
    /// How lists are printed.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "table", global = true)]
    formatter: Format,
    /// The node that is meant. It is found by --data-dir or --url: another one than the broker there, or a node of its
    /// cluster, is refused.
    // Some verbs have an argument `node` as well, so this one goes by another name.
    #[arg(id = "named_node", short, long = "node", value_name = "NODE", global = true)]
    node: Option<String>,
    /// Seconds that the command may take.
    #[arg(short, long, value_name = "SECONDS", default_value_t = 60, global = true)]
    timeout: u64,
}

/// rabbitmqctl's verbs, as far as they make sense for leveret.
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
    /// All that says how the broker is, for whoever is asked for help.
    Report,
    #[command(flatten)]
    Message(messages::MessageVerb),
    #[command(flatten)]
    Redrive(redrive::RedriveVerb),
}

impl Verb {
    /// Whether it takes as long as there are messages, or definitions.
    fn takes_its_time(&self) -> bool {
        match self {
            Self::Redrive(_) => true,
            Self::Change(verb) => matches!(verb, change::Change::ImportDefinitions { .. }),
            Self::Replicas(verb) => matches!(verb, replicas::Replicas::SyncQueue { .. }),
            _ => false,
        }
    }

    /// Whether another node of the cluster would answer otherwise.
    fn is_about_one_node(&self) -> bool {
        match self {
            Self::Node(_) | Self::Machine(_) | Self::Otherwise(_) | Self::Report => true,
            Self::Replicas(verb) => verb.is_about_one_node(),
            _ => false,
        }
    }
}

impl Options {
    /// Refuses a node that the broker cannot answer for.
    // rabbitmq: rabbitmqctl connects to the node that is named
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
                "{named} is neither this broker, which is {own}, nor a node of its cluster; name the data directory of the one that is meant with --data-dir, or its address with --url"
            )
        } else if verb.is_about_one_node() {
            format!(
                "this is about {named} alone, and {own} answers here; name the address of {named} with --url"
            )
        } else {
            return Ok(());
        };
        Err(Failure::unavailable(refusal).into())
    }

    /// Says what is being done, unless only results are wanted.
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

/// Whether a node is the one that a person names, perhaps without its host or the domain of that.
fn is_named(node: &str, named: &str) -> bool {
    let begins = |long: &str, short: &str| {
        long.strip_prefix(short).is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', '.']))
    };
    !node.is_empty() && (begins(node, named) || begins(named, node))
}

/// The names of the objects in a list.
fn names_of(list: &Value) -> Vec<String> {
    let names = list.as_array().into_iter().flatten().filter_map(|object| object["name"].as_str());
    names.map(str::to_owned).collect()
}

/// A closed pipe ends the output, not the work.
fn print(text: &str) {
    let _unheard = std::io::stdout().write_all(text.as_bytes());
}

/// A name as one segment of a path.
pub(crate) fn segment(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Runs the command.
///
/// # Errors
/// When there is no broker, it refuses, or it takes too long.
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
            anyhow::bail!("this took longer than {seconds} s; --timeout gives it more")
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
