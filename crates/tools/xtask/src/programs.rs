//! `cargo xtask programs`: builds the broker and the programs that test it from outside.
//!
//! Later steps of the same process then need no cargo, which admits one build at a time.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::checkout::Checkout;
use crate::process;

const BINARIES: [&str; 3] = ["leveret", "leveret-differential", "leveret-soak"];

/// The test target of `interop-tests/lapin`.
const LAPIN_TARGET: &str = "interop_lapin";

/// The executable of that target, once [`run`] has built everything.
static LAPIN_TESTS: OnceLock<PathBuf> = OnceLock::new();

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let build = ["build", "--workspace", "--message-format=json-render-diagnostics"];
    let mut cargo = process::cargo(checkout.root(), &build);
    cargo.args(["--test", LAPIN_TARGET]).args(BINARIES.iter().flat_map(|name| ["--bin", name]));
    let output = cargo.stderr(Stdio::inherit()).output().context("cannot start cargo")?;
    ensure!(output.status.success(), "the build failed ({})", output.status);
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let executable = (messages.flatten())
        .filter(|message| message["target"]["name"] == LAPIN_TARGET)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .context("cargo did not report the executable of the lapin tests")?;
    LAPIN_TESTS.get_or_init(|| executable);
    Ok(())
}

/// Whether this process has built the binary already.
pub(crate) fn is_built(binary: &str) -> bool {
    LAPIN_TESTS.get().is_some() && BINARIES.contains(&binary)
}

/// Returns the executable of the lapin tests, if this process has built it.
pub(crate) fn lapin_tests() -> Option<&'static Path> {
    LAPIN_TESTS.get().map(PathBuf::as_path)
}
