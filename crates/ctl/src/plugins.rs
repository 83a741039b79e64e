//! `leveret plugins`: answers what Dockerfiles and scripts ask `rabbitmq-plugins` for. There is nothing to enable: what a
//! plugin of RabbitMQ does is in the program, or it is not there.

use clap::{Args, Subcommand};
use leveret_management::PLUGINS;
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

/// What is in the program besides what the management API calls enabled: parts of RabbitMQ's that have no sign there.
const ALSO: [&str; 5] = [
    "rabbitmq_auth_backend_oauth2",
    "rabbitmq_auth_mechanism_ssl",
    "rabbitmq_management_agent",
    "rabbitmq_message_deduplication",
    "rabbitmq_web_dispatch",
];

/// Say which of RabbitMQ's plugins are in the box. There is nothing to enable.
#[derive(Debug, Args)]
pub struct PluginsArgs {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    accepted: Accepted,
}

#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
enum Verb {
    /// Say which of these are in the box.
    #[command(aliases = ["set", "disable"])]
    Enable { plugins: Vec<String> },
    /// Succeed if all of these are in the box.
    IsEnabled { plugins: Vec<String> },
    /// Those that are in the box.
    List { pattern: Option<String> },
}

/// Options of rabbitmq-plugins that change nothing here.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are rabbitmq-plugins' flags")]
struct Accepted {
    #[arg(long, global = true, hide = true)]
    offline: bool,
    #[arg(long, global = true, hide = true)]
    online: bool,
    #[arg(long, global = true, hide = true)]
    all: bool,
    #[arg(short, long, global = true, hide = true)]
    quiet: bool,
    #[arg(short, long, global = true, hide = true)]
    silent: bool,
    #[arg(short, long, global = true, hide = true)]
    minimal: bool,
    #[arg(short = 'e', long, global = true, hide = true)]
    enabled: bool,
    #[arg(short = 'E', long, global = true, hide = true)]
    implicitly_enabled: bool,
    #[arg(short, long, global = true, hide = true)]
    node: Option<String>,
    #[arg(short, long, global = true, hide = true)]
    timeout: Option<u64>,
}

/// Runs the command.
///
/// # Errors
/// When a plugin is asked after that is not there.
pub fn run(args: &PluginsArgs) -> anyhow::Result<ExitCode> {
    let text = match &args.verb {
        Verb::Enable { plugins } => plugins.iter().map(|name| told(name)).collect(),
        Verb::IsEnabled { plugins } => {
            if let Some(missing) = plugins.iter().find(|name| !is_there(name)) {
                anyhow::bail!("Plugin {missing} is not enabled: leveret does not have it");
            }
            format!("{}: enabled\n", plugins.join(", "))
        }
        Verb::List { pattern } => {
            let pattern = pattern.as_deref().unwrap_or_default();
            let mut names: Vec<&str> = PLUGINS.into_iter().chain(ALSO).collect();
            names.sort_unstable();
            names.retain(|name| name.contains(pattern));
            names.iter().fold(String::new(), |mut text, name| {
                let _infallible = writeln!(text, "{name}");
                text
            })
        }
    };
    // A closed pipe ends the output, not the work.
    let _unheard = std::io::stdout().write_all(text.as_bytes());
    Ok(ExitCode::SUCCESS)
}

fn is_there(name: &str) -> bool {
    PLUGINS.into_iter().chain(ALSO).any(|own| own == name)
}

fn told(name: &str) -> String {
    if is_there(name) {
        format!("{name}: in the box, nothing has to be enabled\n")
    } else {
        format!("{name}: leveret does not have it, and goes on without it\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_in_the_box_is_told_from_what_is_not() {
        assert!(told("rabbitmq_management").contains("in the box"));
        assert!(told("rabbitmq_mqtt").contains("does not have it"));
    }
}
