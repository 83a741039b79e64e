//! Tests the tarball, and the Debian package under systemd: installation with dpkg, the sandboxed
//! service, an external client, and a purge that leaves no files.

use std::path::Path;

use anyhow::bail;

use super::daemon::Daemon;
use super::{capture, deliver, eventually};
use crate::checkout::Checkout;
use crate::{package, process};

/// Required files, as the prefix and suffix of a line of `dpkg-deb --contents`.
const CONTENTS: [(&str, &str); 7] = [
    ("-rwxr-xr-x root/root", "./usr/bin/leveret"),
    ("-rw-r--r-- root/root", "./usr/lib/systemd/system/leveret.service"),
    ("-rw-r--r-- root/root", "./etc/leveret/leveret.toml"),
    ("-rw-r--r-- root/root", "./usr/share/bash-completion/completions/leveret"),
    ("-rw-r--r-- root/root", "./usr/share/doc/leveret/copyright"),
    ("-rw-r--r-- root/root", "./usr/share/doc/leveret/guarantees.md"),
    ("-rw-r--r-- root/root", "./usr/share/doc/leveret/repository/docker/README.md"),
];

/// Docker options that systemd needs to run in a container.
const WITH_SYSTEMD: [&str; 15] = [
    "--cap-add",
    "SYS_ADMIN",
    "--security-opt",
    "seccomp=unconfined",
    "--security-opt",
    "apparmor=unconfined",
    "--tmpfs",
    "/run",
    "--tmpfs",
    "/run/lock",
    "--cgroupns=host",
    "--volume",
    "/sys/fs/cgroup:/sys/fs/cgroup",
    "--env",
    "container=docker",
];

/// Succeeds once systemd has booted. "degraded" means that a unit failed, which is usual in
/// containers.
const STARTED: &str = "systemctl is-system-running | grep -qxE 'running|degraded'";

/// Unpacks the tarball in a fresh Debian, and starts and uses a broker with its commands.
pub(super) fn check_tarball(
    checkout: &Checkout,
    daemon: &Daemon,
    scratch: &Path,
) -> anyhow::Result<()> {
    let tarball = package::tarball(checkout, scratch, &checkout.dev_program("leveret"))?;
    let script = "tar -C /usr/local --strip-components=1 -xzf /leveret.tar.gz \
        && rabbitmq-server -detached && rabbitmqctl await_startup && rabbitmqadmin list vhosts";
    let mut run = daemon.docker(&["run", "--rm", "--volume"]);
    run.arg(format!("{}:/leveret.tar.gz:ro", tarball.display()));
    capture(run.args(["debian", "sh", "-c", script])).map(drop)
}

/// Tests the package. The inner error says why the test cannot run on this machine.
pub(super) fn check(
    checkout: &Checkout,
    daemon: &Daemon,
    scratch: &Path,
) -> anyhow::Result<anyhow::Result<()>> {
    let package = package::make(checkout, scratch, &checkout.dev_program("leveret"))?;
    let contents = capture(process::command("dpkg-deb").arg("--contents").arg(&package))?;
    for (begin, end) in CONTENTS {
        if !contents.lines().any(|line| line.starts_with(begin) && line.ends_with(end)) {
            bail!("{end} is not in the package as `{begin}`:\n{contents}");
        }
    }
    let mut run = daemon.docker(&["run", "-d", "--name", "machine", "-p", "5672:5672"]);
    run.args(WITH_SYSTEMD).arg("--volume").arg(format!("{}:/leveret.deb:ro", package.display()));
    capture(run.args(["debian", "/sbin/init"]))?;
    let inside = |words: &[&str]| daemon.output(&[&["exec", "machine"], words].concat());
    if let Err(why) = eventually("systemd", || inside(&["sh", "-c", STARTED])) {
        daemon.output(&["rm", "--force", "machine"])?;
        return Ok(Err(why));
    }
    // Fails if the package lacks a library dependency or the broker does not become ready.
    inside(&["dpkg", "--install", "/leveret.deb"])?;
    use_service(daemon, &inside)?;
    inside(&["dpkg", "--purge", "leveret"])?;
    for left in ["/var/lib/leveret", "/etc/leveret", "/usr/lib/systemd/system/leveret.service"] {
        if inside(&["test", "-e", left]).is_ok() {
            bail!("{left} is still there after a purge");
        }
    }
    daemon.output(&["rm", "--force", "machine"])?;
    Ok(Ok(()))
}

fn use_service(
    daemon: &Daemon,
    inside: &impl Fn(&[&str]) -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    inside(&["systemctl", "is-active", "leveret"])?;
    inside(&["systemd-analyze", "verify", "--man=no", "leveret.service"])?;
    // `guest` is restricted to loopback, so an external client needs its own user.
    inside(&["leveret", "ctl", "add_user", "anna", "secret"])?;
    inside(&["leveret", "ctl", "set_permissions", "anna", ".*", ".*", ".*"])?;
    let url = "amqp://anna:secret@127.0.0.1:5672/%2f";
    deliver(|program| daemon.outside(program), "installed", [url, url])?;
    inside(&["systemctl", "reload", "leveret"])?;
    inside(&["systemctl", "stop", "leveret"])?;
    let result = inside(&["systemctl", "show", "--property=Result", "leveret"])?;
    if result.trim() != "Result=success" {
        bail!("the service did not stop cleanly: {result}");
    }
    inside(&["systemctl", "start", "leveret"]).map(drop)
}
