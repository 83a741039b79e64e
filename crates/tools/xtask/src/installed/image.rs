//! Tests the Docker image: builds `docker/Dockerfile` from the dev binary and a local base image,
//! runs pika against it, restarts and replaces it, forms the cluster of
//! `docker/compose.cluster.yaml`, and runs `tests/containers`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};

use super::daemon::Daemon;
use super::{Options, capture, deliver, eventually, kubernetes};
use crate::checkout::Checkout;
use crate::{left_out, long_runs, process};

/// Maximum size of the image besides its base and the binary, in bytes. The binary does not count,
/// because this one is a development build.
const SIZE_MAX: u64 = 5_000_000;

/// The broker's URL for clients outside the container.
const URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2f";

pub(super) fn check(
    checkout: &Checkout,
    daemon: &Daemon,
    scratch: &Path,
    options: &Options,
) -> anyhow::Result<()> {
    build(checkout, daemon, scratch)?;
    serve_pika(checkout, daemon)?;
    replace_the_container(daemon)?;
    form_a_cluster(checkout, daemon, scratch)?;
    // These tests use the failover suite's load, and therefore its environment.
    let mut tests = suite(checkout, daemon, "failover")?;
    tests.env("DOCKER_HOST", daemon.host()).env("PATH", kubernetes::search_path(checkout)?);
    let skipped = if options.all { String::new() } else { long_runs::pytest_options("containers") };
    process::configure_pytest(&mut tests, &skipped);
    let output = capture(tests.arg(checkout.root().join("tests/containers")))?;
    print!("{output}");
    left_out::report_from(&output)?;
    Ok(())
}

fn build(checkout: &Checkout, daemon: &Daemon, scratch: &Path) -> anyhow::Result<()> {
    let compiled = scratch.join("compiled");
    fs::create_dir(&compiled)?;
    let mut strip = process::command("strip");
    capture(strip.arg(checkout.dev_program("leveret")).arg("-o").arg(compiled.join("leveret")))?;
    fs::write(compiled.join("Dockerfile"), "FROM scratch\nCOPY leveret /leveret\n")?;
    capture(daemon.docker(&["build", "-t", "compiled"]).arg(&compiled))?;
    let arguments = ["--build-arg", "BINARY=compiled", "--build-arg", "BASE_IMAGE=debian"];
    let mut build = daemon.docker(&["build", "-t", "leveret", "-f", "docker/Dockerfile"]);
    capture(build.args(arguments).arg(".").current_dir(checkout.root()))?;
    let size = |image| -> anyhow::Result<u64> {
        let size = daemon.output(&["image", "inspect", "-f", "{{.Size}}", image])?;
        size.trim().parse().context("the image size is not a number")
    };
    let above = size("leveret")? - size("debian")? - size("compiled")?;
    println!("installed: the image has {} MB besides its base and the binary", above / 1_000_000);
    if above > SIZE_MAX {
        bail!("the image exceeds the limit of {} MB", SIZE_MAX / 1_000_000);
    }
    Ok(())
}

/// Returns a command that runs one suite of `interop-tests` from outside the containers.
fn suite(checkout: &Checkout, daemon: &Daemon, name: &str) -> anyhow::Result<Command> {
    let run = checkout.root().join("interop-tests").join(name).join("run");
    capture(process::command(&run).arg("prepare"))?;
    let mut tests = daemon.outside(run);
    tests.env("AMQP_HOST", "127.0.0.1").env("AMQP_PORT", "5672").env("AMQP_URL", URL);
    tests.env("MGMT_PORT", "15672");
    Ok(tests)
}

/// Runs pika's tests, then checks that a persistent message survives a restart.
fn serve_pika(checkout: &Checkout, daemon: &Daemon) -> anyhow::Result<()> {
    let ports = ["-p", "5672:5672", "-p", "15672:15672"];
    let mut run = daemon.docker(&["run", "-d", "--name", "broker", "--health-interval", "1s"]);
    capture(run.args(ports).arg("leveret"))?;
    let health = || {
        let status = ["inspect", "-f", "{{.State.Health.Status}}", "broker"];
        let status = daemon.output(&status)?;
        if status.trim() == "healthy" { Ok(()) } else { bail!("it is {status}") }
    };
    eventually("a healthy container", health)?;
    capture(&mut suite(checkout, daemon, "pika")?)?;
    capture(daemon.outside("amqp-declare-queue").args(["-u", URL, "-d", "-q", "kept"]))?;
    capture(daemon.outside("amqp-publish").args(["-u", URL, "-p", "-r", "kept", "-b", "kept"]))?;
    daemon.output(&["stop", "broker"])?;
    let code = daemon.output(&["inspect", "-f", "{{.State.ExitCode}}", "broker"])?;
    if code.trim() != "0" {
        bail!("after `docker stop` the broker exited with {code}");
    }
    daemon.output(&["start", "broker"])?;
    let kept = eventually("the message after a restart", || {
        capture(daemon.outside("amqp-get").args(["-u", URL, "-q", "kept"]))
    })?;
    if kept != "kept" {
        bail!("unexpected message after a restart: {kept:?}");
    }
    daemon.output(&["rm", "-f", "-v", "broker"]).map(drop)
}

/// Checks that a volume on `mnesia` alone keeps a message when the container and its host name
/// change.
fn replace_the_container(daemon: &Daemon) -> anyhow::Result<()> {
    let start = |name: &str| {
        let mut run = daemon.docker(&["run", "-d", "--name", name, "--hostname", name]);
        capture(run.args(["-p", "5672:5672", "-v", "mnesia:/var/lib/rabbitmq/mnesia", "leveret"]))?;
        eventually("a broker", || daemon.output(&["exec", name, "rabbitmqctl", "list_queues"]))
    };
    start("first")?;
    capture(daemon.outside("amqp-declare-queue").args(["-u", URL, "-d", "-q", "kept"]))?;
    capture(daemon.outside("amqp-publish").args(["-u", URL, "-p", "-r", "kept", "-b", "kept"]))?;
    daemon.output(&["stop", "first"])?;
    daemon.output(&["rm", "-v", "first"])?;
    start("second")?;
    let kept = capture(daemon.outside("amqp-get").args(["-u", URL, "-q", "kept"]))?;
    if kept != "kept" {
        bail!("the second container has {kept:?}");
    }
    daemon.output(&["rm", "-f", "-v", "second"])?;
    daemon.output(&["volume", "rm", "mnesia"]).map(drop)
}

/// Checks that three containers form a cluster, route between nodes, and lose no confirmed message
/// when leaders are killed.
fn form_a_cluster(checkout: &Checkout, daemon: &Daemon, scratch: &Path) -> anyhow::Result<()> {
    // Debian 12's docker-compose does not support the top-level `name` key.
    let text = fs::read_to_string(checkout.root().join("docker/compose.cluster.yaml"))?;
    let lines = text.lines().filter(|line| !line.starts_with("name:"));
    let file = scratch.join("compose.yaml");
    fs::write(&file, lines.collect::<Vec<_>>().join("\n"))?;
    let compose = |words: &[&str]| {
        let mut compose = process::command("docker-compose");
        compose.env("DOCKER_HOST", daemon.host()).args(["-p", "leveret-cluster", "-f"]).arg(&file);
        compose.arg("--project-directory").arg(checkout.root().join("docker")).args(words);
        capture(&mut compose)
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
    capture(tests.env("DOCKER_HOST", daemon.host()).env("PYTEST_ADDOPTS", "containers.py"))?;
    compose(&["down", "-v"]).map(drop)
}
