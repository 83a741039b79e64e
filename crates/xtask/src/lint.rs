//! `cargo xtask lint`: ruff, mypy and ESLint over the scripts, then clippy over every target of the workspace.

mod scripts;

use crate::checkout::Checkout;
use crate::process;

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    scripts::run(checkout)?;
    process::show(&mut process::cargo(
        checkout.root(),
        &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"],
    ))?;
    // Tests that need a broker are not among "all targets", so that `cargo test` leaves them out.
    process::show(&mut process::cargo(
        checkout.root(),
        &["clippy", "--workspace", "--test", "interop_lapin", "--", "-D", "warnings"],
    ))
}
