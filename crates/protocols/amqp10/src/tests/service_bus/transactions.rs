//! Transactions as the .NET and Java SDKs send them.

use leveret_amqp10::{Outcome, Target};
use leveret_frontend::limits::TRANSACTION_BYTES_MAX;

use super::*;
use crate::tests::transactions::{ACCEPTED, STAGED, in_transaction, text};

const TO_OUT: u32 = 6;
const LOCK_LOST: &str = "0..=0 rejected com.microsoft:message-lock-lost";

/// Returns a client that has locked the delivery 1 of `q` and sends to `out` via `q`, and the
/// lock's token.
fn relay() -> (World, [u8; 16]) {
    let mut world = with_locks(1);
    let token_in = |(_, frame): &(FrameKind, Vec<u8>)| {
        message_in(frame)?.head.delivery_annotations.get("x-opt-lock-token")?.as_uuid()
    };
    let token = world.take_frames().iter().find_map(token_in).unwrap();
    create(&mut world, |planner| planner.create_queue("out", &Description::default()).unwrap());
    let properties =
        MapBuf::new(|map| map.entry("com.microsoft:transfer-destination-address", "out"));
    let target = Some(Target { address: Some("q"), ..Target::default() }.into());
    world.attach(&Attach { target, properties: properties.view(), ..sender(TO_OUT, None) });
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    world.attach_coordinator();
    (world, token)
}

/// Sends a request in a transaction.
fn ask_in(world: &mut World, id: &[u8], operation: &str, body: &MapBuf) {
    let operation = format!("com.microsoft:{operation}");
    let fields = MapBuf::new(|map| map.string_entry("operation", operation.as_str()));
    let mut payload = Vec::new();
    Head { application_properties: fields.view(), ..Head::default() }.encode(&mut payload);
    put_value(&mut payload, |out| out.value(body.view()));
    let mut parts = payload.chunks(100_000).peekable();
    while let Some(part) = parts.next() {
        let (state, more) = (Some(in_transaction(id, None)), parts.peek().is_some());
        let frame = Transfer { state, more, settled: Some(true), ..transfer(MANAGEMENT, 0) };
        world.transfer(frame, part);
    }
}

fn manage_in(world: &mut World, id: &[u8], operation: &str, body: &MapBuf) -> Vec<String> {
    ask_in(world, id, operation, body);
    answers(world)
}

fn completion(token: [u8; 16]) -> MapBuf {
    MapBuf::new(|map| {
        map.string_entry("disposition-status", "completed");
        map.string("lock-tokens");
        map.array(|array| array.uuid(token));
    })
}

/// Completes the locked delivery in a transaction, by a request or on its link.
fn complete_in(world: &mut World, id: &[u8], token: [u8; 16], is_by_token: bool) {
    if is_by_token {
        manage_in(world, id, "update-disposition", &completion(token));
    } else {
        world.accept_in(id, 1);
    }
}

/// Schedules a message on `q` for a minute after the start, and returns its number.
fn schedule_in(world: &mut World, id: &[u8]) -> i64 {
    ask_in(world, id, "schedule-message", &scheduling("m"));
    first_number(world)
}

#[test]
fn transaction_may_be_declared_before_the_first_token() {
    let mut world = anonymous(with_keys());
    world.attach_coordinator();
    let id = world.begin();
    attach_pair(&mut world, CBS, "$cbs");
    assert_eq!(put_token(&mut world, &token(&key("guest"), "q", 5), "q"), ["202"]);
    world.attach(&sender(TO_QUEUE, Some("q")));
    assert_eq!(world.send_in(&id, TO_QUEUE, &text("a")), [STAGED]);
    assert_eq!(world.commit(&id), [ACCEPTED]);
    assert_eq!(counts(&world), (1, 0));
    world.pass(5000);
    assert_eq!(answers(&mut world), ["detach amqp:unauthorized-access"], "only the sender ends");
    world.begin();
}

#[test]
fn completion_and_a_batch_via_its_queue_commit_together() {
    let (mut world, _) = relay();
    let id = world.begin();
    assert_eq!(world.accept_in(&id, 1), ["1..=1 staged accepted?"]);
    let mut batch = Vec::new();
    ["a", "b"].iter().for_each(|body| put_data(&mut batch, &text(body)));
    let (state, message_format) = (Some(in_transaction(&id, None)), Some(BATCH_FORMAT));
    world.transfer(Transfer { state, message_format, ..transfer(TO_OUT, 0) }, &batch);
    assert_eq!(world.responses(), [STAGED]);
    assert_eq!((world.depth("q"), world.depth("out")), ((0, 1), (0, 0)));
    assert_eq!(world.commit(&id), ["1..=1 staged accepted", ACCEPTED]);
    assert_eq!((world.depth("q"), world.depth("out")), ((0, 0), (2, 0)));
    world.transfer(transfer(TO_OUT, 1), &text("c"));
    assert_eq!(world.responses(), ["1..=1 accepted"], "the link still sends without one");
}

#[test]
fn rollback_keeps_the_lock() {
    let (mut world, token) = relay();
    let id = world.begin();
    world.accept_in(&id, 1);
    assert_eq!(world.roll_back(&id), [ACCEPTED]);
    let id = world.begin();
    assert_eq!(manage_in(&mut world, &id, "update-disposition", &completion(token)), ["200"]);
    assert_eq!(world.roll_back(&id), [ACCEPTED]);
    assert_eq!(complete(&mut world, &[token]), ["200"]);
    assert_eq!(counts(&world), (0, 0));
}

#[test]
fn settlement_by_token_waits_for_the_messages() {
    let (mut world, token) = relay();
    let id = world.begin();
    assert_eq!(manage_in(&mut world, &id, "update-disposition", &completion(token)), ["200"]);
    world.send_in(&id, TO_OUT, &text("a"));
    world.holds_events = true;
    assert!(world.commit(&id).is_empty());
    assert_eq!(counts(&world), (0, 1));
    assert_eq!(world.release_events(), [ACCEPTED]);
    assert_eq!((world.depth("q"), world.depth("out")), ((0, 0), (1, 0)));
}

#[test]
fn lost_lock_fails_the_commit_before_any_message_is_stored() {
    for is_by_token in [false, true] {
        let (mut world, token) = relay();
        let id = world.begin();
        complete_in(&mut world, &id, token, is_by_token);
        world.send_in(&id, TO_OUT, &text("a"));
        world.pass(2 * LOCK_MS);
        assert_eq!(world.commit(&id), [LOCK_LOST]);
        assert_eq!((world.depth("q"), world.depth("out")), ((1, 0), (0, 0)));
    }
}

#[test]
fn lock_that_is_about_to_end_outlasts_the_commit() {
    let (mut world, _) = relay();
    let id = world.begin();
    world.accept_in(&id, 1);
    world.send_in(&id, TO_OUT, &text("a"));
    world.pass(LOCK_MS - 1);
    world.holds_events = true;
    world.commit(&id);
    world.pass(LOCK_MS / 2);
    assert_eq!(world.release_events(), ["1..=1 staged accepted", ACCEPTED]);
}

#[test]
fn lock_outlasts_a_commit_that_takes_longer_than_its_duration() {
    for is_by_token in [false, true] {
        let (mut world, token) = relay();
        let id = world.begin();
        complete_in(&mut world, &id, token, is_by_token);
        world.send_in(&id, TO_OUT, &text("a"));
        world.holds_events = true;
        world.commit(&id);
        for _ in 0..5 {
            world.pass(LOCK_MS / 2);
        }
        assert_eq!(world.release_events().last().unwrap(), ACCEPTED);
        assert_eq!((world.depth("q"), world.depth("out")), ((0, 0), (1, 0)));
    }
}

#[test]
fn message_without_its_session_id_fails_the_commit_before_any_is_stored() {
    let (mut world, _) = relay();
    let description = Description { requires_session: true, ..Description::default() };
    create(&mut world, |planner| planner.create_queue("s", &description).unwrap());
    world.attach(&sender(9, Some("s")));
    let id = world.begin();
    world.send_in(&id, TO_OUT, &text("a"));
    world.send_in(&id, 9, &text("b"));
    assert_eq!(world.commit(&id), ["0..=0 rejected amqp:not-allowed"]);
    assert_eq!(world.depth("out"), (0, 0));
}

#[test]
fn send_to_a_deleted_queue_fails_the_commit() {
    let (mut world, _) = relay();
    let id = world.begin();
    world.accept_in(&id, 1);
    world.delete_queue("out");
    assert_eq!(world.send_in(&id, TO_OUT, &text("a"))[0], "0..=0 rejected amqp:not-found");
    assert_eq!(world.commit(&id), ["0..=0 rejected amqp:not-found"]);
    assert_eq!(counts(&world), (0, 1));
}

#[test]
fn commit_succeeds_if_the_queue_of_a_lock_is_deleted_after_the_check() {
    for is_by_token in [false, true] {
        let (mut world, token) = relay();
        world.node.turn_bytes_max = 1;
        let id = world.begin();
        complete_in(&mut world, &id, token, is_by_token);
        world.send_in(&id, TO_OUT, &text("a"));
        world.send_in(&id, TO_OUT, &text("b"));
        assert!(world.commit(&id).is_empty());
        world.delete_queue("q");
        world.give_turn();
        assert_eq!(world.responses(), [ACCEPTED], "by token: {is_by_token}");
        assert_eq!(world.depth("out"), (2, 0));
    }
}

#[test]
fn cancellation_fails_the_commit_if_its_queue_is_deleted_after_the_check() {
    let (mut world, _) = relay();
    manage(&mut world, "schedule-message", &scheduling("m"));
    let body = naming(&[first_number(&mut world)]);
    world.node.turn_bytes_max = 1;
    let id = world.begin();
    world.send_in(&id, TO_OUT, &text("a"));
    world.send_in(&id, TO_OUT, &text("b"));
    manage_in(&mut world, &id, "cancel-scheduled-message", &body);
    assert!(world.commit(&id).is_empty());
    world.delete_queue("q");
    world.give_turn();
    assert_eq!(world.responses(), ["0..=0 rejected amqp:not-found"]);
}

#[test]
fn dead_lettering_waits_for_the_commit() {
    let (mut world, _) = relay();
    let id = world.begin();
    world.put(outcome(1, in_transaction(&id, Some(Outcome::Rejected(None)))));
    assert_eq!(world.depth("q/$DeadLetterQueue"), (0, 0));
    assert_eq!(world.commit(&id), [ACCEPTED]);
    assert_eq!(world.depth("q/$DeadLetterQueue"), (1, 0));
}

#[test]
fn scheduling_and_cancelling_wait_for_the_commit() {
    for (keeps_cancel, n_due) in [(false, 1), (true, 0)] {
        let (mut world, token) = relay();
        complete(&mut world, &[token]);
        let id = world.begin();
        let number = schedule_in(&mut world, &id);
        world.discharge(&id, false);
        let id = world.begin();
        let body = naming(&[number]);
        assert_eq!(manage_in(&mut world, &id, "cancel-scheduled-message", &body), ["200"]);
        world.discharge(&id, !keeps_cancel);
        assert_eq!(world.responses(), [ACCEPTED]);
        assert_eq!(counts(&world).0, 0, "none is due yet");
        world.pass(61_000);
        assert_eq!(counts(&world).0, n_due);
    }
}

#[test]
fn schedule_that_is_rolled_back_never_arrives() {
    let (mut world, token) = relay();
    complete(&mut world, &[token]);
    let id = world.begin();
    schedule_in(&mut world, &id);
    assert_eq!(world.roll_back(&id), [ACCEPTED]);
    world.pass(60_000);
    assert_eq!(counts(&world), (0, 0));
}

#[test]
fn commit_reports_a_cancelled_message_that_falls_due_before_its_confirms() {
    let (mut world, token) = relay();
    complete(&mut world, &[token]);
    manage(&mut world, "schedule-message", &scheduling("m"));
    let body = naming(&[first_number(&mut world)]);
    let id = world.begin();
    world.send_in(&id, TO_OUT, &text("a"));
    assert_eq!(manage_in(&mut world, &id, "cancel-scheduled-message", &body), ["200"]);
    world.holds_events = true;
    world.commit(&id);
    assert_eq!(world.depth("out"), (1, 0), "the check has passed");
    world.pass(60_000);
    assert_eq!(world.release_events(), ["0..=0 rejected com.microsoft:message-not-found"]);
    assert_eq!(counts(&world), (1, 0));
}

#[test]
fn transaction_may_cancel_a_message_twice() {
    let (mut world, token) = relay();
    complete(&mut world, &[token]);
    manage(&mut world, "schedule-message", &scheduling("m"));
    let body = naming(&[first_number(&mut world)]);
    let id = world.begin();
    for _ in 0..2 {
        assert_eq!(manage_in(&mut world, &id, "cancel-scheduled-message", &body), ["200"]);
    }
    assert_eq!(world.commit(&id), [ACCEPTED]);
    world.pass(60_000);
    assert_eq!(counts(&world), (0, 0));
}

#[test]
fn cancellation_in_a_transaction_needs_a_message_that_is_stored_or_its_own() {
    let (mut world, _) = relay();
    let id = world.begin();
    let rolled_back = naming(&[schedule_in(&mut world, &id)]);
    world.roll_back(&id);
    let id = world.begin();
    assert_eq!(manage_in(&mut world, &id, "cancel-scheduled-message", &rolled_back), [NOT_FOUND]);
    let id = world.begin();
    let own = naming(&[schedule_in(&mut world, &id)]);
    assert_eq!(manage_in(&mut world, &id, "cancel-scheduled-message", &own), ["200"]);
    assert_eq!(world.commit(&id), [ACCEPTED]);
    manage(&mut world, "cancel-scheduled-message", &own);
    assert_eq!(answers(&mut world), [NOT_FOUND]);
}

#[test]
fn commit_needs_the_tokens_of_its_senders() {
    let mut world = without_token();
    put_token(&mut world, &token(&key("guest"), "q", 5), "q");
    world.attach_coordinator();
    world.attach(&sender(TO_QUEUE, Some("q")));
    let id = world.begin();
    assert_eq!(world.send_in(&id, TO_QUEUE, &text("a")), [STAGED]);
    world.pass(5000);
    world.take_frames();
    assert_eq!(world.commit(&id), ["0..=0 rejected amqp:unauthorized-access"]);
    assert_eq!(counts(&world), (0, 0));
}

#[test]
fn commit_fails_if_a_token_expires_during_its_wait() {
    let mut world = without_token();
    put_token(&mut world, &token(&key("guest"), "q", 5), "q");
    world.attach_coordinator();
    world.attach(&sender(TO_QUEUE, Some("q")));
    let id = world.begin();
    world.send_in(&id, TO_QUEUE, &text("a"));
    world.commit_remotely(&id);
    world.pass(5000);
    world.take_frames();
    assert_eq!(world.release_events(), ["0..=0 rejected amqp:unauthorized-access"]);
    assert_eq!(counts(&world), (0, 0));
}

#[test]
fn state_of_a_session_waits_for_the_commit() {
    let mut world = with_token();
    let description = Description { requires_session: true, ..Description::default() };
    create(&mut world, |planner| planner.create_queue("s", &description).unwrap());
    let filter = MapBuf::new(|map| map.entry("com.microsoft:session-filter", "x"));
    let source = Some(Source { address: Some("s"), filter: filter.view(), ..Source::default() });
    world.attach(&Attach { source, ..receiver(FROM_QUEUE, "") });
    attach_pair(&mut world, MANAGEMENT, "s/$management");
    world.attach_coordinator();
    let body = MapBuf::new(|map| {
        map.string_entry("session-id", "x");
        map.string_entry("session-state", Value::Binary(b"state"));
    });
    let state = |world: &mut World, id: &[u8]| {
        ask_in(world, id, "get-session-state", &body);
        in_response(world, "session-state", |state| state.as_bytes().map(<[u8]>::to_vec))
    };
    let id = world.begin();
    assert_eq!(manage_in(&mut world, &id, "set-session-state", &body), ["200"]);
    assert_eq!(state(&mut world, &id), None);
    assert_eq!(world.commit(&id), [ACCEPTED]);
    assert_eq!(state(&mut world, &id).unwrap(), b"state");
}

#[test]
fn failed_request_fails_the_commit_unless_it_only_reads() {
    let empty = MapBuf::default();
    for (operation, response, result) in [
        ("peek-message", "400 com.microsoft:argument-error", ACCEPTED),
        ("add-rule", "400 amqp:not-allowed", "0..=0 rejected amqp:not-allowed"),
    ] {
        let (mut world, _) = relay();
        let id = world.begin();
        assert_eq!(manage_in(&mut world, &id, operation, &empty), [response]);
        assert_eq!(world.commit(&id), [result]);
    }
    let (mut world, token) = relay();
    let response = manage_in(&mut world, b"t", "update-disposition", &completion(token));
    assert_eq!(response, ["400 amqp:transaction:unknown-id"]);
    assert_eq!(counts(&world), (0, 1));
}

#[test]
fn requests_beyond_the_size_fail_the_commit() {
    let (mut world, _) = relay();
    let (id, padding) = (world.begin(), vec![0; 2_000_000]);
    let body = MapBuf::new(|map| {
        map.string("sequence-numbers");
        map.array(|_| {});
        map.string_entry("padding", Value::Binary(&padding));
    });
    for _ in 0..TRANSACTION_BYTES_MAX / padding.len() {
        assert_eq!(manage_in(&mut world, &id, "cancel-scheduled-message", &body), ["200"]);
    }
    let response = manage_in(&mut world, &id, "cancel-scheduled-message", &body);
    assert_eq!(response, ["403 amqp:resource-limit-exceeded"]);
    assert!(world.node.objects.used() < padding.len(), "the requests are freed");
    assert_eq!(world.commit(&id), ["0..=0 rejected amqp:resource-limit-exceeded"]);
}
