//! `cargo xtask programs`: builds the broker and the programs that test it from outside.
//!
//! Later steps of the same process then need no cargo, which admits one build at a time.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::Context;
use serde_json::Value;

use crate::checkout::Checkout;
use crate::process;

const BINARIES: [&str; 3] = ["leveret", "leveret-differential", "leveret-soak"];

/// The test target of `interop-tests/lapin`.
const LAPIN_TARGET: &str = "interop_lapin";

/// The executable of that target, once [`run`] has built everything.
static LAPIN_TESTS: OnceLock<PathBuf> = OnceLock::new();

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let mut cargo = process::cargo(checkout.root(), &["build", "--workspace"]);
    cargo.args(BINARIES.iter().flat_map(|name| ["--bin", name]));
    let [(_, executable)] = build_tests(&mut cargo, [LAPIN_TARGET])?;
    LAPIN_TESTS.get_or_init(|| executable);
    Ok(())
}

/// Runs `cargo build` with further test targets, and returns each with its executable.
///
/// # Errors
/// Fails if the build fails.
pub(crate) fn build_tests<'a, const N: usize>(
    cargo: &mut Command,
    targets: [&'a str; N],
) -> anyhow::Result<[(&'a str, PathBuf); N]> {
    cargo.args(targets.iter().flat_map(|name| ["--test", name]));
    let output = process::stdout(cargo.arg("--message-format=json-render-diagnostics"))?;
    let messages: Vec<Value> = output.lines().flat_map(serde_json::from_str).collect();
    let mut built = targets.map(|name| (name, PathBuf::new()));
    for (name, executable) in &mut built {
        *executable = (messages.iter())
            .filter(|message| message["target"]["name"] == *name)
            .find_map(|message| message["executable"].as_str().map(PathBuf::from))
            .with_context(|| format!("cargo did not report the executable of {name}"))?;
    }
    Ok(built)
}

/// Whether this process has built the binary already.
pub(crate) fn is_built(binary: &str) -> bool {
    LAPIN_TESTS.get().is_some() && BINARIES.contains(&binary)
}

/// Returns the executable of the lapin tests, if this process has built it.
pub(crate) fn lapin_tests() -> Option<&'static Path> {
    LAPIN_TESTS.get().map(PathBuf::as_path)
}
