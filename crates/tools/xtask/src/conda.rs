//! Finds prebuilt tools that Debian does not have and that their makers do not publish on PyPI.

use std::path::PathBuf;

use anyhow::Context;

use crate::checkout::Checkout;
use crate::process;

/// Returns the program `name` from `PATH`, or else installs that version from conda-forge, once.
///
/// # Errors
/// Fails if the program is missing and `micromamba` cannot install it.
pub(crate) fn program(checkout: &Checkout, name: &str, version: &str) -> anyhow::Result<PathBuf> {
    if process::output_of(name, &["--version"]).is_some() {
        return Ok(PathBuf::from(name));
    }
    let prefix = checkout.target().join(format!("{name}-{version}"));
    let program = prefix.join("bin").join(name);
    if !program.exists() {
        let mut install = process::command("micromamba");
        install.args(["create", "--yes", "--quiet", "--override-channels"]);
        install.args(["--channel", "conda-forge", "--prefix"]).arg(&prefix);
        process::show(install.arg(format!("{name}={version}"))).with_context(|| {
            format!("put {name} {version} on PATH, or micromamba to install it")
        })?;
    }
    Ok(program)
}
