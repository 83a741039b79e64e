//! Tests a start in RabbitMQ's place: the lines that tools wait for, the banner's users, long data
//! paths, and a volume that holds RabbitMQ's data.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use leveret_tests::{Broker, Client, Folder, Management, Options, TIMEOUT, eventually, leveret};
use serde_json::{Value, json};

use crate::tls::Certificates;

const COMPLETE: &str = "Server startup complete";

/// A broker on ports of the system's choice, with a standard output of the test's choice.
struct Process(Child);

impl Process {
    fn start(folder: &Folder, options: &Options, stdout: impl Into<Stdio>) -> Self {
        let mut command = Command::new(leveret());
        command.args(["serve", "--data-dir"]).arg(folder.data());
        let tls = options.tls.then_some("amqp-tls");
        for listener in ["amqp", "management", "prometheus"].into_iter().chain(tls) {
            command.arg(format!("--{listener}-listen=127.0.0.1:0"));
        }
        command.envs(options.environment.iter().cloned()).env_remove("LEVERET_BIN");
        let stderr = File::create(folder.path().join("stderr")).unwrap();
        Self(command.stdout(stdout).stderr(stderr).spawn().unwrap())
    }

    /// Stops the broker through its main loop, which runs only after the banner.
    fn stop(mut self, folder: &Folder) {
        eventually("a running broker", TIMEOUT, || ctl(&folder.data(), &["stop"]).then_some(()));
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn ctl(data_dir: &Path, arguments: &[&str]) -> bool {
    let mut command = Command::new(leveret());
    command.args(["ctl", "--data-dir"]).arg(data_dir).args(arguments);
    command.output().unwrap().status.success()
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
        let options = certificates
            .options()
            .set("LEVERET_LOG_FORMAT", format)
            .set("LEVERET_LOG_LEVEL", level);
        let read = |name| fs::read_to_string(folder.path().join(name)).unwrap();
        let stdout = File::create(folder.path().join("stdout")).unwrap();
        let broker = Process::start(&folder, &options, stdout);
        eventually("the last line", TIMEOUT, || read("stdout").contains(COMPLETE).then_some(()));
        let port = read("stdout").split_once("TCP listener on 127.0.0.1:").unwrap().1.to_owned();
        let port: u16 = port.split(['\n', '"']).next().unwrap().parse().unwrap();
        std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        broker.stop(&folder);
        let (stdout, stderr) = (read("stdout"), read("stderr"));
        for line in [COMPLETE, "started TLS (SSL) listener on 127.0.0.1:"] {
            assert_eq!((stdout.matches(line).count(), stderr.matches(line).count()), (1, 0));
        }
        for line in stdout.lines().filter(|_| format == "json") {
            let event: Value = serde_json::from_str(line).unwrap();
            assert!(event["timestamp"].as_str().unwrap().ends_with('Z'), "{line}");
        }
    }
}

#[test]
fn closed_standard_output_does_not_stop_the_broker() {
    for format in ["plain", "json"] {
        let folder = Folder::new("closed-stdout");
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let options = Options::default().set("LEVERET_LOG_FORMAT", format);
        Process::start(&folder, &options, writer).stop(&folder);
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
    let mut backup = Command::new(leveret());
    backup.args(["backup", "--data-dir"]).arg(&data_dir).arg("--to").arg(folder.path().join("b"));
    assert!(backup.output().unwrap().status.success());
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
