//! Fuzzes a connection of the stream protocol with random, partly corrupted sessions.

use leveret_protocol_stream::testing::{Fields, fields, fuzz_connection, handshake, key};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::run::Run;

/// A plain message, two with further sections, and two that are not AMQP.
const MESSAGES: [&[u8]; 5] = [
    b"\x00\x53\x75\xa0\x04body",
    b"\x00\x53\x70\x45\x00\x53\x73\xc0\x08\x02\x40\xa0\x04user\x00\x53\x77\xa1\x01v",
    b"\x00\x53\x74\xc1\x07\x02\xa1\x01k\xa1\x01v\x00\x53\x75\xa0\x01a\x00\x53\x75\xa0\x01b",
    b"{}",
    b"",
];

const PROPERTIES: [&[(&str, &str)]; 4] = [
    &[],
    &[("filter.0", "red"), ("match-unfiltered", "true")],
    &[("single-active-consumer", "true"), ("name", "a")],
    &[("single-active-consumer", "true"), ("name", "a"), ("super-stream", "all")],
];

pub(crate) fn fuzz(run: &Run) {
    run.fuzz(session, fuzz_connection);
}

/// Generates frames that refer to the same streams and ids, with a few corrupted bytes.
fn session(random: &mut StdRng) -> Vec<u8> {
    let choice: u8 = random.random();
    let mut input = vec![choice];
    if choice.is_multiple_of(4) {
        input.extend(handshake(0, 1).concat());
    }
    input.extend(fields().text("s").request(key::CREATE));
    input.extend(fields().u8(0).text("a").text("s").request(key::DECLARE_PUBLISHER));
    for _ in 0..random.random_range(1..40) {
        let mut frame = if random.random_bool(0.3) { publish(random) } else { command(random) };
        if random.random_bool(0.04) {
            let at = random.random_range(0..frame.len());
            frame[at] = random.random();
        }
        input.extend(frame);
    }
    input
}

fn command(random: &mut StdRng) -> Vec<u8> {
    let (id, stream) = (random.random_range(0..3), pick(random, &["s", "s", "s", "p"]));
    let (reference, number) = (pick(random, &["", "a", "b"]), random.random_range(0..8));
    let start = match random.random_range(1..=5) {
        kind @ 1..=3 => fields().u16(kind).0,
        kind => fields().u16(kind).u64(number).0,
    };
    let named = fields().text(reference).text(stream);
    match random.random_range(0..24) {
        0 => fields().text(stream).map(&[("max-age", "1s")]).request(key::CREATE),
        1 => fields().text(stream).request(key::DELETE),
        2 | 3 => fields().u8(id).raw(&named.0).request(key::DECLARE_PUBLISHER),
        4 => fields().u8(id).request(key::DELETE_PUBLISHER),
        5..=8 => {
            let subscribe = fields().u8(id).text(stream).raw(&start).u16(id.into());
            subscribe.map(pick(random, &PROPERTIES)).request(key::SUBSCRIBE)
        }
        9 => fields().u8(id).request(key::UNSUBSCRIBE),
        10 | 11 => fields().u8(id).u16(1).frame(key::CREDIT, 1),
        12 | 13 => {
            let answer = fields().u32(number as u32).u16(1).raw(&start);
            answer.frame(key::CONSUMER_UPDATE | key::RESPONSE, 1)
        }
        14 => named.u64(number).frame(key::STORE_OFFSET, 1),
        15 => named.request(pick(random, &[key::QUERY_OFFSET, key::QUERY_SEQUENCE])),
        16 => fields().text(stream).request(key::STREAM_STATS),
        17 => fields().text(stream).raw(&start).request(key::RESOLVE_OFFSET),
        18 => fields().texts(&[stream, reference]).request(key::METADATA),
        19 => fields().text("all").texts(&["p"]).texts(&["a"]).request(key::CREATE_SUPER_STREAM),
        20 => {
            fields().text("all").request(pick(random, &[key::PARTITIONS, key::DELETE_SUPER_STREAM]))
        }
        21 => fields().text(reference).text("all").request(key::ROUTE),
        22 => fields().u32(1).u16(key::DELIVER).u16(1).u16(2).request(key::COMMAND_VERSIONS),
        _ => fields().text("PLAIN").bytes(b"\0guest\0guest").request(key::SASL_AUTHENTICATE),
    }
}

fn publish(random: &mut StdRng) -> Vec<u8> {
    let (version, n_entries) = (random.random_range(1..=2), random.random_range(0..4));
    let mut frame = fields().u8(random.random_range(0..2)).u32(n_entries);
    for _ in 0..n_entries {
        frame = frame.u64(random.random_range(0..20));
        if version == 2 {
            frame = frame.text(pick(random, &["", "red", "blue"]));
        }
        let Fields(mut entry) = if random.random() {
            fields().bytes(pick(random, &MESSAGES))
        } else {
            fields().batch(random.random_range(0..=4), &[pick(random, &MESSAGES); 5])
        };
        // Damage behind the sizes reaches the decoders, and leaves the connection open.
        if entry.len() > 11 && random.random_bool(0.3) {
            let at = random.random_range(11..entry.len());
            entry[at] = random.random();
        }
        frame = frame.raw(&entry);
    }
    frame.frame(key::PUBLISH, version)
}

fn pick<T: Copy>(random: &mut StdRng, items: &[T]) -> T {
    *items.choose(random).expect("there are items")
}
