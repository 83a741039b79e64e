//! Tests of links on which the client sends.

use leveret_amqp10::{Detach, SenderSettleMode, Symbols, Target};
use leveret_frontend::contract::{Event, Protocol as _};
use leveret_settings::amqp10::Amqp10;

use super::*;
use crate::limits::{
    ALARM_GRACE_BYTES, INCOMING_WINDOW, LINK_BYTES, PARTIAL_BYTES_MAX, PUBLISHER_CREDIT,
    REFUSED_LINKS_MAX,
};
use crate::testing::ID;

const CHUNK: &[u8] = &[0; 64 * 1024];

#[test]
fn outcomes_leave_as_ranges() {
    let full = [("x-max-length", 2.into()), ("x-overflow", "reject-publish".into())];
    let mut world = with_queue("classic", &full);
    world.publish(["a", "b", "c", "d"]);
    let rejected = |id| format!("{id}..={id} rejected amqp:resource-limit-exceeded");
    assert_eq!(world.lines(), ["0..=1 accepted".to_owned(), rejected(2), rejected(3)]);
}

#[test]
fn anonymous_link_rejects_a_bad_address_unless_it_is_settled() {
    let mut world = with_queue("classic", &[]);
    world.attach(&sender(1, None));
    for (id, to) in (0..).zip(["/queues/q", "/queues/none", "/exchanges/none", "q"]) {
        world.transfer(transfer(1, id), &addressed(to, b""));
    }
    world.transfer(Transfer { settled: Some(true), ..transfer(1, 4) }, &addressed("q", b""));
    let expected = [
        "0..=0 accepted",
        "1..=1 released",
        "2..=2 rejected amqp:not-found",
        "3..=3 rejected amqp:precondition-failed",
        "detach amqp:precondition-failed",
    ];
    assert_eq!(world.lines(), expected);
}

#[test]
fn credit_waits_for_confirms_and_is_enforced() {
    let mut world = with_queue("classic", &[]);
    world.holds_events = true;
    world.publish((0..PUBLISHER_CREDIT).map(|_| ""));
    assert!(world.lines().is_empty());
    world.holds_events = false;
    world.send([]);
    assert_eq!(world.lines(), ["0..=4095 accepted", "credit 4096 after 4096"]);
    world.publish((0..=PUBLISHER_CREDIT).map(|_| ""));
    assert_eq!(world.lines()[0], "detach amqp:link:transfer-limit-exceeded");
}

#[test]
fn frames_are_joined_and_an_aborted_message_is_discarded() {
    let (mut world, bytes) = (with_queue("classic", &[]), message(&Head::default(), b"whole"));
    world.transfer(Transfer { more: true, ..transfer(0, 0) }, &bytes);
    world.transfer(Transfer { aborted: true, ..Transfer::default() }, b"");
    world.transfer(Transfer { more: true, ..transfer(0, 1) }, &bytes[..3]);
    world.transfer(Transfer::default(), &bytes[3..]);
    assert_eq!((world.lines(), world.counts()), (vec!["1..=1 accepted".to_owned()], (1, 0)));
}

#[test]
fn incomplete_messages_are_bounded_per_connection() {
    let mut world = with_queue("classic", &[]);
    world.attach(&sender(1, None));
    for n in 0..=PARTIAL_BYTES_MAX / CHUNK.len() {
        assert!(world.lines().is_empty());
        let handle = (n % 2) as u32;
        world.transfer(Transfer { more: true, ..transfer(handle, handle) }, CHUNK);
    }
    assert_eq!(world.lines(), ["detach amqp:resource-limit-exceeded"]);
}

#[test]
fn invalid_transfer_detaches_only_its_link() {
    let body = message(&Head::default(), b"");
    for (mode, fields, condition) in [
        (
            SenderSettleMode::Mixed,
            Transfer { message_format: Some(1), ..transfer(1, 0) },
            "not-implemented",
        ),
        (
            SenderSettleMode::Mixed,
            Transfer { delivery_id: None, ..transfer(1, 0) },
            "invalid-field",
        ),
        (
            SenderSettleMode::Unsettled,
            Transfer { settled: Some(true), ..transfer(1, 0) },
            "invalid-field",
        ),
    ] {
        let mut world = with_queue("classic", &[]);
        world.attach(&Attach { snd_settle_mode: mode, ..sender(1, Some("/queues/q")) });
        world.transfer(fields, &body);
        world.publish(["a"]);
        assert_eq!(world.lines(), [&format!("detach amqp:{condition}"), "0..=0 accepted"]);
    }
}

#[test]
fn alarm_closes_the_window_and_receivers_go_on() {
    let mut world = with_queue("classic", &[]);
    world.publish(["a"]);
    world.attach(&receiver(1, "/queues/q"));
    world.node.post(ID, Event::Alarm(Some("low on memory".into())));
    world.send([]);
    world.put(credit(1, 1));
    assert_eq!(world.lines(), ["window 0", "a"]);
    for _ in 0..ALARM_GRACE_BYTES / CHUNK.len() {
        assert!(world.connection.wants_read());
        world.transfer(Transfer { more: true, ..transfer(0, 1) }, CHUNK);
    }
    assert!(!world.connection.wants_read());
    let answers = world.lines();
    assert!(answers.len() > 1, "each transfer that crosses the flow gets another one");
    assert!(answers.iter().all(|line| line == "window 0"), "{answers:?}");
    world.node.post(ID, Event::Alarm(None));
    world.send([]);
    assert_eq!(world.lines(), [format!("window {}", INCOMING_WINDOW - 257)]);
    assert!(world.connection.wants_read());
}

#[test]
fn link_that_attaches_during_an_alarm_has_no_grace() {
    let mut world = with_queue("classic", &[]);
    world.node.post(ID, Event::Alarm(Some("low on memory".into())));
    world.send([]);
    world.put(sender(1, Some("/queues/q")));
    world.transfer(transfer(1, 0), &addressed("/queues/q", b""));
    assert_eq!(world.lines(), ["window 0", "attach"]);
    assert!(!world.connection.wants_read());
    assert_eq!(world.node.contents(), [("q".into(), 0, 0)]);
    world.node.post(ID, Event::Alarm(None));
    world.send([]);
    assert_eq!(world.node.contents(), [("q".into(), 1, 0)], "the transfer has waited");
}

#[test]
fn links_beyond_the_memory_are_refused_and_then_close_the_connection() {
    let mut world = opened();
    let before = world.node.objects.used();
    world.put(sender(0, None));
    assert!(world.node.objects.used() > before + LINK_BYTES);
    world.lines();
    world.node.objects.set_memory(0);
    for handle in 1..=REFUSED_LINKS_MAX as u32 {
        world.put(sender(handle, None));
        assert_eq!(world.lines().last().unwrap(), "detach amqp:resource-limit-exceeded");
    }
    world.put(sender(100, None));
    assert_eq!(world.lines().last().unwrap(), "close amqp:resource-limit-exceeded");
    assert_eq!(world.node.objects.used(), 0);
}

#[test]
fn deleted_queue_detaches_the_links_of_both_directions() {
    let mut world = with_queue("classic", &[]);
    world.attach(&receiver(1, "/queues/q"));
    world
        .node
        .apply(&Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None })
        .unwrap();
    world.send([]);
    assert_eq!(world.lines(), ["detach amqp:resource-deleted"; 2]);
}

#[test]
fn dynamic_queue_ends_with_its_link_even_if_that_ends_first() {
    let capabilities = Symbols::new(&["temporary-queue"]);
    let target = Some(Target { dynamic: true, capabilities, ..Target::default() }.into());
    for is_late in [false, true] {
        let mut world = opened();
        world.node.defer = is_late;
        world.put(Attach { target, ..sender(0, None) });
        assert!(is_late || world.node.contents()[0].0.starts_with("amq.dyn--link-"));
        world.put(Detach::default());
        world.node.defer = false;
        world.node.answer_calls(1);
        world.send([]);
        assert_eq!(world.node.contents(), []);
    }
}

#[test]
fn addresses_of_version_1_work_only_if_permitted() {
    let mut world = opened();
    world.put(sender(0, Some("q")));
    assert_eq!(world.lines(), ["refusal", "detach amqp:invalid-field"]);
    let section = Amqp10 { permit_address_v1: true, ..Amqp10::default() }.into();
    let mut world = World::local(Settings { section, ..Settings::default() });
    world.open(&Open::default());
    world.attach(&receiver(1, "/topic/a.*"));
    world.attach(&sender(0, Some("/exchange/amq.topic")));
    world.put(credit(1, 9));
    for (id, key) in (0..).zip(["a.b", "c"]) {
        let properties = Properties { subject: Some(key), ..Properties::default() };
        world.transfer(transfer(0, id), &message(&Head { properties, ..Head::default() }, b"x"));
    }
    assert_eq!(world.lines(), ["0..=0 accepted", "x", "1..=1 released"]);
}
