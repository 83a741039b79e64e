//! Tests `leveret plugins` on a running broker, whose listeners open and close at once.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::{Broker, Folder, Management, Options, TIMEOUT, free_address, leveret};
use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;

const MQTT_CONNECT: &[u8] = b"\x10\x1b\0\x04MQTT\x04\xC2\0\0\0\x01q\0\x05guest\0\x05guest";
const STOMP_CONNECT: &[u8] = b"CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0";

/// A broker that has started without plugins.
struct Node {
    broker: Broker,
    folder: Folder,
}

impl Node {
    fn start() -> Option<Self> {
        let folder = Folder::new("plugins");
        let (list, config) = (folder.path().join("list"), folder.path().join("leveret.toml"));
        fs::write(&list, "[].\n").unwrap();
        fs::write(&config, "").unwrap();
        let options = Options::default().set("RABBITMQ_ENABLED_PLUGINS_FILE", list);
        Some(Self { broker: folder.broker(options.set("LEVERET_CONFIG", config))?, folder })
    }

    fn configure(&self, text: &str) {
        fs::write(self.folder.path().join("leveret.toml"), text).unwrap();
    }

    /// Gives each section a free address, because the default ports may be in use.
    fn assign<const N: usize>(&self, sections: [&str; N]) -> [SocketAddr; N] {
        let addresses = sections.map(|_| free_address());
        let line = |(section, address)| format!("{section}.listen = '{address}'\n");
        self.configure(&sections.iter().zip(addresses).map(line).collect::<String>());
        addresses
    }

    /// Runs a command, checks its exit code, and returns all of its output.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> String {
        let mut command = Command::new(leveret());
        command.args(line.split(' ')).env("LEVERET_DATA_DIR", self.folder.data());
        command.env("RABBITMQ_ENABLED_PLUGINS_FILE", self.folder.path().join("list"));
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {text}");
        text
    }

    fn list(&self) -> String {
        fs::read_to_string(self.folder.path().join("list")).unwrap()
    }
}

fn is_open(address: SocketAddr) -> bool {
    TcpStream::connect(address).is_ok()
}

fn log_in(address: SocketAddr, request: &[u8], reply: &[u8]) -> TcpStream {
    let mut client = TcpStream::connect(address).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.write_all(request).unwrap();
    let mut received = vec![0; reply.len()];
    client.read_exact(&mut received).unwrap();
    assert_eq!(received, reply);
    client
}

#[test]
fn protocols_serve_clients_from_enable_until_disable() {
    let Some(node) = Node::start() else { return };
    let all = node.assign(["mqtt", "stomp", "web_mqtt", "web_stomp", "web_amqp"]);
    let [mqtt, stomp, ..] = all;
    for _ in 0..2 {
        let enable = "plugins enable rabbitmq_web_mqtt rabbitmq_web_stomp rabbitmq_web_amqp";
        let output = node.run(enable, 0);
        assert!(output.contains("\nstarted 5 plugins.\n"), "{output}");
        assert!(output.contains(&format!("rabbitmq_mqtt: listening on {mqtt}\n")), "{output}");
        assert_eq!(all.map(is_open), [true; 5]);
        node.run("ctl check_protocol_listener mqtt", 0);
        let mut device = log_in(mqtt, MQTT_CONNECT, b"\x20\x02\0\0");
        let mut other = log_in(stomp, STOMP_CONNECT, b"CONNECTED");
        let api = Management(node.broker.management());
        assert_eq!(api.request("GET", "/api/leveret/mqtt/%2F/retained", "").0, 200);

        let output = node.run("plugins disable rabbitmq_mqtt", 0);
        assert!(output.contains("\nstopped 2 plugins.\n"), "{output}");
        assert_eq!(all.map(is_open), [false, true, false, true, true]);
        device.read_to_end(&mut Vec::new()).unwrap();
        node.run("ctl check_protocol_listener mqtt", 69);
        node.run("plugins is_enabled rabbitmq_mqtt", 69);
        node.run("plugins disable rabbitmq_stomp rabbitmq_web_amqp", 0);
        assert_eq!(all.map(is_open), [false; 5]);
        other.read_to_end(&mut Vec::new()).unwrap();
    }
}

#[test]
fn socket_that_was_open_at_disable_cannot_log_in() {
    let Some(node) = Node::start() else { return };
    let addresses = node.assign(["mqtt", "stomp"]);
    node.run("plugins enable rabbitmq_mqtt rabbitmq_stomp", 0);
    let clients = addresses.map(|address| TcpStream::connect(address).unwrap());
    node.run("plugins disable rabbitmq_mqtt rabbitmq_stomp", 0);
    for (mut client, request) in clients.into_iter().zip([MQTT_CONNECT, STOMP_CONNECT]) {
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut reply = Vec::new();
        // The socket may be reset.
        _ = client.write_all(request).and_then(|()| client.read_to_end(&mut reply));
        assert!(!reply.starts_with(b"\x20\x02\0\0") && !reply.starts_with(b"CONNECTED"));
    }
}

#[test]
fn http_request_that_had_begun_at_disable_cannot_log_in() {
    let Some(node) = Node::start() else { return };
    let mut client = TcpStream::connect(node.broker.management()).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.write_all(b"GET /api/whoami HTTP/1.1\r\nhost: localhost\r\n").unwrap();
    node.run("plugins enable rabbitmq_management", 0);
    node.run("plugins disable rabbitmq_management", 0);
    let (login, mut reply) = (b"authorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n\r\n", String::new());
    // The socket may be reset.
    let read = client.write_all(login).and_then(|()| client.read_to_string(&mut reply));
    assert!(!read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "it stays open");
    assert!(reply.is_empty() || reply.starts_with("HTTP/1.1 503"), "{reply}");
}

#[test]
fn offline_change_leaves_the_broker_alone() {
    let Some(node) = Node::start() else { return };
    let [stomp] = node.assign(["stomp"]);
    assert!(node.run("plugins enable --offline rabbitmq_stomp", 0).contains("Offline change"));
    assert!(!is_open(stomp));
    node.run("plugins is_enabled rabbitmq_stomp", 69);
    assert!(node.run("plugins enable --online rabbitmq_stomp", 0).contains("started 1 plugins."));
    assert!(node.run("plugins enable rabbitmq_stomp", 0).contains("configuration unchanged"));
    let output = node.run("plugins -n other@elsewhere disable --online rabbitmq_stomp", 0);
    assert!(output.contains("only the list is used") && is_open(stomp), "{output}");
    node.run("plugins enable rabbitmq_stomp", 0);
    let output = node.run("plugins set rabbitmq_shovel", 0);
    assert!(output.contains("started 1 plugins and stopped 1 plugins."), "{output}");
    assert!(!is_open(stomp));
}

#[test]
fn taken_port_fails_the_whole_change() {
    let Some(node) = Node::start() else { return };
    let [mqtt, stomp] = node.assign(["mqtt", "stomp"]);
    let holder = TcpListener::bind(stomp).unwrap();
    let output = node.run("plugins enable rabbitmq_mqtt rabbitmq_stomp", 70);
    assert!(output.contains(&format!("stomp.listen: cannot listen on {stomp}")), "{output}");
    assert!(!is_open(mqtt) && !output.contains("started"), "{output}");
    assert_eq!(node.list(), "[].\n");
    drop(holder);
    node.run("plugins enable rabbitmq_mqtt rabbitmq_stomp", 0);
    assert!(is_open(mqtt) && is_open(stomp));
}

#[test]
fn listener_that_would_ignore_a_restriction_waits_for_the_restart() {
    let Some(node) = Node::start() else { return };
    let [mqtt] = node.assign(["mqtt"]);
    node.run("plugins enable rabbitmq_mqtt", 0);
    node.run("plugins disable rabbitmq_mqtt", 0);
    node.configure(&format!("mqtt.listen = '{mqtt}'\nmqtt.max_sessions = 3"));
    assert!(node.run("plugins enable rabbitmq_mqtt", 0).contains("restart: mqtt.max_sessions"));
    assert!(!is_open(mqtt));
}

#[test]
fn management_port_closes_only_if_its_plugin_is_named() {
    let Some(node) = Node::start() else { return };
    let management = node.broker.management();
    node.run("plugins enable rabbitmq_shovel_management", 0);
    node.run("plugins disable rabbitmq_shovel_management", 0);
    node.run("plugins enable rabbitmq_management rabbitmq_prometheus", 0);
    let output = node.run("plugins set rabbitmq_shovel", 0);
    assert!(!output.contains("closed"), "{output}");
    assert!(is_open(management));
    assert!(
        node.run("plugins disable rabbitmq_management", 0).contains("until the broker restarts")
    );
    assert!(!is_open(management));
    node.run("ctl check_port_connectivity", 0);
    node.run("plugins enable rabbitmq_management", 0);
    assert_eq!(Management(management).request("GET", "/api/overview", "").0, 200);
}

#[test]
fn maintenance_mode_follows_the_listeners_that_come_and_go() {
    let Some(node) = Node::start() else { return };
    let [mqtt, stomp] = node.assign(["mqtt", "stomp"]);
    node.run("plugins enable rabbitmq_mqtt", 0);
    node.run("plugins disable rabbitmq_mqtt", 0);
    node.run("ctl drain --timeout 10", 0);
    assert!(node.run("plugins enable rabbitmq_stomp", 0).contains("once maintenance mode ends"));
    node.run("ctl revive", 0);
    assert!(is_open(stomp) && !is_open(mqtt));
}

#[test]
fn port_check_connects_to_the_named_address() {
    let Some(node) = Node::start() else { return };
    node.run("ctl check_port_connectivity --address 127.0.0.1", 0);
    let output = node.run("ctl check_port_connectivity --address 127.0.0.2", 69);
    assert!(output.contains("cannot connect to 127.0.0.2"), "{output}");
}
