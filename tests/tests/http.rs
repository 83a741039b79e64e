//! Tests the management API against the RabbitMQ 4.3 recordings in `tests/http`.

use std::path::Path;

use leveret_tests::http::play_all;
use leveret_tests::{Broker, Management, Options, Target};

#[test]
fn api_responses_match_rabbitmq() {
    let broker = Broker::start();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("http");
    let target = Target { amqp: broker.amqp(), management: broker.management() };
    let (n_requests, problems) = play_all(&folder, target).unwrap();
    assert!(n_requests >= 150, "only {n_requests} requests");
    assert!(problems.is_empty(), "of {n_requests} requests:\n{}", problems.join("\n"));
}

#[test]
fn oversized_request_body_is_refused_with_a_reason() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let body = " ".repeat(100_000_000);
    let (status, answer) =
        Management(broker.management()).request("POST", "/api/definitions", &body);
    assert_eq!((status, &answer["reason"]), (400, &"Exceeded HTTP request body size limit".into()));
}
