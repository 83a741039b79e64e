//! Tests of heartbeats in both directions.

use crate::script::{check, check_ignoring_heartbeats};

#[test]
fn idle_server_sends_heartbeats() {
    check(
        "
        C: log in heartbeat=10
        # The handshake's output counts as traffic for the first half interval.
        + 6s
        C: heartbeat
        + 5s
        S: heartbeat
        C: heartbeat
        + 4s
        S: heartbeat
        C1: channel.open
        S1: channel.open-ok
        + 6s
        C: heartbeat
        + 4s
        S: heartbeat
        ",
    );
}

#[test]
fn a_silent_client_is_dropped_without_a_frame() {
    check(
        "
        C: log in heartbeat=1
        + 1s
        S: heartbeat
        + 1s
        S: heartbeat
        S: heartbeat
        + 1s
        S: heartbeat
        S: closed
        ",
    );
}

#[test]
fn any_traffic_counts_as_a_heartbeat() {
    check(
        "
        C: log in heartbeat=600
        + 600s
        S: heartbeat
        C1: channel.open
        S1: channel.open-ok
        + 600s
        S: heartbeat
        C: heartbeat
        + 600s
        S: heartbeat
        S: heartbeat
        ",
    );
}

#[test]
fn idle_client_stays_connected_without_heartbeats() {
    check(
        "
        C: log in heartbeat=0
        + 100000s
        C1: channel.open
        S1: channel.open-ok
        ",
    );
}

#[test]
fn partial_frame_counts_as_a_heartbeat() {
    let mut script = "C: log in heartbeat=1\nC1: channel.open\nS1: channel.open-ok".to_owned();
    let frame = [1, 0, 1, 0, 0, 0, 5, 0, 20, 0, 20, 1, 0xCE_u8];
    for byte in &frame[..12] {
        script += &format!("\nC: octet {byte}\n+ 900ms");
    }
    script += "\nC: octet 206\nS1: channel.flow-ok active";
    check_ignoring_heartbeats(&script);
}
