//! Publishers, entries and sub-entry batches.

use std::sync::Arc;

use leveret_frontend::contract::{Event, Protocol as _};
use leveret_frontend::memory::{MemoryBudget, MemoryLimits, MemoryUse};
use leveret_frontend::{Answer, ConnectionState, Output};
use leveret_model::ChannelKey;

use super::*;
use crate::entry::EntryWriter;
use crate::testing::compress;

pub(super) const FOREIGN_USER: &[u8] =
    b"\x00\x53\x73\xc0\x0c\x02\xa1\x01i\xa0\x06nobody\x00\x53\x75\xa0\x01a";

fn batch(codec: u8, n_messages: u16, expanded_bytes: u32, bytes: &[u8]) -> Fields {
    fields().u8(0x80 | codec << 4).u16(n_messages).u32(expanded_bytes).bytes(bytes)
}

#[test]
fn entries_come_back_byte_for_byte() {
    let with_body = |head: &[u8]| [head, &data(&[7; 5000])].concat();
    let long_name =
        [&b"\x00\x53\x73\xd0\x00\x01\x11\x79\0\0\0\x01\xb1\x00\x01\x11\x70"[..], &[b'i'; 70_000]];
    let messages = [
        data(b""),
        data(&[1; 255]),
        data(&[2; 256]),
        data(&[3; 300_000]),
        with_body(b"\x00\x53\x70\xc0\x02\x01\x42"),
        with_body(b"\x00\x53\x71\xc1\x08\x02\xa3\x03key\x54\x01"),
        with_body(b"\x00\x53\x72\xc1\x08\x02\xa3\x03key\x54\x01"),
        with_body(&long_name.concat()),
        [&data(&[4; 5000])[..], b"\x00\x53\x78\xc1\x01\x00"].concat(),
        [data(&[5; 5000]), data(b"second")].concat(),
        [data(&[6; 70_000]), data(b"second")].concat(),
        FOREIGN_USER.to_vec(),
        b"\x00\x53\x75\xb0\x00\x00\x00\x01x".to_vec(),
        b"\x00\x53\x77\xa1\x05value".to_vec(),
        b"{\"not\": \"AMQP\"}".to_vec(),
        Vec::new(),
    ];
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.write(client, &messages);
    assert!(world.read_all() == messages);
}

#[test]
fn other_protocols_get_the_body_and_the_properties_but_no_unverified_user() {
    let stored = |message: &[u8]| {
        let mut found = None;
        EntryWriter::default().write(message, b"", |parts| {
            found = Some((parts.properties.to_vec(), parts.body.to_vec()));
            !parts.properties.ends_with(b"nobody")
        });
        found.unwrap()
    };
    assert_eq!(stored(&data(b"a")), (vec![0, 0], b"a".to_vec()));
    assert_eq!(stored(FOREIGN_USER), (vec![0, 0x80, 1, b'i'], b"a".to_vec()));
    assert_eq!(stored(&[data(b"a"), data(b"b")].concat()), (vec![0, 0], b"ab".to_vec()));
    assert_eq!(stored(b"{}"), (vec![0, 0], b"{}".to_vec()));
}

#[test]
fn ids_and_references_are_unique_in_a_connection() {
    let mut world = World::default();
    let client = with_stream(&mut world, "orders");
    for (id, reference) in [(0, "other"), (1, "orders"), (1, &"x".repeat(256))] {
        assert_eq!(world.declare(client, id, reference), code(Code::PreconditionFailed));
    }
    assert_eq!(world.declare(client, 1, ""), code(Code::Ok));
    for expected in [Code::Ok, Code::NoPublisher] {
        assert_eq!(world.call(client, key::DELETE_PUBLISHER, fields().u8(0)), code(expected));
    }
    world.send(client, &publish(1, [(4, fields().bytes(b"late"))]));
    assert_eq!(world.take_frames(client), [errors(&[4], Code::NoPublisher)]);
}

#[test]
fn publish_behind_its_declare_waits_and_duplicates_are_confirmed() {
    let mut world = World::default();
    let client = world.connect();
    let create = fields().text("s").request(key::CREATE);
    let declare = fields().u8(0).text("orders").text("s").request(key::DECLARE_PUBLISHER);
    let entries = [(5, b"a"), (3, b"x"), (9, b"b")].map(|(id, body)| (id, fields().bytes(body)));
    world.send(client, &[create, declare, publish(1, entries)].concat());
    let confirmed = world.take_frames(client).split_off(2);
    let ids = confirmed.iter().flat_map(|frame| frame.content.0[5..].chunks(8).map(|id| id[7]));
    assert_eq!(ids.collect::<Vec<_>>(), [5, 3, 9]);
    assert_eq!(world.read_all(), [b"a", b"b"]);
    for (reference, sequence) in [("orders", 9), ("unknown", 0), ("", 0)] {
        let answer = world.call(client, key::QUERY_SEQUENCE, fields().text(reference).text("s"));
        assert_eq!(answer, code(Code::Ok).u64(sequence));
    }
}

#[test]
fn batch_of_every_codec_takes_one_id_and_an_offset_per_message() {
    let mut world = World::default();
    let client = with_stream(&mut world, "orders");
    let (small, large) = (data(b"a"), b"abcdefg".repeat(10_000));
    let mut entries = Vec::from_iter((0..=4).map(|codec| fields().batch(codec, &[&small, &large])));
    // From the programs lz4, with linked blocks and all checksums, and zstd.
    entries.push(batch(3, 2, 140_008, include_bytes!("../../fixtures/batch.lz4")));
    entries.push(batch(4, 2, 140_008, include_bytes!("../../fixtures/batch.zst")));
    world.send(client, &publish(1, (1..).zip(entries)));
    assert_eq!(world.take_frames(client), Vec::from_iter((1..=7).map(confirm)));
    let expected = [[&small, &large].repeat(5), vec![&large; 4]].concat();
    assert!(world.read_all().iter().eq(expected));
}

#[test]
fn bad_batch_or_large_message_is_refused_with_the_rest_of_its_frame() {
    let content = fields().bytes(&vec![0; 1 << 20]).0;
    let mut bad = vec![
        fields().batch(5, &[b"unknown codec"]),
        fields().batch(0, &[]),
        batch(1, 1, (64 << 20) + 1, b""),
        batch(0, 2, 8, &fields().bytes(b"only").0),
        batch(0, 1, 8, &fields().bytes(b"").bytes(b"").0),
        fields().bytes(&[0; 101]),
        fields().batch(1, &[b"fits", &[0; 101]]),
    ];
    for codec in 1..=4 {
        let compressed = compress(codec, &content);
        bad.push(batch(codec, 1, 50, &compressed));
        bad.push(batch(codec, 1, 50, &compressed[..12]));
    }
    let mut world = World::default();
    world.config.max_message_size = 100;
    let client = with_stream(&mut world, "");
    for entry in &bad {
        let entries = [fields().bytes(b"before"), entry.clone(), fields().bytes(b"after")];
        world.send(client, &publish(1, (1..).zip(entries)));
        let expected = [errors(&[2, 3], Code::PreconditionFailed), confirm(1)];
        assert_eq!(world.take_frames(client), expected);
    }
    assert_eq!(world.read_all(), vec![b"before"; bad.len()]);
}

#[test]
fn refusal_ends_a_named_publisher_so_that_no_later_id_hides_the_retry() {
    let mut world = World::default();
    let client = with_stream(&mut world, "orders");
    let first = publish(1, [(1, fields().bytes(b"a")), (2, fields().batch(5, &[b"b"]))]);
    world.send(client, &[first, publish(1, [(3, fields().bytes(b"c"))])].concat());
    let refused = |id| errors(&[id], Code::PreconditionFailed);
    assert_eq!(
        world.take_frames(client),
        [refused(2), refused(3), confirm(1), metadata_update("s")]
    );
    assert_eq!(world.declare(client, 0, "orders"), code(Code::Ok));
    world.write(client, &[b"a", b"b", b"c"]);
    assert_eq!(world.read_all(), [b"a", b"b", b"c"]);
}

#[test]
fn revoked_permission_ends_a_publisher_at_its_next_frame() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.write(client, &[b"a"]);
    world.node.permit(".*", "", ".*");
    world.send(client, &publish(1, [(2, fields().bytes(b"b"))]));
    assert_eq!(
        world.take_frames(client),
        [errors(&[2], Code::AccessRefused), metadata_update("s")]
    );
    assert_eq!(world.read_all(), [b"a"]);
}

#[test]
fn batch_waits_for_its_memory_and_is_refused_if_it_can_never_fit() {
    let (mut world, budget) = (World::default(), Arc::new(MemoryBudget::default()));
    budget.set_limits(MemoryLimits::new(1 << 20, 1 << 20));
    world.node.environment.memory = Arc::clone(&budget);
    let client = with_stream(&mut world, "");
    let others = budget.charge(MemoryUse::Messages, 2 << 20);
    let entries = [10, 100_000, 400_000].map(|len| fields().batch(1, &[&vec![0; len]]));
    world.send(client, &publish(1, (1..).zip(entries)));
    assert_eq!(world.take_frames(client), [confirm(1)]);
    assert!(budget.has_waiters() && !world.connection(client).wants_read());
    drop(others);
    let channel = ChannelKey { connection: client, number: 0, incarnation: 0 };
    world.node.post(client, Event::Answer { channel, answer: Answer::Noted });
    world.pass(0);
    assert_eq!(world.take_frames(client), [errors(&[3], Code::PreconditionFailed), confirm(2)]);
    assert_eq!(budget.used_for(MemoryUse::Uploads), 0);
}

#[test]
fn frame_with_much_work_takes_several_turns() {
    let batches = vec![fields().batch(4, &[&vec![0; 1 << 20]]); 5];
    let padded = (1..=4).map(|codec| vec![padded_batch(codec); 200]);
    for entries in padded.chain([batches, vec![fields().bytes(b""); 40_000]]) {
        let mut world = World::default();
        let client = with_stream(&mut world, "");
        let frame = publish(1, (1..).zip(entries.clone()));
        let connection = &mut world.clients[0].0;
        connection.receive(&frame, world.node.now, &mut world.node, &mut Output::new());
        assert!(connection.has_deferred_input());
        world.pass(0);
        let publisher = world.connection(client).stream_clients().publishers.remove(0);
        let n_entries = entries.len() as u64;
        assert_eq!((publisher.n_published, publisher.n_confirmed), (n_entries, n_entries));
        assert_eq!(world.read_all().len(), entries.len());
    }
}

/// Returns a valid batch of one tiny message, with kilobytes of input that yield no output.
fn padded_batch(codec: u8) -> Fields {
    let content = fields().bytes(b"a").0;
    let pad = |frame: &[u8], header_bytes: usize, filler: &[u8]| {
        [&frame[..header_bytes], &filler.repeat(1_000), &frame[header_bytes..]].concat()
    };
    let bytes = match codec {
        // gzip: four deflate blocks without content.
        1 => pad(&compress(codec, &content), 10, &[0x02, 0x08, 0x20, 0x80, 0x00]),
        // Snappy: an empty padding chunk.
        2 => pad(&compress(codec, &content), 10, &[0xfe, 0, 0, 0]),
        // LZ4: an empty stored block.
        3 => pad(&compress(codec, &content), 7, &[0, 0, 0, 0x80]),
        // Zstandard: an empty raw block. The frame is spelled out, as its header's size varies.
        _ => pad(b"\x28\xb5\x2f\xfd\x00\x50\x29\0\0\0\0\0\x01a", 6, &[0; 3]),
    };
    batch(codec, 1, 5, &bytes)
}

#[test]
fn frames_that_an_alarm_holds_back_do_not_count_as_one_message() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.node.post(client, Event::Alarm(Some("low on disk".into())));
    world.pass(0);
    let frame = publish(1, [(1, fields().bytes(b"a"))]);
    world.send(client, &frame.repeat(3));
    let input = world.connection(client).incomplete_input();
    assert_eq!((input.buffered, input.largest), (3 * frame.len(), frame.len()));
}

#[test]
fn alarm_blocks_a_connection_only_at_its_next_publish() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    let frame = publish(1, [(1, fields().bytes(b"a"))]);
    world.send(client, &frame[..9]);
    world.node.post(client, Event::Alarm(Some("low on disk".into())));
    world.pass(0);
    world.send(client, &frame[9..]);
    assert_eq!(world.take_frames(client), [confirm(1)]);
    assert_eq!(world.declare(client, 1, ""), code(Code::Ok));
    world.send(client, &frame);
    assert_eq!(world.connection(client).state(), ConnectionState::Blocked);
    assert_eq!(world.take_frames(client), []);
    world.node.post(client, Event::Alarm(None));
    world.pass(0);
    assert_eq!(world.take_frames(client), [confirm(1)]);
}
