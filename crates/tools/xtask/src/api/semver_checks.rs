//! Builds cargo-semver-checks once, and runs it on two models.
//!
//! It is given both as files, so it compiles nothing and does not use the network.

use std::fs;
use std::path::{Path, PathBuf};

use super::model::Model;
use crate::checkout::Checkout;
use crate::process;

const NAME: &str = "cargo-semver-checks";

/// Must read the rustdoc JSON format of the toolchain in `rust-toolchain.toml`.
const VERSION: &str = "0.52.0";

/// Optimising the tool would take far longer than all its runs on one machine.
const PROFILE: [&str; 3] = ["opt-level=0", "lto=false", "codegen-units=16"];

/// # Errors
/// Fails if the tool cannot be built, or finds a breaking change.
pub(super) fn run(
    checkout: &Checkout,
    scratch: &Path,
    released: Model,
    current: Model,
) -> anyhow::Result<()> {
    let mut check = process::command(program(checkout)?);
    // The version numbers would allow any change.
    check.args(["semver-checks", "--release-type", "minor"]).current_dir(scratch);
    for (name, model) in [("baseline", released), ("current", current)] {
        let file = format!("{name}.json");
        fs::write(scratch.join(&file), serde_json::to_vec(&model.into_json())?)?;
        check.arg(format!("--{name}-rustdoc")).arg(file);
    }
    process::show(&mut check)
}

/// Returns the cached binary, compiling it if necessary. No registry has a prebuilt one.
fn program(checkout: &Checkout) -> anyhow::Result<PathBuf> {
    let folder = checkout.target().join(format!("{NAME}-{VERSION}"));
    let program = folder.join("bin").join(NAME);
    if !program.exists() {
        println!("api: building {NAME} {VERSION}: some minutes, once");
        let work = checkout.scratch(NAME)?;
        let install = ["install", "--quiet", "--locked", NAME, "--version", VERSION];
        let mut cargo = process::cargo(checkout.root(), &install);
        for setting in PROFILE {
            cargo.arg("--config").arg(format!("profile.release.{setting}"));
        }
        process::show(cargo.arg("--root").arg(&folder).arg("--target-dir").arg(&work))?;
        fs::remove_dir_all(&work)?;
    }
    Ok(program)
}
