//! `cargo xtask api`: compares the public Rust API with that of the last release.
//!
//! cargo-semver-checks finds most breaking changes. [`surface`] finds those that it does not look
//! for, such as a changed type, and new items that would enlarge the promised API.

mod compare;
mod model;
mod semver_checks;
mod surface;
mod types;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};

use crate::checkout::Checkout;
use crate::process;
use crate::upgrade::release;
use model::Model;
use surface::Surface;

/// The list of new items that are meant for users.
const ADDITIONS: &str = "crates/tools/xtask/api/additions.txt";

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let version = release::LAST.version;
    let Some(build) = release::LAST.build(checkout, "the comparison of the Rust API")? else {
        return Ok(());
    };
    let released = build.api();
    let scratch = checkout.scratch("api")?;
    let current = scratch.join("crates");
    document(checkout, process::cargo(checkout.root(), &[]), &current)?;
    let released = Model::read(&released)?;
    let current = Model::read(&current)?;

    let additions = fs::read_to_string(checkout.root().join(ADDITIONS)).context(ADDITIONS)?;
    let old = Surface::of(&released, None);
    let new = Surface::of(&current, Some(&old));
    let mut problems = compare::breaks(&old, &new);
    problems.extend(compare::growth(&old, &new, &additions));
    let n_items = old.items.len();
    for problem in &problems {
        println!("api: {problem}");
    }
    let checked = semver_checks::run(checkout, &scratch, released, current);
    if !problems.is_empty() {
        bail!(
            "the API differs from that of {version} in {} places (see above); \
             docs/internals/compatibility.md has the rules",
            problems.len()
        );
    }
    checked?;
    println!("api: the {n_items} public items of {version} are unchanged");
    Ok(())
}

/// Returns the name of a cached directory of rustdoc JSON, which depends on the toolchain.
pub(crate) fn folder_name() -> String {
    let version = process::output_of("rustdoc", &["--version"]).unwrap_or_default();
    format!("rustdoc-{}", version.split(' ').nth(1).unwrap_or_default())
}

/// Writes the rustdoc JSON of the library crates into `folder`, one file each. `cargo` has its
/// source tree and options, but no subcommand yet.
///
/// `cargo doc` would check every dependency again. `cargo test --doc` calls rustdoc with the
/// libraries that the tests link, so it is given a rustdoc that writes JSON.
///
/// # Errors
/// Fails if a crate does not compile.
pub(crate) fn document(
    checkout: &Checkout,
    mut cargo: Command,
    folder: &Path,
) -> anyhow::Result<()> {
    cargo.args(["test", "--locked", "--workspace", "--doc"]);
    cargo.env("RUSTDOC", checkout.root().join("crates/tools/xtask/api/rustdoc"));
    process::show(cargo.env("LEVERET_API_DIR", folder))
}
