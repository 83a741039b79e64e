//! Fuzzes a STOMP connection with random, partly corrupted sessions.

use leveret_protocol_stomp::testing::{CONNECT, fuzz_connection};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::run::Run;

/// The starts of frames that refer to the same queues, subscriptions and transactions.
const HEADS: &[&str] = &[
    "SEND\ndestination:/queue/q",
    "SEND\ndestination:/topic/k",
    "SEND\ndestination:/exchange/amq.fanout",
    "SEND\ndestination:/queue/q\nreply-to:/temp-queue/t",
    "SEND\ndestination:/reply-queue/q\ncontent-length:4",
    "SUBSCRIBE\nid:a\ndestination:/queue/q\nack:client",
    "SUBSCRIBE\nid:b\ndestination:/topic/#\nack:client-individual",
    "SUBSCRIBE\ndestination:/exchange/amq.fanout",
    "UNSUBSCRIBE\nid:a",
    "UNSUBSCRIBE\nid:b",
    "ACK\nid:T_a@@SESSION@@2",
    "NACK\nid:T_b@@SESSION@@1",
    "BEGIN\ntransaction:t",
    "COMMIT\ntransaction:t",
    "ABORT\ntransaction:t",
    "DISCONNECT",
];

const HEADERS: &[&str] = &[
    "receipt:r\\n",
    "transaction:t",
    "durable:true",
    "auto-delete:true",
    "prefetch-count:1",
    "x-max-length:1",
    "x-expires:30",
    "expiration:1",
    "persistent:true",
    "requeue:false",
    "a\\c:\\r\\\\",
];

pub(crate) fn fuzz(run: &Run) {
    let id = session_id();
    run.fuzz(|random| session(random, &id), fuzz_connection);
}

/// Returns the id that the fake node gives each first session.
fn session_id() -> String {
    let mut world = leveret_protocol_stomp::testing::World::new(Default::default());
    world.send(CONNECT);
    let connected = world.take_frames().concat();
    connected.lines().find_map(|line| line.strip_prefix("session:")).expect("has an id").to_owned()
}

/// Generates frames in random order, with a few corrupted bytes.
fn session(random: &mut StdRng, id: &str) -> Vec<u8> {
    let choice: u8 = random.random();
    let mut text = String::from(if choice.is_multiple_of(4) { CONNECT } else { "" });
    for _ in 0..random.random_range(1..30) {
        let n_headers = random.random_range(0..3);
        let mut lines: Vec<&str> = HEADS.choose(random).into_iter().copied().collect();
        lines.extend(HEADERS.sample(random, n_headers));
        text += &(lines.join("\n").replace("SESSION", id) + "\n\nbody\0");
    }
    let mut input = [&[choice], text.as_bytes()].concat();
    for _ in 0..random.random_range(0..3) {
        let at = random.random_range(0..input.len());
        input[at] = random.random();
    }
    input
}
