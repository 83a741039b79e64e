//! Tests flow control between a session and a client that reads its output late or never.

mod commits;
mod fan_outs;

use bytes::Bytes;
use leveret_engine::{Block, Body, ChannelKey, NewRecord, QueueId, Table, Value};

use super::*;
use crate::client::memory::OUTPUT_HIGH;
use crate::testing::Socket;
use crate::testing::amqp::{Amqp, Standalone};

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Adds a transient message of `size` bytes for `queue` to the client's batch.
fn publish(client: &mut Amqp, queue: u8, size: usize) {
    client.method(1, (60, 40), &[0, 0, 0, 1, queue, u8::from(client.mandatory)]);
    client.frame(2, 1, &[&[0, 60, 0, 0][..], &(size as u64).to_be_bytes(), &[0, 0]].concat());
    vec![0; size].chunks(64 * KIB).for_each(|part| client.frame(3, 1, part));
}

fn consume(client: &mut Amqp) {
    client.method(1, (60, 20), b"\0\0\x01q\x01c\0\0\0\0\0");
}

fn get_no_ack(client: &mut Amqp) {
    client.method(1, (60, 70), b"\0\0\x01q\x01");
}

fn ack(client: &mut Amqp, tag: u64) {
    client.method(1, (60, 80), &[&tag.to_be_bytes()[..], &[0]].concat());
}

/// Returns a node whose queue `q` has `n` messages of `size` bytes.
fn with_backlog(n: usize, size: usize) -> (Standalone, QueueId) {
    let node = Standalone::new();
    let (queue, mut publisher) = (node.queue("q", &[]), node.connect());
    for _ in 0..n {
        publish(&mut publisher, b'q', size);
        publisher.flush(node.now);
    }
    node.sync();
    (node, queue)
}

/// Returns a consumer of `q` whose output is full.
fn stalled_consumer(node: &Standalone, heartbeat: u8) -> Amqp {
    let mut client = Amqp::connect_with_heartbeat(&node.node, node.now, heartbeat);
    consume(&mut client);
    while client.send(node.now) && client.session.has_work() {}
    assert!(client.session.output().len() >= OUTPUT_HIGH);
    client
}

fn n_ready(node: &Standalone, queue: QueueId) -> u64 {
    let (cell, mut turn) = (node.node.state().queues().get(queue).unwrap(), Turn::new(node.now));
    node.node.executor().with_queue(&cell, &mut turn, |queue, _| queue.counts().ready)
}

/// Lets `seconds` pass, and calls `each` and then runs the session every half second.
fn pass(node: &mut Standalone, client: &mut Amqp, seconds: u64, each: impl Fn(&mut Amqp)) {
    for _ in 0..2 * seconds {
        node.pass(500);
        each(client);
        client.send(node.now);
    }
}

#[test]
fn publishes_and_acks_are_read_while_deliveries_wait() {
    for (n, size) in [(1000, KIB), (3, 2 * MIB)] {
        let (node, _) = with_backlog(n, size);
        let (results, mut worker) = (node.queue("r", &[]), stalled_consumer(&node, 0));
        let waiting = worker.session.output().len();
        publish(&mut worker, b'r', size);
        ack(&mut worker, 1);
        assert!(worker.send(node.now));
        assert_eq!((n_ready(&node, results), worker.session.acked()), (1, 1));
        assert_eq!(worker.session.output().len(), waiting, "no further deliveries are encoded");
    }
}

#[test]
fn alarm_blocks_before_a_large_header_or_lets_its_message_finish() {
    let headers = [("pad", Value::from("x".repeat(100 * KIB).as_str()))];
    for body_bytes in [0, KIB, 100 * KIB] {
        for (n_early_bytes, n_passed) in [(0, 0), (20 * KIB, 0), (40 * KIB, 1)] {
            let node = Standalone::new();
            let (queue, mut client) = (node.queue("q", &[]), node.connect());
            for _ in 0..2 {
                client.publish_body(("", "q"), &headers, None, &vec![0; body_bytes]);
            }
            client.send_in_reads(n_early_bytes, node.now);
            client.session.handle.mailbox.post(Event::Alarm(Some("low on memory".into())));
            client.session.run(node.now, Waker::noop());
            client.send_in_reads(usize::MAX, node.now);
            assert_eq!(client.session.protocol().state(), ConnectionState::Blocked);
            assert_eq!(n_ready(&node, queue), n_passed, "{body_bytes} {n_early_bytes}");
            assert_eq!(client.session.protocol().incomplete_input().buffered, 0);
        }
    }
}

#[test]
fn unfinished_message_lets_no_other_channel_publish_through_an_alarm() {
    // An empty message is complete with its header, so the first one passes.
    for (header_bytes, body_bytes, n_passed) in [(0, KIB, 0), (0, 0, 1), (100 * KIB, 0, 1)] {
        let node = Standalone::new();
        let (queue, mut client) = (node.queue("q", &[]), node.connect());
        client.method(2, (20, 10), b"\0");
        client.method(2, (60, 40), b"\0\0\0\x01q\0");
        let size = (41 * KIB as u64).to_be_bytes();
        client.frame(2, 2, &[&[0, 60, 0, 0][..], &size, &[0, 0]].concat());
        client.frame(3, 2, &vec![0; 40 * KIB]);
        client.flush(node.now);
        client.session.handle.mailbox.post(Event::Alarm(Some("low on memory".into())));
        client.send(node.now);
        let headers = [("pad", Value::from("x".repeat(header_bytes).as_str()))];
        for _ in 0..2 {
            client.publish_body(("", "q"), &headers, None, &vec![0; body_bytes]);
        }
        assert!(!client.send(node.now));
        assert_eq!(n_ready(&node, queue), n_passed, "{header_bytes} {body_bytes}");
    }
}

#[test]
fn heartbeats_count_while_deliveries_wait() {
    for (n, size) in [(1000, KIB), (3, 2 * MIB)] {
        let (mut node, _) = with_backlog(n, size);
        let mut client = stalled_consumer(&node, 1);
        pass(&mut node, &mut client, 10, |client| client.frame(8, 0, &[]));
        assert!(client.session.is_open());
        pass(&mut node, &mut client, 3, |_| {});
        assert_eq!(client.session.end(), ConnectionEnd::HeartbeatTimeout { seconds: 1 });
    }
}

#[test]
fn unread_responses_pause_the_input_and_the_heartbeat_timeout() {
    let (mut node, _) = with_backlog(3, 2 * MIB);
    let mut client = stalled_consumer(&node, 1);
    let deliveries = client.session.output().len();
    let tag = [b't'; 255];
    // A basic.cancel of an unknown consumer is answered with its tag.
    (0..5000).for_each(|_| client.method(1, (60, 30), &[&[255][..], &tag, &[0]].concat()));
    assert!(!client.send(node.now));
    let responses = client.session.output().len() - deliveries;
    assert!((MIB..MIB + 2 * KIB).contains(&responses), "{responses}");
    pass(&mut node, &mut client, 10, |_| {});
    assert!(client.session.is_open());
    client.read();
    assert!(client.session.wants_read(node.now) && client.send(node.now));
}

#[test]
fn unread_returns_do_not_stop_a_publisher_and_have_their_own_limit() {
    let (node, queue) = with_backlog(0, 0);
    let mut client = node.connect();
    client.mandatory = true;
    let publish_unroutable = |client: &mut Amqp, n| {
        for _ in 0..n {
            publish(client, b'-', 10 * MIB);
            assert!(client.send(node.now));
        }
    };
    publish_unroutable(&mut client, 13);
    publish(&mut client, b'q', KIB);
    assert!(client.send(node.now) && client.session.is_open());
    assert_eq!(node.node.state().queues().get(queue).unwrap().queue.lock().counts().ready, 1);
    publish_unroutable(&mut client, 1);
    let end = client.session.end();
    assert!(matches!(end, ConnectionEnd::ByServer { code, .. } if code.0 == 506), "{end:?}");
}

#[test]
fn heartbeat_timeout_is_suspended_while_the_node_does_not_read() {
    let mut node = Standalone::new();
    let mut client = Amqp::connect_with_heartbeat(&node.node, node.now, 1);
    client.session.handle.unconfirmed.add(64 * MIB);
    pass(&mut node, &mut client, 10, |client| client.frame(8, 0, &[]));
    assert!(client.session.is_open());
    client.session.handle.unconfirmed.release(64 * MIB);
    pass(&mut node, &mut client, 4, |_| {});
    assert_eq!(client.session.end(), ConnectionEnd::HeartbeatTimeout { seconds: 1 });
}

/// Sends a direct reply to the client, which does not read it.
fn reply(client: &mut Amqp, body: &Bytes, now: Timestamp) {
    let mut block = Block::new();
    block.push(&NewRecord {
        address: b"\0\0",
        properties: &[0, 0],
        persistent: false,
        priority: 0,
        expires_at: None,
        body: Body::Shared(body),
    });
    let handle = &client.session.handle;
    let channel = ChannelKey { connection: handle.id, number: 1, incarnation: 1 };
    handle.mailbox.post(Event::Reply { channel, block });
    client.send(now);
}

#[test]
fn unread_direct_replies_have_their_own_limit() {
    let (node, body) = (Standalone::new(), Bytes::from(vec![0; 10 * MIB]));
    let mut caller = node.connect();
    caller.method(1, (60, 20), b"\0\0\x15amq.rabbitmq.reply-to\x01c\x02\0\0\0\0");
    caller.flush(node.now);
    (0..10).for_each(|_| reply(&mut caller, &body, node.now));
    assert!(caller.session.is_open() && caller.session.wants_read(node.now));
    let unread = caller.session.output().len();
    assert!(unread > 100 * MIB);
    caller.session.output().advance(unread);
    (0..13).for_each(|_| reply(&mut caller, &body, node.now));
    assert!(caller.session.is_open(), "replies that were read do not count");
    reply(&mut caller, &body, node.now);
    let end = caller.session.end();
    assert!(matches!(end, ConnectionEnd::ByServer { code, .. } if code.0 == 506), "{end:?}");
}

/// Publishes `rounds` batches of `n` messages behind a long backlog that is being consumed, and
/// returns how often the publisher is paused.
fn count_pauses(rounds: usize, n: usize, size: usize) -> usize {
    let (mut node, _) = with_backlog(0, 0);
    node.pass(100);
    let (mut publisher, mut worker) = (node.connect(), node.connect());
    for _ in 0..67 {
        (0..1000).for_each(|_| publish(&mut publisher, b'q', 0));
        publisher.flush(node.now);
    }
    let mut pauses = 0;
    for _ in 0..rounds {
        node.pass(1);
        get_no_ack(&mut worker);
        worker.flush(node.now);
        (0..n).for_each(|_| publish(&mut publisher, b'q', size));
        assert!(publisher.send(node.now));
        pauses += usize::from(!publisher.session.wants_read(node.now));
    }
    pauses
}

#[test]
fn publisher_of_single_messages_is_not_throttled_by_a_backlog() {
    assert_eq!(count_pauses(1000, 1, 100), 0);
    assert_eq!(count_pauses(5, 1, 300 * KIB), 0);
}

#[test]
fn pipelining_publisher_is_throttled_by_volume() {
    assert_eq!(count_pauses(5, 4000, 16), 5, "each full read is followed by a pause");
    assert_eq!(count_pauses(5, 3, 64 * KIB), 5);
    assert_eq!(count_pauses(100, 10, 100), 1);
}

#[test]
fn requests_buffered_behind_a_pending_call_respect_the_response_limit() {
    let (node, queue) = with_backlog(100, 64 * KIB);
    node.queue("r", &[]);
    let mut client = node.connect();
    client.call(Amqp::TX_SELECT).publish("", "r", &[]).call(Amqp::TX_COMMIT);
    (0..100).for_each(|_| get_no_ack(&mut client));
    assert!(client.send(node.now));
    assert_eq!(n_ready(&node, queue), 100, "the commit waits for the disk");
    node.sync();
    client.send(node.now);
    assert!(client.session.output().len() < MIB + 65 * KIB);
    assert!(!client.session.has_work());
    client.read();
    while client.session.has_work() {
        client.flush(node.now);
    }
    assert_eq!(client.n_received, 100);
}

#[test]
fn idle_client_gets_a_short_silence_at_shutdown() {
    const SILENCE_MS: u64 = 500;
    let (mut node, _) = with_backlog(1, KIB);
    let (mut idle, mut unread, mut busy) = (node.connect(), node.connect(), node.connect());
    consume(&mut busy);
    busy.flush(node.now);
    node.node.close_all_for_shutdown("shutdown");
    for ms in [0, SILENCE_MS - 1, SILENCE_MS - 1] {
        node.pass(ms);
        idle.frame(8, 0, &[]);
        idle.flush(node.now);
        busy.flush(node.now);
        unread.send(node.now);
        assert!(!idle.session.is_closed(), "input extends the wait");
    }
    assert!(idle.session.next_deadline() <= Some(node.now.plus(SILENCE_MS)));
    node.pass(SILENCE_MS);
    let closed = [idle, unread, busy].map(|mut it| it.send(node.now) && it.session.is_closed());
    assert_eq!(closed, [true, false, false]);
}

#[test]
fn closing_connection_keeps_no_incomplete_frame_and_still_finds_the_answer() {
    let (node, _) = with_backlog(0, 0);
    let mut client = node.connect();
    publish(&mut client, b'q', 100 * KIB);
    client.method(0, (10, 51), &[]);
    client.send_in_reads(50 * KIB, node.now);
    assert!(client.session.memory.unparsed() > 49 * KIB);
    client.session.handle_events(vec![Event::forced_close("stop")], node.now);
    client.send_in_reads(60 * KIB, node.now);
    assert_eq!((client.session.memory.unparsed(), client.session.is_closed()), (0, false));
    client.send(node.now);
    assert!(client.session.is_closed());
}

#[test]
fn close_frees_an_incomplete_frame_although_no_more_input_arrives() {
    let (node, _) = with_backlog(0, 0);
    let session = node.connect().session;
    let handle = Arc::clone(&session.handle);
    let mut socket = Socket::of(session);
    socket.write(&[3, 0, 1, 0, 1, 0, 0]);
    socket.write(&[0; 10 * KIB]);
    let mut is_blocked = || {
        while socket.is_due(node.now) {
            assert!(socket.poll(node.now));
        }
        socket.is_blocked()
    };
    assert!(is_blocked());
    handle.mailbox.post(Event::forced_close("stop"));
    assert!(!is_blocked());
}

#[test]
fn shutdown_is_not_a_failed_delivery() {
    for (is_shutdown, n_left) in [(true, 1), (false, 0)] {
        let node = Standalone::new();
        let (queue, mut client) =
            (node.queue("q", &[("x-requeue-limit", 0.into())]), node.connect());
        publish(&mut client, b'q', KIB);
        consume(&mut client);
        client.flush(node.now);
        assert_eq!(client.n_received, 1);
        if is_shutdown {
            node.node.close_all_for_shutdown("shutdown");
        } else {
            node.node.close_all("closed by an operator");
        }
        client.flush(node.now);
        assert_eq!(n_ready(&node, queue), n_left);
    }
}

#[test]
fn graceful_close_cancels_many_consumers_in_steps() {
    thread_local!(static N_STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    for (channel, close) in [(1, (20, 40)), (0, (10, 50))] {
        let (node, queue) = with_backlog(10, KIB);
        node.node.set_blocking_runner(|work| {
            N_STEPS.set(N_STEPS.get() + 1);
            work();
        });
        let mut client = node.connect();
        for n in 0..3500 {
            let tag = format!("{n:04}");
            client.method(
                1,
                (60, 20),
                &[b"\0\0\x01q\x04", tag.as_bytes(), &[8, 0, 0, 0, 0]].concat(),
            );
        }
        client.flush(node.now);
        N_STEPS.set(0);
        client.method(channel, close, &[0, 200, 0, 0, 0, 0, 0]);
        client.flush(node.now);
        let counts = node.node.state().queues().get(queue).unwrap().queue.lock().counts();
        assert_eq!((N_STEPS.get(), counts.consumers, counts.ready), (3, 0, 10));
    }
}

#[test]
fn publishes_count_under_the_protocol_of_their_connection() {
    use leveret_engine::view::Registry as _;
    let (node, _) = with_backlog(3, 1);
    let id = node.node.state().ids().connection();
    let other = Arc::new(ConnectionHandle::new(id, "STOMP", crate::Endpoints::default()));
    node.node.state().connections().add(&other);
    assert_eq!(node.node.protocol_of(id), Some("STOMP"));
    let totals = node.node.protocol_totals().into_iter().map(|it| (it.name, it.messages.publish));
    assert_eq!(totals.collect::<Vec<_>>(), [("AMQP 0-9-1", 3), ("STOMP", 0)]);
}

#[test]
fn client_properties_move_to_the_next_report_unless_they_are_being_read() {
    let mut node = Standalone::new();
    let mut properties = Table::new();
    properties.insert("product", "test");
    let mut client = Amqp::connect_as(&node.node, node.now, 0, &properties);
    let handle = Arc::clone(&client.session.handle);
    let mut refresh = || {
        node.pass(1000);
        client.session.refresh_report(node.now);
        handle.details().unwrap()
    };
    let held = refresh();
    let address = refresh().connection.client_properties.0.as_ptr();
    let last = refresh();
    assert_eq!(held.connection.client_properties, properties);
    assert_eq!(last.connection.client_properties, properties);
    assert_eq!(last.connection.client_properties.0.as_ptr(), address);
}
