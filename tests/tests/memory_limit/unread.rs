//! Tests that clients which do not read hold up nobody, and get all their messages later.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use leveret_tests::codec::PropertiesWriter;
use leveret_tests::{Client, FieldTable, Outgoing, TIMEOUT, arguments, basic, eventually, text};
use socket2::{Domain, Socket, Type};

use super::nodes::Nodes;
use super::wire::Amqp10;
use super::{MIB, SMALL_LIMIT};

const REPLY_TO: &str = "amq.rabbitmq.reply-to";
const N_EVENTS: u16 = 150;

fn pattern(size: usize) -> Vec<u8> {
    Vec::from_iter(0..251).repeat(size / 251)
}

#[test]
fn workers_publish_their_results_before_they_read_their_jobs() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let connect = || Client::connect(nodes.brokers()[0]);
    let body = pattern(9 * MIB);
    let mut publisher = connect();
    publisher.confirms(1);
    publisher.declare_durable(1, "jobs", FieldTable::default());
    let mut workers = [(); 12].map(|()| connect());
    nodes.beside_bystanders(|| {
        for worker in &mut workers {
            worker.prefetch(1, 1);
            worker.consume(1, "jobs", "", false);
            publisher.publish_confirmed(1, &Outgoing::new("", "jobs", body.clone()));
        }
        for worker in &mut workers {
            worker.publish(1, &Outgoing::new("amq.fanout", "", body.clone()));
        }
        for worker in &mut workers {
            assert!(worker.next_message(1).body == body);
        }
    });
}

/// Subscribes to a topic over STOMP, with a socket for which the kernel buffers little.
fn narrow_subscriber(nodes: &Nodes, topic: usize) -> BufReader<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.set_tcp_mss(1000).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.connect(&nodes.first().stomp.into()).unwrap();
    let mut socket = BufReader::new(TcpStream::from(socket));
    let subscribe = format!("SUBSCRIBE\nid:0\ndestination:/topic/{topic}\nreceipt:r\n\n\0");
    for frame in ["CONNECT\naccept-version:1.2\nhost:/\n\n\0", &subscribe] {
        socket.get_mut().write_all(frame.as_bytes()).unwrap();
        socket.skip_until(0).unwrap();
    }
    socket
}

#[test]
fn many_stalled_consumers_with_one_unread_message_each_hold_up_no_publisher() {
    for (n_consumers, size, n_messages) in [(800, 120_000, 2), (1500, 30_000, 5)] {
        let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
        let body = Vec::from_iter(1..=250).repeat(size / 250);
        let mut publisher = Client::connect(nodes.brokers()[0]);
        publisher.confirms(1);
        let consumers = Vec::from_iter((0..n_consumers).map(|n| narrow_subscriber(&nodes, n)));
        nodes.beside_bystanders(|| {
            for topic in (0..n_messages).flat_map(|_| 0..n_consumers) {
                let message = Outgoing::new("amq.topic", &topic.to_string(), body.clone());
                publisher.publish_confirmed(1, &message);
            }
        });
        for mut consumer in consumers.into_iter().step_by(100) {
            for _ in 0..n_messages {
                let mut frame = Vec::new();
                consumer.read_until(0, &mut frame).unwrap();
                assert!(frame[..frame.len() - 1].ends_with(&body));
            }
        }
    }
}

#[test]
fn receivers_whose_session_window_ends_within_a_message_hold_up_no_publisher() {
    for n_nodes in [1, 3] {
        let Some(nodes) = Nodes::start(n_nodes, SMALL_LIMIT) else { return };
        let body = pattern(6 * MIB);
        let mut publisher = Client::connect(nodes.brokers()[0]);
        publisher.confirms(1);
        publisher.declare_durable(1, "jobs", FieldTable::default());
        nodes.beside_bystanders(|| {
            let mut receivers = Vec::new();
            for n in 0..16 {
                receivers.push(Amqp10::receiver(nodes.nth(n), "jobs"));
                receivers[n].grant(1);
                publisher.publish_confirmed(1, &Outgoing::new("", "jobs", body.clone()));
            }
            for receiver in &mut receivers {
                receiver.grant(1000);
                assert!(receiver.receive() == body);
            }
        });
    }
}

#[test]
fn busy_workers_of_another_nodes_queue_stop_no_other_consumer() {
    const N_JOBS: u8 = 3;
    let Some(nodes) = Nodes::start(3, SMALL_LIMIT) else { return };
    let job = |number: u8| [vec![number], pattern(6 * MIB)].concat();
    let mut publisher = Client::connect(nodes.brokers()[1]);
    publisher.confirms(1);
    let mut workers = Vec::new();
    for queue in (0..12).map(|n| format!("jobs{n}")) {
        publisher.declare_durable(1, &queue, FieldTable::default());
        let mut worker = Client::connect(nodes.brokers()[0]);
        worker.consume(1, &queue, "", false);
        workers.push(worker);
        for number in 0..N_JOBS {
            publisher.publish_confirmed(1, &Outgoing::new("", &queue, job(number)));
        }
    }
    for worker in workers.iter_mut().rev() {
        assert!((0..N_JOBS).all(|number| worker.next_message(1).body == job(number)));
    }
    nodes.check_peaks();
}

#[test]
fn direct_replies_beyond_the_budget_wait_for_their_reader() {
    const N_CALLS: usize = 20;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let [mut server, mut caller] = [(); 2].map(|()| Client::connect(nodes.brokers()[0]));
    let body = pattern(4 * MIB);
    server.confirms(1);
    server.declare(1, "calls");
    server.consume(1, "calls", "", true);
    caller.consume(1, REPLY_TO, "", true);
    let properties = PropertiesWriter { reply_to: Some(REPLY_TO.as_bytes()), ..Default::default() };
    nodes.beside_bystanders(|| {
        for _ in 0..N_CALLS {
            caller.publish(1, &Outgoing::new("", "calls", "").with(&properties));
            let call = server.next_message(1);
            let address = std::str::from_utf8(call.properties().reply_to().unwrap()).unwrap();
            server.publish_confirmed(1, &Outgoing::new("", address, body.clone()));
        }
        for _ in 0..N_CALLS {
            assert!(caller.next_message(1).body == body);
        }
    });
}

/// Declares a stream on the second node, with more messages than fit in a consumer's window.
fn fill_stream(nodes: &Nodes, body: &[u8]) {
    let mut publisher = Client::connect(nodes.brokers()[1]);
    publisher.confirms(1);
    publisher.declare_durable(1, "events", arguments([("x-queue-type", text("stream"))]));
    for _ in 0..N_EVENTS {
        publisher.publish_confirmed(1, &Outgoing::new("", "events", body.to_vec()));
    }
}

/// Starts `n` consumers of that stream on one connection to the first node, and reads nothing.
fn subscribe(nodes: &Nodes, n: usize) -> Client {
    let mut client = Client::connect(nodes.brokers()[0]);
    client.prefetch(1, N_EVENTS);
    for tag in 0..n {
        let consume = basic::Consume {
            queue: "events".into(),
            consumer_tag: tag.to_string().into(),
            arguments: arguments([("x-stream-offset", text("first"))]),
            nowait: true,
            ..basic::Consume::default()
        };
        client.send(1, consume);
    }
    client
}

/// Waits until the stream has `n` consumers.
fn await_consumers(nodes: &Nodes, n: usize) {
    eventually("all consumers have subscribed", TIMEOUT, || {
        (nodes.http().get("/api/queues/%2f/events")["consumers"] == n).then_some(())
    });
}

#[test]
fn hundreds_of_stalled_consumers_of_another_nodes_stream_stop_no_other() {
    let Some(nodes) = Nodes::start(3, SMALL_LIMIT) else { return };
    let body = pattern(10_000);
    fill_stream(&nodes, &body);
    nodes.beside_bystanders(|| {
        let _stalled = subscribe(&nodes, 400);
        await_consumers(&nodes, 400);
        let mut reader = subscribe(&nodes, 1);
        for _ in 0..N_EVENTS {
            assert!(reader.next_message(1).body == body);
        }
    });
}

#[test]
fn thousands_of_stalled_consumers_of_another_nodes_stream_stop_no_other() {
    let Some(nodes) = Nodes::start(3, SMALL_LIMIT) else { return };
    let body = pattern(32_000);
    fill_stream(&nodes, &body);
    let _stalled = [(); 16].map(|()| subscribe(&nodes, 500));
    await_consumers(&nodes, 8000);
    let mut reader = subscribe(&nodes, 1);
    for _ in 0..N_EVENTS {
        assert!(reader.next_message(1).body == body);
    }
    nodes.check_peaks();
}
