//! Transactions in the dialect of RabbitMQ, and the client that both dialects use for them.

use leveret_amqp10::{
    Begin, Coordinator, Detach, End, MapBuf, Modified, Outcome, TransactionCommand,
    TransactionalState, put_value,
};
use leveret_frontend::ConnectionSettings;
use leveret_frontend::contract::{Event, Protocol as _};
use leveret_frontend::limits::{BUFFERED_INPUT_WAIT_MS, TRANSACTION_BYTES_MAX};
use leveret_frontend::testing::loopback_peer;

use super::*;
use crate::limits::{PUBLISHER_CREDIT, TRANSACTION_MS_MAX, TRANSACTIONS_MAX};
use crate::testing::ID;

/// The coordinator's link has a session of its own, as with the .NET SDK of Service Bus.
const CONTROL_CHANNEL: u16 = 1;

const FROM_QUEUE: u32 = 1;
const TO_OUT: u32 = 2;

const NONE: [&str; 0] = [];
pub(super) const ACCEPTED: &str = "0..=0 accepted";
pub(super) const STAGED: &str = "0..=0 staged accepted";
const ROLLED_BACK: &str = "0..=0 rejected amqp:transaction:rollback";
const UNKNOWN: &str = "0..=0 rejected amqp:transaction:unknown-id";

fn coordinator(handle: u32) -> Attach<'static> {
    Attach { target: Some(Coordinator::default().into()), ..sender(handle, None) }
}

pub(super) fn in_transaction<'a>(id: &'a [u8], outcome: Option<Outcome<'a>>) -> DeliveryState<'a> {
    DeliveryState::Transactional(TransactionalState { txn_id: id, outcome })
}

impl World {
    fn put_control<'a>(&mut self, performative: impl Into<Performative<'a>>) {
        let mut bytes = Vec::new();
        performative.into().put(&mut bytes, CONTROL_CHANNEL);
        self.send(bytes);
    }

    pub(super) fn attach_coordinator(&mut self) {
        self.put_control(Begin { incoming_window: WIDE, ..Begin::default() });
        self.put_control(coordinator(0));
        self.take_frames();
    }

    fn command(&mut self, descriptor: u64, fields: &[Value<'_>]) {
        let (mut payload, mut bytes) = (Vec::new(), Vec::new());
        put_value(&mut payload, |out| {
            out.described(descriptor, |out| {
                out.list(|list| fields.iter().for_each(|field| list.value(*field)));
            });
        });
        transfer(0, 0).put(&mut bytes, CONTROL_CHANNEL, &payload);
        self.send(bytes);
    }

    /// Declares a transaction, and returns its id.
    pub(super) fn begin(&mut self) -> Vec<u8> {
        self.command(TransactionCommand::DECLARE, &[]);
        let declared = |(_, frame): &(FrameKind, Vec<u8>)| match Disposition::decode(frame).ok()?.0
        {
            Disposition { state: Some(DeliveryState::Declared(declared)), .. } => {
                Some(declared.txn_id.to_vec())
            }
            _ => None,
        };
        self.take_frames().iter().find_map(declared).unwrap()
    }

    pub(super) fn discharge(&mut self, id: &[u8], fail: bool) {
        self.command(TransactionCommand::DISCHARGE, &[Value::Binary(id), fail.into()]);
    }

    pub(super) fn commit(&mut self, id: &[u8]) -> Vec<String> {
        self.discharge(id, false);
        self.responses()
    }

    /// Begins a commit that waits for another node until [`Self::release_events`].
    pub(super) fn commit_remotely(&mut self, id: &[u8]) {
        self.node.is_remote = true;
        self.holds_events = true;
        assert_eq!(self.commit(id), NONE);
    }

    pub(super) fn roll_back(&mut self, id: &[u8]) -> Vec<String> {
        self.discharge(id, true);
        self.responses()
    }

    pub(super) fn send_in(&mut self, id: &[u8], handle: u32, payload: &[u8]) -> Vec<String> {
        let mut parts = payload.chunks(100_000).peekable();
        while let Some(part) = parts.next() {
            let (state, more) = (Some(in_transaction(id, None)), parts.peek().is_some());
            self.transfer(Transfer { state, more, ..transfer(handle, 0) }, part);
        }
        self.responses()
    }

    /// Accepts a delivery, and leaves it unsettled.
    pub(super) fn accept_in(&mut self, id: &[u8], delivery_id: u32) -> Vec<String> {
        let state = in_transaction(id, Some(Outcome::Accepted));
        self.put(Disposition { settled: false, ..outcome(delivery_id, state) });
        self.responses()
    }

    /// Accepts and settles a delivery, as Qpid JMS does.
    fn settle_in(&mut self, id: &[u8], delivery_id: u32) {
        self.put(outcome(delivery_id, in_transaction(id, Some(Outcome::Accepted))));
    }

    /// Takes the received frames but flows.
    pub(super) fn responses(&mut self) -> Vec<String> {
        let is_flow = |line: &String| line.starts_with("credit") || line.starts_with("window");
        self.lines().into_iter().filter(|line| !is_flow(line)).collect()
    }

    /// Returns the ready and the unacknowledged messages of a queue.
    pub(super) fn depth(&self, name: &str) -> (u64, u64) {
        let queue = self.node.contents().into_iter().find(|queue| queue.0 == name);
        queue.map(|(_, n_ready, n_unacked)| (n_ready, n_unacked)).unwrap()
    }

    pub(super) fn delete_queue(&mut self, name: &str) {
        let delete = Command::DeleteQueue { vhost: "/".into(), name: name.into(), id: None };
        self.node.apply(&delete).unwrap();
        self.send([]);
        self.take_frames();
    }

    /// Begins the only turn that the connection waits for.
    pub(super) fn give_turn(&mut self) {
        assert_eq!(self.node.awaited_turns.len(), 1);
        let event = self.node.awaited_turns.remove(0);
        self.node.post(ID, event);
        self.send([]);
    }

    pub(super) fn release_events(&mut self) -> Vec<String> {
        self.holds_events = false;
        self.send([]);
        self.responses()
    }
}

/// Returns a client that holds the delivery 0 of `q` and has a link to `out`, which takes at most
/// two messages.
fn relay(arguments: &[(&str, leveret_codec::Value)]) -> World {
    let config = ConnectionSettings { heartbeat: 0, ..ConnectionSettings::default() };
    let mut world = World::new(Settings::default(), config, loopback_peer());
    world.open(&Open::default());
    world.declare("quorum", arguments);
    let mut arguments = Table::new();
    arguments.insert("x-max-length", 2);
    arguments.insert("x-overflow", "reject-publish");
    let declare = QueueDeclare {
        vhost: "/".into(),
        name: "out".into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments,
        user: "guest".into(),
        id: None,
    };
    world.node.apply(&Command::DeclareQueue(declare)).unwrap();
    world.publish(["in"]);
    world.attach(&sender(TO_OUT, Some("/queues/out")));
    world.attach(&receiver(FROM_QUEUE, "/queues/q"));
    world.put(credit(FROM_QUEUE, 1));
    world.attach_coordinator();
    world
}

/// Returns a [`relay`] whose commit waits for a turn to publish its second message.
fn half_published() -> World {
    let mut world = relay(&[]);
    world.node.turn_bytes_max = 1;
    let id = world.begin();
    world.accept_in(&id, 0);
    world.send_in(&id, TO_OUT, &text("a"));
    world.send_in(&id, TO_OUT, &text("b"));
    assert_eq!(world.commit(&id), NONE);
    world
}

pub(super) fn text(body: &str) -> Vec<u8> {
    message(&Head::default(), body.as_bytes())
}

/// Returns the delivery count of the message that a second credit brings.
fn redelivery_count(world: &mut World) -> u32 {
    world.put(credit(FROM_QUEUE, 2));
    let count = |(_, frame): &(FrameKind, Vec<u8>)| {
        let (_, payload) = Transfer::decode(frame).ok()?;
        Some(Message::decode(payload).unwrap().head.header.delivery_count)
    };
    world.take_frames().iter().find_map(count).unwrap()
}

#[test]
fn commit_settles_only_after_its_messages_are_confirmed() {
    let mut world = relay(&[]);
    let id = world.begin();
    assert_eq!(world.accept_in(&id, 0), ["0..=0 staged accepted?"]);
    assert_eq!(world.send_in(&id, TO_OUT, &text("a")), [STAGED]);
    assert_eq!((world.depth("q"), world.depth("out")), ((0, 1), (0, 0)));
    world.holds_events = true;
    assert_eq!(world.commit(&id), NONE);
    assert_eq!((world.depth("q"), world.depth("out")), ((0, 1), (1, 0)));
    assert_eq!(world.release_events(), [STAGED, ACCEPTED]);
    assert_eq!(world.depth("q"), (0, 0));
    assert_eq!(world.connection.sessions()[0].n_unsettled, 0);
    assert_eq!(world.commit(&id), [UNKNOWN]);
}

#[test]
fn commit_of_several_turns_settles_only_after_the_last() {
    let mut world = half_published();
    assert_eq!((world.depth("q"), world.depth("out")), ((0, 1), (1, 0)));
    world.give_turn();
    assert_eq!(world.responses(), [STAGED, ACCEPTED]);
    assert_eq!((world.depth("q"), world.depth("out")), ((0, 0), (2, 0)));
}

#[test]
fn close_waits_for_the_turns_of_a_commit_without_a_deadline() {
    let mut world = relay(&[]);
    world.node.turn_bytes_max = 1;
    let id = world.begin();
    world.settle_in(&id, 0);
    for _ in 0..4 {
        world.send_in(&id, TO_QUEUE, &text("a"));
    }
    world.commit_remotely(&id);
    world.put(leveret_amqp10::Close::default());
    world.release_events();
    for _ in 0..3 {
        world.pass(BUFFERED_INPUT_WAIT_MS + 1);
        assert!(world.connection.next_deadline().is_none_or(|at| at > world.node.now));
        world.give_turn();
    }
    assert!(world.connection.is_closed());
    assert_eq!(world.depth("q"), (4, 0));
}

#[test]
fn connection_that_ends_during_a_commit_settles_nothing() {
    let mut world = relay(&[]);
    let id = world.begin();
    world.settle_in(&id, 0);
    world.send_in(&id, TO_OUT, &text("a"));
    world.holds_events = true;
    world.commit(&id);
    world.connection.closed(world.node.now, &mut world.node);
    world.node.flush();
    assert_eq!((world.depth("q"), world.depth("out")), ((1, 0), (1, 0)));
    assert_eq!(world.node.objects.used(), 0);
}

#[test]
fn close_waits_a_while_for_a_commit() {
    for (ms, n_moved) in [(BUFFERED_INPUT_WAIT_MS - 1, 1), (BUFFERED_INPUT_WAIT_MS, 0)] {
        let mut world = relay(&[]);
        let id = world.begin();
        world.settle_in(&id, 0);
        world.send_in(&id, TO_OUT, &text("a"));
        world.commit_remotely(&id);
        assert!(world.connection.has_buffered_input(), "a lost socket waits too");
        world.put(leveret_amqp10::Close::default());
        world.pass(ms);
        world.release_events();
        assert!(world.connection.is_closed());
        assert_eq!((world.depth("q"), world.depth("out")), ((1 - n_moved, 0), (n_moved, 0)));
    }
}

#[test]
fn delivery_may_be_settled_while_its_commit_waits() {
    let mut world = relay(&[]);
    let id = world.begin();
    world.accept_in(&id, 0);
    world.send_in(&id, TO_OUT, &text("a"));
    world.holds_events = true;
    world.commit(&id);
    world.settle_in(&id, 0);
    assert_eq!(world.release_events(), [ACCEPTED]);
    assert_eq!(world.depth("q"), (0, 0));
}

#[test]
fn rollback_leaves_an_unsettled_delivery_with_its_client() {
    let mut world = relay(&[]);
    let id = world.begin();
    world.accept_in(&id, 0);
    world.send_in(&id, TO_OUT, &text("a"));
    assert_eq!(world.roll_back(&id), [ACCEPTED]);
    assert_eq!((world.depth("q"), world.depth("out")), ((0, 1), (0, 0)));
    world.put(outcome(0, DeliveryState::Accepted));
    assert_eq!(world.depth("q"), (0, 0));
}

#[test]
fn rollback_requeues_a_settled_delivery_as_failed() {
    let mut world = relay(&[]);
    let id = world.begin();
    world.settle_in(&id, 0);
    assert_eq!(world.roll_back(&id), [ACCEPTED]);
    assert_eq!(redelivery_count(&mut world), 1);
}

#[test]
fn end_of_the_coordinator_link_or_its_session_rolls_back() {
    for ending in [Performative::from(Detach::default()), End::default().into()] {
        let mut world = relay(&[]);
        let id = world.begin();
        world.settle_in(&id, 0);
        world.send_in(&id, TO_OUT, &text("a"));
        world.put_control(ending);
        world.take_frames();
        assert_eq!((world.depth("q"), world.depth("out")), ((1, 0), (0, 0)));
        assert_eq!(world.send_in(&id, TO_OUT, &text("b")), [UNKNOWN]);
    }
}

#[test]
fn transactions_and_plain_messages_share_a_link() {
    let mut world = relay(&[]);
    let [first, second, third] = [(); 3].map(|()| world.begin());
    for (id, body) in [(&first, "first"), (&second, "second"), (&third, "third")] {
        world.send_in(id, TO_QUEUE, &text(body));
    }
    world.transfer(transfer(TO_QUEUE, 7), &text("plain"));
    assert_eq!(world.responses(), ["7..=7 accepted"]);
    world.commit(&third);
    world.roll_back(&second);
    world.commit(&first);
    world.put(credit(FROM_QUEUE, 9));
    assert_eq!(world.responses(), ["plain", "third", "first"]);
}

#[test]
fn committed_message_keeps_the_sections_that_only_amqp_10_has() {
    let mut world = relay(&[]);
    let id = world.begin();
    let properties = Properties { group_sequence: Some(7), ..Properties::default() };
    let sent = message(&Head { properties, ..Head::default() }, b"a");
    world.send_in(&id, TO_QUEUE, &sent);
    world.commit(&id);
    world.put(credit(FROM_QUEUE, 2));
    assert!(world.take_frames().iter().any(|(_, frame)| frame.ends_with(&sent)));
}

#[test]
fn full_queue_fails_the_commit_and_returns_the_delivery_uncounted() {
    for is_remote in [false, true] {
        let mut world = relay(&[]);
        world.node.is_remote = is_remote;
        let id = world.begin();
        world.settle_in(&id, 0);
        (0..3).for_each(|_| assert_eq!(world.send_in(&id, TO_OUT, &text("a")), [STAGED]));
        assert_eq!(world.commit(&id), [ROLLED_BACK]);
        assert_eq!((redelivery_count(&mut world), world.depth("out")), (0, (0, 0)));
    }
}

#[test]
fn queue_that_fills_after_the_check_takes_the_whole_transaction() {
    let mut world = relay(&[]);
    let id = world.begin();
    (0..2).for_each(|_| assert_eq!(world.send_in(&id, TO_OUT, &text("a")), [STAGED]));
    world.commit_remotely(&id);
    world.transfer(transfer(TO_OUT, 1), &text("b"));
    assert_eq!(world.depth("out"), (1, 0));
    assert!(world.release_events().contains(&ACCEPTED.to_owned()));
    assert_eq!(world.depth("out"), (3, 0));
}

#[test]
fn deleted_queue_fails_the_commit_before_any_message_is_stored() {
    for is_sent_before in [true, false] {
        let mut world = relay(&[]);
        let id = world.begin();
        world.settle_in(&id, 0);
        world.send_in(&id, TO_QUEUE, &text("a"));
        if is_sent_before {
            world.send_in(&id, TO_OUT, &text("b"));
        }
        world.delete_queue("out");
        // The client has not seen the detach yet.
        if !is_sent_before {
            assert_eq!(world.send_in(&id, TO_OUT, &text("b")), NONE);
        }
        assert_eq!(world.commit(&id), [ROLLED_BACK]);
        assert_eq!(world.depth("q"), (1, 0));
    }
}

#[test]
fn commit_succeeds_if_the_queue_of_a_delivery_is_deleted_after_the_check() {
    let mut world = half_published();
    world.delete_queue("q");
    world.give_turn();
    assert_eq!(world.responses(), [ACCEPTED]);
    assert_eq!(world.depth("out"), (2, 0));
}

#[test]
fn commit_is_checked_again_after_waiting_for_its_first_turn() {
    let mut world = relay(&[]);
    let id = world.begin();
    world.settle_in(&id, 0);
    world.send_in(&id, TO_QUEUE, &text("a"));
    world.send_in(&id, TO_OUT, &text("b"));
    world.node.turn_bytes_max = 0;
    assert_eq!(world.commit(&id), NONE);
    world.delete_queue("out");
    world.node.turn_bytes_max = usize::MAX;
    world.give_turn();
    assert_eq!(world.responses(), [ROLLED_BACK]);
    assert_eq!(world.depth("q"), (1, 0));
}

#[test]
fn message_without_a_queue_fails_the_commit_only_if_it_names_one() {
    for (to, outcome, result) in [
        ("/exchanges/amq.fanout", "0..=0 staged released", ACCEPTED),
        ("/queues/none", "0..=0 rejected amqp:not-found", ROLLED_BACK),
        ("/exchanges/none", "0..=0 rejected amqp:not-found", ROLLED_BACK),
    ] {
        let mut world = relay(&[]);
        world.attach(&sender(9, None));
        let id = world.begin();
        assert_eq!(world.send_in(&id, 9, &addressed(to, b"a")), [outcome]);
        assert_eq!(world.commit(&id), [result]);
    }
}

#[test]
fn incomplete_message_fails_the_commit_unless_it_is_aborted() {
    for (aborted, result) in [(false, ROLLED_BACK), (true, ACCEPTED)] {
        let mut world = relay(&[]);
        let id = world.begin();
        let state = Some(in_transaction(&id, None));
        world.transfer(Transfer { state, more: true, ..transfer(TO_OUT, 0) }, b"");
        world.transfer(Transfer { more: true, aborted, ..transfer(TO_OUT, 0) }, b"");
        assert_eq!(world.commit(&id), [result]);
    }
}

#[test]
fn lost_delivery_fails_the_commit_before_any_message_is_stored() {
    let time_out: fn(&mut World) = |world| world.pass(2000);
    let detach: fn(&mut World) = |world| {
        world.put(Detach { handle: FROM_QUEUE, ..Detach::default() });
    };
    for (lose, is_lost_first) in
        [(time_out, true), (time_out, false), (detach, true), (detach, false)]
    {
        let mut world = relay(&[("x-visibility-timeout", 1000.into())]);
        let id = world.begin();
        world.send_in(&id, TO_OUT, &text("a"));
        if is_lost_first {
            lose(&mut world);
            world.settle_in(&id, 0);
        } else {
            world.settle_in(&id, 0);
            lose(&mut world);
        }
        world.take_frames();
        assert_eq!(world.commit(&id), [ROLLED_BACK]);
        assert_eq!((world.depth("q"), world.depth("out")), ((1, 0), (0, 0)));
    }
}

#[test]
fn modified_outcome_takes_effect_at_the_commit() {
    let mut world = relay(&[]);
    let id = world.begin();
    let annotations = MapBuf::new(|map| map.entry("x-note", "kept"));
    let message_annotations = annotations.view();
    let modified = Modified { delivery_failed: true, message_annotations, ..Modified::default() };
    world.put(outcome(0, in_transaction(&id, Some(Outcome::Modified(modified)))));
    assert_eq!(world.depth("q"), (0, 1));
    assert_eq!(world.commit(&id), [ACCEPTED]);
    world.put(credit(FROM_QUEUE, 2));
    let has_note = |frame: &[u8]| frame.windows(4).any(|part| part == b"kept");
    assert!(world.take_frames().iter().any(|(_, frame)| has_note(frame)));
}

#[test]
fn timeout_counts_from_the_first_operation_and_rolls_back() {
    let mut world = relay(&[]);
    world.put(outcome(0, DeliveryState::Released));
    let id = world.begin();
    world.pass(2 * TRANSACTION_MS_MAX);
    let idle_bytes = world.node.objects.used();
    assert_eq!(world.send_in(&id, TO_OUT, &text("a")), [STAGED]);
    world.pass(TRANSACTION_MS_MAX - 1);
    redelivery_count(&mut world);
    world.settle_in(&id, 1);
    assert_eq!(world.depth("q"), (0, 1));
    world.pass(1);
    assert_eq!((world.depth("q"), world.node.objects.used()), ((1, 0), idle_bytes));
    let timed_out = ["0..=0 rejected amqp:transaction:timeout"];
    assert_eq!(world.send_in(&id, TO_OUT, &text("b")), timed_out);
    assert_eq!(world.commit(&id), timed_out);
    assert_eq!(world.depth("out"), (0, 0));
}

#[test]
fn declare_beyond_the_limit_is_rejected_until_one_ends() {
    let mut world = relay(&[]);
    let ids = Vec::from_iter((0..TRANSACTIONS_MAX).map(|_| world.begin()));
    world.command(TransactionCommand::DECLARE, &[]);
    assert_eq!(world.responses(), ["0..=0 rejected amqp:resource-limit-exceeded"]);
    world.commit(&ids[0]);
    world.begin();
}

#[test]
fn messages_beyond_the_size_or_the_memory_are_freed_and_fail_the_commit() {
    let large = message(&Head::default(), &vec![0; 1_000_000]);
    // A connection may use a tenth of the memory for transactions.
    for (memory, n_fitting) in [(u64::MAX, TRANSACTION_BYTES_MAX / 1_000_000), (25_000_000, 2)] {
        let mut world = relay(&[]);
        world.node.objects.set_memory(memory);
        let id = world.begin();
        let idle_bytes = world.node.objects.used();
        (0..n_fitting).for_each(|_| assert_eq!(world.send_in(&id, TO_QUEUE, &large), [STAGED]));
        assert!(world.node.objects.used() > n_fitting * 1_000_000);
        let refused = ["0..=0 rejected amqp:resource-limit-exceeded"];
        assert_eq!(world.send_in(&id, TO_QUEUE, &large), refused);
        assert_eq!(world.node.objects.used(), idle_bytes);
        assert_eq!(world.commit(&id), [ROLLED_BACK]);
        assert_eq!(world.depth("q"), (0, 1));
    }
}

#[test]
fn settlements_beyond_the_memory_fail_the_commit_and_return() {
    let mut world = relay(&[]);
    world.publish((0..99).map(|_| "a"));
    world.put(credit(FROM_QUEUE, 100));
    world.node.objects.set_memory(100_000);
    let id = world.begin();
    let state = in_transaction(&id, Some(Outcome::Accepted));
    world.put(Disposition { last: Some(99), ..outcome(0, state) });
    assert_eq!(world.commit(&id), [ROLLED_BACK]);
    assert_eq!(world.depth("q"), (100, 0));
}

#[test]
fn invalid_commands_are_rejected_and_keep_the_link() {
    let mut world = relay(&[]);
    world.command(TransactionCommand::DECLARE, &[Value::Binary(b"global")]);
    world.command(0x99, &[]);
    let expected = ["0..=0 rejected amqp:not-implemented", "0..=0 rejected amqp:decode-error"];
    assert_eq!(world.responses(), expected);
    assert_eq!(world.commit(b"t"), [UNKNOWN]);
    assert_eq!(world.accept_in(b"t", 0), [format!("{UNKNOWN}?")]);
    world.settle_in(b"t", 0);
    assert_eq!(world.depth("q"), (1, 0), "the client can no longer settle it");
    world.begin();
}

#[test]
fn alarm_leaves_a_receiver_the_window_for_its_commits() {
    let mut world = relay(&[]);
    world.node.post(ID, Event::Alarm(Some("low on memory".into())));
    world.send([]);
    assert_eq!(world.lines(), ["window 0"], "only that of the session with the senders closes");
    let id = world.begin();
    world.settle_in(&id, 0);
    assert_eq!(world.commit(&id), [ACCEPTED]);
    assert_eq!(world.depth("q"), (0, 0));
}

#[test]
fn sender_beside_a_coordinator_has_credit_in_an_alarm_but_its_message_waits() {
    let mut world = relay(&[]);
    world.node.post(ID, Event::Alarm(Some("low on memory".into())));
    world.send([]);
    world.take_frames();
    world.put_control(sender(1, Some("/queues/out")));
    assert!(world.lines().contains(&format!("credit {PUBLISHER_CREDIT} after 0")));
    let mut bytes = Vec::new();
    transfer(1, 0).put(&mut bytes, CONTROL_CHANNEL, &text("a"));
    world.send(bytes);
    assert_eq!(world.depth("out"), (0, 0));
    world.node.post(ID, Event::Alarm(None));
    world.send([]);
    assert_eq!(world.depth("out"), (1, 0));
}

#[test]
fn delivery_of_a_stream_can_be_accepted_in_a_transaction() {
    let mut world = with_queue("stream", &[]);
    world.attach(&receiver(FROM_QUEUE, "/queues/q"));
    world.put(credit(FROM_QUEUE, 1));
    world.pass(100);
    world.publish(["a"]);
    assert!(world.responses().contains(&"a".to_owned()));
    world.attach_coordinator();
    let id = world.begin();
    world.settle_in(&id, 0);
    assert_eq!(world.commit(&id), [ACCEPTED]);
}
