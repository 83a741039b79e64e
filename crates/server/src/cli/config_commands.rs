//! `leveret config`: validates and prints the configuration without starting a broker.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Subcommand;
use leveret_client::escape;
use leveret_config::Config;

use crate::cli::Serve;
use crate::cluster::mutual_tls::MutualTls;
use crate::config::reference;
use crate::monitor::resources;
use crate::net::tls::Acceptors;
use crate::startup::services::ListenerKind;
use crate::startup::{check_definitions, check_integrations};
use crate::storage::budget;

/// The subcommands of `leveret config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the configuration: keys, values, certificates and definitions files.
    ///
    /// Exits with 0 if a broker can start with it. Accepts the flags of `leveret serve`. No port or
    /// store is opened: definitions are imported into an empty in-memory broker. If the data
    /// directory already has data, the vhosts and users that they refer to are assumed to exist.
    Check(Box<Serve>),
    /// Print the effective configuration from the file, environment and flags, with secrets masked.
    Show(Box<Serve>),
    /// Print the reference of all configuration keys as Markdown.
    Reference,
    /// Print a JSON Schema of the configuration file, for editors.
    Schema,
}

pub(crate) fn run(command: &ConfigCommand) -> anyhow::Result<ExitCode> {
    let text = match command {
        ConfigCommand::Check(options) => check(options)?,
        ConfigCommand::Show(options) => show(options)?,
        ConfigCommand::Reference => reference::page(),
        ConfigCommand::Schema => serde_json::to_string_pretty(&reference::schema())? + "\n",
    };
    // A closed pipe is not an error.
    let _ = std::io::stdout().write_all(escape::lines(&text).as_bytes());
    Ok(ExitCode::SUCCESS)
}

fn check(options: &Serve) -> anyhow::Result<String> {
    let loaded = options.load(crate::cli::program::environment())?;
    let config = &loaded.config;
    check_files(config)?;
    // A listener of another protocol may borrow the TLS settings of a service that has none.
    crate::startup::listeners::load_tls(config)?;
    crate::startup::old_volume::check(config, &loaded.unread_data)?;
    crate::startup::service_bus::Entities::read(config)?;
    let definitions = check_definitions(config)?;
    let mut lines = vec!["the configuration is valid: a broker can start with it".to_owned()];
    lines.extend(loaded.warnings.iter().map(|warning| format!("warning: {warning}")));
    let size_warning = budget::message_size_warning(config, resources::memory_total());
    lines.extend(size_warning.map(|warning| format!("warning: {warning}")));
    for (path, skipped) in &definitions {
        let path = path.display();
        lines.extend(skipped.iter().map(|note| format!("warning: skipping {path}, {note}")));
    }
    lines.extend(summary(config));
    lines.extend(definitions.iter().map(|(path, _)| format!("  definitions  {}", path.display())));
    if !config.definitions.url.is_empty() {
        let url = config.without_secrets().definitions.url;
        lines.push(format!("  definitions  {url} (not fetched by this check)"));
    }
    Ok(lines.join("\n") + "\n")
}

/// Loads the certificates and keys that a configuration names, without using the network.
pub(crate) fn check_files(config: &Config) -> anyhow::Result<()> {
    Acceptors::load(config)?;
    if !config.cluster.listen.is_empty() {
        MutualTls::new(&config.cluster.tls)?;
    }
    Ok(check_integrations(config)?)
}

/// Summarises the node name, data directory and listeners.
fn summary(config: &Config) -> Vec<String> {
    let mut lines = vec![
        format!("  node  {}", config.node_name),
        format!("  data  {}", config.data_dir.display()),
    ];
    for (kind, addresses) in ListenerKind::configured(config) {
        lines.push(format!("  {}  {}", kind.title(), addresses.join(", ")));
    }
    lines
}

fn show(options: &Serve) -> anyhow::Result<String> {
    let loaded = options.load(crate::cli::program::environment())?;
    toml::to_string(&loaded.config.without_secrets())
        .context("cannot serialise the configuration as TOML")
}
