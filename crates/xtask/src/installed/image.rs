//! The Docker image: built from `docker/Dockerfile` with the binary that is there, on a base that comes from no
//! registry; used by pika from outside, stopped and started again; then three of them as `docker/compose.cluster.yaml`
//! has them.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};

use super::daemon::Daemon;
use super::{deliver, eventually, said};
use crate::checkout::Checkout;
use crate::process;

/// Bytes that the image may have above its base.
const SIZE_MAX: u64 = 60_000_000;

/// Where clients outside the container find the broker.
const URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2f";

pub(super) fn check(checkout: &Checkout, daemon: &Daemon, scratch: &Path) -> anyhow::Result<()> {
    build(checkout, daemon, scratch)?;
    serve_pika(checkout, daemon)?;
    replace_the_container(daemon)?;
    form_a_cluster(checkout, daemon, scratch)
}

fn build(checkout: &Checkout, daemon: &Daemon, scratch: &Path) -> anyhow::Result<()> {
    let compiled = scratch.join("compiled");
    fs::create_dir(&compiled)?;
    let mut strip = process::command("strip");
    said(strip.arg(checkout.dev_program("leveret")).arg("-o").arg(compiled.join("leveret")))?;
    fs::write(compiled.join("Dockerfile"), "FROM scratch\nCOPY leveret /leveret\n")?;
    said(daemon.docker(&["build", "-t", "compiled"]).arg(&compiled))?;
    let arguments = ["--build-arg", "BINARY=compiled", "--build-arg", "BASE_IMAGE=debian"];
    let mut build = daemon.docker(&["build", "-t", "leveret", "-f", "docker/Dockerfile"]);
    said(build.args(arguments).arg(".").current_dir(checkout.root()))?;
    let size = |image| -> anyhow::Result<u64> {
        let size = daemon.does(&["image", "inspect", "-f", "{{.Size}}", image])?;
        size.trim().parse().context("the size of an image is no number")
    };
    let above = size("leveret")? - size("debian")?;
    println!("installed: the image has {} MB above its base", above / 1_000_000);
    if above > SIZE_MAX {
        bail!("that is more than {} MB", SIZE_MAX / 1_000_000);
    }
    Ok(())
}

/// What runs a folder of `interop-tests` from outside the containers.
fn suite(checkout: &Checkout, daemon: &Daemon, name: &str) -> anyhow::Result<Command> {
    let run = checkout.root().join("interop-tests").join(name).join("run");
    said(process::command(&run).arg("prepare"))?;
    let mut tests = daemon.outside(run);
    tests.env("AMQP_HOST", "127.0.0.1").env("AMQP_PORT", "5672").env("AMQP_URL", URL);
    tests.env("MGMT_PORT", "15672");
    Ok(tests)
}

/// pika's tests from outside the container; then what is stored outlives it.
fn serve_pika(checkout: &Checkout, daemon: &Daemon) -> anyhow::Result<()> {
    let ports = ["-p", "5672:5672", "-p", "15672:15672"];
    let mut run = daemon.docker(&["run", "-d", "--name", "broker", "--health-interval", "1s"]);
    said(run.args(ports).arg("leveret"))?;
    let health = || {
        let status = ["inspect", "-f", "{{.State.Health.Status}}", "broker"];
        let status = daemon.does(&status)?;
        if status.trim() == "healthy" { Ok(()) } else { bail!("it is {status}") }
    };
    eventually("a healthy container", health)?;
    said(&mut suite(checkout, daemon, "pika")?)?;
    said(daemon.outside("amqp-declare-queue").args(["-u", URL, "-d", "-q", "kept"]))?;
    said(daemon.outside("amqp-publish").args(["-u", URL, "-p", "-r", "kept", "-b", "kept"]))?;
    daemon.does(&["stop", "broker"])?;
    let code = daemon.does(&["inspect", "-f", "{{.State.ExitCode}}", "broker"])?;
    if code.trim() != "0" {
        bail!("`docker stop` ended the broker with {code}");
    }
    daemon.does(&["start", "broker"])?;
    let kept = eventually("the message after a restart", || {
        said(daemon.outside("amqp-get").args(["-u", URL, "-q", "kept"]))
    })?;
    if kept != "kept" {
        bail!("after a restart there is {kept:?}");
    }
    daemon.does(&["rm", "-f", "-v", "broker"]).map(drop)
}

/// With a volume on `mnesia` alone, a message outlives its container and the container's host name.
fn replace_the_container(daemon: &Daemon) -> anyhow::Result<()> {
    let start = |name: &str| {
        let mut run = daemon.docker(&["run", "-d", "--name", name, "--hostname", name]);
        said(run.args(["-p", "5672:5672", "-v", "mnesia:/var/lib/rabbitmq/mnesia", "leveret"]))?;
        eventually("a broker", || daemon.does(&["exec", name, "rabbitmqctl", "list_queues"]))
    };
    start("first")?;
    said(daemon.outside("amqp-declare-queue").args(["-u", URL, "-d", "-q", "kept"]))?;
    said(daemon.outside("amqp-publish").args(["-u", URL, "-p", "-r", "kept", "-b", "kept"]))?;
    daemon.does(&["stop", "first"])?;
    daemon.does(&["rm", "-v", "first"])?;
    start("second")?;
    let kept = said(daemon.outside("amqp-get").args(["-u", URL, "-q", "kept"]))?;
    if kept != "kept" {
        bail!("the second container has {kept:?}");
    }
    daemon.does(&["rm", "-f", "-v", "second"])?;
    daemon.does(&["volume", "rm", "mnesia"]).map(drop)
}

/// Three containers find each other, a message goes through two of them, and nothing confirmed is lost when leaders are killed.
fn form_a_cluster(checkout: &Checkout, daemon: &Daemon, scratch: &Path) -> anyhow::Result<()> {
    // The compose of Debian 12 does not know that a file may name its project.
    let text = fs::read_to_string(checkout.root().join("docker/compose.cluster.yaml"))?;
    let lines = text.lines().filter(|line| !line.starts_with("name:"));
    let file = scratch.join("compose.yaml");
    fs::write(&file, lines.collect::<Vec<_>>().join("\n"))?;
    let compose = |words: &[&str]| {
        let mut compose = process::command("docker-compose");
        compose.env("DOCKER_HOST", daemon.host()).args(["-p", "leveret-cluster", "-f"]).arg(&file);
        compose.arg("--project-directory").arg(checkout.root().join("docker")).args(words);
        said(&mut compose)
    };
    compose(&["up", "-d", "--no-build"])?;
    let port = |port: u16| format!("amqp://guest:guest@127.0.0.1:{port}/%2f");
    let client = |program: &str| daemon.outside(program);
    eventually("a cluster of three", || {
        let status = compose(&["exec", "-T", "n1", "leveret", "cluster", "status"])?;
        if status.matches(" up").count() == 3 { Ok(()) } else { bail!("{status}") }
    })?;
    deliver(client, "by-two-nodes", [&port(5673), &port(5674)])?;
    let mut tests = suite(checkout, daemon, "failover")?;
    said(tests.env("DOCKER_HOST", daemon.host()).env("PYTEST_ADDOPTS", "containers.py"))?;
    compose(&["down", "-v"]).map(drop)
}
