//! Paths of the checkout, the target directory and per-command scratch directories.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// The checkout that contains the working directory, and its target directory.
pub(crate) struct Checkout {
    root: PathBuf,
    target: PathBuf,
    xtask: PathBuf,
}

impl Checkout {
    /// Searches upwards from the working directory for the one that contains `crates/tools/xtask`.
    pub(crate) fn find() -> anyhow::Result<Self> {
        let here = std::env::current_dir().context("cannot read the working directory")?;
        let Some(root) = here.ancestors().find(|dir| dir.join("crates/tools/xtask").is_dir())
        else {
            bail!("{} is not inside a checkout of leveret", here.display());
        };
        // This binary is in TARGET/PROFILE, wherever cargo's target directory is.
        let exe = std::env::current_exe().context("cannot read the path of this binary")?;
        let Some(target) = exe.ancestors().nth(2) else {
            bail!("{} is not in a target directory", exe.display());
        };
        Ok(Self { root: root.to_path_buf(), target: target.to_path_buf(), xtask: exe })
    }

    /// Returns the directory of the workspace's `Cargo.toml`.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns cargo's target directory.
    pub(crate) fn target(&self) -> &Path {
        &self.target
    }

    /// Returns the path of a binary built with the dev profile.
    pub(crate) fn dev_program(&self, name: &str) -> PathBuf {
        self.target.join("debug").join(name)
    }

    /// Returns the path of this program.
    pub(crate) fn xtask(&self) -> &Path {
        &self.xtask
    }

    /// Creates an empty directory for one command's logs and data, outside version control.
    pub(crate) fn scratch(&self, name: &str) -> anyhow::Result<PathBuf> {
        let dir = self.target.join("xtask").join(name);
        if dir.exists() {
            std::fs::remove_dir_all(&dir)
                .with_context(|| format!("{} cannot be emptied", dir.display()))?;
        }
        std::fs::create_dir_all(&dir)
            .with_context(|| format!("{} cannot be created", dir.display()))?;
        Ok(dir)
    }
}
