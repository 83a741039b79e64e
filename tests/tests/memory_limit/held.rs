//! Tests complete input that waits in its connection: for a backend or a declare.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leveret_tests::{Client, Outgoing, arguments, pause, queue, text, web_server};
use rustix::process::Signal;

use super::nodes::Nodes;
use super::wire::Protocol;
use super::{KIB, MIB, SMALL_LIMIT, await_lengths};

/// How long a backend or a member does not answer. Clients can send more than the memory meanwhile.
const STALL: Duration = Duration::from_secs(3);

#[test]
fn amqp091_messages_that_wait_for_a_backend_stay_within_the_budget() {
    publish_while_the_backend_stalls(Protocol::Amqp091);
}

#[test]
fn amqp10_messages_that_wait_for_a_backend_stay_within_the_budget() {
    publish_while_the_backend_stalls(Protocol::Amqp10);
}

#[test]
fn stomp_messages_that_wait_for_a_backend_stay_within_the_budget() {
    publish_while_the_backend_stalls(Protocol::Stomp);
}

#[test]
fn frames_behind_declares_stay_within_the_budget_while_a_member_is_paused() {
    const N_CLIENTS: u32 = 400;
    const N_MESSAGES: u32 = 25;
    let Some(nodes) = Nodes::start(3, SMALL_LIMIT) else { return };
    let mut clients = Vec::from_iter((0..N_CLIENTS).map(|_| Client::connect(nodes.brokers()[0])));
    let mut observer = Client::connect(nodes.brokers()[0]);
    observer.declare_durable(1, "q", arguments([]));
    let message = &Outgoing::new("", "q", vec![0; 20 * KIB]);
    nodes.brokers()[2].signal(Signal::STOP);
    std::thread::scope(|scope| {
        for (n, client) in clients.iter_mut().enumerate() {
            scope.spawn(move || {
                let queue = format!("q{n}").as_str().into();
                client.send(1, queue::Declare { queue, nowait: true, ..queue::Declare::default() });
                (0..N_MESSAGES).for_each(|_| client.publish(1, message));
            });
        }
        pause(STALL);
        nodes.brokers()[2].signal(Signal::CONT);
    });
    await_lengths(&mut observer, &["q".to_owned()], N_CLIENTS * N_MESSAGES);
    nodes.check_peaks();
    nodes.check_no_alarm();
}

#[test]
fn arguments_of_declares_stay_within_the_budget_while_a_leader_is_paused() {
    const N_CHANNELS: u16 = 2000;
    let Some(nodes) = Nodes::start(3, SMALL_LIMIT) else { return };
    Client::connect(nodes.brokers()[2]).declare_durable(1, "q", arguments([]));
    let mut client = Client::connect(nodes.brokers()[0]);
    (2..=N_CHANNELS).for_each(|channel| client.open(channel));
    let declare = queue::Declare {
        queue: "q".into(),
        durable: true,
        nowait: true,
        arguments: arguments([("note", text(&"n".repeat(120_000)))]),
        ..queue::Declare::default()
    };
    nodes.brokers()[2].signal(Signal::STOP);
    std::thread::scope(|scope| {
        scope.spawn(|| (1..=N_CHANNELS).for_each(|channel| client.send(channel, declare.clone())));
        pause(STALL);
        nodes.brokers()[2].signal(Signal::CONT);
    });
    nodes.check_peaks();
    nodes.check_no_alarm();
}

/// Sends more than the memory to a topic exchange, whose permission the backend decides late.
fn publish_while_the_backend_stalls(protocol: Protocol) {
    let stall = Arc::new(Mutex::new(()));
    let shared = Arc::clone(&stall);
    let backend = web_server(move |request| {
        drop(shared.lock().unwrap());
        let answer = if request.head.contains("/user") { "allow administrator" } else { "allow" };
        (200, answer.to_owned())
    });
    let url = |path| format!("http://{backend}/{path}");
    let settings = [
        ("LEVERET_AUTH_BACKENDS", "http".to_owned()),
        ("LEVERET_AUTH_HTTP_USER_PATH", url("user")),
        ("LEVERET_AUTH_HTTP_VHOST_PATH", url("vhost")),
        ("LEVERET_AUTH_HTTP_RESOURCE_PATH", url("resource")),
        ("LEVERET_AUTH_HTTP_TOPIC_PATH", url("topic")),
    ];
    let Some(nodes) = Nodes::start_with(1, SMALL_LIMIT, &settings) else { return };
    let mut publishers =
        Vec::from_iter((0..40).map(|_| protocol.connect(nodes.first(), "amq.topic")));
    std::thread::scope(|scope| {
        let _stalled = stall.lock().unwrap();
        for publisher in &mut publishers {
            scope.spawn(|| {
                let bytes = publisher.encode(&[vec![0; 8 * MIB]]);
                publisher.write(&bytes).unwrap();
                // AMQP 1.0 releases a message that has no route.
                let outcome = publisher.await_confirms();
                assert!(outcome.as_ref().err().is_none_or(|it| it.contains("Released")));
            });
        }
        pause(STALL);
    });
    nodes.check_peaks();
    nodes.check_no_alarm();
}
