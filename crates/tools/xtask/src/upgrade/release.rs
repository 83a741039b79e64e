//! The releases, built from the git history once and cached in the target directory.
//!
//! A release must not be built in the current target directory: cargo may give the workspace's
//! crates the same artifact names in both source trees, and could then take the release's for
//! current ones. The build gets a directory of its own, and shares only RocksDB's objects.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use crate::checkout::Checkout;
use crate::{api, left_out, process, programs, workspace};

/// A release that this build is compared with.
pub(crate) struct Release {
    pub(crate) version: &'static str,
    commit: &'static str,
    /// The highest feature level that it has.
    pub(crate) level: u8,
}

/// The last release.
pub(crate) const LAST: Release =
    Release { version: "0.4.0", commit: "d90a7a332bab0d46caa6a633099c90252e5e2f83", level: 3 };

/// The earlier releases from which a cluster upgrades directly.
pub(crate) const EARLIER: [Release; 3] = [
    Release { version: "0.3.0", commit: "6cbc905a6fa9a9b12b186f045b011a78cb1ab645", level: 2 },
    Release { version: "0.2.0", commit: "c630e278c9ddae8dd3071a3bddf855b71476948c", level: 1 },
    Release { version: "0.1.0", commit: "3b39bb3d37ce5957f5785f91ec3af45daebe6f7a", level: 0 },
];

/// The test targets whose executables a build keeps.
const BLACK_BOX: &str = "black_box";
const LAPIN: &str = "interop_lapin";

impl Release {
    /// Returns the cached build, after making it if necessary. If the git history lacks the
    /// release, reports `check` as left out and returns `None`.
    ///
    /// # Errors
    /// Fails if the sources cannot be exported or do not build.
    pub(crate) fn build(&self, checkout: &Checkout, check: &str) -> anyhow::Result<Option<Build>> {
        let Self { version, commit, .. } = *self;
        let cache = checkout.target().join("released");
        fs::create_dir_all(&cache)?;
        // The steps `api` and `upgrade` can run at the same time.
        let _building = lock(&cache.join("lock"))?;
        let build = Build { folder: cache.join(commit) };
        let has_api = commit == LAST.commit;
        if build.marker().exists() && (!has_api || build.api().exists()) {
            return Ok(Some(build));
        }
        if !has_commit(checkout.root(), commit) {
            left_out::report(&format!(
                "{check} of {version}: this checkout has no git history with commit {commit}; run \
                 `git fetch --unshallow` in a shallow clone"
            ))?;
            return Ok(None);
        }
        println!("building leveret {version}: some minutes, once");
        build.lay_out(checkout, commit)?;
        build.compile()?;
        if has_api {
            api::document(checkout, build.cargo(), &build.api())?;
        }
        build.finish()?;
        Ok(Some(build))
    }
}

/// The sources of a release and the programs that were built from them. The tests contain the
/// paths of both, so they stay where they were built.
pub(crate) struct Build {
    folder: PathBuf,
}

impl Build {
    pub(crate) fn source(&self) -> PathBuf {
        self.folder.join("source")
    }

    pub(crate) fn binary(&self) -> PathBuf {
        self.programs().join("leveret")
    }

    pub(crate) fn black_box_tests(&self) -> PathBuf {
        self.programs().join(BLACK_BOX)
    }

    pub(crate) fn lapin_tests(&self) -> PathBuf {
        self.programs().join(LAPIN)
    }

    /// Returns the library that the black-box tests preload into the broker.
    pub(crate) fn power_loss_library(&self) -> PathBuf {
        self.programs().join("libleveret_power_loss.so")
    }

    /// Returns the directory of rustdoc JSON, which only the last release has.
    pub(crate) fn api(&self) -> PathBuf {
        self.folder.join(api::folder_name())
    }

    fn target(&self) -> PathBuf {
        self.folder.join("target")
    }

    fn programs(&self) -> PathBuf {
        self.target().join("debug")
    }

    /// Returns the file that an interrupted build lacks.
    fn marker(&self) -> PathBuf {
        self.folder.join("complete")
    }

    /// Replaces the folder with the release's sources.
    fn lay_out(&self, checkout: &Checkout, commit: &str) -> anyhow::Result<()> {
        if self.folder.exists() {
            fs::remove_dir_all(&self.folder)?;
        }
        export(checkout.root(), commit, &self.source())?;
        use_profiles_of(checkout.root(), &self.source())?;
        fs::create_dir_all(self.target())?;
        // The compiler wrapper keeps RocksDB's objects there.
        let objects = checkout.target().join("rocksdb");
        fs::create_dir_all(&objects)?;
        Ok(std::os::unix::fs::symlink(objects, self.target().join("rocksdb"))?)
    }

    fn compile(&self) -> anyhow::Result<()> {
        let mut cargo = self.cargo();
        cargo.args(["build", "--locked", "--workspace", "--lib", "--bin", "leveret"]);
        for (name, executable) in programs::build_tests(&mut cargo, [BLACK_BOX, LAPIN])? {
            fs::rename(executable, self.programs().join(name))?;
        }
        Ok(())
    }

    /// Removes the intermediate files, which take gigabytes, and marks the build as complete.
    fn finish(&self) -> anyhow::Result<()> {
        fs::remove_dir_all(self.programs().join("build"))?;
        for entry in fs::read_dir(self.programs())? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "rlib") {
                fs::remove_file(path)?;
            }
        }
        Ok(fs::write(self.marker(), "")?)
    }

    /// Returns cargo, without a subcommand, for the release's sources.
    fn cargo(&self) -> Command {
        let mut cargo = process::cargo(&self.source(), &[]);
        cargo.env("CARGO_TARGET_DIR", self.target()).env("CARGO_BUILD_BUILD_DIR", self.target());
        cargo.env("CARGO_INCREMENTAL", "0");
        // The compiler denies lints that are newer than the release.
        let flags = std::env::var("RUSTFLAGS").unwrap_or_default();
        cargo.env("RUSTFLAGS", format!("{flags} --cap-lints=allow"));
        cargo
    }
}

/// Waits for an exclusive lock, which lasts until the file is dropped.
fn lock(path: &Path) -> anyhow::Result<File> {
    let file = File::create(path).with_context(|| path.display().to_string())?;
    file.lock()?;
    Ok(file)
}

/// False in a shallow clone, in a source archive, and without git.
fn has_commit(root: &Path, commit: &str) -> bool {
    let mut git = process::command("git");
    git.current_dir(root).args(["cat-file", "-e", &format!("{commit}^{{commit}}")]);
    git.output().is_ok_and(|output| output.status.success())
}

fn export(root: &Path, commit: &str, source: &Path) -> anyhow::Result<()> {
    let archive = source.with_extension("tar");
    fs::create_dir_all(source)?;
    let mut git = process::command("git");
    process::show(git.current_dir(root).args(["archive", "--output"]).arg(&archive).arg(commit))?;
    process::show(process::command("tar").arg("-xf").arg(&archive).arg("-C").arg(source))?;
    Ok(fs::remove_file(archive)?)
}

/// Gives the release the profiles of the checkout, with which RocksDB's objects were built.
/// Its own crates are not optimised: that would take most of the build's time, and the tests' load
/// is light.
fn use_profiles_of(root: &Path, source: &Path) -> anyhow::Result<()> {
    let read = |tree: &Path| -> anyhow::Result<toml::Table> {
        Ok(fs::read_to_string(tree.join("Cargo.toml"))?.parse()?)
    };
    let mut dev = read(root)?["profile"]["dev"].clone();
    let overrides = dev.get_mut("package").and_then(toml::Value::as_table_mut);
    let overrides = overrides.context("the dev profile has no package settings")?;
    overrides.retain(|name, _| !name.starts_with("leveret-"));
    for package in workspace::packages(source)? {
        overrides.insert(package.name, toml::toml!(opt - level = 0).into());
    }
    let mut manifest = read(source)?;
    manifest.insert("profile".into(), toml::Table::from_iter([("dev".into(), dev)]).into());
    Ok(fs::write(source.join("Cargo.toml"), manifest.to_string())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn temporary(name: &str) -> PathBuf {
        let path =
            std::env::temp_dir().join(format!("leveret-xtask-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        path
    }

    #[test]
    fn a_directory_without_history_does_not_have_the_release() {
        let root = temporary("history");
        assert!(!has_commit(&root, LAST.commit));
        fs::remove_dir_all(root).unwrap();
    }
}
