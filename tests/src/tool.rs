//! Runs the subcommands of `leveret` that work on a data directory, such as `ctl` and `backup`.

use std::path::Path;
use std::process::{Command, Output};

use crate::leveret;

/// Runs `leveret NAME --data-dir DATA ARGUMENTS`.
///
/// # Panics
/// If the binary cannot be started.
#[must_use]
pub fn tool(name: &str, data: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(leveret());
    command.args([name, "--data-dir"]).arg(data).args(arguments);
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Like [`tool`], and returns the standard output.
///
/// # Panics
/// If the command fails, or its output is not UTF-8.
#[track_caller]
pub fn tool_ok(name: &str, data: &Path, arguments: &[&str]) -> String {
    let output = tool(name, data, arguments);
    assert!(output.status.success(), "{name} {arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
}
