//! Fuzzes a STOMP connection with random, partly corrupted sessions, on a stable toolchain.
//!
//! Run `cargo run --release -p leveret-protocol-stomp --example fuzz_stomp -- [SECONDS] [SEED]`.
//! SECONDS defaults to 20. If an invariant is violated, it prints the input and panics.

#![expect(clippy::print_stdout, reason = "the fuzzer prints its results")]
#![expect(clippy::disallowed_methods, reason = "the fuzzer runs for a given wall-clock time")]
#![expect(clippy::expect_used, reason = "the fuzzer reports failures by panicking")]

use std::panic::{catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use leveret_protocol_stomp::testing::{CONNECT, fuzz_connection};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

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

fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: u64| match arguments.next() {
        Some(text) => text.parse().expect("SECONDS and SEED are numbers"),
        None => default,
    };
    let (limit, seed) = (Duration::from_secs(number(20)), number(1));
    let (start, mut random, id) = (Instant::now(), StdRng::seed_from_u64(seed), session_id());
    let mut n_sessions = 0;
    while start.elapsed() < limit {
        let input = session(&mut random, &id);
        if let Err(panic) = catch_unwind(|| fuzz_connection(&input)) {
            println!("input: \"{}\"", input.escape_ascii());
            resume_unwind(panic);
        }
        n_sessions += 1;
    }
    println!("STOMP: {n_sessions} sessions, seed {seed}");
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
        lines.extend(HEADERS.choose_multiple(random, n_headers));
        text += &(lines.join("\n").replace("SESSION", id) + "\n\nbody\0");
    }
    let mut input = [&[choice], text.as_bytes()].concat();
    for _ in 0..random.random_range(0..3) {
        let at = random.random_range(0..input.len());
        input[at] = random.random();
    }
    input
}
