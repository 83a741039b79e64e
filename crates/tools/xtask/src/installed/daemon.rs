//! A temporary Docker daemon in its own network namespace, isolated from the machine's ports.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context;

use super::{capture, eventually};
use crate::process;

/// A Docker daemon that is stopped on drop.
pub(super) struct Daemon {
    process: Child,
    socket: PathBuf,
}

impl Daemon {
    /// Starts the daemon. The inner error says why it cannot run on this machine.
    pub(super) fn start(scratch: &Path) -> anyhow::Result<Result<Self, String>> {
        let log = scratch.join("dockerd.log");
        let socket = scratch.join("docker.sock");
        let output = File::create(&log)?;
        // The daemon also gets SIGTERM if this process is killed.
        let mut unshare = process::command("setpriv");
        unshare.args(["--pdeathsig", "TERM", "unshare"]);
        unshare.args(["--net", "--mount", "--propagation", "private", "sh", "-c"]);
        unshare.arg("ip link set lo up && exec dockerd \"$@\"").arg("dockerd");
        for (option, name) in
            [("--data-root", "images"), ("--exec-root", "run"), ("--pidfile", "pid")]
        {
            unshare.arg(option).arg(scratch.join(name));
        }
        unshare.arg("--host").arg(format!("unix://{}", socket.display())).stdin(Stdio::null());
        let process = unshare.stdout(output.try_clone()?).stderr(output).spawn()?;
        let mut daemon = Self { process, socket };
        let answers = eventually("a Docker daemon", || {
            if let Some(status) = daemon.process.try_wait()? {
                return Ok(Err(status));
            }
            capture(&mut daemon.docker(&["version"])).map(Ok)
        });
        if matches!(answers, Ok(Ok(_))) {
            return Ok(Ok(daemon));
        }
        let log = fs::read_to_string(&log)?;
        Ok(Err(log.lines().last().unwrap_or("its log is empty").to_owned()))
    }

    pub(super) fn host(&self) -> String {
        format!("unix://{}", self.socket.display())
    }

    /// Returns a command for Debian's Docker client; a newer one on `PATH` may lack the buildx
    /// plugin.
    pub(super) fn docker(&self, words: &[&str]) -> Command {
        let mut docker = process::command("/usr/bin/docker");
        docker.env("DOCKER_HOST", self.host()).env("DOCKER_BUILDKIT", "1").args(words);
        docker
    }

    /// Runs a Docker command and returns its standard output.
    pub(super) fn output(&self, words: &[&str]) -> anyhow::Result<String> {
        capture(&mut self.docker(words))
    }

    /// Returns a command that runs a host program in the daemon's network namespace.
    pub(super) fn outside(&self, program: impl AsRef<OsStr>) -> Command {
        let mut nsenter = process::command("nsenter");
        nsenter.arg(format!("--net=/proc/{}/ns/net", self.process.id())).arg("--").arg(program);
        nsenter
    }

    fn stop(&mut self) -> anyhow::Result<()> {
        capture(process::command("kill").arg(self.process.id().to_string()))?;
        eventually("daemon shutdown", || self.process.try_wait()?.context("still running"))?;
        Ok(())
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // SIGTERM lets the daemon stop its containers; the other calls fail only if it has exited.
        let _ = self.stop();
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
