//! Subscriptions, chunks, stored offsets and groups.

use std::sync::Arc;

use leveret_frontend::contract::{Broker as _, Protocol as _};
use leveret_frontend::memory::{MemoryBudget, MemoryUse};
use leveret_frontend::{Output, encode_address};
use leveret_model::counter::Counter;
use leveret_model::{Body, NewRecord};

use super::*;
use crate::limits::{PROPERTIES_BYTES_MAX, QUERIES_MAX};

const GROUP: [(&str, &str); 3] =
    [("single-active-consumer", "true"), ("name", "billing"), ("super-stream", "all")];

fn add_credit(world: &mut World, client: ConnectionId, subscription: u8) -> Vec<Received> {
    world.send(client, &fields().u8(subscription).u16(1).frame(key::CREDIT, 1));
    world.take_frames(client)
}

fn update(correlation: u32, is_active: bool) -> Received {
    frame(key::CONSUMER_UPDATE, fields().u32(correlation).u8(0).u8(is_active.into()))
}

fn answer(
    world: &mut World,
    client: ConnectionId,
    correlation: u32,
    start: &[u8],
) -> Vec<Received> {
    let content = fields().u32(correlation).u16(1).raw(start);
    world.send(client, &content.frame(key::CONSUMER_UPDATE | key::RESPONSE, 1));
    world.take_frames(client)
}

#[test]
fn each_start_gives_its_first_message_and_resolves_to_it() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.write(client, &[b"a", b"b"]);
    world.pass(10);
    world.write(client, &[b"c"]);
    let (now, since) = (world.node.now.0, |ms: u64| fields().u16(5).u64(ms).0);
    let starts = [
        (FIRST.to_vec(), 0),
        (since(u64::MAX), 0),
        (at(1), 1),
        (LAST.to_vec(), 2),
        (since(now), 2),
        (NEXT.to_vec(), 3),
        (at(1000), 3),
        (since(now + 1000), 3),
    ];
    let readers = starts.map(|(start, first)| {
        let resolved = world.call(client, key::RESOLVE_OFFSET, fields().text("s").raw(&start));
        assert_eq!(resolved, code(Code::Ok).u16(4).u64(first));
        (world.subscribe("s", &start, 9, &[]), first)
    });
    world.write(client, &[b"d"]);
    for ((reader, mut frames), first) in readers {
        frames.extend(world.take_frames(reader));
        let chunk = chunks(&frames).remove(0);
        assert_eq!((chunk.first, chunk.time), (first, if first < 2 { now - 10 } else { now }));
    }
}

#[test]
fn chunk_ends_before_a_message_that_would_exceed_the_frame_size() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    for size in [200_000, 900_000, 200_000, 800_000] {
        world.write(client, &[data(&vec![0; size])]);
    }
    let (_, frames) = world.subscribe("s", FIRST, 9, &[]);
    assert_eq!(extents(&frames), [(0, 1), (1, 1), (2, 2)]);
}

#[test]
fn credit_counts_chunks_which_join_what_has_waited() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    let (reader, _) = world.subscribe("s", FIRST, 0, &[]);
    (0..3).for_each(|_| world.write(client, &[b"a"]));
    assert_eq!(world.take_frames(reader), []);
    assert_eq!(extents(&add_credit(&mut world, reader, 0)), [(0, 3)]);
    world.write(client, &[b"b"]);
    assert_eq!(world.take_frames(reader), []);
    assert_eq!(extents(&add_credit(&mut world, reader, 0)), [(3, 1)]);
    let unknown = frame(key::CREDIT | key::RESPONSE, code(Code::NoSubscription).u8(9));
    assert_eq!(add_credit(&mut world, reader, 9), [unknown]);
    let view = world.connection(reader).stream_clients().consumers.remove(0);
    assert_eq!((view.credits, view.n_consumed, view.next_offset), (0, 4, Some(4)));
}

#[test]
fn chunk_ends_at_its_count_its_size_and_its_first_written_byte() {
    use crate::chunk::Chunk;
    use leveret_model::{Block, ConsumerId, Delivery, ReturnCounts, Seq};

    let first_chunk = |n: u32, body: &[u8]| {
        let mut block = Block::new();
        (0..n).for_each(|_| block.push(&record(&[0, 0], body)));
        let mut run = Delivery {
            consumer: ConsumerId::GET,
            block: block.into(),
            first: 0,
            n,
            first_seq: Seq::new(0, 0),
            redelivered: false,
            returns: ReturnCounts::default(),
            from_stream: true,
        };
        let mut out = Output::new();
        let mut chunk = Chunk::open(0, None, &run, &mut out);
        chunk.extend(&mut run, u32::MAX, &mut Default::default(), &mut out);
        let is_open = chunk.is_continued_by(&run, &out);
        out.release(1);
        assert!(!chunk.is_continued_by(&run, &out), "a byte on disk cannot change");
        out.advance(1);
        assert!(!chunk.is_continued_by(&run, &out));
        (n - run.n, is_open)
    };
    assert_eq!(first_chunk(2, b""), (2, true));
    assert_eq!(first_chunk(5, &[0; 400_000]), (3, false));
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.send(
        client,
        &publish(1, (1..3).map(|id| (id, fields().batch(0, &vec![&b""[..]; 35_000])))),
    );
    let (_, frames) = world.subscribe("s", FIRST, 9, &[]);
    assert_eq!(extents(&frames), [(0, 65_535), (65_535, 4465)]);
}

fn record<'a>(address: &'a [u8], body: &'a [u8]) -> NewRecord<'a> {
    let (properties, body) = (&[0, 0], Body::Inline(body));
    NewRecord { address, properties, persistent: true, priority: 0, expires_at: None, body }
}

#[test]
fn message_of_another_protocol_arrives_as_amqp_with_its_route() {
    let mut world = World::default();
    with_stream(&mut world, "");
    let queue = world.node.topology().vhost("/").unwrap().queue("s").unwrap().id;
    world.node.publish(queue, &record(&encode_address(b"", b"s"), b"body"), None);
    let bytes = world.read_all().remove(0);
    let message = leveret_amqp10::Message::decode(&bytes).unwrap();
    assert_eq!(message.body.only_data(), Some(&b"body"[..]));
    assert_eq!(message.head.annotations.get("x-routing-key").unwrap().as_text(), Some("s"));
}

#[test]
fn filter_cuts_chunks_which_wait_for_credit_within_the_memory_budget() {
    let (mut world, budget) = (World::default(), Arc::new(MemoryBudget::default()));
    world.node.environment.memory = Arc::clone(&budget);
    let client = with_stream(&mut world, "");
    let entries = ["red", "red", "blue", "", "red"].map(|value| fields().text(value).bytes(b"a"));
    world.send(client, &publish(2, (1..).zip(entries)));
    let (reader, frames) = world.subscribe("s", FIRST, 1, &[("filter.0", "red")]);
    assert_eq!(extents(&frames), [(0, 2)]);
    assert!(budget.used_for(MemoryUse::Output) > 0);
    assert!(world.connection(reader).stream_clients().consumers[0].filtered_consumer.is_none());
    assert_eq!(extents(&add_credit(&mut world, reader, 0)), [(4, 1)]);
    assert!(world.connection(reader).stream_clients().consumers[0].filtered_consumer.is_some());
    assert_eq!(budget.used_for(MemoryUse::Output), 0);
    let properties = [("filter.0", "blue"), ("match-unfiltered", "true")];
    assert_eq!(extents(&world.subscribe("s", FIRST, 9, &properties).1), [(2, 2)]);
    assert_eq!(extents(&world.subscribe("s", FIRST, 9, &properties[1..]).1), [(0, 5)]);
}

#[test]
fn interleaved_matches_share_a_chunk_only_for_a_platform_with_a_post_filter() {
    for (listed, platform, n) in [("java", "Java", 3), ("java", "Python", 1), ("*", "Python", 3)] {
        let mut world = World::default();
        world.settings.post_filter_platforms = vec![listed.to_owned()];
        let client = with_stream(&mut world, "");
        let entries = ["b", "a", "b", "a", "b"].map(|value| fields().text(value).bytes(b"m"));
        world.send(client, &publish(2, (1..).zip(entries)));
        let mut steps = crate::testing::handshake(0, 0);
        steps[0] = fields().map(&[("platform", platform)]).request(key::PEER_PROPERTIES);
        let reader = world.accept();
        world.send(reader, &steps.concat());
        world.take_frames(reader);
        let request = fields().u8(0).text("s").raw(FIRST).u16(1).map(&[("filter.0", "a")]);
        world.send(reader, &request.request(key::SUBSCRIBE));
        assert_eq!(extents(&world.take_frames(reader)[1..]), [(1, n)], "{listed}, {platform}");
    }
}

#[test]
fn stats_and_version_2_of_deliver_name_the_last_batch() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    let stats = |values: [u64; 4]| {
        let names = ["first_chunk_id", "last_chunk_id", "committed_chunk_id", "committed_offset"];
        let named = names.into_iter().zip(values);
        named.fold(code(Code::Ok).u32(4), |all, (name, value)| all.text(name).u64(value))
    };
    assert_eq!(world.call(client, key::STREAM_STATS, fields().text("s")), stats([u64::MAX; 4]));
    world.write(client, &[b"a"]);
    world.write(client, &[b"b", b"c"]);
    assert_eq!(world.call(client, key::STREAM_STATS, fields().text("s")), stats([0, 1, 1, 2]));
    let own = fields().u32(1).u16(key::DELIVER).u16(1).u16(2);
    let listed = world.call(client, key::COMMAND_VERSIONS, own);
    assert_eq!(listed.0[12..18], fields().u16(key::PUBLISH).u16(1).u16(2).0);
    let subscribe = fields().u8(3).text("s").raw(FIRST).u16(1);
    world.send(client, &subscribe.request(key::SUBSCRIBE));
    assert_eq!(chunks(&world.take_frames(client)[1..])[0].committed, Some(1));
    assert_eq!(world.call(client, key::SUBSCRIBE, subscribe), code(Code::SubscriptionExists));
    for expected in [Code::Ok, Code::NoSubscription] {
        assert_eq!(world.call(client, key::UNSUBSCRIBE, fields().u8(3)), code(expected));
    }
}

#[test]
fn subscription_beyond_a_limit_is_refused() {
    let mut world = World::default();
    world.config.consumer_max_per_channel = Some(1);
    let client = with_stream(&mut world, "");
    let half = "x".repeat(PROPERTIES_BYTES_MAX / 2);
    for (id, properties, expected) in [
        (0, &[(&*half, &*half), ("a", "")][..], Code::PreconditionFailed),
        (0, &[(&*half, &*half)], Code::Ok),
        (1, &[], Code::PreconditionFailed),
    ] {
        let request = fields().u8(id).text("s").raw(FIRST).u16(0).map(properties);
        assert_eq!(world.call(client, key::SUBSCRIBE, request), code(expected));
    }
}

#[test]
fn query_sees_the_last_of_more_stores_than_may_be_open() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    let named = || fields().text("billing").text("s");
    assert_eq!(world.call(client, key::QUERY_OFFSET, named()), code(Code::NoOffset).u64(0));
    let n_stores = QUERIES_MAX as u64 * 2;
    let stores = (1..=n_stores).flat_map(|offset| named().u64(offset).frame(key::STORE_OFFSET, 1));
    world.send(client, &stores.collect::<Vec<_>>());
    assert_eq!(world.call(client, key::QUERY_OFFSET, named()), code(Code::Ok).u64(n_stores));
}

#[test]
fn offset_that_its_user_may_not_store_is_counted() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.node.permit(".*", ".*", "");
    world.send(client, &fields().text("billing").text("s").u64(1).frame(key::STORE_OFFSET, 1));
    assert_eq!(world.node.environment.counters.get(Counter::StreamOffsetsRefused), 1);
}

#[test]
fn single_active_consumer_starts_where_it_answers_and_is_succeeded() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.write(client, &[b"a", b"b", b"c"]);
    let nameless = fields().u8(0).text("s").raw(FIRST).u16(1).map(&GROUP[..1]);
    assert_eq!(world.call(client, key::SUBSCRIBE, nameless), code(Code::PreconditionFailed));
    let (first, frames) = world.subscribe("s", FIRST, 9, &GROUP[..2]);
    assert_eq!(frames, [update(1, true)]);
    let (second, frames) = world.subscribe("s", FIRST, 9, &GROUP[..2]);
    assert_eq!(frames, []);
    assert_eq!(extents(&answer(&mut world, first, 1, &at(2))), [(2, 1)]);
    world.disconnect(first);
    assert_eq!(world.take_frames(second), [update(1, true)]);
    assert_eq!(extents(&answer(&mut world, second, 1, &[0, 0])), [(0, 3)]);
}

#[test]
fn members_have_one_order_on_all_partitions_whenever_they_subscribe() {
    let mut world = World::default();
    let client = world.connect();
    let definition = fields().text("all").texts(&["p", "s"]).texts(&["0", "1"]);
    assert_eq!(world.call(client, key::CREATE_SUPER_STREAM, definition), code(Code::Ok));
    let (first, _) = world.subscribe("p", FIRST, 9, &GROUP);
    world.pass(1);
    let (second, _) = world.subscribe("s", FIRST, 9, &GROUP);
    answer(&mut world, second, 1, FIRST);
    world.pass(1);
    let request = fields().u8(1).text("s").raw(FIRST).u16(9).map(&GROUP);
    assert_eq!(world.call(first, key::SUBSCRIBE, request), code(Code::Ok));
    assert_eq!(world.take_frames(second), [], "the second member keeps the second partition");
}

#[test]
fn partition_is_handed_over_after_the_answer_and_a_silent_member_loses_it() {
    let mut world = World::default();
    let client = world.connect();
    let definition = fields().text("all").texts(&["p", "s"]).texts(&["0", "1"]);
    assert_eq!(world.call(client, key::CREATE_SUPER_STREAM, definition), code(Code::Ok));
    let (old, _) = world.subscribe("s", FIRST, 9, &GROUP);
    answer(&mut world, old, 1, FIRST);
    world.pass(1);
    let (new, frames) = world.subscribe("s", FIRST, 9, &GROUP);
    assert_eq!((world.take_frames(old), frames), (vec![update(2, false)], vec![]));
    answer(&mut world, old, 2, NEXT);
    assert_eq!(world.take_frames(new), [update(1, true)]);
    world.pass(61_000);
    assert_eq!(world.take_frames(new), [update(2, false)]);
    assert_eq!(world.take_frames(old), [update(3, true)]);
    answer(&mut world, old, 3, FIRST);
    answer(&mut world, new, 2, NEXT);
    assert_eq!(world.take_frames(old), [update(4, false)], "the silent member is back");
}
