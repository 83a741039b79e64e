//! Fuzzes an AMQP 0-9-1 connection with random, partly corrupted sessions.

#[path = "../../../crates/protocols/amqp091/tests/script/wire.rs"]
#[expect(dead_code, reason = "the fuzzer needs only the encoders")]
mod wire;

use leveret_protocol::testing::fuzz_connection;
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::run::Run;

/// The maximum number of frames per session.
const FRAMES_MAX: u64 = 40;

/// Client methods that refer to the same queues, exchanges and tags.
const LINES: &[&str] = &[
    "channel.open",
    "channel.close code=200",
    "channel.close-ok",
    "queue.declare queue=q arguments={x-max-length=I:3, x-dead-letter-exchange=S:}",
    "queue.declare queue=r exclusive",
    "queue.delete queue=q",
    "queue.purge queue=r",
    "queue.bind queue=q exchange=amq.headers arguments={x-match=S:any, a=I:1}",
    "exchange.declare exchange=e type=topic arguments={alternate-exchange=S:e}",
    "basic.qos count=2 global",
    "basic.consume queue=q tag=t",
    "basic.consume queue=amq.rabbitmq.reply-to tag=rep no_ack",
    "basic.cancel tag=t",
    "basic.get queue=q",
    "basic.ack delivery=2 multiple",
    "basic.nack delivery=1 requeue",
    "basic.recover requeue",
    "confirm.select",
    "tx.select",
    "tx.commit",
    "tx.rollback",
    "basic.publish key=q",
    "basic.publish exchange=amq.headers mandatory",
    "connection.close code=200",
];

pub(crate) fn fuzz(run: &Run) {
    run.fuzz(session, fuzz_connection);
}

/// Generates a session: with or without a handshake, frames in random order, and a few corrupted
/// bytes.
fn session(random: &mut StdRng) -> Vec<u8> {
    let mut input = vec![random.random()];
    for channel in 1..4 {
        input.extend(method(channel, "channel.open"));
    }
    for _ in 0..random.random_range(0..FRAMES_MAX) {
        let channel = random.random_range(0..4);
        match random.random_range(0..8) {
            0 => input.extend(content(channel, random)),
            1 => input.extend(wire::frame(3, channel, &[b'x'; 5])),
            _ => input.extend(method(channel, LINES[random.random_range(0..LINES.len())])),
        }
    }
    for _ in 0..random.random_range(0..4) {
        let at = random.random_range(0..input.len());
        input[at] = random.random();
    }
    input
}

fn method(channel: u16, line: &str) -> Vec<u8> {
    wire::frame(1, channel, &wire::method(&wire::words(line)))
}

/// Generates a content header and its body.
fn content(channel: u16, random: &mut StdRng) -> Vec<u8> {
    let size = random.random_range(0..6000);
    let properties = wire::properties(&wire::words(
        ["", "x delivery_mode=2", "x headers={CC=A[S:r], BCC=A[S:q]}", "x expiration=1"]
            [random.random_range(0..4)],
    ));
    let header = wire::header(60, 0, size, &properties);
    let mut out = wire::frame(2, channel, &header);
    out.extend(wire::frame(3, channel, &vec![b'y'; size as usize]));
    out
}
