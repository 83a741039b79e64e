//! The version and commit of this build.

use serde::{Deserialize, Serialize};
use std::sync::OnceLock;

const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit. The binary passes it in, so that a new commit does not recompile this
/// library. Only the first call counts.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the commit, if the build knew it.
pub(crate) fn commit() -> Option<&'static str> {
    COMMIT.get().copied()
}

/// Returns the text after the program's name in `--version`.
pub(crate) fn text() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    TEXT.get_or_init(|| {
        let Build { version, commit } = Build::own();
        format!("{version} ({commit})")
    })
}

/// The build that a node runs. Nodes of different releases exchange it, so fields may only be
/// added.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Build {
    pub(crate) version: String,
    pub(crate) commit: String,
}

impl Build {
    pub(crate) fn own() -> Self {
        Self { version: VERSION.to_owned(), commit: commit().unwrap_or("unknown").to_owned() }
    }
}
