//! This build's broker as a release's tests start it, at its newest feature level or held.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::broker::Broker;
use crate::process;
use crate::upgrade::release::Build;

const LEVEL_MAX: &str = "LEVERET_CLUSTER_FEATURE_LEVEL_MAX";

pub(super) struct Subject {
    binary: PathBuf,
    /// The binary, or a script that sets the hold and then becomes the binary.
    launcher: PathBuf,
    hold: Option<u8>,
    level: u64,
}

impl Subject {
    /// Copies `binary` into `scratch`, beside the release's power-loss library, where the
    /// black-box tests expect that.
    pub(super) fn new(binary: &Path, build: &Build, scratch: &Path) -> anyhow::Result<Self> {
        let folder = scratch.join("newest");
        fs::create_dir(&folder)?;
        for file in [binary, &build.power_loss_library()] {
            let name = file.file_name().context("a program has no name")?;
            fs::copy(file, folder.join(name)).with_context(|| file.display().to_string())?;
        }
        let binary = folder.join("leveret");
        let level = level_of(&binary, &folder)?;
        Ok(Self { launcher: binary.clone(), binary, hold: None, level })
    }

    /// Returns the same broker with a hold at `level`. A test that sets the variable keeps its
    /// own.
    ///
    /// # Errors
    /// Fails if the hold has no effect.
    pub(super) fn held_at(&self, level: u8, scratch: &Path) -> anyhow::Result<Self> {
        let folder = scratch.join("held");
        fs::create_dir(&folder)?;
        // Some interop suites start the broker with an empty environment. The broker behaves
        // according to the name that it is called by.
        let launcher = folder.join("leveret");
        let binary = self.binary.display().to_string().replace('\'', r"'\''");
        let script = format!(
            "#!/usr/bin/env bash\n\
             export {LEVEL_MAX}=${{{LEVEL_MAX}:-{level}}}\n\
             exec -a \"$0\" '{binary}' \"$@\"\n"
        );
        fs::write(&launcher, script)?;
        fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755))?;
        let found = level_of(&launcher, &folder)?;
        ensure!(found == u64::from(level), "a broker that is held at {level} is at level {found}");
        Ok(Self { binary: self.binary.clone(), launcher, hold: Some(level), level: found })
    }

    /// Returns the feature level of a new broker.
    pub(super) fn level(&self) -> u64 {
        self.level
    }

    /// Returns whether a black-box test can run against this broker. The variable of a hold would
    /// override the holds that the tests of feature levels put into configuration files.
    pub(super) fn suits(&self, test: &str) -> bool {
        self.hold.is_none() || !test.starts_with("feature_level::")
    }

    /// Returns the program that the interop suites start.
    pub(super) fn launcher(&self) -> &Path {
        &self.launcher
    }

    /// Makes a black-box test start this broker. Those tests preload a library into the process
    /// that they start, so they get the binary itself, and pass the hold on.
    pub(super) fn configure(&self, test: &mut Command) {
        test.env("LEVERET_BIN", &self.binary);
        test.envs(self.hold.map(|level| (LEVEL_MAX, level.to_string())));
    }
}

/// Starts a broker with its data in `folder`, and asks it for its feature level.
fn level_of(program: &Path, folder: &Path) -> anyhow::Result<u64> {
    let _broker = Broker::start_program(program, folder)?;
    let ask = |tool: &str, words: &[&str]| {
        let mut command = process::command(program);
        process::stdout(command.arg(tool).arg("--data-dir").arg(folder.join("data")).args(words))
    };
    ask("ctl", &["await_startup"])?;
    let status: Value = serde_json::from_str(&ask("cluster", &["status", "--json"])?)?;
    status["feature_level"].as_u64().context("the broker's status has no feature level")
}
