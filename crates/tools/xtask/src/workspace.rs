//! The packages of a source tree, as cargo reports them.

use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use crate::process;

/// A member of the workspace.
pub(crate) struct Package {
    pub(crate) name: String,
    /// Whether `cargo test` runs the examples in its documentation.
    pub(crate) has_doc_tests: bool,
}

/// Returns the members of the workspace at `root`.
///
/// # Errors
/// Fails if cargo cannot read the manifests.
pub(crate) fn packages(root: &Path) -> anyhow::Result<Vec<Package>> {
    let mut cargo = process::cargo(root, &["metadata", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&process::stdout(&mut cargo)?)?;
    let packages = metadata["packages"].as_array().context("cargo lists no packages")?;
    let read = |package: &Value| {
        let name = package["name"].as_str().context("a package has no name")?.to_owned();
        let targets = package["targets"].as_array().context("a package has no targets")?;
        let has_doc_tests = targets.iter().any(|target| target["doctest"] == true);
        Ok(Package { name, has_doc_tests })
    };
    packages.iter().map(read).collect()
}
