//! Tests messages whose headers, which each queue copies, do not fit the memory.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use leveret_tests::codec::{PropertiesWriter, TableWriter};
use leveret_tests::{
    Client, Folder, Outgoing, TIMEOUT, arguments, eventually, exchange, pause, queue, tx,
};
use serde_json::json;

use super::nodes::Nodes;
use super::wire::{mqtt_packet, open_socket};
use super::{PERSISTENT, SMALL_LIMIT, await_lengths, bind_widely};

const N_QUEUES: usize = 2500;
const HEADER_BYTES: usize = 120_000;
const SHOVEL_PATH: &str = "/api/parameters/shovel/%2f/s";

fn message_for(exchange: &str, key: &str) -> Outgoing {
    message_with(HEADER_BYTES, exchange, key)
}

fn message_with(header_bytes: usize, exchange: &str, key: &str) -> Outgoing {
    let mut headers = Vec::new();
    TableWriter::new(&mut headers).string("note", "n".repeat(header_bytes));
    let properties = PropertiesWriter {
        headers: Some(&headers),
        delivery_mode: Some(PERSISTENT),
        ..PropertiesWriter::default()
    };
    Outgoing::new(exchange, key, Vec::new()).with(&properties)
}

fn await_first_copy(nodes: &Nodes) {
    await_lengths(&mut Client::connect(nodes.brokers()[0]), &["q0".to_owned()], 1);
}

fn await_messages(nodes: &Nodes, n: u32) {
    let queues = ["q0".to_owned(), format!("q{}", N_QUEUES - 1)];
    await_lengths(&mut Client::connect(nodes.brokers()[0]), &queues, n);
}

#[test]
fn copies_of_several_publishers_are_made_in_steps() {
    publish_at_once(|client, message| {
        client.confirms(1);
        client.publish_confirmed(1, message);
    });
}

#[test]
fn requests_that_were_buffered_with_a_message_wait_for_its_steps() {
    publish_at_once(|client, message| {
        // The declare waits for the disk, and the further frames behind it.
        client.send(1, queue::Declare { durable: true, nowait: true, ..queue::Declare::default() });
        client.publish(1, message);
        client.declare_durable(1, "last", arguments([]));
    });
}

#[test]
fn close_that_was_buffered_with_a_message_is_answered_after_its_steps() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, N_QUEUES);
    let mut observer = Client::connect(nodes.brokers()[0]);
    let mut client = Client::connect(nodes.brokers()[0]);
    client.send(1, queue::Declare { durable: true, nowait: true, ..queue::Declare::default() });
    client.publish(1, &message_for("amq.fanout", ""));
    client.close();
    assert_eq!(observer.counts(1, &format!("q{}", N_QUEUES - 1)).0, 1);
}

#[test]
fn replay_of_a_recent_history_is_copied_in_steps() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, N_QUEUES);
    let history = json!({"type": "x-recent-history"}).to_string();
    assert_eq!(nodes.http().request("PUT", "/api/exchanges/%2f/h", &history).0, 201);
    let mut client = Client::connect(nodes.brokers()[0]);
    client.confirms(1);
    client.publish_confirmed(1, &message_for("h", ""));
    let destination = "amq.fanout".into();
    client.send(1, exchange::Bind { source: "h".into(), destination, ..exchange::Bind::default() });
    await_messages(&nodes, 1);
    nodes.check_peaks();
}

#[test]
fn replay_at_a_start_does_not_wait_for_consumers() {
    const N_MESSAGES: u32 = 60;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, N_QUEUES);
    let arguments = json!({"x-recent-history-length": N_MESSAGES});
    let history = json!({"type": "x-recent-history", "durable": true, "arguments": arguments});
    assert_eq!(nodes.http().request("PUT", "/api/exchanges/%2f/h", &history.to_string()).0, 201);
    let mut client = Client::connect(nodes.brokers()[0]);
    client.confirms(1);
    (0..N_MESSAGES).for_each(|_| client.publish_confirmed(1, &message_with(5000, "h", "")));
    client.close();

    let folder = Folder::new("definitions");
    let file = folder.path().join("definitions.json");
    let binding = json!({
        "vhost": "/",
        "source": "h",
        "destination": "amq.fanout",
        "destination_type": "exchange",
        "routing_key": "",
    });
    std::fs::write(&file, json!({"bindings": [binding]}).to_string()).unwrap();
    let nodes = nodes.restart_with(&[
        ("LEVERET_DEFINITIONS_LOAD", file.display().to_string()),
        ("LEVERET_RESOURCES_VM_MEMORY_HIGH_WATERMARK", "0".to_owned()),
    ]);
    nodes.await_alarm(true);
    await_messages(&nodes, N_MESSAGES);
    nodes.check_peaks();
}

#[test]
fn commit_pauses_while_it_fills_the_memory_during_an_alarm() {
    const N_MESSAGES: u32 = 60;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, N_QUEUES);
    let broker = nodes.brokers()[0];
    let mut client = Client::connect(broker);
    client.call(1, tx::Select {});
    for _ in 0..N_MESSAGES {
        client.publish(1, &message_with(5000, "amq.fanout", ""));
    }
    // The commit has no message of its own, so the alarm does not block it.
    client.counts(1, "q0");
    nodes.set_memory_alarm(true);
    client.send(1, tx::Commit {});
    eventually("the commit pauses", TIMEOUT, || {
        broker.log().contains("large commits wait").then_some(())
    });
    let mut observer = Client::connect(broker);
    pause(Duration::from_millis(500));
    let (n_paused, _) = observer.counts(1, "q0");
    pause(Duration::from_millis(500));
    assert_eq!(observer.counts(1, "q0").0, n_paused);
    assert!(n_paused < N_MESSAGES);

    nodes.set_memory_alarm(false);
    await_messages(&nodes, N_MESSAGES);
    nodes.check_peaks();
}

/// Lets several clients `publish` one message each.
fn publish_at_once(publish: fn(&mut Client, &Outgoing)) {
    const N_PUBLISHERS: u32 = 2;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, N_QUEUES);
    let message = &message_for("amq.fanout", "");
    let clients = Vec::from_iter((0..N_PUBLISHERS).map(|_| Client::connect(nodes.brokers()[0])));
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || publish(&mut client, message));
        }
    });
    await_messages(&nodes, N_PUBLISHERS);
    nodes.check_peaks();
}

#[test]
fn http_publish_is_answered_after_the_last_step() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, N_QUEUES);
    let message = json!({
        "properties": {"headers": {"note": "n".repeat(HEADER_BYTES)}},
        "routing_key": "",
        "payload": "",
        "payload_encoding": "string",
    });
    let path = "/api/exchanges/%2f/amq.fanout/publish";
    let answer = nodes.http().request("POST", path, &message.to_string());
    assert_eq!(answer, (200, json!({"routed": true})));
    await_messages(&nodes, 1);
    nodes.check_peaks();
}

#[test]
fn message_of_an_mqtt_client_that_is_taken_over_reaches_all_queues() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, N_QUEUES);
    let path = "/api/bindings/%2f/e/amq.topic/e/amq.fanout";
    assert_eq!(nodes.http().request("POST", path, r#"{"routing_key": "t"}"#).0, 201);
    // MQTT allows only 64 KiB of properties.
    let value = vec![b'n'; HEADER_BYTES / 2];
    let user_property = [b"\x26\0\x01a", &(value.len() as u16).to_be_bytes()[..], &value];
    // The properties have their length before them, as a packet does after its first byte.
    let properties = mqtt_packet(0, &user_property);
    let mut first = connect_mqtt_5(&nodes);
    first.write_all(&mqtt_packet(0x30, &[b"\0\x01t", &properties[1..]])).unwrap();
    await_first_copy(&nodes);
    let _successor = connect_mqtt_5(&nodes);
    await_messages(&nodes, 1);
    nodes.check_peaks();
}

/// Connects with a clean session, and always with the same client id.
fn connect_mqtt_5(nodes: &Nodes) -> TcpStream {
    let mut socket = open_socket(nodes.first().mqtt);
    socket.write_all(&mqtt_packet(0x10, &[b"\0\x04MQTT\x05\x02\0\0\0\0\x01a"])).unwrap();
    let mut connack = [0; 4];
    socket.read_exact(&mut connack).unwrap();
    assert_eq!((connack[0], connack[3]), (0x20, 0));
    socket
}

#[test]
fn deleted_shovel_finishes_the_message_that_its_source_has_given_up() {
    let Some(nodes) = begin_to_shovel() else { return };
    assert_eq!(nodes.http().request("DELETE", SHOVEL_PATH, "").0, 204);
    await_messages(&nodes, 1);
    nodes.check_peaks();
}

#[test]
fn shutdown_finishes_the_message_that_the_source_of_a_shovel_has_given_up() {
    let Some(nodes) = begin_to_shovel() else { return };
    await_messages(&nodes.restart(), 1);
}

/// Returns a node whose shovel has brought a message to the first of its queues.
fn begin_to_shovel() -> Option<Nodes> {
    let nodes = Nodes::start(1, SMALL_LIMIT)?;
    bind_widely(&nodes, N_QUEUES);
    let mut client = Client::connect(nodes.brokers()[0]);
    client.declare_durable(1, "source", arguments([]));
    client.publish(1, &message_for("", "source"));
    client.close();
    let shovel = json!({"value": {
        "src-uri": "amqp://",
        "src-queue": "source",
        "dest-uri": "amqp://",
        "dest-exchange": "amq.fanout",
        "ack-mode": "no-ack",
    }});
    assert_eq!(nodes.http().request("PUT", SHOVEL_PATH, &shovel.to_string()).0, 201);
    await_first_copy(&nodes);
    Some(nodes)
}
