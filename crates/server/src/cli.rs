//! The command-line definition and its help texts.

mod banner;
pub(crate) mod config_commands;
mod data_commands;
mod help;
pub(crate) mod program;
#[cfg(test)]
mod reference;
mod repair;

use crate::cli::config_commands::ConfigCommand;
use crate::cli::data_commands::{BackupArgs, DataArgs, RestoreArgs};
use crate::config::files::Files;
use crate::config::{ConfigError, Flags, load};
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use clap_complete::Shell;
use leveret_ctl::admin::AdminArgs;
use leveret_ctl::cluster::ClusterArgs;
use leveret_ctl::migrate::MigrateArgs;
use leveret_ctl::plugins::PluginsArgs;
use leveret_ctl::timeline::{HistoryArgs, TimelineArgs};
use leveret_ctl::top::TopArgs;
use leveret_ctl::verbs::{CtlArgs, ExchangeArgs, MessageArgs, MqttArgs, QueueArgs};
use leveret_doctor::DoctorArgs;
use leveret_perf::PerfArgs;
use std::path::PathBuf;

/// A RabbitMQ-compatible message broker for AMQP, MQTT and STOMP.
#[derive(Debug, Parser)]
#[command(name = "leveret", version = crate::version::text(), max_term_width = 100)]
#[command(arg_required_else_help = true, subcommand_required = true)]
#[command(help_template = help::template(), after_help = HELP)]
pub(crate) struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub(crate) command: Command,
}

const HELP: &str = "\
Start a broker with `leveret serve`, then connect with any AMQP 0-9-1 client.
`leveret help COMMAND` describes a command.";

/// The top-level commands, in the order of `--help`. A new one also needs a task in `help`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run the broker in the foreground.
    Serve(Serve),
    /// Validate or print the configuration without starting a broker.
    Config {
        /// The action to run.
        #[command(subcommand)]
        command: ConfigCommand,
    },
    Top(TopArgs),
    Timeline(TimelineArgs),
    History(HistoryArgs),
    Queue(QueueArgs),
    Exchange(ExchangeArgs),
    Message(MessageArgs),
    Mqtt(MqttArgs),
    Cluster(ClusterArgs),
    Ctl(CtlArgs),
    Admin(AdminArgs),
    #[command(hide = true)]
    Plugins(PluginsArgs),
    Backup(BackupArgs),
    Restore(RestoreArgs),
    /// Verify every checksum in a data directory and report its contents.
    ///
    /// The broker must be stopped. Nothing is modified.
    Check(DataArgs),
    /// Salvage a corrupt data directory and report the data that is lost.
    ///
    /// Use this when the broker refuses to start because its message store or its metadata (vhosts,
    /// users, queues) is corrupt. The corrupt files are kept beside the repaired ones. Copy the
    /// directory first.
    Repair(DataArgs),
    Doctor(DoctorArgs),
    Migrate(MigrateArgs),
    Perf(PerfArgs),
    /// Print a shell completion script: `source <(leveret completion bash)`.
    Completion {
        /// The shell to generate the script for.
        shell: Shell,
    },
}

/// Returns the completion script for a shell.
pub(crate) fn completion(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "leveret", &mut script);
    script
}

/// Options of `leveret serve`.
#[derive(Clone, Debug, Default, Args)]
#[command(after_help = SERVE_HELP)]
pub(crate) struct Serve {
    /// Configuration file: TOML, or one of RabbitMQ's if the name ends in .conf or .config.
    #[arg(long, value_name = "FILE", env = "LEVERET_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory [default: ./data].
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// AMQP listen address; repeatable [default: *:5672].
    #[arg(long, value_name = "ADDR")]
    pub(crate) amqp_listen: Vec<String>,
    /// AMQP over TLS listen address; repeatable; requires tls.certfile and tls.keyfile [default:
    /// none].
    #[arg(long, value_name = "ADDR")]
    pub(crate) amqp_tls_listen: Vec<String>,
    /// Management API and web UI listen address; repeatable [default: *:15672].
    #[arg(long, value_name = "ADDR")]
    pub(crate) management_listen: Vec<String>,
    /// Prometheus metrics listen address; repeatable [default: *:15692].
    #[arg(long, value_name = "ADDR")]
    pub(crate) prometheus_listen: Vec<String>,
    /// Listen address for other cluster nodes; requires cluster.secret [default: none].
    #[arg(long, value_name = "ADDR")]
    pub(crate) cluster_listen: Option<String>,
    /// Node name; defaults to rabbit@HOSTNAME.
    #[arg(long, value_name = "NAME")]
    pub(crate) node_name: Option<String>,
    /// Log level: error, warn, info, debug, trace, or a filter by module [default: info].
    #[arg(long, value_name = "LEVEL")]
    pub(crate) log_level: Option<String>,
    /// Set by `stop_app`: wait for `start_app`, with this many messages in the data directory.
    #[arg(long, value_name = "N", hide = true)]
    pub(crate) stopped: Option<u64>,
}

const SERVE_HELP: &str = "\
Addresses are HOST:PORT; [::]:5672 accepts IPv6 and IPv4, 127.0.0.1:5672 only local clients.

`leveret config reference` lists all settings. Each can be set in the configuration file or as an
environment variable: amqp.heartbeat is LEVERET_AMQP_HEARTBEAT. Flags override the environment,
which overrides the file. RabbitMQ's files and variables (RABBITMQ_CONFIG_FILE,
RABBITMQ_DEFAULT_USER, ...) are also read, below leveret's own file and variables respectively.

Examples:
  leveret serve
  leveret serve --config /etc/rabbitmq/rabbitmq.conf
  leveret serve --data-dir /var/lib/leveret --amqp-listen '[::]:5672'
  LEVERET_AUTH_LOOPBACK_USERS= leveret serve     allow remote guest logins (not for production)";

impl Serve {
    /// Loads the configuration from the file, the environment and these flags.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub(crate) fn load(
        &self,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<load::Validated, ConfigError> {
        let flags = Flags {
            data_dir: self.data_dir.clone(),
            node_name: self.node_name.clone(),
            amqp_listen: self.amqp_listen.clone(),
            amqp_tls_listen: self.amqp_tls_listen.clone(),
            management_listen: self.management_listen.clone(),
            prometheus_listen: self.prometheus_listen.clone(),
            cluster_listen: self.cluster_listen.clone(),
            log_level: self.log_level.clone(),
        };
        let memory = crate::monitor::resources::memory_total();
        let file = self.config.as_deref();
        let environment = environment.into_iter().collect();
        load::merge_layers(file, environment, &flags, memory, &Files::default())?
            .validate(load::check_parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn completion_includes_ctl_verbs() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8(completion(shell)).unwrap();
            assert!(script.contains("set_permissions"), "{shell}");
        }
    }

    #[test]
    fn flags_set_configuration_values() {
        let cli = Cli::try_parse_from([
            "leveret",
            "serve",
            "--data-dir",
            "/d",
            "--amqp-listen",
            "127.0.0.1:1",
            "--amqp-listen",
            "[::1]:1",
            "--management-listen",
            "127.0.0.1:2",
            "--prometheus-listen",
            "127.0.0.1:3",
            "--node-name",
            "n@h",
            "--log-level",
            "debug",
        ])
        .unwrap();
        let Command::Serve(serve) = cli.command else { panic!("not serve") };
        let config = serve.load([]).unwrap().config;
        assert_eq!(config.data_dir, PathBuf::from("/d"));
        assert_eq!(config.amqp.listen, ["127.0.0.1:1", "[::1]:1"]);
        assert_eq!(config.management.listen, ["127.0.0.1:2"]);
        assert_eq!(config.prometheus.listen, ["127.0.0.1:3"]);
        assert_eq!(config.node_name, "n@h");
        assert_eq!(config.log.level, "debug");
    }
}
