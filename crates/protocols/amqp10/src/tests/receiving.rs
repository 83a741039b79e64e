//! Tests of links on which the client receives.

use leveret_amqp10::{Detach, MapBuf, Modified, SenderSettleMode, Source, Symbols};
use leveret_frontend::contract::{Broker as _, Event, Protocol as _};
use leveret_frontend::{ConnectionSettings, Peer};
use leveret_model::ConsumerId;

use super::*;
use crate::limits::{
    CANCEL_CAUSE_WAIT_MS, HELD_MAX, HELD_MS_MAX, STREAM_START_MS, UNSENT_REPLY_BYTES_MAX,
};

fn settled(attach: &Attach<'static>) -> Attach<'static> {
    Attach { snd_settle_mode: SenderSettleMode::Settled, ..*attach }
}

#[test]
fn credit_is_absolute_and_drain_voids_the_rest() {
    for kind in ["classic", "quorum"] {
        let mut world = with_queue(kind, &[]);
        world.publish(["a", "b", "c"]);
        world.attach(&receiver(1, "/queues/q"));
        world.put(credit(1, 1));
        world.put(outcome(0, DeliveryState::Accepted));
        world.put(Flow { echo: true, ..credit(1, 1) });
        assert_eq!(world.lines(), ["a", "credit 0 after 1"]);
        world.put(Flow { drain: true, ..credit(1, 1_000_000) });
        assert_eq!(world.lines(), ["b", "c", "drained 0 after 1000000"]);
        world.publish(["d"]);
        assert_eq!(world.counts(), (1, 2));
    }
}

#[test]
fn drain_spans_portions_and_a_closed_window() {
    let mut world = with_queue("classic", &[]);
    world.publish(["a", "b"]);
    world.attach(&receiver(1, "/queues/q"));
    world.put(Flow { drain: true, incoming_window: 1, ..credit(1, 5) });
    assert_eq!((world.lines(), world.counts()), (vec!["a".to_owned()], (1, 1)));
    world.put(window(9));
    assert_eq!(world.lines(), ["b", "drained 0 after 5"]);
    world.put(Flow { drain: true, incoming_window: 2, ..credit(1, 7) });
    assert_eq!(world.lines(), ["drained 0 after 7"]);
}

#[test]
fn settled_message_stays_in_its_queue_until_its_last_frame() {
    let mut world = World::local(Settings::default());
    world.open(&Open { max_frame_size: 512, ..Open::default() });
    world.declare("classic", &[]);
    world.publish([[b'a'; 600], [b'b'; 600]]);
    world.attach(&settled(&receiver(1, "/queues/q")));
    world.put(Flow { incoming_window: 3, ..credit(1, 9) });
    assert_eq!((world.lines().len(), world.counts()), (3, (0, 1)));
    world.put(Detach { handle: 1, ..Detach::default() });
    assert_eq!(world.counts(), (1, 0));
}

#[test]
fn message_that_waits_for_the_window_returns_to_its_queue_untouched() {
    for kind in ["classic", "quorum"] {
        let mut world = World::local(Settings::default());
        world.open(&Open { max_frame_size: 512, ..Open::default() });
        world.declare(kind, &[]);
        world.publish([&[b'a'; 600][..], &[b'b'; 600], b"c"]);
        world.attach(&receiver(1, "/queues/q"));
        world.put(Flow { incoming_window: 3, ..credit(1, 9) });
        assert_eq!(world.counts(), (0, 3));
        world.pass(2 * HELD_MS_MAX);
        assert_eq!(world.counts(), (1, 2));
        world.put(window(9));
        let (_, last) = world.take_frames().pop().unwrap();
        let last = Message::decode(Transfer::decode(&last).unwrap().1).unwrap();
        assert_eq!(last.body.only_data(), Some(&b"c"[..]));
        assert_eq!((last.head.header.delivery_count, last.head.header.first_acquirer), (0, true));
    }
}

#[test]
fn message_that_is_held_after_others_were_put_back_is_sent_whole() {
    let mut world = World::local(Settings::default());
    world.open(&Open { max_frame_size: 512, ..Open::default() });
    world.declare("classic", &[]);
    world.publish([&[b'a'; 3000][..], b"b", b"cc", b"ddd"]);
    world.attach(&receiver(1, "/queues/q"));
    world.put(Flow { incoming_window: 4, ..credit(1, 9) });
    world.put(Flow { incoming_window: 4, ..credit(1, 3) });
    assert_eq!(world.counts(), (1, 3));
    world.put(credit(1, 9));
    let lines = world.lines();
    assert_eq!(lines[lines.len() - 3..], ["b", "cc", "ddd"]);
}

#[test]
fn messages_of_two_links_return_whole_from_their_files_when_the_window_opens() {
    let mut world = World::local(Settings::default());
    world.open(&Open { max_frame_size: 16_384, ..Open::default() });
    world.declare("classic", &[]);
    let bodies =
        [1, 2].map(|seed| Vec::from_iter((0..120_000_u32).map(|n| (n % 251) as u8 ^ seed)));
    let bodies = [&bodies[..]; 4].concat();
    for handle in [1, 2] {
        world.attach(&receiver(handle, "/queues/q"));
        world.put(Flow { incoming_window: 4, ..credit(handle, 4) });
    }
    world.publish(&bodies);
    world.put(window(WIDE));
    let (mut received, mut message) = (Vec::new(), Vec::new());
    for (_, frame) in world.take_frames() {
        let Ok((transfer, payload)) = Transfer::decode(&frame) else { continue };
        message.extend_from_slice(payload);
        if !transfer.more {
            received.push(Message::decode(&message).unwrap().body.only_data().unwrap().to_vec());
            message.clear();
        }
    }
    assert_eq!((received.len(), world.counts()), (8, (0, 8)));
    assert!(received.iter().all(|body| bodies.contains(body)));
}

#[test]
fn message_over_the_links_maximum_stays_in_its_queue() {
    let mut world = with_queue("classic", &[]);
    world.publish([&b"a"[..], &[0; 500], b"c"]);
    world.attach(&Attach { max_message_size: Some(200), ..settled(&receiver(1, "/queues/q")) });
    world.put(credit(1, 9));
    assert_eq!(world.lines(), ["a", "detach amqp:link:message-size-exceeded"]);
    assert_eq!(world.counts(), (2, 0));
}

#[test]
fn links_share_a_small_window() {
    let mut world = with_queue("classic", &[]);
    for handle in [1, 2] {
        world.attach(&receiver(handle, "/queues/q"));
        world.put(Flow { incoming_window: 1, ..credit(handle, 2) });
    }
    world.publish(["a", "a", "a", "a"]);
    for limit in 2..=5 {
        assert_eq!(world.lines().iter().filter(|line| *line == "a").count(), 1);
        world.put(window(limit));
    }
    assert_eq!(world.counts(), (0, 4));
}

#[test]
fn outcomes_count_failures_and_an_unsettled_one_is_confirmed() {
    let (mut world, why) =
        (with_queue("quorum", &[]), MapBuf::new(|map| map.entry("x-why", "busy")));
    world.publish(["a"]);
    world.attach(&receiver(1, "/queues/q"));
    world.put(credit(1, 9));
    world.put(outcome(0, DeliveryState::Released));
    let modified =
        Modified { delivery_failed: true, message_annotations: why.view(), ..Modified::default() };
    world.put(outcome(1, DeliveryState::Modified(modified)));
    let (_, last) = world.take_frames().pop().unwrap();
    let head = Message::decode(Transfer::decode(&last).unwrap().1).unwrap().head;
    assert_eq!((head.header.delivery_count, head.header.first_acquirer), (1, false));
    assert_eq!(head.annotations.get("x-why"), Some("busy".into()));
    world.put(Disposition {
        settled: false,
        ..outcome(2, DeliveryState::Rejected(Some(Error::new("e", ""))))
    });
    assert_eq!((world.lines(), world.counts()), (vec!["2..=2 rejected".to_owned()], (0, 0)));
}

#[test]
fn invalid_outcome_requeues_the_message() {
    let reserved = MapBuf::new(|map| map.entry("why", "busy"));
    let modified = Modified { message_annotations: reserved.view(), ..Modified::default() };
    for (state, expected) in [
        (Some(DeliveryState::Modified(modified)), "detach amqp:invalid-field"),
        (None, "end amqp:invalid-field"),
    ] {
        let mut world = with_queue("classic", &[]);
        world.publish(["a"]);
        world.attach(&receiver(1, "/queues/q"));
        world.put(credit(1, 1));
        world.put(Disposition { state, ..outcome(0, DeliveryState::Accepted) });
        assert_eq!(world.lines(), ["a", expected]);
        assert_eq!(world.counts(), (1, 0));
    }
}

/// Returns a world in which a receiver with this credit has let the message "a" time out.
fn with_timed_out_receiver(link_credit: u32) -> World {
    let mut world = with_queue("quorum", &[]);
    let properties = MapBuf::new(|map| map.entry("rabbitmq:consumer-timeout", 1000_u32));
    world.publish(["a"]);
    world.attach(&Attach { properties: properties.view(), ..receiver(1, "/queues/q") });
    world.put(credit(1, link_credit));
    world.pass(2000);
    world
}

#[test]
fn consumer_timeout_releases_the_delivery_and_keeps_the_link() {
    let mut world = with_timed_out_receiver(1);
    assert_eq!(world.lines(), ["a", "0..=0 released?"]);
    assert!(world.connection.sessions()[0].outgoing[0].is_timed_out);
    world.put(outcome(0, DeliveryState::Accepted));
    world.put(credit(1, 2));
    assert_eq!(world.lines(), ["a"]);
}

#[test]
fn timed_out_consumer_gets_nothing_until_it_settles() {
    let mut world = with_timed_out_receiver(9);
    world.pass(5000);
    assert_eq!(world.lines(), ["a", "0..=0 released?"]);
    world.put(outcome(0, DeliveryState::Accepted));
    assert_eq!(world.lines(), ["a"]);
}

#[test]
fn timed_out_consumer_gets_nothing_from_a_new_leader() {
    let mut world = with_timed_out_receiver(9);
    assert_eq!(world.lines(), ["a", "0..=0 released?"]);
    // A new leader resumes the node's first consumer without its suspension.
    let queue = world.node.topology().queue("/", "q").unwrap().id;
    world.node.rest(queue, ConsumerId(1), 0);
    world.pass(10);
    world.publish(["b"]);
    assert_eq!(world.lines(), ["0..=0 accepted"]);
    assert_eq!(world.counts(), (2, 0));
    world.put(outcome(0, DeliveryState::Accepted));
    assert_eq!(world.lines(), ["a", "b"]);
}

#[test]
fn timed_out_settled_link_is_served_once_its_client_reads() {
    let mut world = World::local(Settings::default());
    world.open(&Open { max_frame_size: 512, ..Open::default() });
    world.declare("quorum", &[("x-consumer-timeout", 1000.into())]);
    world.publish([[b'a'; 600]]);
    world.attach(&settled(&receiver(1, "/queues/q")));
    world.put(Flow { incoming_window: 1, ..credit(1, 9) });
    world.pass(3000);
    assert_eq!(world.counts(), (1, 0));
    world.put(window(9));
    assert_eq!(world.counts(), (0, 0));
}

#[test]
fn single_active_consumer_makes_way_after_its_timeout() {
    for kind in ["classic", "quorum"] {
        let arguments = [("x-single-active-consumer", true.into())];
        let mut world = with_queue(kind, &arguments);
        let properties = MapBuf::new(|map| map.entry("rabbitmq:consumer-timeout", 1000_u32));
        world.attach(&Attach { properties: properties.view(), ..receiver(1, "/queues/q") });
        world.attach(&receiver(2, "/queues/q"));
        world.put(credit(1, 9));
        world.put(credit(2, 9));
        world.publish(["a", "b"]);
        world.pass(5000);
        let links = &world.connection.sessions()[0].outgoing;
        assert_eq!([0, 1].map(|at| links[at].link.delivery_count), [2, 2], "{kind}");
    }
}

#[test]
fn session_has_a_limited_number_of_consumers() {
    let config = ConnectionSettings { consumer_max_per_channel: Some(1), ..Default::default() };
    let peer = Peer { address: "127.0.0.1:1".into(), loopback: true, ..Peer::default() };
    let mut world = World::new(Settings::default(), config, peer);
    world.open(&Open::default());
    world.declare("classic", &[]);
    world.attach(&receiver(1, "/queues/q"));
    world.put(receiver(2, "/queues/q"));
    assert_eq!(world.lines(), ["refusal", "detach amqp:not-allowed"]);
    world.put(Detach { handle: 1, closed: true, error: None });
    world.put(receiver(3, "/queues/q"));
    assert_eq!(world.lines()[..2], ["detach", "attach"]);
    world.node.environment.level.set(2);
    world.put(receiver(4, "/queues/q"));
    assert_eq!(world.lines()[..1], ["attach"], "a held level has no limit");
}

#[test]
fn shovel_has_no_consumer_timeout() {
    let capabilities = MapBuf::new(|map| map.entry(leveret_model::link::CAPABILITY, true));
    let properties = MapBuf::new(|map| map.entry("capabilities", capabilities.view()));
    let mut world = World::local(Settings::default());
    world.open(&Open { properties: properties.view(), ..Open::default() });
    world.declare("quorum", &[("x-consumer-timeout", 1000.into())]);
    world.publish(["a"]);
    world.attach(&receiver(1, "/queues/q"));
    world.put(credit(1, 1));
    world.pass(5000);
    assert_eq!((world.lines(), world.counts()), (vec!["a".to_owned()], (0, 1)));
}

#[test]
fn cancelled_consumer_hears_of_a_deletion_only_if_its_queue_is_gone() {
    for (is_deleted, expected) in
        [(false, "detach amqp:illegal-state"), (true, "detach amqp:resource-deleted")]
    {
        let mut world = with_queue("classic", &[]);
        world.put(Detach { handle: TO_QUEUE, closed: true, error: None });
        world.attach(&receiver(1, "/queues/q"));
        let info = world.connection.channel_infos().remove(0);
        let channel =
            leveret_model::ChannelKey { incarnation: info.key.incarnation + 2, ..info.key };
        world
            .node
            .post(channel.connection, Event::Cancelled { channel, consumer: info.consumers[0].id });
        world.send([]);
        assert_eq!(world.lines(), [""; 0]);
        if is_deleted {
            let delete = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None };
            world.node.apply(&delete).unwrap();
        }
        world.pass(CANCEL_CAUSE_WAIT_MS);
        assert_eq!(world.lines(), [expected]);
    }
}

#[test]
fn filter_reads_ahead_and_only_applied_ones_are_confirmed() {
    let mut world = with_queue("stream", &[]);
    for n in 0..2 * HELD_MAX as u32 {
        let map = MapBuf::new(|map| map.string_entry("n", n));
        let head = Head { application_properties: map.view(), ..Head::default() };
        world.transfer(transfer(TO_QUEUE, n), &message(&head, n.to_string().as_bytes()));
    }
    let filter = MapBuf::new(|map| {
        map.entry("rabbitmq:stream-offset-spec", "first");
        for (key, sql) in [("invalid", "n >"), ("sql-filter", "n > 4000 AND n % 40 = 1")] {
            map.symbol(key);
            map.described(0x120, |out| out.string(sql));
        }
    });
    let source =
        Some(Source { address: Some("/queues/q"), filter: filter.view(), ..Source::default() });
    world.attach(&Attach { source, ..receiver(1, "") });
    let confirmed = world.connection.sessions()[0].outgoing[0].filters.clone();
    let confirmed = Value::decode(&confirmed).unwrap().as_map().unwrap();
    let keys = Vec::from_iter(confirmed.named().map(|(key, _)| key));
    assert_eq!(keys, ["rabbitmq:stream-offset-spec", "sql-filter"]);
    world.put(credit(1, 1));
    assert!(world.lines().is_empty());
    world.pass(STREAM_START_MS);
    assert_eq!(world.lines(), ["4001"]);
    world.put(Flow { drain: true, ..credit(1, 9) });
    assert_eq!(world.lines(), ["4041", "4081", "drained 0 after 9"]);
}

#[test]
fn group_resumes_after_the_messages_that_are_accepted_or_filtered_out() {
    let mut world = with_queue("stream", &[]);
    for n in 0..5 {
        let map = MapBuf::new(|map| map.string_entry("n", n));
        let head = Head { application_properties: map.view(), ..Head::default() };
        world.transfer(transfer(TO_QUEUE, n), &message(&head, n.to_string().as_bytes()));
    }
    let receive = |world: &mut World, handle, sql: &str| {
        let properties = MapBuf::new(|map| map.entry("x-stream-group", "g"));
        let filter = MapBuf::new(|map| {
            map.entry("rabbitmq:stream-offset-spec", "first");
            map.symbol("sql-filter");
            map.described(0x120, |out| out.string(sql));
        });
        let (address, filter) = (Some("/queues/q"), filter.view());
        let source = Some(Source { address, filter, ..Source::default() });
        world.attach(&Attach { source, properties: properties.view(), ..receiver(handle, "") });
        world.put(credit(handle, 9));
        world.pass(STREAM_START_MS);
        Vec::from_iter(world.lines().into_iter().filter(|line| line.len() == 1))
    };
    assert_eq!(receive(&mut world, 1, "n % 2 = 1"), ["1", "3"]);
    world.put(outcome(0, DeliveryState::Accepted));
    world.put(Detach { handle: 1, closed: true, error: None });
    assert_eq!(receive(&mut world, 2, "n >= 0"), ["3"]);
}

/// Attaches a pre-settled receiver with credit to a queue of one message, and returns the answers.
fn answers_to(kind: &str, source: Source<'_>) -> (World, Vec<String>) {
    let mut world = with_queue(kind, &[]);
    world.publish(["a"]);
    world.take_frames();
    let snd_settle_mode = SenderSettleMode::Settled;
    world.put(Attach { source: Some(source), snd_settle_mode, ..receiver(1, "") });
    world.put(credit(1, 1));
    let lines = world.lines();
    (world, lines)
}

const NOT_SUPPORTED: [&str; 2] = ["refusal", "detach amqp:not-implemented"];

#[test]
fn browser_of_a_queue_is_refused_and_removes_nothing() {
    let (address, distribution_mode) = (Some("/queues/q"), Some("copy"));
    let browser = Source { address, distribution_mode, ..Source::default() };
    for kind in ["classic", "quorum"] {
        let (world, lines) = answers_to(kind, browser);
        assert_eq!(lines, NOT_SUPPORTED);
        assert_eq!(world.counts(), (1, 0));
    }
    assert_eq!(answers_to("stream", browser).1, ["attach"]);
    let missing = Source { address: Some("/queues/none"), ..browser };
    assert_eq!(answers_to("stream", missing).1, ["refusal", "detach amqp:not-found"]);
    let subscriber = Source { durable: 2, capabilities: Symbols::new(&["topic"]), ..browser };
    assert_eq!(answers_to("classic", subscriber).1, ["attach", "a"]);
}

#[test]
fn filter_that_would_be_ignored_is_refused() {
    let (selector, no_local, sql) = (0x468c_0000_0004_u64, 0x468c_0000_0003_u64, 0x120_u64);
    for (kind, descriptor, text, is_refused) in [
        ("classic", Value::ULong(selector), "a = 1", true),
        ("classic", Value::ULong(selector), "", false),
        ("quorum", Value::ULong(sql), "a = 1", true),
        ("quorum", Value::Symbol("rabbitmq:stream-filter"), "a", true),
        ("quorum", Value::Symbol("rabbitmq:stream-offset-spec"), "first", false),
        ("quorum", Value::Symbol("unknown"), "a", true),
        ("stream", Value::Symbol("apache.org:selector-filter:string"), "a = 1", true),
        ("stream", Value::ULong(no_local), "NoLocalFilter{}", true),
        ("stream", Value::ULong(sql), "a = 1", false),
    ] {
        let filter = MapBuf::new(|map| {
            map.symbol("filter");
            map.described_by(descriptor, |out| out.string(text));
        });
        let source =
            Source { address: Some("/queues/q"), filter: filter.view(), ..Source::default() };
        let (_, lines) = answers_to(kind, source);
        assert_eq!(lines == NOT_SUPPORTED, is_refused, "{kind} {descriptor}: {lines:?}");
    }
}

#[test]
fn offset_beyond_the_signed_range_is_beyond_the_end() {
    for (offset, n_expected) in [(1, 1), (1 << 63, 0), (u64::MAX, 0)] {
        let mut world = with_queue("stream", &[]);
        world.publish(["a", "b"]);
        let filter =
            MapBuf::new(|map| map.entry("rabbitmq:stream-offset-spec", Value::ULong(offset)));
        let source =
            Some(Source { address: Some("/queues/q"), filter: filter.view(), ..Source::default() });
        world.attach(&Attach { source, ..receiver(1, "") });
        world.put(credit(1, 9));
        world.pass(STREAM_START_MS);
        assert_eq!(world.lines().len(), n_expected, "{offset}");
    }
}

#[test]
fn direct_replies_need_credit_and_room() {
    let mut world = opened();
    let capabilities = Symbols::new(&["rabbitmq:volatile-queue"]);
    let source =
        Source { dynamic: true, expiry_policy: "link-detach", capabilities, ..Source::default() };
    world.attach(&Attach { source: Some(source), ..settled(&receiver(1, "")) });
    let address = world.connection.sessions()[0].outgoing[0].link.address.clone();
    world.attach(&sender(TO_QUEUE, address.as_deref()));
    world.put(credit(1, 1));
    world.publish(["a", "dropped"]);
    assert_eq!(world.lines(), ["0..=1 accepted", "a"]);

    world.put(Flow { incoming_window: 1, ..credit(1, WIDE) });
    let body = vec![0; 125 * 1024];
    let n_fitting = UNSENT_REPLY_BYTES_MAX / body.len();
    (0..n_fitting + 9).for_each(|_| world.publish([&body]));
    let n_taken = world.connection.counters().replies as usize;
    assert!((n_fitting..n_fitting + 3).contains(&n_taken), "{n_taken}");
}
