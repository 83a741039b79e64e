//! Tests the loads of `leveret perf` that need a real broker.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::process::{Command, Output};

use leveret_tests::{Broker, Management, Options, TIMEOUT, eventually, leveret};
use serde_json::{Value, json};

use crate::tls::Certificates;

fn perf(uri: &str, line: &str) -> Output {
    let mut command = Command::new(leveret());
    command.args(["perf", "--json", "--quiet", "--uri", uri]).args(line.split_whitespace());
    command.output().unwrap()
}

/// Runs a load that must end without an error or a warning.
fn report(uri: &str, line: &str) -> Value {
    let output = perf(uri, line);
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["notes"], json!([]), "{line}");
    report
}

fn counts(report: &Value) -> [u64; 3] {
    ["sent", "received", "completed"].map(|key| report[key].as_u64().unwrap())
}

fn expect_messages(broker: &Broker, queue: &str, n: u64) {
    let management = Management(broker.management());
    eventually("the queue's length", TIMEOUT, || {
        (management.get(&format!("/api/queues/%2f/{queue}"))["messages"] == n).then_some(())
    });
}

#[test]
fn every_request_gets_a_reply() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    for more in ["--size 0", "--size 300k", "--properties --ack-every 1 --prefetch 1 --queues 3"] {
        let report = report(&broker.uri(), &format!("--pattern rpc -x 3 -y 2 -m 10 {more}"));
        assert_eq!(counts(&report), [30, 30, 30], "{more}");
        assert_eq!(report["latency_us"]["count"], 30, "{more}");
        let completed = ["throughput", "measured_seconds"].map(|key| report[key].as_f64().unwrap());
        assert!((completed[0] * completed[1] - 30.0).abs() < 0.01, "{report}");
    }
}

#[test]
fn every_published_message_is_fetched() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    for more in ["--queues 5", "--queue kept --keep --ack-every 1 --durable --persistent"] {
        let report = report(&broker.uri(), &format!("--pattern get -x 2 -m 20 {more}"));
        assert_eq!(counts(&report), [40, 0, 40], "{more}");
    }
    expect_messages(&broker, "kept", 0);
}

#[test]
fn each_short_connection_leaves_one_message() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let report = report(&broker.uri(), "--pattern churn -x 2 -m 5 --queue kept --keep");
    assert_eq!(counts(&report), [10, 0, 10]);
    expect_messages(&broker, "kept", 10);
}

#[test]
fn a_drain_ends_with_the_last_prefilled_message() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let line = "--prefill 300 -y 4 --prefetch 1 --ack-every 1 --duration 60s --queue kept --keep";
    let report = report(&broker.uri(), line);
    assert_eq!(counts(&report), [0, 300, 0]);
    assert!(report["measured_seconds"].as_f64().unwrap() < 60.0, "{report}");
    expect_messages(&broker, "kept", 0);
}

#[test]
fn a_prefill_that_the_queue_rejects_is_an_error() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let line = "--prefill 10 --queue-args x-max-length=3,x-overflow=reject-publish";
    let error = String::from_utf8(perf(&broker.uri(), line).stderr).unwrap();
    assert!(error.contains("of 10 messages"), "{error}");
}

#[test]
fn each_topic_key_reaches_one_queue() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let report = report(&broker.uri(), "--topic-keys 20 --queues 3 -y 3 -m 200 --properties");
    assert_eq!(counts(&report), [200, 200, 0]);
}

#[test]
fn loads_run_over_tls() {
    let certificates = Certificates::new("perf");
    let Some(broker) = Broker::own(&certificates.options()) else { return };
    let uri = format!("amqps://localhost:{}", broker.amqp_tls().port());
    let trust = format!("--tls-ca-cert-file {}", certificates.dir.join("ca.pem").display());
    for load in [
        "--size 300k",
        "--confirms 3 --ack-every 1",
        "--confirms 3 --rate 1000 --idle-connections 2 -x 1 -y 1",
        "--pattern rpc --size 100k",
        "--pattern churn -y 1",
    ] {
        let report = report(&uri, &format!("{trust} -m 10 {load}"));
        assert_eq!(counts(&report)[..2], [10, 10], "{load}");
    }
    let by_address = format!("amqps://{}", broker.amqp_tls());
    assert_eq!(report(&by_address, "--insecure --pattern get -m 10")["tls"], true);
    let error = String::from_utf8(perf(&by_address, &trust).stderr).unwrap();
    assert!(error.contains("the TLS handshake failed: invalid peer certificate"), "{error}");
}

#[test]
fn amqp_1_moves_and_confirms_every_message() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    for (load, n_confirmed) in [
        ("--size 0", 0),
        ("--size 300k --confirms 3", 60),
        ("--persistent --durable --properties -c 7 --ack-every 2 --prefetch 2 --queues 3", 60),
        ("--durable --queue-args x-queue-type=quorum -c 9 --ack-every 1", 60),
    ] {
        let report = report(&broker.uri(), &format!("--protocol amqp10 -x 2 -y 2 -m 30 {load}"));
        assert_eq!(counts(&report), [60, 60, 0], "{load}");
        assert_eq!(report["confirmed"], n_confirmed, "{load}");
        assert_eq!(report["out_of_order"], 0, "{load}");
    }
}
