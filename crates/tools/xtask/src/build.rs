//! `cargo xtask build`: builds an optimised binary against the prebuilt RocksDB.

use std::path::PathBuf;

use crate::checkout::Checkout;
use crate::{process, rocksdb, setup};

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
    rocksdb::prepare(checkout)?;
    let mut cargo = process::cargo(checkout.root(), &["build", "--locked", "--profile", profile]);
    process::show(cargo.args(["--package", "leveret-server", "--bin", "leveret"]))?;
    Ok(checkout.target().join(profile).join("leveret"))
}

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    println!("{}", binary(checkout, Profile::Release)?.display());
    Ok(())
}
