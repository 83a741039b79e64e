//! The entry point: parses the command line and dispatches it. For `serve`, it starts logging and
//! the runtime and runs the broker until shutdown.

use crate::admin::control::{ControlRequest, PluginRequest};
use crate::cli::banner;
use crate::cli::config_commands;
use crate::cli::data_commands;
use crate::cli::{self, Cli, Command, Serve};
use crate::cluster::app::{App, Order};
use crate::cluster::{Tunnel, count_messages, stopped};
use crate::config::load::{Validated, check_parts};
use crate::config::{ConfigError, PasswordHashing, data_location};
use crate::monitor::logging;
use crate::monitor::logging::LogControl;
use crate::monitor::resources;
use crate::random::random;
use crate::startup::service_manager::{self, Phase};
use crate::startup::signals::{INTERRUPTED, SignalAction, Signals};
use crate::startup::{Server, old_volume, reload};
use crate::storage::private;
use crate::version::Build;
use anyhow::Context as _;
use clap::Parser as _;
use leveret_client::escape;
use leveret_ctl::control_api::AppState;
use leveret_ctl::{Failure, LocalHost, USAGE, cluster, migrate, plugins, top, verbs};
use leveret_engine::auth::{PasswordHash, SALT_BYTES};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// Runs the command given by the process arguments and returns its exit code: 0 on success, 1 on
/// failure, 2 for a usage error, and 130 after a second interrupt. `leveret ctl`,
/// `leveret queue`, `leveret exchange`, `leveret message` and `leveret mqtt` also use rabbitmqctl's
/// exit codes.
pub fn run() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return show_usage(error),
    };
    let done = match cli.command {
        Command::Serve(options) => serve(&options),
        Command::Check(options) => data_commands::check(&options),
        Command::Repair(options) => super::repair::run(&options),
        Command::Admin(options) => leveret_ctl::admin::run(&options),
        Command::Backup(options) => data_commands::backup(options),
        Command::Restore(options) => data_commands::restore(&options),
        Command::Config { command } => config_commands::run(&command),
        Command::Cluster(options) => cluster::run(options, local_host()),
        Command::Ctl(options) => verbs::run(options.with_hasher(hash_password), local_host()),
        Command::Queue(options) => verbs::run(options.into_ctl(), local_host()),
        Command::Exchange(options) => verbs::run(options.into_ctl(), local_host()),
        Command::Message(options) => verbs::run(options.into_ctl(), local_host()),
        Command::Mqtt(options) => verbs::run(options.into_ctl(), local_host()),
        Command::Doctor(options) => Ok(leveret_doctor::run(&options, doctor_host())),
        Command::Migrate(options) => leveret_doctor::refuse_as_source(options.source())
            .and_then(|()| migrate::run(options, local_host())),
        Command::Plugins(options) => plugins::run_on(&options, local_host()),
        Command::Top(options) => top::run(options, local_host()),
        Command::Timeline(options) => leveret_ctl::timeline::run(options, local_host()),
        Command::History(options) => leveret_ctl::timeline::run_history(options, local_host()),
        Command::Completion { shell } => {
            // A closed pipe is not an error.
            let _ = std::io::stdout().write_all(&cli::completion(shell));
            Ok(ExitCode::SUCCESS)
        }
        Command::Perf(options) => {
            leveret_perf::run(&options).map(|()| ExitCode::SUCCESS).map_err(anyhow::Error::from)
        }
    };
    done.unwrap_or_else(|error| {
        // Logging may not have started, so write to the terminal directly.
        let _ = writeln!(std::io::stderr(), "leveret: {}", printable(&error));
        Failure::code_of(&error)
    })
}

/// Prints the requested help or the usage error. For `ctl`, `queue`, `exchange`, `message`, `mqtt`
/// and `plugins`, a usage error has rabbitmqctl's exit code.
fn show_usage(mut error: clap::Error) -> ExitCode {
    let first_word = std::env::args_os().nth(1);
    cli::help::rank_suggestions(&mut error, first_word.as_deref());
    let _ = error.print();
    if !error.use_stderr() {
        return ExitCode::SUCCESS;
    }
    let for_ctl = first_word.is_some_and(|word| {
        matches!(word.to_str(), Some("ctl" | "queue" | "exchange" | "message" | "mqtt" | "plugins"))
    });
    ExitCode::from(if for_ctl { USAGE } else { 2 })
}

/// Formats an error for a terminal. It may quote names that a client chose, so it stays on one
/// line, unless it shows an excerpt of the configuration file.
fn printable(error: &anyhow::Error) -> String {
    let text = format_error_chain(error);
    if error.is::<ConfigError>() { escape::lines(&text) } else { escape::line(&text) }.into_owned()
}

/// Formats an error with its causes, skipping causes whose text is already included.
fn format_error_chain(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |text, cause| {
        match cause.trim_end() {
            cause if text.is_empty() => cause.to_owned(),
            cause if text.contains(cause) => text,
            cause => format!("{text}: {cause}"),
        }
    })
}

fn serve(options: &Serve) -> anyhow::Result<ExitCode> {
    private::restrict_umask();
    let loaded = options.load(environment())?;
    old_volume::check(&loaded.config, &loaded.unread_data)?;
    let log = logging::start(&loaded.config.log)?;
    let Build { version, commit } = Build::own();
    info!(%version, %commit, "starting leveret");
    log_warnings(&loaded.warnings);
    let variables: Vec<_> = environment().collect();
    log_warnings(data_location::volumes::warning(&loaded.config.data_dir, &variables).as_slice());
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.enable_all().thread_name("leveret");
    if loaded.config.worker_threads > 0 {
        runtime.worker_threads(loaded.config.worker_threads);
    }
    let runtime = runtime.build().context("cannot start the runtime threads")?;
    let end = runtime.block_on(serve_until_shutdown(options, loaded, &log));
    log.next_second();
    // Remaining tasks, such as idle HTTP connections, must not delay the exit.
    runtime.shutdown_background();
    match end? {
        AfterShutdown::Exit(code) => Ok(code),
        AfterShutdown::Restart => restart(None),
        AfterShutdown::Stopped { n_messages } => restart(Some(n_messages)),
    }
}

fn log_warnings(warnings: &[String]) {
    for warning in warnings {
        warn!("{warning}");
    }
}

/// The action to take after the broker has shut down.
enum AfterShutdown {
    Exit(ExitCode),
    /// Restart the process, because the broker has joined or left a cluster.
    Restart,
    /// Restart the process without a broker, after `stop_app`.
    Stopped {
        n_messages: u64,
    },
}

/// Replaces the process with a fresh one, keeping its arguments and PID. Using `exec` guarantees
/// that no leftover task holds a port or lock that the new broker needs.
fn restart(stopped: Option<u64>) -> anyhow::Result<ExitCode> {
    let program = std::env::current_exe().context("cannot find the path of this executable")?;
    let arguments = std::env::args_os().skip(1);
    let arguments = arguments.filter(|it| !it.as_encoded_bytes().starts_with(b"--stopped="));
    let stopped = stopped.map(|n_messages| format!("--stopped={n_messages}"));
    let error = std::process::Command::new(program).args(arguments).args(stopped).exec();
    Err(error).context("cannot restart; start the broker manually")
}

/// Returns the environment variables, skipping those that are not valid UTF-8.
pub(crate) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Resolves the facts that the tools need to find a broker on this machine.
pub(crate) fn local_host() -> LocalHost {
    LocalHost {
        data_dirs: data_location::candidates(&environment().collect::<Vec<_>>()),
        memory_total: resources::memory_total(),
        open_tunnel: Some(open_tunnel),
    }
}

fn doctor_host() -> leveret_doctor::Host {
    leveret_doctor::Host {
        check_parts,
        check_files: config_commands::check_files,
        examine_definitions: leveret_management::examine_definitions,
        memory_total: resources::memory_total(),
    }
}

/// Hashes a password with the named algorithm, or else with the one that this environment
/// configures.
fn hash_password(algorithm: Option<&str>, password: &str) -> anyhow::Result<String> {
    let hashing: PasswordHashing = if let Some(name) = algorithm {
        serde_json::from_value(name.into())?
    } else {
        let config = std::env::var_os("LEVERET_CONFIG").map(Into::into);
        Serve { config, ..Serve::default() }.load(environment())?.config.auth.password_hashing
    };
    Ok(PasswordHash::new::<SALT_BYTES>(hashing.algorithm(), password.as_bytes(), random())
        .to_base64())
}

/// Opens a tunnel to another node with the cluster secret of this environment.
fn open_tunnel(node: &str, cookie: Option<&str>) -> Option<leveret_ctl::Tunnel> {
    let config = std::env::var_os("LEVERET_CONFIG").map(Into::into);
    let cookie = cookie.map(|cookie| ("RABBITMQ_ERLANG_COOKIE".to_owned(), cookie.to_owned()));
    let environment =
        environment().filter(|(name, _)| cookie.as_ref().is_none_or(|it| it.0 != *name));
    let loaded = Serve { config, ..Serve::default() }.load(environment.chain(cookie.clone()));
    Some(Box::new(Tunnel::open(&loaded.ok()?.config, node)?))
}

async fn serve_until_shutdown(
    options: &Serve,
    Validated { config, unread_data, .. }: Validated,
    log: &LogControl,
) -> anyhow::Result<AfterShutdown> {
    // Install the handlers first, so that a signal cannot kill a half-started broker.
    let mut signals = Signals::new().context("cannot install signal handlers")?;
    if let Some(n_messages) = options.stopped {
        return Ok(match stopped::run(&config, n_messages, signals.shutdown_requested()).await? {
            Order::Exit => AfterShutdown::Exit(ExitCode::SUCCESS),
            Order::StartApp | Order::StopApp => AfterShutdown::Restart,
        });
    }
    let app = App::new(&config.node_name, AppState::Starting);
    let limit = resources::raise_descriptor_limit();
    let mut server = tokio::select! {
        started = Server::start_as(config, unread_data, Arc::clone(&app)) => started?,
        // Startup may wait for other nodes. No client is connected yet, so exiting is safe.
        _ = signals.shutdown_requested() => return Ok(AfterShutdown::Exit(ExitCode::SUCCESS)),
        order = app.next_order() => return Ok(match order {
            Order::StopApp => AfterShutdown::Stopped { n_messages: 0 },
            Order::Exit | Order::StartApp => AfterShutdown::Exit(ExitCode::SUCCESS),
        }),
    };
    banner::show(&server, resources::descriptor_warning(limit));
    service_manager::notify(Phase::Ready);
    let mut requests = server.take_requests();
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    let mut order = std::pin::pin!(app.next_order());
    let mut stops_app = false;
    let name = loop {
        tokio::select! {
            signal = signals.next() => match signal {
                SignalAction::End(name) => break Some(name),
                SignalAction::Reload => reload::reload(&mut server, log, || {
                    let loaded = options.load(environment())?;
                    log_warnings(&loaded.warnings);
                    Ok(loaded.config)
                }),
            },
            _ = seconds.tick() => {
                log.next_second();
                reload::refresh_files(&server);
            }
            Some(request) = requests.recv() => match request {
                ControlRequest::ConfigChange(change) => reload::change(&mut server, log, change),
                ControlRequest::Plugins(request) => {
                    change_plugins(&mut server, options, request).await;
                }
                ControlRequest::Stop => break Some("leveret ctl stop"),
            },
            () = server.restart_requested() => break None,
            order = &mut order => {
                stops_app = order == Order::StopApp;
                break (!stops_app).then_some("leveret ctl stop");
            }
        }
    };
    match name {
        Some(name) => {
            service_manager::notify(Phase::Stopping);
            info!("{name}: shutting down; closing client connections");
        }
        None if stops_app => info!("leveret ctl stop_app: closing client connections"),
        None => info!("restarting; closing client connections"),
    }
    let node = stops_app.then(|| Arc::clone(server.node()));
    tokio::select! {
        left = server.shutdown() => {
            if left > 0 {
                warn!(connections = left, "dropped connections that did not close in time");
            }
            if let Some(node) = node {
                return Ok(AfterShutdown::Stopped { n_messages: count_messages(&node) });
            }
            if name.is_none() {
                return Ok(AfterShutdown::Restart);
            }
            info!("shutdown complete");
            Ok(AfterShutdown::Exit(ExitCode::SUCCESS))
        }
        () = signals.exit_requested() => Ok(AfterShutdown::Exit(ExitCode::from(INTERRUPTED))),
    }
}

/// Handles a request of `leveret plugins`.
async fn change_plugins(server: &mut Server, options: &Serve, request: PluginRequest) {
    const VARIABLE: &str = "RABBITMQ_ENABLED_PLUGINS";
    let load = |plugins: Option<&BTreeSet<String>>| {
        let mut variables: Vec<_> = environment().collect();
        if let Some(plugins) = plugins {
            let list = Vec::from_iter(plugins.iter().cloned()).join(",");
            variables.retain(|(name, _)| name != VARIABLE);
            variables.push((VARIABLE.to_owned(), list));
        }
        options.load(variables).map(|loaded| loaded.config)
    };
    let outcome = Box::pin(server.change_plugins(&request.change, load)).await;
    // The request may have been dropped.
    let _ = request.reply.send(outcome.map_err(|error| error.to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_config::testing::Tree;

    #[test]
    fn doctor_runs_the_checks_of_a_starting_broker() {
        let listener = "listeners.ssl.1 = 5671\nssl_options.certfile = /tls/cert.pem\n";
        for (line, named) in [("", "cert.pem"), ("ssl_options.versions.1 = tls13", "`tls13`")] {
            let conf = format!("{listener}{line}");
            let tree = Tree::with(&[("rabbitmq.conf", &conf), ("cert.pem", "not a certificate")]);
            let cli = Cli::parse_from(["leveret", "doctor", tree.0.to_str().unwrap()]);
            let Command::Doctor(args) = cli.command else { panic!("not doctor") };
            let report = leveret_doctor::examine(&args, doctor_host()).unwrap().json();
            let mut findings = report["findings"].as_array().unwrap().iter();
            let refusal = findings.find(|it| it["status"] == "unsupported").unwrap();
            assert_eq!(refusal["topic"], "configuration");
            assert!(refusal["summary"].as_str().unwrap().contains(named), "{refusal}");
        }
    }

    #[test]
    fn error_chain_omits_repeated_causes() {
        let error = anyhow::anyhow!("the port is taken\n");
        assert_eq!(format_error_chain(&error), "the port is taken");
        let error = error.context("cannot listen: the port is taken").context("cannot start");
        assert_eq!(format_error_chain(&error), "cannot start: cannot listen: the port is taken");
    }
}
