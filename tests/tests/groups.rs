//! Tests message groups through a policy change, a crash and a failover.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use leveret_tests::codec::{PropertiesWriter, TableWriter};
use leveret_tests::mirrored::{POLICY, QUEUE, wait_for_failover, wait_in_sync};
use leveret_tests::node::cluster;
use leveret_tests::{AMQPValue, Client, Folder, Management, Outgoing, arguments, basic, text};

/// How long a blocked group is watched.
const SILENCE: Duration = Duration::from_millis(300);

/// Publishes one persistent message per letter, which is its group. They are numbered from 1.
fn publish(client: &mut Client, groups: &str) {
    client.confirms(1);
    for (number, group) in (1..).zip(groups.bytes()) {
        let mut headers = Vec::new();
        TableWriter::new(&mut headers).string("customer", [group]);
        let (headers, delivery_mode) = (Some(&headers[..]), Some(2));
        let properties = PropertiesWriter { headers, delivery_mode, ..Default::default() };
        client.publish_confirmed(1, &Outgoing::number(QUEUE, number).with(&properties));
    }
}

/// Receives the message with this number, and returns its delivery tag.
#[track_caller]
fn expect(client: &mut Client, number: u64) -> u64 {
    let message = client.next_message(1);
    assert_eq!(message.number(), number);
    message.delivery_tag
}

#[test]
fn policy_groups_a_backlog_and_a_delayed_retry_blocks_its_group_after_a_crash() {
    let folder = Folder::new("groups");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    let retry = arguments([
        ("x-delayed-retry-type", text("all")),
        ("x-delayed-retry-min", AMQPValue::LongInt(3_600_000)),
    ]);
    client.declare_durable(1, QUEUE, retry);
    publish(&mut client, "aabbb");
    let first = client.get(1, QUEUE, false).unwrap();
    let policy = r#"{"pattern":"","definition":{"message-group-header":"customer"}}"#;
    let (status, answer) =
        Management(broker.management()).request("PUT", "/api/policies/%2f/g", policy);
    assert_eq!(status, 201, "{answer}");
    client.nack(1, first.delivery_tag, false, true);
    // The second get waits for the fsync of the first one's removal.
    let got = [true, false].map(|no_ack| client.get(1, QUEUE, no_ack).unwrap().number());
    assert_eq!((got, client.get(1, QUEUE, false)), ([3, 4], None));

    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    client.consume(1, QUEUE, "worker", false);
    for number in [4, 5] {
        let tag = expect(&mut client, number);
        assert_eq!(client.message_within(1, SILENCE), None);
        client.ack(1, tag, false);
    }
    let (status, answer) =
        Management(broker.management()).request("DELETE", "/api/policies/%2f/g", "");
    assert_eq!(status, 204, "{answer}");
    expect(&mut client, 2);
}

#[test]
fn held_messages_block_their_groups_through_a_failover() {
    let Some(mut nodes) = cluster() else { return };
    let (status, answer) = nodes[0].http().request("PUT", "/api/policies/%2f/ha", POLICY);
    assert_eq!(status, 201, "{answer}");
    let grouped = arguments([("x-message-group-header", text("customer"))]);
    Client::connect(nodes[0].broker()).declare_durable(1, QUEUE, grouped);
    let leader = wait_in_sync(&nodes);
    // The first two clients survive, and one of them is on the next leader's node.
    let mut clients = [1, 2, 3].map(|n| Client::connect(nodes[(leader + n) % 3].broker()));
    publish(&mut clients[0], "abcabc");
    let mut tags = Vec::new();
    for (client, number) in clients.iter_mut().zip(1..) {
        client.prefetch(1, 1);
        client.consume(1, QUEUE, "worker", false);
        tags.push(expect(client, number));
    }
    nodes[leader].kill();
    wait_for_failover(&nodes, leader);

    let mut idle = Client::connect(nodes[(leader + 1) % 3].broker());
    idle.consume(1, QUEUE, "idle", false);
    for number in [3, 6] {
        let tag = expect(&mut idle, number);
        assert_eq!(idle.message_within(1, SILENCE), None);
        idle.ack(1, tag, false);
    }
    clients[0].close_channel(1);
    expect(&mut idle, 1);
    clients[1].call(1, basic::Cancel { consumer_tag: "worker".into(), nowait: false });
    clients[1].ack(1, tags[1], false);
    expect(&mut idle, 5);
}
