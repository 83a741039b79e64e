//! Runs child processes, either on the terminal or into a log file with a timeout.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::programs;

/// Interval at which a child is polled for its exit.
const POLL: Duration = Duration::from_millis(20);

/// Number of lines that [`print_tail`] shows.
const TAIL_LINES: usize = 80;

/// Returns a command without the variables that `cargo run` set for this process. Build scripts
/// that watch them would otherwise rerun on every switch between `cargo` and `cargo xtask`.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "CARGO_BIN_", "CARGO_CRATE_"]
            .iter()
            .any(|prefix| text.starts_with(prefix))
        {
            command.env_remove(&name);
        }
    }
    command
}

/// Returns a cargo command that runs in `root`.
pub(crate) fn cargo(root: &Path, args: &[&str]) -> Command {
    let mut cargo = command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root).args(args);
    cargo
}

/// Gives the pytest that `runner` starts these options, beside the user's own, and makes it list
/// its skipped tests as well as the failed ones.
pub(crate) fn configure_pytest(runner: &mut Command, options: &str) {
    let given = std::env::var("PYTEST_ADDOPTS").unwrap_or_default();
    runner.env("PYTEST_ADDOPTS", format!("-rfEs {given} {options}"));
}

/// Builds a binary with the dev profile. The whole workspace is selected, so that the dependencies
/// have the same features as in the tests.
///
/// # Errors
/// Fails if the build fails.
pub(crate) fn build(root: &Path, program: &str) -> anyhow::Result<()> {
    if programs::is_built(program) {
        return Ok(());
    }
    show(&mut cargo(root, &["build", "--workspace", "--bin", program]))
}

/// Prints a command line and runs it with inherited output.
///
/// # Errors
/// Fails if the command cannot start or exits with a non-zero status.
pub(crate) fn show(command: &mut Command) -> anyhow::Result<()> {
    let line = command_line(command);
    println!("$ {line}");
    let status = command.status().with_context(|| format!("cannot start `{line}`"))?;
    if !status.success() {
        bail!("`{line}` failed ({status})");
    }
    Ok(())
}

/// Runs a command with inherited error output, and returns its standard output.
///
/// # Errors
/// Fails if the command cannot start or exits with a non-zero status.
pub(crate) fn stdout(command: &mut Command) -> anyhow::Result<String> {
    let line = command_line(command);
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start `{line}`"))?;
    if !output.status.success() {
        bail!("`{line}` failed ({})", output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The outcome of a command with a timeout.
pub(crate) enum Ended {
    Exited(ExitStatus),
    TimedOut,
}

impl Ended {
    pub(crate) fn is_success(&self) -> bool {
        matches!(self, Self::Exited(status) if status.success())
    }
}

/// Runs a command with its output in `log`, and kills its process group after `limit`.
///
/// # Errors
/// Fails if the log cannot be written or the command cannot start.
pub(crate) fn logged(command: &mut Command, log: &Path, limit: Duration) -> anyhow::Result<Ended> {
    let file = File::options()
        .create(true)
        .append(true)
        .open(log)
        .with_context(|| format!("{} cannot be written", log.display()))?;
    let line = command_line(command);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file)
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot start `{line}`"))?;
    let end = Instant::now() + limit;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Ended::Exited(status));
        }
        if Instant::now() >= end {
            kill_group(child.id());
            child.wait()?;
            return Ok(Ended::TimedOut);
        }
        std::thread::sleep(POLL);
    }
}

/// Returns the text of a log file.
pub(crate) fn read_log(log: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(log).with_context(|| format!("{} cannot be read", log.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Prints the last lines of an output, indented.
pub(crate) fn print_tail(output: &str) {
    let lines: Vec<&str> = output.lines().collect();
    for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
        println!("    {line}");
    }
}

/// Kills the process group that `logged` started.
fn kill_group(leader: u32) {
    // The leader has not been reaped, so its group id cannot have been reused.
    let kill = Command::new("kill").arg("-KILL").arg("--").arg(format!("-{leader}")).status();
    if let Err(error) = kill {
        println!("cannot start `kill`: {error}");
    }
}

/// Returns the standard output of a short command, or `None` if it is missing or fails.
pub(crate) fn output_of(program: &str, args: &[&str]) -> Option<String> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the disk space that a directory uses, in KiB.
///
/// # Errors
/// Fails if `du` is missing or cannot read the directory.
pub(crate) fn disk_usage_kib(directory: &Path, options: &[&str]) -> anyhow::Result<u64> {
    let directory = directory.display().to_string();
    let used = output_of("du", &[&["-sk"], options, &[&directory]].concat());
    let kib = used.as_deref().and_then(|line| line.split_whitespace().next()?.parse().ok());
    kib.with_context(|| format!("`du` did not report the size of {directory}"))
}

fn command_line(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or_default();
    std::iter::once(program)
        .chain(command.get_args())
        .map(|word| word.to_string_lossy())
        .collect::<Vec<_>>()
        .join(" ")
}
