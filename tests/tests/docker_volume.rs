//! Runs the broker and its commands with the Docker image's environment, using a temporary
//! directory as the volume.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::Path;
use std::process::{Command, Output};

use leveret_tests::{Broker, Client, FieldTable, Folder, Options, leveret};

/// Runs `leveret` as `docker exec` would.
fn exec(volume: &Folder, arguments: &[&str]) -> Output {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docker/Dockerfile");
    let text = std::fs::read_to_string(file).unwrap().replace("\\\n", " ");
    let variables = text.lines().filter_map(|line| line.strip_prefix("ENV "));
    let mut command = Command::new(leveret());
    for (name, value) in variables.flat_map(str::split_whitespace).flat_map(|v| v.split_once('=')) {
        if let Some(rest) = value.strip_prefix("/var/lib/rabbitmq") {
            command.env(name, format!("{}{rest}", volume.path().display()));
        }
    }
    command.args(arguments).output().unwrap()
}

#[track_caller]
fn printed(volume: &Folder, arguments: &[&str]) -> String {
    let output = exec(volume, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a broker in the data directory that the image selects, and checks that every command
/// finds it.
fn commands_find_the_broker(volume: &Folder, expected: &str) {
    let data_dir = volume.path().join(expected);
    let shown = printed(volume, &["config", "check"]);
    assert!(shown.contains(&format!("data  {}\n", data_dir.display())), "{shown}");
    let broker = Broker::with(&Options { data_dir: Some(data_dir), ..Options::default() });
    broker.wait_for_banner();
    Client::connect(&broker).declare_durable(1, "kept", FieldTable::default());
    printed(volume, &["ctl", "--quiet", "ping"]);
    assert!(printed(volume, &["ctl", "list_queues"]).contains("kept"));
    printed(volume, &["backup", "--to", volume.path().join("backup").to_str().unwrap()]);
    broker.kill();
    printed(volume, &["check"]);
}

#[test]
fn a_new_container_keeps_its_data_below_mnesia() {
    if Broker::may_start() {
        commands_find_the_broker(&Folder::new("new-volume"), "mnesia/leveret");
    }
}

#[test]
fn a_volume_with_data_of_the_old_image_is_used_and_a_conflict_is_refused() {
    let volume = Folder::new("old-volume");
    let Some(old) = volume.open() else { return };
    Client::connect(&old).close();
    old.kill();
    commands_find_the_broker(&volume, "data");
    std::fs::create_dir_all(volume.path().join("mnesia/leveret/messages")).unwrap();
    for command in [&["config", "check"][..], &["repair"]] {
        let refused = exec(&volume, command);
        let stderr = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && stderr.contains("hold data"), "{command:?}: {stderr}");
    }
}
