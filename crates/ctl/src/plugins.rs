//! `leveret plugins`: accepts the `rabbitmq-plugins` commands found in Dockerfiles and scripts.
//!
//! Leveret has no plugins. Each RabbitMQ plugin's feature is either built in or unsupported.

use clap::{Args, Subcommand};
use leveret_management::PLUGINS;
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

/// Built-in plugins in addition to [`PLUGINS`], which the management API reports as enabled.
const OTHER_BUILT_IN: [&str; 5] = [
    "rabbitmq_auth_backend_oauth2",
    "rabbitmq_auth_mechanism_ssl",
    "rabbitmq_management_agent",
    "rabbitmq_message_deduplication",
    "rabbitmq_web_dispatch",
];

/// Show which RabbitMQ plugins are built in, with the commands of rabbitmq-plugins.
///
/// Plugins cannot be enabled or disabled: each feature is either built in or unsupported.
#[derive(Debug, Args)]
pub struct PluginsArgs {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    ignored: IgnoredOptions,
}

#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
enum Verb {
    /// Report whether each plugin is built in; changes nothing and always succeeds.
    #[command(aliases = ["set", "disable"])]
    Enable {
        /// Plugin names, such as `rabbitmq_management`.
        plugins: Vec<String>,
    },
    /// Exit with 0 if all the named plugins are built in.
    IsEnabled {
        /// Plugin names, such as `rabbitmq_management`.
        plugins: Vec<String>,
    },
    /// List the built-in plugins.
    List {
        /// List only names that contain this text [default: all plugins].
        pattern: Option<String>,
    },
}

/// Options of rabbitmq-plugins that are accepted and ignored.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are rabbitmq-plugins' flags")]
struct IgnoredOptions {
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

/// Runs `leveret plugins`.
///
/// # Errors
/// Fails if `is_enabled` names a plugin that is not built in.
pub fn run(args: &PluginsArgs) -> anyhow::Result<ExitCode> {
    let text = match &args.verb {
        Verb::Enable { plugins } => plugins.iter().map(|name| describe(name)).collect(),
        Verb::IsEnabled { plugins } => {
            if let Some(missing) = plugins.iter().find(|name| !is_built_in(name)) {
                anyhow::bail!("Plugin {missing} is not enabled: leveret does not support it");
            }
            format!("{}: enabled\n", plugins.join(", "))
        }
        Verb::List { pattern } => {
            let pattern = pattern.as_deref().unwrap_or_default();
            let mut names: Vec<&str> = PLUGINS.into_iter().chain(OTHER_BUILT_IN).collect();
            names.sort_unstable();
            names.retain(|name| name.contains(pattern));
            names.iter().fold(String::new(), |mut text, name| {
                let _ = writeln!(text, "{name}");
                text
            })
        }
    };
    // A closed pipe is not an error.
    let _ = std::io::stdout().write_all(text.as_bytes());
    Ok(ExitCode::SUCCESS)
}

fn is_built_in(name: &str) -> bool {
    PLUGINS.into_iter().chain(OTHER_BUILT_IN).any(|own| own == name)
}

fn describe(name: &str) -> String {
    if is_built_in(name) {
        format!("{name}: built in, always enabled\n")
    } else {
        format!("{name}: not supported by leveret, ignored\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_built_in_and_unsupported_plugins() {
        assert!(describe("rabbitmq_management").contains("built in"));
        assert!(describe("rabbitmq_mqtt").contains("not supported"));
    }
}
