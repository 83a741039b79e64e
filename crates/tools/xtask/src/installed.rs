//! `cargo xtask installed`: tests the tarball, the Debian package and the Docker image end to end.
//!
//! All are built from the dev binary, installed into a fresh Debian, used by third-party clients
//! and stopped. The step needs root on Debian and a working Docker daemon; otherwise it reports why
//! it was left out.

mod daemon;
mod image;
mod kubernetes;
mod package;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;

use daemon::Daemon;

use crate::checkout::Checkout;
use crate::{left_out, process, setup};

/// Timeout for a broker, daemon or cluster to reach an expected state.
const WAIT_LIMIT: Duration = Duration::from_mins(2);

/// Timeout for one command. The slowest one downloads Debian, once.
const COMMAND_LIMIT: Duration = Duration::from_mins(10);

#[derive(Args)]
pub(crate) struct Options {
    /// Include the tests in crates/tools/xtask/long-runs.txt.
    #[arg(long)]
    all: bool,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let skip =
        |why: &str| left_out::report(&format!("the Debian package and the Docker image: {why}"));
    if !setup::is_root_on_debian() {
        return skip("the test requires root on Debian");
    }
    if let Err(missing) = setup::run(setup::Scope::Installed) {
        return skip(&format!("{missing:#}"));
    }
    // Serialises runs that share a target directory.
    let lock = File::create(checkout.target().join("installed.lock"))?;
    lock.lock()?;
    let scratch = checkout.scratch("installed")?;
    let daemon = match Daemon::start(&scratch)? {
        Ok(daemon) => daemon,
        Err(why) => return skip(&format!("cannot start a Docker daemon: {why}")),
    };
    process::build(checkout.root(), "leveret")?;
    capture(daemon.docker(&["import"]).arg(fresh_debian(checkout)?).arg("debian"))?;
    package::check_tarball(checkout, &daemon, &scratch).context("the tarball")?;
    let mut passed = 2;
    match package::check(checkout, &daemon, &scratch).context("the Debian package")? {
        Ok(()) => {
            passed += 1;
            println!("installed: the Debian package passed");
        }
        Err(why) => {
            let what = format!("the Debian package: cannot start systemd in a container: {why:#}");
            left_out::report(&what)?;
        }
    }
    image::check(checkout, &daemon, &scratch, options).context("the Docker image")?;
    println!("installed: the Docker image passed, standalone and as a cluster");
    drop(daemon);
    fs::remove_dir_all(&scratch)?;
    println!("{passed} passed, 0 failed");
    Ok(())
}

/// Returns a cached archive of a minimal Debian of this machine's release, with systemd and the
/// image's packages, which the offline containers cannot install.
fn fresh_debian(checkout: &Checkout) -> anyhow::Result<PathBuf> {
    let release = fs::read_to_string("/etc/os-release")?;
    let release = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    let release = release.context("/etc/os-release does not name the release of Debian")?;
    let archive = checkout.target().join(format!("debian-{release}-tools.tar"));
    if archive.exists() {
        return Ok(archive);
    }
    println!("installed: fetching a minimal Debian, once");
    let folder = checkout.scratch("debootstrap")?;
    // The namespaces remove debootstrap's mounts and processes however it exits.
    let mut unshare = process::command("unshare");
    unshare.args(["--mount-proc", "--pid", "--fork", "--kill-child", "debootstrap"]);
    unshare
        .arg("--include=ca-certificates,curl,netcat-openbsd,systemd-sysv,wget")
        .args(["--variant=minbase", release])
        .arg(&folder);
    capture(&mut unshare)?;
    let draft = archive.with_extension("draft");
    capture(process::command("tar").arg("-C").arg(&folder).arg("-cf").arg(&draft).arg("."))?;
    fs::remove_dir_all(&folder)?;
    fs::rename(&draft, &archive)?;
    Ok(archive)
}

/// Runs a command and returns its standard output.
///
/// # Errors
/// Fails, with the command's output, on a non-zero exit status or after `COMMAND_LIMIT`.
fn capture(command: &mut Command) -> anyhow::Result<String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().with_context(|| format!("{command:?} cannot be started"))?;
    let id = child.id().to_string();
    let (ended, hangs) = sync_channel::<()>(0);
    std::thread::spawn(move || {
        if hangs.recv_timeout(COMMAND_LIMIT) == Err(RecvTimeoutError::Timeout) {
            println!("installed: a command timed out after {} s", COMMAND_LIMIT.as_secs());
            // Fails only if the command has just exited.
            let _ = Command::new("kill").args(["-KILL", &id]).status();
        }
    });
    let output = child.wait_with_output()?;
    drop(ended);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        bail!("{command:?} failed ({})\n{text}{error}", output.status);
    }
    Ok(text)
}

/// Retries `found` until it succeeds, or returns its last error after `WAIT_LIMIT`.
fn eventually<T>(what: &str, mut found: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let end = Instant::now() + WAIT_LIMIT;
    loop {
        match found() {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() >= end => {
                return Err(
                    error.context(format!("{what}: timed out after {} s", WAIT_LIMIT.as_secs()))
                );
            }
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// Publishes a message through one URL and gets it through the other, using `amqp-tools`.
fn deliver(tool: impl Fn(&str) -> Command, queue: &str, by: [&str; 2]) -> anyhow::Result<()> {
    capture(tool("amqp-declare-queue").args(["-u", by[0], "-d", "-q", queue]))?;
    capture(tool("amqp-publish").args(["-u", by[0], "-p", "-r", queue, "-b", "hello"]))?;
    let body =
        eventually("the message", || capture(tool("amqp-get").args(["-u", by[1], "-q", queue])))?;
    if body != "hello" {
        bail!("{queue}: got {body:?}");
    }
    Ok(())
}
