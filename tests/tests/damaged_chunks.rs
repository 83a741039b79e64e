//! Flips a bit in a different stored message on each of three nodes. Every message is intact on two
//! of them, so none may be lost.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use leveret_codec::PropertiesWriter;
use leveret_tests::mirrored::{QUEUE, declare, wait_in_sync};
use leveret_tests::node::{Node, cluster_with};
use leveret_tests::{Client, Outgoing, TIMEOUT, eventually};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

const N_MESSAGES: u64 = 600;
const BODY_BYTES: usize = 50_000;

/// The damaged message of each node. No chunk has two of them.
const DAMAGED: [u64; 3] = [20, 60, 100];

#[test]
fn flipped_bit_on_each_of_three_replicas_loses_nothing() {
    // A small window moves the messages from the commit log to chunks.
    let settings =
        [("LEVERET_RESOURCES_TOTAL_MEMORY_AVAILABLE_OVERRIDE_VALUE", "250000000".to_owned())];
    let Some(mut nodes) = cluster_with(&settings) else { return };
    declare(&nodes);
    let mut client = Client::connect(nodes[0].broker());
    client.confirms(1);
    let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    for number in 0..N_MESSAGES {
        client.publish_confirmed(1, &Outgoing::new("", QUEUE, body(number)).with(&persistent));
    }
    client.close();
    wait_in_sync(&nodes);
    nodes.iter_mut().for_each(Node::kill);
    for (node, number) in nodes.iter().zip(DAMAGED) {
        flip_bit(&node.data().join("messages/db"), number);
    }
    std::thread::scope(|starts| {
        for node in &mut nodes {
            starts.spawn(|| node.start().unwrap());
        }
    });
    eventually("every scrub has met the damage", TIMEOUT, || {
        let has_met_damage =
            |node: &Node| node.broker().log().to_lowercase().contains("check the disk");
        nodes.iter().all(has_met_damage).then_some(())
    });

    let leader = wait_in_sync(&nodes);
    let mut client = Client::connect(nodes[leader].broker());
    client.consume(1, QUEUE, "reader", true);
    for number in 0..N_MESSAGES {
        let message = client.message_within(1, Duration::from_secs(30));
        let received = message.map(|message| message.body);
        assert!(received == Some(body(number)), "message {number} is lost or altered");
    }
}

/// Returns a body that no compression shortens.
fn body(number: u64) -> Vec<u8> {
    let mut body = vec![0; BODY_BYTES];
    StdRng::seed_from_u64(number).fill_bytes(&mut body);
    body
}

/// Flips a bit in every stored copy of a message's body.
fn flip_bit(database: &Path, number: u64) {
    let start = &body(number)[..32];
    let mut n_flipped = 0;
    for path in fs::read_dir(database).unwrap().map(|entry| entry.unwrap().path()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(start.len()).position(|window| window == start) {
            bytes[at + start.len()] ^= 1;
            fs::write(&path, bytes).unwrap();
            n_flipped += 1;
        }
    }
    assert!(n_flipped > 0, "message {number} is not stored in {}", database.display());
}
