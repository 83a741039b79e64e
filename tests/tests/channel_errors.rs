//! Tests that the errors which close a channel are in the broker's log.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::{Client, Folder, Outgoing, TIMEOUT, eventually, queue};

fn passive(name: &str) -> queue::Declare {
    queue::Declare { queue: name.into(), passive: true, ..queue::Declare::default() }
}

#[test]
fn channel_error_is_logged_with_its_client_method_and_reason() {
    let folder = Folder::new("channel-error");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.open(7);
    client.refused(7, passive("a\u{1b}[2J\"b"));
    client.publish_later(1, &Outgoing::new("none", "key", Vec::new()));
    client.flush_publishes();
    client.expect_close(1, 404, "NOT_FOUND - no exchange 'none' in vhost '/'");
    let log = broker.log();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("channel error")).collect();
    let expected = [
        r#"channel=7 method="queue.declare" code=404 reason="NOT_FOUND - no queue 'a\u{1b}[2J\"b'"#,
        r#"channel=1 method="basic.publish" code=404 reason="NOT_FOUND - no exchange 'none'"#,
    ];
    assert_eq!(lines.len(), expected.len(), "{log}");
    let connection = format!(" -> {}", broker.amqp());
    for (line, fields) in lines.into_iter().zip(expected) {
        for part in [&connection, r#"user="guest" vhost="/""#, fields] {
            assert!(line.contains(part), "{part} is not in\n{line}");
        }
    }
}

#[test]
fn every_error_of_a_flood_is_logged_or_counted() {
    const N_ERRORS: usize = 500;
    let folder = Folder::new("channel-flood");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    for _ in 0..N_ERRORS {
        client.refused(1, passive("missing"));
        client.open(1);
    }
    let n_errors = |line: &str| match line.split_once(" lines=") {
        Some((_, rest)) => rest.split(' ').next().unwrap().parse().unwrap(),
        None => 1,
    };
    eventually("the lines and the suppressed counts add up", TIMEOUT, || {
        let log = broker.log();
        let lines = log.lines().filter(|line| line.contains("channel error"));
        (lines.map(n_errors).sum::<usize>() == N_ERRORS).then_some(())
    });
}
