//! Tests a start in RabbitMQ's place: the lines that tools wait for, the banner's users, long data
//! paths, and a volume that holds RabbitMQ's data.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use leveret_tests::{
    Broker, Client, Folder, Listener, Management, Options, TIMEOUT, eventually, tool, tool_ok,
};
use serde_json::{Value, json};

use crate::tls::Certificates;

const COMPLETE: &str = "Server startup complete";

/// Stops a broker through its main loop, which runs only after the banner. Returns its log.
fn stop(broker: Broker) -> String {
    eventually("a running broker", TIMEOUT, || ctl(&broker.data_dir(), &["stop"]).then_some(()));
    let (status, log) = broker.wait();
    assert!(status.success(), "{log}");
    log
}

fn ctl(data_dir: &Path, arguments: &[&str]) -> bool {
    tool("ctl", data_dir, arguments).status.success()
}

/// Starts a broker and returns its output up to the last line of the start.
fn start(options: &Options) -> (Broker, String) {
    let broker = Broker::with(options);
    let log =
        eventually("the start", TIMEOUT, || Some(broker.log()).filter(|it| it.contains(COMPLETE)));
    (broker, log)
}

#[test]
fn ready_lines_appear_once_on_standard_output_at_any_level_and_format() {
    let certificates = Certificates::new("ready-lines");
    for (format, level) in [("plain", "info"), ("plain", "error"), ("json", "error")] {
        let folder = Folder::new("ready-lines");
        let mut options = certificates
            .options()
            .set("LEVERET_LOG_FORMAT", format)
            .set("LEVERET_LOG_LEVEL", level);
        // The ready lines must name the ports that the system chose.
        for listener in
            [Listener::Amqp, Listener::Amqps, Listener::Management, Listener::Prometheus]
        {
            options.addresses.insert(listener, ([127, 0, 0, 1], 0).into());
        }
        let read = || fs::read_to_string(folder.path().join("stdout")).unwrap();
        let stdout = File::create(folder.path().join("stdout")).unwrap();
        let broker = Broker::begin_with_stdout(&options, Some(stdout.into()));
        eventually("the last line", TIMEOUT, || read().contains(COMPLETE).then_some(()));
        let port = read().split_once("TCP listener on 127.0.0.1:").unwrap().1.to_owned();
        let port: u16 = port.split(['\n', '"']).next().unwrap().parse().unwrap();
        std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        let stderr = stop(broker);
        let stdout = read();
        for line in [COMPLETE, "started TLS (SSL) listener on 127.0.0.1:"] {
            assert_eq!((stdout.matches(line).count(), stderr.matches(line).count()), (1, 0));
        }
        if format == "json" {
            for line in stdout.lines() {
                let event: Value = serde_json::from_str(line).unwrap();
                assert!(event["timestamp"].as_str().unwrap().ends_with('Z'), "{line}");
            }
        }
    }
}

#[test]
fn closed_standard_output_does_not_stop_the_broker() {
    for format in ["plain", "json"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let options = Options::default().set("LEVERET_LOG_FORMAT", format);
        stop(Broker::begin_with_stdout(&options, Some(writer.into())));
    }
}

#[test]
fn banner_names_only_a_password_that_works() {
    if !Broker::may_start() {
        return;
    }
    let folder = Folder::new("banner");
    let options = Options { data_dir: Some(folder.data()), ..Options::default() };
    let restart = |options: &Options, change: &[&str]| {
        let (broker, log) = start(options);
        assert!(ctl(&folder.data(), change), "{change:?}");
        broker.kill();
        log
    };
    let log = restart(&options, &["ping"]);
    assert_eq!(log.matches("User guest (password: guest)").count(), 1, "{log}");
    // The variable has no effect on an existing broker.
    let renamed = options.clone().set("RABBITMQ_DEFAULT_USER", "anna");
    let log = restart(&renamed, &["change_password", "guest", "hush"]);
    assert!(log.contains("User guest (password: guest)") && !log.contains("anna"), "{log}");
    let log = restart(&options, &["delete_user", "guest"]);
    assert!(log.contains("User guest may") && !log.contains("password:"), "{log}");
    let log = restart(&options, &["ping"]);
    assert!(log.contains("list_users") && !log.contains("User guest"), "{log}");
}

#[test]
fn control_socket_works_in_a_long_data_directory() {
    if !Broker::may_start() {
        return;
    }
    let folder = Folder::new("long-path");
    let data_dir = folder.path().join("a".repeat(200)).join(format!("rabbit@{}", "b".repeat(200)));
    assert!(!ctl(&data_dir, &["ping"]));
    let (broker, _) = start(&Options { data_dir: Some(data_dir.clone()), ..Options::default() });
    assert_eq!(fs::metadata(data_dir.join("leveret.sock")).unwrap().mode() & 0o777, 0o600);
    tool_ok("backup", &data_dir, &["--to", folder.path().join("b").to_str().unwrap()]);
    for verb in ["ping", "stop_app", "start_app", "list_queues", "stop"] {
        assert!(ctl(&data_dir, &[verb]), "{verb}");
    }
    assert!(broker.wait().0.success());
}

#[test]
fn rabbitmq_data_stops_an_open_first_start_and_is_named_at_every_later_one() {
    if !Broker::may_start() {
        return;
    }
    let folder = Folder::new("old-volume");
    let node = folder.path().join("mnesia/rabbit@mq");
    fs::create_dir_all(node.join("msg_stores")).unwrap();
    let data_dir = folder.path().join("mnesia/leveret");
    let open = Options { data_dir: Some(data_dir.clone()), ..Options::default() };
    let open = open.set("LEVERET_AUTH_LOOPBACK_USERS", "");
    for _ in 0..2 {
        let (status, log) = Broker::try_launch(&open).unwrap_err();
        assert!(
            status.code() == Some(1) && log.contains("\n  1. Start the same release of RabbitMQ"),
            "{log}"
        );
        assert!(!data_dir.exists());
    }
    for options in [&open.clone().set("LEVERET_IGNORE_RABBITMQ_DATA", "true"), &open] {
        let (broker, log) = start(options);
        assert!(log.contains("rabbit@mq holds RabbitMQ data"), "{log}");
        let nodes = Management(broker.management()).get("/api/nodes");
        assert_eq!(nodes[0]["leveret_unread_data"], json!([node]));
        // A reset restarts the process without its stores.
        for verb in ["stop_app", "reset", "start_app"] {
            assert!(ctl(&data_dir, &[verb]), "{verb}");
        }
        Client::connect(&broker).close();
        broker.kill();
    }
}
