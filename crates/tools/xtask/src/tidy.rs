//! `cargo xtask tidy`: project rules that the compiler does not check.
//!
//! This module lists the files and prints the findings; each kind of rule has a submodule. Function
//! length is checked by clippy's `too_many_lines`.

mod doc_tests;
mod docs;
mod imports;
mod layers;
mod links;
mod manifest;
mod node;
mod protocols;
mod queue;
mod released;
mod source;
mod words;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use crate::checkout::Checkout;
use imports::{ImportOrder, ORDERED_CRATES};

/// Names of version control data, build output and downloaded packages.
const IGNORED: [&str; 6] = [".git", ".venv", "__pycache__", "data", "node_modules", "target"];

/// One rule violation, with its file and, if it has one, its line.
#[derive(Debug, Eq, PartialEq)]
struct Finding {
    path: String,
    line: Option<usize>,
    what: String,
}

impl Finding {
    fn new(path: &str, line: impl Into<Option<usize>>, what: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line: line.into(), what: what.into() }
    }
}

pub(crate) fn run(checkout: &Checkout) -> anyhow::Result<()> {
    let root = checkout.root();
    let mut paths = Vec::new();
    list_files(root, root, &mut paths)?;
    paths.sort();
    let mut findings = Vec::new();
    let mut orders = Vec::new();
    for sources in ORDERED_CRATES {
        let lib = std::fs::read_to_string(root.join(sources).join("lib.rs"))?;
        orders.push(ImportOrder::parse(sources, &lib)?);
    }
    for path in &paths {
        let bytes =
            std::fs::read(root.join(path)).with_context(|| format!("{path}: unreadable"))?;
        // Binary files have no lines to check.
        let Ok(text) = String::from_utf8(bytes) else { continue };
        findings.extend(check_file(root, path, &text)?);
        findings.extend(orders.iter().flat_map(|order| order.check(path, &text)));
    }
    for Finding { path, line, what } in &findings {
        match line {
            Some(line) => println!("{path}:{line}: {what}"),
            None => println!("{path}: {what}"),
        }
    }
    if !findings.is_empty() {
        bail!("tidy found {} violations", findings.len());
    }
    println!("tidy: {} files passed", paths.len());
    Ok(())
}

fn check_file(root: &Path, path: &str, text: &str) -> anyhow::Result<Vec<Finding>> {
    let mut findings = words::check(path, text);
    if path.ends_with(".rs") {
        findings.extend(source::check(path, text));
        findings.extend(doc_tests::check(root, path, text));
        findings.extend(released::check(path, text));
        findings.extend(node::check(path, text));
        findings.extend(protocols::check(path, text));
        findings.extend(queue::check(path, text));
        findings.extend(docs::check_comments(path, text, |named| root.join(named).exists()));
    } else if path == "Cargo.toml" {
        findings.extend(manifest::check_workspace(path, text));
    } else if path.ends_with("/Cargo.toml") && !manifest::is_own_workspace(text) {
        findings.extend(manifest::check_member(path, text)?);
        findings.extend(layers::check(path, text)?);
    } else if docs::is_checked(path) {
        findings.extend(docs::check(path, text, |named| root.join(named).exists()));
    }
    if path.ends_with(".md") {
        findings.extend(links::check(root, path, text));
    }
    Ok(findings)
}

/// Appends the project's files below `folder` to `paths`, relative to `root`.
pub(crate) fn list_files(
    root: &Path,
    folder: &Path,
    paths: &mut Vec<String>,
) -> anyhow::Result<()> {
    let entries = std::fs::read_dir(folder)
        .with_context(|| format!("{} cannot be read", folder.display()))?;
    for entry in entries {
        let entry = entry?;
        let path: PathBuf = entry.path();
        if IGNORED.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            list_files(root, &path, paths)?;
        } else if let Ok(path) = path.strip_prefix(root) {
            paths.push(path.to_string_lossy().into_owned());
        }
    }
    Ok(())
}
