//! The creation, deletion and description of streams and super streams.

use super::*;

#[test]
fn create_tells_an_equal_stream_from_a_different_or_invalid_one() {
    let mut world = World::default();
    let client = world.connect();
    for (name, options, expected) in [
        ("s", &[("max-age", "2h"), ("colour", "red")][..], Code::Ok),
        ("s", &[("max-age", "2h")], Code::StreamExists),
        ("s", &[("max-age", "1h")], Code::PreconditionFailed),
        ("t", &[("max-length-bytes", "many")], Code::PreconditionFailed),
        ("", &[], Code::PreconditionFailed),
        ("amq.s", &[], Code::PreconditionFailed),
    ] {
        let answer = world.call(client, key::CREATE, fields().text(name).map(options));
        assert_eq!(answer, code(expected), "{name} {options:?}");
    }
}

#[test]
fn deletion_ends_publishers_and_subscriptions_with_one_update() {
    let mut world = World::default();
    let (publisher, deleter) = (with_stream(&mut world, "orders"), world.connect());
    let (reader, _) = world.subscribe("s", FIRST, 1, &[]);
    assert_eq!(world.declare(reader, 0, ""), code(Code::Ok));
    for expected in [Code::Ok, Code::NoStream] {
        assert_eq!(world.call(deleter, key::DELETE, fields().text("s")), code(expected));
    }
    for client in [publisher, reader] {
        assert_eq!(world.take_frames(client), [metadata_update("s")]);
        assert_eq!(
            world.call(client, key::DELETE_PUBLISHER, fields().u8(0)),
            code(Code::NoPublisher)
        );
    }
    assert_eq!(world.call(reader, key::UNSUBSCRIBE, fields().u8(0)), code(Code::NoSubscription));
}

#[test]
fn metadata_names_this_node_for_each_permitted_stream() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.node.permit("", "^s$", "^absent$");
    let answer = world.call(client, key::METADATA, fields().texts(&["s", "absent", "secret"]));
    let mut expected = fields().u32(1).u16(0).text("here").u32(5552).u32(3);
    for (name, code, leader) in [("s", 1, 0), ("absent", 2, 0xffff), ("secret", 16, 0xffff)] {
        expected = expected.text(name).u16(code).u16(leader).u32(0);
    }
    assert_eq!(answer, expected);
    let stats = world.call(client, key::STREAM_STATS, fields().text("s"));
    assert_eq!(stats, code(Code::AccessRefused).u32(0));
}

#[test]
fn super_stream_is_created_routed_and_deleted_with_late_answers() {
    let mut world = World::default();
    world.settings.max_super_stream_partitions = 2;
    let client = world.connect();
    for (streams, keys, expected) in [
        (&["a", "b", "c"][..], &["0", "1", "2"][..], Code::PreconditionFailed),
        (&["west"], &[], Code::PreconditionFailed),
        (&["west", "east"], &["w", "e"], Code::Ok),
        (&["west", "east"], &["w", "e"], Code::StreamExists),
    ] {
        let definition = fields().text("all").texts(streams).texts(keys);
        assert_eq!(world.call(client, key::CREATE_SUPER_STREAM, definition), code(expected));
    }
    let name = || fields().text("all");
    assert_eq!(
        world.call(client, key::PARTITIONS, name()),
        code(Code::Ok).texts(&["west", "east"])
    );
    for (key, streams) in [("e", &["east"][..]), ("?", &[])] {
        let routed = world.call(client, key::ROUTE, fields().text(key).text("all"));
        assert_eq!(routed, code(Code::Ok).texts(streams));
    }
    world.node.defer = true;
    world.send(
        client,
        &[name().request(key::DELETE_SUPER_STREAM), name().request(key::PARTITIONS)].concat(),
    );
    for _ in 0..3 {
        assert_eq!(world.take_frames(client), []);
        world.node.answer_calls(1);
        world.pass(0);
    }
    let answers =
        world.take_frames(client).into_iter().map(|frame| fields().raw(&frame.content.0[4..]));
    assert_eq!(answers.collect::<Vec<_>>(), [code(Code::Ok), code(Code::NoStream).u32(0)]);
    assert_eq!(world.node.contents(), []);
}

#[test]
fn streams_are_refused_below_feature_level_3() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.node.environment.level.set(2);
    assert_eq!(world.declare(client, 1, ""), code(Code::PreconditionFailed));
}
