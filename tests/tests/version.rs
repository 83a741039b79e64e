//! Tests that every place that names the build gives the same version and commit.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::process::Command;

use leveret_tests::node::{Node, SECRET};
use leveret_tests::series::metrics;
use leveret_tests::{TIMEOUT, eventually, leveret};

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn start(number: u32) -> Option<Node> {
    Node::new(number, SECRET).inspect(|node| node.broker().wait_for_banner())
}

/// Returns the commit that `--version` prints after the version.
fn commit() -> String {
    let output = Command::new(leveret()).arg("--version").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let rest = text.strip_prefix(&format!("leveret {VERSION} ("));
    let commit = rest.and_then(|rest| rest.strip_suffix(")\n")).filter(|it| !it.is_empty());
    commit.unwrap_or_else(|| panic!("{text}")).to_owned()
}

#[test]
fn log_status_and_metric_of_a_broker_name_its_build() {
    let Some(node) = start(1) else { return };
    let (commit, log) = (commit(), node.broker().log());
    let first = format!("starting leveret version={VERSION} commit={commit}");
    assert!(log.lines().next().unwrap().ends_with(&first), "{log}");
    let status = node.status();
    assert!(status["version"] == VERSION && status["commit"] == commit, "{status}");
    let text = node.cluster_ok(&["status"]);
    assert!(text.contains(&format!("runs leveret {VERSION} ({commit})")), "{text}");
    let metrics = metrics(node.broker(), "/metrics");
    let build = metrics.lines().find(|line| line.starts_with("rabbitmq_build_info{")).unwrap();
    for label in [format!("product_version=\"{VERSION}\""), format!("product_commit=\"{commit}\"")]
    {
        assert!(build.contains(&label), "{build}");
    }
}

#[test]
fn cluster_status_names_the_build_of_each_running_member() {
    let Some(first) = start(1) else { return };
    first.cluster_ok(&["init"]);
    let mut second = start(2).unwrap();
    second.cluster_ok(&["join", &first.address.to_string()]);
    let commit = commit();
    eventually("both members report their build", TIMEOUT, || {
        let status = first.status();
        let members = [&status["nodes"][0], &status["nodes"][1]];
        members.iter().all(|it| it["version"] == VERSION && it["commit"] == commit).then_some(())
    });
    second.kill();
    let text = first.cluster_ok(&["status"]);
    let row = |name| text.lines().find(|line| line.contains(name)).unwrap();
    assert!(row("rabbit@n1").ends_with(&format!("{VERSION} ({commit})")), "{text}");
    assert!(row("rabbit@n2").ends_with("unknown"), "{text}");
}

#[test]
fn helm_chart_has_the_version_of_the_broker() {
    let chart = include_str!("../../docker/helm/leveret/Chart.yaml");
    assert!(chart.contains(&format!("\nappVersion: \"{VERSION}\"\n")), "{chart}");
}

/// Runs only where Debian's `qemu-user` is installed.
#[test]
#[cfg(all(target_arch = "x86_64", target_os = "linux"))]
fn cpu_without_sse_4_2_is_told_what_it_lacks() {
    let run = |model: &str| {
        Command::new("qemu-x86_64").args(["-cpu", model]).arg(leveret()).arg("--version").output()
    };
    let Ok(refused) = run("qemu64") else { return };
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("`-cpu Nehalem`"), "{refused:?}");
    assert!(run("Nehalem").unwrap().status.success());
}
