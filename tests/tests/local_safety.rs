//! Tests what the broker and its tools leave on the operator's machine: the modes of files, and the
//! characters that reach terminals and logs.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use leveret_tests::{Folder, Management, TIMEOUT, eventually, tool};
use serde_json::{Value, json};

/// Text with an escape sequence, a forged line, DEL, a C1 control and a bidirectional override.
const HOSTILE: &str = "x\u{1b}[2J\nFORGED\u{7f}\u{9b}\u{202e}";

/// Runs a command against `data` and returns everything that it printed.
fn run(command: &str, data: &Path, arguments: &[&str]) -> String {
    let output = tool(command, data, arguments);
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Returns the paths in a tree that other accounts have any access to.
fn exposed(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = children.flat_map(|child| exposed(&child.path())).collect();
    if fs::metadata(path).is_ok_and(|metadata| metadata.mode() & 0o077 != 0) {
        found.push(path.to_owned());
    }
    found
}

#[track_caller]
fn assert_harmless(text: &str) {
    let is_raw = text.contains(['\u{1b}', '\u{7f}', '\u{9b}', '\u{202e}']);
    assert!(text.contains("FORGED") && !is_raw && !text.contains("\nFORGED"), "{text:?}");
}

#[test]
fn data_backups_and_exports_are_private() {
    let folder = Folder::new("modes");
    let [backup, restored, export] =
        ["backup", "restored", "export.json"].map(|name| folder.path().join(name));
    fs::create_dir(folder.data()).unwrap();
    fs::write(&export, "an earlier export").unwrap();
    for path in [&folder.data(), &export] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let Some(_broker) = folder.open() else { return };
    let printed = [
        run("ctl", &folder.data(), &["export_definitions", export.to_str().unwrap()]),
        run("backup", &folder.data(), &["--to", backup.to_str().unwrap()]),
        run("restore", &restored, &["--from", backup.to_str().unwrap()]),
    ];
    assert!(restored.join("meta").is_dir(), "{printed:?}");
    assert!(fs::read_to_string(&export).unwrap().contains("password_hash"), "{printed:?}");
    for path in [folder.data(), backup, restored, export] {
        assert_eq!(exposed(&path), [] as [PathBuf; 0]);
    }
}

#[test]
fn control_characters_reach_neither_the_terminal_nor_the_log() {
    let folder = Folder::new("characters");
    let Some(broker) = folder.open() else { return };
    let send = |verb: &str, path: &str, body: Value| {
        let (status, body) = Management(broker.management()).request(verb, path, &body.to_string());
        assert!(status < 300, "{path}: {body}");
    };
    send("PUT", "/api/cluster-name", json!({"name": HOSTILE}));
    send("PUT", "/api/queues/%2F/q", json!({"durable": true, "arguments": {HOSTILE: 1}}));
    let message = json!({
        "routing_key": "q", "payload": HOSTILE, "payload_encoding": "string",
        "properties": {"message_id": HOSTILE, "headers": {HOSTILE: HOSTILE}},
    });
    send("POST", "/api/exchanges/%2F/amq.default/publish", message);
    let ctl = |arguments: &[&str]| run("ctl", &folder.data(), arguments);
    for arguments in [
        &["peek", "q"][..],
        &["peek", "q", "--formatter", "pretty_table"],
        &["peek", "q", "--formatter", "erlang"],
        &["peek", HOSTILE],
        &["list_queues", "arguments"],
        &["redrive", "q", "--dry-run"],
        &["status"],
        &["cluster_status"],
        &["export_definitions", "-"],
    ] {
        assert_harmless(&ctl(arguments));
    }
    assert_harmless(&run("top", &folder.data(), &["--once"]));
    let as_json = ctl(&["peek", "q", "--formatter", "json"]);
    assert_harmless(&as_json);
    assert_eq!(serde_json::from_str::<Value>(&as_json).unwrap()[0]["payload"], HOSTILE);

    let binding = json!({
        "vhost": "/", "source": "amq.direct", "destination": HOSTILE, "destination_type": "queue",
        "routing_key": "",
    });
    send("POST", "/api/definitions", json!({"bindings": [binding]}));
    let logged = || Some(broker.log()).filter(|log| log.contains("FORGED"));
    assert_harmless(&eventually("the skipped binding is logged", TIMEOUT, logged));
}
