//! A macro that names the git commit being built. This crate is internal.
//!
//! It is a macro and not a build script so that a new commit recompiles only the binary's `main`:
//! a build script that runs again recompiles the server library too.
#![doc(hidden)]
#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use std::path::Path;
use std::process::Command;

/// Expands to the abbreviated commit as an `Option<&'static str>`. It is `None` without git, or if
/// the sources are not a checkout of their own, as in an archive.
#[doc(hidden)]
#[proc_macro]
#[expect(clippy::expect_used, reason = "the expansion consists of literals")]
pub fn head(_: TokenStream) -> TokenStream {
    // An archive may be unpacked inside another repository.
    let is_checkout = git(&["rev-parse", "--show-prefix"]).is_some_and(|it| it == "crates/server/");
    let commit = is_checkout.then(|| git(&["rev-parse", "--short=12", "HEAD"])).flatten();
    // Cargo compiles the caller again when an included file changes or disappears.
    let files = if is_checkout { files_of_head() } else { Vec::new() };
    let include = |path| format!("const _: &[u8] = include_bytes!({path:?});");
    let includes: String = files.iter().map(include).collect();
    format!("{{ {includes} {commit:?} }}").parse().expect("valid Rust")
}

/// Returns the files of which one changes whenever `HEAD` names another commit. The reflog covers a
/// branch that has no file of its own yet.
fn files_of_head() -> Vec<String> {
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    let names = ["HEAD", "logs/HEAD", "reftable/tables.list"].into_iter().chain(branch.as_deref());
    let locate = |name| git(&["rev-parse", "--path-format=absolute", "--git-path", name]);
    names.filter_map(locate).filter(|path| Path::new(path).is_file()).collect()
}

/// Runs git in the calling crate's directory, and returns its output if it succeeds.
fn git(arguments: &[&str]) -> Option<String> {
    let directory = std::env::var_os("CARGO_MANIFEST_DIR")?;
    let output = Command::new("git").current_dir(directory).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
