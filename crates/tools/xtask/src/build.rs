//! `cargo xtask build`: builds an optimised binary.

use std::path::PathBuf;

use crate::checkout::Checkout;
use crate::{process, setup};

/// The optimised profiles of the workspace's `Cargo.toml`.
#[derive(Clone, Copy)]
pub(crate) enum Profile {
    /// For `cargo xtask run`.
    Quick,
    /// For packages, the image and benchmarks.
    Release,
}

/// Builds `leveret` and returns its path.
///
/// # Errors
/// Fails if a tool is missing or the build fails.
pub(crate) fn binary(checkout: &Checkout, profile: Profile) -> anyhow::Result<PathBuf> {
    let profile = match profile {
        Profile::Quick => "quick",
        Profile::Release => "release",
    };
    setup::run(setup::Scope::Run)?;
    let mut cargo = process::cargo(checkout.root(), &["build", "--locked", "--profile", profile]);
    process::show(cargo.args(["--package", "leveret-server", "--bin", "leveret"]))?;
    Ok(checkout.target().join(profile).join("leveret"))
}

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    println!("{}", binary(checkout, Profile::Release)?.display());
    Ok(())
}

/// Builds the crate that links RocksDB, with the features that its tests select.
pub(crate) fn rocksdb(checkout: &Checkout) -> anyhow::Result<()> {
    let build = ["build", "--package", "leveret-store", "--package", "leveret-features"];
    process::show(&mut process::cargo(checkout.root(), &build))
}
