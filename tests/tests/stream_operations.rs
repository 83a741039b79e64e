//! Tests of what an operator sees of streams: lag, resets, truncation and the stream protocol's
//! clients, through `leveret ctl`, the HTTP API and the metrics.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::node::{Node, SECRET, cluster};
use leveret_tests::series::metrics;
use leveret_tests::{
    AMQPValue, Client, Deadline, Outgoing, TIMEOUT, arguments, basic, eventually, free_address,
    text,
};
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

const OK: [u8; 2] = [0, 1];
const HEARTBEAT: [u8; 2] = [0, 23];

/// A client of the stream protocol that can only set up one publisher and one consumer.
pub(crate) struct StreamPeer(TcpStream);

impl StreamPeer {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        let mut peer = Self(TcpStream::connect(address).unwrap());
        peer.0.set_read_timeout(Some(TIMEOUT)).unwrap();
        peer.call(17, &[&[0; 4]]);
        peer.call(18, &[]);
        peer.call(19, &[&string("PLAIN"), b"\0\0\0\x0c\0guest\0guest"]);
        let tune = peer.receive(20);
        peer.send(20, &[&tune]);
        peer.call(21, &[&string("/")]);
        peer
    }

    /// Declares the publisher `reference`, and waits for the confirm of a message with the id 7.
    pub(crate) fn publish(&mut self, stream: &str, reference: &str) {
        self.call(1, &[&[0], &string(reference), &string(stream)]);
        self.publish_id(7);
    }

    /// Sends `n` further messages in one frame, and waits for their confirms.
    pub(crate) fn publish_batch(&mut self, n: u32, message: &[u8]) {
        // Many such frames take turns.
        self.0.set_read_timeout(Some(3 * TIMEOUT)).unwrap();
        let mut entries = n.to_be_bytes().to_vec();
        for id in (8_u64..).take(n as usize) {
            entries.extend(id.to_be_bytes());
            entries.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
            entries.extend(message);
        }
        self.send(2, &[&[0], &entries]);
        let mut n_confirmed = 0;
        while n_confirmed < n {
            n_confirmed += u32::from_be_bytes(self.receive(3)[1..5].try_into().unwrap());
        }
    }

    fn publish_id(&mut self, id: u64) {
        self.send(2, &[&[0, 0, 0, 0, 1], &id.to_be_bytes(), b"\0\0\0\x01m"]);
        self.receive(3);
    }

    /// Subscribes from the first message, with the id 3, and uses up its credit of one chunk.
    pub(crate) fn subscribe(&mut self, stream: &str) {
        self.call(7, &[&[3], &string(stream), &[0, 1, 0, 1], &[0; 4]]);
        self.receive(8);
    }

    /// Sends an offset. The protocol has no response to it.
    pub(crate) fn store_offset(&mut self, stream: &str, reference: &str, offset: u64) {
        self.send(10, &[&string(reference), &string(stream), &offset.to_be_bytes()]);
    }

    pub(crate) fn query_offset(&mut self, stream: &str, reference: &str) -> Option<u64> {
        self.send(11, &[&[0; 4], &string(reference), &string(stream)]);
        let response = self.receive(0x8000 | 11);
        (response[4..6] == OK).then(|| u64::from_be_bytes(response[6..].try_into().unwrap()))
    }

    fn call(&mut self, key: u16, content: &[&[u8]]) {
        self.send(key, &[&[0; 4], &content.concat()]);
        assert_eq!(self.receive(0x8000 | key)[4..6], OK, "the response to {key}");
    }

    fn send(&mut self, key: u16, content: &[&[u8]]) {
        self.send_version(key, 1, content);
    }

    fn send_version(&mut self, key: u16, version: u8, content: &[&[u8]]) {
        let frame = [&key.to_be_bytes()[..], &[0, version], &content.concat()].concat();
        let size = u32::try_from(frame.len()).unwrap().to_be_bytes();
        self.0.write_all(&[&size[..], &frame].concat()).unwrap();
    }

    /// Returns the content of the next frame other than a heartbeat, which must have this key.
    fn receive(&mut self, key: u16) -> Vec<u8> {
        let deadline = Deadline::after(self.0.read_timeout().unwrap().unwrap());
        loop {
            let mut size = [0; 4];
            self.0.read_exact(&mut size).unwrap();
            let mut frame = vec![0_u8; u32::from_be_bytes(size) as usize];
            self.0.read_exact(&mut frame).unwrap();
            if frame[..2] != HEARTBEAT {
                assert_eq!(frame[..2], key.to_be_bytes());
                return frame.split_off(4);
            }
            assert!(!deadline.is_over(), "no frame with the key {key} arrived");
        }
    }
}

fn string(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}

/// Runs `leveret ctl -s`, and returns its output, or its error if it fails.
fn ctl(node: &Node, command: &str) -> Result<String, String> {
    let done = node.ctl(&Vec::from_iter(["-s"].into_iter().chain(command.split(' '))));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap().trim_end().replace('\t', " ");
    if done.status.success() { Ok(text(done.stdout)) } else { Err(text(done.stderr)) }
}

#[track_caller]
fn wait_for_output(node: &Node, command: &str, wanted: &str) {
    let what = format!("`{command}` prints `{wanted}`");
    eventually(&what, TIMEOUT, || ctl(node, command).ok().filter(|output| output == wanted));
}

/// Waits until the one group of the broker has this stored offset, lag and number of members.
#[track_caller]
fn wait_for_group(node: &Node, offset: u64, lag: u64, n_members: u64) {
    eventually(&format!("the group is at {offset}, {lag} behind"), TIMEOUT, || {
        let group = &node.http().get("/api/leveret/stream-groups")[0];
        (group["offset"] == offset && group["lag"] == lag && group["consumers"] == n_members)
            .then_some(())
    });
}

/// Connects a member of the group `billing` in `orders-0`.
fn join(node: &Node) -> Client {
    let mut client = Client::connect(node.broker());
    client.prefetch(1, 10);
    let consume = basic::Consume {
        queue: "orders-0".into(),
        consumer_tag: "worker".into(),
        arguments: arguments([
            ("x-stream-group", text("billing")),
            ("x-stream-offset", text("first")),
        ]),
        ..basic::Consume::default()
    };
    client.call(1, consume);
    client
}

/// Connects a member of the group `billing` in these streams.
fn join_all(node: &Node, streams: &[String]) -> Client {
    let mut client = Client::connect(node.broker());
    client.prefetch(1, 10);
    for stream in streams {
        let consume = basic::Consume {
            queue: stream.as_str().into(),
            arguments: arguments([("x-stream-group", text("billing"))]),
            ..basic::Consume::default()
        };
        client.call(1, consume);
    }
    client
}

/// Returns the connection that reads each stream, once these workers have even shares.
fn even_readers(node: &Node, n_streams: usize, n_workers: usize) -> BTreeMap<String, String> {
    eventually("the workers have even shares", TIMEOUT, || {
        let mut readers = BTreeMap::new();
        let mut shares = BTreeMap::<String, usize>::new();
        for consumer in node.http().get("/api/consumers").as_array()? {
            let worker = consumer["channel_details"]["connection_name"].to_string();
            let share = shares.entry(worker.clone()).or_default();
            if consumer["active"] == true {
                *share += 1;
                readers.insert(consumer["queue"]["name"].to_string(), worker);
            }
        }
        let is_even = shares.values().max()? - shares.values().min()? <= 1;
        (is_even && shares.len() == n_workers && readers.len() == n_streams).then_some(readers)
    })
}

#[test]
fn workers_share_many_super_streams_evenly_and_a_new_one_moves_few_partitions() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut streams = Vec::new();
    for n in 0..12 {
        ctl(&node, &format!("add_super_stream s{n} --partitions 2")).unwrap();
        streams.extend([format!("s{n}-0"), format!("s{n}-1")]);
    }
    let _workers = Vec::from_iter((0..5).map(|_| join_all(&node, &streams)));
    let before = even_readers(&node, 24, 5);
    let _sixth = join_all(&node, &streams);
    let after = even_readers(&node, 24, 6);
    let n_moved = streams.len() - after.iter().filter(|(it, by)| before[*it] == **by).count();
    assert!((4..=6).contains(&n_moved), "{n_moved} partitions have moved");
}

#[test]
fn group_on_another_node_dead_letters_its_bad_messages_and_moves_on() {
    let Some(nodes) = cluster() else { return };
    eventually("the cluster has raised its level", TIMEOUT, || {
        ctl(&nodes[0], "add_super_stream orders --partitions 1 --leader-locator client-local").ok()
    });
    let mut client = Client::connect(nodes[2].broker());
    client.declare_durable(1, "dead", arguments([]));
    client.confirms(1);
    (0..3).for_each(|n| client.publish_confirmed(1, &Outgoing::number("orders-0", n)));

    let mut member = Client::connect(nodes[1].broker());
    member.prefetch(1, 1);
    let consume = basic::Consume {
        queue: "orders-0".into(),
        arguments: arguments([
            ("x-stream-group", text("billing")),
            ("x-stream-offset", text("first")),
            ("x-delivery-limit", AMQPValue::LongInt(1)),
            ("x-dead-letter-exchange", text("")),
            ("x-dead-letter-routing-key", text("dead")),
        ]),
        ..basic::Consume::default()
    };
    member.call(1, consume);
    for (number, requeue) in [(0, true), (0, true), (1, false)] {
        let message = member.next_message(1);
        assert_eq!(message.number(), number);
        member.nack(1, message.delivery_tag, false, requeue);
    }
    assert_eq!(member.next_message(1).number(), 2);
    wait_for_group(&nodes[2], 1, 1, 1);
    for (number, reason) in [(0, "delivery_limit"), (1, "rejected")] {
        let letter = client.get(1, "dead", true).unwrap();
        assert_eq!(letter.number(), number);
        assert_eq!(letter.header_text("x-first-death-reason").unwrap(), reason);
    }
}

#[test]
fn group_is_watched_reset_and_deleted_through_any_node() {
    let Some(nodes) = cluster() else { return };
    eventually("the cluster is at level 3", TIMEOUT, || {
        ctl(&nodes[0], "add_super_stream orders --partitions 2 --leader-locator client-local").ok()
    });
    let mut publisher = Client::connect(nodes[0].broker());
    publisher.confirms(1);
    (0..10).for_each(|n| publisher.publish_confirmed(1, &Outgoing::number("orders-0", n)));

    let mut member = join(&nodes[1]);
    let tags = [(); 10].map(|()| member.next_message(1).delivery_tag);
    member.ack(1, tags[3], true);
    let operator = &nodes[2];
    wait_for_group(operator, 3, 6, 1);
    wait_for_output(operator, "list_stream_consumer_groups", "orders-0 billing 0 1");
    let members = "list_stream_group_consumers --stream orders-0 --reference billing";
    let members = ctl(operator, &format!("{members} consumer_tag state connection_name")).unwrap();
    assert!(members.starts_with("worker active (connected) 127.0.0."), "{members}");
    let reset = "reset_offset --super-stream orders --reference billing --to";
    assert!(ctl(operator, &format!("{reset} first")).unwrap_err().contains("stop them first"));
    let path = "/api/leveret/streams/%2F/orders-0/offsets/billing";
    assert_eq!(operator.http().request("DELETE", path, "").0, 400);

    member.close();
    wait_for_group(operator, 3, 6, 0);
    let series = r#"leveret_stream_lag_messages{vhost="/",queue="orders-0",group="billing"} 6"#;
    let reports = |node: &&Node| metrics(node.broker(), "/metrics").lines().any(|it| it == series);
    assert_eq!(nodes.iter().filter(reports).count(), 1, "only the leader reports it");

    for (to, next) in [(" 8", 8), ("-time 1h", 0)] {
        ctl(operator, &format!("{reset}{to}")).unwrap();
        let mut member = join(&nodes[1]);
        assert_eq!(member.next_message(1).number(), next);
        member.close();
        wait_for_output(operator, "list_stream_consumer_groups", "");
    }
    let lag = ctl(operator, "list_stream_lag --super-stream orders").unwrap();
    assert!(lag.starts_with("billing orders-0  10 ") && lag.lines().count() == 2, "{lag}");

    let delete = "delete_offset --super-stream orders --reference billing";
    ctl(operator, delete).unwrap();
    assert!(ctl(operator, delete).unwrap_err().contains("has no stored offset"));
    ctl(operator, "delete_super_stream orders").unwrap();
    assert!(!ctl(operator, "list_queues").unwrap().contains("orders"));
}

#[test]
fn truncation_survives_a_kill_and_is_on_the_timeline() {
    let Some(mut node) = Node::new(1, SECRET) else { return };
    ctl(&node, "add_super_stream orders --partitions 1 --max-age P7D").unwrap();
    let mut publisher = Client::connect(node.broker());
    publisher.confirms(1);
    (0..10).for_each(|n| publisher.publish_confirmed(1, &Outgoing::number("orders-0", n)));
    ctl(&node, "reset_offset --stream orders-0 --reference billing --to 2").unwrap();

    assert!(ctl(&node, "truncate_stream orders-0 --before 11").unwrap_err().contains("beyond"));
    let rehearsal = ctl(&node, "truncate_stream orders-0 --before next --dry-run --formatter json");
    assert!(rehearsal.unwrap().contains(r#""unread_by":["billing"]"#));
    let output = ctl(&node, "truncate_stream orders-0 --before 6").unwrap();
    assert_eq!(output, "Messages removed before offset 6 of orders-0: 6");
    eventually("the timeline has the truncation", TIMEOUT, || {
        let timeline = node.http().get("/api/leveret/timeline").to_string();
        timeline.contains("stream.truncated").then_some(())
    });

    node.kill();
    node.start().unwrap();
    wait_for_group(&node, 1, 4, 0);
    assert_eq!(join(&node).next_message(1).number(), 6);
    eventually("the timeline has the overtaken group", TIMEOUT, || {
        let timeline = node.http().get("/api/leveret/timeline").to_string();
        timeline.contains("stream.group_overtaken").then_some(())
    });
}

#[test]
fn lag_listing_names_the_groups_outside_their_stream() {
    let address = free_address();
    let settings = [("LEVERET_STREAM_LISTEN", address.to_string())];
    let Some(node) = Node::with(1, SECRET, &settings) else { return };
    ctl(&node, "add_super_stream orders --partitions 1").unwrap();
    let mut peer = StreamPeer::connect(address);
    peer.publish("orders-0", "till");
    peer.publish_batch(9, b"m");
    for (group, offset) in [("behind", 1_u64), ("current", 9), ("wrong", 99)] {
        peer.send(10, &[&string(group), &string("orders-0"), &offset.to_be_bytes()]);
    }
    ctl(&node, "truncate_stream orders-0 --before next").unwrap();

    let expected = "note: group 'behind' of stream 'orders-0': 8 unread messages were removed\n\
                    note: group 'wrong' of stream 'orders-0': the stored offset is 89 beyond \
                    the end\n";
    eventually("the listing has both notes", TIMEOUT, || {
        (node.ctl(&["list_stream_lag"]).stderr == expected.as_bytes()).then_some(())
    });
}

#[test]
fn reset_says_when_it_has_created_the_group() {
    let Some(node) = Node::new(1, SECRET) else { return };
    ctl(&node, "add_super_stream orders --partitions 2").unwrap();
    let reset = "reset_offset --super-stream orders --reference biling --to first";
    for is_new in [true, false] {
        let done = node.ctl(&Vec::from_iter(reset.split(' ')));
        let notes = String::from_utf8(done.stderr).unwrap();
        assert!(done.status.success(), "{notes}");
        assert_eq!(notes.contains("was created"), is_new, "{notes}");
    }
}

#[test]
fn clients_of_the_stream_protocol_are_listed_in_rabbitmqs_columns() {
    let address = free_address();
    let settings = [("LEVERET_STREAM_LISTEN", address.to_string())];
    let Some(node) = Node::with(1, SECRET, &settings) else { return };
    ctl(&node, "add_super_stream orders --binding-keys eu").unwrap();
    let mut peer = StreamPeer::connect(address);
    peer.publish("orders-eu", "till\u{1b}");
    peer.subscribe("orders-eu");
    peer.publish_id(8);

    wait_for_output(&node, "list_stream_connections user subscriptions", "guest 1");
    wait_for_output(&node, "list_stream_publishers", r"0 orders-eu till\u{1b} 2 2 0");
    wait_for_output(&node, "list_stream_consumers", "3 orders-eu 1 0 1 0 true up []");
    wait_for_output(&node, "list_stream_tracking orders-eu --writer", r"writer till\u{1b} 8");
    ctl(&node, "delete_sequence --stream orders-eu --reference till\u{1b}").unwrap();
    wait_for_output(&node, "list_stream_tracking orders-eu", "");
}

#[test]
fn filtered_consumer_with_nothing_to_read_has_no_lag() {
    let address = free_address();
    let settings = [("LEVERET_STREAM_LISTEN", address.to_string())];
    let Some(node) = Node::with(1, SECRET, &settings) else { return };
    ctl(&node, "add_super_stream orders --binding-keys eu").unwrap();
    let mut publisher = StreamPeer::connect(address);
    publisher.call(1, &[&[0], &string(""), &string("orders-eu")]);
    for (id, value) in (1_u64..).zip(["a", "b", "b"]) {
        let content: [&[u8]; 4] =
            [&[0, 0, 0, 0, 1], &id.to_be_bytes(), &string(value), b"\0\0\0\x01m"];
        publisher.send_version(2, 2, &content);
        publisher.receive(3);
    }
    let mut consumer = StreamPeer::connect(address);
    let properties = ["filter.0", "a", "name", "billing"].map(string).concat();
    consumer.call(7, &[&[3], &string("orders-eu"), &[0, 1, 0, 9], &[0, 0, 0, 2], &properties]);
    consumer.receive(8);
    wait_for_output(&node, "list_stream_consumers offset offset_lag", "0 0");

    consumer.send(10, &[&string("billing"), &string("orders-eu"), &[0; 8]]);
    wait_for_group(&node, 0, 0, 0);
}
