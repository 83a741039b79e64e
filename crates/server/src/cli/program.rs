//! From the command line to an exit code: reads the configuration, starts the log and the threads,
//! runs the broker until it is told to end.

use crate::admin::control::Order;
use crate::cli::banner;
use crate::cli::config_commands;
use crate::cli::data_commands;
use crate::cli::{self, Cli, Command, Serve};
use crate::config::reload;
use crate::config::{Config, data_location};
use crate::monitor::logging;
use crate::monitor::logging::LogControl;
use crate::monitor::resources;
use crate::startup::Server;
use crate::startup::service_manager::{self, Phase};
use crate::startup::signals::{Asked, INTERRUPTED, Signals};
use anyhow::Context as _;
use clap::Parser as _;
use leveret_ctl::{Failure, LocalHost, USAGE, cluster, migrate, plugins, top, verbs};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;
use std::time::Duration;
use tracing::{info, warn};

/// Runs the program with the arguments of the process and returns what it ends with: 0 when it did
/// what it was asked, 1 when it could not, 2 when the command line was wrong, 130 when it was
/// interrupted twice. `leveret ctl` also has rabbitmqctl's codes.
#[must_use]
pub fn run() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return show_usage(&error),
    };
    let done = match cli.command {
        Command::Serve(options) => serve(&options),
        Command::Check(options) => data_commands::check(&options),
        Command::Repair(options) => data_commands::mend(&options),
        Command::Backup(options) => data_commands::backup(options),
        Command::Restore(options) => data_commands::restore(&options),
        Command::Config { command } => config_commands::run(&command),
        Command::Cluster(options) => cluster::run(options, local_host()),
        Command::Ctl(options) => verbs::run(options, local_host()),
        Command::Migrate(options) => migrate::run(options, local_host()),
        Command::Plugins(options) => plugins::run(&options),
        Command::Top(options) => top::run(options, local_host()),
        Command::Completion { shell } => {
            // A closed pipe ends the output.
            let _unread = std::io::stdout().write_all(&cli::completion(shell));
            Ok(ExitCode::SUCCESS)
        }
        Command::Perf(options) => {
            leveret_perf::run(&options).map(|()| ExitCode::SUCCESS).map_err(anyhow::Error::from)
        }
    };
    done.unwrap_or_else(|error| {
        // The log may not have begun, and this is for the person at the terminal.
        let _unheard = writeln!(std::io::stderr(), "leveret: {}", told_once(&error));
        Failure::code_of(&error)
    })
}

/// Prints the help that was asked for, or what is wrong with the command line. `leveret ctl` then ends as rabbitmqctl does.
fn show_usage(error: &clap::Error) -> ExitCode {
    let _unheard = error.print();
    if !error.use_stderr() {
        return ExitCode::SUCCESS;
    }
    let for_ctl = std::env::args_os().nth(1).is_some_and(|word| word == "ctl");
    ExitCode::from(if for_ctl { USAGE } else { 2 })
}

/// An error with its causes, each said once: the text of many has that of their cause already.
fn told_once(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |told, cause| {
        match cause.trim_end() {
            cause if told.is_empty() => cause.to_owned(),
            cause if told.contains(cause) => told,
            cause => format!("{told}: {cause}"),
        }
    })
}

fn serve(options: &Serve) -> anyhow::Result<ExitCode> {
    let loaded = options.load(environment())?;
    let log = logging::start(&loaded.config.log)?;
    tell(&loaded.warnings);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.enable_all().thread_name("leveret");
    if loaded.config.worker_threads > 0 {
        runtime.worker_threads(loaded.config.worker_threads);
    }
    let runtime = runtime.build().context("cannot start threads")?;
    let end = runtime.block_on(serve_until_told(options, loaded.config, &log));
    // Tasks that still run, such as an idle HTTP connection, do not hold up the end.
    runtime.shutdown_background();
    match end? {
        End::Exit(code) => Ok(code),
        End::Again => start_again(),
    }
}

fn tell(warnings: &[String]) {
    for warning in warnings {
        warn!("{warning}");
    }
}

/// What comes after a broker.
enum End {
    Exit(ExitCode),
    /// Another one, in the same place: what this one is has changed.
    Again,
}

/// Puts a new process in the place of this one, with its arguments and its number: nothing that still runs here can
/// hold anything that it needs.
fn start_again() -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe().context("the path of this program cannot be read")?;
    let error = std::process::Command::new(program).args(std::env::args_os().skip(1)).exec();
    Err(error).context("cannot start again; start the broker by hand")
}

/// The environment as far as it is text; what is not text is no configuration of ours.
pub(crate) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Resolves the facts that the tools need to find a broker on this machine.
pub(crate) fn local_host() -> LocalHost {
    LocalHost {
        data_dirs: data_location::candidates(&environment().collect::<Vec<_>>()),
        memory_total: resources::memory_total(),
    }
}

async fn serve_until_told(
    options: &Serve,
    config: Config,
    log: &LogControl,
) -> anyhow::Result<End> {
    // Before anything is opened, so that no signal ends the process half way.
    let mut signals = Signals::new().context("cannot listen to signals")?;
    let limit = resources::raise_descriptor_limit();
    let format = config.log.format;
    let mut server = tokio::select! {
        started = Server::start(config) => started?,
        // It may wait for other nodes, and nothing of clients is lost.
        _ = signals.end_requested() => return Ok(End::Exit(ExitCode::SUCCESS)),
    };
    banner::show(&server.facts(), format, resources::descriptor_warning(limit));
    service_manager::tell(Phase::Ready);
    let mut orders = server.take_orders();
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    let name = loop {
        tokio::select! {
            asked = signals.next() => match asked {
                Asked::End(name) => break Some(name),
                Asked::Reload => reload::reload(&mut server, log, || {
                    let loaded = options.load(environment())?;
                    tell(&loaded.warnings);
                    Ok(loaded.config)
                }),
            },
            _ = seconds.tick() => log.next_second(),
            Some(order) = orders.recv() => match order {
                Order::Change(change) => reload::change(&mut server, log, change),
                Order::Stop => break Some("leveret ctl stop"),
            },
            () = server.restart_wanted() => break None,
        }
    };
    match name {
        Some(name) => {
            service_manager::tell(Phase::Stopping);
            info!("{name}: ending; no new clients, and those connected are told so");
        }
        None => info!("starting again; clients are told so"),
    }
    tokio::select! {
        left = server.shutdown() => {
            if left > 0 {
                warn!(connections = left, "clients that did not answer were cut off");
            }
            if name.is_none() {
                return Ok(End::Again);
            }
            info!("ended");
            Ok(End::Exit(ExitCode::SUCCESS))
        }
        () = signals.end_demanded() => Ok(End::Exit(ExitCode::from(INTERRUPTED))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_told_once() {
        let error = anyhow::anyhow!("the port is taken\n");
        assert_eq!(told_once(&error), "the port is taken");
        let error = error.context("cannot listen: the port is taken").context("cannot start");
        assert_eq!(told_once(&error), "cannot start: cannot listen: the port is taken");
    }
}
