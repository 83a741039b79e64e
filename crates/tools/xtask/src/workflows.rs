//! `cargo xtask workflows`: checks the GitHub workflows with actionlint.

use crate::checkout::Checkout;
use crate::{conda, process};

const ACTIONLINT_VERSION: &str = "1.7";

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let actionlint = conda::program(checkout, "actionlint", ACTIONLINT_VERSION)?;
    process::show(process::command(actionlint).current_dir(checkout.root()))
}
