//! `cargo xtask lint`: ruff, mypy and ESLint over the scripts, then clippy over every target of the
//! workspace.

mod scripts;

use crate::checkout::Checkout;
use crate::process;

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    scripts::run(checkout)?;
    process::show(&mut process::cargo(
        checkout.root(),
        &["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"],
    ))?;
    // The lapin tests need a broker and have `test = false`, so `--all-targets` skips them.
    process::show(&mut process::cargo(
        checkout.root(),
        &["clippy", "--workspace", "--test", "interop_lapin", "--", "-D", "warnings"],
    ))
}
