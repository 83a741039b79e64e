//! `leveret plugins`: the `rabbitmq-plugins` commands of Dockerfiles, scripts and configuration
//! management, with RabbitMQ's output.
//!
//! Leveret has no plugins. Each RabbitMQ plugin's feature is either built in or unsupported, as
//! [`support`] says. The commands keep `enabled_plugins` up to date, so that tools read back the
//! state that they set, and the broker can name the missing plugins when it starts. A running
//! broker also opens and closes the listeners of the plugins at once.

mod broker;
mod change;
mod enabled;
mod listing;

pub use leveret_config::plugins::{ENABLED_FILE, Support, parse_enabled, parse_names, support};

use crate::output::print_text;
use crate::{Failure, LocalHost, Target};
use broker::Broker;
use change::Change;
use clap::{Args, Subcommand};
use enabled::{Enabled, EnabledFile};
use leveret_config::plugins::opens_listener;
use listing::ListOptions;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

/// A sorted set of plugin names.
type Names = BTreeSet<String>;

/// Show which RabbitMQ plugins are built in, with the commands of rabbitmq-plugins.
///
/// Each feature is either built in or unsupported. If the list of enabled plugins is among
/// RabbitMQ's files, a starting broker opens the ports of the protocols in it, and warns about
/// missing plugins. A running broker on this machine opens and closes a plugin's ports at once.
#[derive(Debug, Args)]
pub struct PluginsArgs {
    #[command(subcommand)]
    verb: Verb,
    /// File that lists the enabled plugins [default: enabled_plugins beside RABBITMQ_CONFIG_FILE,
    /// or in /etc/leveret].
    #[arg(long, value_name = "FILE", env = "RABBITMQ_ENABLED_PLUGINS_FILE", global = true)]
    enabled_plugins_file: Option<PathBuf>,
    /// Data directory of the running broker [default: as for `leveret ctl`].
    #[arg(long, value_name = "DIR", env = "LEVERET_DATA_DIR", global = true)]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    list: ListOptions,
}

#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
enum Verb {
    /// Add plugins to the list and open their ports; any name is accepted.
    Enable {
        /// Plugin names, such as `rabbitmq_management`.
        plugins: Vec<String>,
    },
    /// Remove plugins and their dependants from the list, and close their ports; other built-in
    /// features stay available.
    Disable {
        /// Plugin names, such as `rabbitmq_management`.
        plugins: Vec<String>,
    },
    /// Replace the list.
    Set {
        /// Plugin names, such as `rabbitmq_management`.
        plugins: Vec<String>,
    },
    /// Print the path of the list.
    Directories,
    /// Exit with 0 if all the named plugins are built in, and those with a port are enabled;
    /// otherwise with 69.
    IsEnabled {
        /// Plugin names, such as `rabbitmq_management`.
        plugins: Vec<String>,
    },
    /// List the built-in plugins and the enabled ones.
    List {
        /// List only names that match this regular expression.
        #[arg(default_value = ".*")]
        pattern: String,
    },
}

/// The general options of rabbitmq-plugins. The hidden ones are accepted and ignored.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are rabbitmq-plugins' flags")]
struct Options {
    /// Use only the list, and leave a running broker as it is.
    #[arg(long, global = true)]
    offline: bool,
    /// Warn if no broker runs, and only the list is used.
    #[arg(long, global = true)]
    online: bool,
    /// Enable all built-in plugins, or disable all plugins.
    #[arg(long, global = true)]
    all: bool,
    /// Omit the banner and the legend.
    #[arg(short, long, global = true)]
    quiet: bool,
    /// The same as --quiet.
    #[arg(short, long, global = true)]
    silent: bool,
    /// With `json`, `list` and `is_enabled` print JSON.
    #[arg(long, global = true)]
    formatter: Option<String>,
    /// Name of the node on this machine [default: LEVERET_NODE_NAME, RABBITMQ_NODENAME or
    /// rabbit@HOST].
    #[arg(short, long, global = true)]
    node: Option<String>,
    #[arg(short, long, global = true, hide = true)]
    longnames: bool,
    /// How long to wait for the broker, as while it starts [default: 60].
    #[arg(short, long, value_name = "SECONDS", global = true)]
    timeout: Option<u64>,
}

/// Runs `leveret plugins`.
///
/// # Errors
/// Fails if `is_enabled` names a plugin that is not built in, or the arguments are invalid.
pub fn run(args: &PluginsArgs) -> anyhow::Result<ExitCode> {
    run_on(args, LocalHost::default())
}

/// Like [`run`], and also looks for the broker in the directories of `host`.
///
/// # Errors
/// As [`run`]. Also fails if the broker cannot open a port.
#[doc(hidden)]
pub fn run_on(args: &PluginsArgs, host: LocalHost) -> anyhow::Result<ExitCode> {
    let lines = args.execute(host)?;
    let lines = lines.iter().flat_map(|line| [line.as_str(), "\n"]);
    print_text(&lines.collect::<String>());
    Ok(ExitCode::SUCCESS)
}

impl PluginsArgs {
    /// Runs the verb and returns the lines of its output.
    fn execute(&self, host: LocalHost) -> anyhow::Result<Vec<String>> {
        let options = &self.options;
        let target = Target::local(self.data_dir.clone(), host);
        let file = EnabledFile::locate(self.enabled_plugins_file.clone());
        let is_all_disabled =
            matches!(&self.verb, Verb::Disable { plugins } if options.all && plugins.is_empty());
        if is_all_disabled {
            // A list that cannot be written lacks the plugins that were enabled since the start.
            let broker = Broker::find(target, options)?;
            let mut all = file.read();
            if let Some(broker) = &broker {
                all.extend(broker.listening.iter().filter(|name| opens_listener(name)).cloned());
            }
            return Change::Disable(all).apply(&file, broker.as_ref(), options);
        }
        let change = match &self.verb {
            Verb::Enable { plugins } if options.all => {
                Change::Enable(enabled::built_in().into_iter().chain(names(plugins)).collect())
            }
            Verb::Enable { plugins } => Change::Enable(at_least_one(plugins)?),
            Verb::Disable { plugins } => Change::Disable(at_least_one(plugins)?),
            Verb::Set { plugins } => Change::Set(names(plugins)),
            Verb::IsEnabled { plugins } => {
                let plugins = at_least_one(plugins)?;
                return Ok(is_enabled(&plugins, &current(&file, target, options)?, options)?);
            }
            Verb::List { pattern } => {
                return Ok(self.list.lines(&current(&file, target, options)?, pattern, options)?);
            }
            Verb::Directories => {
                let line = file.path().map(|it| format!("Enabled plugins file: {}", it.display()));
                return Ok(Vec::from_iter(line));
            }
        };
        change.apply(&file, Broker::find(target, options)?.as_ref(), options)
    }
}

/// Returns the enabled plugins, with the listeners of the broker if one runs.
fn current(file: &EnabledFile, target: Target, options: &Options) -> anyhow::Result<Enabled> {
    let mut enabled = Enabled::with_variables(file.read());
    enabled.listening = Broker::find(target, options)?.map(|broker| broker.listening);
    Ok(enabled)
}

impl Options {
    fn is_json(&self) -> bool {
        self.formatter.as_deref() == Some("json")
    }

    fn is_quiet(&self) -> bool {
        self.quiet || self.silent
    }

    fn node(&self) -> String {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let named = self.node.clone().or_else(|| variable("LEVERET_NODE_NAME"));
        let named = named.or_else(|| variable("RABBITMQ_NODENAME"));
        let name = named.as_deref().unwrap_or("rabbit");
        if name.contains('@') {
            return name.to_owned();
        }
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        format!("{name}@{}", host.split('.').next().unwrap_or_default())
    }
}

fn names(arguments: &[String]) -> Names {
    arguments.iter().flat_map(|argument| parse_names(argument)).collect()
}

fn at_least_one(arguments: &[String]) -> Result<Names, Failure> {
    let names = names(arguments);
    if names.is_empty() {
        return Err(Failure::usage("not enough arguments: name at least one plugin"));
    }
    Ok(names)
}

/// The health check. A node runs all built-in plugins, except those whose ports are closed.
// rabbitmq: rabbitmq-plugins is_enabled
fn is_enabled(
    plugins: &Names,
    enabled: &Enabled,
    options: &Options,
) -> Result<Vec<String>, Failure> {
    let join = |names: &Names| Vec::from_iter(names.iter().cloned()).join(", ");
    let subject = |noun: &str, names: &Names| match names.len() {
        1 => format!("{noun} {} is", join(names)),
        _ => format!("{noun}s {} are", join(names)),
    };
    let node = options.node();
    let mut available = enabled.running();
    if options.offline {
        available = &available & &enabled.all;
    }
    let place = if options.offline { String::new() } else { format!(" on node {node}") };
    let missing = plugins - &available;
    if !missing.is_empty() {
        return Err(Failure::unavailable(format!(
            "{} not enabled{place}. Enabled plugins and dependencies: {}",
            subject("Plugin", &missing),
            join(&available)
        )));
    }
    let message = format!("{} enabled{place}", subject("Plugin", plugins));
    let subject = subject("plugin", plugins);
    Ok(if options.is_json() {
        vec![json!({"result": "ok", "message": message}).to_string()]
    } else if options.is_quiet() {
        vec![message]
    } else if options.offline {
        vec![format!("Inferring if {subject} from local environment..."), message]
    } else {
        vec![format!("Asking node {node} if {subject} enabled..."), message]
    })
}

#[cfg(test)]
mod tests;
