//! Runs ruff on Python, mypy on Python other than tests, and ESLint on JavaScript.
//!
//! Files in the exemption list are skipped. Pinned versions and settings are in [`FOLDER`].

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail};

use crate::checkout::Checkout;
use crate::{process, tidy};

const FOLDER: &str = "crates/tools/xtask/linters";

pub(super) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let root = checkout.root();
    let folder = checkout.root().join(FOLDER);
    let mut paths = Vec::new();
    tidy::list_files(root, root, &mut paths)?;
    paths.sort();
    let exempt = std::fs::read_to_string(folder.join("exempt.txt"));
    let exempt = exempt.context("the exemption list cannot be read")?;
    for (linter, files) in plan(&paths, &exempt)? {
        process::show(process::command(folder.join("run")).arg(linter).args(files))?;
    }
    Ok(())
}

/// The linter runs, each with its files.
fn plan<'a>(
    paths: &'a [String],
    exempt: &str,
) -> anyhow::Result<Vec<(&'static str, Vec<&'a str>)>> {
    let exempt: BTreeSet<&str> =
        exempt.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    if let Some(gone) = exempt.iter().find(|name| !paths.iter().any(|path| path == *name)) {
        bail!("{FOLDER}/exempt.txt names {gone}, which does not exist; remove the line");
    }
    let with = |extensions: &[&str]| -> Vec<&'a str> {
        let checked = paths.iter().map(String::as_str).filter(|path| !exempt.contains(path));
        checked.filter(|path| extensions.iter().any(|end| path.ends_with(end))).collect()
    };
    let python = with(&[".py"]);
    let mut runs = vec![("ruff", python.clone())];
    // One file at a time: scripts in different folders may have the same module name.
    runs.extend(python.into_iter().filter(|path| !is_test(path)).map(|path| ("mypy", vec![path])));
    runs.push(("eslint", with(&[".js", ".cjs", ".mjs"])));
    runs.retain(|(_, files)| !files.is_empty());
    Ok(runs)
}

/// Whether pytest treats the file as a test or as test configuration.
fn is_test(path: &str) -> bool {
    let name = Path::new(path).file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("test_") || name.ends_with("_test.py") || name == "conftest.py"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_go_to_their_linters_and_tests_need_no_types() {
        let paths = ["a/old.py", "a/new.py", "a/test_new.py", "b/old.js", "b/new.cjs", "c.rs"];
        let paths = paths.map(str::to_owned);
        let expected = [
            ("ruff", vec!["a/new.py", "a/test_new.py"]),
            ("mypy", vec!["a/new.py"]),
            ("eslint", vec!["b/new.cjs"]),
        ];
        assert_eq!(plan(&paths, "# comment\na/old.py\nb/old.js\n").unwrap(), expected);
    }

    #[test]
    fn an_exemption_for_a_missing_file_is_an_error() {
        assert!(plan(&[], "gone.py").unwrap_err().to_string().contains("gone.py"));
    }
}
